"""ctypes declarations for the backup and restore functions of oarlock.h."""

from __future__ import annotations

from ctypes import POINTER, c_char_p, c_int32, c_int64, c_uint64
from typing import Any

from ._abi_types import HANDLE, SizedStruct, struct_fields

BACKUP_HISTORY = 1
BACKUP_FULL_SPEED = 2
BACKUP_FORCE = 4
BACKUP_PARTIAL = 8
RESTORE_PARTIAL = 1


class BackupOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, server u64")


class RestoreOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, until_index u64, until_time i64")


class InfoStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, reserved u32, server u64, first_index u64, last_index u64, taken i64")


class SourceStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, machine pointer, machine_user_data pointer, application text, "
        "application_version text, index u64, version u64, level u64"
    )


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_client_backup_with": (c_int32, (HANDLE, POINTER(BackupOptions), c_char_p, c_int64, POINTER(InfoStruct))),
    "oar_backup_machine": (c_int32, (POINTER(SourceStruct), c_char_p, POINTER(InfoStruct))),
    "oar_server_restore_with": (c_int32, (HANDLE, c_uint64, POINTER(RestoreOptions), c_char_p, POINTER(InfoStruct))),
}
