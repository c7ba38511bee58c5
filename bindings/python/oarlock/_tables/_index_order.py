"""The bytes of indexed values, which sort as the values do (design/python-transactions.md#indexes).

An index refuses no row, so these functions accept all that a column of their type can hold. None comes last.
"""

from __future__ import annotations

import datetime
import decimal
import enum
import struct
from collections.abc import Callable, Container
from typing import Any

from .._ranges import stored_name
from ._keys import EPOCH, INT_BYTES_MAX, MICROSECOND, PARTS

INDEXED_NAMES = "int, float, Decimal, bool, str, bytes, UUID, date, datetime, timedelta or an enum"
# oarlock 0.9.0 could not order these classes. The text is part of replicated results: do not reword it.
LATER_CLASSES = decimal.Decimal, datetime.timedelta
EARLIER_NAMES = "int, float, bool, str, bytes, UUID, date, datetime or an enum"

NO_VALUE, NAIVE_TIME, AWARE_TIME = b"\1", b"\0\0", b"\0\1"  # The bytes of such a value begin with these.

_NAN = b"\2"

# The kinds of values that can cause a warning. That of a time is its second byte, and the last one is None or NaN.
BOTH_TIMES, MISSING = frozenset({NAIVE_TIME[1], AWARE_TIME[1]}), -1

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


def enum_end(entry: bytes, at: int) -> int:
    """Returns the end of the member that begins at an offset."""
    return entry.index(b"\0\1", at + 1) + 2


def value_writer(cls: type, where: str, active: Container[str], kinds: set[int]) -> Callable[[Any], bytes]:
    """Returns a function that raises TypeError for another class, and adds to ``kinds``. ``active`` has the active names of an enum."""
    members = cls.__members__.values() if issubclass(cls, enum.Enum) else ()
    names = {id(member): _write_str(stored_name(member, active)) for member in members}  # A member need not be hashable.

    def write_member(value: Any) -> bytes:
        if type(value) is not cls:
            raise TypeError
        return names.get(id(value)) or _write_str(stored_name(value, active))

    write = _WRITERS.get(cls, write_member)
    is_time, has_nan = cls is datetime.datetime, cls in (float, decimal.Decimal)

    def write_value(value: Any) -> bytes:
        if value is None:
            kinds.add(MISSING)
            return NO_VALUE
        try:
            data = write(value)
        except (TypeError, OverflowError):
            raise TypeError(f"an index has {type(value).__name__} for {where}, where {cls.__name__} is needed") from None
        if is_time:
            kinds.add(data[0])
        elif has_nan and data == _NAN:
            kinds.add(MISSING)
        return b"\0" + data

    return write_value
