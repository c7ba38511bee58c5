"""Compares replicas that have timers with a model in plain dicts, through failures, restarts, rollbacks and a release.

OARLOCK_SEED selects other histories.
"""

from __future__ import annotations

import collections
import copy
import dataclasses
import io
import random
from collections.abc import Iterator
from typing import Any, Optional

import pytest
from conftest import SEED
from one_replica import announce, snapshot_of, start

import oarlock
from oarlock._msgpack import unpack
from oarlock._tables._history import Budget
from oarlock._worker import apply_partially

Step = tuple[str, str, str, int]  # An action, a field with timers, a key, and seconds.

SECOND, LEVEL = 10**9, 4
KEYS = ["", "a", "b", "c", "é"]
FIELDS = {"alarms": "Alarms", "added": "Added", "leases": "Leases"}  # With their stored names, which decide their order.


def programs(atomic: bool) -> tuple[type, type]:
    @oarlock.replicated(atomic=atomic)
    class First:
        def __init__(self) -> None:
            self.leases = oarlock.Timers()
            self.alarms = oarlock.Timers()
            self.plans: oarlock.Table[str, list[Step]] = oarlock.Table()  # What the timers with a key do.
            self.rows: oarlock.Table[str, int] = oarlock.Table()
            self.fired: list[tuple[str, str, float, int]] = []

        def timers(self, field: str) -> Optional[oarlock.Timers]:
            return {"leases": self.leases, "alarms": self.alarms}.get(field)

        def perform(self, steps: list[Step]) -> None:
            for action, field, key, seconds in steps:
                if action == "fail":
                    raise ValueError("planned")
                if action == "put":
                    self.rows[key] = seconds
                elif action == "delete":
                    self.rows.pop(key, None)
                elif action == "clear":
                    self.rows.clear()
                elif (timers := self.timers(field)) is not None:
                    timers.set(key, seconds) if action == "set" else timers.stop(key)

        def ring(self, field: str, key: str) -> None:
            self.fired.append((field, key, oarlock.cluster_time(), oarlock.log_index()))
            self.perform(self.plans.get(key, []))

        @oarlock.command
        def run(self, steps: list[Step], key: str, plan: list[Step]) -> tuple[int, Optional[float]]:
            self.plans[key] = plan
            self.perform(steps)
            return len(self.fired), self.alarms.remaining(key)

        @oarlock.on_timer("leases")
        def on_lease(self, key: str) -> None:
            self.ring("leases", key)

        @oarlock.on_timer("alarms")
        def on_alarm(self, key: str) -> None:
            self.ring("alarms", key)

        @oarlock.watch("rows")
        def all_rows(self) -> Iterator[tuple[str, int]]:
            return self.rows.range()

    @oarlock.replicated(version=2, renamed={"leases": "a_lease"})
    class Second(First):
        def __init__(self) -> None:
            super().__init__()
            self.a_lease = vars(self).pop("leases")
            self.added = oarlock.Timers()

        def timers(self, field: str) -> Optional[oarlock.Timers]:
            return {"leases": self.a_lease, "alarms": self.alarms, "added": self.added}[field]

        @oarlock.on_timer("a_lease")
        def on_lease(self, key: str) -> None:
            self.ring("leases", key)

        @oarlock.on_timer("added")
        def on_added(self, key: str) -> None:
            self.ring("added", key)

        @oarlock.migration(to=2)
        def begin(self) -> None:
            self.added.set("a", 1)

    return First, Second


PROGRAMS = {atomic: programs(atomic) for atomic in (False, True)}


@dataclasses.dataclass
class Oracle:
    is_atomic: bool
    is_released: bool = False
    due: dict[tuple[str, str], int] = dataclasses.field(default_factory=dict)
    plans: dict[str, list[Step]] = dataclasses.field(default_factory=dict)
    rows: dict[str, int] = dataclasses.field(default_factory=dict)
    fired: list[tuple[str, str, float, int]] = dataclasses.field(default_factory=list)

    def perform(self, steps: list[Step], now: int, before: Oracle, seen: collections.Counter[str]) -> bool:
        for action, field, key, seconds in steps:
            if action == "fail":
                if self.is_atomic:
                    vars(self).update(vars(before))
                return False
            if action == "put":
                self.rows[key] = seconds
            elif action == "delete":
                self.rows.pop(key, None)
            elif action == "clear":
                self.rows.clear()
                seen["clears"] += 1
            elif action == "stop":
                self.due.pop((field, key), None)
            elif field != "added" or self.is_released:
                self.due[field, key] = now + seconds * SECOND
        return True

    def expire(self, index: int, now: int, seen: collections.Counter[str]) -> None:
        for due, _, key, field in sorted((due, FIELDS[field], key, field) for (field, key), due in self.due.items() if due <= now):
            if self.due.get((field, key)) != due:
                seen["skipped"] += 1
                continue
            before = copy.deepcopy(self)
            del self.due[field, key]
            self.fired.append((field, key, now / 1e9, index))
            seen[field] += 1
            if not self.perform(self.plans.get(key, []), now, before, seen):
                seen["failed"] += 1
                if self.is_atomic:
                    self.due[field, key] = now + 60 * SECOND
        self.due = {timer: max(due, now + 1) for timer, due in self.due.items()}

    def run(self, index: int, now: int, call: tuple[list[Step], str, list[Step]], seen: collections.Counter[str]) -> list[Any]:
        self.expire(index, now, seen)
        before, (steps, key, plan) = copy.deepcopy(self), call
        self.plans[key] = plan
        if not self.perform(steps, now, before, seen):
            return ["ValueError: planned", None]
        due = self.due.get(("alarms", key))
        return ["", [len(self.fired), None if due is None else (due - now) / 1e9]]


class Server:
    """A replica with the reader of a watch. It has the first or the second program."""

    def __init__(self, kind: type, items: list[str], version: int, snapshot: Optional[bytes], index: int) -> None:
        self.replica: Any = start(oarlock.Replica(kind), items, LEVEL)
        self.replica.set_version(version)
        if snapshot is not None:
            self.replica.restore(io.BytesIO(snapshot))
        self.budget, self.replaced = Budget(), index
        self.budget.bytes_max = 1 << 20
        self.position, self.mirror, self.clears = "", dict[str, int](), -1

    def report(self, applied: int) -> None:
        self.replica._follow_progress(applied, self.replaced, self.budget)

    def follow(self, clears: int) -> None:
        query = self.replica.model.methods["all_rows"].encode_call(((self.position, False, True),), {})
        reset, exact, _, self.position, changes = unpack(self.replica.query(query))[1]
        assert exact
        assert not reset or clears != self.clears, "a reader has lost its position"
        self.clears = clears
        if reset:
            self.mirror.clear()
        places = [change[:2] for change in changes]
        assert places == sorted(places)
        assert len(places) == len(set(map(tuple, places)))
        for _, key, old, new in changes:
            assert old == ([self.mirror.pop(key)] if key in self.mirror else []) != new
            self.mirror.update((key, row) for row in new)


class History:
    def __init__(self, rng: random.Random, atomic: bool, seen: collections.Counter[str]) -> None:
        self.rng, self.seen, self.oracle = rng, seen, Oracle(atomic)
        self.first, self.second = PROGRAMS[atomic]
        self.items, self.index, self.now = oarlock.Replica(self.first).schema(), 0, 0
        self.servers = [Server(kind, self.items, 1, None, 0) for kind in (self.first, self.first, self.second)]
        self.backup: Optional[tuple[bytes, Oracle]] = None

    def steps(self) -> list[Step]:
        rng = self.rng
        actions = rng.choices(["set", "stop", "put", "delete", "fail", "clear"], [30, 6, 20, 8, 3, 1], k=rng.randrange(4))
        return [(action, rng.choice(list(FIELDS)), rng.choice(KEYS), rng.randrange(-1, 4)) for action in actions]

    def next_entry(self) -> tuple[int, int]:
        self.index += 1
        self.now += self.rng.choices([0, 1, SECOND - self.now % SECOND, 3 * SECOND, 60 * SECOND], [8, 2, 8, 2, 1])[0]
        return self.index, self.now

    def commands(self) -> None:
        entries, expected = [], []
        for _ in range(self.rng.randrange(1, 5)):
            (index, now), call = self.next_entry(), (self.steps(), self.rng.choice(KEYS), self.steps())
            entries.append((index, 1, now, self.servers[0].replica.model.methods["run"].encode_call(call, {})))
            expected.append(self.oracle.run(index, now, call, self.seen))
        for server in self.servers:
            results: list[bytes] = []
            while len(results) < len(entries):
                results += apply_partially(server.replica, entries[len(results) :])
            assert list(map(unpack, results)) == expected

    def clock_entry(self) -> None:
        index, now = self.next_entry()
        self.oracle.expire(index, now, self.seen)
        for server in self.servers:
            server.replica.expire(index, now)

    def restored(self, snapshot: bytes) -> Server:
        kind = self.second if self.oracle.is_released else self.rng.choice([self.first, self.second])
        return Server(kind, self.items, 1 + self.oracle.is_released, snapshot, self.index)

    def restart(self) -> None:
        self.servers[self.rng.randrange(1, 3)] = self.restored(snapshot_of(self.rng.choice(self.servers).replica))

    def back_up_or_roll_back(self) -> None:
        if self.backup is None:
            self.backup = snapshot_of(self.servers[0].replica), copy.deepcopy(self.oracle)
            return
        (snapshot, self.oracle), self.backup = self.backup, None
        self.index += 1
        for server in self.servers:
            server.replica.restore(io.BytesIO(snapshot))
            server.replaced, server.clears = self.index, -1

    def release(self) -> None:
        index, now = self.next_entry()
        for position, server in enumerate(self.servers):
            if server.replica.model.kind is self.first:
                self.servers[position] = Server(self.second, self.items, 1, snapshot_of(server.replica), index - 1)
        self.items, self.backup = oarlock.Replica(self.second).schema(), None
        for server in self.servers:
            server.replica.change_schema(self.items)
            server.replica.migrate(2, oarlock.Entry(index, 1, now, b""))
            announce(server.replica, self.items, LEVEL)
            server.replaced, server.clears = index, -1
        self.oracle.is_released = True
        self.oracle.due["added", "a"] = now + SECOND

    def check(self) -> None:
        oracle = self.oracle
        for server in self.servers:
            server.report(self.index)
            state = server.replica.state
            due = {(field, key): row.due for field in FIELDS for key, row in (state.timers(field) or oarlock.Timers())._pairs()}
            assert (due, dict(state.rows), state.fired) == (oracle.due, oracle.rows, oracle.fired)
            assert server.replica.next_due() == min(oracle.due.values(), default=None)
            if self.rng.random() < 0.5:
                server.follow(self.seen["clears"])
                assert server.mirror == oracle.rows
        assert len({server.replica.state_hash() for server in self.servers}) == 1

    def run(self, rounds: int) -> None:
        events = [self.commands, self.clock_entry, self.restart, self.back_up_or_roll_back]
        for number in range(rounds):
            self.check()
            if number == rounds // 2:
                self.release()
            else:
                self.rng.choices(events, [10, 6, 2, 1])[0]()


@pytest.mark.seeded
@pytest.mark.parametrize("atomic", [True, False])
def test_replicas_fire_the_timers_that_the_model_fires(atomic: bool) -> None:
    seen: collections.Counter[str] = collections.Counter()
    for number in range(40 if SEED else 4):
        History(random.Random(f"{SEED} {atomic} {number}"), atomic, seen).run(40)
    assert seen.keys() == {*FIELDS, "skipped", "failed", "clears"}
