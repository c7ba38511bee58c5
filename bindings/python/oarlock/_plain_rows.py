"""The rows of a table outside a replica, which are ordinary objects (design/python.md#tables)."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Generic, TypeVar

from ._ranges import NAIVE_TIME, NAN, NONE, ORDINARY, STARTS_WITH_ADVICE, Names, Rank, Span, checked_key, mixed_times, rank, simple_rank
from ._running import running

V = TypeVar("V")

_Ranker = Callable[[Any], Rank]
_Ranked = tuple[Any, ...]  # The ranks of the indexed values, and then the key. A bound may lack the last parts.


def _checked_or_none(key: Any) -> Any:
    return None if key is None else checked_key(key)


def _ranked_bound(bound: Any, by: Names, rank_of: _Ranker) -> Any:
    """Returns a bound that can be compared with the places of rows."""
    if bound is None or not by:
        return _checked_or_none(bound)
    return (*map(rank_of, bound[: len(by)]), *map(checked_key, bound[len(by) :]))


def _require_comparable_times(place: _Ranked, other: _Ranked, by: Names) -> None:
    for name, own, others in zip(by, place, other):
        if {own[0], others[0]} == {NAIVE_TIME, ORDINARY}:
            raise mixed_times(name)
        if own != others:
            return


def _is_comparable(place: _Ranked, bound: _Ranked, span: Span) -> bool:
    """Returns False if a bound would be compared with None or NaN. A cursor follows the order of the index."""
    _require_comparable_times(place, bound, span.by)
    for position, (own, others) in enumerate(zip(place, bound if len(bound) <= len(span.by) else ())):
        if others[0] == NAN and (own != others or position >= len(span.prefix)):
            return False
        if own != others:
            return bool(own[0] <= ORDINARY or others[0] == NONE)
    return True


def _starts_with(place: Any, span: Span) -> bool:
    position, part = len(span.prefix), place
    if isinstance(place, tuple):
        if position >= len(place):
            raise TypeError("starts_with concerns the part after the prefix, but the prefix has all parts")
        part = place[position]
    if position < len(span.by):  # It is a rank.
        if part[0] == NONE:
            return False
        part = part[-1]
    if not isinstance(part, str if isinstance(span.starts_with, str) else bytes):
        raise TypeError(f"starts_with has {type(span.starts_with).__name__} where {type(part).__name__} is needed")
    return bool(part.startswith(span.starts_with))


class _Cell(Generic[V]):
    """A key that is deleted and added again gets a new cell, which a loop notices."""

    __slots__ = ("row", "_places")

    def __init__(self, row: V) -> None:
        self.row = row
        self._places: dict[Names, _Ranked] = {}  # What the last loop by these fields has found.

    def _place(self, key: Any, by: Names, rank_of: _Ranker) -> _Ranked:
        try:
            return (*[rank_of(getattr(self.row, name)) for name in by], key)
        except AttributeError as error:
            raise TypeError(f"this Table cannot have an index by {by!r:.100}: {error}") from None

    def note_place(self, key: Any, by: Names, rank_of: _Ranker) -> _Ranked:
        """Returns the same object as for the last loop, unless the row has moved."""
        if (place := self._place(key, by, rank_of)) != self._places.get(by):
            self._places[by] = place
        return self._places[by]

    def has_stayed(self, key: Any, by: Names, place: _Ranked) -> bool:
        return self._places[by] is place and self._place(key, by, simple_rank) == place


class PlainRows(Generic[V]):
    """The Storage outside a replica. A command may have such a table too, so its ranges follow the running rules."""

    def __init__(self) -> None:
        self._cells: dict[Any, _Cell[V]] = {}

    def __len__(self) -> int:
        return len(self._cells)

    def has(self, key: Any) -> bool:
        return _checked_or_none(key) in self._cells

    def get(self, key: Any) -> V:
        return self._cells[_checked_or_none(key)].row

    def put(self, key: Any, row: V) -> None:
        self._cells.setdefault(checked_key(key), _Cell(row)).row = row

    def delete(self, key: Any) -> None:
        del self._cells[_checked_or_none(key)]

    def clear(self) -> None:
        self._cells.clear()

    def scan(self, span: Span, with_rows: bool) -> Iterator[tuple[Any, V]]:
        by, is_simple = span.by, running.rules.has_simple_ranges
        rank_of = simple_rank if is_simple else rank
        start, stop, prefix = (_ranked_bound(bound, by, rank_of) for bound in (span.start, span.stop, span.prefix or None))
        compared = [bound for bound in (start, stop) if bound] if by and not is_simple else []
        inside = []
        for key, cell in self._cells.items():
            place = cell.note_place(key, by, rank_of) if by else key
            if prefix is not None and not isinstance(place, tuple):
                advice = "" if running.keeps_old_texts else f"; {STARTS_WITH_ADVICE}"
                raise TypeError(f"a prefix needs keys that are tuples, and not {type(key).__name__}{advice}")
            is_in_bounds = (start is None or place >= start) and (stop is None or place < stop)
            if prefix is None or place[: len(prefix)] == prefix:
                comparable = [_is_comparable(place, bound, span) for bound in compared]  # Either bound may raise TypeError.
                if is_in_bounds and all(comparable) and (span.starts_with is None or _starts_with(place, span)):
                    inside.append((place, key, cell))
        inside.sort(key=lambda found: found[0], reverse=span.reverse)
        if by and is_simple:
            return ((key, cell.row) for place, key, cell in inside if self._cells.get(key) is cell and cell.has_stayed(key, by, place))
        for (place, _, _), (following, _, _) in zip(inside, inside[1:] if by else ()):
            _require_comparable_times(place, following, by)
        return ((key, cell.row) for _, key, cell in inside if self._cells.get(key) is cell)

    def allows_reversed(self) -> bool:
        return True
