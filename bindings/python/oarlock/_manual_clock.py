"""Fires the timers of an object without a server (design/python.md#timers)."""

from __future__ import annotations

from typing import Optional

from ._classes._plain_calls import run_plain_call
from ._classes._replicated import get_model
from ._running import running
from ._tables._schedule import Change, Schedule
from ._timers import NANOS_MAX, nanos_of

ENTRY_NANOS = 10**6  # A timer that sets itself again without a delay waits for the next entry, which takes about so long.


class ManualClock:
    """Tests the timers of a ``replicated`` object without a server, and without waiting::

        locks = Locks()
        with oarlock.testing.ManualClock(locks) as clock:
            locks.acquire("job", "ada", seconds=60)
            clock.advance(60)

    Inside the block, ``cluster_time`` begins at 0 and moves only in ``advance``. That holds for all threads, but not for servers.
    """

    def __init__(self, state: object) -> None:
        self._state, self._model = state, get_model(type(state))

    def __enter__(self) -> ManualClock:
        if running.manual_time is not None:
            raise RuntimeError("another ManualClock is in use: leave its block first")
        if self._next_due() is not None:
            raise ValueError(f"this {type(self._state).__name__} already has a timer: enter the ManualClock before the first command")
        type(running).manual_time = 0
        return self

    def __exit__(self, *_: object) -> None:
        type(running).manual_time = None

    def advance(self, seconds: float) -> None:
        """Moves the time forward, and fires each timer at its own time. If a timer's method raises an exception, the time
        stops there, and this raises that exception. The object is then as it would be on a server."""
        now = running.manual_time
        if now is None:
            raise RuntimeError("a ManualClock advances only inside its `with` block")
        if (nanos := nanos_of(seconds)) < 0:
            raise ValueError("cluster time cannot go back: pass seconds that are not negative")
        end, earliest = min(now + nanos, NANOS_MAX - 1), now
        while (due := self._next_due()) is not None and due <= end:
            type(running).manual_time = now = max(due, earliest)
            self._expire(now)
            earliest = min(now + ENTRY_NANOS, end) if self._next_due() == now + 1 else now
        type(running).manual_time = end

    def _next_due(self) -> Optional[int]:
        firsts = (next(getattr(self._state, name)._until(NANOS_MAX), None) for name in self._model.timers)
        return min((first[1].due for first in firsts if first is not None), default=None)

    def _expire(self, now: int) -> None:
        errors: list[Optional[Exception]] = []

        def run(change: Change) -> None:
            run_plain_call(self._state, change, is_command=True)

        is_atomic = self._model.atomicity.holds_under(running.rules)
        Schedule(self._state, self._model.timers, run, is_atomic, lambda error: False, lambda field, key, error: errors.append(error)).expire(now)
        for error in errors:
            if error is not None:
                raise error
