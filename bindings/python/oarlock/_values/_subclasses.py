"""Describes classes that a state holds although no annotation names them. Most are subclasses of declared ones.

They get no schema items, because those would depend on the order of imports.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import sys
from collections.abc import Mapping
from typing import Any, Optional

from ._codecs import initial_value
from ._empty_fields import is_default
from ._records import Obstacle
from ._types import Field, Layout, Type, set_by_post_init, untyped_fields


def class_name(cls: type) -> str:
    """Returns the name under which snapshots have a class."""
    return f"{cls.__module__}:{cls.__qualname__}"


def find_class(name: str) -> Any:
    """The inverse of ``class_name``. It imports nothing, and returns None for an unknown name."""
    module, _, qualified = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in qualified.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else None


def _layout(base: Type, cls: type) -> Optional[Layout]:
    """Returns None unless a subclass is an ordinary class whose fields are known."""
    layout = None if base.layout is None or dataclasses.is_dataclass(cls) else base.layout.of_subclass(cls)
    return layout if layout is not None and layout.has_source else None


def own_names(root: Type) -> dict[str, list[str]]:
    """Returns the fields and attributes that each imported subclass adds to a declared class. Snapshots list them, so
    that a later program can distinguish a new field of the base class from one that has moved there."""
    found = dict(root.moved)
    declared = {t.cls: t for t in root.walk() if t.kind == "object" and t is not root}
    pending = [(t, cls) for t in declared.values() for cls in t.cls.__subclasses__()]
    for base, cls in pending:
        if cls not in declared:
            pending += [(base, child) for child in cls.__subclasses__()]
            if find_class(name := class_name(cls)) is cls:
                names = (_field_names(cls, _layout(base, cls)) | set_by_post_init(cls)) - _field_names(base.cls, base.layout) - base.attributes
                found[name] = names.union(found.get(name, ()))
    return {name: sorted(found[name]) for name in sorted(found) if found[name]}


def _field_names(cls: type, layout: Optional[Layout]) -> set[str]:
    return set(getattr(cls, "__dataclass_fields__", ())) if layout is None else {field.name for field in layout.fields}


def with_moved(root: Type, own: Mapping[str, set[str]]) -> Type:
    """Returns a type in which subclasses keep the inactive fields and attributes that were their ``own``."""
    inactive = {t.first_name(name) for t in root.walk() for name in t.inactive}
    moved = {cls: names & inactive for cls, names in own.items() if names & inactive}
    return root if moved == root.moved else root.map(lambda t: dataclasses.replace(t, moved=moved))


def _inherits_default(field: Field, inherited: Field) -> bool:
    return field.declared is not None and inherited.offered is not None and is_default(field.declared, inherited.offered())


class Subclasses(dict[type, Type]):
    """Maps each such class to a type, in which inherited fields are active, renamed or dropped as in the declared base
    class. Its path is empty, because it is not in the schema. Only its own fields can be ``constant``."""

    def __init__(self, declared: dict[type, Type]) -> None:
        self._declared = declared

    def describes(self, cls: type) -> bool:
        """Reports whether a class is a dataclass, or an ordinary subclass of a declared class."""
        return cls in self or dataclasses.is_dataclass(cls) or _layout(self._base(cls), cls) is not None

    def _base(self, cls: type) -> Type:
        return next((self._declared[base] for base in cls.__mro__ if base in self._declared), Type("object", "", ""))

    def __missing__(self, cls: type) -> Type:
        base = self._base(cls)
        layout = _layout(base, cls)
        declared = untyped_fields(cls, layout)
        inherited, fields = {field.name: field for field in base.fields}, []
        own = {field.name for field in declared} - inherited.keys()
        inactive = frozenset(name for name in base.inactive if base.first_name(name) not in base.moved.get(class_name(cls), ()))
        for field in declared:
            name, default, constant = field.name, field.default, field.constant
            if name in inactive:
                continue
            unusable = field.declared._replace(obstacle=Obstacle.UNDECLARED_CLASS) if field.declared and field.offered else field.declared
            if default is None and field.init and name in inherited:
                is_overridden = unusable is not None and not _inherits_default(field, inherited[name])
                default = functools.partial(initial_value, inherited[name]._replace(declared=unusable, agreed=None) if is_overridden else inherited[name])
            stored = name if base.first_name(name) in own else base.first_name(name)
            constant = name in own and (constant or default in (set, collections.deque, collections.Counter))
            t = Type("any", inherited[name].type.path if name in inherited else "", f"{cls.__name__}.{name}")
            fields.append(Field(name, stored, stored, t, default, constant, field.init, declared=unusable))
        local = base.local if layout is None else base.local.union(layout.local)
        if base.layout is not None and layout is None:  # Only __post_init__ can give a dataclass the locals of its base.
            base = dataclasses.replace(base, constructed=hasattr(cls, "__post_init__"))
        self[cls] = dataclasses.replace(base, path="", where=cls.__name__, cls=cls, fields=tuple(fields), inactive=inactive, local=local, layout=layout)
        return self[cls]
