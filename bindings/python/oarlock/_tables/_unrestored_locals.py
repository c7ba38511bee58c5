"""Warns of a local attribute that ``after_restore`` fills, but that an undo cannot empty
(design/python-transactions.md#local-attributes). It only reads, so replicas may check different commands."""

from __future__ import annotations

import math
import types
from collections.abc import Container, Iterable
from typing import Any, NamedTuple

from .._failures import is_ours
from .._values._objects import RESOURCES, attributes_of
from .._warnings import show_warning
from ._initial_locals import CONTAINERS, IMMUTABLES, local_value

VALUES_MAX = 2000  # The outlines of one moment end after so many values.
CREDIT = 20_000  # The commands after a start, and after each of the first undos, may outline so many values.
REFILLS = 20
COMMAND_COST = 20
DEPTH_MAX = 20

_OPAQUE = (type, types.ModuleType, types.FunctionType, types.MethodType, *RESOURCES)


class _TooLarge(Exception):
    pass


class _Outliner:
    """Makes copies that ``==`` compares without the application's code, and regardless of the order of dicts and sets."""

    def __init__(self, stored: Container[int]) -> None:
        self._stored, self.count = stored, 0

    def of(self, value: Any, depth: int = 0) -> Any:
        cls, self.count = type(value), self.count + 1
        if self.count > VALUES_MAX or depth > DEPTH_MAX:
            raise _TooLarge
        if cls is float:  # A sum depends on the order of its terms.
            return "nan" if math.isnan(value) else round(float(f"{value:.6g}"), 9)
        if value is None or cls is bool or (cls in IMMUTABLES and cls not in (tuple, frozenset)):
            return value
        if id(value) in self._stored:
            return "stored", id(value)
        if isinstance(value, (*CONTAINERS, tuple, frozenset)):
            return self._container(value, depth + 1)
        if isinstance(value, _OPAQUE) or is_ours(cls.__module__):
            return cls
        return cls, self._container(attributes_of(value), depth + 1)

    def _container(self, value: Any, depth: int) -> Any:
        if len(value) > VALUES_MAX:
            raise _TooLarge
        if isinstance(value, dict):
            return frozenset([(self.of(key, depth), self.of(item, depth)) for key, item in list(dict.items(value))])
        items = [self.of(item, depth) for item in list(value)]
        return frozenset(items) if isinstance(value, (set, frozenset)) else tuple(items)


class _Seen(NamedTuple):
    """A local attribute at one moment."""

    value: Any
    size: int
    outline: Any  # It is the size alone if the value is too large.
    is_complete: bool


class Watched(NamedTuple):
    """A local attribute of one object."""

    owner: Any
    name: str
    is_named: bool  # A method with ``after_restore`` names it.


Moment = list[tuple[Watched, _Seen]]


class UnrestoredLocals:
    """Compares attributes before a command, after its failure, and after the rebuild."""

    def __init__(self) -> None:
        self.credit, self._refills = CREDIT, REFILLS
        self._warned: set[tuple[type, str]] = set()

    def look(self, attributes: Iterable[Watched], stored: Container[int]) -> Moment:
        """``stored`` has the ids of the values in the fields."""
        outliner = _Outliner(stored)
        found: Moment = []
        for watched in attributes:
            if len(found) >= VALUES_MAX:
                break
            value, size = None, 0
            try:
                value = local_value(watched.owner, watched.name)
                size = len(value) if isinstance(value, CONTAINERS) else 0
                found.append((watched, _Seen(value, size, outliner.of(value), True)))
            except Exception:  # Besides _TooLarge, the application's containers can raise anything. No command may fail for that.
                found.append((watched, _Seen(value, size, size, False)))
        self.credit -= COMMAND_COST + outliner.count
        return found

    def after_undo(self) -> None:
        """Watches the next commands, because a command that has failed once may fail again."""
        if self._refills:
            self.credit, self._refills = CREDIT, self._refills - 1

    def compare(self, before: Moment, failed: Moment, rebuilt: Moment) -> None:
        """Takes three results of ``look`` for the same attributes."""
        for (watched, first), (_, second), (_, third) in zip(before, failed, rebuilt):
            key = type(watched.owner), watched.name
            if key not in self._warned and _is_filled_again(watched, first, second, third):
                self._warned.add(key)
                show_warning(
                    f"the local {key[0].__name__}.{watched.name} is not as before a command that was undone, because the undo cannot empty it "
                    "before a method with after_restore fills it: assign it a new value at the beginning of that method"
                )


def _is_filled_again(watched: Watched, before: _Seen, failed: _Seen, rebuilt: _Seen) -> bool:
    def differs(other: _Seen) -> bool:
        return bool(other.outline != rebuilt.outline) if other.is_complete and rebuilt.is_complete else other.size != rebuilt.size

    if not differs(before):
        return False
    if type(rebuilt.value) in IMMUTABLES:
        return differs(failed)
    was_reset = rebuilt.value is not failed.value or rebuilt.size < failed.size
    # Filling by key changes nothing, but keeps the entries of the failed command.
    return not was_reset and (differs(failed) or watched.is_named)
