"""The application that wrote types.zip and types.json in internal/compat/testdata. It must run on 0.5.0, and behave as it
did then. With a directory as its argument, it writes both files there."""

from __future__ import annotations

import contextlib
import json
import shutil
import sys
import tempfile
from collections import Counter, deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal, NamedTuple, TypedDict, Union

import pydantic

import oarlock

TIMEOUT = 120


class Seat(NamedTuple):
    row: int
    letter: str = "A"


class Wishes(TypedDict, total=False):
    meal: Literal["fish", "vegan"]
    bags: int


class Card(pydantic.BaseModel, extra="allow"):
    holder: str
    limit: Decimal = Decimal("100.00")


@dataclass
class Voucher:
    code: str
    replaces: list[Voucher] = field(default_factory=list)


Payment = Union[int, Card, Voucher]


class TakenError(Exception):
    pass


@oarlock.replicated(application="flight", strict=True, errors=[TakenError])
class Flight:
    payments: dict[Seat, Payment]
    wishes: dict[tuple[int, str], Wishes]
    rows: Counter[int]
    latest: deque[str]

    def __init__(self) -> None:
        self.payments = {}
        self.wishes = {}
        self.rows = Counter()
        self.latest = deque(maxlen=2)

    @oarlock.command
    def book(self, seats: Sequence[Seat], payment: Payment, wishes: Wishes) -> Mapping[Seat, Payment]:
        for seat in seats:
            if seat in self.payments:
                raise TakenError(seat.row, seat.letter)
            self.payments[seat] = payment
            self.wishes[seat.row, seat.letter] = wishes
            self.rows[seat.row] += 1
            self.latest.append(seat.letter)
        return {seat: self.payments[seat] for seat in seats}

    @oarlock.query
    def show(self) -> str:
        given = [sorted(card.model_fields_set) for card in self.payments.values() if isinstance(card, Card)]
        return repr((self.payments, given, self.wishes, self.rows, self.latest))


class JournaledFlight(oarlock.Replica):
    """Keeps the result of each entry that it executes."""

    def __init__(self) -> None:
        super().__init__(Flight)
        self.results: list[str] = []

    def apply(self, entry: oarlock.Entry) -> bytes:
        result = super().apply(entry)
        self.results.append(result.hex())
        return result


@contextlib.contextmanager
def serving(directory: Path, port: int, machine: JournaledFlight) -> Iterator[tuple[oarlock.Node, Flight]]:
    options = oarlock.NodeOptions(directory, cluster="flight", members={1: f"127.0.0.1:{port}"})
    with oarlock.Node(options, 1, machine) as node, oarlock.connect(Flight, node, timeout=TIMEOUT) as flight:
        node.wait_ready(TIMEOUT)
        yield node, flight


def book_row(flight: Flight, row: int) -> None:
    flight.book([Seat(row), Seat(row, "B")], Card(holder="Ada", points=row), {"meal": "fish"})
    flight.book([Seat(row, "C")], Voucher("new", [Voucher("old", [Voucher("first")])]), {"bags": row})
    flight.book([Seat(row, "D")], 250, {})
    with contextlib.suppress(TakenError):
        flight.book([Seat(1)], 0, {})


def continued(directory: Path, port: int) -> dict[str, Any]:
    """Restores the snapshot with row 1, replays row 2, and books row 3."""
    machine = JournaledFlight()
    with serving(directory, port, machine) as (_, flight):
        stored = flight.show()
        stored_hash = machine.state_hash()  # Later hashes depend on the time of the new entries.
        book_row(flight, 3)
        final = flight.show()
    return {"stored": stored, "final": final, "results": machine.results, "hash": stored_hash, "schema": list(machine.schema())}


def record(to: Path, port: int = 4681) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        copy, live = Path(temporary) / "copy", Path(temporary) / "live"
        with serving(live, port, JournaledFlight()) as (node, flight):
            book_row(flight, 1)
            node.server.snapshot(TIMEOUT)
            book_row(flight, 2)
            shutil.copytree(live, copy, ignore=shutil.ignore_patterns("reserve*"))  # The stop would take a snapshot.
        shutil.make_archive(str(to / "types"), "zip", copy)
        (to / "types.json").write_text(json.dumps(continued(copy, port), indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
