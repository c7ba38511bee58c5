"""The bytes of rows, which depend on the table's shape and not on the program (docs/dev/internal-formats.md#tables-of-a-python-class).

A writer accepts only what its reader returns as an equal value. Errors quote no value, which may have inactive fields.
"""

from __future__ import annotations

import collections
import dataclasses
import functools
import itertools
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, Optional

from .._msgpack import DEPTH_MAX, Reader, pack, pack_header, unpack
from .._values._attrs import is_cache
from .._values._codecs import encoder
from .._values._forms import member_names
from .._values._generator import (
    COUNTED_LOOP, Source, counting_lines, dict_of, first_of, header_of, indented, is_class, key_type, listed, packing_cases, parsing_cases,
    scalar_classes, setting_lines, unpacking_lines,
)  # fmt: skip
from .._values._objects import attributes_of, slots_of
from .._values._records import EXTRA, FIELDS_SET, MODEL_SLOTS
from .._values._types import SCALARS, Field, Type

Write = Callable[[Any, int], bytes]  # It also gets the levels of the recursions around the value. It raises TypeError.
Read = Callable[[bytes, int], tuple[Any, int]]  # It returns the value at an offset, and its end.

_NAN = bytes.fromhex("cb7ff8000000000000")
_NOT_ACTIVE = "is not active: it becomes so when every member of the group has it"


class Shape(NamedTuple):
    """The replicated description of a table's rows."""

    items: frozenset[str] = frozenset()  # It is empty while the table is not active.
    columns: Mapping[str, Optional[bytes]] = {}  # The paths of the active fields, each with its value in older rows.

    def fields_of(self, t: Type) -> list[Field]:
        """Returns the active fields of a class, in their stored order."""
        fields = {field.type.path: field for field in t.fields}
        return [fields[path] for path in self.columns if path in fields]

    def has(self, t: Type, fact: str) -> bool:
        return f"{t.path} {fact}" in self.items


def _mismatch(t: Type, value: Any) -> TypeError:
    if value is None and t.optional:
        return TypeError(f"None for {t.where} {_NOT_ACTIVE}")
    wanted = f"a tuple of {len(t.children)}" if t.fixed else " | ".join(t.by_name) or (t.container or t.cls).__name__
    return TypeError(f"{t.where} has {type(value).__name__} where {wanted} is needed")


class Writers:
    """Builds the writers of one shape. ``omit`` gets each inactive field with its value."""

    def __init__(self, shape: Shape, omit: Callable[[Field, Any], None]) -> None:
        self._shape, self._omit, self._source = shape, omit, Source()
        self._built: dict[str, Write] = {}  # These do not accept the None of an Optional.

    def of(self, t: Type) -> Write:
        return self._inner(t) if t.has_fields and not t.optional else self._function([f"return {self._packed(t, 'value')}"])

    def _function(self, lines: list[str]) -> Write:
        write: Write = self._source.function("write_row", "value, depth", lines)
        return write

    def _packed(self, t: Type, value: str) -> str:
        """Returns an expression for the bytes of a variable."""
        cases = [(f"{value} is None", repr(pack(None)))] if self._shape.has(t, "optional") else []
        if t.cls is float:  # Processors differ in the sign of a NaN.
            cases.append((f"type({value}) is float and {value} != {value}", repr(_NAN)))
        if t.cls in SCALARS or (t.form and not t.members):
            cases += packing_cases(self._source, dataclasses.replace(t, optional=False), value, "surrogatepass")
        return first_of(cases, f"{self._source.constant(self._inner(t))}({value}, depth)")

    def _inner(self, t: Type) -> Write:
        if t.target is not None:
            return self._recursion(t, t.target.path)
        if t.members:
            return self._enum(t)
        if t.children:
            return self._function(self._container_lines(t))
        if not t.has_fields and not t.variants:
            return _any_writer(t) if t.kind == "any" else _scalar_writer(t)
        self._built[t.path] = self._union(t) if t.variants else self._function(self._class_lines(t))
        return self._built[t.path]

    def _recursion(self, t: Type, path: str) -> Write:
        levels = sum(map(t.kind.count, ".[|"))

        def write(value: Any, depth: int) -> bytes:
            if depth + levels > DEPTH_MAX:  # A RecursionError would depend on the server.
                raise TypeError(f"{t.where} contains itself, or has more than {DEPTH_MAX} levels of nesting: refer to its parts by key")
            return self._built[path](value, depth + levels)

        return write

    def _enum(self, t: Type) -> Write:
        active, general = {name for name in t.members if self._shape.has(t, f"member={name}")}, _scalar_writer(t)
        # Store the least name of a member with aliases, because programs may differ in which one comes first.
        packed = {id(t.cls[name]): pack(name) for name in sorted(active, reverse=True)}

        def write(value: Any, depth: int) -> bytes:
            if (data := packed.get(id(value))) is None:
                data = general(value, depth)
                if inactive := set(member_names(t.kind, unpack(data))) - active:
                    raise TypeError(f"the member {min(inactive)} of {t.where} {_NOT_ACTIVE}")
            return data

        return write

    def _union(self, t: Type) -> Write:
        active = (variant for variant in t.variants if self._shape.has(t, f"member={variant.name}"))
        members = {cls: (pack([name, None])[:-1], self.of(inner)) for name, cls, inner in active}

        def write(value: Any, depth: int) -> bytes:
            cls = float if type(value) is int and int not in members and float in members else type(value)
            if cls not in members:
                raise TypeError(f"the member {cls.__name__} of {t.where} {_NOT_ACTIVE}") if cls in t.by_class else _mismatch(t, value)
            head, write_member = members[cls]
            return head + write_member(value, depth)

        return write

    def _refusal(self, t: Type) -> str:
        return f"raise {self._source.constant(functools.partial(_mismatch, t))}(value)"

    def _container_lines(self, t: Type) -> list[str]:
        source = self._source
        classes = (list, tuple) if t.abstract and t.cls is list else (t.container or t.cls,)
        lines = [f"if type(value) not in {source.constant(classes)}: {self._refusal(t)}"]
        if t.fixed:
            items = [source.variable() for _ in t.children]
            pieces = [repr(pack_header("list", len(items))), *map(self._packed, t.children, items)]
            lines += f"if len(value) != {len(items)}: {self._refusal(t)}", f"{listed(items)} = value"
            return [*lines, f"return b''.join({listed(pieces)})"]
        item = self._packed(t.children[0], "item")
        lines.append("pieces = [pack(value.maxlen)]" if t.container is collections.deque else "pieces = []")
        if t.cls is dict:
            lines.append(f"for key, item in value.items(): pieces.append(({self._packed(_keys_of(t), 'key')}) + ({item}))")
        else:
            lines.append(f"for item in value: pieces.append({item})")
        return [*lines, f"return ({header_of(source, t, 'len(pieces)')}) + b''.join(pieces)"]

    def _class_lines(self, t: Type) -> list[str]:
        source, constant, fields = self._source, self._source.constant, self._shape.fields_of(t)
        lines = [f"if type(value) is not {constant(t.cls)}: {self._refusal(t)}", *self._attribute_lines(t)]
        for field in t.fields:
            if field.type.path not in self._shape.columns:
                lines.append(f"{constant(self._omit)}({constant(field)}, getattr(value, {constant(field.name)}, None))")
        pieces = []
        for field in fields:
            if field.name == FIELDS_SET:
                bits = {other.name: 1 << index for index, other in enumerate(fields)}
                pieces.append(f"pack(sum(map({constant(bits.get)}, value.{FIELDS_SET}, {constant(itertools.repeat(0))})))")
                continue
            item, is_public = source.variable(), t.kind == "BaseModel" and field.name in t.cls.model_fields
            lines.append(f"try: {item} = " + (f"own[{constant(field.name)}]" if is_public else f"value.{source.attribute(field.name)}"))
            lines.append(f"except (AttributeError, KeyError): raise TypeError({constant(f'{field.type.where} has no value')}) from None")
            pieces.append(self._packed(field.type, item))
        defaults = [self._shape.columns[field.type.path] for field in fields]
        if not any(defaults):
            return [*lines, f"return b''.join({listed([repr(pack_header('list', len(fields))), *pieces])})"]
        lines += f"pieces = [{', '.join(pieces)}]", f"while pieces and pieces[-1] == {constant(defaults)}[len(pieces) - 1]: pieces.pop()"
        return [*lines, f"return ({header_of(source, t, 'len(pieces)')}) + b''.join(pieces)"]

    def _attribute_lines(self, t: Type) -> list[str]:
        """Refuses an object with data outside its fields."""
        constant = self._source.constant
        cached = (name for base in t.cls.__mro__ for name, member in vars(base).copy().items() if isinstance(member, functools.cached_property))
        known = {*t.keys, *t.local, *cached, *MODEL_SLOTS, "__orig_class__"}

        def refuse(own: dict[str, Any]) -> None:
            if lost := [name for name in own.keys() - known if not is_cache(t.cls, name)]:
                raise TypeError(f"{t.where} has the attribute {min(lost)}, which a row would lose: declare it as a field")

        own = "value.__dict__" if t.cls.__dictoffset__ and known.issuperset(slots_of(t.cls)) else f"{constant(attributes_of)}(value)"
        if t.kind == "BaseModel":
            own = f"{{**value.{EXTRA}, **{own}}} if value.{EXTRA} else {own}"
        return [f"own = {own}", f"if not {constant(known)}.issuperset(own): {constant(refuse)}(own)"]


def _keys_of(t: Type) -> Type:
    return dataclasses.replace(key_type(t), path=f"{t.path}[key]", where=f"a key of {t.where}")


def _scalar_writer(t: Type) -> Write:
    convert = encoder(dataclasses.replace(t, optional=False))

    def write(value: Any, depth: int) -> bytes:
        if type(value) is not t.cls and not isinstance(value, int):
            raise _mismatch(t, value)
        try:
            plain = convert(value)
            return pack(plain if t.form is None else t.form.write(t.form.read(plain)), extended=True)
        except (TypeError, ValueError, ArithmeticError):
            raise (TypeError(f"{t.where} has a {t.kind} that cannot be stored") if type(value) is t.cls else _mismatch(t, value)) from None

    return write


def _any_writer(t: Type) -> Write:
    def write(value: Any, depth: int) -> bytes:
        try:
            data = pack(value)
            unpack(data)  # It refuses a tuple as a key.
        except (TypeError, ValueError):
            raise TypeError(f"{t.where} is Any, so it can hold only None, bool, numbers, str, bytes, and lists and dicts of these") from None
        return data

    return write


def _read_plain(data: bytes, at: int) -> tuple[Any, int]:
    reader = Reader(data, extended=True)
    reader.offset = at
    return reader.read_value(), reader.offset


class Readers:
    """Builds the readers of one shape. They run no code of the application. ``default`` returns the value of an inactive field."""

    def __init__(self, shape: Shape, default: Callable[[Field], Any]) -> None:
        self._shape, self._default, self._source = shape, default, Source()
        self._built: dict[str, Read] = {}  # These do not accept the None of an Optional.

    def of(self, t: Type) -> Read:
        return self._inner(t) if t.has_fields and not t.optional else self._function(self._lines(t, "value"))

    def _function(self, lines: list[str]) -> Read:
        read: Read = self._source.function("read_row", "data, at", [*lines, "return value, at"])
        return read

    def _lines(self, t: Type, value: str) -> list[str]:
        """Reads a value into a variable, and advances ``at``."""
        source, constant = self._source, self._source.constant
        if t.inner or t.has_fields or t.target:
            lines = [f"{value}, at = {constant(self._inner(t))}(data, at)"]
        else:
            classes = [t.form.plain] if t.form else scalar_classes(t)
            lines = unpacking_lines(source, classes, value, [f"{value}, at = {constant(_read_plain)}(data, at)"])
            if str in classes:
                lines = ["try:", *indented(lines), f"except UnicodeDecodeError as error: {value} = error.object.decode('utf-8', 'surrogatepass')"]
            if t.form:
                lines.append(f"{value} = {first_of(parsing_cases(source, t, value), f'{constant(t.form.read)}({value})')}")
        return [f"if data[at] == 0xC0: {value}, at = None, at + 1", "else:", *indented(lines)] if t.optional else lines

    def _inner(self, t: Type) -> Read:
        if t.target is not None:
            path = t.target.path
            return lambda data, at: self._built[path](data, at)
        if t.variants:
            members = {name: self.of(inner) for name, _, inner in t.variants if self._shape.has(t, f"member={name}")}
            lines = ["name, at = unpack_at(data, at + 1, 0)", f"value, at = {self._source.constant(members)}[name](data, at)"]
        else:
            lines = [*counting_lines(t), *(self._class_lines(t) if t.has_fields else self._container_lines(t))]
        self._built[t.path] = self._function(lines)
        return self._built[t.path]

    def _container_lines(self, t: Type) -> list[str]:
        if t.fixed:
            items = [self._source.variable() for _ in t.children]
            return [*itertools.chain.from_iterable(map(self._lines, t.children, items)), f"value = {listed(items)}"]
        cls, body = self._source.constant(t.container or t.cls), self._lines(t.children[0], "item")
        if t.cls is dict:
            return [f"value = {cls}()", COUNTED_LOOP, *indented([*self._lines(_keys_of(t), "key"), *body, "value[key] = item"])]
        loop = ["value = []", COUNTED_LOOP, *indented([*body, "value.append(item)"])]
        if t.container is collections.deque:
            return ["maxlen, at = unpack_at(data, at, 0)", "count -= 1", *loop, f"value = {cls}(value, maxlen)"]
        return loop if t.cls is list else [*loop, "value = tuple(value)"]

    def _class_lines(self, t: Type) -> list[str]:
        source, constant, fields = self._source, self._source.constant, self._shape.fields_of(t)
        values = {field.name: f"{constant(self._default)}({constant(field)})" for field in t.fields}
        set_keys = functools.lru_cache(256)(lambda bits: [field.key for index, field in enumerate(fields) if bits >> index & 1])
        lines = []
        if any(defaults := [self._shape.columns[field.type.path] for field in fields]):
            lines.append("end = 0")
        for index, field in enumerate(fields):
            item = values[field.name] = source.variable()
            if defaults[index]:  # A shorter row continues with the recorded defaults.
                lines.append(f"if count == {index}: end, data, at = at, {constant(b''.join(filter(None, defaults[index:])))}, 0")
            if field.name == FIELDS_SET:
                lines += f"{item}, at = unpack_at(data, at, 0)", f"{item} = {constant(set_keys)}({item})"
            else:
                lines += self._lines(field.type, item)
        if any(defaults):
            lines.append("at = end or at")
        return [*lines, *self._building_lines(t, values)]

    def _building_lines(self, t: Type, values: dict[str, str]) -> list[str]:
        source, constant = self._source, self._source.constant
        if t.record is not None and not is_class(t):
            return [f"value = {constant(t.record.build)}({constant(t.record.blank)}(), {dict_of(source, values)}, {{}}, {constant(t.keys)})"]
        blank = f"{constant(object.__new__)}({constant(t.cls)})" if t.layout is None else f"{constant(t.layout.blank)}()"
        return [f"value = {blank}", *setting_lines(source, t, values, t.keys)]
