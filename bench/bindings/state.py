"""The Python side of the table "state". It prints one JSON object for each measurement.

    state.py passes KIND COUNT    times a snapshot, a hash and a restore; KIND may end with "+index"
    state.py turns KIND COUNT     times them once for each line on its standard input
"""

import gc
import io
import json
import pickle
import statistics
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pydantic

import oarlock


@dataclass
class Order:
    number: int
    customer: str
    price: float
    paid: bool
    note: str


class OrderModel(pydantic.BaseModel):
    number: int
    customer: str
    price: float
    paid: bool
    note: str


class PlainOrder:
    def __init__(self, number: int, customer: str, price: float, paid: bool, note: str) -> None:
        self.number = number
        self.customer = customer
        self.price = price
        self.paid = paid
        self.note = note


@dataclass
class Sale:
    number: int
    customer: str
    price: float


@dataclass
class OnlineSale(Sale):
    paid: bool = False
    note: str = ""


@dataclass
class TaxedOrder(Order):
    def __post_init__(self) -> None:
        self.tax = self.price / 5


class SparseOrder:
    paid: bool = False
    note: str = ""

    def __init__(self, number: int, customer: str, price: float, paid: bool, note: str) -> None:
        self.number = number
        self.customer = customer
        self.price = price
        if paid:
            self.paid = True


CLASSES = {
    "dataclass": Order, "pydantic": OrderModel, "ordinary": PlainOrder, "subclass": OnlineSale, "attribute": TaxedOrder, "defaults": SparseOrder,
}  # fmt: skip


def shop_of(kind: str) -> Any:
    name, _, indexed = kind.partition("+")
    order = CLASSES[name]
    declared: Any = Sale if order is OnlineSale else order

    @oarlock.replicated(application="shop", strict=True)
    class Shop:
        orders: dict[int, declared]
        by_customer: dict[str, list[declared]]

        def __init__(self) -> None:
            self.orders = {}
            self.by_customer = {}

        @oarlock.command
        def add(self, count: int) -> int:
            for n in range(len(self.orders), len(self.orders) + count):
                new = self.orders[n] = order(number=n, customer=f"customer {n // 10}", price=n / 4, paid=n % 2 == 0, note=f"order {n}")
                if indexed:
                    self.by_customer.setdefault(new.customer, []).append(new)
            return len(self.orders)

    return Shop


def peak_bytes() -> int:
    with open("/proc/self/status", encoding="ascii") as status:
        return next(int(line.split()[1]) << 10 for line in status if line.startswith("VmHWM:"))


class Stopwatch:
    """Collects the processor seconds of each step."""

    def __init__(self) -> None:
        self._seconds: dict[str, list[float]] = {}

    def time(self, step: str, work: Callable[..., Any], *arguments: Any) -> Any:
        gc.collect()
        began = time.process_time()
        result = work(*arguments)
        self._seconds.setdefault(step, []).append(time.process_time() - began)
        return result

    def medians(self) -> dict[str, float]:
        return {step: statistics.median(times) for step, times in self._seconds.items()}


def filled(shop: Any, count: int) -> Any:
    """A restored state cannot replace this one, because its objects hold the defaults of their class themselves."""
    replica = oarlock.Replica(shop)
    replica.state.add(count)
    return replica


def measure_passes(shop: Any, count: int) -> dict[str, float]:
    """Each restore fills an empty process, as in a restart."""
    watch, rounds = Stopwatch(), range(3 if count < 500_000 else 1)
    replica, empty = oarlock.Replica(shop), peak_bytes()
    replica.state.add(count)
    state_bytes, hashes = peak_bytes() - empty, set()
    for _ in rounds:
        snapshot = b""
        hashes.add(watch.time("Hash", replica.state_hash))
        snapshot = bytes(watch.time("Snapshot", replica.prepare_snapshot))
    for _ in rounds:
        replica = oarlock.Replica(shop)
        watch.time("Restore", replica.restore, io.BytesIO(snapshot))
    if hashes != {replica.state_hash()}:
        raise RuntimeError("a restore has changed the state")
    memory = {"StateBytes": state_bytes, "PeakBytes": peak_bytes() - empty}
    del replica
    fields = vars(filled(shop, count).state)
    for _ in rounds:
        pickled = watch.time("Dump", pickle.dumps, fields)
        fields.clear()
        fields = watch.time("Load", pickle.loads, pickled)
    return {**memory, **watch.medians()}


def take_turns(shop: Any, count: int) -> None:
    replica = filled(shop, count)
    for _ in sys.stdin:
        watch = Stopwatch()
        watch.time("Hash", replica.state_hash)
        snapshot = io.BytesIO(watch.time("Snapshot", replica.prepare_snapshot))
        watch.time("Restore", oarlock.Replica(shop).restore, snapshot)
        print(json.dumps(watch.medians()), flush=True)


if sys.argv[1] == "passes":
    print(json.dumps(measure_passes(shop_of(sys.argv[2]), int(sys.argv[3]))), flush=True)
    sys.stdin.read()
else:
    take_turns(shop_of(sys.argv[2]), int(sys.argv[3]))
