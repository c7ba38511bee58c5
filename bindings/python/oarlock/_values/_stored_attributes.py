"""Finds the attributes in a snapshot that a program has renamed without declaring it.

They are only reported. The evidence depends on the state, so a refusal could stop an unchanged program at any restart.
"""

from __future__ import annotations

import functools
from typing import Any

from ._objects import RESOURCES, attributes_of
from ._schema import lacks_attribute
from ._subclasses import Subclasses
from ._types import Type, assigned_names, go_name, mentions


def is_used(root: Type, t: Type, name: str) -> bool:
    """Reports whether the program is known to assign an attribute. Others may be left over from an earlier program."""
    return name in t.attributes or name in assigned_names(t.cls) or name in assigned_names(root.cls)


class StoredAttributes:
    """What a Reader has seen of the attributes that are not fields. ``initial`` is a new state."""

    def __init__(self, root: Type, initial: Any, subclasses: Subclasses) -> None:
        self._root, self._initial, self._subclasses = root, initial, subclasses
        self.unused: list[tuple[Type, Any, str, set[str]]] = []  # Objects with an unused attribute, and their stored names.
        self.names: set[str] = set()  # Those of all stored objects.

    def undeclared_renames(self) -> list[str]:
        """Explains each stored attribute that the program does not use, if a constructor or a command sets a new one.
        This covers the names that are not in the schema."""
        found, set_later = set(), functools.cache(self._set_by_commands)
        for t, instance, old, stored in self.unused:
            known, own = stored | t.attributes | t.local | {field.name for field in t.fields if field.type.path}, attributes_of(instance)
            added = [name for name, value in own.items() if name not in known and not isinstance(value, RESOURCES)]
            added += [name for name in set_later(t, old) if name not in own]
            if added:
                found.add(lacks_attribute("the snapshot", t, old, added[0]))
        return sorted(found)

    def _set_by_commands(self, t: Type, old: str) -> list[str]:
        """Returns the attributes that may replace ``old``: methods assign them, but no class or stored object has them."""
        if go_name(old) in t.dropped or mentions(t.cls, old) or mentions(self._root.cls, old):
            return []
        types = (*self._root.walk(), *self._subclasses.values())
        declared = (name for other in types for name in (*other.attributes, *other.local, *(field.name for field in other.fields)))
        assigned = (assigned_names(t.cls) | assigned_names(self._root.cls)).difference(declared, self.names, attributes_of(self._initial))
        return sorted(filter(str.isidentifier, assigned))
