"""An application's test with type annotations. scripts/python.sh checks this file with mypy and also runs it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import oarlock
import oarlock.testing
from oarlock.collections import Dict, List, Lock, PriorityQueue, Queue


class Counter(oarlock.StateMachine):
    value = 0

    def apply(self, entry: oarlock.Entry) -> bytes:
        self.value += int(entry.command)
        return b"%d" % self.value

    def query(self, request: bytes) -> bytes:
        return b"%d" % self.value


def add(cluster: oarlock.testing.Cluster) -> None:
    """The bare annotation Cluster accepts a cluster of any state machine."""
    assert cluster.propose(b"1") == b"1"


def values(cluster: oarlock.testing.Cluster[Counter]) -> list[int]:
    cluster.settle()
    return [cluster.machine(server).value for server in cluster.servers]


def test_a_cluster_is_generic_in_its_machine_type() -> None:
    with oarlock.testing.Cluster(Counter) as cluster:
        add(cluster)
        assert values(cluster) == [1, 1, 1]
        # Strict mypy reports an unused ignore comment, so the next line proves that the attribute is rejected.
        if TYPE_CHECKING:
            cluster.machine(1).volume  # type: ignore[attr-defined]


@oarlock.replicated
@dataclass
class Office:
    jobs: Queue = oarlock.part(Queue)
    locks: Lock = oarlock.part(Lock)


def test_parts_and_options_keep_their_types() -> None:
    with oarlock.testing.Cluster(lambda: oarlock.Replica(Office), servers=1) as cluster:
        with oarlock.connect(Office, cluster.client(), timeout=None) as office, office.locks.hold("door", 3600) as token:
            length: int = oarlock.using(office, timeout=None).jobs.put(token)
            assert length == 1 and office.jobs.get(timeout=None) == token and not token.lost
            if TYPE_CHECKING:
                oarlock.using(office).jobs.take()  # type: ignore[attr-defined]


def enqueue(client: oarlock.Client) -> int:
    """Only mypy checks this function: the shards of a set have the type of their class."""
    with oarlock.connect(Office, client.create_shards("offices", kind="office")) as offices:
        offices["oslo"].jobs.take()  # type: ignore[attr-defined]
        return sum(office.jobs.put(1) for office in offices)


@oarlock.replicated
@dataclass
class Stock:
    items: dict[str, int] = field(default_factory=dict)
    orders: Queue[str] = oarlock.part(Queue[str])
    prices: Dict[float] = oarlock.part(Dict)

    @oarlock.command
    def add(self, item: str, count: int = 1) -> None:
        self.items[item] = self.count(item) + count

    @oarlock.query
    def count(self, item: str) -> int:
        return self.items.get(item, 0)

    @property
    @oarlock.query
    def total(self) -> int:
        return sum(self.items.values())

    def describe(self) -> str:
        return str(self.items)


def test_collections_are_generic_in_their_values() -> None:
    assert [Dict[int], List[int], Queue[int], PriorityQueue[int]] == [Dict, List, Queue, PriorityQueue]
    with oarlock.testing.Cluster(lambda: oarlock.Replica(Stock), servers=1) as cluster:
        with oarlock.connect(Stock, cluster.client(), timeout=None) as stock:
            stock.orders.put("bolt")
            stock.prices["bolt"] = 0.5
            assert stock.prices[stock.orders.get()] == 0.5
            if TYPE_CHECKING:
                stock.orders.put(1)  # type: ignore[arg-type]
                stock.prices["bolt"].upper()  # type: ignore[attr-defined]
                Queue[Stock]()  # type: ignore[type-var]


def fill(client: oarlock.Client) -> None:
    """Only mypy checks this function: a collection without a parameter holds any value."""
    with oarlock.connect(Dict, client) as values:
        values["a"] = values.get("b") + values.pop("c").count
        values["b"] = (1, "two")


def test_a_table_is_generic_in_its_keys_and_rows() -> None:
    prices: oarlock.Table[tuple[str, int], float] = oarlock.Table()
    prices["bolt", 4] = 0.5
    assert [name.upper() * size for (name, size), price in prices.range(("bolt",)) if price.hex()] == ["BOLT" * 4]
    if TYPE_CHECKING:
        prices["bolt"]  # type: ignore[index]
        prices["bolt", 4] = "cheap"  # type: ignore[assignment]
        prices.range("bolt")  # type: ignore[call-overload]
        next(prices.range())[1].upper()  # type: ignore[attr-defined]
        prices.range(prefix="bolt")  # type: ignore[call-overload]


def test_a_loop_by_an_index_takes_bounds_of_its_fields() -> None:
    @dataclass
    class Part:
        size: int

    parts: oarlock.Table[str, Part] = oarlock.Table({"bolt": Part(4), "nut": Part(2)}, indexes=["size"])
    assert [name.upper() * part.size for name, part in parts.range(stop=3, by="size", reverse=True)] == ["NUT" * 2]
    assert [part.size for part in reversed(parts.values())] == [2, 4] and next(reversed(parts)).upper() == "NUT"
    if TYPE_CHECKING:
        next(parts.range(by="size"))[1].upper()  # type: ignore[attr-defined]


@oarlock.replicated
class Prices:
    def __init__(self) -> None:
        self.prices: oarlock.Table[str, float] = oarlock.Table()

    @oarlock.watch("prices")
    def prices_from(self, first: str) -> Iterator[tuple[str, float]]:
        return self.prices.range(first)


@oarlock.replicated
class Leases:
    def __init__(self) -> None:
        self.timers = oarlock.Timers()

    @oarlock.command
    def renew(self, name: str) -> float:
        self.timers.set(name, 10)
        return self.timers.remaining(name) or 0.0

    @oarlock.on_timer("timers")
    def end(self, name: str) -> None:
        self.timers.stop(name)


def mark_timers() -> None:
    """Only mypy checks this function: the key of a timer is a str."""

    def with_number(self: Leases, key: int) -> None: ...

    oarlock.on_timer("timers")(with_number)  # type: ignore[type-var]
    Leases().timers.set(1, 10)  # type: ignore[arg-type]


def follow(shop: Prices) -> None:
    """Only mypy checks this function: a watch has the types of its arguments, its keys and its rows."""
    shop.prices_from(1)  # type: ignore[arg-type]
    for batch in shop.prices_from("a").using(old=True):
        print([change.key.upper() + change.row.hex() for change in batch.rows])
        batch.rows[0].row.upper()  # type: ignore[attr-defined]
