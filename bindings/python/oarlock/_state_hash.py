"""Hashes the state of a replicated class.

A hash that differs can quarantine a replica, so it ignores differences that programs usually do not notice: the order
of dicts and sets, an int for a float, a tuple for a list, subclasses of containers, and which values are shared.
Replicas that restored a snapshot of oarlock 0.2.0 have such differences. It also ignores attributes that are not
fields, which are often caches, and each top-level field that contains a cycle: without regard to sharing, the number
of paths through such a field can be exponential.
"""

from __future__ import annotations

import collections
import dataclasses
import decimal
import enum
import hashlib
import marshal
from typing import Any

from ._forms import write_exactly
from ._msgpack import DEPTH_MAX
from ._state import EXTRA_DEPTH, VALUES, classes_in, element_types
from ._types import ANY, KEYS, SCALARS, Type


def _encode(value: Any) -> bytes:
    # Later formats of marshal depend on which objects are shared or interned. Format 2 depends only on the values.
    return marshal.dumps(value, 2)


def hash_state(root: Type, state: Any, rest: Any) -> int:
    """Returns a 64-bit hash of the fields in ``root``, and of the plain value ``rest``. It accepts every state."""
    hasher = _Hasher(root)
    data = _encode([hasher.normalize_state(root, state), hasher.normalize(ANY, rest, 0)])
    return int.from_bytes(hashlib.sha256(data).digest()[:8], "big")


class _Cycle(Exception):
    """A value contains itself, or is nested too deeply to tell."""


class _Hasher:
    def __init__(self, root: Type) -> None:
        self._classes = classes_in(root)
        # Fields are sorted, because two programs may declare the same schema in different orders.
        self._fields = {t: [(f.name, f.type) for f in sorted(t.fields, key=lambda f: f.stored)] for t in root.walk()}
        self._open: set[int] = set()

    def normalize_state(self, root: Type, state: Any) -> list[Any]:
        fields = []
        for name, t in self._fields[root]:
            self._open = {id(state)}
            try:
                fields.append(self.normalize(t, getattr(state, name, None), 1))
            except _Cycle:
                fields.append(...)
        return fields

    def normalize(self, t: Type, value: Any, depth: int) -> Any:
        cls = type(value)
        if cls is int and t.cls is decimal.Decimal:
            cls, value = decimal.Decimal, decimal.Decimal(value)
        if cls in SCALARS:
            return float(value) if cls is int and t.cls is float and value.bit_length() < 1024 else value
        if depth > DEPTH_MAX + EXTRA_DEPTH or id(value) in self._open:
            raise _Cycle
        self._open.add(id(value))
        normal = self._contents(t, value, cls, depth + 1)
        self._open.remove(id(value))
        return normal

    def _contents(self, t: Type, value: Any, cls: Any, depth: int) -> Any:
        declared = self._classes.get(cls)
        if declared is not None and declared.form is not None:
            return "member", write_exactly(declared.form, value) or self.normalize(ANY, value.value, depth)
        if declared is not None:
            return [
                item if type(item := getattr(value, name, None)) is inner.cls and inner.cls in SCALARS
                else self.normalize(inner, item, depth)
                for name, inner in self._fields[t if cls is t.cls else declared]
            ]  # fmt: skip
        if isinstance(value, dict):
            inner, kinds = t.children[0] if t.cls is dict else ANY, set(map(type, value))
            if len(kinds) <= 1 and kinds.issubset(KEYS):
                keys = sorted(value)
                return keys, self._items(inner, [value[key] for key in keys], depth)
            pairs = [(self.normalize(ANY, key, depth), self.normalize(inner, item, depth)) for key, item in value.items()]
            return "dict", sorted(map(_encode, pairs))
        if isinstance(value, (list, tuple, collections.deque)):
            if t.fixed:
                return [self.normalize(inner, item, depth) for inner, item in zip(element_types(t, False, len(value)), value)]
            return self._items(t.children[0] if t.cls in (list, tuple) else ANY, list(value), depth)
        if isinstance(value, (set, frozenset)):
            return "set", sorted(_encode(self.normalize(ANY, item, depth)) for item in value)
        if cls in VALUES:
            return cls.__name__, VALUES[cls][0](value)
        if isinstance(value, enum.Enum):
            return "enum", self.normalize(ANY, value.value, depth)
        if dataclasses.is_dataclass(cls):
            return [self.normalize(ANY, getattr(value, field.name, None), depth) for field in dataclasses.fields(cls)]
        base: Any = next((base for base in (int, float, str, bytes) if isinstance(value, base)), None)
        return ... if base is None else base.__getnewargs__(value)[0]

    def _items(self, t: Type, items: list[Any], depth: int) -> list[Any]:
        kinds = set(map(type, items))
        if kinds <= SCALARS and not (t.cls is float and int in kinds):
            return items
        return [self.normalize(t, item, depth) for item in items]
