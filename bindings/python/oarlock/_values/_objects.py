"""Reads and sets the attributes of dataclass instances without the interference of their own code."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import inspect
import logging
import pathlib
import re
import threading
import types
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator
from typing import Any, Optional

from ._attrs import caches_of, is_cache
from ._records import MODEL_SLOTS, is_model
from ._types import SCALARS, Type

set_attribute = object.__setattr__  # It also works for frozen dataclasses.

# An attribute of these classes holds no data, so it needs no mark as local.
RESOURCES = (
    logging.Logger, logging.LoggerAdapter, type(threading.Lock()), type(threading.RLock()), threading.Condition, threading.Semaphore,
)  # fmt: skip


class SlotWrapper:
    """The base of a descriptor that stands in for a slot."""


@functools.lru_cache(maxsize=1024)
def slots_of(cls: type) -> tuple[str, ...]:
    """Returns the names of the slots of a class and its bases."""
    own = (base for base in cls.__mro__ if "__slots__" in vars(base))
    return tuple(name for base in own for name, value in vars(base).items() if isinstance(value, (types.MemberDescriptorType, SlotWrapper)))


def attributes_of(instance: Any) -> dict[str, Any]:
    """Returns what an instance holds itself, in its ``__dict__`` or in slots. Do not change the result."""
    own: dict[str, Any] = getattr(instance, "__dict__", {})
    if "__orig_class__" in own:  # Python records the parameters of a call such as Jobs[int](). They are not state.
        own = {name: value for name, value in own.items() if name != "__orig_class__"}
    slots = slots_of(instance.__class__)
    if not slots:
        return own
    if caches_of(instance.__class__):
        slots = tuple(name for name in slots if not is_cache(instance.__class__, name) or _is_filled(instance, name))
    return {**own, **{name: getattr(instance, name) for name in slots if hasattr(instance, name)}}


def _is_filled(instance: Any, slot: str) -> bool:
    """Unlike ``hasattr``, it does not compute a cached property."""
    try:
        object.__getattribute__(instance, slot)
    except AttributeError:
        return False
    return True


@functools.lru_cache(maxsize=1024)
def _special_names(cls: type) -> Optional[frozenset[str]]:
    """For a dataclass that keeps all its data in ``__dict__``, returns the names that are not simply entries there."""
    if not dataclasses.is_dataclass(cls) or slots_of(cls) or not cls.__dictoffset__:
        return None
    if issubclass(cls, (list, tuple, set, deque, dict)) or cls.__getattribute__ is not object.__getattribute__:
        return None
    members = (item for base in cls.__mro__ for item in vars(base).items())
    return frozenset(["__orig_class__", *(name for name, member in members if inspect.isdatadescriptor(member))])


def set_attributes(instance: Any, values: dict[str, Any]) -> None:
    """Has the effect of ``set_attribute`` for each value."""
    if (special := _special_names(instance.__class__)) and values.keys().isdisjoint(special):
        instance.__dict__.update(values)
    else:
        for name, item in values.items():
            set_attribute(instance, name, item)


def settings_of(instance: Any) -> dict[str, Any]:
    """Returns the attributes that a snapshot cannot store, but that only an assignment can change."""
    return {name: value for name, value in attributes_of(instance).items() if isinstance(value, (re.Pattern, pathlib.PurePath, datetime.tzinfo))}


def patterns_of(instance: Any) -> set[str]:
    """Returns the attributes that hold a compiled pattern. Like code, such a setting is the same on every server."""
    return {name for name, value in attributes_of(instance).items() if type(value) is re.Pattern}


def defaultdicts_in(t: Type, instance: Any, attributes: bool) -> Iterator[defaultdict[Any, Any]]:
    """Yields the defaultdicts in fields and perhaps in attributes, also those of nested objects. It does not look
    into containers, because every query would then take as long as the state is large."""
    for name in attributes_of(instance).keys() - t.local if attributes and t.record is None else (field.name for field in t.fields):
        if isinstance(value := getattr(instance, name, None), defaultdict):
            yield value
    for field in t.fields:
        if field.type.kind == "object":
            yield from defaultdicts_in(field.type, getattr(instance, field.name, None), attributes)
        elif field.type.variants or field.type.record is not None:
            value = getattr(instance, field.name, None)
            for inner in field.type.by_name.values() or [field.type]:
                if inner.has_fields and type(value) is inner.cls:
                    yield from defaultdicts_in(inner, value, attributes)


class Undo:
    """Records the contents of all containers, dataclass instances, models and instances of the ``ordinary`` classes that
    are reachable from some values.
    ``run`` puts the contents back in place, so that references to those values stay valid.

    Decoding must call constructors, because ``__post_init__`` may check the fields or create a resource. But the values
    have passed through the constructor once already, and a second pass must not change them.
    """

    def __init__(self, values: Iterable[Any], ordinary: tuple[type, ...]) -> None:
        self._saved: dict[int, tuple[Any, Any]] = {}
        # Simple dataclass instances can be many, so they get no pair that the garbage collector would have to visit.
        self._instances: dict[int, Any] = {}
        self._dicts: list[dict[str, Any]] = []
        pending = list(values)
        while pending:
            value = pending.pop()
            cls: type = type(value)
            if cls in SCALARS or (identity := id(value)) in self._saved or identity in self._instances:
                continue
            if (special := _special_names(cls)) and (own := value.__dict__).keys().isdisjoint(special):
                self._instances[identity] = value
                self._dicts.append(own.copy())
                if not SCALARS.issuperset(map(type, own.values())):
                    pending += own.values()
                continue
            contents: Any = None
            if isinstance(value, (list, tuple, set, deque)):
                contents = list(value)
                pending += contents
            elif isinstance(value, (dict, *ordinary)) or (dataclasses.is_dataclass(value) and not isinstance(value, type)) or is_model(type(value)):
                contents = dict(value if isinstance(value, dict) else attributes_of(value))
                pending += contents.values()
            self._saved[identity] = value, contents

    def run(self) -> None:
        """Puts the recorded contents back. Attributes that were added in the meantime stay."""
        for value, own in zip(self._instances.values(), self._dicts):
            value.__dict__.update(own)
        for value, contents in self._saved.values():
            if contents is None or isinstance(value, tuple):
                continue
            if isinstance(value, (list, deque)):
                value.clear()
                value.extend(contents)
            elif isinstance(value, set):
                value.clear()
                value.update(contents)
            elif isinstance(value, dict):
                value.clear()
                for key, item in contents.items():
                    value[key] = item
            else:
                for name, item in contents.items():
                    if name not in MODEL_SLOTS or getattr(value, name) is not item:  # A RootModel's class hides two slots.
                        set_attribute(value, name, item)
