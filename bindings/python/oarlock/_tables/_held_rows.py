"""Finds a row whose object is also kept elsewhere, where it becomes a copy (design/python.md#held-rows)."""

from __future__ import annotations

import collections
import functools
import gc
import itertools
import logging
import types
from collections.abc import Callable, Iterable, Iterator
from sys import getrefcount
from typing import Any

from .._running import running
from .._values._objects import attributes_of
from .._values._types import SCALARS, Type
from ._rows import Rows
from ._used_rows import FREE, Kept, KeptRow

OBJECTS_MAX = 100_000  # The search of one attribute ends after so many objects.
ROWS_MAX = 1000  # So many rows of a table may stay in memory until the next command, in case one contains another row.

_SEQUENCES = (tuple, list, collections.deque)
_MUTABLE = (list, dict, collections.OrderedDict, collections.Counter, collections.deque, bytearray)

# A search enters none of these. They lead out of the state, or only record what has happened.
_OPAQUE = (
    type, types.ModuleType, types.FunctionType, types.FrameType, types.TracebackType, BaseException, logging.Filterer, logging.LogRecord, Rows,
)  # fmt: skip

_CACHE = type(functools.lru_cache(len))

_Suspects = dict[int, tuple[Rows, KeptRow]]  # The keys are the ids of the rows.


class _RowClasses:
    """The classes in the rows of one table."""

    def __init__(self, row: Type) -> None:
        classes = [t for t in row.walk() if t.has_fields]
        self._fields = {t.cls: t.keys for t in classes}
        self._mutable = {*_MUTABLE, *(t.cls for t in classes if t.fields and not t.is_frozen)}

    def parts(self, row: Any) -> Iterator[Any]:
        """Yields the stored values in a row, but no scalar and nothing from a cached property."""
        pending, seen = [row], {id(row)}  # A row that the table has refused may contain itself.
        while pending:
            for part in self._inside(pending.pop()):
                if type(part) not in SCALARS and id(part) not in seen:
                    seen.add(id(part))
                    pending.append(part)
                    yield part

    def _inside(self, value: Any) -> Iterable[Any]:
        cls = type(value)
        if cls in self._fields and not issubclass(cls, tuple):
            return map(attributes_of(value).get, self._fields[cls])
        if issubclass(cls, dict):
            return list(dict.values(value))
        return next((list(base.__iter__(value)) for base in _SEQUENCES if issubclass(cls, base)), ())

    def can_change(self, row: Any) -> bool:
        """Reports whether a program could tell a shared row from a copy."""
        if type(row) in self._mutable:
            return True
        return type(row) not in SCALARS and not self._mutable.isdisjoint(map(type, self.parts(row)))


class HeldRows:
    """A count of references only raises a suspicion, because garbage, a traceback or a log record may hold a row.
    The proof is a path to the row from the state, or from another row. ``warn`` gets a text and its topic.

    Collecting the garbage instead would pause for the whole heap. A shared part of a row gives no warning: a copy is usually meant.
    """

    def __init__(self, tables: Iterable[Rows], warn: Callable[[str, str], None]) -> None:
        self._warn = warn
        self._classes = {rows: _RowClasses(rows.declared.row) for rows in tables}
        self._reported: set[Rows] = set()
        self.suspects: _Suspects = {}  # The rows that had other references when their command ended.
        self._released: list[Kept] = []  # That command's rows, while there are suspects.
        self.credit = OBJECTS_MAX  # A search pays one for each object, and each command earns one.

    def shared_rows(self, suspects: list[tuple[Rows, KeptRow]]) -> Iterator[tuple[str, str]]:
        """Yields a table's name and a cause for each object that can change and is under several keys. Such an object is
        always a suspect, so all replicas find the same."""
        holders: dict[int, list[Rows]] = {}
        for rows, (row, _) in suspects:
            holders.setdefault(id(row), []).append(rows)
        for rows, (row, _) in suspects:
            if len(tables := holders.pop(id(row), [])) > 1 and self._classes[rows].can_change(row):
                names = sorted({each.declared.where for each in tables})
                places = " and ".join(names) if names[1:] else f"two keys of {names[0]}"
                # These texts are part of replicated results: do not reword them.
                cure = "store a copy, or use rows that cannot change, such as a dataclass with frozen=True that has no list or dict"
                if running.keeps_old_texts:
                    cure = "keep the row in one place and its key in the other, or store a copy"
                yield names[0], f"{places} were given the same {type(row).__name__}, which a Table cannot share: {cure}"

    def after_command(self, suspects: list[tuple[Rows, KeptRow]], released: list[Kept]) -> None:
        """``released`` has the command's objects, for each table in turn. Its arguments and its exception still exist."""
        for suspect in suspects:
            rows, (row, _) = suspect
            if rows not in self._reported and self._classes[rows].can_change(row):
                self.suspects.setdefault(id(row), suspect)
        if self.suspects:
            for index, kept in enumerate(released):
                if len(kept) > ROWS_MAX:
                    released[index] = dict(itertools.islice(kept.items(), ROWS_MAX))
            self._released = released

    def before_command(self, state: Any) -> None:
        """Settles the suspects of the previous command."""
        suspects, released = self.suspects, self._released
        self.suspects, self._released = {}, []
        for rows, kept in suspects.values():
            if getrefcount(kept[0]) > FREE and rows not in self._reported:
                self._search(state, suspects, released)
                return

    def _search(self, state: Any, suspects: _Suspects, released: list[Kept]) -> None:
        if self.credit <= 0:
            return
        self.credit = min(self.credit, OBJECTS_MAX)
        for holder, objects in itertools.chain(_objects_in(state), self._parts_of(released)):
            self.credit -= len(objects)
            for found in suspects.keys() & map(id, objects):
                if (rows := suspects[found][0]) not in self._reported:
                    self._report(rows, f"{holder} keeps a row of {rows.declared.where}")

    def _parts_of(self, released: list[Kept]) -> Iterator[tuple[str, list[Any]]]:
        for rows, kept in zip(self._classes, released):
            for row, _ in kept.values():
                self.credit -= 1
                yield f"a row of {rows.declared.where}", list(self._classes[rows].parts(row))

    def _report(self, rows: Rows, fact: str) -> None:
        self._reported.add(rows)
        self._warn(
            f"{fact}, but a Table shares nothing after the command, so a later change reaches only one of the copies: "
            "keep the row in one place and its key in the other, or copy it yourself",
            f"a held row of {rows.declared.where}",
        )


def _objects_in(state: Any) -> Iterator[tuple[str, list[Any]]]:
    """Yields what the attributes of a state and the caches of its methods refer to, in batches, each with its holder's name.
    It follows references as the garbage collector does, so it runs no code of the application."""
    kind, seen = type(state), {id(state)}
    holders = {f"{kind.__name__}.{name}": value for name, value in attributes_of(state).copy().items()}
    for base in kind.__mro__:
        holders.update({f"the cache of {base.__name__}.{name}": member for name, member in vars(base).copy().items() if type(member) is _CACHE})
    for holder, value in holders.items():
        level, visited = [value], 0
        while level:
            yield holder, level
            visited += len(level)
            if visited > OBJECTS_MAX:
                break
            entered = {id(each): each for each in level if id(each) not in seen and not issubclass(type(each), _OPAQUE)}
            seen.update(entered)
            level = gc.get_referents(*entered.values())
