"""Finds the causes of warnings in the entries of an index, with a few lookups (design/python-transactions.md#warnings-of-ranges)."""

from __future__ import annotations

import datetime
from bisect import insort
from collections.abc import Iterator
from typing import Optional

from .._range_warnings import Cause, RangeWarnings
from .._ranges import Place
from ._index import Index, stored_in
from ._index_order import AWARE_TIME, BOTH_TIMES, NAIVE_TIME, NO_VALUE, enum_end
from ._records import Bounds, escaped, narrowed

Move = tuple[bytes, int]  # An entry that a row has left, and the number of the loop that had moved it there, or 0.


def is_within(entry: bytes, bounds: Bounds) -> bool:
    return bounds[0] <= entry and (bounds[1] is None or entry < bounds[1])


def check_zones(index: Index, place: Place, warnings: RangeWarnings) -> None:
    """Warns if a row has the other kind of time than a place or a bound, and equals it in all parts before that."""
    for position, time in enumerate(place[: len(index.names)]):
        if isinstance(time, datetime.datetime):
            others = escaped(index.write_bound(place[:position])) + (AWARE_TIME if time.utcoffset() is None else NAIVE_TIME)
            if any(index.entries.scan(*narrowed((b"", None), others))):
                warnings.report_mixed_zones(index.names, position)


def needs_zone_check(index: Index, warnings: RangeWarnings) -> bool:
    return index.kinds >= BOTH_TIMES and not warnings.has_reported(index.names, Cause.ZONES)


def entries_of_each_member(index: Index, head: Place, prefix: Place) -> Iterator[bytes]:
    """Yields the first and the last entry of each member of the enum that follows ``head``. A bound treats all entries
    of a member alike, or cuts them in two, so these entries show every difference."""
    begin = escaped(index.write_bound(head))
    start, stop = narrowed(narrowed((b"", None), escaped(index.write_bound(prefix))), begin)
    while (first := next(index.entries.scan(start, stop), None)) and not first.startswith(begin + NO_VALUE):
        member = narrowed((start, stop), first[: enum_end(first, len(begin))])
        yield first
        yield next(index.entries.scan(*member, reverse=True), first)
        assert member[1] is not None
        start = member[1]


class LeftPlaces:
    """The places ahead of one loop that rows have left, because an inner loop has moved their entries."""

    def __init__(self, bounds: Bounds, reverse: bool, loop: int) -> None:
        self._bounds, self._reverse, self._loop = bounds, reverse, loop
        self._entries: list[bytes] = []

    def add(self, moves: list[Move], reached: Optional[bytes]) -> None:
        """``reached`` is the loop's last entry before these moves."""
        for entry, placed_by in moves:
            is_ahead = reached is None or (entry < reached if self._reverse else entry > reached)
            if is_ahead and placed_by <= self._loop and is_within(entry, self._bounds):
                insort(self._entries, entry)

    def take_passed(self, reached: Optional[bytes]) -> Iterator[bytes]:
        """Yields the stored keys whose places the loop has passed. None stands for its end."""
        entries, nearest = self._entries, -1 if self._reverse else 0
        while entries and (reached is None or (entries[nearest] >= reached if self._reverse else entries[nearest] <= reached)):
            yield stored_in(entries.pop(nearest))
