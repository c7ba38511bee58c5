"""Replicated classes, including those in oarlock.collections."""

from __future__ import annotations

import io
import json
from dataclasses import dataclass, field
from typing import Any, NoReturn, Optional

import pytest
from conftest import TIMEOUT, new_config
from one_replica import start

import oarlock
from oarlock import _msgpack
from oarlock import collections
from oarlock._links import run
from oarlock.testing import Cluster


@dataclass
class Shelf:
    room: int
    names: list[str] = field(default_factory=list)


@oarlock.replicated
@dataclass
class Stock:
    items: dict[str, int] = field(default_factory=dict)
    shelves: dict[int, Shelf] = field(default_factory=dict)

    @oarlock.command
    def add(self, item: str, count: int = 1) -> int:
        self.items[item] = self.items.get(item, 0) + count
        return self.items[item]

    @oarlock.command
    def take(self, item: str) -> Optional[int]:
        if self.items[item] == 0:
            raise oarlock.CommandError("sold out")
        self.items[item] -= 1
        return self.items[item] or None

    @oarlock.command
    def put(self, shelf: Shelf) -> tuple[int, str]:
        self.shelves[shelf.room] = shelf
        return shelf.room, ",".join(shelf.names)

    @oarlock.query
    def count(self, item: str) -> int:
        return self.items.get(item, 0)

    @oarlock.query
    def shelf(self, room: int) -> Shelf:
        return self.shelves[room]


def upgraded_stock() -> Any:
    """Returns Stock as the next version of the program defines it."""

    @dataclass
    class Stock2(Stock):
        @oarlock.command(replaces="add", version=2)
        def add_limited(self, item: str, count: int = 1, limit: int = 5) -> int:
            self.items[item] = min(limit, self.items.get(item, 0) + count)
            return self.items[item]

        @oarlock.command
        def clear(self) -> None:
            self.items.clear()

    return oarlock.replicated(Stock2)


def test_a_replicated_class_works_without_a_cluster():
    stock = Stock()
    assert stock.add("bolt", 3) == 3 and stock.take("bolt") == 2 and stock.count("bolt") == 2


def test_method_calls_survive_a_leader_crash():
    with Cluster(lambda: oarlock.Replica(Stock)) as cluster, oarlock.connect(Stock, cluster.client(), timeout=TIMEOUT) as stock:
        assert stock.add("bolt", 2) == 2 and stock.add("bolt") == 3 and stock.add(count=4, item="nut") == 4
        cluster.crash(cluster.leader())
        assert stock.take("bolt") == 2 and stock.take("bolt") == 1 and stock.take("bolt") is None
        with pytest.raises(oarlock.CommandError, match="sold out"):
            stock.take("bolt")
        with pytest.raises(KeyError, match="nail"):
            stock.take("nail")
        with pytest.raises(TypeError):
            stock.add("bolt", "many")  # type: ignore[arg-type]
        with pytest.raises(TypeError):
            stock.add()  # type: ignore[call-arg]
        assert stock.add("screw", -(1 << 70)) == -(1 << 70) and stock.add("screw", 1 << 70) == 0
        assert stock.put(Shelf(4, ["a", "b"])) == (4, "a,b") and stock.shelf(4) == Shelf(4, ["a", "b"])
        cluster.start()
        cluster.settle()
        assert [cluster.machine(i).state for i in cluster.servers] == [Stock({"bolt": 0, "nut": 4, "screw": 0}, {4: Shelf(4, ["a", "b"])})] * 3


def test_malformed_calls_do_not_stop_the_replica():
    with Cluster(lambda: oarlock.Replica(Stock), servers=1) as cluster:
        sent = [
            None, 7, {}, {"Method": 1, "Args": {}}, {"Method": "add"}, {"Method": "add", "Args": {"Item": "a"}}, {"Method": "", "Args": {}},
            {"Method": "", "Args": {"Versions": {"add": "x"}}}, {"Method": "", "Args": {"Versions": {}}},
            {"Method": "", "Args": {"Versions": {"add": 1}}}, {"Method": "add", "Args": {"Item": b"a"}}, {"Method": "add", "Args": {"Nothing": 1}},
            {"Method": "__init__", "Args": {}}, {"Method": "count", "Args": {}},
        ]  # fmt: skip
        for what in sent:
            refused, _ = apply_call(oarlock.Replica(Stock), _msgpack.pack(what))
            assert refused or what in sent[5:10], what
            if refused:
                with pytest.raises(oarlock.RejectedError):
                    cluster.propose(_msgpack.pack(what))
        with pytest.raises(oarlock.RejectedError):
            cluster.propose(b"\xdd\xff\xff\xff\xff")
        with oarlock.connect(Stock, cluster.client(), timeout=TIMEOUT) as stock:
            assert stock.add("a") == 1


@oarlock.replicated
@dataclass
class Notes:
    entries: dict[str, Any] = field(default_factory=dict)
    rate: float = 0

    @oarlock.command
    def put(self, value: Any) -> None:
        self.entries["a"] = value

    @oarlock.command
    def parse(self, text: str) -> None:
        raise ValueError(json.loads(text))


def apply_call(replica: oarlock.Replica, call: bytes) -> Any:
    return _msgpack.unpack(replica.apply(oarlock.Entry(1, 1, 0, call)))


def copy_by_snapshot(replica: oarlock.Replica) -> oarlock.Replica:
    snapshot, other = io.BytesIO(), oarlock.Replica(replica.model.kind)
    replica.snapshot(snapshot)
    snapshot.seek(0)
    other.restore(snapshot)
    return other


def test_an_exception_with_a_lone_surrogate_becomes_a_result():
    replica = oarlock.Replica(Notes)
    apply_call(replica, _msgpack.pack({"Method": "", "Args": {"Versions": replica.model.newest}}))
    assert apply_call(replica, replica.model.methods["parse"].encode_call(('"\\ud800"',), {})) == ["ValueError: ?", None]


def test_an_argument_that_is_too_deep_for_the_stack_names_itself_and_the_limit():
    lists, dicts, circle = None, None, []
    for _ in range(3000):
        lists, dicts = [lists], {"inner": dicts}
    circle += [circle, circle]
    for value in (lists, dicts, circle):
        with pytest.raises(TypeError, match=r"put\(value\) contains itself, or has more than 100 levels of nesting"):
            oarlock.Replica(Notes).model.methods["put"].encode_call((value,), {})


def test_a_result_that_is_too_deep_for_the_stack_fails_like_any_deep_one():
    @oarlock.replicated
    @dataclass
    class Nests:
        @oarlock.command
        def nest(self, depth: int, as_dict: bool) -> Any:
            value: Any = None
            for _ in range(depth):
                value = {"inner": value} if as_dict else [value]
            return value

    replica = oarlock.Replica(Nests)
    apply_call(replica, _msgpack.pack({"Method": "", "Args": {"Versions": replica.model.newest}}))
    for arguments in ((150, False), (5000, False), (5000, True)):
        answer = apply_call(replica, replica.model.methods["nest"].encode_call(arguments, {}))
        assert answer == ["TypeError: a value with more than 100 levels of nesting", None]


def test_the_deepest_value_that_can_be_sent_fits_into_a_snapshot():
    replica, value, deepest = oarlock.Replica(Notes), None, None
    apply_call(replica, _msgpack.pack({"Method": "", "Args": {"Versions": replica.model.newest}}))
    with pytest.raises(TypeError, match="levels of nesting"):
        while True:
            call, deepest, value = replica.model.methods["put"].encode_call((value,), {}), value, [value]
            assert apply_call(replica, call) == ["", None]
    assert copy_by_snapshot(replica).state.entries == {"a": deepest}


@pytest.mark.parametrize(("level", "rate"), [(0, "0.0"), (1, "0.0"), (2, "0")])
def test_an_empty_state_is_the_same_after_a_snapshot(level, rate):
    replica = start(oarlock.Replica(Notes), None, level)
    assert repr(replica.state) == repr(start(oarlock.Replica(Notes), None, level, replica).state) == f"Notes(entries={{}}, rate={rate})"


def test_a_new_version_becomes_active_when_every_member_has_it(tmp_path):
    config, new = new_config(tmp_path, members=2, kind="pebble"), upgraded_stock()
    with oarlock.serve(Stock, config, 1, timeout=TIMEOUT) as first:
        with oarlock.serve(Stock, config, 2, timeout=TIMEOUT) as second:
            assert first.add("bolt", 4) == 4 and second.add("bolt", 4) == 8
        with oarlock.serve(new, config, 2, timeout=TIMEOUT) as second:
            assert second.add("bolt") == 9, "server 1 does not have version 2"
            with pytest.raises(TypeError, match="no argument Limit"):
                second.add_limited("bolt", limit=3)
            with pytest.raises(AttributeError, match="clear is not active"):
                second.clear()
            # serve does this in the background. The direct call ensures that it has happened.
            run(second.__oarlock__.connection.sync_versions(2))
            assert first.add("bolt") == 10
            # Next, server 1 also restarts with the new program.
    with oarlock.serve(new, config, 1, timeout=TIMEOUT) as first, oarlock.serve(new, config, 2, timeout=TIMEOUT) as second:
        for server, calls in ((1, first), (2, second)):
            run(calls.__oarlock__.connection.sync_versions(server))
        assert first.add("bolt") == 5 and second.add_limited("bolt", limit=3) == 3
        second.clear()
        assert first.count("bolt") == 0


def test_a_server_stops_at_a_call_of_a_version_that_it_lacks():
    new = upgraded_stock()
    with Cluster(lambda: oarlock.Replica(new)) as cluster, oarlock.connect(new, cluster.client(), timeout=TIMEOUT) as stock:
        stock.add("nut")
        cluster.settle(TIMEOUT)
        cluster.stop(1)
        stock.add("bolt")
        cluster.set_machine(lambda: oarlock.Replica(Stock))
        cluster.start(1)
        with pytest.raises(oarlock.Error, match="(?s)apply entr.*version 2 of add"):
            cluster.server(1).wait_stopped(TIMEOUT)
        assert cluster.failures()


def test_serve_activates_new_method_versions_automatically(tmp_path):
    config, new = new_config(tmp_path, kind="pebble"), upgraded_stock()
    with oarlock.serve(Stock, config, 1, timeout=TIMEOUT) as stock:
        assert stock.add("bolt", 9) == 9
    with oarlock.serve(new, config, 1, timeout=TIMEOUT) as stock:
        while run(stock.__oarlock__.connection.query_versions())[0].get("add") != 2:
            pass
        assert stock.add("bolt") == 5


def test_the_decorator_refuses_invalid_classes():
    def refused(match: str, body: dict[str, Any], fields: Optional[dict[str, Any]] = None) -> None:
        kind = dataclass(type("Bad", (), {"__annotations__": fields or {}, **body}))
        with pytest.raises(TypeError, match=match):
            oarlock.replicated(kind)

    def fine(self, item: int) -> None: ...
    def narrower(self, other: int) -> None: ...

    refused("order of a set", {}, {"names": set[str]})
    refused("must be int, float", {}, {"names": NoReturn})
    refused("keys of a dict", {}, {"names": dict[list[int], str]})
    refused("initial state", {"number": None}, {"number": int})
    refused(
        "must accept every call",
        {"fine": oarlock.command(fine), "narrower": oarlock.command(replaces="fine", version=2)(narrower)},
    )
    with pytest.raises(TypeError, match="@dataclass below"):
        oarlock.replicated(type("Plain", (), {}))
    with pytest.raises(TypeError, match="must be 2 or more"):
        oarlock.command(version=2)
    with pytest.raises(TypeError, match="not a class with"):
        oarlock.Replica(int)


def test_collections_work_in_a_cluster():
    def cluster_of(kind):
        return Cluster(lambda: oarlock.Replica(kind))

    with cluster_of(collections.Dict) as cluster, oarlock.connect(collections.Dict, cluster.client(), timeout=TIMEOUT) as words:
        words["a"] = [1, {"b": None}]
        assert words["a"] == [1, {"b": None}] and "a" in words and len(words) == 1 and words.get("b", 7) == 7
        assert words.replace("a", 1, 2) is False and words.replace("b", None, 2) is True and words.copy()["b"] == 2
        del words["a"]
        with pytest.raises(KeyError):
            words["a"]
    with cluster_of(collections.Queue) as cluster, oarlock.connect(collections.Queue, cluster.client(), timeout=TIMEOUT) as jobs:
        assert jobs.put("x") == 1 and jobs.put(b"y") == 2 and jobs.peek() == "x" and jobs.get() == "x" and jobs.get() == b"y"
        with pytest.raises(IndexError):
            jobs.get()
    with cluster_of(collections.Lock) as cluster, oarlock.connect(collections.Lock, cluster.client(), timeout=TIMEOUT) as locks:
        first = locks.acquire("door", "me", 3600)
        assert first > 0 and locks.acquire("door", "you", 1) == 0 and locks.acquire("door", "me", 3600) == first
        assert locks.owner("door") == "me" and not locks.release("door", "you") and locks.release("door", "me")
        assert locks.acquire("door", "you", 0) > first and locks.acquire("door", "me", 1) > first + 1


def test_a_lock_expires_by_cluster_time(monkeypatch):
    now = [0.0]
    monkeypatch.setattr("time.monotonic", lambda: now[0])
    lock = collections.Lock()
    assert lock.acquire("door", "me", 5) == 1
    now[0] = 5.0
    assert lock.owner("door") is None and not lock.release("door", "me") and lock.acquire("door", "you", 5) == 2
