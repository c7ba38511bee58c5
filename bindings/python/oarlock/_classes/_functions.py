"""Finds the functions and names behind an application's classes.

It runs no code of the application. A global may be a lazy proxy, which the lookup of any attribute would evaluate, and
``isinstance`` looks up ``__class__``. So only ``type(value)`` classifies a value.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import functools
import os
import sys
from collections.abc import Container, Mapping
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from .._failures import is_application, is_ours
from .._values._attrs import caches_of

CONTAINER_METHODS = frozenset(name for cls in (list, set, dict, str, collections.deque, collections.Counter) for name in dir(cls))
# The calls of these libraries never fail by design, and give their arguments only to logs and metrics.
LOGGERS = ("logging", "structlog", "loguru")
METRICS = ("prometheus_client", "statsd", "datadog", "opentelemetry", "sentry_sdk")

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
    return layers_of(function)[-1]


def layers_of(function: Any) -> list[Any]:
    """Returns a function, and then those that it wraps."""
    found = [function]
    while type(inner := vars(found[-1]).get("__wrapped__")) is FunctionType and inner not in found:
        found.append(inner)
    return found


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
    module = str(function.__module__ if unwrap(function) is function else function.__globals__.get("__name__"))  # A wrapper has a copied name.
    if module.startswith("pydantic.") or (is_in(module, METRICS + LOGGERS) and not is_in(module, packages)):
        return False  # `pip install --target` hides that these are libraries.
    return not is_ours(module) and is_application(module, function.__code__.co_filename, packages)


def module_name(value: Any) -> str:
    """Returns the name of a module, or of the module that defines a function, a class or the class of an object."""
    if issubclass(type(value), ModuleType):
        return str(member_of(value, "__name__"))
    if functions := functions_in(value):
        return str(functions[0].__globals__.get("__name__"))
    return str(value.__module__ if type(value) is BuiltinFunctionType else vars(type)["__module__"].__get__(value if bases_of(value) else type(value)))


def is_in(module: str, packages: Container[str]) -> bool:
    """Reports whether a module belongs to one of some packages."""
    return module.partition(".")[0] in packages


def is_installed(module: str) -> bool:
    """Reports whether a module is in the folder for Python's packages."""
    return not {"site-packages", "dist-packages"}.isdisjoint(str(member_of(sys.modules.get(module), "__file__")).split(os.sep))


def is_standard(module: str) -> bool:
    """Reports whether a module is part of Python."""
    file = member_of(sys.modules.get(module), "__file__")
    return module in sys.builtin_module_names if file is None else not is_installed(module) and not is_application(module, str(file), frozenset())


def bases_of(cls: Any) -> tuple[type, ...]:
    """Returns a class and its bases without asking its metaclass, or nothing for another value."""
    return vars(type)["__mro__"].__get__(cls) if issubclass(type(cls), type) else ()


def member_of(owner: Any, name: str) -> Any:
    """Returns an attribute of a module or a class, or None."""
    if issubclass(type(owner), ModuleType):
        return namespace(owner, ModuleType).get(name)
    return next((namespace(base, type)[name] for base in bases_of(owner) if name in namespace(base, type)), None)


def is_cached(cls: type, name: str) -> bool:
    """Reports whether an attribute is a ``cached_property``."""
    return type(member_of(cls, name)) is functools.cached_property or name in caches_of(cls)


def resolve(node: ast.expr, names: Mapping[str, Any]) -> Any:
    """Returns the value of a dotted name, or None if it is not known."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "type" and len(node.args) == 1:
        return resolve(node.args[0], names)
    if isinstance(node, ast.Attribute):
        owner = resolve(node.value, names)
        return owner if node.attr == "__class__" else member_of(owner, node.attr)
    return names.get(node.id) if isinstance(node, ast.Name) else None


def called_name(call: ast.Call) -> str:
    """Returns the last name before the parentheses."""
    return str(getattr(call.func, "attr", getattr(call.func, "id", "")))


def mangled(function: Any, name: str) -> str:
    """Returns the name that an attribute in the source of a method has at run time."""
    is_private = name.startswith("__") and not name.endswith("__")
    return next((full for full in function.__code__.co_names if is_private and full.endswith(name)), name)
