"""Lists what an object outside the state holds, and the globals that its code names. It runs no code of the application."""

from __future__ import annotations

import collections
import contextlib
import dis
import enum
import functools
import gc
import io
import re
from collections.abc import Iterator
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from ..._failures import is_ours
from ..._values._objects import RESOURCES
from ..._values._types import SCALARS
from .._functions import LOGGERS, METRICS, bases_of, functions_in, is_in, is_standard, member_of, module_name, namespace, visible_names

OBJECTS_MAX = 2000

_SCALAR_IDS = frozenset(map(id, SCALARS))  # A metaclass may define a hash.
_WITHOUT_DATA = (type, ModuleType, FunctionType, BuiltinFunctionType, MethodType, tuple, frozenset, re.Pattern, enum.Enum, *RESOURCES)


def is_reporter(value: Any) -> bool:
    """Reports whether a module, a function, a class or an object belongs to a known library for logs or metrics."""
    return is_in(module_name(value), (*LOGGERS, *METRICS))


def attributes_in(value: Any) -> dict[str, Any]:
    """Unlike ``vars``, it evaluates no lazy proxy."""
    if not bases_of(value) and type(member_of(type(value), "__dict__")) is not property:
        with contextlib.suppress(AttributeError):  # It has only slots.
            return dict(object.__getattribute__(value, "__dict__"))
    return {}


class Reach:
    """It ends at loggers and files, and at the code of Python and of oarlock. It looks into a known library's metric only with ``enters_metrics``."""

    def __init__(self, start: Any, enters_metrics: bool = False) -> None:
        self._start, self._enters_metrics = start, enters_metrics
        self.classes: list[type] = []
        self.named: dict[str, list[Any]] = collections.defaultdict(list)  # The values of attributes and globals.
        self.mutable: set[int] = set()  # The ids of the objects that can keep data.
        seen: dict[int, Any] = {}
        pending = [start]
        for value in pending:
            if id(value) not in seen and len(seen) < OBJECTS_MAX:
                seen[id(value)] = value
                pending += (inner for inner in self._visit(value) if id(type(inner)) not in _SCALAR_IDS)
        self.is_complete = len(seen) < OBJECTS_MAX

    def _visit(self, value: Any) -> Iterator[Any]:
        """Records a value, and yields those that it leads to."""
        cls, module = type(value), module_name(value)
        is_read = not is_ours(module) and not is_standard(module) and not is_reporter(value)
        if issubclass(cls, ModuleType):
            yield from self._name(namespace(value, ModuleType)) if value is self._start and is_read else ()
        elif bases_of(value):
            self.classes.append(value)
            yield from bases_of(value)[1:]
            yield from self._name(namespace(value, type)) if is_read else ()
        elif cls is FunctionType:
            yield from self._name(_globals_of(value)) if is_read else ()
            yield from (*self._name(vars(value)), vars(value).get("__wrapped__"), value.__defaults__, *(value.__kwdefaults__ or {}).values())
        elif not is_ours(module):
            yield cls
            if not is_in(module, LOGGERS) and not issubclass(cls, _WITHOUT_DATA) and member_of(cls, "__get__") is None:
                self.mutable.add(id(value))
            is_closed = is_reporter(value) and not (self._enters_metrics and is_in(module, METRICS))
            if not is_closed and not issubclass(cls, (*RESOURCES, io.TextIOWrapper)):
                yield from (*self._name(attributes_in(value)), *gc.get_referents(value))

    def _name(self, members: Any) -> list[Any]:
        """It leaves out the data that Python itself keeps in a class or a module."""
        found = {name: value for name, value in members.items() if functions_in(value) or not re.fullmatch(r"__\w+__|_abc_impl", str(name))}
        for name, value in found.items():
            self.named[name].append(value)
        return list(found.values())


def _globals_of(function: Any) -> dict[str, Any]:
    """Returns the variables that a function names, also those of the modules that it names."""
    (variables, attributes), visible = _names_in(function.__code__), visible_names(function)
    found = {name: visible[name] for name in variables if name in visible}
    modules = [value for value in found.values() if issubclass(type(value), ModuleType) and not is_standard(module_name(value))]
    return {**{name: member for module in modules for name in attributes if (member := member_of(module, name)) is not None}, **found}


@functools.lru_cache(maxsize=1024)
def _names_in(outer: CodeType) -> tuple[list[str], list[str]]:
    """Returns the outer variables of a function and of those inside it, and all their names."""
    codes = [outer]
    for code in codes:
        codes += (constant for constant in code.co_consts if type(constant) is CodeType)
    variables = [step.argval for code in codes for step in dis.get_instructions(code) if step.opname.endswith("_GLOBAL")]
    return [*variables, *outer.co_freevars], [name for code in codes for name in code.co_names]
