"""The bytes of indexed values, which sort as the values do (design/python.md#indexes).

An index refuses no row, so these functions accept all that a column of their type can hold. None comes last.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import struct
from collections.abc import Callable, Container
from typing import Any, Optional

from .._ranges import is_ordered_enum, rank, stored_name
from ._keys import EPOCH, INT_BYTES_MAX, MICROSECOND, PARTS

INDEXED_NAMES = "int, float, Decimal, bool, str, bytes, UUID, date, datetime, timedelta or an enum"
# oarlock 0.9.0 could not order these classes. The text is part of replicated results: do not reword it.
LATER_CLASSES = decimal.Decimal, datetime.timedelta
EARLIER_NAMES = "int, float, bool, str, bytes, UUID, date, datetime or an enum"

NO_VALUE, NAN_VALUE, NAIVE_TIME, AWARE_TIME = b"\1", b"\0\2", b"\0\0", b"\0\1"  # The bytes of such a value begin with these.
NAN_CLASSES = float, decimal.Decimal

_NAN = b"\2"

_write_int, _write_str = PARTS[int].write, PARTS[str].write
_pack_double = struct.Struct(">Bd").pack
_INVERSE = bytes(range(255, -1, -1))
_DIGITS = bytes.maketrans(bytes(range(10)), b"0123456789")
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
    return _pack_double(255, float(value)).translate(_INVERSE) if value < 0 else _NAN


def _write_decimal(value: Any) -> bytes:
    """Equal numbers get equal bytes. It does no arithmetic, which would depend on the thread's context."""
    if not isinstance(value, (decimal.Decimal, int, float)):
        raise TypeError
    is_negative, digits, exponent = decimal.Decimal.as_tuple(value if isinstance(value, decimal.Decimal) else decimal.Decimal.from_float(value))
    if not isinstance(exponent, int):
        if exponent != "F":
            return _NAN
        magnitude = b"\2"  # This is infinity.
    elif significant := bytes(digits).rstrip(b"\0"):
        magnitude = b"\1" + _write_int(len(digits) + exponent) + significant.translate(_DIGITS) + b"\0"
    else:
        return b"\1\0"  # This is zero, with either sign.
    return b"\0" + magnitude.translate(_INVERSE) if is_negative else b"\1" + magnitude


def _write_timedelta(value: Any) -> bytes:
    if not isinstance(value, datetime.timedelta):
        raise TypeError
    return _write_int(value // MICROSECOND)


def _write_any_datetime(value: Any) -> bytes:
    if not isinstance(value, datetime.datetime):
        raise TypeError
    if value.utcoffset() is None:
        return b"\0" + _write_int((value - EPOCH.replace(tzinfo=None)) // MICROSECOND)
    return b"\1" + _write_int((value - EPOCH) // MICROSECOND)


_WRITERS: dict[type, Callable[[Any], bytes]] = {
    **{cls: codec.write for cls, codec in PARTS.items()}, int: _write_any_int, float: _write_float, datetime.datetime: _write_any_datetime,
    decimal.Decimal: _write_decimal, datetime.timedelta: _write_timedelta,
}  # fmt: skip


def can_be_indexed(cls: Any) -> bool:
    """Reports whether an index can order a field with this class."""
    return cls in _WRITERS or (isinstance(cls, type) and issubclass(cls, enum.Enum))


def member_writer(cls: Any, active: Container[str], by_name: bool) -> Callable[[Any], bytes]:
    """Returns the writer of an enum. ``active`` has its active names."""
    if is_ordered_enum(cls) and not by_name:  # It takes a plain number or string too, as Python's comparison does.
        write = next(_WRITERS[base] for base in (int, float, str) if issubclass(cls, base))
        return lambda value: write(rank(value)[1] if type(value) is cls else value)
    names = {id(member): _write_str(stored_name(member, active)) for member in cls.__members__.values()}  # A member need not be hashable.

    def write_name(value: Any) -> bytes:
        if type(value) is not cls:
            raise TypeError
        return names.get(id(value)) or _write_str(stored_name(value, active))

    return write_name


def value_writer(
    cls: type, where: str, write_member: Optional[Callable[[Any], bytes]], missing: set[bytes], times: set[bytes]
) -> Callable[[Any], bytes]:
    """Returns a function that raises TypeError for another class. It adds the beginning of each None and NaN to ``missing``,
    and that of each time to ``times``."""
    write = write_member or _WRITERS[cls]
    is_time, has_nan = cls is datetime.datetime, cls in NAN_CLASSES

    def write_value(value: Any) -> bytes:
        if value is None:
            missing.add(NO_VALUE)
            return NO_VALUE
        try:
            data = write(value)
        except (TypeError, OverflowError):
            raise TypeError(f"an index has {type(value).__name__} for {where}, where {cls.__name__} is needed") from None
        if is_time:
            times.add(AWARE_TIME if data[0] else NAIVE_TIME)
        elif has_nan and data == _NAN:
            missing.add(NAN_VALUE)
        return b"\0" + data

    return write_value
