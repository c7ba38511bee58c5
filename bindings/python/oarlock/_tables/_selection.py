"""Selects the entries of an index as Python's comparison would (design/python.md#indexes)."""

from __future__ import annotations

import datetime
import itertools
from bisect import insort
from collections.abc import Callable, Iterator
from typing import Optional

from .._ranges import Place, Span, is_nan, mixed_times
from ._index import Index
from ._index_order import AWARE_TIME, NAIVE_TIME, NAN_VALUE, NO_VALUE
from ._records import Bounds, escaped, narrowed

Move = tuple[bytes, int]  # An entry that a row has left, and the number of the loop that had moved it there, or 0.
Parts = list[Bounds]  # They are in order, and do not overlap.

_ALL: Bounds = b"", None


def entries_in(index: Index, parts: Parts, reverse: bool = False) -> Iterator[bytes]:
    if len(parts) == 1:
        return index.entries.scan(*parts[0], reverse)
    return itertools.chain.from_iterable(index.entries.scan(*part, reverse) for part in (parts[::-1] if reverse else parts))


def _without(parts: Parts, gap: Bounds) -> Parts:
    pieces: Parts = []
    for start, stop in parts:
        pieces.append((start, gap[0] if stop is None else min(stop, gap[0])))
        if gap[1] is not None:
            pieces.append((max(start, gap[1]), stop))
    return [(start, stop) for start, stop in pieces if stop is None or start < stop]


def _head(index: Index, values: Place) -> bytes:
    return escaped(index.write_bound(values))


def comparable_parts(index: Index, span: Span, bounds: Bounds) -> Parts:
    """Leaves out the entries for which a bound would be compared with None or NaN. A cursor follows the order of the index."""
    parts = [bounds]
    for bound, is_start in (span.start, True), (span.stop, False):
        for position, value in enumerate(bound if bound and len(bound) <= len(index.names) else ()):
            if is_nan(value):
                if not any(map(is_nan, span.prefix[position : position + 1])):  # A prefix asks for those rows.
                    parts = _without(parts, narrowed(_ALL, _head(index, bound[:position])))
            elif is_start and value is not None:  # Missing values come last, so they are never before a stop.
                head = _head(index, bound[:position])
                first_missing = head + (NAN_VALUE if index.has_nan[position] else NO_VALUE)
                parts = _without(parts, narrowed((first_missing, None), head))
    return parts


def _has(index: Index, parts: Parts, beginning: bytes) -> bool:
    return any(entries_in(index, [narrowed(part, beginning) for part in parts]))


def require_comparable_times(index: Index, span: Span, parts: Parts, place_at: Callable[[bytes], Optional[Place]]) -> None:
    """Raises TypeError if a time with a zone and one without would meet: in a bound and a row, or in two selected rows."""
    for position, kinds in index.time_kinds.items():
        for bound in span.start, span.stop:
            if bound and len(bound) > position and isinstance(time := bound[position], datetime.datetime):
                other = AWARE_TIME if time.utcoffset() is None else NAIVE_TIME
                if other in kinds and _has(index, [narrowed(_ALL, _head(index, span.prefix))], _head(index, bound[:position]) + other):
                    raise mixed_times(index.names[position])
        if len(kinds) == 2 and position >= len(span.prefix) and _has_both_times(index, parts, position, place_at):
            raise mixed_times(index.names[position])


def _has_both_times(index: Index, parts: Parts, position: int, place_at: Callable[[bytes], Optional[Place]]) -> bool:
    """Two times meet only if the fields before them are equal. So it visits each value of those fields once."""
    while (entry := next(entries_in(index, parts), None)) is not None:
        after: Optional[bytes] = entry + b"\0"
        if (place := place_at(entry)) is not None:
            head = _head(index, place[:position])
            if _has(index, parts, head + NAIVE_TIME) and _has(index, parts, head + AWARE_TIME):
                return True
            if entry.startswith(head):  # Otherwise a command on another thread has just moved the row.
                after = narrowed(_ALL, head)[1]
        parts = _without(parts, (b"", after))
    return False


class LeftPlaces:
    """The places ahead of one loop that rows have left, because an inner loop has moved their entries."""

    def __init__(self, parts: Parts, reverse: bool, loop: int) -> None:
        self._parts, self._reverse, self._loop = parts, reverse, loop
        self._entries: list[bytes] = []

    def add(self, moves: list[Move], reached: Optional[bytes]) -> None:
        """``reached`` is the place that the loop has yielded last."""
        for entry, placed_by in moves:
            is_ahead = reached is None or (entry < reached if self._reverse else entry > reached)
            is_selected = any(start <= entry and (stop is None or entry < stop) for start, stop in self._parts)
            if is_ahead and is_selected and placed_by <= self._loop:
                insort(self._entries, entry)

    def take_until(self, following: Optional[bytes]) -> Optional[bytes]:
        """Returns the nearest place, unless it comes after the loop's next entry. None stands for the end of the loop."""
        if not self._entries:
            return None
        if self._reverse:
            return self._entries.pop() if following is None or self._entries[-1] >= following else None
        return self._entries.pop(0) if following is None or self._entries[0] <= following else None
