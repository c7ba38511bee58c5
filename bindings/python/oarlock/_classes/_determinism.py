"""Warns of commands that read a clock or random numbers, also through the default factories of the objects they create.

It reads the source, and follows calls by name. Like ``_call_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import datetime
import functools
import os
import random
import secrets
import time
import uuid
from collections.abc import Iterable, Iterator, Mapping
from types import BuiltinFunctionType, ClassMethodDescriptorType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from .._values._types import Type
from ._call_search import CONTAINER_METHODS, functions_in, is_own, namespace, unwrap, visible_names
from ._caller_defaults import from_caller
from ._source import definition_of

CONSTRUCTORS = ("__init__", "__post_init__", "model_post_init")

_CLOCKS = ((datetime.datetime, "now"), (datetime.datetime, "utcnow"), (datetime.date, "today"))
_VARYING = {
    *(getattr(cls, name) for cls, name in _CLOCKS), *(vars(cls)[name] for cls, name in _CLOCKS), datetime.datetime.today,
    *(getattr(time, name + unit, None) for name in ("perf_counter", "process_time", "thread_time", "clock_gettime") for unit in ("", "_ns")),
    time.time, time.time_ns, time.monotonic, time.monotonic_ns, os.urandom, os.getpid, secrets.choice, secrets.randbits, random.SystemRandom,
    *(getattr(uuid, name) for name in ("uuid1", "uuid4", "uuid6", "uuid7") if hasattr(uuid, name)),
    *(getattr(random, name) for name in random.__all__ if name.islower()),
}  # fmt: skip
# These vary only if they get fewer arguments.
_ARGUMENTS_MIN: dict[Any, int] = {
    time.gmtime: 1, time.localtime: 1, time.ctime: 1, time.asctime: 1, time.strftime: 2, random.Random: 1, getattr(uuid, "uuid8", None): 3,
}  # fmt: skip


def varying_values(root: Type, commands: Iterable[tuple[type, Any]], packages: frozenset[str]) -> Iterator[str]:
    """Explains each value that differs between servers. ``commands`` holds the class and the function of each command."""
    classes = list(dict.fromkeys(t.cls for t in root.walk() if t.has_fields))
    for cls, function in commands:
        for called, arguments, field in Search(classes, packages).call(function, cls):
            if not _varies(called, arguments):
                continue
            command, source = f"the command {cls.__name__}.{function.__name__}", called.__qualname__
            cause = f"takes {field} from a default factory that calls {source}" if field else f"calls {source}"
            cure = f"set {field} from it by name" if field else "use that"
            yield (
                f"{command} {cause}(), which gives each server another value, so the replicas can diverge: "
                f"take the value as an argument with the default oarlock.from_caller(lambda: {source}(...)), and {cure}. "
                "If a cluster already runs this command, keep it and add one with a new name, because old entries lack the argument"
            )


def _varies(called: Any, arguments: int) -> bool:
    if type(called) not in (FunctionType, BuiltinFunctionType, MethodType, ClassMethodDescriptorType, type):
        return False
    is_secret = getattr(called, "__module__", None) == "secrets" and called.__name__.startswith(("token", "rand"))
    return is_secret or called in _VARYING or arguments < _ARGUMENTS_MIN.get(called, 0)


def member_of(owner: Any, name: str) -> Any:
    """Returns an attribute of a module or a class, or None."""
    if issubclass(type(owner), ModuleType):
        return namespace(owner, ModuleType).get(name)
    bases = vars(type)["__mro__"].__get__(owner) if issubclass(type(owner), type) else ()
    return next((namespace(base, type)[name] for base in bases if name in namespace(base, type)), None)


def resolve(node: ast.expr, names: Mapping[str, Any]) -> Any:
    """Returns the value of a dotted name, or None if it is not known."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "type" and len(node.args) == 1:
        return resolve(node.args[0], names)
    if isinstance(node, ast.Attribute):
        owner = resolve(node.value, names)
        return owner if node.attr == "__class__" else member_of(owner, node.attr)
    return names.get(node.id) if isinstance(node, ast.Name) else None


def _omitted_factories(cls: type, call: ast.Call) -> Iterator[tuple[str, Any]]:
    """Yields the name and the default factory of each field that the call of a class does not name."""
    given = {keyword.arg for keyword in call.keywords}
    if any(isinstance(argument, ast.Starred) for argument in call.args):
        return
    fields = member_of(cls, "__dataclass_fields__") or {}
    given.update([name for name, field in fields.items() if field.init and getattr(field, "kw_only", None) is not True][: len(call.args)])
    for name, field in {**fields, **(member_of(cls, "__pydantic_fields__") or {}), **(member_of(cls, "__private_attributes__") or {})}.items():
        if name not in given and (getattr(field, "alias", None) or name) not in given:
            yield name, field.default_factory


class Body(NamedTuple):
    """A function that a search has read."""

    function: Any
    nodes: list[ast.AST]
    names: Mapping[str, Any]  # The known values of the names in it.
    variables: set[str]  # Its own names.
    takes_class: bool


_Reached = Iterator[tuple[Any, int, str]]  # A callable, the number of its arguments, and the field whose factory leads there.


class Search:
    """Follows calls. With ``every_object``, it also enters the methods of global objects, and methods such as ``add``,
    which are more often those of a container."""

    def __init__(self, classes: list[type], packages: frozenset[str], every_object: bool = False) -> None:
        self._classes, self._packages, self._every_object = classes, packages, every_object
        self._visited: set[tuple[Any, int, str]] = set()
        self.bodies: list[Body] = []

    def call(self, called: Any, owner: Any, field: str = "", arguments: int = 0) -> _Reached:
        """Yields all that a call reaches. ``owner`` is the class or the global object of a method."""
        if type(called) is functools.partial:
            called, arguments = called.func, arguments + len(called.args)
        yield called, arguments, field
        for function in map(unwrap, functions_in(called)):
            if (function, id(owner), field) not in self._visited and is_own(function, self._packages):
                self._visited.add((function, id(owner), field))
                yield from self._read(function, None if type(called) is staticmethod else owner, field, type(called) is classmethod)

    def _read(self, function: Any, owner: Any, field: str, takes_class: bool) -> _Reached:
        code, definition = function.__code__, definition_of(function)
        variables = {*code.co_varnames, *code.co_cellvars}
        names = {**visible_names(function), **dict.fromkeys(variables)}
        if code.co_argcount:
            names[code.co_varnames[0]] = owner  # Both self and cls stand for the class.
        nodes: list[ast.AST] = [definition] if definition else []
        for node in nodes:
            if isinstance(node, ast.Call):
                if resolve(node.func, names) is from_caller:
                    continue
                yield from self._follow(node, names, field)
            nodes += ast.iter_child_nodes(node)
        self.bodies.append(Body(function, nodes, names, variables, takes_class))

    def _follow(self, call: ast.Call, names: Mapping[str, Any], field: str) -> _Reached:
        called, arguments = resolve(call.func, names), len(call.args) + len(call.keywords)
        if issubclass(type(called), type):
            yield called, arguments, field
            yield from self._construct(called, call, field)
        elif not isinstance(call.func, ast.Attribute):
            yield from self.call(called, None, field, arguments)
        elif issubclass(type(receiver := resolve(call.func.value, names)), type):
            yield from self.call(called, receiver, field, arguments)
            if call.func.attr.startswith(("model_validate", "model_construct")):
                yield from self._construct(receiver, call, field)
        elif ast.unparse(call.func.value) == "super()":
            for base in getattr(names.get("__class__"), "__mro__", ())[1:]:
                yield from self.call(namespace(base, type).get(call.func.attr), names.get("self"), field)
        elif receiver is not None:
            yield from self.call(called, None, field, arguments)
            if self._every_object:
                yield from self.call(member_of(type(receiver), call.func.attr), receiver, field)
        elif self._every_object or call.func.attr not in CONTAINER_METHODS:  # The receiver may be any object of the state.
            for cls in self._classes:
                yield from self.call(member_of(cls, call.func.attr), cls, field)

    def _construct(self, cls: type, call: ast.Call, field: str) -> _Reached:
        for name, factory in _omitted_factories(cls, call):
            yield from self.call(factory, None, f"{cls.__name__}.{name}")
        for name in CONSTRUCTORS:
            yield from self.call(member_of(cls, name), cls, field)
