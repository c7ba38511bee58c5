"""Resets the inactive fields and attributes of the outermost object after each command (design/upgrades.md#inactive-fields)."""

from __future__ import annotations

import collections
import contextlib
import copy
import dataclasses
import functools
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, TypeVar

from .._table import RowField
from .._values._objects import RESOURCES, attributes_of, set_attribute
from .._values._state import Writer
from .._values._types import SCALARS, Type
from ._inactive import InactiveWrites, is_equal
from ._ordinary_classes import is_ordinary

T = TypeVar("T")

_UNSET = object()
_CONTAINERS = (dict, list, set, collections.deque, tuple)


def _is_container(value: Any) -> bool:
    """Reports whether a value holds data even if a snapshot could not store it, unlike a lock or a function."""
    return isinstance(value, _CONTAINERS) or dataclasses.is_dataclass(type(value)) or is_ordinary(type(value))


class _Initial(NamedTuple):
    """What an attribute holds before each command."""

    value: Any  # No command gets it, unless ``is_data`` is false.
    fingerprint: bytes
    is_data: bool  # A command may change it in place.
    shared: dict[int, Any]  # The objects inside it that a copy keeps, by id.


class OuterFields:
    """Takes the initial values from the state itself. A constructor may have effects, or give another value each time."""

    def __init__(self, root: Type, names: frozenset[str], writes: InactiveWrites) -> None:
        self._root, self._names, self._writes = root, names, writes
        self._initial: dict[str, _Initial] = {}
        self._given: dict[str, Any] = {}  # What the last reset has put into the state.

    def resetting(self, command: Callable[[Any, Any], T]) -> Callable[[Any, Any], T]:
        """Returns a function of a state and a call that leaves no trace of ``command`` in the inactive fields."""

        def run(state: Any, call: Any) -> T:
            self._record(state)
            try:
                return command(state, call)
            finally:
                self._reset(state)

        return run

    def _record(self, state: Any) -> None:
        """Also notices a restore, and what the program has assigned outside of commands."""
        own = attributes_of(state)
        changed = [name for name in self._names if name not in self._given or own.get(name, _UNSET) is not self._given[name]]
        if not changed:
            return
        active_values = [value for name, value in own.items() if name not in self._names]
        active = functools.cache(lambda: {id(item) for item in self._walk(active_values, set())})
        for name in changed:
            value = own.get(name, _UNSET)
            self._initial[name], self._given[name] = self._initial_of(value, active), value

    def _initial_of(self, value: Any, active: Callable[[], set[int]]) -> _Initial:
        """``active`` returns the ids of all objects in the active fields, which takes a walk of the state."""
        if value is _UNSET or isinstance(value, RowField):  # It keeps no write while it is inactive.
            return _Initial(value, b"", False, {})
        fingerprint = self._fingerprint(value)
        if type(value) not in SCALARS and (fingerprint or _is_container(value)):
            # An open file or a __getattr__ can make a copy raise anything. The command must not fail, because other programs run it.
            with contextlib.suppress(Exception):
                # Commands may write through a reference into an active field, so a copy must keep it.
                shared = {id(item): item for item in self._walk([value], active()) if id(item) in active() or self._is_never_copied(item)}
                return _Initial(copy.deepcopy(value, dict(shared)), fingerprint, True, shared)
        return _Initial(value, fingerprint, False, {})

    def _is_never_copied(self, item: Any) -> bool:
        """Finds the locks, the loggers, the tables, and the outermost object."""
        return isinstance(item, (*RESOURCES, RowField, self._root.cls))

    def _walk(self, values: list[Any], ends: set[int]) -> Iterator[Any]:
        """Yields the objects in ``values``, but does not look into those whose ids are in ``ends``."""
        seen, pending = set(), list(values)
        while pending:
            item = pending.pop()
            if type(item) in SCALARS or isinstance(item, type) or id(item) in seen:
                continue
            seen.add(id(item))
            yield item
            if id(item) in ends or self._is_never_copied(item):
                continue
            if isinstance(item, _CONTAINERS):
                pending += item.values() if isinstance(item, dict) else item
            pending += [item.__self__] if callable(item) and hasattr(item, "__self__") else attributes_of(item).values()

    def _fingerprint(self, value: Any) -> bytes:
        return Writer(self._root, {}).fingerprint(value)

    def _reset(self, state: Any) -> None:
        own = attributes_of(state)
        for name, initial in self._initial.items():
            value = own.get(name, _UNSET)
            if value is initial.value and not initial.is_data:
                continue
            if not self._writes.is_discarded(where := f"{self._root.where}.{name}") and self._has_other_data(value, initial):
                self._writes.add_discarded(where)
            if initial.value is _UNSET:
                object.__delattr__(state, name)
                continue
            # Replace even an unchanged container, because the command may have put it into an active field.
            self._given[name] = copy.deepcopy(initial.value, dict(initial.shared)) if initial.is_data else initial.value
            set_attribute(state, name, self._given[name])

    def _has_other_data(self, value: Any, initial: _Initial) -> bool:
        if value is _UNSET or is_equal(value, initial.value):
            return False
        fingerprint = self._fingerprint(value)
        return fingerprint != initial.fingerprint or (not fingerprint and _is_container(value))
