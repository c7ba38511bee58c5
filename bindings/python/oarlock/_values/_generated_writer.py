"""Writes the usual lists, dicts and objects of a state with generated code, straight to the bytes of a snapshot."""

from __future__ import annotations

import functools
from collections.abc import Callable, Container
from typing import Any, Optional

from .._msgpack import Tagged, pack, pack_header
from ._generator import (
    LEVELS_MAX, TEXT_TYPES, Source, attribute_names, first_of, header_of, indented, is_class, is_container, key_type, listed, loading_lines,
    own_fields, packing_cases, per_type, set_fields, type_of_class,
)  # fmt: skip
from ._records import EXTRA, FIELDS_SET
from ._state import COPIED_STRING_MAX, PACK_DEPTH, Attribute, Unstorable, Writer, Written, classes_in, locations_in
from ._subclasses import class_name
from ._types import ANY, SCALARS, Type

_INT = Type("int", "", "", int)
_DICT = Type("dict[str]", "", "", dict)
_OBJECT_HEAD = pack(Tagged(["object", None, None]), extended=True)[:-2]


def head_of(*items: Any) -> bytes:
    """Returns the bytes with which a Tagged begins that has one more item."""
    return pack(Tagged([*items, None]), extended=True)[:-1]


REFERENCE_HEAD = head_of("shared")


@per_type
def shared_classes(root: Type) -> dict[type, tuple[bytes, Type]]:
    """Returns, for each class with generated code, the head and the type of its instances in the table of shared values."""
    locations = locations_in(root)
    return {cls: (head_of("at", *locations[cls]), t) for cls, t in classes_in(root).items() if is_class(t)}


@per_type
def _may_have_second_index(root: Type) -> bool:
    classes = [t.children[0].cls for t in root.walk() if t.children and is_class(t.children[0])]
    return len(set(classes)) < len(classes)


def _packing_lines(source: Source, t: Type, value: str, scans: bool = False) -> list[str]:
    """Replaces a variable with its bytes. The lines follow ``Writer._value``."""
    constant, write = source.constant, _writer_of(t)
    method = "pack_instance" if t.kind in ("object", "any") else "pack_value"
    general = f"{value} = " + first_of(packing_cases(source, t, value, "surrogatepass"), f"writer.{method}({constant(t)}, {value}, depth)")
    if write is None:
        return [general]
    ((_, number),) = packing_cases(source, _INT, "number", "")
    return [
        f"if type({value}) is not {constant(t.cls)}: {general}",
        f"elif (identity := id({value})) in numbers or identity in seen:",
        "    number = numbers.setdefault(identity, len(numbers))",
        "    if identity not in seen:",
        f"        seen[identity] = {value}",
        f"        writer.share({constant(t)}, {value}, number, depth)",
        "" if scans else f"    {value} = {constant(REFERENCE_HEAD)} + ({number})",
        "else:",
        f"    seen[identity] = {value}",
        f"    {value} = {constant(write)}({value}, writer, seen, numbers, depth + 1) or writer.pack_contents({constant(t)}, {value}, depth)",
    ]


def _scanning_lines(source: Source, t: Type, value: str) -> list[str]:
    """Has the effects of ``_packing_lines`` on the Writer."""
    if t.is_any:
        is_short = f"type({value}) in {source.constant(SCALARS - {str, bytes})} or type({value}) is str and len({value}) <= {COPIED_STRING_MAX}"
        return [f"if not ({is_short}): writer.pack_instance({source.constant(t)}, {value}, depth)"]
    if t.cls not in SCALARS:
        return _packing_lines(source, t, value, scans=True)
    is_long = f" or len({value}) > {COPIED_STRING_MAX}" if t.cls in (str, bytes) else ""
    return [f"if (type({value}) is not {source.constant(t.cls)}{is_long}) and {value} is not None: writer.pack_value({source.constant(t)}, {value}, depth)"]


def _attribute_lines(source: Source, t: Type, statement: str) -> list[str]:
    """Runs a statement for each attribute that the snapshot stores."""
    packed = first_of(packing_cases(source, ANY, "item", "surrogatepass"), f"writer.pack_attribute({source.constant(t)}, name, item, where, depth)")
    body = ["item = own[name]", f"if (packed := {packed}) is None: continue", "writer.tagged = True", statement]
    return ["for name, first, key, used in names:", *indented(body)]


def _class_lines(source: Source, t: Type) -> list[str]:
    """The lines follow ``Writer._object``, and ``Writer._undeclared`` for a type without a path."""
    constant, values = source.constant, {field.name: source.variable() for field in own_fields(t)}
    if_attributes = [f"if (names := {attribute_names(source, t, 'writer._root')}) is None: return None", "depth += 1"]
    lines = loading_lines(source, t, values, f"writer.partly_active.append(({constant(t)}, value))", if_attributes)
    listing = _attribute_lines(source, t, f"if used: writer.attributes.append({constant(Attribute)}(value, first, item))")
    scan = (line for field in own_fields(t) for line in _scanning_lines(source, field.type, values[field.name]))
    lines += "if writer.scans:", *indented([*scan, "if has_attributes:", *indented(listing), "return b'?'"])
    header, pieces = constant(pack_header("dict", len(t.fields))), []
    for field in t.fields:
        pieces.append(constant(pack(field.stored)))
        if field.name == FIELDS_SET:
            pieces.append(set_fields(source, t, pack))
        else:
            lines += _packing_lines(source, field.type, values[field.name])
            pieces.append(values[field.name])
    if t.path:
        extended = [constant(_OBJECT_HEAD), header, *pieces, header_of(source, _DICT, "len(entries)"), "*entries"]
    else:
        extended = [header_of(source, _DICT, f"len(entries) + {len(t.fields)}"), "*entries", *pieces]
    packing = ["entries = []", *_attribute_lines(source, t, "entries.append(key + packed)"), f"if entries: return b''.join({listed(extended)})"]
    lines += "if has_attributes:", *indented(packing)
    return [*lines, f"return b''.join({listed([header, *pieces])})"]


def _container_lines(source: Source, t: Type) -> list[str]:
    scan = [f"for item in {'value' if t.cls is list else 'value.values()'}:", *indented(_scanning_lines(source, t.children[0], "item"))]
    start = [
        "if writer.scans:",
        *indented([*scan, "return b'?'"]),
        f"out = bytearray({header_of(source, t, 'len(value)')})",
    ]
    body = [*_packing_lines(source, t.children[0], "item"), "out += item"]
    if t.cls is list:
        return [*start, "for item in value:", *indented(body), "return out"]
    cases = packing_cases(source, key_type(t), "key", "surrogatepass")
    if t.key_type is None:
        check = [f"if not {source.constant({t.key})}.issuperset(map(type, value)): return None"]
    else:
        check = ["for key in value:", f"    if not ({cases[0][0] if cases else False}): return None"]
    key = f"out += {first_of(cases, 'pack(key, extended=True)')}"
    return [*check, *start, "for key, item in value.items():", *indented([key, *body]), "return out"]


@per_type
def _writer_of(t: Type) -> Any:
    """Returns a function that packs a value of the declared class, whose parts are at ``depth``. For an unusual value,
    that function returns None before it has any effect."""
    if not is_class(t) and not is_container(t):
        return None
    source = Source()
    lines = _class_lines(source, t) if t.has_fields else _container_lines(source, t)
    return source.function("write_state", f"value, writer, seen, numbers, depth, where={source.constant(t.where)}", lines)


def _text_writer(t: Type) -> Any:
    """Like ``_writer_of``, for one of TEXT_TYPES."""
    source = Source()
    return source.function("write_state", "value, *_", [f"return {first_of(packing_cases(source, t, 'value', 'surrogatepass'), 'None')}"])


_TEXT_WRITERS = {t.cls: (bytearray(head_of(t.kind)), _text_writer(t)) for t in TEXT_TYPES}


def _tagged_writer(root: Type, cls: type) -> tuple[bytearray, Any]:
    """Returns the head and the function for an instance that is shared, or that is not of the declared class."""
    if (t := type_of_class(root, cls)) is None:
        return _TEXT_WRITERS.get(cls, (bytearray(), None))
    return bytearray(shared_classes(root)[cls][0] if t.path else head_of("instance", class_name(cls), None)), _writer_of(t)


class GeneratedWriter(Writer):
    """A Writer, from level 2 on, whose result is only for ``pack``, because its bytearrays are packed already.
    ``partly_active`` may lack the objects whose inactive fields have their defaults. Only a scan lists all ``attributes``."""

    scans = False  # Only what the Writer finds matters, and its result is no snapshot.
    omitted: Container[int] = ()  # The ids of values that a scan skips, because they are usual throughout.
    _doubtful = False

    def write(self, state: Any, t: Optional[Type] = None) -> Written:
        if not self.scans and t is None and _may_have_second_index(self._root):
            # The first pass over a state with shared values only finds them.
            self.scans, self._top = True, state
            self._value(self._root, state, self._root.where, 0)
            self.scans = False
        return super().write(state, t)

    @property
    def may_be_unreadable(self) -> bool:
        """Whether a Reader would recurse deeply, convert extra fields, or run the application's ``__hash__`` or ``__new__``."""
        own_code = (EXTRA in t.keys or (t.kind == "object" and t.cls.__new__ is not object.__new__) for t in self._classes.values())
        return bool(self.tagged or self._numbers) and (self._doubtful or any(own_code))

    def _shortcut(self, t: Type, value: Any, where: str, depth: int) -> Optional[bytearray]:
        if id(value) in self.omitted:
            return bytearray()
        if depth >= LEVELS_MAX:
            self._doubtful = True
        elif type(value) is t.cls and (t.has_fields or where == t.where) and (write := _writer_of(t)):
            if packed := write(value, self, self._seen, self._numbers, depth + 1, where):
                return packed if type(packed) is bytearray else bytearray(packed)
        elif type(value) is not t.cls and (tagged := self._pack_tagged(value, where, depth)):
            return tagged
        if isinstance(value, (dict, set, frozenset)) and not SCALARS.issuperset(map(type, value)):
            self._doubtful = True
        return None

    def _tag(self, *items: Any) -> Tagged:
        self._doubtful |= items[0] in ("enum", "instance")
        return super()._tag(*items)

    def _refuse(self, value: Any, problem: str, *advice: str) -> Tagged:
        if self._copying:  # Only the general Writer can pass such a value on.
            raise Unstorable(problem)
        return super()._refuse(value, problem, *advice)

    @functools.cached_property
    def _tagged_writers(self) -> Callable[[type], tuple[bytearray, Any]]:
        return functools.cache(functools.partial(_tagged_writer, self._root))

    def _pack_tagged(self, value: Any, where: str, depth: int) -> Optional[bytearray]:
        head, write = self._tagged_writers(type(value))
        if write and depth < LEVELS_MAX and (packed := write(value, self, self._seen, self._numbers, depth + 2, where)):
            self.tagged = True
            tagged: bytearray = head + packed
            return tagged
        return None

    def share(self, t: Type, value: Any, number: int, depth: int) -> None:
        """Adds a value to the table of shared values."""
        self._shared[number] = self._pack_tagged(value, t.where, depth) or self._contents(ANY, value, type(value), t.where, depth)

    def pack_instance(self, t: Type, value: Any, depth: int) -> bytes | bytearray:
        """Like ``pack_value``, but faster for a value that ``_pack_tagged`` knows."""
        if type(value) is t.cls or self._tagged_writers(type(value))[1] is None:
            return self.pack_value(t, value, depth)
        if (identity := id(value)) not in self._seen:
            self._seen[identity] = value
            if identity not in self._numbers:
                return self._pack_tagged(value, t.where, depth) or self.pack_contents(t, value, depth)
            self.share(t, value, self._numbers[identity], depth)
        return REFERENCE_HEAD + pack(self._numbers.setdefault(identity, len(self._numbers)))

    def pack_attribute(self, t: Type, name: str, value: Any, where: str, depth: int) -> Optional[bytes]:
        """Packs an attribute with the general code. Returns None if the snapshot leaves it out."""
        plain = self._attribute(t, False, name, value, f"{where}.{name}", depth)
        return None if type(plain) is Tagged and plain == ["unset"] else pack(plain, PACK_DEPTH, extended=True)

    def pack_value(self, t: Type, value: Any, depth: int) -> bytes:
        """Packs a value with the general code."""
        return pack(self._value(t, value, t.where, depth), PACK_DEPTH, extended=True)

    def pack_contents(self, t: Type, value: Any, depth: int) -> bytes:
        """Like ``pack_value``, for a value that was just recorded as seen."""
        return pack(self._contents(t, value, type(value), t.where, depth), PACK_DEPTH, extended=True)
