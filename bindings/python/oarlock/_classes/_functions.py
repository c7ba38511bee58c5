"""Finds the functions and names behind an application's classes.

It runs no code of the application. A global may be a lazy proxy, which the lookup of any attribute would evaluate, and
``isinstance`` looks up ``__class__``. So only ``type(value)`` classifies a value.
"""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Mapping
from types import FunctionType, MethodType
from typing import Any

from .._failures import is_application, is_ours

CONTAINER_METHODS = frozenset(name for cls in (list, set, dict, str, collections.deque, collections.Counter) for name in dir(cls))

_WRAPPERS: dict[Any, tuple[str, ...]] = {  # The attributes that hold the functions of each known type.
    staticmethod: ("__func__",),
    classmethod: ("__func__",),
    MethodType: ("__func__",),
    property: ("fget", "fset"),
    functools.cached_property: ("func",),
    functools.partial: ("func",),
    functools.partialmethod: ("func",),
}


def functions_in(member: Any) -> list[Any]:
    """Returns the functions behind a method or a property."""
    inner = [getattr(member, name) for cls, names in _WRAPPERS.items() if type(member) is cls for name in names]
    return [function for function in (member, *inner) if type(function) is FunctionType]


def unwrap(function: Any) -> Any:
    """Returns the innermost function that ``functools.wraps`` has recorded."""
    seen = {function}
    while type(inner := vars(function).get("__wrapped__")) is FunctionType and inner not in seen:
        seen.add(function := inner)
    return function


def namespace(value: Any, kind: type) -> Mapping[str, Any]:
    """Returns ``vars(value)`` for a class or a module, without asking a metaclass or a lazy module."""
    members: Mapping[str, Any] = vars(kind)["__dict__"].__get__(value)
    return members


def visible_names(function: Any) -> dict[str, Any]:
    """Returns the globals of a function, and the variables that it has captured."""
    names = dict(function.__globals__)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        with contextlib.suppress(ValueError):  # The variable has no value yet.
            names[name] = cell.cell_contents
    return names


def is_own(function: Any, packages: frozenset[str]) -> bool:
    """Reports whether the application defines a function."""
    module = str(function.__module__)
    if module.startswith("pydantic."):  # Models inherit its methods, and `pip install --target` hides that it is a library.
        return False
    return not is_ours(module) and is_application(module, function.__code__.co_filename, packages)
