"""Counts what a restore leaves out because the program drops a field, an attribute or a table."""

from __future__ import annotations

import collections
from collections.abc import Mapping
from typing import Any

from .._msgpack import Tagged
from ._schema import Schema, python_name
from ._types import Type

# For each tag of a container, the items before its contents, and the items for one element.
_LAYOUTS = {
    "list": (1, 1), "tuple": (1, 1), "set": (1, 1), "frozenset": (1, 1), "deque": (2, 1),
    "dict": (1, 2), "Counter": (1, 2), "OrderedDict": (1, 2), "defaultdict": (2, 2),
}  # fmt: skip


class DroppedData:
    """The program has no type for that data, so only the snapshot's ``schema`` tells an object from a dict. ``shared`` is
    the snapshot's table of shared values."""

    def __init__(self, schema: Schema, shared: Mapping[int, Any]) -> None:
        self._schema, self._shared = schema, shared
        self.elements: collections.Counter[str] = collections.Counter()  # By the name in messages; only fields with data.

    def add_fields(self, t: Type, stored: Mapping[Any, Any]) -> None:
        """Takes the stored fields of one object."""
        for key in t.dropped.intersection(stored):
            self._add(t, python_name(key), self._count(f"{t.path}.{key}", stored[key]))

    def add_attributes(self, t: Type, attributes: Mapping[str, Any]) -> None:
        """Takes the stored attributes of one object."""
        for name in t.discarded.intersection(attributes):
            self._add(t, name, self._count("", attributes[name]))

    def add_tables(self, root: Type, rows: Mapping[str, int]) -> None:
        """Takes the number of rows in each dropped table, by its stored name."""
        for key, count in rows.items():
            self._add(root, python_name(key), count)

    def _add(self, t: Type, name: str, count: int) -> None:
        if count:
            self.elements[f"{t.where}.{name}"] += count

    def _count(self, path: str, plain: Any) -> int:
        """Returns the length of a container. An object has the elements of its fields, and any other value is one element
        unless it is false."""
        if type(plain) is Tagged:
            return self._count_tagged(path, plain)
        if type(plain) is dict and self._schema.has_fields(path):
            return sum(self._count(f"{path}.{key}", item) for key, item in plain.items())
        return len(plain) if type(plain) in (list, dict) else int(bool(plain))

    def _count_tagged(self, path: str, plain: Tagged) -> int:
        tag = plain[0]
        if tag in _LAYOUTS:
            head, width = _LAYOUTS[tag]
            return (len(plain) - head) // width
        if tag in ("is", "object"):
            return self._count(path, plain[1])
        if tag == "shared":  # Without a path, the count ends at this value, which may contain itself.
            return self._count("", self._shared.get(plain[1], True))
        return int(tag not in ("initial", "unset"))
