"""What the manual says of a loop by an index, with Python's own operators. A place is a row's indexed values, and then its key."""

from __future__ import annotations

import datetime
import enum
import itertools
import operator
from collections.abc import Callable
from typing import Any


class _Last:
    """What None means in a bound."""

    def __eq__(self, other: object) -> bool:
        return other is None

    def __le__(self, other: object) -> bool:
        return False

    def __gt__(self, other: object) -> bool:
        return True


def _plain(value: Any, level: int) -> Any:
    if not isinstance(value, enum.Enum) or (level >= 3 and isinstance(value, (int, str))):
        return value
    if isinstance(value, enum.Flag):
        return "|".join(sorted(name for name, bit in type(value).__members__.items() if bit & value))
    return value.name


def ordered(place: Any, level: int) -> tuple[Any, ...]:
    """Returns something that sorts as a place does in an index. It never raises an exception."""

    def order_of(value: Any) -> Any:
        if value is None or value != value:
            return (3,) if value is None else (2,)
        return int(isinstance(value, datetime.datetime) and value.tzinfo is not None), _plain(value, level)

    return tuple(map(order_of, place))


def _compare(compare: Callable[[Any, Any], bool], first: Any, second: Any) -> bool:
    """Raises TypeError only for times with and without a zone."""
    try:
        return compare(first, second)
    except TypeError as error:
        if "offset-naive" in str(error):
            raise
        return False


def _passes(compare: Callable[[Any, Any], bool], place: Any, bound: Any, prefix: Any) -> bool:
    """``compare`` gets the place and the bound."""
    if len(bound) == len(place):  # This is a cursor.
        _require_same_zones(place, bound)
        return compare(ordered(place, 3), ordered(bound, 3))
    values, parts = [_plain(value, 3) for value in place], [_Last() if part is None else _plain(part, 3) for part in bound]
    for position, part in enumerate(bound):
        if part != part:  # A tuple takes one object for equal to itself, which is right only for the NaN that a prefix asks for.
            is_asked_for = position < len(prefix) and values[position] != values[position]
            parts[position] = values[position] if is_asked_for else float("nan")
    return _compare(compare, tuple(values), tuple(parts))


def _require_same_zones(place: Any, other: Any) -> None:
    _compare(operator.lt, *(tuple("NaN" if value != value else _plain(value, 3) for value in each) for each in (place, other)))


def expected_keys(places: list[Any], start: Any, stop: Any, prefix: Any, reverse: bool, level: int) -> list[Any]:
    """Returns the keys that a loop begins with. From level 3, it raises TypeError where Python does."""
    found = [place for place in places if ordered(place[: len(prefix)], level) == ordered(prefix, level)]
    bounds = [(compare, bound) for compare, bound in ((operator.ge, start), (operator.lt, stop)) if bound is not None]
    if level < 3:
        found = [place for place in found if all(compare(ordered(place, level), ordered(bound, level)) for compare, bound in bounds)]
    else:
        found = [place for place in found if False not in [_passes(compare, place, bound, prefix) for compare, bound in bounds]]
        for place, other in itertools.combinations([place for place in found if datetime.datetime in map(type, place)], 2):
            _require_same_zones(place, other)
    return [place[-1] for place in sorted(found, key=lambda place: ordered(place, level), reverse=reverse)]


class ExpectedTable(dict):
    """What a Table should do. Below level 3, a loop forgets a row that has moved, or that a later loop has found elsewhere.
    Empty ``loops`` before each command."""

    def __init__(self, level: int, rows: Any = ()) -> None:
        super().__init__(rows)
        self.level = level
        self.loops: list[tuple[Any, dict[Any, Any]]] = []

    def __setitem__(self, key: Any, row: Any) -> None:
        for _, places in self.loops if key not in self else ():
            places.pop(key, None)
        super().__setitem__(key, row)

    def _place(self, key: Any, by: Any) -> Any:
        return (*(getattr(self[key], name) for name in by or ()), key)

    def range(self, start: Any = None, stop: Any = None, *, prefix: Any = (), reverse: bool = False, by: Any = None) -> Any:
        places = {key: self._place(key, by) for key in self}
        for other, older in self.loops if self.level < 3 else ():
            for key in [key for key in older if other == by and ordered(older[key], 2) != ordered(places.get(key, ()), 2)]:
                del older[key]
        self.loops.append((by, places))
        if by:
            keys = expected_keys(list(places.values()), start, stop, prefix, reverse, self.level)
        else:
            inside = (key for key in self if (start is None or start <= key) and (stop is None or key < stop))
            keys = sorted((key for key in inside if not prefix or key[: len(prefix)] == prefix), reverse=reverse)

        def is_kept(key: Any) -> bool:
            return self.level >= 3 or ordered(self._place(key, by), 2) == ordered(places[key], 2)

        return ((key, self[key]) for key in keys if key in self and key in places and is_kept(key))
