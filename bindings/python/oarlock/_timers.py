"""The timers that applications see (design/python.md#timers)."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Optional, TypeVar

from ._plain_rows import PlainRows
from ._ranges import Span
from ._running import running
from ._table import RowField

M = TypeVar("M", bound=Callable[[Any, str], object])

FIELDS = "__oarlock_timers__"  # This attribute of a method names the fields whose timers it handles.
NANOS_MAX = 2**63 - 1
BY_DUE = ("due",)


@dataclasses.dataclass(frozen=True)
class TimerRow:
    """``due`` is a cluster time in nanoseconds."""

    due: int


def nanos_of(seconds: float) -> int:
    """Converts a duration. One that no cluster will see the end of becomes the longest."""
    if not isinstance(seconds, (int, float)):
        raise TypeError(f"seconds must be an int or a float, and not {type(seconds).__name__}: for a timedelta, pass its total_seconds()")
    if isinstance(seconds, float) and math.isnan(seconds):
        raise ValueError("seconds must not be NaN")
    return round(max(-NANOS_MAX, min(seconds * 10**9, NANOS_MAX)))


def _checked(key: str) -> str:
    if not isinstance(key, str):
        raise TypeError(f"the key of a timer must be a str, and not {type(key).__name__}")
    return key


def _now() -> int:
    return (running.manual_time or 0) if running.now is None else running.now[0]


class Timers(RowField[TimerRow]):
    """A field of a ``replicated`` class that holds timers by key. Mark the method that they call with ``on_timer``::

        self.leases = oarlock.Timers()
        self.leases.set(name, 10)

    Timers count cluster time, which pauses while there is no leader. They fire in the order of their times, and before any
    command of the same or a later time. Without a server, only ``oarlock.testing.ManualClock`` fires them.

    Like a Table, they make a class atomic. See docs/python/timers.md.
    """

    __slots__ = ()

    def __init__(self) -> None:
        self._indexes, self._rows = (BY_DUE,), PlainRows()

    def set(self, key: str, seconds: float) -> None:
        """Starts the timer with this key, or moves it. It fires once, so many seconds after ``cluster_time()``."""
        self._rows.put(_checked(key), TimerRow(min(_now() + nanos_of(seconds), NANOS_MAX)))

    def stop(self, key: str) -> None:
        """Removes the timer with this key, if there is one."""
        if key in self:
            self._rows.delete(key)

    def remaining(self, key: str) -> Optional[float]:
        """Returns the seconds from ``cluster_time()`` until a timer is due. Returns None if it has fired, or was stopped or
        never set."""
        due = self._due(key)
        return None if due is None else (due - _now()) / 1e9

    def __contains__(self, key: str) -> bool:
        return self._rows.has(_checked(key))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Timers) and list(self._pairs()) == list(other._pairs())

    def __repr__(self) -> str:
        return f"<{len(self)} Timers>"

    def __reduce__(self) -> Any:
        return Timers, (), {"rows": list(self._pairs())}  # A copy belongs to no replica.

    def __setstate__(self, state: dict[str, Iterable[tuple[str, TimerRow]]]) -> None:
        for key, row in state["rows"]:
            self._rows.put(key, row)

    def _due(self, key: str) -> Optional[int]:
        return self._rows.get(key).due if key in self else None

    def _until(self, now: int) -> Iterator[tuple[str, TimerRow]]:
        """Yields the timers that are due at a time, the earliest first."""
        return self._rows.scan(Span(stop=(now + 1,), by=BY_DUE), True)


def on_timer(field: str) -> Callable[[M], M]:
    """Marks the method of a ``replicated`` class that runs when a timer in the named field fires. It gets the timer's key::

        @oarlock.on_timer("leases")
        def unlock(self, name: str) -> None:
            del self.owners[name]

    It follows the rules of a command, but callers cannot use it. To repeat the timer, set it again. In an atomic class, a
    method that raises an exception is undone, and its timer fires again a minute later.
    """
    if not isinstance(field, str):
        raise TypeError('on_timer needs the name of a field of the type Timers, as in @oarlock.on_timer("leases")')

    def mark(method: M) -> M:
        vars(method)[FIELDS] = (*vars(method).get(FIELDS, ()), field)
        return method

    return mark
