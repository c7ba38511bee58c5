"""Notices what makes the atomic commands of a replica slow, for the server's status."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

from .._values._after_restore import marked_names
from .._values._types import Type
from ._undo import FieldUndo

# Each of these takes about as long as the rest of a call.
COPIED_VALUES_MAX = 10_000
COPIED_OBJECTS_MAX = 200

REBUILD_SECONDS_MAX = 0.002
SLOW_REBUILDS_MIN = 3  # One slow rebuild may be due to the garbage collector.


class AtomicCosts:
    """Each advice ends when its cause does."""

    def __init__(self, root: Type) -> None:
        self._root = root
        self.largest_field = ""  # It is set while commands copy too much.
        self._slow_rebuilds, self._rebuild_seconds = 0, 0.0
        self.clock: Callable[[], float] = time.perf_counter  # It measures the next rebuild.

    def after_large_copy(self, fields: FieldUndo, state: Any) -> None:
        """Finds the field to blame, which takes one more copy."""

        def cost(name: str) -> float:
            saved, count = fields.save(getattr(state, name, None))
            return len(saved) / COPIED_OBJECTS_MAX + count / COPIED_VALUES_MAX

        self.largest_field = max(self._root.keys, key=cost, default="")

    def after_rebuild(self, seconds: float) -> None:
        self._slow_rebuilds = self._slow_rebuilds + 1 if seconds > REBUILD_SECONDS_MAX else 0
        self._rebuild_seconds = seconds
        # Only processor time is the same on a busy machine, but reading it takes a system call.
        self.clock = time.thread_time if self._slow_rebuilds else time.perf_counter

    def advice(self) -> list[str]:
        """Returns the texts for the server's status."""
        texts, where = [], self._root.where
        if self.largest_field:
            texts.append(
                f"{where} is atomic, so each command copies more than {COPIED_OBJECTS_MAX} objects or {COPIED_VALUES_MAX} values, above all in "
                f"{where}.{self.largest_field}: move the large fields into Tables"
            )
        methods = sorted({f"{t.cls.__name__}.{name}" for t in self._root.walk() if t.has_fields for name in marked_names(t.cls)})
        if methods and self._slow_rebuilds >= SLOW_REBUILDS_MIN:
            texts.append(
                f"{where} is atomic, so each command that raises an exception runs after_restore ({', '.join(methods)}), which delays all calls by "
                f"{self._rebuild_seconds * 1000:.0f} ms: return a result in place of the exception, or replace the local attributes with indexes or Tables"
            )
        return texts
