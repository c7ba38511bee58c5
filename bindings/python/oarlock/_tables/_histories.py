"""Decides which tables of one replica have a history (design/tables.md#watches)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Any, Optional, TypeVar

from .._running import running
from ._history import Budget, History
from ._rows import Rows

T = TypeVar("T")

POLL_PAUSE_MAX = 60.0  # A table without a declared watch is recorded for so many seconds after its last poll.


class Histories:
    """Nothing is recorded until a server reports its progress."""

    def __init__(self, tables: Iterable[Rows]) -> None:
        self._tables = list(tables)
        self._polled: dict[str, float] = {}  # When `oarlock rows --follow` has last read each table.
        self._budget: Optional[Budget] = None
        self._applied, self._replaced = 0, -1
        self._view = object()  # It is replaced whenever a watch could give another answer.

    def follow(self, applied: int, replaced: int, budget: Budget) -> None:
        """Takes the last executed entry, and the last one at which the server has replaced the state."""
        is_replaced = replaced != self._replaced or budget is not self._budget
        if is_replaced or applied != self._applied:
            self._view = object()
        self._applied, self._replaced, self._budget = applied, replaced, budget
        if self._polled:
            self._polled = {name: at for name, at in self._polled.items() if time.monotonic() - at <= POLL_PAUSE_MAX}
        for rows in self._tables:
            if not rows.declared.is_watched and rows.name not in self._polled:
                rows.history = None
                continue
            if is_replaced or rows.history is None:
                rows.history = History(rows.declared.path, rows.records, replaced if is_replaced else applied, budget)
                self._view = object()
            rows.history.applied = applied

    def shared_answer(self, request: bytes, run: Callable[[], bytes]) -> bytes:
        """Runs the query of a watch, unless another reader has sent the same request to this state."""
        return run() if self._budget is None else self._budget.answers.answer(self._view, request, run)

    def poll(self, rows: Rows) -> History:
        """Returns the history of any table, and keeps it for a while."""
        assert self._budget is not None, "the server reports its progress with each request"
        self._polled[rows.name] = time.monotonic()
        if rows.history is None:
            rows.history = History(rows.declared.path, rows.records, self._applied, self._budget)
        return rows.history

    def record(self, command: Callable[[Any, Any], T], state: Any, call: Any) -> T:
        """Runs a command, and adds its writes to the histories. Those of a command that is not atomic also stay if it fails."""
        try:
            return command(state, call)
        finally:
            for rows in self._tables:
                if rows.history is not None:
                    rows.history.end_entry(0 if running.now is None else running.now[1])
