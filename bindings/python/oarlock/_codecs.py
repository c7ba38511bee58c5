"""Converts between typed Python values and the plain values that MessagePack can encode."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable
from typing import Any, NamedTuple, Union

UNIONS = (Union, getattr(types, "UnionType", Union))
PLAIN = (int, float, str, bytes, bool, type(None))


def go_name(name: str) -> str:
    """Converts the name of a field or an argument to Go style: max_count becomes MaxCount."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


class Shape(NamedTuple):
    """A pair of functions that convert a Python type to and from plain values. Both raise TypeError for a value of the
    wrong type."""

    write: Callable[[Any], Any]
    read: Callable[[Any], Any]


def shape_of(kind: Any, where: str) -> Shape:
    """Returns the Shape for a plain type, Any (holding plain values), Optional, list, dict, tuple, or a dataclass of
    these. Raises TypeError for other types, including sets, whose iteration order differs between processes."""
    origin, inside = typing.get_origin(kind), typing.get_args(kind)
    if kind is Any:
        return Shape(_plain, lambda value: value)
    if kind is None or kind in PLAIN:
        return _exact(type(None) if kind is None else kind)
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        return _record(kind, where)
    if origin in UNIONS and len(inside) == 2 and type(None) in inside:
        other = shape_of(inside[0] if inside[1] is type(None) else inside[1], where)
        return Shape(
            lambda value: None if value is None else other.write(value), lambda value: None if value is None else other.read(value)
        )
    if origin is list:
        return _many(shape_of(inside[0], where), list)
    if origin is tuple and len(inside) == 2 and inside[1] is Ellipsis:
        return _many(shape_of(inside[0], where), tuple)
    if origin is tuple and inside:
        return _row([shape_of(one, where) for one in inside])
    if origin is dict:
        if inside[0] not in (str, int, bytes):
            raise TypeError(f"{where}: the keys of a dict must be str, int or bytes")
        return _table(shape_of(inside[0], where), shape_of(inside[1], where))
    if kind in (set, frozenset) or origin in (set, frozenset):
        raise TypeError(f"{where}: the order of a set differs between servers: use dict[..., None], which preserves insertion order")
    raise TypeError(
        f"{where} is of type {kind!r}: it must be int, float, str, bytes, bool, list[...], dict[...], tuple[...], Optional[...], Any, or a "
        "dataclass of these"
    )


def _wrong(value: Any, wanted: str) -> TypeError:
    # This text can be part of a replicated result: do not reword it.
    return TypeError(f"{type(value).__name__} where {wanted} is needed: {value!r:.100}")


def _plain(value: Any) -> Any:
    """Converts a value declared as Any, which must consist of plain values only. Tuples become lists."""
    if type(value) in PLAIN:
        return value
    if type(value) in (list, tuple):
        return [_plain(one) for one in value]
    if type(value) is dict and all(type(key) in (str, int, bytes) for key in value):
        return {key: _plain(one) for key, one in value.items()}
    raise _wrong(value, "a plain value")


def _exact(kind: type) -> Shape:
    def check(value: Any) -> Any:
        if type(value) is kind:
            return value
        if kind is float and type(value) is int:
            return float(value)
        raise _wrong(value, kind.__name__)

    return Shape(check, check)


def _many(one: Shape, kind: Any) -> Shape:
    def write(value: Any) -> Any:
        if not isinstance(value, kind):
            raise _wrong(value, kind.__name__)
        return [one.write(item) for item in value]

    def read(value: Any) -> Any:
        if type(value) is not list:
            raise _wrong(value, kind.__name__)
        return kind(one.read(item) for item in value)

    return Shape(write, read)


def _row(shapes: list[Shape]) -> Shape:
    def each(value: Any, side: int) -> Any:
        if not isinstance(value, (list, tuple)) or len(value) != len(shapes):
            # This text can be part of a replicated result: do not reword it.
            raise _wrong(value, f"a tuple of {len(shapes)}")
        return [shape[side](item) for shape, item in zip(shapes, value)]

    return Shape(lambda value: each(value, 0), lambda value: tuple(each(value, 1)))


def _table(key: Shape, one: Shape) -> Shape:
    def each(value: Any, side: int) -> Any:
        if not isinstance(value, dict):
            raise _wrong(value, "dict")
        return {key[side](name): one[side](item) for name, item in value.items()}

    return Shape(lambda value: each(value, 0), lambda value: each(value, 1))


def _record(kind: type, where: str) -> Shape:
    hints = typing.get_type_hints(kind)
    fields = {
        field.name: (go_name(field.name), shape_of(hints[field.name], f"{where}.{field.name}"))
        for field in dataclasses.fields(kind)
    }

    def write(value: Any) -> Any:
        if type(value) is not kind:
            raise _wrong(value, kind.__name__)
        return {name: shape.write(getattr(value, field)) for field, (name, shape) in fields.items()}

    def read(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _wrong(value, kind.__name__)
        unknown = set(value) - {name for name, _ in fields.values()}
        if unknown:
            # This text can be part of a replicated result: do not reword it.
            raise TypeError(f"{kind.__name__} has no {sorted(map(str, unknown))[0]}")
        return kind(**{field: shape.read(value[name]) for field, (name, shape) in fields.items() if name in value})

    return Shape(write, read)
