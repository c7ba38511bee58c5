"""The Storage of a field with timers in a replica (design/python.md#timers)."""

from __future__ import annotations

from typing import Any, Optional

from .._timers import BY_DUE, NANOS_MAX, TimerRow
from ._declarations import Declaration
from ._records import Records
from ._rows import Command, Rows
from ._used_rows import Kept


class TimerRows(Rows):
    """While the field is not active, it keeps a timer only until the end of the command."""

    def __init__(self, declared: Declaration, command: Command) -> None:
        super().__init__(declared, command)
        self._is_mutable = False
        self._early: dict[str, TimerRow] = {}
        self._first_due: Optional[int] = None
        self._first_due_of: Optional[tuple[Records, int]] = None

    def first_due(self) -> Optional[int]:
        """Each entry needs it, so it reads the index only after a change."""
        if self._first_due_of != (version := (self.records, self.records.changes)):
            first = self._indexes.first_row(BY_DUE)
            self._first_due = None if first is None or first.due > NANOS_MAX else first.due
            self._first_due_of = version
        return self._first_due

    def __len__(self) -> int:
        return self.records.count + len(self._early)

    def has(self, key: Any) -> bool:
        return key in self._early or super().has(key)

    def get(self, key: Any) -> Any:
        return self._early.get(key) or super().get(key)

    def put(self, key: Any, row: Any) -> None:
        if self.shape.items:
            super().put(key, row)
            return
        self._require_command()
        self._early[key] = row
        self.notes.add(
            f"the timers that commands set in {self.declared.where} before it was active were discarded; "
            "if you need them, set them in a migration"
        )

    def delete(self, key: Any) -> None:
        if self._early.pop(key, None) is None:
            super().delete(key)

    def write_back(self) -> Kept:
        self._early.clear()
        return super().write_back()

    def undo(self) -> None:
        self._early.clear()
        super().undo()
