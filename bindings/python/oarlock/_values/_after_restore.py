"""Runs the methods that rebuild local attributes (design/python.md#common-mistakes)."""

from __future__ import annotations

import collections
import dataclasses
import inspect
from collections.abc import Callable, Iterable
from types import FunctionType
from typing import Any, TypeVar

from ._objects import attributes_of
from ._types import SCALARS, Type

F = TypeVar("F", bound=Callable[[Any], object])

_MARK = "__oarlock_after_restore__"


def after_restore(method: F) -> F:
    """Marks a method that sets the ``local`` attributes of its object, in a ``replicated`` class or any class inside one::

        @oarlock.after_restore
        def _build_index(self) -> None:
            self.by_name = {user.name: user for user in self.users}

    It runs whenever oarlock has rebuilt the object from a snapshot, an argument or a result. Call it from the constructor
    too. It must assign new values, and not add to the old ones, or the class is refused. It must not change the
    state. If it raises an exception, the restore or the call fails. In an atomic class, it also runs after each command that
    was undone, so it must not start a thread or open a connection.
    """
    if not inspect.isfunction(method) or inspect.iscoroutinefunction(method) or method.__code__.co_argcount > 1:
        raise TypeError(f"after_restore cannot mark {method!r}: use a method that takes only self, and is not async")
    vars(method)[_MARK] = True
    return method


def is_marked(member: Any) -> bool:
    """Reports whether a member of a class is a method with ``after_restore``."""
    return type(member) is FunctionType and _MARK in vars(member)


def marked_names(cls: type) -> list[str]:
    """Returns the methods of a class that ``after_restore`` marks, those of its bases first."""
    members = (item for base in reversed(cls.__mro__) for item in vars(base).copy().items())  # Another replica's query may change the class.
    return list(dict.fromkeys(name for name, member in members if is_marked(member)))


def rebuilt(instance: Any, names: list[str]) -> Any:
    """Runs the ``marked_names`` of an instance, and returns it."""
    for name in names:
        getattr(instance, name)()
    return instance


def _has_marks(cls: type) -> bool:
    return bool(marked_names(cls)) or any(map(_has_marks, type.__subclasses__(cls)))


def rebuild_state(root: Type, state: Any) -> None:
    """Runs the marked methods in a complete state, those of inner objects first."""
    if not any(map(_has_marks, root.inner_classes)):
        rebuilt(state, marked_names(root.cls))
        return
    declared = {t.cls: t for t in root.walk() if t.has_fields}
    names: dict[type, list[str]] = {}
    seen = {id(state): state}  # It holds the values, so that their ids are not reused.
    path = [(state, iter(stored_in(state, declared)))]
    while path:
        for item in path[-1][1]:
            if type(item) not in SCALARS and id(item) not in seen:
                seen[id(item)] = item
                path.append((item, iter(stored_in(item, declared))))
                break
        else:
            value, _ = path.pop()
            if type(value) not in names:
                names[type(value)] = marked_names(type(value))
            rebuilt(value, names[type(value)])


def stored_in(value: Any, declared: dict[type, Type]) -> Iterable[Any]:
    """Returns the values directly inside one, without its local attributes."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, (list, tuple, set, frozenset, collections.deque)):
        return value
    t = declared.get(type(value)) or next((declared[base] for base in type(value).__mro__ if base in declared), None)
    if t is None:
        return attributes_of(value).values() if dataclasses.is_dataclass(type(value)) else ()
    if t.record is not None:
        return t.record.values(value, t.keys).values()
    return [item for name, item in attributes_of(value).items() if name not in t.local]
