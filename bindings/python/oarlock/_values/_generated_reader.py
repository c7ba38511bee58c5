"""Restores the usual lists, dicts and objects of a state with generated code, in two steps, as for a call.

Unpacking runs no code of the application. It returns the usual encoding of an object as a *row*: a tuple of the path of
its type and the plain values of its fields. Building then follows the order of the general Reader.
"""

from __future__ import annotations

import functools
import struct
from typing import Any, Optional

from .. import _msgpack
from .._levels import LevelRules
from .._msgpack import Tagged, pack, pack_header
from ._codecs import initial_value
from ._factories import Factories
from ._generated_writer import REFERENCE_HEAD, shared_classes
from ._generator import (
    LEVELS_MAX, Case, Source, counting_lines, dict_of, first_of, indented, is_class, is_container, is_flat_tuple, key_type, listed, own_fields,
    parsing_cases, per_type, scalar_classes, setting_lines, tuple_cases, unpacking_lines,
)  # fmt: skip
from ._records import FIELDS_SET
from ._state import PACK_DEPTH
from ._state_reader import Reader
from ._types import ANY, SCALARS, Type

_DICT_CODES = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))

# It holds the number of a shared value. No plain value has this class, and the garbage collector does not track it.
_Reference = complex


# ---- Unpacking ----


def _plain_classes(t: Type) -> list[type]:
    return scalar_classes(t) + ([t.form.plain] if t.form else [])


def _unpacking_lines(source: Source, t: Type, value: str, if_unset: str = "pass") -> list[str]:
    constant, unpack = source.constant, _unpacker_of(t)
    general = [f"{value}, at = unpacker.read_at({constant(t)}, at, depth)", f"if {value} == ['unset']: {if_unset}"]
    if is_flat_tuple(t):
        classes = [cls for inner in t.children for cls in _plain_classes(inner)]
        part = unpacking_lines(source, classes, "part", [f"part, at = unpacker.read_at({constant(ANY)}, at, depth + 1)"])
        loop = [f"{value}, at = [], at + 1", "for _ in range(length):", *indented([*part, f"{value}.append(part)"])]
        general = ["if 0 <= (length := data[at] - 0x90) < 16:", *indented(loop), "else:", *indented(general)]
    if unpack is None:
        return unpacking_lines(source, _plain_classes(t), value, general)
    end = f"at + {len(REFERENCE_HEAD)}"
    return [
        f"if (code := data[at]) == {REFERENCE_HEAD[0]} and data[at : {end}] == {constant(REFERENCE_HEAD)} and data[{end}] < 0xCF:",
        *indented([f"at = {end}", *unpacking_lines(source, [int], value, ["raise ValueError"]), f"{value} += 0j"]),
        f"elif code == 0xC0: {value}, at = None, at + 1",
        f"elif found := {constant(unpack)}(data, at, unpacker, depth + 1): {value}, at = found",
        "else:",
        *indented(general),
    ]


def _row_lines(source: Source, t: Type) -> list[str]:
    lines, values = ["start = at"], [source.variable() for _ in t.fields]
    # Read an unusual object again without types. Another typed attempt at each level would take exponential time.
    again = f"unpacker.read_at({source.constant(ANY)}, start, depth - 1)"
    for field, value in zip(t.fields, values):
        is_first = field is t.fields[0]
        key = (pack_header("dict", len(t.fields)) if is_first else b"") + pack(field.stored)
        otherwise = "None" if is_first else again
        lines.append(f"if data[at : (at := at + {source.constant(len(key))})] != {source.constant(key)}: return {otherwise}")
        if field.name == FIELDS_SET:
            lines.append(f"{value}, at = unpacker.read_names({source.constant([(pack([]), [])])}, at, depth)")
        else:
            lines += _unpacking_lines(source, field.type, value, f"return {again}")
    return [*lines, f"return {listed([source.constant(t.path), *values])}, at"]


def _items_lines(source: Source, t: Type) -> list[str]:
    body = _unpacking_lines(source, t.children[0], "item")
    body = [*body, "value.append(item)"] if t.cls is list else [*_unpacking_lines(source, key_type(t), "key"), *body, "value[key] = item"]
    return [
        *counting_lines(t),
        f"value = {t.cls()}",
        "for _ in range(count):",
        *indented(body),
        "return value, at",
    ]


@per_type
def _unpacker_of(t: Type) -> Any:
    """Returns a function that gives a plain value and its end, or None if the value begins in an unusual way."""
    if not is_class(t) and not is_container(t):
        return None
    source = Source()
    return source.function("unpack_state", "data, at, unpacker, depth", _row_lines(source, t) if t.has_fields else _items_lines(source, t))


@per_type
def _table_unpacker(root: Type) -> Any:
    """Returns a function that reads the table of shared values."""
    source = Source()
    constant, cases = source.constant, []
    for head, t in shared_classes(root).values():
        has_head = f"data[at : (end := at + {constant(len(head))})] == {constant(head)}"
        cases.append((f"{has_head} and (found := {constant(_unpacker_of(t))}(data, end, unpacker, 4)) and type(found[0]) is tuple", "found"))
    general = f"unpacker.read_at({constant(ANY)}, at, 2)"
    body = [*unpacking_lines(source, [int], "number", [f"number, at = {general}"]), f"shared[number], at = {first_of(cases, general)}"]
    lines = ["shared, count = {}, unpacker.read_length('dict')", "at = unpacker.offset", "for _ in range(count):", *indented(body)]
    return source.function("unpack_table", "data, unpacker", [*lines, "unpacker.offset = at", "return shared"])


class _Unpacker(_msgpack.Reader):
    """Follows the types through the values that have no generated code, to reach those that have."""

    def read_at(self, t: Type, at: int, depth: int) -> tuple[Any, int]:
        self.offset = at
        return self.read_typed(t, depth), self.offset

    def read_typed(self, t: Type, depth: int) -> Any:
        t, code = t.target or t, self.data[self.offset]
        if t.inner and not t.indirect and depth < LEVELS_MAX:
            if (unpack := _unpacker_of(t)) and (found := unpack(self.data, self.offset, self, depth + 1)):
                self.offset = found[1]
                return found[0]
            if t.kind == "object" and code in _DICT_CODES:
                return self._read_fields(t, depth + 1)
            if code == REFERENCE_HEAD[0]:
                return self._read_tagged(t, depth + 1)
        return self.read_value(depth - PACK_DEPTH)

    def _read_fields(self, t: Type, depth: int) -> dict[Any, Any]:
        types, fields = {field.stored: field.type for field in t.fields}, {}
        for _ in range(self.read_length("dict")):
            key = self.read_value()
            fields[key] = self.read_typed(types.get(key, ANY), depth)
        return fields

    def _read_tagged(self, t: Type, depth: int) -> Tagged:
        self.offset += 1
        items = Tagged()
        for index in range(self.read_length("list")):
            if items == ["object"]:
                items.append(self._read_fields(t, depth + 1))
                continue
            tag = items[0] if items else None
            is_value = t.cls is dict and tag in (("defaultdict",) if index % 2 else ("dict", "OrderedDict"))
            is_typed = index > 1 and (is_value or (t.cls is list and tag == "deque"))
            items.append(self.read_typed(t.children[0] if is_typed else ANY, depth))
        return items

    def read_names(self, recent: list[tuple[bytes, list[str]]], at: int, depth: int) -> tuple[list[str], int]:
        """Reads the list of a model's set fields. Most lists equal a recent one."""
        for packed, names in recent:
            if self.data.startswith(packed, at):
                return names, at + len(packed)
        names, end = self.read_at(ANY, at, depth)
        if type(names) is not list or not all(type(name) is str and name[:1] != "." for name in names):
            raise ValueError(names)
        recent[:] = (self.data[at:end], names), *recent[:7]
        return names, end


def unpack_state(reader: _msgpack.Reader, active: Type) -> Any:
    """Reads [STATE, SHARED] for a GeneratedReader."""
    unpacker = _Unpacker(reader.data, extended=True)
    unpacker.offset = reader.offset
    try:
        if unpacker.read_length("list") == 2:
            parts = [unpacker.read_typed(active, 1), _table_unpacker(active)(reader.data, unpacker)]
            reader.offset = unpacker.offset
            return parts
    except (ValueError, TypeError, IndexError, struct.error):
        pass  # The general code accepts the data, such as a lone surrogate, or explains what is wrong.
    return reader.read_value(-PACK_DEPTH)


# ---- Building ----


def _flat_cases(source: Source, t: Type, value: str) -> list[Case]:
    """Gives the value of a usual scalar, form or flat tuple. It can raise ValueError, like ``parsing_cases``."""
    cases = parsing_cases(source, t, value) + [(f"type({value}) is {source.constant(cls)}", value) for cls in scalar_classes(t)]
    return cases + tuple_cases(source, t, value, list, functools.partial(_flat_cases, source), "tuple(parts)")


def _building_lines(source: Source, t: Type, value: str) -> list[str]:
    """Replaces a plain value in a variable with the result of ``Reader._value``."""
    constant = source.constant
    general = f"reader.build_unusual({constant(t)}, {value})"
    cases = _flat_cases(source, t, value)
    if t.form or is_flat_tuple(t):
        return [f"try: {value} = {first_of(cases, general)}", f"except ValueError: {value} = {general}"]
    if t.has_fields:
        cases.append((f"type({value}) is tuple", f"reader.builders[{value}[0]]({value}, reader, None)"))
        cases.append((f"type({value}) is {constant(_Reference)}", f"reader.build_shared({value}, None)"))
    if build := _container_builder(t):
        cases.append((f"type({value}) is {constant(t.cls)} and (built := {constant(build)}({value}, reader)) is not NotImplemented", "built"))
    if t.cls in SCALARS:
        return [f"if type({value}) is not {constant(t.cls)}: {value} = {first_of(cases[1:], general)}"]
    return [f"{value} = {first_of(cases, general)}"]


@per_type
def _container_builder(t: Type) -> Any:
    """Returns a function that replaces the items in place, which frees each row at once."""
    if not is_container(t):
        return None
    source = Source()
    body, start = [*_building_lines(source, t.children[0], "item"), "value[key] = item"], ["value = plain"]
    if t.key_type is not None:
        body, start = [*_building_lines(source, t.key_type, "key"), *body], ["value = {}"]
    elif t.cls is dict:
        start.append(f"if not {source.constant({t.key})}.issuperset(map(type, plain)): return NotImplemented")
    loop = f"for key, item in {'enumerate(plain)' if t.cls is list else 'plain.items()'}:"
    return source.function("build_state", "plain, reader", [*start, loop, *indented(body), "return value"])


@per_type
def _class_builder(t: Type, stored: tuple[str, ...]) -> Any:
    """Returns a function that builds an instance from a row with the fields that ``stored`` names."""
    source = Source()
    constant, values = source.constant, {name: source.variable() for name in stored}
    new = f"{constant(t.cls.__new__ if t.record is None else object.__new__)}({constant(t.cls)})"
    if t.layout is not None and t.layout.local:
        new = f"{constant(t.layout.blank)}()"
    lines = [f"_, {', '.join(values.values())} = row", f"value = {new}", "if number is not None: reader._built[number] = value"]
    missing = [field for field in t.fields if field.name not in stored]
    for field in own_fields(t):
        if field.name in stored:
            lines += _building_lines(source, field.type, values[field.name])
    if not t.constructed:
        values.update((field.name, f"{constant(initial_value)}({constant(field)})") for field in missing)
    if t.constructed:
        by_name = dict_of(source, {field.name: values[field.name] for field in own_fields(t) if field.name in values})
        lines.append(f"reader._unconstructed.append(({constant(t)}, value, {by_name}, {constant(missing)}))")
    return source.function("build_state", "row, reader, number", [*lines, *setting_lines(source, t, values, stored), "return value"])


class GeneratedReader(Reader):
    """A Reader for what ``unpack_state`` has returned for the type ``active``. It uses up those values."""

    _shortcuts = frozenset((tuple, _Reference, list, dict))

    def __init__(self, root: Type, initial: Any, rules: LevelRules, factories: Factories, active: Type) -> None:
        super().__init__(root, initial, rules, factories)
        self._active = {t.path: t for t in active.walk() if is_class(t) and t.path in self._paths}
        self.builders = {path: _class_builder(self._paths[path], tuple(t.keys)) for path, t in self._active.items()}

    def _shortcut(self, t: Type, plain: Any, initial: Any, number: Optional[int]) -> Any:
        if type(plain) is _Reference:
            return self.build_shared(plain, initial)
        if type(plain) is not tuple:
            build = _container_builder(t) if type(plain) is t.cls and number is None else None
            return NotImplemented if build is None else build(plain, self)
        if initial is None:
            return self.builders[plain[0]](plain, self, number)
        stored = {field.stored: item for field, item in zip(self._active[plain[0]].fields, plain[1:])}
        return self._value(self._paths[plain[0]], stored, initial, number)

    def build_shared(self, reference: _Reference, initial: Any) -> Any:
        """Returns a value from the table of shared values."""
        number = int(reference.real)
        if number in self._built:
            return self._built[number]
        plain = self._shared[number]
        if type(plain) is tuple and initial is None:
            del self._shared[number]
            return self.builders[plain[0]](plain, self, number)
        return self._value(ANY, plain, initial, number)

    def build_unusual(self, t: Type, plain: Any) -> Any:
        """Passes a value to the general code."""
        where, self._where = self._where, t.where
        value = self._value(t, plain)
        self._where = where
        return value
