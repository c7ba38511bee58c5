"""The bytes of indexed values, which sort as the values do (design/python-transactions.md#indexes).

An index refuses no row, so these functions accept all that a column of their type can hold. None comes last.
"""

from __future__ import annotations

import datetime
import enum
import struct
from collections.abc import Callable, Container
from typing import Any

from .._table import stored_name
from ._keys import EPOCH, INT_BYTES_MAX, MICROSECOND, PARTS

INDEXED_NAMES = "int, float, bool, str, bytes, UUID, date, datetime or an enum"

_write_int, _write_str = PARTS[int].write, PARTS[str].write
_pack_double = struct.Struct(">Bd").pack
_INVERSE = bytes(range(255, -1, -1))
_SHORT_INT_BITS = 8 * (INT_BYTES_MAX - 2)  # The bytes of such an int begin with neither 00 nor ff.


def _write_any_int(value: Any) -> bytes:
    if not isinstance(value, int) or value.bit_length() <= _SHORT_INT_BITS:
        return _write_int(value)
    size = value.bit_length() // 8 + 1
    head = b"\xff" + _write_int(size) if value > 0 else b"\0" + _write_int(-size)
    return head + value.to_bytes(size, "big", signed=True)


def _write_float(value: Any) -> bytes:
    if not isinstance(value, (int, float)):
        raise TypeError
    if value >= 0:
        return _pack_double(1, value + 0.0)  # The sum turns -0.0 into 0.0.
    return _pack_double(255, float(value)).translate(_INVERSE) if value < 0 else b"\2"


def _write_any_datetime(value: Any) -> bytes:
    if not isinstance(value, datetime.datetime):
        raise TypeError
    if value.utcoffset() is None:
        return b"\0" + _write_int((value - EPOCH.replace(tzinfo=None)) // MICROSECOND)
    return b"\1" + _write_int((value - EPOCH) // MICROSECOND)


_WRITERS: dict[type, Callable[[Any], bytes]] = {
    **{cls: codec.write for cls, codec in PARTS.items()}, int: _write_any_int, float: _write_float, datetime.datetime: _write_any_datetime,
}  # fmt: skip


def can_be_indexed(cls: Any) -> bool:
    """Reports whether an index can order a field with this class."""
    return cls in _WRITERS or (isinstance(cls, type) and issubclass(cls, enum.Enum))


def value_writer(cls: type, where: str, active: Container[str]) -> Callable[[Any], bytes]:
    """Returns a function that raises TypeError for another class. ``active`` has the active names of an enum."""
    members = cls.__members__.values() if issubclass(cls, enum.Enum) else ()
    names = {id(member): _write_str(stored_name(member, active)) for member in members}  # A member need not be hashable.

    def write_member(value: Any) -> bytes:
        if type(value) is not cls:
            raise TypeError
        return names.get(id(value)) or _write_str(stored_name(value, active))

    write = _WRITERS.get(cls, write_member)

    def write_value(value: Any) -> bytes:
        try:
            return b"\1" if value is None else b"\0" + write(value)
        except (TypeError, OverflowError):
            raise TypeError(f"an index has {type(value).__name__} for {where}, where {cls.__name__} is needed") from None

    return write_value
