"""Notices the assignments to the objects of one class, while a command holds many of them
(design/python.md#a-commands-own-changes)."""

from __future__ import annotations

import inspect
import types
from collections.abc import Callable, Iterable
from typing import Any

from .._locks import changing_classes
from .._values._objects import SlotWrapper
from .._values._types import Type

Listener = Callable[[Any], None]  # It gets an object whose fields may be about to change.

_ABSENT: Any = object()
_get = object.__getattribute__


class _Field:
    """Takes the place of a field's default in its class. Even ``object.__setattr__`` calls it."""

    def __init__(self, name: str, replaced: Any, notify: Listener) -> None:
        self._name, self._replaced, self._notify = name, replaced, notify

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        value = self._replaced if instance is None else _get(instance, "__dict__").get(self._name, self._replaced)
        if value is _ABSENT:
            raise self._missing(owner if instance is None else type(instance))
        return value

    def __set__(self, instance: Any, value: Any) -> None:
        self._notify(instance)
        _get(instance, "__dict__")[self._name] = value

    def __delete__(self, instance: Any) -> None:
        self._notify(instance)
        if _get(instance, "__dict__").pop(self._name, _ABSENT) is _ABSENT:
            raise self._missing(type(instance))

    def _missing(self, cls: type) -> AttributeError:
        return AttributeError(f"{cls.__name__!r} object has no attribute {self._name!r}")


class _Slot(SlotWrapper):
    """Like _Field, for a slot."""

    def __init__(self, slot: Any, notify: Listener) -> None:
        self._slot, self._notify = slot, notify

    def __get__(self, instance: Any, owner: Any = None) -> Any:
        return self._slot.__get__(instance, owner)

    def __set__(self, instance: Any, value: Any) -> None:
        self._notify(instance)
        self._slot.__set__(instance, value)

    def __delete__(self, instance: Any) -> None:
        self._notify(instance)
        self._slot.__delete__(instance)


class _Hooks:
    """The changes to one class. The replicas of a process share them."""

    def __init__(self, row: Type) -> None:
        self.listeners: tuple[Listener, ...] = ()
        self._cls = cls = row.cls
        self._replaced: dict[str, Any] = {}
        own_setter = vars(cls).get("__setattr__")

        def get(instance: Any, name: str) -> Any:
            if name == "__dict__":  # pydantic writes there, and so does vars(row).update().
                self._notify(instance)
            return super(cls, instance).__getattribute__(name)

        def assign(instance: Any, name: str, value: Any) -> None:
            self._notify(instance)  # The name may be __dict__.
            if own_setter is None:
                super(cls, instance).__setattr__(name, value)
            else:
                own_setter(instance, name, value)

        if not row.is_frozen:  # A frozen class of attrs is recognized by this method.
            self._replace("__setattr__", assign)
        self._replace("__getattribute__", get)

    def _notify(self, instance: Any) -> None:
        for listener in self.listeners:
            listener(instance)

    def _replace(self, name: str, member: Any) -> None:
        self._replaced[name] = vars(self._cls).get(name, _ABSENT)
        type.__setattr__(self._cls, name, member)

    def cover(self, name: str) -> None:
        if name not in self._replaced:
            member = inspect.getattr_static(self._cls, name, _ABSENT)
            self._replace(name, _Slot(member, self._notify) if _is_slot(member) else _Field(name, member, self._notify))

    def remove(self) -> None:
        for name, member in self._replaced.items():
            if member is _ABSENT:
                type.__delattr__(self._cls, name)
            else:
                type.__setattr__(self._cls, name, member)


_hooks: dict[type, _Hooks] = {}


def _is_slot(member: Any) -> bool:
    return isinstance(member, (types.MemberDescriptorType, SlotWrapper))


def _only_stores(cls: type, name: str) -> bool:
    """A descriptor of the application may take the field's value from anywhere."""
    member = inspect.getattr_static(cls, name, None)
    if isinstance(member, _Field):  # That of a base class goes away when another command ends.
        return name in vars(cls)
    return _is_slot(member) or not hasattr(type(member), "__get__")


def listen(row: Type, names: Iterable[str], listener: Listener) -> bool:
    """Reports whether the listener will notice each change of these fields. If so, call ``stop_listening`` later."""
    cls = row.cls
    with changing_classes:
        reads_as_usual = cls in _hooks or cls.__getattribute__ is _get
        if not reads_as_usual or not all(_only_stores(cls, name) for name in names):
            return False
        if cls not in _hooks:
            _hooks[cls] = _Hooks(row)
        _hooks[cls].listeners += (listener,)
        for name in names:
            _hooks[cls].cover(name)
        return True


def stop_listening(row: Type, listener: Listener) -> None:
    """After the last listener, the class is as it was."""
    with changing_classes:
        hooks = _hooks[row.cls]
        hooks.listeners = tuple(other for other in hooks.listeners if other != listener)
        if not hooks.listeners:
            _hooks.pop(row.cls).remove()
