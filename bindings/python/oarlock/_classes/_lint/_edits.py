"""Finds the edits of a class that would give stored objects wrong values (design/python.md#stored-values)."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator
from typing import Any

from ..._values._codecs import empty_value
from ..._values._empty_fields import collecting, explain_empty, omit_warning
from ..._values._objects import attributes_of
from ..._values._types import Type
from .._functions import bases_of, called_name, mangled
from .._refusals import Finding
from ._inference import Entrance, Program
from ._search import Search

_BY_NAME = frozenset(("setattr", "__setattr__", "vars", "__dict__"))


class Assignments:
    """The attributes that some methods may set, on any object. It runs no code of the application."""

    def __init__(self, program: Program, methods: Iterable[Entrance]) -> None:
        search = Search(program, every_object=True)
        for method in methods:
            search.enter(method)
        self._names: set[str] = set()
        self._created = [reached.called for reached in search.reached if bases_of(reached.called)]
        self._is_unknown = not all(body.nodes for body in search.bodies)  # The source is missing.
        for body in search.bodies:
            for node in body.nodes:
                if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
                    self._names.add(mangled(body.function, node.attr))
                elif isinstance(node, (ast.keyword, ast.Constant)):
                    self._names.add(str(node.arg if isinstance(node, ast.keyword) else node.value))
                self._is_unknown |= (called_name(node) if isinstance(node, ast.Call) else getattr(node, "attr", "")) in _BY_NAME

    def may_set(self, cls: type, name: str) -> bool:
        """Reports whether the methods may give an attribute its value, also by creating a new object."""
        return self._is_unknown or name in self._names or any(created is cls for created in self._created)


def fields_without_default(own: Type, active: Type, initial: Any) -> Iterator[tuple[type, str, Finding]]:
    """Yields each new field that the activation would leave empty, with its class and name. ``own`` is the program's type
    under its own schema, and ``initial`` is a new state.

    It does not look for stored objects, because a command can add one after the leader's trial snapshot.
    """
    inactive = {t.path: t.inactive for t in active.walk()}
    from_constructor = set(_paths_of_objects(own, initial))
    for t in own.walk():
        for field in t.fields:
            is_new = field.name in inactive.get(t.path, ()) and not field.omissible
            lacks_default = field.declared is not None and field.default is None and field.agreed is None
            if not is_new or not lacks_default or t.path in from_constructor:
                continue
            with collecting():
                text = explain_empty(field, empty_value(field.type))
            if text:
                omit_warning(field)
                yield t.cls, field.name, Finding(f"{t.cls.__name__}.{field.name}", text)


def _paths_of_objects(t: Type, instance: Any) -> Iterator[str]:
    """An ordinary object outside containers takes a new field from the initial state."""
    if t.kind == "object" and type(instance) is t.cls:
        yield t.path
        for field in t.fields:
            yield from _paths_of_objects(field.type, attributes_of(instance).get(field.name))
