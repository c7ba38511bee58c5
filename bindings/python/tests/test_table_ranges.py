"""A range equals Python's filter, or raises where Python does. Below level 3, it follows the order of its index. The same random
commands run with and without indexes and servers, against a dict. With OARLOCK_SEED, they run longer and with other examples."""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import enum
import functools
import itertools
import math
import random
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Optional

import pytest
from conftest import SEED
from expected_ranges import ExpectedTable
from generated_tables import choose_sizes
from test_table import Running

import oarlock
from oarlock import Table
from oarlock._running import running
from oarlock._tables import _used_rows

Level = enum.IntEnum("Level", {"LOW": 1, "MID": 2, "HIGH": 3, "URGENT": 4})
Size = enum.Enum("Size", {"BIG": "z", "SMALL": "m", "TINY": "s"}, type=str)
Rights = enum.IntFlag("Rights", {"WRITE": 1, "READ": 2})
TIMES = [datetime.datetime(2030, 1, 1, hour) for hour in (0, 5, 9)]
ZONES = [datetime.timezone(datetime.timedelta(hours=hours)) for hours in (0, 5)]
DECIMALS = "0 -0.00 1 1.00 1.5 10 1E+1 9.99 -1 -1.5 -10 -0.15 0.15 1E-999999999 -1E+999999999 Infinity -Infinity 1.00000000000000000000000000000001"
VALUES: dict[str, list[Any]] = {
    "n": [None, 1, 2, 3], "score": [None, math.nan, -1.5, 0.0, 2.5, math.inf], "level": [None, *Level], "size": list(Size),
    "rights": list(map(Rights, range(4))), "price": [None, *map(Decimal, DECIMALS.split())],
    "wait": [datetime.timedelta.min, datetime.timedelta.max, *(datetime.timedelta(microseconds=n) for n in (-1, 0, 1, 246, 10**12))],
    "at": [None, *(time.replace(tzinfo=zone) for time in TIMES for zone in ZONES)],
}  # fmt: skip
INDEXES = [*((name,) for name in VALUES), ("n", "at"), ("level", "size"), ("size", "score", "level"), ("at", "rights"), ("wait", "price")]
# An entry of an index ends with the length of its key, so these cross each power of two up to the limit, also with escapes.
KEYS = [b"", b"\xf6", b"\xf5" * 4094, *(b"k" * (2**bits - less) for bits in range(6, 13) for less in (2, 3))]
ASSIGNMENTS: list[Any] = [
    setattr, object.__setattr__, lambda row, name, value: vars(row).update({name: value}),
    lambda row, name, value: setattr(row, "__dict__", {**object.__getattribute__(row, "__dict__"), name: value}),
]  # fmt: skip


@dataclasses.dataclass
class Row:
    n: Optional[int]
    score: Optional[float]
    level: Optional[Level]
    size: Size
    rights: Rights
    price: Optional[Decimal]
    wait: datetime.timedelta
    at: Optional[datetime.datetime]


class RandomCalls:
    """Loops by a few indexes, so that the loops meet. ``naive`` is the share of times without a zone."""

    def __init__(self, rows: Any, seed: int, naive: float) -> None:
        self.rows, self.rng, self.naive = rows, random.Random(seed), naive
        self.indexes = [*self.rng.sample(INDEXES, 2) * 2, None]
        self.seen: list[Any] = []
        self.held: list[Row] = []

    def _value(self, name: str) -> Any:
        return self.rng.choice(KEYS if name == "key" else TIMES if name == "at" and self.rng.random() < self.naive else VALUES[name])

    def _range(self) -> Any:
        rng, by = self.rng, self.rng.choice(self.indexes)
        if by is None:
            return self.rows.range(reverse=rng.random() < 0.5)
        names = (*by, "key")
        common = tuple(map(self._value, by[: rng.choice([0, 0, len(by) - 1])]))

        def bound() -> Any:
            return (*common, *map(self._value, names[len(common) : rng.choice([1, len(by), len(by), len(names)])])) if rng.random() < 0.5 else None

        prefix = rng.choice([(), (), common, common, (self._value(by[0]),)])
        try:
            return self.rows.range(bound(), bound(), prefix=prefix, reverse=rng.random() < 0.4, by=by)
        except TypeError as error:
            assert "time zone in the field 'at'" in str(error) or "offset-naive" in str(error)
            self.seen.append("mixed")
            return iter(())

    def read(self) -> str:
        return ascii([[KEYS.index(key) for key, _ in itertools.islice(self._range(), self.rng.choice([2, 99]))] for _ in range(4)] + self.seen)

    def write(self, may_fail: bool) -> str:
        for _ in range(self.rng.randrange(1, 7)):
            self._step(0)
        if self.rng.random() < 0.3 and may_fail:
            raise LookupError(ascii(self.seen))
        return ascii(self.seen)

    def _step(self, depth: int) -> None:
        rng, rows, key, choice = self.rng, self.rows, self.rng.choice(KEYS), self.rng.randrange(100)
        if choice < 30:
            rows[key] = Row(*map(self._value, VALUES))
        elif choice < 60 and key in rows:
            self.held.append(rows[key])
            name = rng.choice(rng.choice(self.indexes[:2]))
            rng.choice(ASSIGNMENTS)(rng.choice(self.held), name, self._value(name))
        elif choice < 66:
            rows.pop(key, None)
        elif choice == 66 and rng.random() < 0.3:
            rows.clear()
        elif depth < 2:
            for found, row in itertools.islice(self._range(), 2 if depth else rng.choice([3, 99])):
                self.held.append(row)
                self.seen.append(KEYS.index(found))
                for _ in range(0 if depth else rng.randrange(3)):
                    self._step(depth + 1)


class WithoutServer:
    """Has the methods of Running."""

    def __init__(self, atomic: bool) -> None:
        @oarlock.replicated(atomic=atomic)
        class State:
            def __init__(self) -> None:
                self.rows: Table[bytes, Row] = Table(indexes=INDEXES[:9])

            @oarlock.command
            def write(self, function: Any) -> Any:
                return function(self)

            @oarlock.query
            def read(self, function: Any) -> Any:
                return function(self)

        state = State()
        self.write, self.read = state.write, state.read


def outcome(run: Callable[[], str]) -> str:
    try:
        return run()
    except LookupError as error:
        return str(error)


def served(indexes: list[Any], level: int) -> Running:
    return Running(Table[bytes, Row], factory=functools.partial(Table, indexes=indexes), level=level, atomic=True)


TARGETS: dict[str, Callable[[int], Any]] = {
    "indexes": functools.partial(served, INDEXES),
    "few indexes": lambda level: served([("price", "wait")] if level < 3 else [], level),
    "atomic object": lambda level: WithoutServer(atomic=True),
    "plain object": lambda level: WithoutServer(atomic=False),
}


@pytest.mark.seeded
@pytest.mark.parametrize("kind", TARGETS)
def test_a_range_equals_pythons_filter_from_level_3(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, reference, target = random.Random(f"{SEED} {kind}"), ExpectedTable(2), TARGETS[kind](2)
    may_fail, mixed, members = kind != "plain object", collections.Counter[int](), dict(vars(Row))

    def compare(call: Callable[[Any], Any], work: Callable[[RandomCalls], str], naive: float) -> None:
        seed, before = rng.randrange(1 << 30), {key: copy.copy(row) for key, row in reference.items()}
        reference.loops = []
        try:
            wanted = work(RandomCalls(reference, seed, naive))
        except LookupError as error:
            wanted = str(error)
            reference.clear()
            reference.update(before)
        assert outcome(lambda: call(lambda state: work(RandomCalls(state.rows, seed, naive)))) == wanted, "the rows differ from those of a dict"
        mixed[reference.level] += "mixed" in wanted

    # The table rises with the rows of level 2, which mix times with and without a zone.
    for level, naive in (2, 0.15), (3, 0), (3, 0.15):
        reference.level = level
        monkeypatch.setattr(running, "host_level", level)
        if isinstance(target, Running):
            target.rise(level)
        for _ in range(300 if SEED else 25):
            choose_sizes(monkeypatch, rng)
            monkeypatch.setattr(_used_rows, "LOOPS_PER_SWEEP", rng.choice([1, 1, 2, 64]))  # A command has only a few loops.
            compare(target.write, lambda calls: calls.write(may_fail), naive)
            if isinstance(target, Running) and level == 3 and rng.random() < 0.5:
                target.activate()  # The new indexes take over the entries, and must still know what those contain.
            compare(target.read, RandomCalls.read, naive)
    assert mixed[3] and not mixed[2]
    assert {name: vars(Row)[name] for name in vars(Row).keys() - {"__slotnames__"}} == {name: members[name] for name in members.keys() - {"__slotnames__"}}


AWARE, NAIVE = VALUES["at"][1], TIMES[0]


@dataclasses.dataclass
class Invoice:
    paid: Optional[datetime.datetime]
    level: Level = Level.LOW


def with_invoices(is_served: bool, *invoices: Invoice) -> Callable[[Callable[[Any], Any]], Any]:
    """Returns a function that runs another one on a table, as a command does."""
    rows = Table(enumerate(invoices))
    if not is_served:
        return lambda work: work(rows)
    target = Running(Table[int, Invoice], factory=lambda: Table(indexes=["paid", "level"]), level=3)
    target.write(lambda state: state.rows.update(rows))
    return lambda work: target.write(lambda state: work(state.rows))


def keys_by(by: str, **options: Any) -> Callable[[Any], list[int]]:
    return lambda rows: [key for key, _ in rows.range(by=by, **options)]


@pytest.mark.parametrize("is_served", [False, True])
def test_a_bound_leaves_out_none_unless_it_asks_for_it_or_is_a_cursor(is_served: bool) -> None:
    run = with_invoices(is_served, Invoice(None), Invoice(AWARE))
    assert run(keys_by("paid", start=AWARE)) == run(keys_by("paid", start=AWARE, stop=(None,))) == run(keys_by("paid", stop=(None,))) == [1]
    assert run(keys_by("paid", prefix=(None,))) == run(keys_by("paid", start=(None,))) == [0]
    assert run(keys_by("paid")) == run(keys_by("paid", start=(AWARE, 1))) == [1, 0]


@pytest.mark.parametrize("is_served", [False, True])
def test_a_loop_by_the_keys_corrects_a_table_with_both_kinds_of_times(is_served: bool) -> None:
    def correct(rows: Any) -> list[int]:
        for invoice in rows.values():
            invoice.paid = invoice.paid.replace(tzinfo=ZONES[0])
        return keys_by("paid", start=AWARE)(rows)

    run = with_invoices(is_served, Invoice(NAIVE), Invoice(AWARE))
    for options in {}, {"stop": AWARE}, {"start": NAIVE}:
        pytest.raises(TypeError, run, keys_by("paid", **options)).match("with and without a time zone in the field 'paid'")
    assert run(correct) == run(keys_by("paid")) == [0, 1]


@pytest.mark.parametrize("is_served", [False, True])
def test_an_int_enum_sorts_by_value_and_compares_with_an_int(is_served: bool) -> None:
    run = with_invoices(is_served, *(Invoice(None, level) for level in Level))
    assert run(keys_by("level", start=Level.MID)) == run(keys_by("level", start=2)) == [1, 2, 3]
