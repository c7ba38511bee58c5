"""Generates the code that packs the arguments and the result of a method (design/python.md#generated-code).

It turns each value into a *piece*: its bytes, or the error of ``pack``. That error is raised only after all values are
converted, because a wrong type is reported first, and the choice can be part of a replicated result.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable
from typing import Any

from .._msgpack import pack, pack_header
from ._codecs import FIRST_VALUES, encoder, progress
from ._generator import (
    Source, first_of, header_of, indented, is_class, key_type, listed, loading_lines, own_fields, packing_cases, set_fields,
)  # fmt: skip
from ._objects import attributes_of
from ._records import FIELDS_SET
from ._types import RECURSIVE, Type

TYPES_MAX = 90  # A type with more types inside uses its converters. So generated code never reaches DEPTH_MAX.
_DISTINCT_FORMS = ("enum", "date", "UUID")  # Two keys of such a kind are never written alike.


def has_distinct_keys(t: Type) -> bool:
    """Reports whether each field is sent under a key of its own."""
    return all(field.stored == field.key for field in t.fields)


def head_of_fields(t: Type, has_marks: bool) -> bytes:
    """Returns the bytes before the first field of an object."""
    marks = t.drop_marks if has_marks else {}
    return pack_header("dict", len(marks) + len(t.fields)) + b"".join(pack(key) + pack(None) for key in marks)


def is_generated(t: Type) -> bool:
    """Reports whether the code for calls may take a class or a container apart."""
    if t.has_fields:
        is_supported = has_distinct_keys(t) and (t.record is None or (is_class(t) and not t.inactive))
    else:
        is_supported = t.cls in (list, tuple, dict) and t.container is None and not t.paired
    inner = list(t.walk())
    return is_supported and len(inner) <= TYPES_MAX and not any(part.kind.startswith(RECURSIVE) for part in inner)


def _general_packer(t: Type, arguments: bool, depth: int) -> Callable[[Any], Any]:
    convert = encoder(t, arguments)

    def pack_any(value: Any) -> Any:
        plain = convert(value)
        try:
            return pack(plain, -depth)
        except (TypeError, ValueError, OverflowError) as error:
            return error

    return pack_any


def _first_error(pieces: Iterable[Any]) -> Exception:
    return next(piece for piece in pieces if isinstance(piece, Exception))


class Packers:
    """Writes the code for the ``arguments`` of a caller, or for a result."""

    def __init__(self, source: Source, arguments: bool) -> None:
        self._source, self._arguments = source, arguments

    def packing_lines(self, t: Type, value: str, depth: int) -> list[str]:
        """Replaces a variable, which has ``depth`` containers around it, with its piece."""
        source = self._source
        other = f"{source.constant(_general_packer(t, self._arguments, depth))}({value})"
        if lines := self._composite_lines(t, depth + 1):
            packer = source.function("pack_usual", "value", [f"if type(value) is not {source.constant(t.cls)}: return None", *lines])
            other = f"{source.constant(packer)}({value}) or {other}"
        cases = packing_cases(source, t, value, "strict")
        if not cases or (self._arguments and any(part.choices for part in t.walk())):
            return [f"{value} = {other}"]
        return [f"try: piece = {first_of(cases, 'None')}", "except UnicodeEncodeError: piece = None", f"{value} = piece or {other}"]

    def joining_lines(self, pieces: str, verb: str) -> list[str]:
        """Returns the joined pieces. The statement ``verb`` gets the first error among them."""
        return [f"try: return b''.join({pieces})", "except TypeError: pass", f"{verb} {self._source.constant(_first_error)}({pieces})"]

    def _composite_lines(self, t: Type, depth: int) -> list[str]:
        """Returns the piece of ``value``, or None before any effect if it is unusual. Some types get no lines."""
        if not is_generated(t) or t.key_choices or (t.key_type is not None and t.key_type.kind not in _DISTINCT_FORMS):
            return []
        if t.fixed:
            return self._tuple_lines(t, depth)
        return self._class_lines(t, depth) if t.has_fields else self._container_lines(t, depth)

    def _class_lines(self, t: Type, depth: int) -> list[str]:
        source, constant = self._source, self._source.constant
        values = {field.name: source.variable() for field in own_fields(t)}
        lines = [] if t.record is None else loading_lines(source, t, values, "pass")
        if t.layout is not None:
            lines.append(f"if not {constant(t.local.union(t.keys, t.inactive))}.issuperset({constant(attributes_of)}(value)): return None")
        if t.record is None:
            lines.append(f"if next({constant(itertools.repeat(True, FIRST_VALUES))}, False): {constant(progress)}.has_first_values = True")
        pieces = [constant(head_of_fields(t, t.explains_names))]
        for field in t.fields:
            if field.name == FIELDS_SET:
                pieces += constant(pack(field.key)), set_fields(source, t, pack)
                continue
            if t.record is None:
                lines.append(f"{values[field.name]} = value.{source.attribute(field.name)}")
            lines += self.packing_lines(field.type, values[field.name], depth)
            pieces += constant(pack(field.key)), values[field.name]
        return [*lines, f"pieces = {listed(pieces)}", *self.joining_lines("pieces", "return")]

    def _tuple_lines(self, t: Type, depth: int) -> list[str]:
        items = [self._source.variable() for _ in t.children]
        lines = [f"if len(value) != {len(items)}: return None", f"{listed(items)} = value"]
        for inner, item in zip(t.children, items):
            lines += self.packing_lines(inner, item, depth)
        return [*lines, *self.joining_lines(listed([self._source.constant(pack_header("list", len(items))), *items]), "return")]

    def _container_lines(self, t: Type, depth: int) -> list[str]:
        body = [*self.packing_lines(t.children[0], "item", depth), "pieces.append(item)"]
        if t.cls is dict:
            key = key_type(t)
            lines = [
                f"if not {self._source.constant({key.cls})}.issuperset(map(type, value)): return None",
                "for key, item in value.items():",
                *indented([*self.packing_lines(key, "key", depth), "pieces.append(key)", *body]),
                "count = len(pieces) // 2",
            ]
        else:
            lines = [
                "try:",
                *indented(["for item in value:", *indented(body)]),
                # The converter of a sequence uses a generator.
                "except StopIteration as error: raise RuntimeError('generator raised StopIteration') from error",
                "count = len(pieces) - 1",
            ]
        return ["pieces = [None]", *lines, f"pieces[0] = {header_of(self._source, t, 'count')}", *self.joining_lines("pieces", "return")]
