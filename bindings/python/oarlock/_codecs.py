"""Converts between typed Python values and the plain values that MessagePack can encode."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable
from typing import Any, NamedTuple, Union

UNIONS = (Union, getattr(types, "UnionType", Union))
SCALARS = (int, float, str, bytes, bool, type(None))


def go_name(name: str) -> str:
    """Converts the name of a field or an argument to Go style: max_count becomes MaxCount."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


class Codec(NamedTuple):
    """A pair of functions that convert a Python type to and from plain values. Both raise TypeError for a value of the
    wrong type."""

    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


def codec_for(kind: Any, where: str) -> Codec:
    """Returns the Codec for a plain type, Any (holding plain values), Optional, list, dict, tuple, or a dataclass of
    these. Raises TypeError for other types, including sets, whose iteration order differs between processes."""
    origin, parameters = typing.get_origin(kind), typing.get_args(kind)
    if kind is Any:
        return Codec(_encode_any, lambda value: value)
    if kind is None or kind in SCALARS:
        return _scalar_codec(type(None) if kind is None else kind)
    if dataclasses.is_dataclass(kind) and isinstance(kind, type):
        return _dataclass_codec(kind, where)
    if origin in UNIONS and len(parameters) == 2 and type(None) in parameters:
        other = codec_for(parameters[0] if parameters[1] is type(None) else parameters[1], where)
        return Codec(
            lambda value: None if value is None else other.encode(value), lambda value: None if value is None else other.decode(value)
        )
    if origin is list:
        return _sequence_codec(codec_for(parameters[0], where), list)
    if origin is tuple and len(parameters) == 2 and parameters[1] is Ellipsis:
        return _sequence_codec(codec_for(parameters[0], where), tuple)
    if origin is tuple and parameters:
        return _tuple_codec([codec_for(element, where) for element in parameters])
    if origin is dict:
        if parameters[0] not in (str, int, bytes):
            raise TypeError(f"{where}: the keys of a dict must be str, int or bytes")
        return _dict_codec(codec_for(parameters[0], where), codec_for(parameters[1], where))
    if kind in (set, frozenset) or origin in (set, frozenset):
        raise TypeError(f"{where}: the order of a set differs between servers: use dict[..., None], which preserves insertion order")
    raise TypeError(
        f"{where} is of type {kind!r}: it must be int, float, str, bytes, bool, list[...], dict[...], tuple[...], Optional[...], Any, or a "
        "dataclass of these"
    )


def _type_mismatch(value: Any, wanted: str) -> TypeError:
    # This text can be part of a replicated result: do not reword it.
    return TypeError(f"{type(value).__name__} where {wanted} is needed: {value!r:.100}")


def _encode_any(value: Any) -> Any:
    """Converts a value declared as Any, which must consist of plain values only. Tuples become lists."""
    if type(value) in SCALARS:
        return value
    if type(value) in (list, tuple):
        return [_encode_any(element) for element in value]
    if type(value) is dict and all(type(key) in (str, int, bytes) for key in value):
        return {key: _encode_any(element) for key, element in value.items()}
    raise _type_mismatch(value, "a plain value")


def _scalar_codec(kind: type) -> Codec:
    def check(value: Any) -> Any:
        if type(value) is kind:
            return value
        if kind is float and type(value) is int:
            return float(value)
        raise _type_mismatch(value, kind.__name__)

    return Codec(check, check)


def _sequence_codec(element: Codec, kind: Any) -> Codec:
    def encode(value: Any) -> Any:
        if not isinstance(value, kind):
            raise _type_mismatch(value, kind.__name__)
        return [element.encode(item) for item in value]

    def decode(value: Any) -> Any:
        if type(value) is not list:
            raise _type_mismatch(value, kind.__name__)
        return kind(element.decode(item) for item in value)

    return Codec(encode, decode)


def _tuple_codec(codecs: list[Codec]) -> Codec:
    def convert(value: Any, direction: int) -> Any:
        if not isinstance(value, (list, tuple)) or len(value) != len(codecs):
            # This text can be part of a replicated result: do not reword it.
            raise _type_mismatch(value, f"a tuple of {len(codecs)}")
        return [codec[direction](item) for codec, item in zip(codecs, value)]

    return Codec(lambda value: convert(value, 0), lambda value: tuple(convert(value, 1)))


def _dict_codec(key: Codec, element: Codec) -> Codec:
    def convert(value: Any, direction: int) -> Any:
        if not isinstance(value, dict):
            raise _type_mismatch(value, "dict")
        return {key[direction](name): element[direction](item) for name, item in value.items()}

    return Codec(lambda value: convert(value, 0), lambda value: convert(value, 1))


def _dataclass_codec(kind: type, where: str) -> Codec:
    hints = typing.get_type_hints(kind)
    fields = {
        field.name: (go_name(field.name), codec_for(hints[field.name], f"{where}.{field.name}"))
        for field in dataclasses.fields(kind)
    }

    def encode(value: Any) -> Any:
        if type(value) is not kind:
            raise _type_mismatch(value, kind.__name__)
        return {name: codec.encode(getattr(value, field)) for field, (name, codec) in fields.items()}

    def decode(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _type_mismatch(value, kind.__name__)
        unknown = set(value) - {name for name, _ in fields.values()}
        if unknown:
            # This text can be part of a replicated result: do not reword it.
            raise TypeError(f"{kind.__name__} has no {sorted(map(str, unknown))[0]}")
        return kind(**{field: codec.decode(value[name]) for field, (name, codec) in fields.items() if name in value})

    return Codec(encode, decode)
