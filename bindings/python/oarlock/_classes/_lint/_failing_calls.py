"""Tells whether the use of an object outside the state may raise an exception, as that of a rate limiter does.

The answer "no" lets a class pass, so code that it cannot read counts as failing. It trusts the known libraries for logs and
metrics. It runs no code of the application.
"""

from __future__ import annotations

import ast
import collections
import datetime
import functools
import io
import json
import threading
import time
import warnings
from collections.abc import Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, SimpleNamespace
from typing import Any, Optional

from ..._values._objects import RESOURCES
from .._functions import bases_of, called_name, functions_in, is_standard, layers_of, member_of, module_name, namespace, resolve, visible_names
from .._source import definition_of
from ._implicit import operands
from ._reach import Reach, is_reporter

_PLAIN_CLASSES = (
    object, int, float, str, bytes, tuple, list, dict, set, frozenset, collections.deque, collections.defaultdict, collections.Counter, collections.OrderedDict,
    datetime.datetime, datetime.date, datetime.timedelta, SimpleNamespace, io.TextIOWrapper, *RESOURCES,
)  # fmt: skip
_PLAIN_IDS = frozenset(id(base) for cls in _PLAIN_CLASSES for base in cls.__mro__ if not is_reporter(base))
# These fail only for a wrong type, and so on every server.
_PLAIN_METHODS = frozenset((
    "add", "append", "appendleft", "clear", "copy", "count", "discard", "extend", "get", "insert", "items", "keys", "setdefault", "sort", "update", "values",
    "endswith", "format", "join", "lower", "replace", "split", "startswith", "strip", "upper", "encode", "write", "flush",
    "astimezone", "date", "hex", "isoformat", "now", "utcnow", "strftime", "timestamp", "total_seconds",
))  # fmt: skip
_BUILT_IN = frozenset((
    "abs", "all", "any", "bool", "dict", "enumerate", "float", "format", "int", "isinstance", "len", "list", "max", "min", "print", "range", "repr",
    "reversed", "round", "set", "sorted", "str", "sum", "super", "tuple", "type", "zip",
))  # fmt: skip
_PLAIN_MODULES = ("time", "math", "_bisect")
_PLAIN_FUNCTIONS = (json.dumps, functools.wraps, warnings.warn, threading.Lock, threading.RLock, *(vars(datetime.datetime)[name] for name in ("now", "utcnow")))
_FAILING = (ast.Raise, ast.Assert, ast.Import, ast.ImportFrom, ast.Global)  # A global may carry the value to a command.
_WITH_DEFAULTS = (collections.defaultdict, collections.Counter)


def steps(node: ast.AST) -> Iterator[ast.AST]:
    """Yields an expression such as ``a.b(c)[d]``, and then each that it begins with."""
    yield node
    while isinstance(node, (ast.Attribute, ast.Subscript, ast.Call)):
        node = node.func if isinstance(node, ast.Call) else node.value
        yield node


def has_defaults(container: Any) -> bool:
    """Reports whether a lookup with brackets succeeds for each key."""
    return any(type(container) is cls for cls in _WITH_DEFAULTS)


class Outlet:
    """An object, a function or a module. A name stands for the members of that name in all the classes that it reaches."""

    def __init__(self, value: Any) -> None:
        self._value, self.reach = value, Reach(value)
        self._failing: dict[Any, bool] = {}

    def may_fail(self, node: ast.AST, definition: Optional[ast.AST], names: Mapping[str, Any]) -> bool:
        """Judges one node of a function, without those inside it."""
        if is_reporter(self._value):
            return False
        if isinstance(node, _FAILING) or not self.reach.is_complete:
            return True
        if isinstance(node, ast.Call):
            return self._may_call_fail(node, definition, names)
        special = [f"__{name}__" for _, text in operands(node) for name in text.replace("|", " ").split()]
        if isinstance(node, ast.Attribute):
            special += ["__getattr__", "__get__"] if isinstance(node.ctx, ast.Load) else ["__setattr__", "__set__"]
            if any(type(member) is property and self._may_run_fail(member) for _, member in self._members(node.attr)):
                return True
        lookup = node.target if isinstance(node, ast.AugAssign) else None if isinstance(getattr(node, "ctx", None), ast.Store) else node
        if isinstance(lookup, ast.Subscript) and self._may_lack_key(lookup, definition, names):
            return True
        return any(self._may_special_fail(name, *found) for name in special for found in self._members(name))

    def may_method_fail(self, name: str) -> bool:
        """Judges the call of a method. Without a member of that name, its object is taken for a new list, dict or text."""
        found = [name not in _PLAIN_METHODS if _is_plain(cls) else self._may_run_fail(member) for cls, member in self._members(name)]
        found += [self._may_run_fail(value) for value in self.reach.named.get(name, ()) if member_of(type(value), "__call__")]
        return any(found) if found else name not in _PLAIN_METHODS or self._value is None

    def _members(self, name: str) -> list[tuple[type, Any]]:
        return [(cls, namespace(cls, type)[name]) for cls in self.reach.classes if name in namespace(cls, type)]

    def _may_special_fail(self, name: str, cls: type, member: Any) -> bool:
        """Of the special methods that it cannot read, only those that take or guard data count."""
        if _is_plain(cls) or (name not in ("__setattr__", "__setitem__", "__enter__") and (is_standard(module_name(cls)) or not functions_in(member))):
            return False
        return self._may_run_fail(member)

    def _may_call_fail(self, call: ast.Call, definition: Optional[ast.AST], names: Mapping[str, Any]) -> bool:
        name, called = called_name(call), resolve(call.func, names)
        if called is not None:
            return self._may_run_fail(called)
        if isinstance(call.func, ast.Name):  # A wrapper passes its arguments on to the decorated function.
            is_decorated = any(isinstance(node, ast.Starred) for node in call.args) and name in _parameters(definition)
            return not is_decorated and (name in names or name not in _BUILT_IN)
        if any(self._holds_reporters(step, names) for step in steps(call.func)):
            return False
        if isinstance(call.func, ast.Call):
            return resolve(call.func.func, names) is not functools.wraps
        has_default = name == "pop" and len(call.args) == 2 and all(_is_plain(cls) for cls, _ in self._members(name))
        return not has_default and self.may_method_fail(name)

    def _values_of(self, node: ast.AST, names: Mapping[str, Any]) -> list[Any]:
        """Returns what a global or an attribute is known to hold."""
        value = resolve(node, names) if isinstance(node, ast.expr) else None
        return [value] if value is not None else self.reach.named.get(node.attr, []) if isinstance(node, ast.Attribute) else []

    def _holds_reporters(self, node: ast.AST, names: Mapping[str, Any]) -> bool:
        values = self._values_of(node, names)
        return bool(values) and all(map(is_reporter, values))

    def _may_lack_key(self, lookup: ast.Subscript, definition: Optional[ast.AST], names: Mapping[str, Any]) -> bool:
        """A key that the code computes may depend on the clock. Any other is taken for a name, such as that of a method."""
        containers = self._values_of(lookup.value, names) or ([self._value] if isinstance(lookup.value, ast.Attribute) else [])
        if (containers and all(map(has_defaults, containers))) or _is_guarded(lookup, definition):
            return False
        lacks_names = any(issubclass(type(each), dict) and set(map(type, dict.keys(each))) != {str} for each in containers)
        return _is_computed(lookup.slice, definition, frozenset()) or (lacks_names and not isinstance(lookup.slice, ast.Constant))

    def _may_run_fail(self, called: Any) -> bool:
        if is_reporter(called) or any(called is plain for plain in (*_PLAIN_FUNCTIONS, *_PLAIN_CLASSES)):
            return False
        if bases_of(called):
            members = (namespace(base, type).get(name) for base in bases_of(called) if not _is_plain(base) for name in ("__new__", "__init__", "__post_init__"))
            return any(member is not None and self._may_run_fail(member) for member in members)
        if functions := functions_in(called):
            return any(self._may_function_fail(layer) for function in functions for layer in layers_of(function))
        if type(called) is BuiltinFunctionType:
            return called is time.sleep or called.__module__ not in _PLAIN_MODULES
        method = member_of(type(called), "__call__")
        return type(method) is not FunctionType or self._may_run_fail(method)

    def _may_function_fail(self, function: Any) -> bool:
        module = module_name(function)
        if is_reporter(function) or function.__code__.co_filename == "<string>":  # That is the code of a dataclass.
            return False
        if is_standard(module):
            return module != "contextlib"
        if function not in self._failing:
            self._failing[function] = False  # A recursion gets this.
            if self._may_source_fail(function):  # The other negative answers may rest on that assumption.
                self._failing = {**{other: True for other, fails in self._failing.items() if fails}, function: True}
        return self._failing[function]

    def _may_source_fail(self, function: Any) -> bool:
        code, definition = function.__code__, definition_of(function)
        if not isinstance(definition, (ast.FunctionDef, ast.Lambda)):
            return True
        nodes = list(ast.walk(definition.body)) if isinstance(definition, ast.Lambda) else [node for part in definition.body for node in ast.walk(part)]
        names = {**visible_names(function), **dict.fromkeys((*code.co_varnames, *code.co_cellvars, *_parameters(definition)))}
        given = _parameters(definition) - {"self"}
        return _may_swallow_errors(code.co_name, nodes) or any(_divides_by(node, given) or self.may_fail(node, definition, names) for node in nodes)


def _is_plain(cls: type) -> bool:
    return id(cls) in _PLAIN_IDS or (module_name(cls) == "builtins" and issubclass(cls, BaseException))


def _parameters(definition: Optional[ast.AST]) -> set[str]:
    """It includes those of inner functions."""
    return {node.arg for node in ast.walk(definition) if isinstance(node, ast.arg)} if definition else set()


def _is_guarded(lookup: ast.Subscript, definition: Optional[ast.AST]) -> bool:
    """Reports whether a function tests for the key or sets it."""
    container, key = ast.unparse(lookup.value), ast.unparse(lookup.slice)
    guards = (f"{key} in {container}", f"{key} not in {container}", f"{container}.setdefault({key},", f"{container}[{key}] = ")
    return any(isinstance(node, (ast.Compare, ast.Call, ast.Assign)) and ast.unparse(node).startswith(guards) for node in ast.walk(definition or lookup))


def _divides_by(node: ast.AST, parameters: set[str]) -> bool:
    if not isinstance(node, ast.BinOp) or not isinstance(node.op, (ast.Div, ast.FloorDiv)):
        return False
    return any(isinstance(part, ast.Name) and part.id in parameters for part in ast.walk(node.right))


def _is_computed(key: ast.AST, definition: Optional[ast.AST], seen: frozenset[str]) -> bool:
    """The result of ``bisect`` does not count, because a histogram has a bucket for each."""
    if isinstance(key, ast.Name):
        statements = [node for node in ast.walk(definition) if isinstance(node, ast.Assign)] if definition and key.id not in seen else []
        return any(_is_computed(node.value, definition, seen | {key.id}) for node in statements if key.id in map(ast.unparse, node.targets))
    if isinstance(key, (ast.Attribute, ast.Tuple, ast.JoinedStr, ast.FormattedValue, ast.UnaryOp)):
        return any(_is_computed(part, definition, seen) for part in ast.iter_child_nodes(key) if isinstance(part, ast.expr))
    return not isinstance(key, (ast.Constant, ast.Slice)) and not (isinstance(key, ast.Call) and called_name(key).startswith("bisect"))


def _may_swallow_errors(name: str, nodes: list[ast.AST]) -> bool:
    """Recognizes a context manager that may hide the failure of a command on only some servers."""
    if name == "__exit__":
        return any(isinstance(node, ast.Return) and ast.unparse(node) not in ("return", "return None", "return False") for node in nodes)
    return any(isinstance(node, ast.Yield) for node in nodes) and any(isinstance(node, ast.ExceptHandler) for node in nodes)
