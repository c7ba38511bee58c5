"""Warns of commands that read a clock or random numbers, also through the default factories of the objects they create.

It reads the source, and follows calls by name. Like ``_call_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import datetime
import functools
import os
import random
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping
from types import BuiltinFunctionType, ClassMethodDescriptorType, FunctionType, MethodType, ModuleType
from typing import Any, Optional

from .._values._types import Type
from ._call_search import CONTAINER_METHODS, functions_in, is_own, namespace, unwrap, visible_names
from ._caller_defaults import from_caller
from ._source import definition_of

_CLOCKS = ((datetime.datetime, "now"), (datetime.datetime, "utcnow"), (datetime.date, "today"))
_VARYING = {
    *(getattr(cls, name) for cls, name in _CLOCKS), *(vars(cls)[name] for cls, name in _CLOCKS), datetime.datetime.today,
    time.time, time.time_ns, time.monotonic, time.monotonic_ns, uuid.uuid1, uuid.uuid4, os.urandom,
    *(getattr(random, name) for name in random.__all__ if name.islower()),
}  # fmt: skip


def varying_values(root: Type, commands: Iterable[tuple[type, Any]], packages: frozenset[str]) -> Iterator[str]:
    """Explains each value that differs between servers. ``commands`` holds the class and the function of each command."""
    classes = list(dict.fromkeys(t.cls for t in root.walk() if t.has_fields))
    for cls, function in commands:
        for source, field in _Search(classes, packages).call(function, cls):
            command = f"the command {cls.__name__}.{function.__name__}"
            cause = f"takes {field} from a default factory that calls {source}" if field else f"calls {source}"
            cure = f"set {field} from it" if field else "use that"
            yield (
                f"{command} {cause}(), which gives each server another value, so the replicas can diverge: "
                f"take the value as an argument with the default oarlock.from_caller(lambda: {source}(...)), and {cure}"
            )


def _member(owner: Any, name: str) -> Any:
    """Returns an attribute of a module or a class, or None."""
    if issubclass(type(owner), ModuleType):
        return namespace(owner, ModuleType).get(name)
    bases = vars(type)["__mro__"].__get__(owner) if issubclass(type(owner), type) else ()
    return next((namespace(base, type)[name] for base in bases if name in namespace(base, type)), None)


def _resolve(node: ast.expr, names: Mapping[str, Any]) -> Any:
    if isinstance(node, ast.Attribute):
        return _member(_resolve(node.value, names), node.attr)
    return names.get(node.id) if isinstance(node, ast.Name) else None


def _omitted_factories(cls: type, call: ast.Call) -> Iterator[tuple[str, Any]]:
    """Yields the name and the default factory of each field that the call of a class is known to omit."""
    given = {keyword.arg for keyword in call.keywords}
    if None in given or any(isinstance(argument, ast.Starred) for argument in call.args):
        return
    fields = _member(cls, "__dataclass_fields__") or {}
    given.update([name for name, field in fields.items() if field.init and getattr(field, "kw_only", None) is not True][: len(call.args)])
    for name, field in {**fields, **(_member(cls, "__pydantic_fields__") or {}), **(_member(cls, "__private_attributes__") or {})}.items():
        if name not in given and (getattr(field, "alias", None) or name) not in given:
            yield name, field.default_factory


class _Search:
    """The search from one command."""

    def __init__(self, classes: list[type], packages: frozenset[str]) -> None:
        self._classes, self._packages = classes, packages
        self._visited: set[tuple[Any, str]] = set()

    def call(self, called: Any, owner: Optional[type], field: str = "") -> Iterator[tuple[str, str]]:
        """Yields the name of each varying function that a call reaches, and the field whose factory leads there."""
        if type(called) is functools.partial:
            called = called.func
        if type(called) in (FunctionType, BuiltinFunctionType, MethodType, ClassMethodDescriptorType):
            is_secret = getattr(called, "__module__", None) == "secrets" and called.__name__.startswith(("token", "rand"))
            if called in _VARYING or is_secret:
                yield called.__qualname__, field
        for function in map(unwrap, functions_in(called)):
            if (function, field) not in self._visited and is_own(function, self._packages):
                self._visited.add((function, field))
                yield from self._read(function, None if type(called) is staticmethod else owner, field)

    def _read(self, function: Any, owner: Optional[type], field: str) -> Iterator[tuple[str, str]]:
        code, definition = function.__code__, definition_of(function)
        names = {**visible_names(function), **dict.fromkeys(code.co_varnames + code.co_cellvars)}
        if code.co_argcount:
            names[code.co_varnames[0]] = owner  # Both self and cls stand for the class.
        nodes: list[ast.AST] = [definition] if definition else []
        for node in nodes:
            if isinstance(node, ast.Call):
                if _resolve(node.func, names) is from_caller:
                    continue
                yield from self._follow(node, names, field)
            nodes += ast.iter_child_nodes(node)

    def _follow(self, call: ast.Call, names: Mapping[str, Any], field: str) -> Iterator[tuple[str, str]]:
        called = _resolve(call.func, names)
        if issubclass(type(called), type):
            for name, factory in _omitted_factories(called, call):
                yield from self.call(factory, None, f"{called.__name__}.{name}")
            for name in ("__init__", "__post_init__", "model_post_init"):
                yield from self.call(_member(called, name), called, field)
        elif not isinstance(call.func, ast.Attribute):
            yield from self.call(called, None, field)
        elif (receiver := _resolve(call.func.value, names)) is not None:
            yield from self.call(called, receiver if issubclass(type(receiver), type) else None, field)
        elif call.func.attr not in CONTAINER_METHODS:  # The receiver may be any object of the state.
            for cls in self._classes:
                yield from self.call(_member(cls, call.func.attr), cls, field)
