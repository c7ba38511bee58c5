"""Reads what a class of attrs declares (design/python.md#attrs). This module never imports attrs."""

from __future__ import annotations

import collections
import decimal
import functools
import sys
from collections.abc import Callable, Iterable
from types import FunctionType
from typing import Any, Optional

from .._failures import is_ours
from .._running import running
from ._hints import annotations_of

CACHED_HASH = "_attrs_cached_hash"  # It differs between processes. None stands for a hash that is not computed yet.

# Calling these runs no code of the application, and gives every server an equal value.
_PURE_CLASSES = (
    int, float, str, bytes, bool, bytearray, decimal.Decimal, list, tuple, dict, collections.deque, collections.Counter, collections.OrderedDict,
)  # fmt: skip


def _module_of(attribute: Any) -> Any:
    """Returns the module that defines an Attribute. A package may bring its own copy of attrs, under another name."""
    return sys.modules[type(attribute).__module__]


def attributes_with_defaults(cls: type) -> dict[str, Any]:
    """Returns the Attribute of each field that has a default or a factory."""
    return {each.name: each for each in getattr(cls, "__attrs_attrs__", ()) if each.default is not _module_of(each).NOTHING}


def attribute_names(cls: type) -> list[str]:
    """Returns an empty list for a class that does not use attrs."""
    return [each.name for each in getattr(cls, "__attrs_attrs__", ())]


def is_generated(function: Any) -> bool:
    """Reports whether attrs has written a method."""
    return bool(getattr(getattr(function, "__code__", None), "co_filename", "").startswith("<attrs generated"))


def is_frozen(cls: type) -> bool:
    """Reports whether attrs refuses assignments to the instances of a class."""
    return hasattr(cls, "__attrs_attrs__") and getattr(cls.__setattr__, "__name__", "") == "_frozen_setattrs"


def is_hashed_by(cls: type, fields: Iterable[str]) -> bool:
    """Reports whether a class is frozen, and can hash an instance that has only these fields."""
    if not is_frozen(cls) or cls.__hash__ is None or not set(attribute_names(cls)).issubset(fields):
        return False
    return CACHED_HASH not in caches_of(cls)


@functools.lru_cache(maxsize=1024)
def caches_of(cls: type) -> dict[str, Any]:
    """Returns the attributes in which attrs caches a value. A ``cached_property`` of a class with slots has its function."""
    found: dict[str, Any] = {}
    for members in map(vars, reversed(cls.__mro__)):
        if is_generated(getter := members.get("__getattr__")):
            found.update(next((default for default in getter.__defaults__ or () if type(default) is dict), {}))  # type: ignore[union-attr]
        if is_generated(hasher := members.get("__hash__")) and CACHED_HASH in hasher.__code__.co_names:  # type: ignore[union-attr]
            found[CACHED_HASH] = None
    return found


def cached_annotations(cls: type) -> dict[str, Any]:
    """Returns the annotations that attrs copies into a class from its cached properties. Since Python 3.14 the class loses them."""
    own = {name: annotations_of(function) for name, function in caches_of(cls).items() if type(function) is FunctionType and name in vars(cls)}
    return {name: hints["return"] for name, hints in own.items() if "return" in hints and annotations_of(cls)}


def is_cache(cls: type, name: str) -> bool:
    """Reports whether snapshots, calls and rows leave out an attribute, because its object computes it again."""
    return isinstance(getattr(cls, name, None), functools.cached_property) or (name in caches_of(cls) and not running.rules.stores_caches_of_attrs)


def factory_of(attribute: Any) -> Any:
    """Returns None unless the default is a factory without arguments."""
    default = attribute.default
    return default.factory if isinstance(default, _module_of(attribute).Factory) and not default.takes_self else None


def is_pure(function: Any) -> bool:
    """Reports whether a factory or a converter may run for a default."""
    is_collection = isinstance(function, type) and hasattr(function, "__oarlock_model__") and is_ours(function.__module__)
    return is_collection or any(function is cls for cls in _PURE_CLASSES)


def constant_default(attribute: Any) -> Optional[Callable[[], Any]]:
    """Returns a function that gives a field the value that the constructor would, or None if that needs other code."""
    default, factory, converter = attribute.default, factory_of(attribute), attribute.converter
    if isinstance(default, _module_of(attribute).Factory) and not is_pure(factory):
        return None
    make: Callable[[], Any] = factory or (lambda: default)
    if converter is None:
        return make
    if not is_pure(converter):
        return None
    try:
        converted = converter(make())
    except (ArithmeticError, TypeError, ValueError):  # The constructor fails too, unless it gets this argument.
        return None
    return lambda: converted
