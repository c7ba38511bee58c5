"""Works out which classes an expression may have, so that a search can tell which property or operator it runs.

No result depends on it, unlike on ``_expressions``. It runs no code of the application.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ..._values._types import SCALARS, Field, Type
from .._functions import bases_of

CONTAINERS_MAX = 4  # Nothing is known of a value inside more containers.
ITEMS_MAX = 30  # So many items stand for a global container.

REBUILT = "<rebuilt>"  # The origin of the state.
RECEIVED = "<received>"  # The origin of arguments.


class Value(NamedTuple):
    """One possibility for the value of an expression."""

    cls: Any
    around: tuple[type, ...] = ()  # The containers around the instance, outermost first. Each is list or dict.
    origin: str = ""  # REBUILT, RECEIVED, the name of a global, or nothing for a new object.


Values = frozenset[Value]

UNKNOWN = frozenset([Value(Any)])
FOREIGN = frozenset([Value(object)])  # It has none of the program's classes.
NONE = frozenset([Value(type(None))])


class Entrance(NamedTuple):
    """A command, a migration, the method of a timer, or a query."""

    cls: type
    function: Any
    arguments: Mapping[str, Field]
    result: Type
    kind: str

    def __str__(self) -> str:
        return f"{self.cls.__name__}.{self.function.__name__}"


class Program:
    """The methods of a replicated class, and the classes of its state and its arguments. ``state`` is a new state.
    ``root`` is its type, and ``fields`` is the same without tables."""

    def __init__(self, root: Type, fields: Type, state: Any, commands: list[Entrance], queries: list[Entrance], packages: frozenset[str]) -> None:
        self.root, self.fields, self.state, self.packages = root, fields, state, packages
        self.commands, self.queries = commands, queries
        self.stored = {t.cls: t for t in root.walk() if t.has_fields}
        arguments = (t for method in (*commands, *queries) for field in method.arguments.values() for t in field.type.walk())
        self.types = {**{t.cls: t for t in arguments if t.has_fields}, **self.stored}  # A subclass gets the type of its base.
        self._by_id = {id(cls): t for cls, t in self.types.items()}  # A metaclass may define ==.

    def instance(self, cls: type, origin: str = "") -> Values:
        """Describes an instance of a class that the code names. From then on, a subclass may stand where its base is declared."""
        t = next((self._by_id[id(base)] for base in bases_of(cls) if id(base) in self._by_id), None)
        if t is None:
            return FOREIGN
        self.types.setdefault(cls, t)
        return frozenset([Value(cls, (), origin)])

    def declared(self, t: Type, origin: str, depth: int = 0) -> Values:
        """Describes the values of a type."""
        none = NONE if t.optional else frozenset()
        t = t.target or t
        if t.variants:
            return none.union(*(self.declared(variant.type, origin, depth) for variant in t.variants))
        if t.cls is None or t.kind == "TypedDict" or depth > CONTAINERS_MAX:
            return none | UNKNOWN
        if t.children:
            return none | inside(dict if t.cls is dict else list, union(self.declared(child, origin, depth + 1) for child in t.children))
        subclasses = [cls for cls in self.types if cls not in self.stored and t.cls in bases_of(cls)] if t.kind == "object" else []
        return none | {Value(cls, (), origin) for cls in (t.cls, *subclasses)}

    def constant(self, value: Any, name: str, depth: int = 0) -> Values:
        """Describes a global."""
        if issubclass(type(value), type):
            self.instance(value)
        if not any(type(value) is cls for cls in (dict, list, tuple, set, frozenset)) or depth > 1:
            return self.instance(type(value), name)
        items = itertools.chain.from_iterable(value.items()) if type(value) is dict else value
        found = union(self.constant(item, name, depth + 1) for item in list(itertools.islice(items, ITEMS_MAX)))
        return inside(dict if type(value) is dict else list, found or UNKNOWN)

    def objects(self, values: Values) -> list[Value]:
        """Returns the instances of the program's classes, in a stable order."""
        found = (value for value in values if not value.around and value.cls in self.types)
        return sorted(found, key=lambda value: (value.cls.__name__, value.origin))


def literal(value: Any) -> Values:
    """Describes a constant or a default. A false one counts as a bool, because only its truth matters."""
    if value is None:
        return NONE
    return frozenset([Value(type(value) if value else bool)]) if any(type(value) is cls for cls in SCALARS) else UNKNOWN


def union(parts: Iterable[Values]) -> Values:
    """Returns all possibilities."""
    return frozenset(itertools.chain.from_iterable(parts))


def inside(container: type, values: Values) -> Values:
    """Describes a container of some values."""
    return frozenset(value._replace(around=(container, *value.around)) if len(value.around) < CONTAINERS_MAX else Value(Any) for value in values)


def items_of(values: Values, *containers: type) -> Values:
    """Describes the items of those values that are one of the containers."""
    return frozenset(value._replace(around=value.around[1:]) if value.around and value.around[0] in containers else Value(Any) for value in values - NONE)


def built_in_result(name: str, subject: Values) -> Values:
    """Describes the result of a container's method, or of a built-in function with this first argument. A pair counts as
    a dict, because only its second item is known."""
    if name in ("get", "pop", "popleft", "setdefault"):
        return items_of(subject, list, dict) | (NONE if name == "get" else frozenset())
    if name in ("min", "max", "next"):
        return items_of(subject, list)
    items = items_of(subject, dict if name in ("values", "items") else list)
    if name in ("items", "enumerate"):
        return inside(list, inside(dict, items))
    return inside(list, items) if name in ("values", "list", "tuple", "sorted", "reversed", "iter") else UNKNOWN
