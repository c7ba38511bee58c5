"""Hashes the state of a replicated class.

A hash that differs can quarantine a replica, so it ignores differences that programs usually do not notice: the order
of dicts and sets, an int for a float, a tuple for a list, subclasses of containers, and which values are shared.
Replicas that restored a snapshot of oarlock 0.2.0 have such differences. It also ignores each top-level field that
contains a cycle: without regard to sharing, the number of paths through such a field can be exponential.

Attributes that are not fields are often caches. They have a hash of their own, whose differences are only reported.
"""

from __future__ import annotations

import collections
import decimal
import enum
import hashlib
import marshal
from collections.abc import Iterable
from operator import length_hint
from typing import Any

from .._msgpack import DEPTH_MAX
from ._forms import member_name, write_exactly
from ._state import EXTRA_DEPTH, VALUES, Attribute, classes_in, element_types
from ._subclasses import Subclasses
from ._types import ANY, KEYS, SCALARS, Type


def _encode(value: Any) -> bytes:
    # Later formats of marshal depend on which objects are shared or interned. Format 2 depends only on the values.
    return marshal.dumps(value, 2)


def _hash(normal: Any) -> int:
    return int.from_bytes(hashlib.sha256(_encode(normal)).digest()[:8], "big")


class _Cycle(Exception):
    """A value contains itself, or is nested too deeply to tell."""


class Hasher:
    """Computes the 64-bit hashes of one state. It accepts every state."""

    bytes_max = 256  # A longer value is replaced with its digest, so each further reference to it costs little.
    names_enums = True  # Lower levels hash the value of an enum that no annotation names.
    uncounted_levels = 0  # Above this depth ``_shortcut`` applies, and a digest is used again only at the same depth.

    def __init__(self, root: Type) -> None:
        self._root, self._classes = root, classes_in(root)
        self._subclasses = Subclasses(self._classes)
        # Fields are sorted, because two programs may declare the same schema in different orders.
        self._fields = {t: [(f.name, f.type) for f in sorted(t.fields, key=lambda f: f.stored)] for t in root.walk()}
        self._open: set[int] = set()
        # Each entry has a digest, the levels of nesting below it, and the value, whose id must not be reused.
        self._digests: dict[tuple[int, Type, int], tuple[Any, int, Any]] = {}
        self._deepest = 0
        self._attribute_hashes: dict[str, set[int]] = collections.defaultdict(set)
        self.skipped: set[str] = set()  # The fields and attributes that a hash has left out.

    def has_met_undeclared(self) -> bool:
        """Reports whether a hash has covered an instance of a class whose fields no schema describes."""
        return bool(self._subclasses)

    def hash_fields(self, state: Any, rest: Any) -> int:
        """Returns a hash of the fields, and of the plain value ``rest``."""
        fields = []
        for name, t in self._fields[self._root]:
            self._open = {id(state)}
            try:
                fields.append(self.normalize(t, getattr(state, name, None), 1))
            except _Cycle:
                fields.append(...)
                self.skipped.add(f"{type(state).__name__}.{name}")
        return _hash([fields, self.normalize(ANY, rest, 0)])

    def hash_attributes(self, state: Any, attributes: Iterable[Attribute]) -> int:
        """Returns a hash that is never 0. The fields of an attribute's owner stand for its position."""
        hashes, cyclic = self._attribute_hashes, set()
        for owner, name, value in attributes:
            self._open = set()
            try:
                if name not in cyclic:
                    hashes[name].add(_hash([self.normalize(ANY, item, 1) for item in (None if owner is state else owner, value)]))
            except _Cycle:
                cyclic.add(name)
                self.skipped.add(f"{type(owner).__name__}.{name}")
        return _hash([(name, number) for name in sorted(hashes.keys() - cyclic) for number in sorted(hashes[name])]) or 1

    def normalize(self, t: Type, value: Any, depth: int) -> Any:
        cls = type(value)
        if cls is int and t.cls is decimal.Decimal:
            cls, value = decimal.Decimal, decimal.Decimal(value)
        if cls in SCALARS and length_hint(value) <= self.bytes_max:
            return float(value) if cls is int and t.cls is float and value.bit_length() < 1024 else value
        if depth > DEPTH_MAX + EXTRA_DEPTH or id(value) in self._open:
            raise _Cycle
        self._open.add(id(value))
        normal = self._condensed(t, value, depth)
        self._open.remove(id(value))
        return normal

    def _shortcut(self, t: Type, value: Any, depth: int) -> Any:
        """A subclass may return the result of ``_condensed``."""
        return None

    def _condensed(self, t: Type, value: Any, depth: int) -> Any:
        key = id(value), t, depth if depth < self.uncounted_levels else -1
        outer, known = self._deepest, self._digests.get(key)
        if known is not None:
            normal, self._deepest = known[0], depth + known[1]
            if self._deepest > DEPTH_MAX + EXTRA_DEPTH:  # Fail as for a copy of the value.
                raise _Cycle
        elif depth >= self.uncounted_levels or (normal := self._shortcut(t, value, depth)) is None:
            self._deepest = depth
            normal = self._contents(t, value, type(value), depth + 1)
            if len(data := _encode(normal)) > self.bytes_max:
                normal = "digest", hashlib.sha256(data).digest()
                self._digests[key] = normal, self._deepest - depth, value
        if outer > self._deepest:
            self._deepest = outer
        return normal

    def _contents(self, t: Type, value: Any, cls: Any, depth: int) -> Any:
        if t.indirect:
            t = t.target or t
            if (variant := t.by_class.get(cls)) is not None:
                return "variant", variant.name, self._contents(variant.type, value, cls, depth)
        declared = self._classes.get(cls)
        if declared is not None and declared.record is not None:
            t = t if cls is t.cls else declared
            values = declared.record.values(value, t.keys)
            return [self.normalize(inner, values[name], depth) if name in values else ... for name, inner in self._fields[t]]
        if declared is not None and declared.form is not None:
            return "member", write_exactly(declared.form, value) or self.normalize(ANY, value.value, depth)
        if declared is not None:
            return [
                item if type(item := getattr(value, name, None)) is inner.cls and inner.cls in SCALARS and length_hint(item) <= self.bytes_max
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
            if self.names_enums and (name := member_name(value)):
                return "member", name
            return "enum", self.normalize(ANY, value.value, depth)
        if self._subclasses.describes(cls):
            return self._undeclared(value, depth)
        base: Any = next((base for base in (int, float, str, bytes) if isinstance(value, base)), None)
        return ... if base is None else base.__getnewargs__(value)[0]

    def _undeclared(self, value: Any, depth: int) -> Any:
        """Leaves out the class's own fields while they have their defaults, because no schema activates a new one."""
        fields = {}
        for field in self._subclasses[type(value)].fields:
            normal = self.normalize(ANY, getattr(value, field.name, None), depth)
            if not field.constant or field.default is None or _encode(normal) != _encode(self.normalize(ANY, field.default(), depth)):
                fields[field.stored] = normal
        return sorted(fields.items())

    def _items(self, t: Type, items: list[Any], depth: int) -> list[Any]:
        kinds = set(map(type, items))
        if kinds <= SCALARS and not (t.cls is float and int in kinds) and max(map(length_hint, items), default=0) <= self.bytes_max:
            return items
        return [self.normalize(t, item, depth) for item in items]
