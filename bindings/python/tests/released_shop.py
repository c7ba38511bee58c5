"""The application that wrote shop.zip and shop.json in internal/compat/testdata. It must run on 0.3.0, and
behave as it did then. With a directory as its argument, it writes both files there."""

from __future__ import annotations

import contextlib
import enum
import json
import shutil
import sys
import tempfile
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Optional
from uuid import UUID

import oarlock
from oarlock.collections import Counter, Dict, List, Lock, PriorityQueue, Queue, Set

TIMEOUT = 120


class State(enum.Enum):
    OPEN = enum.auto()
    PAID = enum.auto()


@dataclass
class Invoice:
    customer: UUID
    amount: Decimal
    sent: datetime
    term: timedelta
    state: State = State.OPEN
    due: Optional[date] = None


@oarlock.replicated(application="shop")
@dataclass
class Shop:
    invoices: dict[int, Invoice] = field(default_factory=dict)
    latest: Optional[Invoice] = None  # the same object as one of the invoices
    notes: dict[bytes, Any] = field(default_factory=dict)
    prices: Dict = oarlock.part(Dict)
    tags: Set = oarlock.part(Set)
    history: List = oarlock.part(List)
    parcels: Queue = oarlock.part(Queue)
    repairs: PriorityQueue = oarlock.part(PriorityQueue)
    visits: Counter = oarlock.part(Counter)
    locks: Lock = oarlock.part(Lock)

    @oarlock.command
    def bill(self, number: int, invoice: Invoice) -> Invoice:
        invoice.due = (invoice.sent + invoice.term).date()
        self.invoices[number] = self.latest = invoice
        self.notes[bytes([number, 255])] = {"sum": [float(invoice.amount), None, 1 << 40]}
        return invoice

    @oarlock.command
    def pay_latest(self) -> Decimal:
        if self.latest is None:
            raise LookupError("nothing is billed")
        self.latest.state = State.PAID
        return sum((i.amount for i in self.invoices.values() if i.state is State.PAID), Decimal(0))

    @oarlock.query
    def show(self) -> str:
        parts = (self.prices, self.tags, self.history, self.parcels)
        return repr((self.invoices, self.notes, [part.copy() for part in parts], len(self.repairs), self.visits.value()))


class JournaledShop(oarlock.Replica):
    """Keeps the result of each entry that it executes."""

    def __init__(self):
        super().__init__(Shop)
        self.results = {}

    def apply(self, entry):
        result = super().apply(entry)
        self.results[str(entry.index)] = result.hex()
        return result


@contextlib.contextmanager
def serving(directory, port, start=oarlock.Node.start, cluster="shop"):
    """Yields the node and the object for calls."""
    options = oarlock.NodeOptions(directory, cluster=cluster, address=f"127.0.0.1:{port}")
    with start(oarlock.Node(options, 1, JournaledShop())) as node, oarlock.connect(Shop, node, timeout=TIMEOUT) as shop:
        node.wait_ready(TIMEOUT)
        yield node, shop


def run(shop, number):
    """Executes a round of calls. Returns their results, which depend on all earlier rounds."""
    sent = datetime(2030, 1, number, 3, 4, 5, 6, timezone(timedelta(hours=2)))
    calls = [
        shop.pay_latest,  # It pays the invoice of the previous round through the shared reference.
        lambda: shop.bill(number, Invoice(UUID(int=number), Decimal("9.90") * number, sent, timedelta(days=30))),
        lambda: shop.prices.setdefault(f"item {number % 2}", [number, 0.5, b"\xff"]),
        lambda: shop.tags.add(f"tag {number % 2}"),
        lambda: shop.history.insert(0, {"round": number}),
        lambda: (shop.parcels.put(number), shop.parcels.put(-number), shop.parcels.get()),
        lambda: (shop.repairs.put("late", 9), shop.repairs.put(number, 10 - number), shop.repairs.get()),
        lambda: shop.visits.add(number),
        lambda: shop.locks.acquire("door", f"owner {number}", 1e6) > 0,
    ]
    results = []
    for call in calls:
        try:
            results.append(repr(call()))
        except LookupError as refusal:
            results.append(f"refused: {refusal}")
    return results


def record(to, port=4681):
    with tempfile.TemporaryDirectory() as temporary:
        files, live = Path(temporary) / "files", Path(temporary) / "live"
        files.mkdir()
        with serving(live, port, oarlock.Node.create) as (node, shop):
            run(shop, 1)
            node.backup(files / "first.backup", TIMEOUT)  # It leaves a snapshot in the store.
            first, before = shop.show(), set(node.machine.results)
            second = run(shop, 2)
            recording = {"first": first, "second": second, "stored": shop.show()}
            shutil.copytree(live, files / "data")  # At level 2, the stop takes a snapshot, which would leave nothing to replay.
        recording["hash"] = node.machine.state_hash()
        recording["replayed"] = {index: result for index, result in node.machine.results.items() if index not in before}
        for reserve in (files / "data" / "log").glob("reserve*"):
            reserve.unlink()
        shutil.make_archive(str(to / "shop"), "zip", files)
        with serving(files / "data", port) as (_, shop):
            recording.update(third=run(shop, 3), final=shop.show())
    (to / "shop.json").write_text(json.dumps(recording, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]), *map(int, sys.argv[2:]))
