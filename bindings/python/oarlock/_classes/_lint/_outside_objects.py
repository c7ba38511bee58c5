"""Recognizes loggers, and the other objects that are not part of the state. Like ``_search``, it runs no code of the application."""

from __future__ import annotations

import ast
import builtins
import functools
import logging
import os
import random
import warnings
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, Optional

from ..._failures import is_ours
from ..._values._objects import attributes_of
from ..._values._types import SCALARS, assigned_names
from .._functions import LOGGERS, bases_of, called_name, is_in, is_installed, mangled, member_of, module_name, resolve
from ._constructors import read_after_restore
from ._failing_calls import Outlet, steps
from ._flow import assigned_values, is_parameter, owner_of_dict
from ._inference import Program
from ._reach import Reach, is_reporter
from ._search import Body, Search

_LEVELS = frozenset(("debug", "info", "warning", "warn", "error", "exception", "critical", "log"))
_ANY_LOCAL = "vars()"  # The key of the uses that may read each local attribute.
_ON_FUNCTION = "function"  # With a name, it forms the key of an attribute such as ``wrapper.calls``.


class Place(NamedTuple):
    """A global, a local attribute or a library. Two names of one object have the same ``key``."""

    key: object
    value: Any
    is_local: bool = False


class OutsideObjects:
    """The places of one program, and their uses."""

    def __init__(self, program: Program) -> None:
        self._program, self._state = program, attributes_of(program.state)
        types = program.types.values()
        self._fields = {name for t in types for name in (*t.keys, *(t.attributes - t.local))}
        self._locals = {name for t in types for name in t.local} - self._fields
        self._outlets: dict[int, Outlet] = {}
        self._places: dict[tuple[object, int], Place] = {}  # Those in ``_uses``.

    @functools.cached_property
    def code(self) -> tuple[list[Body], list[Body], list[type]]:
        """The methods that servers call, all the code that those run, and the classes that it creates."""
        program, search = self._program, Search(self._program)
        search.construct(program.root.cls, {})
        entered = [body for method in (*program.commands, *program.queries) for body in search.enter(method)]
        return entered, [*search.bodies, *read_after_restore(program)], [reached.called for reached in search.reached if bases_of(reached.called)]

    @functools.cached_property
    def _uses(self) -> dict[object, list[tuple[ast.AST, Body]]]:
        found: dict[object, list[tuple[ast.AST, Body]]] = {}
        for body in self.code[1]:
            for node in body.nodes:
                if (place := self.place(node, body)) is not None:
                    self._places[place.key, id(place.value)] = place
                    found.setdefault(place.key, []).append((node, body))
                elif (owner := owner_of_dict(node, body)) and any(value.cls is Any or value.cls in self._with_locals for value in body.of(owner)):
                    found.setdefault(_ANY_LOCAL, []).append((node, body))
                elif name := self._name_on_function(node, body):
                    found.setdefault((_ON_FUNCTION, name), []).append((node, body))
        return found

    def _name_on_function(self, node: ast.AST, body: Body) -> str:
        """Returns the attribute that a node may read from a function in a variable, or with ``getattr``."""
        if isinstance(node, ast.Call) and called_name(node) == "getattr" and len(node.args) > 1 and isinstance(node.args[1], ast.Constant):
            name = str(node.args[1].value)
            return name if name not in self._fields or type(resolve(node.args[0], body.names)) is FunctionType else ""
        return node.attr if isinstance(node, ast.Attribute) and node.attr not in self._fields and getattr(node.value, "id", "") in body.variables else ""

    @functools.cached_property
    def _with_locals(self) -> set[type]:
        return {cls for cls, t in self._program.types.items() if t.local}

    @functools.cached_property
    def _readers(self) -> list[tuple[Place, Reach]]:
        return [(place, Reach(place.value, enters_metrics=True)) for place in self._places.values()] if self._uses else []

    def uses(self, place: Place) -> list[tuple[ast.AST, Body]]:
        """Returns the expressions that name a place."""
        return [*self._uses.get(place.key, ()), *(self._uses.get(_ANY_LOCAL, ()) if place.is_local else ())]

    def sharing_data(self, place: Place) -> list[Place]:
        """Returns the other places through which a method may read the data of one."""
        mutable = self.outlet(place.value).reach.mutable
        readers = [(other, reach) for other, reach in self._readers if other.key != place.key]
        return [other for other, reach in readers if not mutable.isdisjoint(reach.mutable) or (not place.is_local and place.key in reach.named)]

    def outlet(self, value: Any) -> Outlet:
        """Returns the judge of the uses of a value."""
        if id(value) not in self._outlets:
            self._outlets[id(value)] = Outlet(value)
        return self._outlets[id(value)]

    def may_fail(self, node: ast.AST, place: Place, body: Body) -> bool:
        """Judges the whole expression or statement that begins with a node, such as ``a.b(c)[d] += 1``."""
        while isinstance(parent := body.parents.get(node), (ast.Attribute, ast.Subscript, ast.Call)) and node in steps(parent):
            node = parent
        is_subject = node in (getattr(parent, "context_expr", None), getattr(parent, "target", None), *getattr(parent, "comparators", ()))
        path = [parent, *steps(node)] if parent and is_subject else list(steps(node))
        return any(self.outlet(place.value).may_fail(step, body.definition, body.names) for step in path)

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
        if type(owner) is FunctionType and not name.startswith("__"):  # A wrapper has copies of the attributes.
            return Place((_ON_FUNCTION, name), vars(owner).get(name))
        if name in self._locals:
            return self._place(name, self._state.get(name), is_local=True)
        may_be_hidden = name in self._fields or name in self._state or not bases_of(owner) or name in assigned_names(owner)
        value = None if may_be_hidden else member_of(owner, name)
        return None if type(value) in SCALARS or member_of(type(value), "__get__") else self._place(name, value)

    def _place(self, name: str, value: Any, is_local: bool = False) -> Optional[Place]:
        cls, module = type(value), module_name(value)
        if cls in SCALARS or cls is tuple:
            return Place(name, value, is_local)
        if value is warnings.warn:  # Other functions of Python's library may change their arguments.
            return Place(id(value), value)
        if issubclass(cls, ModuleType) or cls in (FunctionType, BuiltinFunctionType, MethodType):
            is_library = (is_installed(module) or is_reporter(value)) and not is_ours(module) and not is_in(module, self._program.packages)
            return Place(("library", module.partition(".")[0]), value, is_local) if is_library else None
        is_read_elsewhere = issubclass(cls, (type, random.Random, functools.partial)) or value is os.environ
        is_stored = not is_local and any(base is stored for base in bases_of(cls) for stored in self._program.stored)
        return None if is_read_elsewhere or is_stored or is_ours(module) else Place(id(value), value, is_local)

    def is_log_call(self, call: ast.Call, body: Body) -> bool:
        """Also recognizes a logger in an attribute or a variable, and a variable that holds a method of one."""
        return body.is_log_call(call) or self._is_log_function(call.func, body, not body.callees[call])

    def _is_log_function(self, node: Optional[ast.AST], body: Body, may_guess: bool, seen: frozenset[str] = frozenset()) -> bool:
        if isinstance(node, ast.IfExp):
            return all(self._is_log_function(part, body, may_guess, seen) for part in (node.body, node.orelse))
        if isinstance(node, ast.Name) and node.id in body.variables:
            values = assigned_values(node.id, body) if node.id not in seen and not is_parameter(node.id, body) else []
            return bool(values) and all(self._is_log_function(value, body, may_guess, seen | {node.id}) for value in values)
        if isinstance(node, ast.Name):
            called = resolve(node, body.names)
            return called is builtins.print or (type(called) is MethodType and is_in(module_name(called), LOGGERS) and called.__name__ in _LEVELS)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "getattr" and node.args:
            return is_in(module_name(resolve(node.args[0], body.names)), LOGGERS)
        if not isinstance(node, ast.Attribute) or node.attr not in _LEVELS:
            return False
        attribute = mangled(body.function, getattr(node.value, "attr", ""))
        if attribute not in self._fields and issubclass(type(logger := self._state.get(attribute)), (logging.Logger, logging.LoggerAdapter)):
            return not self.outlet(logger).may_method_fail(node.attr)
        if not may_guess:
            return False
        # An unknown object is a logger unless the program has another class or function with that name.
        values = [place.value for step in steps(node.value) if (place := self.place(step, body))]
        reaches = [self.outlet(value).reach for value in values]
        classes = [*self.code[2], *map(type, self._state.values()), *(cls for reach in reaches for cls in reach.classes)]
        members = [*(member_of(cls, node.attr) for cls in classes), *(value for reach in reaches for value in reach.named.get(node.attr, ()))]
        return all(member is None or is_reporter(member) for member in members)
