"""Finds the rows whose indexed fields a command may have changed in place (design/python-transactions.md#a-commands-own-changes)."""

from __future__ import annotations

import itertools
import operator
import types
import weakref
from collections.abc import Callable, Collection, Iterable
from sys import getrefcount
from typing import Any

KeptRow = tuple[Any, bytes]  # A command's object, with its present record. Holding this adds no reference to the object.
Kept = dict[bytes, KeptRow]

LOOPS_PER_SWEEP = 64  # Finding the free rows costs as much as several comparisons.
HELD_ROWS_MAX = 1000  # If a sweep finds more rows that are not free, the application gets a warning.

_MISSING = object()


def _references_of_a_free_row() -> tuple[int, int]:
    kept: KeptRow = types.SimpleNamespace(), b""
    return getrefcount(kept[0]), getrefcount(kept[0].__dict__)


FREE, _FREE_DICT = _references_of_a_free_row()  # Python does not promise these numbers.


def _is_free(kept: KeptRow) -> bool:
    """Reports whether a command can reach a row's fields only by asking the table for it."""
    if getrefcount(kept[0]) > FREE or weakref.getweakrefcount(kept[0]):
        return False
    return not hasattr(kept[0], "__dict__") or getrefcount(kept[0].__dict__) <= _FREE_DICT


class UsedRows:
    """It may report a row that has not changed, so no result depends on a count of references."""

    def __init__(self, names: Iterable[str], keys: Iterable[bytes], on_many_held: Callable[[], None]) -> None:
        self._on_many_held = on_many_held
        self.marked = dict.fromkeys(keys)  # The table has handed out, stored or deleted these since the last loop.
        self.names = frozenset(names)
        self._loops = 0
        self._forget()

    def _forget(self) -> None:
        # These are parallel lists, so that comparing them runs no Python code.
        self._keys: list[bytes] = []
        self._rows: list[Any] = []
        self._values: dict[str, list[Any]] = {name: [] for name in sorted(self.names)}
        self._places: dict[bytes, int] = {}

    def _watch(self, stored: bytes, row: Any) -> None:
        place = self._places.setdefault(stored, len(self._keys))
        span = slice(place, place + 1)  # It replaces an item, or appends one.
        self._keys[span], self._rows[span] = [stored], [row]
        for name, values in self._values.items():
            values[span] = [getattr(row, name, _MISSING)]

    def _differing(self, name: str) -> list[bytes]:
        try:  # Compare identities, because equal values can differ in their place or their type.
            return list(itertools.compress(self._keys, map(operator.is_not, map(operator.attrgetter(name), self._rows), self._values[name])))
        except AttributeError:  # The command has deleted a field.
            return self._keys.copy()

    def take_changed(self, kept: Kept) -> dict[bytes, None]:
        """Returns the keys whose rows may have changed since the last call."""
        changed, self.marked = self.marked, {}
        for name in self._values:
            changed.update(dict.fromkeys(self._differing(name)))
        watched: Collection[bytes] = changed
        self._loops += 1
        if self._loops % LOOPS_PER_SWEEP == 0:
            candidates = dict.fromkeys([*self._keys, *changed])
            self._forget()
            watched = [stored for stored in candidates if stored in kept and not _is_free(kept[stored])]
            if len(watched) > HELD_ROWS_MAX:
                self._on_many_held()
        for stored in watched:
            if stored in kept:
                self._watch(stored, kept[stored][0])
        return changed
