"""Writes the usual lists, dicts and objects of a state with generated code, straight to the bytes of a snapshot."""

from __future__ import annotations

import functools
from collections.abc import Container
from typing import Any, Optional

from .._msgpack import Tagged, pack, pack_header
from ._generator import (
    LEVELS_MAX, Source, first_of, header_of, indented, is_class, is_container, key_type, listed, loading_lines, own_fields, packing_cases,
    per_type, set_fields,
)  # fmt: skip
from ._records import EXTRA, FIELDS_SET
from ._state import COPIED_STRING_MAX, PACK_DEPTH, Unstorable, Writer, Written, classes_in
from ._types import ANY, SCALARS, Type

_INT = Type("int", "", "", int)


def head_of(*items: Any) -> bytes:
    """Returns the bytes with which a Tagged begins that has one more item."""
    return pack(Tagged([*items, None]), extended=True)[:-1]


REFERENCE_HEAD = head_of("shared")


@per_type
def shared_classes(root: Type) -> dict[type, tuple[bytes, Type]]:
    """Returns, for each class with generated code, the head and the type of its instances in the table of shared values."""
    return {
        cls: (head_of("at", [other.path for other in root.walk() if other.cls is cls], cls.__name__), t)
        for cls, t in classes_in(root).items() if is_class(t)
    }  # fmt: skip


@per_type
def _may_have_second_index(root: Type) -> bool:
    classes = [t.children[0].cls for t in root.walk() if t.children and is_class(t.children[0])]
    return len(set(classes)) < len(classes)


def _packing_lines(source: Source, t: Type, value: str, scans: bool = False) -> list[str]:
    """Replaces a variable with its bytes. The lines follow ``Writer._value``."""
    constant, write = source.constant, _writer_of(t)
    general = f"{value} = " + first_of(packing_cases(source, t, value, "surrogatepass"), f"writer.pack_value({constant(t)}, {value}, depth)")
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
    if t.cls not in SCALARS:
        return _packing_lines(source, t, value, scans=True)
    is_long = f" or len({value}) > {COPIED_STRING_MAX}" if t.cls in (str, bytes) else ""
    return [f"if (type({value}) is not {source.constant(t.cls)}{is_long}) and {value} is not None: writer.pack_value({source.constant(t)}, {value}, depth)"]


def _class_lines(source: Source, t: Type) -> list[str]:
    values = {field.name: source.variable() for field in own_fields(t)}
    lines = loading_lines(source, t, values, f"writer.partly_active.append(({source.constant(t)}, value))")
    scan = (line for field in own_fields(t) for line in _scanning_lines(source, field.type, values[field.name]))
    lines += "if writer.scans:", *indented([*scan, "return b'?'"])
    pieces: list[str] = []
    for field in t.fields:
        pieces.append(source.constant((b"" if pieces else pack_header("dict", len(t.fields))) + pack(field.stored)))
        if field.name == FIELDS_SET:
            pieces.append(set_fields(source, t, pack))
        else:
            lines += _packing_lines(source, field.type, values[field.name])
            pieces.append(values[field.name])
    return [*lines, f"return b''.join({listed(pieces)})"]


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
    return source.function("write_state", "value, writer, seen, numbers, depth", lines)


class GeneratedWriter(Writer):
    """A Writer for level 2 whose result is only for ``pack``, because its bytearrays are packed already.
    ``partly_active`` may lack the objects whose inactive fields have their defaults."""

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
            if packed := write(value, self, self._seen, self._numbers, depth + 1):
                return packed if type(packed) is bytearray else bytearray(packed)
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
    def _shared_writers(self) -> dict[type, tuple[bytearray, Any]]:
        return {cls: (bytearray(head), _writer_of(t)) for cls, (head, t) in shared_classes(self._root).items()}

    def share(self, t: Type, value: Any, number: int, depth: int) -> None:
        """Adds a value to the table of shared values."""
        head, write = self._shared_writers.get(t.cls, (None, None))
        if write and depth < LEVELS_MAX and (packed := write(value, self, self._seen, self._numbers, depth + 2)):
            self._shared[number] = head + packed
        else:
            self._shared[number] = self._contents(ANY, value, t.cls, t.where, depth)

    def pack_value(self, t: Type, value: Any, depth: int) -> bytes:
        """Packs a value with the general code."""
        return pack(self._value(t, value, t.where, depth), PACK_DEPTH, extended=True)

    def pack_contents(self, t: Type, value: Any, depth: int) -> bytes:
        """Like ``pack_value``, for a value that was just recorded as seen."""
        return pack(self._contents(t, value, t.cls, t.where, depth), PACK_DEPTH, extended=True)
