"""Fires the timers of a state in the order of Go's models (design/python.md#timers)."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Optional

from .._timers import TimerRow, Timers

RETRY_NANOS = 60 * 10**9  # It decides results, so only a new level can change it.

Change = Callable[[], object]


class Schedule(NamedTuple):
    """The timers of a replica, or of an object without a server."""

    state: Any
    methods: Mapping[str, str]  # The method for each field, in the order of the fields' stored names.
    run: Callable[[Change], object]  # It runs a function as a command.
    is_atomic: bool
    is_fatal: Callable[[Exception], bool]
    report: Callable[[str, str, Optional[Exception]], object]  # It gets the field, the key and the outcome of each timer.

    def expire(self, now: int) -> None:
        """Afterwards, no timer is due at that time.

        A timer that a method has made due moves to the next nanosecond, so an entry always ends.
        """
        fields: list[tuple[str, Timers]] = [(name, getattr(self.state, name)) for name in self.methods]
        listed = sorted((row.due, position, key) for position, (_, timers) in enumerate(fields) for key, row in timers._until(now))
        for due, position, key in listed:
            name, timers = fields[position]
            if timers._due(key) == due:
                self.report(name, key, self._fire(timers, key, self.methods[name], now))
        for _, timers in fields:
            if keys := [key for key, _ in timers._until(now)]:
                self.run(functools.partial(_move, timers, keys, now + 1))

    def _fire(self, timers: Timers, key: str, method: str, now: int) -> Optional[Exception]:
        def fire() -> None:
            timers.stop(key)
            getattr(self.state, method)(key)

        try:
            self.run(fire)
        except Exception as error:
            if self.is_fatal(error):
                raise
            if self.is_atomic:
                self.run(functools.partial(_move, timers, [key], now + RETRY_NANOS))
            return error
        return None


def _move(timers: Timers, keys: list[str], due: int) -> None:
    for key in keys:
        timers._rows.put(key, TimerRow(due))
