"""Undoes a command's changes outside the tables (design/python.md#atomic-commands).

It works in place, so ``self`` and every object inside it keep their identity.
"""

from __future__ import annotations

import collections
import dataclasses
import enum
import functools
import operator
import random
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple, Optional

from .._failures import text_of
from .._levels import LevelRules
from .._values._after_restore import rebuild_state
from .._values._objects import attributes_of, set_attribute, slots_of
from .._values._records import is_model
from .._values._schema import ProgramMismatch
from .._values._state import CLASSES, base_of
from .._values._types import SCALARS, Type
from ._derived_values import DerivedValues, names_used_after_restore, set_local
from ._emptied_locals import EmptiedLocals, Filled
from ._initial_locals import IMMUTABLES

_PRIVATE = "__pydantic_private__"


class _Step(NamedTuple):
    """How to list the contents of a value, and how to put them back."""

    contents_of: Callable[[Any], list[Any]]
    put_back: Callable[[Any, list[Any]], object]
    hashes_contents: bool = False


Saved = list[tuple[_Step, Any, list[Any]]]  # Each value with its contents. Those of a mapping are its keys, and then its values.


def _pairs(contents: list[Any]) -> Iterator[tuple[Any, Any]]:
    return zip(contents, contents[len(contents) // 2 :])


def _mapping(base: Any) -> _Step:
    def put_back(value: Any, contents: list[Any]) -> None:
        base.clear(value)
        for key, item in _pairs(contents):
            base.__setitem__(value, key, item)

    return _Step(lambda value: [*base.keys(value), *base.values(value)], put_back, hashes_contents=True)


def _collection(base: Any, fill: Callable[[Any, Any], None]) -> _Step:
    def put_back(value: Any, contents: list[Any]) -> None:
        base.clear(value)
        fill(value, contents)

    return _Step(lambda value: list(base.__iter__(value)), put_back, hashes_contents=base is set)


def _attributes(cls: type, local: frozenset[str]) -> _Step:
    slots = slots_of(cls)

    def all_attributes(value: Any) -> list[Any]:
        own = value.__dict__
        return [*own, *own.values()]

    def stored_attributes(value: Any) -> list[Any]:
        own = {name: item for name, item in attributes_of(value).items() if name not in local}
        return [*own, *own.values()]

    is_simple = cls.__dictoffset__ and not local and not slots
    contents_of = all_attributes if is_simple else stored_attributes

    def put_back(value: Any, contents: list[Any]) -> None:
        # Bypass the class, because a property or a validator would run code of the application.
        present, saved = dict(_pairs(contents_of(value))), dict(_pairs(contents))
        for name in present.keys() - saved.keys():
            if name in slots:
                object.__delattr__(value, name)
            else:
                del value.__dict__[name]
        for name, item in saved.items():
            if name not in slots:
                value.__dict__[name] = item
            elif name not in present or present[name] is not item:  # A RootModel's class hides two slots.
                set_attribute(value, name, item)

    return _Step(contents_of, put_back)


def _private_attributes(local: frozenset[str]) -> _Step:
    """A model of pydantic keeps its local attributes in one dict with the other private ones."""

    def contents_of(value: Any) -> list[Any]:
        own = {name: item for name, item in (getattr(value, _PRIVATE) or {}).items() if name not in local}
        return [*own, *own.values()]

    def put_back(value: Any, contents: list[Any]) -> None:
        kept = {name: item for name, item in (getattr(value, _PRIVATE) or {}).items() if name in local}
        set_attribute(value, _PRIVATE, {**dict(_pairs(contents)), **kept})

    return _Step(contents_of, put_back)


def _immutable(base: Any) -> _Step:
    return _Step(lambda value: list(base.__iter__(value)), lambda value, contents: None)


_CONTAINERS: dict[type, list[_Step]] = {
    dict: [_mapping(dict)],
    collections.OrderedDict: [_mapping(collections.OrderedDict)],
    collections.defaultdict: [
        _mapping(dict),
        _Step(lambda value: [value.default_factory], lambda value, contents: set_attribute(value, "default_factory", contents[0])),
    ],
    list: [_collection(list, list.extend)],
    collections.deque: [_collection(collections.deque, collections.deque.extend)],
    set: [_collection(set, set.update)],
    tuple: [_immutable(tuple)],
    frozenset: [_immutable(frozenset)],
    bytearray: [_Step(lambda value: [bytes(value)], lambda value, contents: bytearray.__init__(value, contents[0]))],
    random.Random: [_Step(lambda value: [*random.Random.getstate(value)], lambda value, contents: random.Random.setstate(value, tuple(contents)))],
}


class FieldUndo:
    """It follows the classes of the values and not the annotations, which Python does not enforce. It enters all that a
    snapshot can store."""

    def __init__(self, root: Type, guessed: set[str], empty: dict[str, Any], spares_fields: bool) -> None:
        """It tries to empty the local attributes in ``guessed``. ``empty`` has those that the constructor of the outermost
        object has left empty, with their values."""
        self._root, self._guessed, self._spares_fields = root, guessed, spares_fields
        self._local = {t.cls: t.local for t in root.walk() if t.kind in ("object", "BaseModel")}
        self._leaves = set(SCALARS)  # The classes whose values have nothing to undo.
        self._steps: dict[type, list[_Step]] = {}
        self._derived: dict[type, DerivedValues] = {}
        derived = DerivedValues(root.cls, root.local, guessed)
        named = {name: value for name, value in empty.items() if name in guessed and name not in derived.properties}
        self.emptied = EmptiedLocals({name: value for name, value in named.items() if name not in derived.refilled})
        # DerivedValues resets these only if they hold an int or a float.
        self._zeros = {name: value for name, value in named.items() if name in derived.refilled and type(value) in IMMUTABLES}

    def _has_attributes(self, cls: type) -> bool:
        if dataclasses.is_dataclass(cls) or is_model(cls) or issubclass(cls, (*self._local, *self._root.ordinary_classes)):
            return True
        extends_built_in = base_of(cls) is not None and cls not in CLASSES.values() and not issubclass(cls, enum.Enum)
        return extends_built_in and bool(cls.__dictoffset__ or slots_of(cls))

    def _steps_of(self, cls: type) -> list[_Step]:
        steps = next((list(_CONTAINERS[base]) for base in cls.__mro__ if base in _CONTAINERS), [])
        if self._has_attributes(cls):
            local = frozenset[str]().union(*(self._local.get(base, ()) for base in cls.__mro__))
            steps += [_attributes(cls, local | {_PRIVATE}), _private_attributes(local)] if local and is_model(cls) else [_attributes(cls, local)]
            if derived := DerivedValues(cls, local, self._guessed):
                self._derived[cls] = derived
        if not steps:
            self._leaves.add(cls)
        self._steps[cls] = steps
        return steps

    def save(self, state: Any) -> tuple[Saved, int]:
        """Lists the contents of each mutable value, and counts them. It does not look into ``local`` attributes."""
        saved: Saved = []
        leaves, seen, pending, count = self._leaves, set(), [state], 0
        for value in pending:
            if id(value) in seen:
                continue
            seen.add(id(value))
            for step in self._steps.get(type(value)) or self._steps_of(type(value)):
                contents = step.contents_of(value)
                saved.append((step, value, contents))
                count += len(contents)
                if not leaves.issuperset(map(type, contents)):
                    pending += [item for item in contents if type(item) not in leaves]
        return saved, count

    def undo(self, state: Any, saved: Saved, filled: Optional[Filled], clock: Callable[[], float]) -> float:
        """Puts back what has changed, and runs the methods that ``after_restore`` marks. Returns the time of those.
        ``filled`` is what ``emptied`` has found before the command, if it has any attribute."""
        # Dicts and sets come last, because they need the old hashes of their keys.
        for step, value, contents in sorted(saved, key=lambda each: each[0].hashes_contents):
            present = step.contents_of(value)
            if len(present) != len(contents) or any(map(operator.is_not, present, contents)):
                step.put_back(value, contents)
        started = clock()
        try:
            if filled is None:
                self._run_methods(state, saved)
            else:
                self.emptied.rebuild(state, filled, {id(value) for _, value, _ in saved}, lambda: self._run_methods(state, saved))
        except Exception as error:  # Later commands would use local attributes that are half built.
            raise ProgramMismatch(
                f"an after_restore method in {self._root.where} has failed after a command was undone: "
                f"make it assign new values to the attributes that it rebuilds ({type(error).__name__}: {text_of(error)})"
            ) from error
        return clock() - started

    def _run_methods(self, state: Any, saved: Saved) -> None:
        spared = {id(value) for _, value, _ in saved} if self._guessed and self._spares_fields else ()
        for _, value, _ in saved if self._derived else ():
            if (derived := self._derived.get(type(value))) is not None:
                derived.forget(value, spared)
        for name, zero in self._zeros.items():
            if type(value := getattr(state, name, None)) in IMMUTABLES and value:
                set_local(state, name, zero)
        rebuild_state(self._root, state)  # Even if nothing was put back: the command may have changed only a local attribute.


def prepare_undo(root: Type, empty: dict[str, Any], find_guessed: Callable[[Type], set[str]]) -> None:
    """Must precede ``field_undo``. ``empty`` is as for FieldUndo, and ``find_guessed`` returns the attributes that
    ``after_restore`` does not rebuild for certain."""

    @functools.cache
    def create(empties_all: bool) -> FieldUndo:
        return FieldUndo(root, (names_used_after_restore if empties_all else find_guessed)(root), empty, spares_fields=not empties_all)

    root.generated[FieldUndo] = create


def field_undo(root: Type, rules: LevelRules) -> FieldUndo:
    """Returns the undo of a class under some rules. Its replicas and its plain objects share it."""
    undo: FieldUndo = root.generated[FieldUndo](rules.empties_all_locals)
    return undo
