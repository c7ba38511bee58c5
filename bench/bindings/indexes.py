"""Compares indexes and atomic commands of Python's tables with their alternatives, in the processor time of one replica.

    PYTHONPATH=bindings/python python3 bench/bindings/indexes.py [ROWS]

The variants of a row take turns, and the ratio is the median of those of the turns. It needs git, for the last release.
"""

import functools
import io
import itertools
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import oarlock

ROOT = Path(__file__).resolve().parents[2]
TURNS = 15
WRITES = 1000  # In one turn.
BATCH = 1000

rng = random.Random(1)  # A second series of the same writes would change no row.

Work = Callable[[], float]  # It returns the processor seconds of one turn.


@dataclass
class Order:
    customer: str
    due: int
    cents: int
    note: str


def new_order(n: int) -> Order:
    return Order(f"customer {n // 10}", n * 7919 % 1_000_003, n, f"order number {n}")


def shop_with(container: Any, indexes: Any = None, **options: Any) -> Any:
    @oarlock.replicated(strict=True, **options)
    class Shop:
        def __init__(self) -> None:
            self.orders: container[int, Order] = container(indexes=indexes) if indexes else container()
            self.writes: int = 0

        @oarlock.command
        def add(self, first: int, count: int) -> None:
            for n in range(first, first + count):
                self.orders[n] = new_order(n)

        @oarlock.command
        def postpone(self, key: int, due: int) -> None:
            self.orders[key].due = due

        @oarlock.command
        def pay(self, key: int, cents: int) -> None:
            self.orders[key].cents = cents

        @oarlock.command
        def add_checked(self, count: int, fails: bool) -> None:
            for n in range(count):
                if not any(self.orders.range(by="due", prefix=(n,))):
                    self.orders[n] = Order("", n, 0, "")
            if fails:
                raise ValueError

        @oarlock.command
        def add_given(self, orders: list[Order]) -> None:
            for order in orders:
                if not any(self.orders.range(by="due", prefix=(order.due,))):
                    self.orders[order.cents] = order

        @oarlock.command
        def claim(self, due: int, count: int) -> int:
            return self.cents_from(due, count)

        @oarlock.query
        def cents_from(self, due: int, count: int) -> int:
            return sum(order.cents for _, order in itertools.islice(self.orders.range(by="due", start=due), count))

    return Shop


@oarlock.replicated(strict=True, atomic=False)
class ShopByHand:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, Order] = oarlock.Table()
        self.by_customer: oarlock.Table[tuple[str, int], None] = oarlock.Table()
        self.by_due: oarlock.Table[tuple[int, int], None] = oarlock.Table()
        self.writes: int = 0

    @oarlock.command
    def add(self, first: int, count: int) -> None:
        for n in range(first, first + count):
            self.orders[n] = order = new_order(n)
            self.by_customer[order.customer, n] = self.by_due[order.due, n] = None

    @oarlock.command
    def postpone(self, key: int, due: int) -> None:
        order = self.orders[key]
        del self.by_due[order.due, key]
        order.due = due
        self.by_due[due, key] = None

    @oarlock.command
    def pay(self, key: int, cents: int) -> None:
        self.orders[key].cents = cents


def seconds_of(work: Callable[..., object], *arguments: Any) -> float:
    began = time.process_time()
    work(*arguments)
    return time.process_time() - began


def execute(replica: oarlock.Replica, name: str, calls: list[tuple[Any, ...]], fails: bool = False) -> float:
    """Returns the seconds of one command."""
    entries = [oarlock.Entry(1, 1, 1, replica.model.methods[name].encode_call(arguments, {})) for arguments in calls]
    results: list[bytes] = []
    seconds = seconds_of(lambda: results.extend(map(replica.apply, entries)))
    if any(result.startswith(b"\x92\xa0") == fails for result in results):
        raise RuntimeError(f"{name} has the wrong result: {results[0]!r}")
    return seconds / len(calls)


def filled(kind: Any, rows: int) -> oarlock.Replica:
    replica = oarlock.Replica(kind)
    execute(replica, "add", [(first, min(BATCH, rows - first)) for first in range(0, rows, BATCH)])
    return replica


def writes(replica: oarlock.Replica, name: str, rows: int) -> Work:
    return lambda: execute(replica, name, [(rng.randrange(rows), rng.randrange(1_000_003)) for _ in range(WRITES)])


def restores(replica: oarlock.Replica) -> Work:
    replica.snapshot(snapshot := io.BytesIO())
    return lambda: seconds_of(oarlock.Replica(replica.model.kind).restore, io.BytesIO(snapshot.getvalue()))


def loops(replica: oarlock.Replica, name: str, count: int) -> Work:
    def calls() -> list[tuple[int, int]]:
        return [(rng.randrange(1_000_003), count) for _ in range(WRITES // count)]

    def queries() -> float:
        requests = [replica.model.methods[name].encode_call(arguments, {}) for arguments in calls()]
        return seconds_of(lambda: list(map(replica.query, requests))) / len(requests)

    return queries if name == "cents_from" else lambda: execute(replica, name, calls())


def indexed_shop(rows: int) -> oarlock.Replica:
    return filled(shop_with(oarlock.Table, ["customer", "due"]), rows)


# The last release runs these too. Each takes the number of rows.
RELEASED_WORK: dict[str, Callable[[int], Work]] = {
    "a write to a Table": lambda rows: writes(filled(shop_with(oarlock.Table), rows), "postpone", rows),
    "a write to a Table that is not atomic": lambda rows: writes(filled(shop_with(oarlock.Table, atomic=False), rows), "postpone", rows),
    "a write to a dict": lambda rows: writes(filled(shop_with(dict), rows), "postpone", rows),
    "a write to an indexed field": lambda rows: writes(indexed_shop(rows), "postpone", rows),
    "a command that finds one row by an index": lambda rows: loops(indexed_shop(rows), "claim", 1),
    "a command that loops over 100 rows": lambda rows: loops(indexed_shop(rows), "claim", 100),
    "a query that finds one row by an index": lambda rows: loops(indexed_shop(rows), "cents_from", 1),
    "a restore of a twentieth of the rows, with indexes": lambda rows: restores(indexed_shop(rows // 20)),
}


def compare(title: str, aim: str, *variants: Work, turns: int = TURNS) -> None:
    work, base = variants
    pairs = [(work(), base()) for _ in range(turns)]
    first, second = (statistics.median(times) * 1e6 for times in zip(*pairs))
    print(f"| {title} | {first:,.1f} | {second:,.1f} | {statistics.median(a / b for a, b in pairs):.2f} | {aim} |", flush=True)


def compare_with_indexes_by_hand(rows: int) -> None:
    indexes = ["customer", "due"]
    kind, atomic_kind = shop_with(oarlock.Table, indexes, atomic=False), shop_with(oarlock.Table, indexes, atomic=True)
    indexed, atomic, by_hand, bare = (filled(each, rows) for each in (kind, atomic_kind, ShopByHand, shop_with(oarlock.Table)))
    compare("a write to an indexed field ÷ indexes by hand", "1.25", writes(indexed, "postpone", rows), writes(by_hand, "postpone", rows))
    compare("a write to another field ÷ indexes by hand", "", writes(indexed, "pay", rows), writes(by_hand, "pay", rows))
    compare("an atomic write to an indexed field ÷ one that is not atomic", "1.25", *(writes(each, "postpone", rows) for each in (atomic, indexed)))
    for title, step in (("a state check", "state_hash"), ("the pause of a snapshot", "prepare_snapshot")):
        compare(f"{title} ÷ no indexes", "1", *(functools.partial(seconds_of, getattr(each, step)) for each in (indexed, bare)), turns=5 * TURNS)
    compare("a restore ÷ indexes by hand", "", restores(indexed), restores(by_hand), turns=1)
    compare("a restore ÷ a tenth of the rows", "10", restores(indexed), restores(filled(kind, rows // 10)), turns=3)

    def command(name: str, *arguments: Any, fails: bool = False) -> Work:
        return lambda: execute(oarlock.Replica(atomic_kind), name, [arguments], fails)

    counts = rows // 10, rows // 100
    title = f"{counts[0]:,} checked inserts in one command"
    compare(f"{title} ÷ a tenth", "10", *(command("add_checked", count, False) for count in counts), turns=3)
    compare(f"{title}, undone ÷ a tenth", "10", *(command("add_checked", count, True, fails=True) for count in counts), turns=3)
    compare(f"{title}, from a list ÷ a tenth", "10", *(command("add_given", list(map(new_order, range(count)))) for count in counts), turns=1)


def compare_with_the_release(rows: int) -> None:
    """Each package runs in a process of its own."""
    release, commit = (ROOT / "internal/compat/releases.txt").read_text().splitlines()[-1].split()
    archive = subprocess.run(["git", "archive", "--format=zip", commit, "oarlock"], cwd=ROOT / "bindings/python", stdout=subprocess.PIPE, check=True)

    def start(package: Any, name: str) -> "subprocess.Popen[str]":
        command, environment = [sys.executable, __file__, str(rows), name], {**os.environ, "PYTHONPATH": str(package)}
        return subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def turn(worker: Any) -> float:
        print(file=worker.stdin, flush=True)
        return float(worker.stdout.readline())

    with tempfile.TemporaryDirectory() as directory:
        zipfile.ZipFile(io.BytesIO(archive.stdout)).extractall(directory)
        for name in RELEASED_WORK:
            with start(directory, name) as old, start(ROOT / "bindings/python", name) as new:
                title = f"{name} with {release} ÷ this package"
                compare(title, "at least 0.95", functools.partial(turn, old), functools.partial(turn, new), turns=5 * TURNS)


def main() -> None:
    rows = int(sys.argv[1]) if sys.argv[1:] else 100_000
    if sys.argv[2:]:
        work = RELEASED_WORK[sys.argv[2]](rows)
        for _ in sys.stdin:
            print(work(), flush=True)
        return
    print(f"| {rows:,} rows, two indexes | µs | ÷ µs | ratio | aim |\n|---|---:|---:|---:|---:|")
    compare_with_indexes_by_hand(rows)
    compare_with_the_release(rows)


main()
