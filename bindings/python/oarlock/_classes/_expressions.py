"""Finds the type and the constant value of an expression in a constructor (design/python.md#plain-classes).

Schemas depend on these types, and the results of old entries on these values. A later release must change neither.
"""

from __future__ import annotations

import ast
import builtins
import collections
import datetime
import enum
import inspect
import logging
import sys
import threading
import typing
import uuid
from collections import abc
from types import FunctionType
from typing import Any, NamedTuple, Optional

from .._failures import is_ours
from .._values._hints import alternatives, annotations_of, type_parameters
from .._values._objects import RESOURCES
from .._values._types import SCALARS, has_form
from ._functions import visible_names

_CONTAINERS = (list, tuple, dict, collections.deque, collections.Counter, collections.defaultdict)
_RESOURCE_MAKERS: dict[Any, type] = {
    logging.getLogger: logging.Logger,
    **{make: type(make()) for make in (threading.Lock, threading.RLock, threading.Condition, threading.Semaphore)},
}
_RESULTS = {**_RESOURCE_MAKERS, len: int, uuid.uuid4: uuid.UUID, datetime.datetime.now: datetime.datetime, datetime.date.today: datetime.date}
_OPERATIONS = (
    ast.Constant, ast.List, ast.Tuple, ast.Dict, ast.Call, ast.keyword, ast.IfExp, ast.BoolOp, ast.BinOp, ast.UnaryOp, ast.Compare,
    ast.boolop, ast.operator, ast.unaryop, ast.cmpop, ast.Load,
)  # fmt: skip


class Untyped(NamedTuple):
    """Stands for a type that is not known."""

    reason: str = ""


class Inferred(NamedTuple):
    """What the source shows about a value."""

    hints: tuple[Any, ...] = (Untyped(),)  # It has one of these types. An empty container has none, and so fits the others.
    make: Optional[abc.Callable[[], Any]] = None  # It returns the value if that is a constant.
    is_default: bool = False  # The value needs no argument. Only warnings depend on this, and on ``factory``.
    factory: Any = None  # What the expression calls without arguments.


_MISSING = object()


def evaluate(annotation: Any, names: dict[str, Any]) -> Any:
    """Returns the type that an annotation names, or an Untyped."""
    try:
        return typing.get_type_hints(type("Holder", (), {"__annotations__": {"value": annotation}}), dict(names), names)["value"]
    except (NameError, AttributeError, SyntaxError, TypeError) as error:
        return Untyped(f"cannot evaluate `{annotation}` ({error}): define or import its types before the replicated class")


def names_in_class(cls: type) -> dict[str, Any]:
    """Returns the names that the annotations in the body of a class can use."""
    inner = {name: member for name, member in vars(cls).items() if isinstance(member, type)}
    return {**getattr(sys.modules.get(cls.__module__), "__dict__", {}), **type_parameters(cls), cls.__name__: cls, **inner}


def hint_of(value: Any) -> Any:
    """Returns the type that a constant implies."""
    return Untyped() if type(value) in _CONTAINERS else type(value)


def _is_pure(function: Any) -> bool:
    """Reports whether a call has no effect, and gives every server an equal result."""
    if any(function is other for other in (*SCALARS, *_CONTAINERS, *_RESOURCE_MAKERS)):
        return True
    return has_form(function) or (hasattr(function, "__oarlock_model__") and is_ours(function.__module__))


class Scope:
    """The names in one call of a method of ``owner``. ``known`` has classes that its module need not import."""

    def __init__(self, function: Any, owner: type, known: dict[str, type]) -> None:
        self.function, self.owner = function, owner
        self.names = {**vars(builtins), **known, **names_in_class(owner), **visible_names(function)}
        self.variables = dict.fromkeys((*function.__code__.co_varnames, *function.__code__.co_cellvars), Inferred())

    def is_self(self, node: ast.AST) -> bool:
        return isinstance(node, ast.Name) and (node.id,) == self.function.__code__.co_varnames[:1]

    def resolve(self, node: ast.AST) -> Any:
        """Returns the global that a name with dots refers to."""
        if isinstance(node, ast.Attribute):
            outer = self.resolve(node.value)
            return getattr(outer, node.attr, _MISSING) if inspect.ismodule(outer) or inspect.isclass(outer) else _MISSING
        return self.names.get(node.id, _MISSING) if isinstance(node, ast.Name) and node.id not in self.variables else _MISSING

    def infer(self, node: ast.expr) -> Inferred:
        names = [inner for inner in ast.walk(node) if isinstance(inner, ast.Name) and not self.is_self(inner)]
        used = {name.id for name in names} - {name.id for name in names if isinstance(name.ctx, ast.Store)}
        is_default = all(self.variables[name].is_default for name in used & self.variables.keys())
        factory = self.resolve(node.func) if isinstance(node, ast.Call) and not node.args and not node.keywords else None
        return Inferred(self._hints(node), self._maker(node), is_default, factory)

    def _hints(self, node: ast.expr) -> tuple[Any, ...]:
        if isinstance(node, ast.Name) and node.id in self.variables:
            return self.variables[node.id].hints
        if isinstance(node, ast.IfExp):
            return self._hints(node.body) + self._hints(node.orelse)
        if isinstance(node, ast.BoolOp) and isinstance(node.op, ast.Or):
            return (*(hint for value in node.values[:-1] for hint in self._without_none(value)), *self._hints(node.values[-1]))
        if ast.unparse(node) in ("[]", "{}", "()", "list()", "dict()", "tuple()"):
            return ()
        if isinstance(node, ast.Call):
            return self._result_hints(node)
        if isinstance(node, ast.JoinedStr):
            return (str,)
        # An argument may have another type than its default.
        make = None if any(isinstance(inner, ast.Name) and inner.id in self.variables for inner in ast.walk(node)) else self._maker(node)
        return (Untyped() if make is None else hint_of(make()),)

    def _without_none(self, node: ast.expr) -> list[Any]:
        return [member for hint in self._hints(node) for member in alternatives(hint, self.owner.__module__) if member is not type(None)]

    def _result_hints(self, call: ast.Call) -> tuple[Any, ...]:
        function = self.resolve(call.func)
        if function in _CONTAINERS:
            return tuple(_copy_hint(function, hint) for hint in self._without_none(call.args[0])) if call.args else (Untyped(),)
        if inspect.isclass(function):
            return (function,)
        if not inspect.isroutine(function):
            return (Untyped(),)
        if function not in _RESULTS and inspect.isfunction(function) and "return" in annotations_of(function):
            return (evaluate(annotations_of(function)["return"], visible_names(function)),)
        return (_RESULTS.get(function, Untyped()),)

    def _maker(self, node: ast.expr) -> Optional[abc.Callable[[], Any]]:
        parts: dict[str, abc.Callable[[], Any]] = {}
        try:
            code = compile(ast.unparse(self._with_parts(node, parts)), "<constructor>", "eval")

            def make() -> Any:
                return eval(code, {name: part() for name, part in parts.items()})

            make()
        except (ArithmeticError, LookupError, TypeError, ValueError):  # It is not a constant, or the defaults never reach it.
            return None
        return make

    def _with_parts(self, node: Any, parts: dict[str, abc.Callable[[], Any]]) -> Any:
        """Returns a copy of a tree whose names are keys of ``parts``. Raises LookupError unless it is a constant."""
        if not isinstance(node, ast.AST):
            return [self._with_parts(item, parts) for item in node] if isinstance(node, list) else node
        if isinstance(node, ast.Call) and not _is_pure(self.resolve(node.func)):
            raise LookupError
        if isinstance(node, _OPERATIONS):
            return type(node)(**{name: self._with_parts(inner, parts) for name, inner in ast.iter_fields(node)})
        part = self._part(node)
        if part is None:
            raise LookupError
        name = f"part{len(parts)}"
        parts[name] = part
        return ast.Name(name, ast.Load())

    def _part(self, node: ast.AST) -> Optional[abc.Callable[[], Any]]:
        if isinstance(node, ast.Name) and node.id in self.variables:
            return self.variables[node.id].make
        if isinstance(node, ast.Lambda):  # Use its original code, by which a snapshot recognizes the factory of a defaultdict.
            codes = filter(inspect.iscode, self.function.__code__.co_consts)
            found = [code for code in codes if (code.co_name, code.co_firstlineno) == ("<lambda>", node.lineno)]
            is_closed = len(found) == 1 and not found[0].co_freevars and not node.args.defaults
            return (lambda: FunctionType(found[0], self.function.__globals__)) if is_closed else None
        value, name = self.resolve(node), ast.unparse(node).rpartition(".")[2]
        is_constant = name.isupper() or name == "__name__" or callable(value) or isinstance(value, (*RESOURCES, enum.Enum, datetime.timezone))
        return (lambda: value) if value is not _MISSING and is_constant else None


def _copy_hint(container: Any, hint: Any) -> Any:
    """Returns the type of ``container(value)`` for a value of type ``hint``."""
    origin, parameters = typing.get_origin(hint), typing.get_args(hint)
    if container is dict and origin in (dict, abc.Mapping, abc.MutableMapping):
        return container[parameters]
    is_series = origin in (list, abc.Iterable, abc.Collection, abc.Sequence) or parameters[1:] == (...,)
    if container in (list, tuple, collections.deque) and is_series and parameters:
        return container[parameters[0], ...] if container is tuple else container[parameters[0]]
    return Untyped()
