"""Finds the calls in an application's code that run a newer version of a command than the one that they name.

It reads bytecode, because the source may be missing. It follows calls by name from each method that a new group runs.

It runs no code of the application. A global may be a lazy proxy, which the lookup of any attribute would evaluate, and
``isinstance`` looks up ``__class__``. So only ``type(value)`` classifies a value.
"""

from __future__ import annotations

import collections
import contextlib
import dis
import functools
from collections.abc import Mapping
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, Optional

from .._failures import is_application, is_ours
from .._values._types import Type
from ._inner_calls import dispatches, newest_version, runs_instead

CONTAINER_METHODS = frozenset(name for cls in (list, set, dict, str, collections.deque, collections.Counter) for name in dir(cls))

_Entered = frozenset[tuple[type, str]]  # The class and the name of each running command, as in ``running.entered``.


class Redirection(NamedTuple):
    """The function ``caller`` calls the attribute ``called``, and the attribute ``newest`` runs."""

    caller: str
    called: str
    newest: str


class _Value(NamedTuple):
    """What is known about a value. The default is a value about which nothing is known."""

    declared: Optional[Type] = None
    bases: tuple[type, ...] = ()  # Where methods are looked up, after ``super()`` or the name of a base class.
    is_self: bool = False
    is_argument: bool = False
    module: Any = None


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


def _methods_of(cls: type) -> dict[str, Any]:
    members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).items()}
    return {name: member for name, member in members.items() if type(member) is FunctionType}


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


def _is_element(t: Type) -> bool:
    return "[" in t.path


def find_redirections(root: Type, packages: frozenset[str]) -> list[Redirection]:
    """Searches the code of a replicated class. See ``is_application`` for ``packages``."""
    search = _Search(root, packages)
    if not any(dispatches(function) for t in search.objects for function in _methods_of(t.cls).values()):
        return []
    for t in search.objects:
        for name, function in sorted(_methods_of(t.cls).items()):
            mark = getattr(function, "__oarlock__", None)
            if mark is None:
                is_entrance = name.startswith("__") and name.endswith("__") and is_own(function, packages)
            else:
                is_entrance = t is root and (mark.kind != "command" or newest_version(t.cls, mark.name or name) == name)
            if is_entrance:
                search.call(t, name, function, frozenset(), "")
    return sorted(search.found)


class _Search:
    def __init__(self, root: Type, packages: frozenset[str]) -> None:
        self.objects = [t for t in root.walk() if t.kind == "object"]
        self.found: set[Redirection] = set()
        self._packages = packages
        self._visited: set[tuple[Any, Optional[Type], _Entered]] = set()

    def call(self, t: Type, attribute: str, function: Any, entered: _Entered, caller: str) -> None:
        """Follows the call of a method on an object of type ``t``."""
        if dispatches(function) and (t.cls, name := function.__oarlock__.name or attribute) not in entered:
            newest = newest_version(t.cls, name)
            if runs_instead(getattr(t.cls, newest, None), function):
                if getattr(t.cls, newest).__oarlock__.legacy:  # This package's own versions only correct wrong results.
                    self.found.add(Redirection(caller, attribute, newest))
                return
            if attribute == newest:
                entered |= {(t.cls, name)}
        self._visit(function, t, entered)

    def _visit(self, function: Any, owner: Optional[Type], entered: _Entered) -> None:
        function = unwrap(function)
        if (function, owner, entered) in self._visited:
            return
        self._visited.add((function, owner, entered))
        code = function.__code__
        variables = dict.fromkeys(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount], _Value(is_argument=owner is None))
        if owner is not None and code.co_argcount:
            variables[code.co_varnames[0]] = _Value(owner, is_self=True)
        caller = function.__name__ if owner is None else f"{owner.cls.__name__}.{function.__name__}"
        self._read(code, variables, visible_names(function), owner, entered, caller)

    def _read(
        self, code: CodeType, variables: dict[str, _Value], names: Mapping[str, Any], owner: Optional[Type], entered: _Entered, caller: str
    ) -> None:
        top, inherited = _Value(), None  # The value that the last instruction has loaded, and that of a pending super().
        for step in dis.get_instructions(code):
            operation, name = step.opname, step.argval
            if isinstance(name, tuple) and "FAST" in operation:  # From Python 3.13, one instruction can have two variables.
                name = name[-1]
                operation = "LOAD_FAST" if "_LOAD_FAST" in operation else "STORE_FAST"
            if operation in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR"):
                top, inherited = self._attribute(inherited or top, name, owner, entered, caller), None
            elif operation == "LOAD_GLOBAL" and name == "super" and owner is not None:
                bases = owner.cls.__mro__
                position = bases.index(names["__class__"]) if names.get("__class__") in bases else 0
                inherited = _Value(owner, bases[position + 1 :], is_self=True)
            elif operation.startswith(("LOAD_FAST", "LOAD_DEREF")) and name in variables:
                top = variables[name]
            elif operation in ("LOAD_GLOBAL", "LOAD_DEREF"):
                top = self._global(names.get(name), owner, entered)
            elif operation in ("STORE_FAST", "STORE_DEREF"):
                variables[name], top = top, _Value()
            elif operation != "EXTENDED_ARG":
                top = _Value()
        for constant in code.co_consts:
            if type(constant) is CodeType:
                outer = {name: value for name, value in variables.items() if name in constant.co_freevars}
                self._read(constant, outer, names, owner, entered, caller)
            elif "getattr" in code.co_names:
                for name in constant if isinstance(constant, (tuple, frozenset)) else [constant]:
                    if isinstance(name, str):
                        self._attribute(_Value(is_argument=True), name, owner, entered, caller)

    def _global(self, value: Any, owner: Optional[Type], entered: _Entered) -> _Value:
        """Follows a function or a class of the application that is outside the state."""
        if issubclass(type(value), ModuleType):
            return _Value(module=value)
        members = [value]
        if issubclass(type(value), type):
            if owner is not None and any(value is base for base in owner.cls.__mro__):
                return _Value(owner, value.__mro__, is_self=True)
            is_state = any(value is base for t in self.objects for base in t.cls.__mro__)
            members = [] if is_state else [function for member in namespace(value, type).values() for function in functions_in(member)]
        for member in members:
            if type(member) is FunctionType and is_own(member, self._packages):
                self._visit(member, None, entered)
        return _Value()

    def _attribute(self, value: _Value, name: str, owner: Optional[Type], entered: _Entered, caller: str) -> _Value:
        """Follows the methods that an attribute may be, and returns what is known about it."""
        if value.module is not None:
            return self._global(namespace(value.module, ModuleType).get(name), owner, entered)
        if value.declared is not None and value.declared.kind != "any":
            types = [value.declared] if value.declared.kind == "object" else []
        else:  # Take `seen.add(1)` for the method of a set, unless the state has objects that only a variable can reach.
            types = [t for t in self.objects if name not in CONTAINER_METHODS or value.is_argument or _is_element(t)]
        for t in types:
            member = next((vars(base)[name] for base in value.bases or t.cls.__mro__ if name in vars(base)), None)
            is_another_object = _is_element(t) and not value.is_self
            for function in functions_in(member):
                self.call(t, name, function, frozenset() if is_another_object else entered, caller)
        return next((_Value(field.type) for field in (value.declared.fields if value.declared else ()) if field.name == name), _Value())
