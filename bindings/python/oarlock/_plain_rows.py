"""The rows of a table outside a replica, which are ordinary objects (design/python-tables.md)."""

from __future__ import annotations

import contextlib
import datetime
import inspect
from collections.abc import Iterator
from typing import Any, Generic, Optional, TypeVar

from ._range_warnings import MISFIT_ERRORS, Cause, RangeWarnings, ordered_enums
from ._ranges import NAIVE_TIME, ORDINARY, Names, Span, checked_key, rank, ranked
from ._warnings import show_warning

V = TypeVar("V")

ROWS_CHECKED_PER_WRITE = 32  # A larger table with both kinds of times is not searched at every write.


def _checked_or_none(key: Any) -> Any:
    return None if key is None else checked_key(key)


def _ranked_bound(bound: Any, by: Names) -> Any:
    """Returns a bound that can be compared with the places of rows."""
    return _checked_or_none(bound) if bound is None or not by else ranked(bound, by)


class _Cell(Generic[V]):
    """A key that is deleted and added again gets a new cell, which a loop notices."""

    __slots__ = ("row", "_places")

    def __init__(self, row: V) -> None:
        self.row = row
        self._places: dict[Names, Any] = {}  # What the last loop by these fields has found.

    def place(self, key: Any, by: Names) -> Any:
        try:
            return (*[rank(getattr(self.row, name)) for name in by], key)
        except AttributeError as error:
            raise TypeError(f"this Table cannot have an index by {by!r:.100}: {error}") from None

    def note_place(self, key: Any, by: Names) -> Any:
        """Returns the same object as for the last loop, unless the row has moved."""
        if (place := self.place(key, by)) != self._places.get(by):
            self._places[by] = place
        return self._places[by]

    def has_stayed(self, key: Any, by: Names, place: Any) -> bool:
        return self._places[by] is place and self.place(key, by) == place


class _PlainWarnings(RangeWarnings):
    """A table does not know the field that holds it. So a warning looks for its owner in the variables of the callers."""

    def show(self, text: str, topic: str, cause: Cause) -> None:
        frame = inspect.currentframe()
        while frame is not None:
            for value in list(frame.f_locals.values()):
                model: Any = inspect.getattr_static(type(value), "__oarlock_model__", None)
                for declared in getattr(model, "tables", ()):
                    if self._belongs_to(value, declared.name):
                        model.loose_warnings.show(f"{declared.where}: {text}", f"{declared.where} {topic}")
                        return
            frame = frame.f_back
        show_warning(f"a Table: {text}")

    def _belongs_to(self, owner: object, name: str) -> bool:
        try:
            return object.__getattribute__(owner, name)._rows._warnings is self
        except AttributeError:  # The field is unset, or holds something else.
            return False


class PlainRows(Generic[V]):
    """The Storage outside a replica."""

    def __init__(self, indexes: tuple[Names, ...]) -> None:
        self._cells: dict[Any, _Cell[V]] = {}
        self._indexes, self._warnings = indexes, _PlainWarnings()
        # For each indexed field that may hold times, whether the written ones have lacked a zone.
        self._times: dict[str, set[bool]] = {name: set() for by in indexes for name in by}
        self._writes_until_search = 0

    def __len__(self) -> int:
        return len(self._cells)

    def has(self, key: Any) -> bool:
        return _checked_or_none(key) in self._cells

    def get(self, key: Any) -> V:
        return self._cells[_checked_or_none(key)].row

    def put(self, key: Any, row: V) -> None:
        self._cells.setdefault(checked_key(key), _Cell(row)).row = row
        if self._times:
            with contextlib.suppress(*MISFIT_ERRORS):
                self._check_written_times(row)

    def delete(self, key: Any) -> None:
        del self._cells[_checked_or_none(key)]

    def clear(self) -> None:
        self._cells.clear()
        self._writes_until_search = 0

    def scan(self, span: Span, with_rows: bool) -> Iterator[tuple[Any, V]]:
        by = span.by
        start, stop, prefix = (_ranked_bound(bound, by) for bound in (span.start, span.stop, span.prefix or None))
        inside = []
        for key, cell in self._cells.items():
            place = cell.note_place(key, by) if by else key
            if prefix is not None and not isinstance(place, tuple):
                raise TypeError(f"a prefix needs keys that are tuples, and not {type(key).__name__}")
            is_in_bounds = (start is None or place >= start) and (stop is None or place < stop)
            if is_in_bounds and (prefix is None or place[: len(prefix)] == prefix):
                inside.append((place, key, cell))
        inside.sort(key=lambda found: found[0], reverse=span.reverse)
        if not by:
            return ((key, cell.row) for _, key, cell in inside if self._cells.get(key) is cell)
        self._check_loop(span, start, stop, prefix or ())
        return self._warnings.watch_missing_values(span, self._unmoved(inside, by, start, stop, prefix or ()))

    def _unmoved(self, inside: list[tuple[Any, Any, _Cell[V]]], by: Names, start: Any, stop: Any, prefix: Any) -> Iterator[tuple[Any, V]]:
        for place, key, cell in inside:
            if self._cells.get(key) is not cell:
                continue
            if cell.has_stayed(key, by, place):
                yield key, cell.row
                continue
            with contextlib.suppress(*MISFIT_ERRORS):
                now = cell.place(key, by)
                if (start is None or now >= start) and (stop is None or now < stop) and now[: len(prefix)] == prefix:
                    self._warnings.report_skipped_row(by)

    def allows_reversed(self) -> bool:
        return True

    # ---- Warnings ----

    def _check_written_times(self, row: V) -> None:
        for name, kinds in list(self._times.items()):
            value = getattr(row, name)
            if isinstance(value, datetime.datetime):
                kinds.add(value.utcoffset() is None)
            elif value is not None:
                del self._times[name]
        mixed = [name for name, kinds in self._times.items() if len(kinds) == 2]
        if not mixed:
            return
        self._writes_until_search -= 1
        if self._writes_until_search < 0:
            self._writes_until_search = len(self._cells) // ROWS_CHECKED_PER_WRITE
            for by in self._indexes:
                if not set(by).isdisjoint(mixed) and not self._warnings.has_reported(by, Cause.ZONES):
                    self._check_zones(by, [cell.place(key, by) for key, cell in self._cells.items()])

    def _check_zones(self, by: Names, places: list[Any]) -> None:
        """Takes ranked places and bounds. Two times meet if all parts before them are equal."""
        for position in range(len(by)):
            naive = {place[:position] for place in places if len(place) > position and place[position][0] == NAIVE_TIME}
            if naive and any(len(place) > position and place[position][0] == ORDINARY and place[:position] in naive for place in places):
                self._warnings.report_mixed_zones(by, position)

    def _check_loop(self, span: Span, start: Any, stop: Any, prefix: Any) -> None:
        by = span.by
        with contextlib.suppress(*MISFIT_ERRORS):
            if self._may_have_times(by) and not self._warnings.has_reported(by, Cause.ZONES):
                self._check_zones(by, [start or (), stop or (), *(cell.place(key, by) for key, cell in self._cells.items())])
            if ordered_enums(span) and not self._warnings.has_reported(by, Cause.ENUM_ORDER):
                rows = ((key, cell.row) for key, cell in self._cells.items() if cell.place(key, by)[: len(prefix)] == prefix)
                places = ((*(getattr(row, name) for name in by), key) for key, row in rows)
                self._warnings.check_enums(span, places, lambda place: ranked(place, by))

    def _may_have_times(self, by: Names) -> bool:
        """Judges each field by its first value."""
        for name in by:
            values = (getattr(cell.row, name) for cell in self._cells.values())
            first: Optional[object] = next((value for value in values if value is not None), None)
            if isinstance(first, datetime.datetime):
                return True
        return False
