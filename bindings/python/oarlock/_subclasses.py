"""Describes dataclasses that a state holds although no annotation names them. Most are subclasses of declared ones."""

from __future__ import annotations

import collections
import dataclasses
import functools

from ._codecs import initial_value
from ._types import Field, Type, default_of


class Subclasses(dict[type, Type]):
    """Maps each such class to a type, in which inherited fields are active, renamed or dropped as in the declared base
    class. Its path is empty, because it is not in the schema. Only its own fields can be ``constant``."""

    def __init__(self, declared: dict[type, Type]) -> None:
        self._declared = declared

    def __missing__(self, cls: type) -> Type:
        base = next((self._declared[base] for base in cls.__mro__ if base in self._declared), Type("object", "", ""))
        inherited, fields = {field.name: field for field in base.fields}, []
        own = {field.name for field in dataclasses.fields(cls)} - inherited.keys()
        for field in dataclasses.fields(cls):
            name, (default, constant) = field.name, default_of(field)
            if name in base.inactive:
                continue
            if default is None and field.init and name in inherited:
                default = functools.partial(initial_value, inherited[name])
            stored = name if base.first_name(name) in own else base.first_name(name)
            constant = name in own and (constant or default in (set, collections.deque, collections.Counter))
            t = Type("any", inherited[name].type.path if name in inherited else "", f"{cls.__name__}.{name}")
            fields.append(Field(name, stored, stored, t, default, constant, field.init))
        self[cls] = dataclasses.replace(base, path="", where=cls.__name__, cls=cls, fields=tuple(fields))
        return self[cls]
