"""Hashes the usual lists, dicts and objects of a state with generated code."""

from __future__ import annotations

import decimal
import functools
import hashlib
import marshal
from collections.abc import Callable, Iterable
from typing import Any, Optional

from ._codecs import initial_value
from ._generator import (
    LEVELS_MAX, TEXT_TYPES, Case, Source, attribute_names, first_of, form_cases, is_class, is_container, loading_lines, own_fields,
    per_type, scalar_classes, set_fields, tuple_cases, type_of_class,
)  # fmt: skip
from ._records import FIELDS_SET
from ._state import VALUES, Attribute, classes_in
from ._state_hash import Hasher
from ._types import ANY, SCALARS, Field, Type

PIECE_ITEMS = 256  # A longer container exceeds Hasher.bytes_max. It is hashed in pieces, so that its normal form never exists.
_LIST_HEAD_BYTES = 5  # marshal writes a list as "[", its length, and its items.


def _condensed(normal: Any) -> Any:
    data = marshal.dumps(normal, 2)
    return ("digest", hashlib.sha256(data).digest()) if len(data) > Hasher.bytes_max else normal


def _digest_in_pieces(keys: Optional[list[Any]], items: list[Any], normalize: Callable[..., Any], *context: Any) -> Any:
    digest = hashlib.sha256(b"" if keys is None else marshal.dumps((keys, []), 2)[:-_LIST_HEAD_BYTES])
    digest.update(b"[" + len(items).to_bytes(4, "little"))
    for at in range(0, len(items), PIECE_ITEMS):
        digest.update(marshal.dumps(normalize(items[at : at + PIECE_ITEMS], *context), 2)[_LIST_HEAD_BYTES:])
    return "digest", digest.digest()


def _flat_cases(source: Source, t: Type, value: str) -> list[Case]:
    """Gives the normal form of a usual scalar, form or flat tuple."""
    constant = source.constant
    cases = form_cases(source, t, value, lambda name: _condensed(("member", name)), f"{constant(t.kind)}, {{}}")
    for cls in scalar_classes(t):
        is_short = f" and len({value}) <= {Hasher.bytes_max}" if cls in (str, bytes) else ""
        cases.append((f"type({value}) is {constant(cls)}{is_short}", value))
    if t.is_any:
        cases += (case for text in TEXT_TYPES for case in _flat_cases(source, text, value))
    return cases + tuple_cases(source, t, value, tuple, functools.partial(_flat_cases, source), f"{constant(_condensed)}(parts)")


def _normal_form(source: Source, t: Type, value: str, general: Optional[Type] = None) -> str:
    """Returns an expression with the result of ``Hasher.normalize``, which gets the type ``general`` if it is given."""
    constant, cases = source.constant, _flat_cases(source, t, value)
    if normalize := _normalizer_of(t):
        cases.append((f"type({value}) is {constant(t.cls)} and (normal := {constant(normalize)}({value}, hasher, depth + 1)) is not None", "normal"))
    method = "normalize_instance" if t.kind == "object" else "normalize_unusual"
    return first_of(cases, f"hasher.{method}({constant(general or t)}, {value}, depth)")


def _class_lines(source: Source, t: Type) -> list[str]:
    values = {field.name: source.variable() for field in own_fields(t)}
    fields = sorted(t.fields, key=lambda field: field.stored)
    parts = [set_fields(source, t, _condensed) if field.name == FIELDS_SET else _normal_form(source, field.type, values[field.name]) for field in fields]
    return [
        *loading_lines(source, t, values, "hasher.unusual += 1"),
        *([f"whole = [{', '.join(parts)}]"] if t.path else _undeclared_lines(source, fields, parts)),
        f"whole = {source.constant(_condensed)}(whole)",
        *_attribute_lines(source, t),
        "return whole",
    ]


def _attribute_lines(source: Source, t: Type) -> list[str]:
    """Hashes flat attributes while their owner's normal form is in ``whole``. A Writer must list all others."""
    digest = f"{source.constant(hashlib.sha256)}({source.constant(marshal.dumps)}([whole, part], 2)).digest()[:8]"
    return [
        "if not has_attributes: pass",
        f"elif not hasher._adds_attributes or (names := {attribute_names(source, t, 'hasher._root')}) is None: hasher.unusual += 1",
        "else:",
        "    for name, first, _, used in names:",
        "        item = own[name]",
        f"        if (part := {first_of(_flat_cases(source, ANY, 'item'), '...')}) is ...: hasher.unusual += 1",
        f"        elif used: hasher._attribute_hashes[first].add({source.constant(int.from_bytes)}({digest}, 'big'))",
    ]


def _undeclared_lines(source: Source, fields: list[Field], parts: list[str]) -> list[str]:
    """Gives ``whole`` the result of ``Hasher._undeclared``."""
    constant, lines = source.constant, ["whole = []"]
    for field, part in zip(fields, parts):
        add = f"whole.append(({constant(field.stored)}, part))"
        if field.constant and field.default is not None:
            add = f"if {constant(marshal.dumps)}(part, 2) != hasher.encoded_default({constant(field)}, depth): {add}"
        lines += f"part = {part}", add
    return lines


def _items_normalizer(source: Source, t: Type, general: Optional[Type] = None) -> str:
    lines = ["found = []", f"for item in items: found.append({_normal_form(source, t, 'item', general)})", "return found"]
    return source.constant(source.function("hash_items", "items, hasher, depth", lines))


def _container_lines(source: Source, t: Type) -> list[str]:
    constant, normalize = source.constant, _items_normalizer(source, t.children[0])
    items, lines = f"{normalize}(items, hasher, depth)", []
    if t.cls is dict:
        lines.append(f"if not {constant({t.key})}.issuperset(map(type, value)): return None")
    if t.children[0].cls is decimal.Decimal:  # Whether an int counts as a Decimal depends on the other items.
        lines.append(f"if int in map(type, {'value' if t.cls is list else 'value.values()'}): return None")
    if t.key_type is not None:
        pairs = f"zip({_items_normalizer(source, t.key_type, ANY)}(value, hasher, depth), {items})"
        normal = f"('dict', sorted([{constant(marshal.dumps)}(pair, 2) for pair in {pairs}]))"
        lines += "items = value.values()", f"normal = {constant(_condensed)}({normal})"
    else:
        lines += ["keys, items = None, value"] if t.cls is list else ["keys = sorted(value)", "items = list(map(value.get, keys))"]
        lines.append(f"if len(items) > {PIECE_ITEMS}: normal = {constant(_digest_in_pieces)}(keys, items, {normalize}, hasher, depth)")
        lines.append(f"else: normal = {constant(_condensed)}({items if t.cls is list else f'(keys, {items})'})")
    # Remember digests, because a container may have any number of references.
    key = f"id(value), {constant(id(t))}, depth"
    return [
        f"if not value: return {'[]' if t.cls is list else '[], []'}",
        f"if known := hasher.containers.get(({key})):",
        "    hasher.unusual += known[1]",
        "    return known[0]",
        "before = hasher.unusual",
        *lines,
        "if type(normal) is tuple and normal[0] == 'digest':",
        f"    hasher.containers[{key}] = normal, hasher.unusual != before, value",
        "return normal",
    ]


@per_type
def _normalizer_of(t: Type) -> Any:
    """Returns a function that gives the normal form of a value of the declared class, whose parts are at ``depth``. For
    an unusual value, that function returns None."""
    if not is_class(t) and not is_container(t):
        return None
    source = Source()
    return source.function("hash_state", "value, hasher, depth", _class_lines(source, t) if t.has_fields else _container_lines(source, t))


def _normalizer_of_class(root: Type, cls: type, undeclared: set[type]) -> Any:
    """Is like ``_normalizer_of``, and adds the class to ``undeclared`` if the schema does not describe it."""
    if (t := type_of_class(root, cls)) is None:
        return None
    if not t.path:
        undeclared.add(cls)
    return _normalizer_of(t)


@per_type
def _positions_agree(root: Type) -> bool:
    """Reports whether an object has the same normal form and attributes at each position of its class."""

    def shape(t: Type) -> list[Any]:
        return [(inner.kind, inner.cls, inner.inactive, inner.renamed) for inner in t.walk()]

    shapes = {cls: shape(t) for cls, t in classes_in(root).items()}
    return all(shape(t) == shapes.get(t.cls) for t in root.walk() if t.has_fields)


class GeneratedHasher(Hasher):
    """A Hasher that also finds the values in which a Writer would have nothing to refuse or to report."""

    # Generated code does not count its levels. It cannot follow a cycle either: each leads through the general code.
    uncounted_levels = LEVELS_MAX

    def __init__(self, root: Type) -> None:
        super().__init__(root)
        self.usual: dict[int, Any] = {}  # Those values, by id.
        self.unusual = 0  # It counts the values that a Writer must see.
        self.containers: dict[tuple[int, int, int], tuple[Any, bool, Any]] = {}
        self._defaults: dict[tuple[Type, int], bytes] = {}
        undeclared: set[type] = set()
        self._generated_undeclared = undeclared
        self._normalizers: Callable[[type], Any] = functools.cache(lambda cls: _normalizer_of_class(root, cls, undeclared))
        self._adds_attributes = _positions_agree(root)

    def has_met_undeclared(self) -> bool:
        return bool(self._generated_undeclared) or super().has_met_undeclared()

    def hash_attributes(self, state: Any, attributes: Iterable[Attribute]) -> int:
        """Includes the attributes that ``hash_fields`` has added."""
        self._adds_attributes = False
        return super().hash_attributes(state, attributes)

    def _shortcut(self, t: Type, value: Any, depth: int) -> Any:
        if type(value) is not t.cls:
            return self._normalize_by_class(t, value, depth)
        if (normalize := _normalizer_of(t)) is None:
            return None
        before = self.unusual
        normal = normalize(value, self, depth + 1)
        if normal is not None and self.unusual == before:
            self.usual[id(value)] = value
        return normal

    def _normalize_by_class(self, t: Type, value: Any, depth: int) -> Any:
        if (normalize := self._normalizers(type(value))) is None or (t.indirect and type(value) in self._classes):
            return None
        normal = normalize(value, self, depth + 1)
        if type(normal) is tuple:  # Remember the digest, because no type limits the number of paths to this value.
            self._digests[id(value), t, depth] = normal, 0, value
        return normal

    def encoded_default(self, field: Field, depth: int) -> bytes:
        """Returns the encoded normal form of a field's constant default."""
        if (key := (field.type, depth)) not in self._defaults:
            self._defaults[key] = marshal.dumps(self._without_attributes(self.normalize, ANY, initial_value(field), depth), 2)
        return self._defaults[key]

    def _undeclared(self, value: Any, depth: int) -> Any:
        return self._without_attributes(super()._undeclared, value, depth)

    def _without_attributes(self, normalize: Callable[..., Any], *arguments: Any) -> Any:
        """Runs a function that visits defaults, whose attributes are not part of the state."""
        adds, self._adds_attributes = self._adds_attributes, False
        try:
            return normalize(*arguments)
        finally:
            self._adds_attributes = adds

    def normalize_instance(self, t: Type, value: Any, depth: int) -> Any:
        """Like ``normalize_unusual``, but an instance of a subclass can be usual. Its fields count as Any, so a cycle
        through it still leads through the general code."""
        normalize = None if type(value) in self._classes else self._normalizers(type(value))
        normal = normalize and normalize(value, self, depth + 1)
        return self.normalize_unusual(t, value, depth) if normal is None else normal

    def normalize_unusual(self, t: Type, value: Any, depth: int) -> Any:
        """Passes a value to the general code."""
        cls = type(value)
        if cls not in SCALARS and (cls not in VALUES or VALUES[cls][0](value) is None):
            self.unusual += 1
        return self.normalize(t, value, depth)
