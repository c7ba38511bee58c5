"""Keeps what no snapshot holds, when a state is reloaded for level 3 (design/upgrades.md#the-reload-at-level-3)."""

from __future__ import annotations

import collections
import dataclasses
import functools
import gc
import random
import sys
import types
import weakref
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from .._levels import LevelRules
from .._tables._derived_values import names_used_after_restore, set_local
from .._tables._rows import Rows
from .._values._after_restore import stored_in
from .._values._objects import RESOURCES, attributes_of, set_attribute
from .._values._state import Unstorable, Writer
from .._values._types import SCALARS, Type

_MUTABLE = (list, dict, set, collections.deque, bytearray, random.Random)
_FUNCTIONS = (types.FunctionType, types.MethodType, types.BuiltinFunctionType)
_OPAQUE = (type, types.ModuleType, Rows, *RESOURCES)


class _Search:
    """Finds out whether values refer to one of some objects. It does not look into the ``ends``. Both are given by id."""

    def __init__(self, targets: Container[int], ends: Iterable[int]) -> None:
        self._targets, self._harmless = targets, set(ends)
        self._reaching: set[int] = set()

    def is_reached_by(self, value: Any) -> bool:
        pending, seen = [value], set()
        while pending:
            item = pending.pop()
            if id(item) in self._targets or id(item) in self._reaching or any(id(bound) in self._targets for bound in _bound_to(item)):
                self._reaching.add(id(value))
                return True
            if id(item) not in seen and id(item) not in self._harmless and _may_hold_data(type(item)):
                seen.add(id(item))
                pending += gc.get_referents(item)
        self._harmless |= seen
        return False


def _may_hold_data(cls: type) -> bool:
    """A function may lead to the whole program, which refers to the state without being derived from it."""
    return cls not in SCALARS and not issubclass(cls, (*_OPAQUE, *_FUNCTIONS))


def _bound_to(value: Any) -> list[Any]:
    """Returns the objects on which a function works."""
    if type(value) is types.FunctionType:
        return [*gc.get_referents(*value.__closure__ or ()), *(value.__defaults__ or ())]
    return [value.__self__] if type(value) in _FUNCTIONS else []


def _own_values(instance: Any) -> dict[str, Any]:
    return {**attributes_of(instance), **(getattr(instance, "__pydantic_private__", None) or {})}


class Reload:
    """One reload of the state ``old``. ``root`` is its type, and ``unstored`` names the attributes that the snapshot has
    left out although they are not local. A search for references to the state does not look into ``replica``."""

    def __init__(self, root: Type, rules: LevelRules, old: Any, unstored: set[str], replica: object) -> None:
        self._root, self._rules, self._old, self._unstored, self._replica = root, rules, old, unstored, replica
        self._declared = {t.cls: t for t in root.walk() if t.has_fields}
        self._rebuilt = names_used_after_restore(root)
        self._checker = Writer(root, {}, rules)

    def run(self, read: Callable[[], Any], initial: Any) -> Any:
        """Returns the state that ``read`` restores, with the attributes of the old one that are still valid. ``initial`` is
        a new state. After an exception the old state is unchanged."""
        new, unshared = read(), object()
        kept = self._keep_attributes(new, initial, None)
        # The program may refer to the outermost object. So keep that, unless something depends on the new one's identity.
        if sys.getrefcount(new) > sys.getrefcount(unshared) or weakref.getweakrefcount(new) or hasattr(new, "__del__"):
            outermost = _Search({id(self._old)}, [id(self._replica)])
            if any(map(outermost.is_reached_by, kept)):
                self._keep_attributes(new := read(), initial, outermost)
            return new
        for name, value in attributes_of(new).items():
            set_attribute(self._old, name, value)
        for name in attributes_of(self._old).keys() - attributes_of(new).keys():
            object.__delattr__(self._old, name)
        return self._old

    def _keep_attributes(self, new: Any, initial: Any, outermost: _Search | None) -> list[Any]:
        """Gives a new state the old values that are still valid, and returns them. ``outermost`` finds further invalid ones."""
        kept = []
        for t, before, after, first in self._objects(new, initial):
            for name, value in _own_values(before).items():
                is_left_out = name in t.local or self._is_unstored(t, name, value)
                if is_left_out and self._is_valid(t, name, value, after, first) and not (outermost and outermost.is_reached_by(value)):
                    set_local(after, name, value)
                    kept.append(value)
        return kept

    def _is_unstored(self, t: Type, name: str, value: Any) -> bool:
        return name in self._unstored and name not in t.keys and not self._is_data(value)

    def _is_data(self, value: Any) -> bool:
        return type(value) in SCALARS or bool(self._checker.fingerprint(value))

    def _is_valid(self, t: Type, name: str, value: Any, after: Any, first: Any) -> bool:
        """Reports whether the old value of an attribute is better than the one that the restore has given to ``after``."""
        if type(value) not in SCALARS and self._inner_objects.is_reached_by(value):
            if name not in t.local:  # It may hold data that no constructor rebuilds.
                raise Unstorable(f"{t.where}.{name} refers to other objects of the state, but a snapshot cannot store it")
            return False
        if not self._is_data(value):  # It is a callback or a resource.
            return True
        # Data that the restore has derived from the fields must come from the new fields.
        if name in self._rebuilt or first is None:
            return False
        rebuilt, constructed = (Writer(self._root, {}, self._rules).fingerprint(_own_values(each).get(name)) for each in (after, first))
        return rebuilt == constructed

    @functools.cached_property
    def _inner_objects(self) -> _Search:
        """Searches for the objects that the reload replaces."""
        seen, pending = {id(self._old): self._old}, [self._old]
        while pending:
            for item in stored_in(pending.pop(), self._declared):
                if type(item) not in SCALARS and id(item) not in seen:
                    seen[id(item)] = item
                    pending.append(item)
        del seen[id(self._old)]
        kinds = (*_MUTABLE, *self._declared)
        replaced = {key for key, item in seen.items() if isinstance(item, kinds) or dataclasses.is_dataclass(type(item))}
        return _Search(replaced, [id(self._old), id(self._replica)])

    def _objects(self, new: Any, initial: Any) -> Iterator[tuple[Type, Any, Any, Any]]:
        """Yields the type of each old object, that object, its copy, and the object at its place in the initial state or None."""
        goes_inside = bool(self._unstored) or any(t.local for t in self._declared.values() if t.cls is not self._root.cls)
        pending, seen = [(self._old, new, initial)], set()
        while pending:
            before, after, first = pending.pop()
            if type(before) in SCALARS or type(before) is not type(after) or id(before) in seen:
                continue
            seen.add(id(before))
            t = next((self._declared[base] for base in type(before).__mro__ if base in self._declared), None)
            if t is not None:
                first = first if type(first) is type(before) else None
                yield t, before, after, first
            if not goes_inside:
                return
            if isinstance(before, (dict, list, tuple, collections.deque)):
                items = (each.values() if isinstance(each, dict) else each for each in (before, after))
                pending += [(old, copy, None) for old, copy in zip(*items)]  # noqa: B905 (Python 3.9 lacks strict)
            elif t is not None:
                copies, firsts = _own_values(after), {} if first is None else _own_values(first)
                pending += [(old, copies.get(name), firsts.get(name)) for name, old in _own_values(before).items() if name not in t.local]
