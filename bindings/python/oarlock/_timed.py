"""The timers of a Replica (design/python.md#timers)."""

from __future__ import annotations

import logging
from contextvars import Context
from typing import Any, Optional

from ._call_formats import refusal_text
from ._failures import is_local_failure
from ._machine import Entry
from ._running import following, running
from ._tables._schedule import Change, Schedule
from ._values._schema import ProgramMismatch
from ._wrapped import Wrappable

log = logging.getLogger("oarlock")


class Timed(Wrappable):
    """A base of Replica."""

    def __init__(self) -> None:
        Wrappable.__init__(self)
        self._failed_timers: dict[str, tuple[str, str]] = {}  # For each field, the key of its last failure, and a note.
        self._logged_failures: set[tuple[str, type]] = set()  # Many timers may fail alike, and each does so once a minute.
        self._early_timer_writes = 0

    def _in_context(self, function: Any, state: Any, call: Any) -> Any:
        return function(state, call) if self._group.rules.keeps_context else Context().run(function, state, call)

    def _ends_replica(self, error: Exception) -> bool:
        return isinstance(error, ProgramMismatch) or is_local_failure(error, self.model.packages)

    def _is_due(self, time: int) -> bool:
        due = self._tables.next_due(self.state)
        return due is not None and due <= time

    def _fire_timers(self, index: int, time: int) -> None:
        if not self._is_due(time):
            return
        if not self._has_server:
            self._follow_wrapper_at_entry(Entry(index, 0, time, b""))
        self._time, self._untouched, self._readable = time, False, None
        self._tables.adopt(self.state)
        command, early_writes = self._as_command(lambda state, change: change()), self._tables.early_write_count

        def run(change: Change) -> None:
            running.now, running.root = (time, index, self._version), (self.model, self.state)
            try:
                self._in_context(command, self.state, change)
            finally:
                running.end_method()

        with following(self._group):
            Schedule(self.state, self.model.timers, run, self._tables.is_atomic, self._ends_replica, self._report_timer).expire(time)
        self._early_timer_writes += self._tables.early_write_count - early_writes

    def _report_timer(self, field: str, key: str, error: Optional[Exception]) -> None:
        last = self._failed_timers.get(field)
        if error is None:
            if last is not None and last[0] == key:
                del self._failed_timers[field]
            return
        outcome = "it was undone, and fires again a minute later" if self._tables.is_atomic else "its changes stay, and it does not fire again"
        method = f"{self.model.kind.__name__}.{self.model.timers[field]}"
        note = f"the timer {key!a:.100} has failed in {method}, so {outcome}: {refusal_text(error):.300}"
        if (field, type(error)) not in self._logged_failures:
            self._logged_failures.add((field, type(error)))
            log.warning("%s", note, exc_info=error)
        self._failed_timers[field] = key, note

    def _timer_notes(self) -> list[str]:
        """An undone timer has its note only while it waits for its next attempt."""
        is_atomic = self._tables.is_atomic
        return [note for field, (key, note) in self._failed_timers.items() if not is_atomic or key in getattr(self.state, field)]
