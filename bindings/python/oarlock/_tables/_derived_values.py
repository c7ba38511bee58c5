"""Prepares the values that are derived from a state for ``after_restore``, after a command was undone.

A restore runs those methods on new objects, so a correct method may fill what the constructor has left empty. An undo runs
them on the objects that the command has used (design/python.md#local-attributes).
"""

from __future__ import annotations

import collections
import dis
import functools
import inspect
from collections.abc import Container, Iterable, Iterator
from types import CodeType, FunctionType
from typing import Any

from .._values._after_restore import marked_names
from .._values._objects import set_attribute
from .._values._types import Type

_CONTAINERS = (dict, list, set, collections.deque)
# An expression that has no other names and no constants, such as collections.defaultdict(list), is an empty container.
_CONTAINER_NAMES = frozenset("collections dict list set deque defaultdict Counter OrderedDict int float str".split())
_ATTRIBUTE_USES = ("LOAD_ATTR", "LOAD_METHOD", "STORE_ATTR", "DELETE_ATTR")
_CACHED_METHOD = type(functools.lru_cache(len))


def _functions(cls: type, methods: Iterable[str]) -> list[FunctionType]:
    """Returns some methods of a class and of its bases, and the methods that those use on ``self``."""
    names, found = list(methods), []
    for name in names:
        for member in (vars(base).get(name) for base in cls.__mro__):
            if type(member) is FunctionType and (function := inspect.unwrap(member)).__code__.co_argcount:
                found.append(function)
                names += {other for other in _attributes_of_self(function) if other not in names}
    return found


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for inner in filter(inspect.iscode, code.co_consts):  # Up to Python 3.11, a comprehension has code of its own.
        yield from _instructions(inner)


def _attributes_of_self(function: FunctionType) -> Iterator[str]:
    own, instructions = function.__code__.co_varnames[0], list(_instructions(function.__code__))
    for instruction, following in zip(instructions, instructions[1:]):
        loaded = instruction.argval[-1:] if type(instruction.argval) is tuple else (instruction.argval,)  # Python 3.13 joins two loads.
        if loaded == (own,) and following.opname in _ATTRIBUTE_USES:
            yield following.argval


def _attribute_names(functions: Iterable[FunctionType]) -> list[str]:
    """Returns a name for each use of an attribute of any object."""
    return [each.argval for function in functions for each in _instructions(function.__code__) if each.opname in _ATTRIBUTE_USES]


def names_used_after_restore(root: Type) -> set[str]:
    """Returns the attributes that the methods with ``after_restore`` use, anywhere in a state."""
    classes = {t.cls for t in root.walk() if t.has_fields}
    return {name for cls in classes for name in _attribute_names(_functions(cls, marked_names(cls)))}


def _is_empty(expression: list[dis.Instruction]) -> bool:
    """Reports whether the instructions build an empty container or the number 0. Bytecode is there also without the source."""

    def adds_nothing(instruction: dis.Instruction) -> bool:
        operation, value = instruction.opname, instruction.argval
        if operation in ("LOAD_GLOBAL", "LOAD_ATTR", "LOAD_METHOD"):
            return value in _CONTAINER_NAMES
        if operation in ("BUILD_MAP", "BUILD_LIST", "LOAD_CONST", "LOAD_SMALL_INT"):
            return _is_zero(value)
        return "CALL" in operation or operation in ("PUSH_NULL", "NOP", "EXTENDED_ARG")

    return bool(expression) and all(map(adds_nothing, expression))


def _empty_attributes(cls: type) -> set[str]:
    """Returns the attributes that a constructor leaves as an empty container or 0, apart from calling ``after_restore``."""
    rebuilders = _functions(cls, marked_names(cls))
    constructors = [function for function in _functions(cls, ("__init__", "__post_init__", "model_post_init")) if function not in rebuilders]
    private = getattr(cls, "__private_attributes__", {})  # A model of pydantic declares them.
    emptied: collections.Counter[str] = collections.Counter()
    for function in constructors:
        statement: list[dis.Instruction] = []
        for instruction in dis.get_instructions(function):
            if instruction.opname == "STORE_ATTR" and _is_empty(statement[:-1]):  # The last instruction has loaded self.
                emptied[instruction.argval] += 1
            ends_statement = instruction.opname.startswith(("STORE_", "POP_", "RESUME"))
            statement = [] if ends_statement else [*statement, instruction]
    declared = {name for name, attribute in private.items() if attribute.default_factory in _CONTAINERS or _is_zero(attribute.default)}
    uses = collections.Counter(_attribute_names(constructors))
    return {name for name in (*emptied, *declared) if uses[name] == emptied[name]}  # Any other use may fill it.


def _is_zero(value: object) -> bool:
    return type(value) in (int, float) and value == 0


class DerivedValues:
    """What the objects of one class derive from the state. It empties only attributes that are in ``used``."""

    def __init__(self, cls: type, local: frozenset[str], used: set[str]) -> None:
        members = {name: member for base in reversed(cls.__mro__) for name, member in vars(base).copy().items()}
        self.refilled = local & used & _empty_attributes(cls) if local & used else frozenset()
        self.properties = {name for name in local if type(members.get(name)) is functools.cached_property}
        self._methods = [member for member in members.values() if type(member) is _CACHED_METHOD]

    def __bool__(self) -> bool:
        return bool(self.refilled or self.properties or self._methods)

    def forget(self, instance: Any, spared: Container[int]) -> None:
        """Makes them as a restore leaves them. A container is emptied in place, because other objects may refer to it.
        ``spared`` has the ids of containers that must stay."""
        for method in self._methods:
            method.cache_clear()
        for name in self.properties:
            vars(instance).pop(name, None)
        for name in self.refilled:
            value = getattr(instance, name, None)
            if isinstance(value, _CONTAINERS) and id(value) not in spared:
                value.clear()
            elif type(value) is int:
                set_local(instance, name, 0)
            elif type(value) is float:
                set_local(instance, name, 0.0)


def set_local(instance: Any, name: str, value: object) -> None:
    """Assigns a local attribute without the code of its class."""
    if name in (private := getattr(instance, "__pydantic_private__", None) or {}):
        private[name] = value
    else:
        set_attribute(instance, name, value)
