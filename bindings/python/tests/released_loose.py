"""The application that wrote loose.zip and loose.json in internal/compat/testdata. It must run on 0.7.0, and behave as it
did then. With a directory as its argument, it writes both files there."""

import collections
import contextlib
import dataclasses
import datetime
import decimal
import enum
import fractions
import ipaddress
import json
import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import oarlock

TIMEOUT = 120


class Stage(enum.Enum):
    PACKED = enum.auto()
    SENT = enum.auto()


@dataclasses.dataclass
class Parcel:
    stage: Stage
    label: Path
    share: fractions.Fraction
    scanner: ipaddress.IPv4Address
    contents: object


def program(corrected: bool) -> type:
    """The corrected program widens one field, and annotates a loose one."""

    class Depot:
        weight: Any = 0
        last: Any = ""

        def __init__(self) -> None:
            self.parcels: dict[datetime.date, Parcel] = {}
            self.things = []  # type: list[object]
            self.labels = collections.defaultdict(list)  # type: dict[str, list[object]]

        @oarlock.command
        def keep(self, *things: object, **labels: object) -> object:
            self.things += things
            for name, value in labels.items():
                self.labels[name].append(value)
                self.last = name
            return things, labels

        @oarlock.command
        def send(self, day: datetime.date, parcel: Parcel, half: bool) -> object:
            self.parcels[day] = parcel
            self.things.append(parcel)  # A loose and an annotated field share it.
            self.weight += 0.5 if half else 1
            for stored in self.parcels.values():
                stored.share += 1
            return parcel

        @oarlock.query
        def show(self) -> str:
            return repr((self.weight, self.last, self.parcels, self.things, self.labels))

    Depot.__annotations__ = {"weight": float, "last": str} if corrected else {"weight": int, "last": object}
    return oarlock.replicated(application="depot", strict=True)(Depot)


class JournaledDepot(oarlock.Replica):
    """Keeps the result of each entry that it executes."""

    def __init__(self, corrected: bool) -> None:
        super().__init__(program(corrected))
        self.results: list[str] = []
        self.is_active = False

    def apply(self, entry: oarlock.Entry) -> bytes:
        result = super().apply(entry)
        self.results.append(result.hex())
        return result

    def change_schema(self, items: list[str]) -> None:
        super().change_schema(items)
        self.is_active = True


@contextlib.contextmanager
def serving(directory: Path, port: int, machine: JournaledDepot) -> Iterator[tuple[oarlock.Node, Any]]:
    options = oarlock.NodeOptions(directory / "data", cluster="depot", members={1: f"127.0.0.1:{port}"})
    depot: Any
    with oarlock.Node(options, 1, machine) as node, oarlock.connect(machine.model.kind, node, timeout=TIMEOUT) as depot:
        node.wait_ready(TIMEOUT)
        yield node, depot


def work(depot: Any, number: int, half: bool = False) -> None:
    day = datetime.date(2031, 5, number)
    parcel = Parcel(Stage.SENT, Path("labels/a.pdf"), fractions.Fraction(number, 7), ipaddress.IPv4Address(number), (1, [b"x"]))
    depot.keep(None, True, 2**70, 1.5, 2j, b"a", bytearray(b"b"), decimal.Decimal("1.10"), uuid.UUID(int=number), day=day)
    depot.keep(datetime.datetime(2031, 5, 6, tzinfo=datetime.timezone.utc), datetime.time(7, 8), datetime.timedelta(number))
    depot.keep({(1, "a"): [()]}, collections.Counter("aab"), collections.deque([number], 3), collections.defaultdict(int, a=1))
    depot.keep(parcel, Stage.PACKED, parcel.label, parcel.share, scanner=parcel.scanner)
    depot.send(day, parcel, half)


def continued(directory: Path, port: int, corrected: bool) -> dict[str, Any]:
    """Restores the snapshot with day 1, replays day 2, activates any correction, and adds day 3."""
    machine = JournaledDepot(corrected)
    with serving(directory, port, machine) as (_, depot):
        deadline = time.monotonic() + TIMEOUT
        while corrected and not machine.is_active:
            assert time.monotonic() < deadline, "the corrected types are not activated"
            time.sleep(0.01)
        stored = depot.show()
        stored_hash = machine.state_hash()  # Later hashes depend on the time of the new entries.
        work(depot, 3, half=corrected)
        final = depot.show()
    return {"stored": stored, "final": final, "results": machine.results, "hash": stored_hash, "schema": list(machine.schema())}


def record(to: Path, port: int = 4683) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        with serving(root / "live", port, JournaledDepot(corrected=False)) as (node, depot):
            work(depot, 1)
            node.server.snapshot(TIMEOUT)
            work(depot, 2)
            for name in ("same", "corrected"):  # The stop would take a snapshot.
                shutil.copytree(root / "live", root / name, ignore=shutil.ignore_patterns("reserve*"))
        shutil.make_archive(str(to / "loose"), "zip", root / "same")
        outcomes = {name: continued(root / name, port, name == "corrected") for name in ("same", "corrected")}
        (to / "loose.json").write_text(json.dumps(outcomes, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
