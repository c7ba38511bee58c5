"""Warns where a loop by an index differs from Python's comparison (design/python-transactions.md#warnings-of-ranges).

A replica and a table without a server share these checks. Each finds the rows to check in its own way.
"""

from __future__ import annotations

import contextlib
import decimal
import enum
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any, TypeVar

from ._ranges import NAN, NONE, ORDINARY, Names, Place, Span, is_ordered_enum, listed, python_rank, ranked

V = TypeVar("V")

# A command may have put anything into a row. A check then learns nothing from that row, and must not fail the command.
MISFIT_ERRORS = (AttributeError, LookupError, TypeError, ValueError, ArithmeticError)


class Cause(enum.Enum):
    ZONES = enum.auto()
    MISSING_VALUES = enum.auto()
    ENUM_ORDER = enum.auto()
    MOVED_ROWS = enum.auto()


def _shared_parts(bound: Place, other: Place, by: Names) -> int:
    """Returns the number of fields for which two bounds begin with the same values."""
    pairs = zip(map(python_rank, bound[: len(by)]), map(python_rank, other))
    return next((position for position, (own, others) in enumerate(pairs) if own != others), min(len(bound), len(other), len(by)))


def ordered_enums(span: Span) -> list[tuple[Place, int]]:
    """Returns each bound with each position at which the order of its IntEnum or StrEnum can decide about a row."""
    found = []
    for bound, other in (span.start or (), span.stop or ()), (span.stop or (), span.start or ()):
        for position, part in enumerate(bound[: len(span.by)]):
            # If the prefix or the other bound has the same parts, a row must equal them in either order.
            if is_ordered_enum(type(part)) and all(_shared_parts(bound, each, span.by) <= position for each in (span.prefix, other)):
                found.append((bound, position))
    return found


def _is_missing(value: Any) -> bool:
    if isinstance(value, float):
        return math.isnan(value)
    return value is None or (isinstance(value, decimal.Decimal) and value.is_nan())


def _is_cursor(bound: Place, by: Names) -> bool:
    """A bound that includes a key continues an earlier loop, in the order of the index."""
    return len(bound) > len(by)


def _is_inside(span: Span, order: Callable[[Place], Any]) -> Callable[[Place], bool]:
    start, stop = (None if bound is None else order(bound) for bound in (span.start, span.stop))

    def is_inside(place: Place) -> bool:
        at = order(place)
        return (start is None or start <= at) and (stop is None or at < stop)

    return is_inside


class RangeWarnings:
    """The warnings of one table. A subclass shows them."""

    def __init__(self) -> None:
        self._reported: set[tuple[Names, Cause]] = set()

    def show(self, text: str, topic: str, cause: Cause) -> None:
        """Adds the table's name to a text, and warns unless its class has had a warning with that topic."""
        raise NotImplementedError

    def has_reported(self, by: Names, cause: Cause) -> bool:
        return (by, cause) in self._reported

    def _report(self, by: Names, cause: Cause, text: str) -> None:
        if not self.has_reported(by, cause):
            self._reported.add((by, cause))
            self.show(f"the index by {listed(by)} {text}", f"{cause} {by}", cause)

    def report_mixed_zones(self, by: Names, position: int) -> None:
        self._report(
            by, Cause.ZONES,
            f"has compared times with and without a time zone. Python would raise TypeError, but an index puts those without a zone first, "
            f"so a range can yield the wrong rows: give the field {by[position]!r} a time zone in every row and bound",
        )  # fmt: skip

    def report_skipped_row(self, by: Names) -> None:
        self._report(
            by, Cause.MOVED_ROWS,
            "has made a loop skip a row within its bounds, because that row was moved before the loop reached it: "
            "to get all rows, loop over list(table.range(...))",
        )  # fmt: skip

    def check_enums(self, span: Span, places: Iterable[Place], order: Callable[[Place], Any]) -> None:
        """Takes the places of rows within the prefix. The result of ``order`` sorts as the index does."""
        with contextlib.suppress(*MISFIT_ERRORS):
            in_index, in_python = _is_inside(span, order), _is_inside(span, lambda place: ranked(place, span.by, python_rank))
            if any(in_index(place) != in_python(place) for place in places):
                self._report(
                    span.by, Cause.ENUM_ORDER,
                    "sorts an enum by name, so start and stop have selected other rows than a comparison in Python would: "
                    "index a field with the member's value, or loop with a prefix for each member",
                )  # fmt: skip

    def watch_missing_values(self, span: Span, rows: Iterator[tuple[Any, V]]) -> Iterator[tuple[Any, V]]:
        """Returns the rows of a loop, and warns when it yields one only because None and NaN come last."""
        by, start, stop = span.by, span.start or (), span.stop or ()
        if self.has_reported(by, Cause.MISSING_VALUES):
            return rows
        first = len(span.prefix)
        for position in range(first, 0 if _is_cursor(stop, by) else len(stop)):
            if stop[position] is not None and _is_missing(stop[position]):
                rows = self._watch_stop_at_nan(span, position, rows)
        if stop and not _is_missing(stop[0]):  # It excludes the rows that lack their first value.
            first = max(first, 1)
        names = () if _is_cursor(start, by) else by[first : len(start)]
        return self._watch_start(span, names, rows) if names else rows

    def _watch_start(self, span: Span, names: Names, rows: Iterator[tuple[Any, V]]) -> Iterator[tuple[Any, V]]:
        for found in rows:
            for name in names:
                if _is_missing(getattr(found[1], name, 0)):
                    self._check_missing_value(span, found[1])
            yield found

    def _check_missing_value(self, span: Span, row: Any) -> None:
        with contextlib.suppress(*MISFIT_ERRORS):
            by, stop = span.by, span.stop or ()
            place = tuple(getattr(row, name) for name in by)
            for position, (value, bound) in enumerate(zip(map(python_rank, place), map(python_rank, span.start))):
                is_asked_for = bound[0] == NONE or (_is_cursor(stop, by) and _shared_parts(place, stop, by) > position)
                if position >= len(span.prefix) and value[0] > ORDINARY and not is_asked_for:
                    what, end = ("NaN", "math.inf") if value[0] == NAN else ("None", "None")
                    parts = ", ".join([*by[:position], end]) + ("" if position else ",")
                    self._report(
                        by, Cause.MISSING_VALUES,
                        f"puts {what} last, so a loop with start has yielded a row whose field {by[position]!r} is {what}: "
                        f"to leave those rows out, pass stop=({parts})",
                    )  # fmt: skip
                if value != bound:  # The later fields had no say.
                    return

    def _watch_stop_at_nan(self, span: Span, position: int, rows: Iterator[tuple[Any, V]]) -> Iterator[tuple[Any, V]]:
        for found in rows:
            with contextlib.suppress(*MISFIT_ERRORS):
                if _shared_parts(tuple(getattr(found[1], name) for name in span.by), span.stop, span.by) >= position:
                    self._report(
                        span.by, Cause.MISSING_VALUES,
                        "puts NaN last, so a loop that stops at NaN has yielded rows, although nothing is less than NaN in Python: "
                        "pass a number as stop",
                    )  # fmt: skip
            yield found
