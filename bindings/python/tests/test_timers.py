"""The timers of replicated classes. test_timers_random.py compares them with a model."""

from __future__ import annotations

import copy
import dataclasses
import datetime
import json
import math
import pickle
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Optional

import pytest
from conftest import TIMEOUT, free_ports, wait_until
from one_replica import OneReplica, is_schema_of, snapshot_of, start
from test_documents import COMMAND
from test_watches import news, served

import oarlock
from oarlock._ffi._header import PULL_SCHEDULED
from oarlock._machine import pull_flags
from oarlock.testing import CheckFailed, ManualClock, simulate_calls

SECOND = 10**9


@oarlock.replicated
class Untimed:
    def __init__(self) -> None:
        self.owners: oarlock.Table[str, str] = oarlock.Table()

    @oarlock.command
    def acquire(self, name: str, owner: str, seconds: float) -> bool:
        return self.owners.setdefault(name, owner) == owner

    @oarlock.query
    def await_free(self, name: str) -> None:
        if name in self.owners:
            raise oarlock.NotYet(name)

    @oarlock.watch("owners")
    def all_owners(self) -> Iterator[tuple[str, str]]:
        return self.owners.range()


@oarlock.replicated
class Locks(Untimed):
    def __init__(self) -> None:
        super().__init__()
        self.leases = oarlock.Timers()

    @oarlock.command
    def acquire(self, name: str, owner: str, seconds: float) -> bool:
        if self.owners.setdefault(name, owner) != owner:
            return False
        self.leases.set(name, seconds)
        return name in self.leases

    @oarlock.query
    def left(self, name: str) -> Optional[float]:
        return self.leases.remaining(name)

    @oarlock.on_timer("leases")
    def unlock(self, name: str) -> None:
        oarlock.changed(name)
        if self.owners.pop(name) == "bug":
            raise ValueError("a bug")


@oarlock.replicated(atomic=False)
@dataclasses.dataclass
class Ticks:
    times: list[float] = dataclasses.field(default_factory=list)
    period: float = 0.0
    timers: oarlock.Timers = dataclasses.field(default_factory=oarlock.Timers)

    @oarlock.command
    def begin(self, period: float) -> None:
        self.period = period
        self.timers.set("", period)

    @oarlock.on_timer("timers")
    def tick(self, key: str) -> None:
        self.times.append(oarlock.cluster_time())
        self.timers.set(key, self.period)


def test_a_manual_clock_fires_each_timer_at_its_time() -> None:
    locks, ticks = Locks(), Ticks()
    with ManualClock(locks) as clock:
        assert locks.acquire("job", "ada", 60)
        clock.advance(59)
        assert (oarlock.cluster_time(), locks.left("job"), locks.acquire("job", "bob", 60)) == (59, 1, False)
        clock.advance(1)
        assert (locks.left("job"), locks.acquire("job", "bug", 5)) == (None, True)
        pytest.raises(ValueError, clock.advance, 30).match("a bug")
        assert (oarlock.cluster_time(), locks.owners, locks.left("job")) == (65, {"job": "bug"}, 60)
        pytest.raises(ValueError, clock.advance, -1).match("cannot go back")
        pytest.raises(RuntimeError, ManualClock(ticks).__enter__).match("another ManualClock")
    pytest.raises(RuntimeError, clock.advance, 1).match("inside its")
    pytest.raises(ValueError, clock.__enter__).match("before the first command")
    before = time.monotonic()
    assert oarlock.cluster_time() >= before

    with ManualClock(ticks) as clock:
        ticks.begin(2)
        clock.advance(7)
        assert ticks.times == [2, 4, 6]
        ticks.begin(0)
        clock.advance(0.002)
        assert ticks.times[3:] == [7, 7.001, 7.002]
    assert copy.deepcopy(ticks) == pickle.loads(pickle.dumps(ticks)) == ticks != Ticks(ticks.times)


def test_wrong_arguments_are_refused_and_long_times_never_come() -> None:
    timers: Any = oarlock.Timers()
    pytest.raises(TypeError, timers.set, 1, 1).match("must be a str, and not int")
    pytest.raises(TypeError, timers.set, "a", datetime.timedelta(1)).match("total_seconds")
    pytest.raises(ValueError, timers.set, "a", math.nan).match("NaN")
    timers.stop("a")
    assert len(timers) == 0

    client = OneReplica(Locks, "level 3")
    client.time = SECOND
    with client.connect() as locks:
        locks.acquire("late", "ada", math.inf)
        assert client.replica.next_due() == 2**63 - 1
        locks.acquire("early", "ada", -math.inf)
        assert locks.acquire("early", "bob", 1)


def test_only_a_class_with_timers_asks_the_library_for_them() -> None:
    class OwnTimers(oarlock.Replica):
        def next_due(self) -> None: ...

    assert not pull_flags(oarlock.Replica(Untimed)) & PULL_SCHEDULED
    assert pull_flags(oarlock.Replica(Locks)) & PULL_SCHEDULED
    pytest.raises(TypeError, pull_flags, OwnTimers(Untimed)).match("lacks expire")


def test_timers_have_these_items() -> None:
    assert [item for item in oarlock.Replica(Locks).schema() if "Leases" in item] == [
        "state field=Leases", "state.Leases table[str]", "state.Leases[] field=oarlock:due", "state.Leases[] object", "state.Leases[].oarlock:due int",
    ]  # fmt: skip


def test_before_the_activation_a_program_with_timers_equals_the_one_without() -> None:
    old, new = OneReplica(Untimed, "level 3"), OneReplica(Locks, "level 3")
    new.replica = start(oarlock.Replica(Locks), old.replica.schema(), 3)
    for client in old, new:
        with client.connect() as locks:
            assert locks.acquire("job", "ada", 1)
    new.replica.expire(2, 5 * SECOND)
    assert (new.replica.next_due(), new.replica.state_hash(), snapshot_of(new.replica)) == (None, old.replica.state_hash(), old.snapshot())
    report = new.replica._inspection()
    assert (report["inactive_tables"], report["early_writes"]) == ([], 0)
    assert [note for note in report["notes"] if "Locks.leases before it was active" in note]


def test_a_failed_timer_has_a_note_until_it_succeeds(caplog: pytest.LogCaptureFixture) -> None:
    client = OneReplica(Locks, "level 3")
    with client.connect() as locks:
        locks.acquire("job", "bug", 1)
    for second in 1, 61:
        assert client.replica.next_due() == second * SECOND
        client.replica.expire(2, second * SECOND)
    note = "the timer 'job' has failed in Locks.unlock, so it was undone, and fires again a minute later: ValueError: a bug"
    assert client.replica._inspection()["notes"] == caplog.messages == [note]
    assert "in unlock" in caplog.text
    stopped, repaired = copy.deepcopy(client.replica.state), copy.deepcopy(client.replica.state)
    stopped.leases.stop("job")
    client.replica.state = stopped
    assert client.replica._inspection()["notes"] == []
    client.replica.state = repaired
    repaired.owners["job"] = "ada"
    client.replica.expire(3, 121 * SECOND)
    assert (client.replica._inspection()["notes"], len(repaired.owners), client.replica.next_due()) == ([], 0, None)


def test_an_early_write_of_a_timer_is_counted_and_a_local_failure_stops_the_replica() -> None:
    @oarlock.replicated
    class Next(Locks):
        def __init__(self) -> None:
            super().__init__()
            self.ended: oarlock.Table[str, None] = oarlock.Table()

        @oarlock.on_timer("leases")
        def unlock(self, name: str) -> None:
            if name == "memory":
                raise MemoryError
            self.ended[name] = None

    client = OneReplica(Next, "level 3")
    client.replica = start(oarlock.Replica(Next), oarlock.Replica(Locks).schema(), 3)
    with client.connect() as locks:
        locks.acquire("job", "ada", 0)
        locks.acquire("memory", "ada", 0)
        assert client.replica._inspection()["early_timer_writes"] == 1
        pytest.raises(MemoryError, client.replica.expire, 3, 0)


def holder(hint: Any, factory: Any, **members: Any) -> Any:
    return oarlock.replicated(dataclasses.make_dataclass("Holder", [("t", hint, dataclasses.field(default_factory=factory))], namespace=members))


@dataclasses.dataclass
class Inner:
    timers: oarlock.Timers = dataclasses.field(default_factory=oarlock.Timers)


@dataclasses.dataclass
class Due:
    due: int


def handler(field: str = "t") -> Any:
    return oarlock.on_timer(field)(lambda self, key: None)


async def later(self: object, key: str) -> None: ...


@pytest.mark.parametrize(
    ("hint", "factory", "members", "text"),
    [
        (oarlock.Timers, oarlock.Timers, {}, r'no method handles them: mark one with @oarlock.on_timer\("t"\)'),
        (oarlock.Timers, oarlock.Timers, {"a": handler(), "b": handler()}, "both handle"),
        (oarlock.Timers, oarlock.Timers, {"a": handler("other")}, "no such field"),
        (oarlock.Timers, oarlock.Timers, {"a": oarlock.on_timer("t")(lambda self: None)}, "must take self and the timer's key"),
        (oarlock.Timers, oarlock.Timers, {"a": oarlock.on_timer("t")(later)}, "async or a generator"),
        (oarlock.Timers, dict, {"a": handler()}, "Timers"),
        (Optional[oarlock.Timers], oarlock.Timers, {"a": handler()}, "cannot be None"),
        (list[oarlock.Timers], list, {}, "must be a field of the outermost class"),
        (Inner, Inner, {}, "must be a field of the outermost class"),
        (Any, oarlock.Timers, {}, "with an annotation such as oarlock.Timers"),
    ],
)
def test_a_class_whose_timers_could_not_fire_is_refused(hint: Any, factory: Any, members: dict[str, Any], text: str) -> None:
    pytest.raises(TypeError, holder, hint, factory, **members).match(text)


def test_a_class_with_timers_and_a_list_must_choose_whether_it_is_atomic() -> None:
    fields = [("t", oarlock.Timers, dataclasses.field(default_factory=oarlock.Timers)), ("seen", list[int], dataclasses.field(default_factory=list))]
    pytest.raises(TypeError, oarlock.replicated, dataclasses.make_dataclass("Holder", fields, namespace={"a": handler()})).match("has Timers, and Holder.seen")


def test_no_release_turns_timers_into_a_table_or_back() -> None:
    timed, table = holder(oarlock.Timers, oarlock.Timers, a=handler()), holder(oarlock.Table[str, Due], oarlock.Table)
    for old, new in (timed, table), (table, timed):
        pytest.raises(RuntimeError, start, oarlock.Replica(new), oarlock.Replica(old).schema(), 3).match("between a Table and Timers")


def test_the_search_reads_the_method_of_a_timer_and_a_query_cannot_set_one() -> None:
    @oarlock.replicated
    class Clocked(Locks):
        @oarlock.on_timer("leases")
        def unlock(self, name: str) -> None:
            self.owners[name] = str(time.time())

    @oarlock.replicated
    class Renewing(Locks):
        @oarlock.query
        def renew(self) -> None:
            self.leases.set("job", 1)

    pytest.raises(TypeError, oarlock.Replica, Clocked).match("the timer Clocked.unlock calls time")
    with OneReplica(Renewing, "level 3").connect() as locks:
        pytest.raises(TypeError, locks.renew).match("only a command or a migration can change")
        assert not hasattr(locks, "unlock")


def test_the_simulation_fires_timers_and_fails_at_an_exception_in_one() -> None:
    def check(owner: str, **options: Any) -> None:
        simulate_calls(Locks, lambda locks, rng: locks.acquire(rng.choice("abc"), owner, rng.random()), clusters=0, commands=30, **options)

    check("ada", invariant=lambda locks: len(locks.owners) == len(locks.leases))
    pytest.raises(CheckFailed, check, "bug").match("a bug")


def test_a_release_adds_timers_which_survive_restarts_and_wake_queries_and_watches() -> None:
    with served(Untimed, 3) as (cluster, _), oarlock.connect(Locks, cluster.client(), timeout=TIMEOUT) as locks:
        cluster.set_machine(lambda: oarlock.Replica(Locks))
        for server in cluster.servers:
            cluster.stop(server)
            cluster.start(server)
        wait_until(lambda: is_schema_of(cluster.machine(1)._announced_items, cluster.machine(1).schema()))
        assert locks.acquire("day", "ada", 86400)
        for server in cluster.servers:
            cluster.crash(server)
        cluster.start()
        assert 0 < locks.left("day") <= 86400
        batches = iter(locks.all_owners())
        assert [change.key for change in next(batches).rows] == ["day"]
        locks.acquire("day", "ada", 0.01)
        locks.await_free("day")
        assert [(change.key, change.deleted) for change in news(batches).rows] == [("day", True)]
        assert cluster.client().verify(TIMEOUT).agrees


def test_imported_timers_count_from_the_start_of_the_cluster_and_the_command_lists_them(tmp_path: Path) -> None:
    replica, address = oarlock.Replica(Locks), f"127.0.0.1:{free_ports(1)}"
    replica.state = Locks()
    replica.state.acquire("job", "ada", 86400)
    oarlock.backup_machine(tmp_path / "backup", replica)
    options = oarlock.NodeOptions(str(tmp_path / "data"), cluster="locks", members={1: address}, initial_backup=str(tmp_path / "backup"))
    with oarlock.serve(Locks, options, 1, timeout=TIMEOUT) as locks:
        assert 0 < locks.left("job") <= 86400
        listed = subprocess.check_output([COMMAND, "rows", "-c", address, "leases"], timeout=TIMEOUT)
    assert json.loads(listed) == {"key": "job", "row": {"due": 86400 * SECOND}}
