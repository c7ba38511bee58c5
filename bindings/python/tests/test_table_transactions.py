"""Atomic commands, indexes and ranges in replicas, shards and plain objects. test_table_releases has them in releases.

With OARLOCK_SEED, the random tests run more and other examples.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import dataclasses
import datetime
import enum
import io
import itertools
import math
import random
import types
import warnings
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Optional

import pydantic
import pytest
from conftest import SEED, TIMEOUT
from expected_ranges import ExpectedTable
from generated_tables import choose_sizes
from one_replica import OneReplica, snapshot_of

import oarlock
from oarlock import Table
from oarlock._classes import _replicated
from oarlock._running import running
from oarlock.testing import simulate_calls

Colour = enum.Enum("Colour", "RED GREEN BLUE")
Level = enum.IntEnum("Level", {"LOW": 1, "HIGH": 300, "NONE": -1})
Key = tuple[datetime.date, bool, str]
ZONES = [None, *(datetime.timezone(datetime.timedelta(hours=hours)) for hours in (0, 5, -3))]
TEXTS = ["", "a", "a\0", "ab", "\ud800", "\U0010ffff"]
KEY_PARTS: Any = [datetime.date.min, datetime.date.fromordinal(0xF5F6), datetime.date.fromordinal(0x1FFFF), datetime.date.max], [False, True], [*TEXTS, "a" * 200]
KEYS = list(itertools.product(*KEY_PARTS))
VALUES: dict[str, list[Any]] = {
    "name": TEXTS, "n": [None, 0, -1, 0xF5, 0xF6, 255, 256, 2**1000 - 1, 2**1000, -(2**1000), 2**1100, -(2**1100), -(2**1101)],
    "colour": list(Colour), "level": list(Level), "score": [0.0, -0.0, 1.5, -1.5, -2.5, 5e-324, math.inf, -math.inf, math.nan],
    "at": [datetime.datetime(2030, 1, 1, hour, tzinfo=zone) for hour in (0, 5) for zone in ZONES],
}  # fmt: skip
INDEXES = [("name",), ("n",), ("colour", "score"), ("level", "at")]
MISFIT = 5  # It is no str, so a row cannot store it as a tag.


@dataclass
class Row:
    name: str
    n: Optional[int]
    colour: Colour
    level: Level
    score: float
    at: datetime.datetime
    tags: list[str] = field(default_factory=list)


class Note(pydantic.BaseModel):
    text: str = ""
    marks: list[int] = []
    _edits: int = 0


class Reference(ExpectedTable):
    def __setitem__(self, key: Any, row: Any) -> None:
        if len(key[2]) > 4096 or MISFIT in row.tags:
            raise TypeError
        super().__setitem__(key, row)


def loop_over(rows: Any, *bounds: Any, **options: Any) -> Any:
    """Yields no row if the loop would compare times with and without a zone."""
    try:
        return rows.range(*bounds, **options)
    except TypeError as error:
        assert "time zone" in str(error) or "offset-naive" in str(error)
        return iter(())


class RandomCommand:
    """Changes rows and fields, also through objects that it has got earlier, and inside nested loops."""

    def __init__(self, state: Any, seed: int, misfits: bool) -> None:
        self.state, self.rng, self.misfits = state, random.Random(seed), misfits
        self.seen: list[Any] = []
        self.held: list[Row] = []
        self.clears_often = self.rng.random() < 0.08  # Otherwise hardly a command would clear twice.

    def run(self) -> str:
        for _ in range(self.rng.randrange(30)):
            try:
                self._step(self.rng.choice(KEYS), 0)
            except (LookupError, TypeError, ValueError):
                if self.rng.random() < 0.7:
                    raise
        return ascii(self.seen)

    def look(self) -> str:
        """Only reads, as a query does."""
        rows = self.state.rows
        for key in self.rng.sample(KEYS, 6):
            self.seen.append((len(rows), key in rows, rows.get(key), list(self._range())))
        return ascii(self.seen)

    def _range(self) -> Any:
        rng = self.rng
        by = rng.choice([None, *INDEXES])
        parts = [*(VALUES[name] for name in by), KEYS] if by else KEY_PARTS
        start, stop, prefix = (tuple(map(rng.choice, parts[: rng.randrange(len(parts) + 1)])) if rng.random() < 0.3 else None for _ in range(3))
        return loop_over(self.state.rows, start, stop, prefix=prefix or (), reverse=rng.random() < 0.5, by=by)

    def _loop(self, depth: int) -> None:
        rng = self.rng
        for key, row in itertools.islice(self._range(), 3 if depth else rng.choice([1, 4, 60])):
            self.seen.append((key, row.name, row.n, row.colour, row.level, row.score))
            if rng.random() < 0.4:
                self._step(key if rng.random() < 0.6 else rng.choice(KEYS), depth + 1)

    def _change(self, row: Row) -> None:
        name = self.rng.choice(list(VALUES))
        setattr(row, name, self.rng.choice(VALUES[name]))
        row.tags[2:] = [MISFIT if self.misfits and self.rng.random() < 0.02 else name]

    def _change_fields(self, choice: int) -> None:
        state, name = self.state, self.rng.choice(TEXTS[:4])
        state.total += 1
        state.dice = state.dice or random.Random(1)
        state.recent.append(choice)
        state.zero[0] = -state.zero[0]  # The list stays equal, but is not the same.
        state.groups[name].append(state.dice.randrange(9))
        del state.groups[name][:-2]
        state.pair[1][choice % 2 :] = bytes([choice])
        note = state.notes.setdefault(name, Note())
        note.marks[2:], note.text = [choice], name
        note._edits += 1
        state.notes.move_to_end(name)
        state.counts[choice % 5] = state.counts.get(choice % 5, 0) + 1
        state.highest = max(state.highest, state.counts[choice % 5])
        if choice % 4 == 0:
            state.notes.popitem(last=False)

    def _step(self, key: Any, depth: int) -> None:
        rows, rng, choice = self.state.rows, self.rng, self.rng.randrange(100)
        if self.clears_often and rng.random() < 0.2:
            rows.clear()
        elif choice < 25:
            rows[key] = row = Row(**{name: rng.choice(values) for name, values in VALUES.items()})
            self.held += [row] * (choice < 8)
        elif choice < 40 and key in rows:
            self._change(rows[key])
            self.held += [rows[key]] * (choice < 32)
        elif choice < 52 and self.held:
            self._change(rng.choice(self.held))
        elif choice < 58:
            self.seen.append((rows.pop(key, None) is None, len(rows)))
        elif choice < 63 and key in rows:
            rows[(*key[:2], "x" * 5000) if self.misfits and rng.random() < 0.1 else rng.choice(KEYS)] = rows.pop(key)
        elif choice < 84 and depth < 2:
            self._loop(depth)
        elif choice < 96:
            self._change_fields(choice)
        elif choice < 98 and not depth:
            raise LookupError
        elif rng.random() < 0.1:
            rows.clear()


def show(state: Any) -> str:
    loops = [[key for key, _ in loop_over(state.rows, by=by, reverse=len(by) > 1)] for by in INDEXES]
    notes = [(name, note.model_dump(exclude_unset=True), note._edits) for name, note in state.notes.items()]
    fields = state.total, state.zero, state.recent, state.groups, state.pair, state.dice and copy.copy(state.dice).random(), notes, state.highest
    return ascii((list(state.rows.range()), loops, sorted(state.counts.items()), fields))


def program(atomic: bool, indexes: list[Any]) -> Any:
    @oarlock.replicated(local=["highest"], strict=True, atomic=atomic)
    class State:
        def __init__(self) -> None:
            self.rows: Table[Key, Row] = Table(indexes=indexes)
            self.counts: Table[int, int] = Table()
            self.total: int = 0
            self.zero: list[float] = [0.0]
            self.recent: collections.deque[int] = collections.deque(maxlen=3)
            self.groups: collections.defaultdict[str, list[int]] = collections.defaultdict(list)
            self.pair: tuple[int, bytearray] = 1, bytearray()
            self.dice: Any = None
            self.notes: collections.OrderedDict[str, Note] = collections.OrderedDict()
            self.find_highest()

        @oarlock.after_restore
        def find_highest(self) -> None:
            self.highest = max(self.counts.values(), default=0)

        @oarlock.command
        def run(self, seed: int, misfits: bool) -> str:
            return RandomCommand(self, seed, misfits).run()

        @oarlock.query
        def show(self) -> str:
            return show(self)

        @oarlock.query
        def look(self, seed: int) -> str:
            return RandomCommand(self, seed, False).look()

    return State


class Expected:
    def __init__(self, is_atomic: bool, level: int = 3) -> None:
        self.is_atomic = is_atomic
        self.state = types.SimpleNamespace(**{**vars(program(False, [])()), "rows": Reference(level), "counts": {}})

    def run(self, seed: int, misfits: bool) -> str:
        rows, before = self.state.rows, copy.deepcopy({**vars(self.state), "rows": None})
        before["rows"] = Reference(rows.level, {key: dataclasses.replace(row, tags=row.tags.copy()) for key, row in rows.items()})
        rows.loops.clear()
        try:
            result = RandomCommand(self.state, seed, misfits).run()
            if any(MISFIT in row.tags for row in rows.values()):
                raise TypeError
        except Exception:
            vars(self.state).update(before if self.is_atomic else {})
            raise
        return result


def outcome(target: Any, seed: int, misfits: bool) -> str:
    try:
        return str(target.run(seed, misfits))
    except (LookupError, TypeError, ValueError) as error:
        return "failed" if isinstance(error, LookupError) else "refused"


def fail_to_restore(replica: oarlock.Replica, snapshot: bytes, rng: random.Random) -> None:
    at = rng.randrange(len(snapshot))
    damaged = rng.choice([snapshot[:at], snapshot[:at] + bytes([snapshot[at] ^ 1 << rng.randrange(8)]) + snapshot[at + 1 :], snapshot + b"\0"])
    pytest.raises(ValueError, replica.restore, io.BytesIO(damaged))


@pytest.fixture(autouse=True)
def without_warnings(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Neither the undo nor an index may look like a held row."""
    monkeypatch.setattr(_replicated, "CHECKS", ())  # The commands have their own random numbers.
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield
    assert [str(each.message) for each in caught if "a Table shares nothing" in str(each.message)] == []


@pytest.mark.seeded
@pytest.mark.parametrize("is_atomic", [False, True])
@pytest.mark.parametrize("number", range(4))
def test_replicas_with_and_without_indexes_and_a_plain_object_equal_dicts(is_atomic: bool, number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    level = 2 + number % 2
    rng, expected, outcomes = random.Random(f"{SEED} {number} {is_atomic}"), Expected(is_atomic, level), collections.Counter[str]()
    monkeypatch.setattr(running, "host_level", level)  # The plain object follows it.
    choose_sizes(monkeypatch, rng)
    clients = [OneReplica(program(is_atomic, indexes), "level 3" if level == 3 else "finalized") for indexes in (INDEXES, INDEXES[1:3], [])]
    plain = clients[1].kind()
    with contextlib.ExitStack() as stack:
        served = [stack.enter_context(client.connect()) for client in clients]
        for step in range(300 if SEED else 60):
            seed, before = rng.randrange(1 << 30), snapshot_of(clients[0].replica)
            wanted = outcome(expected, seed, is_atomic)
            outcomes[wanted] += 1
            assert [outcome(target, seed, is_atomic) for target in (*served, plain)] == [wanted] * 4
            if rng.random() < 0.2:
                fail_to_restore(rng.choice(clients).replica, before, rng)
            assert {target.look(seed) for target in (*served, plain)} == {RandomCommand(expected.state, seed, False).look()}
            assert served[0].show() == (served[1], served[2], plain)[step % 3].show() == show(expected.state)
            assert len({(snapshot_of(client.replica), client.replica.state_hash()) for client in clients}) == 1
            if is_atomic and wanted in ("failed", "refused"):
                assert snapshot_of(clients[0].replica) == before
            if rng.random() < 0.08:
                rng.choice(clients).restart()
                plain = copy.deepcopy(plain)
    assert outcomes["failed"] and bool(outcomes["refused"]) == is_atomic


@pytest.mark.seeded
def test_each_shard_has_its_own_undo_and_indexes(make_config: Any) -> None:
    kind, rng = program(True, INDEXES[:3]), random.Random(SEED)
    with oarlock.serve(kind, make_config(kind="segments"), 1, kinds={"rows": lambda shard: oarlock.Replica(kind)}, timeout=TIMEOUT) as first:
        with oarlock.connect(kind, oarlock.node_of(first).create_shards("rows", TIMEOUT, kind="rows", count=2), timeout=TIMEOUT) as shards:
            pairs = [(served, Expected(True)) for served in (first, *shards)]
            for served, expected in rng.choices(pairs, k=40):
                seed = rng.randrange(1 << 30)
                assert outcome(served, seed, True) == outcome(expected, seed, True)
            assert [served.show() for served, _ in pairs] == [show(expected.state) for _, expected in pairs]


@pytest.mark.seeded
@pytest.mark.skipif(not SEED, reason="only for `make long RUN=bindings`")
@pytest.mark.parametrize("becomes_atomic", [True, False])
def test_simulated_clusters_switch_to_other_indexes_and_to_or_from_atomic_commands(becomes_atomic: bool) -> None:
    def call(state: Any, rng: random.Random) -> None:
        state.run(rng.randrange(1 << 30), False)

    def has_right_indexes(state: Any) -> bool:
        rows = Reference(3, state.rows.items())
        return all([key for key, _ in state.rows.range(by=by)] == [key for key, _ in rows.range(by=by)] for by in INDEXES[1:3])

    old, new = program(not becomes_atomic, INDEXES[:2]), program(becomes_atomic, INDEXES[2:])
    simulate_calls(new, call, invariant=has_right_indexes, previous=old, clusters=1, commands=12, seed=SEED)
