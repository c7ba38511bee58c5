"""Finds a release that gives a field another class of container, because an existing group keeps the old one.

No schema tells a dict from a defaultdict in a loose field, so no activation can wait for this. Only a difference that nothing
but an edit explains may refuse a start, because an unchanged program must be able to restart.
"""

from __future__ import annotations

import ast
import collections
from collections.abc import Iterator
from typing import Any

from ..._values._objects import attributes_of
from ..._values._types import Field, Type
from .._functions import called_name, functions_in, mangled, unwrap
from .._refusals import Finding
from .._source import definition_of
from ._search import CONSTRUCTORS

_DISPLAYS: dict[type, str] = {ast.Dict: "dict", ast.DictComp: "dict", ast.List: "list", ast.ListComp: "list", ast.Tuple: "tuple"}


class InitialContainers:
    """The classes of the containers in the fields of a new state."""

    def __init__(self, root: Type, state: Any) -> None:
        self._root = root
        self._found = [(field, cls) for _, field, cls in _containers(root, state)]
        self._by_path = {field.type.path: cls for field, cls in self._found}

    def missing_in(self, state: Any) -> Iterator[tuple[list[tuple[type, str]], Finding]]:
        """Explains each field of a restored state that has another class, unless a method is seen to put one there. Each comes
        with the classes and the fields that lead to it."""
        for route, field, stored in _containers(self._root, state):
            initial = self._by_path.get(field.type.path, stored)
            if stored is not initial and set(self._assigned_to(field.name)) <= {initial.__name__}:
                yield route, Finding(f"{route[-1][0].__name__}.{field.name}", _explain(field, stored, initial))

    def changed_since(self, previous: InitialContainers) -> Iterator[str]:
        """Explains each field that starts with another class than in the previous release."""
        for field, initial in self._found:
            stored = previous._by_path.get(field.type.path, initial)
            if stored.__name__ != initial.__name__:  # Each release has its own subclasses.
                yield _explain(field, stored, initial)

    def _assigned_to(self, name: str) -> Iterator[str]:
        """Yields the class or the function that creates each later value of an attribute, or "" if that is unknown."""
        classes = {base for t in self._root.walk() if t.kind == "object" for base in t.cls.__mro__}
        members = [member for cls in classes for key, member in vars(cls).copy().items() if key not in CONSTRUCTORS]
        for function in (unwrap(function) for member in members for function in functions_in(member)):
            definition = definition_of(function)
            for node in ast.walk(definition) if definition else ():
                if isinstance(node, ast.Assign) and any(mangled(function, getattr(target, "attr", "")) == name for target in node.targets):
                    yield called_name(node.value) if isinstance(node.value, ast.Call) else _DISPLAYS.get(type(node.value), "")


def _containers(t: Type, instance: Any) -> Iterator[tuple[list[tuple[type, str]], Field, type]]:
    """It does not look inside containers, so its time does not depend on the size of the state."""
    values = attributes_of(instance)
    for field in t.fields:
        value = values.get(field.name)
        if field.type.has_fields:
            yield from (([(t.cls, field.name), *route], inner, cls) for route, inner, cls in _containers(field.type, value))
        elif isinstance(value, (dict, list, tuple, collections.deque)):
            yield [(t.cls, field.name)], field, type(value)


def _explain(field: Field, stored: type, initial: type) -> str:
    return (
        f"{field.type.where} starts as a {initial.__name__} in this program, but an existing cluster keeps its {stored.__name__}, "
        f"so old and new commands can fail or lose data: keep the {stored.__name__}, or convert it in an @oarlock.migration"
    )
