"""Finds the rows whose indexed fields a command may have changed in place (design/python.md#a-commands-own-changes)."""

from __future__ import annotations

import itertools
import operator
import types
import weakref
from collections.abc import Collection, Iterable
from sys import getrefcount
from typing import Any, Optional

from .._values._types import Type
from ._assignments import listen, stop_listening

KeptRow = tuple[Any, bytes]  # A command's object, with its present record. Holding this adds no reference to the object.
Kept = dict[bytes, KeptRow]

LOOPS_PER_SWEEP = 64  # Finding the free rows costs as much as several comparisons.
COMPARED_ROWS_MAX = 200  # If a sweep finds more rows that are not free, noticing their assignments costs less.

_MISSING = object()
_get = object.__getattribute__  # It bypasses the hooks of _assignments.


def _references_of_a_free_row() -> tuple[int, int]:
    kept: KeptRow = types.SimpleNamespace(), b""
    return getrefcount(kept[0]), getrefcount(_get(kept[0], "__dict__"))


FREE, _FREE_DICT = _references_of_a_free_row()  # Python does not promise these numbers.


def _has_free_dict(row: Any) -> bool:
    return not type(row).__dictoffset__ or getrefcount(_get(row, "__dict__")) <= _FREE_DICT


def _is_free(kept: KeptRow) -> bool:
    """Reports whether a command can reach a row's fields only by asking the table for it."""
    return getrefcount(kept[0]) <= FREE and not weakref.getweakrefcount(kept[0]) and _has_free_dict(kept[0])


class UsedRows:
    """It may report a row that has not changed, so no result depends on a count of references. It changes the class of the
    rows only if ``will_close`` promises a call of ``close``."""

    def __init__(self, row: Type, names: Iterable[str], keys: Iterable[bytes], will_close: bool) -> None:
        self._row = row
        self.marked = dict.fromkeys(keys)  # The table has handed out, stored or deleted these since the last loop.
        self.names = frozenset(names)
        self._loops = 0
        self._listens: Optional[bool] = None if will_close else False  # It is None until the command holds many rows.
        self._noticed: dict[int, dict[bytes, None]] = {}  # The keys of the held rows that need no comparison, by their ids.
        self._forget()

    def close(self) -> None:
        if self._listens:
            stop_listening(self._row, self._before_change)

    def _before_change(self, row: Any) -> None:
        self.marked.update(self._noticed.pop(id(row), ()))

    def _to_compare(self, held: list[bytes], kept: Kept) -> list[bytes]:
        """Returns those of the held rows whose changes nothing else would show."""
        cls = self._row.cls
        if issubclass(cls, tuple):
            return [stored for stored in held if type(kept[stored][0]) is not cls]
        if self._listens is None and len(held) > COMPARED_ROWS_MAX:
            self._listens = listen(self._row, self.names, self._before_change)
        if not self._listens:
            return held
        compared = []
        for stored in held:
            if type(row := kept[stored][0]) is cls and _has_free_dict(row):
                self._noticed.setdefault(id(row), {})[stored] = None
            else:
                compared.append(stored)
        return compared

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
            watched = self._to_compare([stored for stored in candidates if stored in kept and not _is_free(kept[stored])], kept)
        for stored in watched:
            if stored in kept:
                self._watch(stored, kept[stored][0])
        return changed
