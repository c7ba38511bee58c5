"""A range equals Python's filter, or its index warns, and only then. The same random commands run with and without indexes
and servers, against a dict. With OARLOCK_SEED, they run longer and with other examples."""

from __future__ import annotations

import copy
import dataclasses
import datetime
import enum
import functools
import itertools
import math
import random
from collections.abc import Callable, Iterator
from decimal import Decimal
from typing import Any, Optional

import pytest
from conftest import SEED
from generated_tables import choose_sizes, order_of
from test_table import Running

import oarlock
from oarlock import Table
from oarlock._range_warnings import Cause, RangeWarnings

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


def is_nan(value: Any) -> bool:
    return isinstance(value, float) and math.isnan(value)


def by_value(value: Any) -> Any:
    return order_of(value.value if isinstance(value, enum.Enum) else value)


def is_inside(place: Any, start: Any, stop: Any, order: Callable[[Any], Any] = order_of) -> bool:
    at = tuple(map(order, place))
    return (start is None or tuple(map(order, start)) <= at) and (stop is None or at < tuple(map(order, stop)))


def first_difference(place: Any, other: Any) -> tuple[int, Any, Any]:
    """Returns the position that decides a comparison, and both values. Two NaNs decide it too."""
    pairs = enumerate(zip(place, other))
    return next(((at, own, others) for at, (own, others) in pairs if order_of(own) != order_of(others) or is_nan(own)), (-1, 0, 0))


def mixes_zones(place: Any, other: Any) -> bool:
    _, *pair = first_difference(*(["NaN" if is_nan(part) else part for part in each] for each in (place, other)))
    return all(isinstance(each, datetime.datetime) for each in pair) and (pair[0].tzinfo is None) != (pair[1].tzinfo is None)


def is_missing_value_selected(place: Any, start: Any, stop: Any, prefix: Any) -> bool:
    """Reports whether a row is in a range only because None and NaN come last, and nothing has asked for those."""
    same = [*itertools.takewhile(lambda pair: order_of(pair[0]) == order_of(pair[1]), zip(place, stop or ()))]
    has_stop_cursor = stop is not None and len(stop) == len(place)
    if stop and not has_stop_cursor and any(map(is_nan, stop[len(prefix) : len(same) + 1])):
        return True
    for at, (value, bound) in enumerate(zip(place, start if start and len(start) < len(place) else ())):
        is_asked_for = at < len(prefix) or bound is None or (has_stop_cursor and at < len(same))
        if (value is None or is_nan(value)) and not is_asked_for:
            return True
        if order_of(value) != order_of(bound):
            break
    return False


class Reference(dict):
    """What a Table should yield, and the warnings that it should give."""

    def __init__(self) -> None:
        super().__init__()
        self.expected: set[Any] = set()
        self.loops: list[tuple[Any, dict[bytes, Any], set[bytes]]] = []

    def __setitem__(self, key: bytes, row: Row) -> None:
        for _, places, _ in self.loops if key not in self else ():
            places.pop(key, None)
        super().__setitem__(key, row)

    def place(self, key: bytes, by: Any) -> Any:
        return (*(getattr(self[key], name) for name in by), key)

    def has_mixed_zones(self, by: Any, *bounds: Any) -> bool:
        places = [self.place(key, by) for key in self] if "at" in by else []
        naive = [place for place in places if place[by.index("at")] in TIMES]
        return any(mixes_zones(place, other) for place in places for other in (*naive, *filter(None, bounds)))

    def range(self, start: Any = None, stop: Any = None, *, prefix: Any = (), reverse: bool = False, by: Any = None) -> Iterator[Any]:
        places = {key: self.place(key, by or ()) for key in self}
        for other, older, moved in self.loops:
            moved.update(key for key in older.keys() & places.keys() if other == by and first_difference(*map(ordered, (older[key], places[key])))[0] >= 0)
        self.loops.append((by, places, moved := set()))
        chosen = {key: place for key, place in places.items() if ordered(place)[: len(prefix)] == ordered(prefix)}
        keys = sorted((key for key in chosen if is_inside(chosen[key], start, stop)), key=lambda key: ordered(chosen[key]), reverse=reverse)
        causes = {Cause.ZONES} if by and self.has_mixed_zones(by, start, stop) else set()
        if set(keys) != {key for key, place in chosen.items() if is_inside(place, start, stop, by_value)}:
            causes.add(Cause.ENUM_ORDER)
        self.expected.update((by, cause) for cause in causes)
        if not causes and not any(is_missing_value_selected(chosen[key], start, stop, prefix) for key in keys):
            require_pythons_filter(chosen, set(keys), start, stop, prefix)
        return self._unmoved(keys, places, moved, by, start, stop, prefix)

    def _unmoved(self, keys: list[bytes], places: Any, moved: set[bytes], by: Any, start: Any, stop: Any, prefix: Any) -> Iterator[Any]:
        for key in (key for key in keys if key in self and key in places):
            now = self.place(key, by or ())
            if key not in moved and ordered(now) == ordered(places[key]):
                if by and is_missing_value_selected(now, start, stop, prefix):
                    self.expected.add((by, Cause.MISSING_VALUES))
                yield key, self[key]
            elif is_inside(now, start, stop) and ordered(now)[: len(prefix)] == ordered(prefix):
                self.expected.add((by, Cause.MOVED_ROWS))


def ordered(place: Any) -> Any:
    return tuple(map(order_of, place))


def require_pythons_filter(places: dict[bytes, Any], keys: set[bytes], start: Any, stop: Any, prefix: Any) -> None:
    """Checks a range that needs no warning with Python's own operators. A row that those cannot compare is not in it."""
    for key, place in places.items():
        has_cursor = len(place) in (len(start or ()), len(stop or ()))
        asks_for_missing_values = any(part is None or is_nan(part) for part in (*(start or ()), *(stop or ()), *prefix))
        if not asks_for_missing_values and not (has_cursor and any(part is None or is_nan(part) for part in place)):
            try:
                is_selected = (start is None or start <= place) and (stop is None or place < stop)
            except TypeError:
                is_selected = False
            assert (key in keys) == is_selected, (start, place, stop)


class RandomCalls:
    """Loops by a few indexes, so that the loops meet. ``naive`` is the share of times without a zone."""

    def __init__(self, rows: Any, seed: int, naive: float) -> None:
        self.rows, self.rng, self.naive = rows, random.Random(seed), naive
        self.indexes = [*self.rng.sample(INDEXES, 2) * 2, None]
        self.seen: list[Any] = []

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
        return self.rows.range(bound(), bound(), prefix=prefix, reverse=rng.random() < 0.4, by=by)

    def read(self) -> str:
        return ascii([[KEYS.index(key) for key, _ in itertools.islice(self._range(), self.rng.choice([2, 99]))] for _ in range(4)])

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
            name = rng.choice(rng.choice(self.indexes[:2]))
            setattr(rows[key], name, self._value(name))
        elif choice < 66:
            rows.pop(key, None)
        elif choice == 66 and rng.random() < 0.3:
            rows.clear()
        elif depth < 2:
            for found, _ in itertools.islice(self._range(), 2 if depth else rng.choice([3, 99])):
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


TARGETS: dict[str, Callable[[], Any]] = {
    "indexes": lambda: Running(Table[bytes, Row], factory=functools.partial(Table, indexes=INDEXES), atomic=True),
    "few indexes": lambda: Running(Table[bytes, Row], factory=functools.partial(Table, indexes=[("price", "wait")]), atomic=True),
    "atomic object": lambda: WithoutServer(atomic=True),
    "plain object": lambda: WithoutServer(atomic=False),
}


@pytest.mark.seeded
@pytest.mark.parametrize("kind", TARGETS)
def test_a_range_warns_exactly_if_it_differs_from_python(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, reference, target = random.Random(f"{SEED} {kind}"), Reference(), TARGETS[kind]()
    may_fail, found, causes = kind != "plain object", set[Any](), set[Cause]()
    has_warned: set[Any] = set()  # It begins anew whenever no times are mixed.
    choose_sizes(monkeypatch, rng)
    monkeypatch.setattr(RangeWarnings, "_report", lambda self, by, cause, text: found.add((by, cause)))  # It repeats its warnings.
    declared = {"indexes": INDEXES, "few indexes": []}.get(kind, INDEXES[:9])

    def compare(call: Callable[[Any], Any], work: Callable[[RandomCalls], str], naive: float) -> None:
        seed, before = rng.randrange(1 << 30), {key: copy.copy(row) for key, row in reference.items()}
        found.clear()
        reference.expected, reference.loops = set(), []
        try:
            wanted = work(RandomCalls(reference, seed, naive))
        except LookupError as error:
            wanted = str(error)
            reference.clear()
            reference.update(before)
        assert outcome(lambda: call(lambda state: work(RandomCalls(state.rows, seed, naive)))) == wanted, "the rows differ from those of a dict"
        # A write may find mixed times that no loop has met, and a loop need not repeat what the write has found.
        zones = {each for each in found | reference.expected if each[1] is Cause.ZONES}
        assert found - zones == reference.expected - zones, "a warning is missing or needless"
        has_warned.update(found)
        assert reference.expected <= has_warned and (naive or not zones)
        assert all((by, Cause.ZONES) in has_warned for by in declared if reference.has_mixed_zones(by)) or kind == "plain object"
        causes.update(cause for _, cause in found)
        if not any(map(reference.has_mixed_zones, INDEXES)):
            has_warned.clear()

    rounds = 500 if SEED else 40
    for naive in [0] * rounds + [0.15] * rounds:
        compare(target.write, lambda calls: calls.write(may_fail), naive)
        if isinstance(target, Running) and rng.random() < 0.5:
            target.activate()  # The new indexes take over the entries, and must still know what those contain.
        compare(target.read, RandomCalls.read, naive)
    assert causes == set(Cause)
