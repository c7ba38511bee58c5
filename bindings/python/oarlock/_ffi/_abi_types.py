"""Basic types and argument checks shared by the ctypes declarations."""

from __future__ import annotations

import ctypes
import struct
from ctypes import POINTER, c_char_p, c_int32, c_int64, c_size_t, c_uint32, c_uint64, c_void_p, sizeof
from typing import Any, ClassVar, Optional

from .._errors import UsageError

C_TYPES: dict[str, Any] = {
    "u32": c_uint32, "i32": c_int32, "u64": c_uint64, "i64": c_int64, "size": c_size_t, "text": c_char_p, "pointer": c_void_p,
    "texts": POINTER(c_char_p),
}  # fmt: skip


def struct_fields(text: str) -> list[tuple[str, Any]]:
    """Parses a comma-separated list of "name type" pairs into ctypes struct fields."""
    return [(name, C_TYPES[kind]) for name, kind in (member.split() for member in text.split(","))]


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

    _field_types: ClassVar[dict[type, dict[str, Any]]] = {}


class ClientOptions(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, servers text, group u64, outstanding_max u32, reserved u32, "
        "outstanding_bytes_max u64, response_bytes_max u64, dial_timeout i64, silence_max i64, backoff_min i64, "
        "backoff_max i64, close_timeout i64, waiting_bytes_max u64, cluster text, secret text"
    )


class DeclarationStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, reserved u32, version_min u64, version_max u64, schema texts, schema_count size, level_max u64, has_tables u64")


C_TYPES["declaration"] = POINTER(DeclarationStruct)


def declaration_pointer(version_min: int, version_max: int, schema: list[bytes], has_tables: bool, level_max: int) -> Any:
    """Returns a pointer to a new oar_declaration. The pointer keeps the struct and its strings alive."""
    items = (c_char_p * len(schema))(*schema)
    declared = DeclarationStruct(version_min=version_min, version_max=version_max, schema=items, schema_count=len(schema), level_max=level_max)
    declared.has_tables = has_tables
    return ctypes.pointer(declared)


def decode_schema(items: Any, count: int) -> Optional[list[str]]:
    """Copies a C array of strings. Returns None for NULL."""
    return [item.decode() for item in items[:count]] if items else None


class ServerOptions(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, machine pointer, machine_user_data pointer, pull_flags u32, reserved u32, "
        "log pointer, log_user_data pointer, log_destroy pointer, log_levels text, program u64, "
        "result_bytes_max u64, application text, application_version text, pull_declaration declaration, "
        "former_names texts, former_name_count size, build u64, dialer pointer, dialer_user_data pointer"
    )


class RecordStruct(ctypes.Structure):
    _fields_ = struct_fields("key pointer, key_len size, value pointer, value_len size, reserved u64")


RECORD = struct.Struct("=QQQQQ")


# A handle is a number that C declares as a pointer. Output buffers and strings are declared as void pointers, because
# c_char_p would copy the data and lose the address that oar_free needs.
HANDLE, HANDLE_OUT, BYTES_OUT, TEXT_OUT, LENGTH_OUT = c_void_p, POINTER(c_void_p), POINTER(c_void_p), POINTER(c_void_p), POINTER(c_size_t)
