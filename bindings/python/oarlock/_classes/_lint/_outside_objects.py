"""Recognizes loggers, and the other objects that are not part of the state. Like ``_search``, it runs no code of the application."""

from __future__ import annotations

import ast
import contextlib
import dis
import functools
import logging
import os
import random
import sys
import time
import warnings
from collections.abc import Iterator
from pathlib import Path
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, Optional

from ..._failures import is_application, is_ours
from ..._values._objects import attributes_of
from ..._values._types import SCALARS, assigned_names
from .._functions import bases_of, called_name, mangled, member_of, namespace, resolve
from ._constructors import functions_from, read_after_restore
from ._inference import Program
from ._search import Body, Search

_LEVELS = frozenset(("debug", "info", "warning", "warn", "error", "exception", "critical"))
_WITHOUT_DATA = (time.sleep, warnings.warn)  # Other functions of Python's library may change their arguments.
_RAISE = dis.opmap["RAISE_VARARGS"]


class Place(NamedTuple):
    """A global, a local attribute or a library. Two names of one object have the same ``key``."""

    key: object
    value: Any


def steps(node: ast.AST) -> Iterator[ast.AST]:
    """Yields an expression such as ``a.b(c)[d]``, and then each that it begins with."""
    yield node
    while isinstance(node, (ast.Attribute, ast.Subscript, ast.Call)):
        node = node.func if isinstance(node, ast.Call) else node.value
        yield node


@functools.lru_cache(maxsize=1024)
def _is_in_record(module: str, file: str) -> bool:
    """Reports whether an installer has listed the file of a module, as ``pip install --target`` does beside the package."""
    parts, depth = Path(file).parts, module.count(".") + 1 + (Path(file).stem == "__init__")
    line = "\n" + "/".join(parts[-depth:]) + ","
    for record in Path(*parts[:-depth]).glob("*.dist-info/RECORD"):
        with contextlib.suppress(OSError):  # Without the proof, the code counts as the application's.
            if os.fsencode(line) in b"\n" + record.read_bytes():
                return True
    return False


class OutsideObjects:
    """The places of one program, and their uses."""

    def __init__(self, program: Program) -> None:
        self._program, self._state = program, attributes_of(program.state)
        types = program.types.values()
        self._fields = {name for t in types for name in (*t.keys, *(t.attributes - t.local))}
        self._locals = {name for t in types for name in t.local} - self._fields

    @functools.cached_property
    def code(self) -> tuple[list[Body], list[Body], list[type]]:
        """The methods that servers call, all the code that those run, and the classes that it creates."""
        program, search = self._program, Search(self._program)
        search.construct(program.root.cls, {})
        entered = [body for method in (*program.commands, *program.queries) for body in search.enter(method)]
        return entered, [*search.bodies, *read_after_restore(program)], [reached.called for reached in search.reached if bases_of(reached.called)]

    @functools.cached_property
    def uses(self) -> dict[object, list[tuple[ast.AST, Body]]]:
        """The expressions that name each place."""
        found: dict[object, list[tuple[ast.AST, Body]]] = {}
        for body in self.code[1]:
            for node in body.nodes:
                if (place := self.place(node, body)) is not None:
                    found.setdefault(place.key, []).append((node, body))
        return found

    def place(self, node: ast.AST, body: Body) -> Optional[Place]:
        """Returns the place that an expression itself names."""
        if isinstance(node, ast.Name):
            return self._place(node.id, body.names[node.id]) if node.id in body.names and node.id not in body.variables else None
        if isinstance(node, ast.Constant) and node.value in self._locals and isinstance(call := body.parents[node], ast.Call):
            return self._place(str(node.value), self._state.get(str(node.value)), is_local=True) if called_name(call) == "getattr" else None
        if not isinstance(node, ast.Attribute):
            return None
        name, owner = mangled(body.function, node.attr), resolve(node.value, body.names)
        if issubclass(type(owner), ModuleType):
            return self._place(name, member_of(owner, name))
        if name in self._locals:
            return self._place(name, self._state.get(name), is_local=True)
        may_be_hidden = name in self._fields or name in self._state or not bases_of(owner) or name in assigned_names(owner)
        value = None if may_be_hidden else member_of(owner, name)
        return None if type(value) in SCALARS or member_of(type(value), "__get__") else self._place(name, value)

    def _place(self, name: str, value: Any, is_local: bool = False) -> Optional[Place]:
        cls = type(value)
        if cls in SCALARS or cls is tuple:
            return Place(name, value)
        if any(value is function for function in _WITHOUT_DATA):
            return Place(id(value), value)
        if issubclass(cls, ModuleType) or cls in (FunctionType, BuiltinFunctionType, MethodType):
            module = str(namespace(value, ModuleType).get("__name__") if issubclass(cls, ModuleType) else value.__module__)
            return Place(("library", module.partition(".")[0]), value) if self._is_installed(module) else None
        is_read_elsewhere = issubclass(cls, (type, random.Random, functools.partial)) or value is os.environ
        is_stored = not is_local and any(base is stored for base in bases_of(cls) for stored in self._program.stored)
        return None if is_read_elsewhere or is_stored or is_ours(member_of(cls, "__module__")) else Place(id(value), value)

    def _is_installed(self, module: str) -> bool:
        file = str(member_of(sys.modules.get(module), "__file__"))
        is_installed = not {"site-packages", "dist-packages"}.isdisjoint(file.split(os.sep))
        return is_installed and not is_ours(module) and not is_application(module, file, self._program.packages)

    def is_own(self, cls: type) -> bool:
        """Reports whether the application defines a class."""
        module = str(member_of(cls, "__module__"))
        file = member_of(sys.modules.get(module), "__file__")
        if is_ours(module) or (file and module.partition(".")[0] not in self._program.packages and _is_in_record(module, str(file))):
            return False
        return module not in sys.modules or is_application(module, str(file or "<frozen >"), self._program.packages)

    def may_raise(self, place: Place, method: str) -> bool:
        """Reports whether an object of the application may refuse a call, as a rate limiter does."""
        functions = functions_from(type(place.value), [method, "__call__"]) if self.is_own(type(place.value)) else []
        return any(_RAISE in function.__code__.co_code[::2] for function in functions)

    def is_log_call(self, call: ast.Call, body: Body) -> bool:
        """Also recognizes a logger in an attribute or a variable, and that of any library."""
        if body.is_log_call(call):
            return True
        if not isinstance(call.func, ast.Attribute):
            return False
        attribute = mangled(body.function, getattr(call.func.value, "attr", ""))
        if attribute not in self._fields and issubclass(type(self._state.get(attribute)), (logging.Logger, logging.LoggerAdapter)):
            return call.func.attr in _LEVELS or call.func.attr == "log"
        name, places = called_name(call), (self.place(step, body) for step in steps(call.func.value))
        if name not in _LEVELS or body.callees[call]:
            return False
        classes = [*self.code[2], *map(type, self._state.values()), *(type(place.value) for place in places if place)]
        return not any(member_of(cls, name) is not None and self.is_own(cls) and not issubclass(cls, logging.Logger) for cls in classes)
