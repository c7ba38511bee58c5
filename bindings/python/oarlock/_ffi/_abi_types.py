"""Checks the values that are passed to C, in arguments and in the fields of structs."""

from __future__ import annotations

import ctypes
from ctypes import c_char_p, c_int32, c_int64, c_uint32, c_uint64, sizeof
from typing import Any, ClassVar

from .._errors import UsageError

RANGES = {c_uint32: (0, 2**32 - 1), c_int32: (-(2**31), 2**31 - 1), c_uint64: (0, 2**64 - 1), c_int64: (-(2**63), 2**63 - 1)}


def checked_int(value: Any, what: str, low: int = 0, high: int = 2**64 - 1) -> int:
    """Checks that an integer argument is in range, because ctypes silently truncates values that do not fit."""
    if not isinstance(value, int):
        raise TypeError(f"{what} must be an int, not {type(value).__name__}")
    if not low <= value <= high:
        raise UsageError(f"{what} is {value}: it must be from {low} to {high}")
    return value


def checked_text(value: str, what: str) -> bytes:
    """Checks and encodes a string argument. Rejects NUL bytes, because C would end the string at the first one."""
    if not isinstance(value, str):
        raise TypeError(f"{what} must be a str, not {type(value).__name__}")
    if "\0" in value:
        raise UsageError(f"{what} must not contain a zero byte: {value!r}")
    return value.encode()


class SizedStruct(ctypes.Structure):
    """A struct whose first field is its size. Other fields are passed by keyword and checked against their C types."""

    def __init__(self, **values: Any) -> None:
        field_types = self._field_types.get(type(self)) or self._field_types.setdefault(type(self), {field[0]: field[1] for field in self._fields_})
        for name, value in values.items():
            kind = field_types[name]
            if kind in RANGES:
                checked_int(value, name, *RANGES[kind])
            elif kind is c_char_p and value is not None and b"\0" in value:
                raise UsageError(f"{name} must not contain a zero byte: {value!r}")
        super().__init__(sizeof(type(self)), **values)

    @classmethod
    def type_of(cls, name: str) -> Any:
        """Returns the ctypes type of a field."""
        return {field[0]: field[1] for field in cls._fields_}[name]

    _field_types: ClassVar[dict[type, dict[str, Any]]] = {}
