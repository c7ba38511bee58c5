"""ctypes declarations for the shard sets of oarlock.h."""

from __future__ import annotations

from ctypes import POINTER, byref, c_char_p, c_int32, c_int64, c_size_t, c_uint32, c_uint64, c_void_p
from typing import Any

from ._abi_types import C_TYPES, HANDLE, HANDLE_OUT, TEXT_OUT, SizedStruct, struct_fields


class ShardStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, reserved u32, group u64, set text, kind text, number u32, count u32, dir text, token u64")


C_TYPES["shard"] = POINTER(ShardStruct)


class KindStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, create pointer, drop pointer, destroy pointer")


class MachineStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, pull_flags u32, machine pointer, machine_user_data pointer, pull_declaration declaration, "
        "result_bytes_max u64, application text, application_version text, former_names texts, former_name_count size"
    )


class OptionsStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, kind text, count u32, replicas u32")


def new_number() -> tuple[Any, Any]:
    """Returns an output parameter for the number of a shard, and a reference to it."""
    number = c_uint32()
    return number, byref(number)


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_server_register_kind": (c_int32, (HANDLE, c_char_p, POINTER(KindStruct), c_void_p)),
    "oar_shard_attach": (c_int32, (POINTER(ShardStruct), POINTER(MachineStruct))),
    "oar_client_create_shards": (c_int32, (HANDLE, c_char_p, POINTER(OptionsStruct), c_int64, HANDLE_OUT)),
    "oar_client_shards": (c_int32, (HANDLE, c_char_p, c_int64, HANDLE_OUT)),
    "oar_shards_options": (c_int32, (HANDLE, POINTER(OptionsStruct))),
    "oar_shards_client": (c_int32, (HANDLE, c_uint32, HANDLE_OUT)),
    "oar_shard_of": (c_int32, (c_void_p, c_size_t, c_uint32, POINTER(c_uint32))),
    "oar_client_list_shards_json": (c_int32, (HANDLE, c_int64, TEXT_OUT)),
    "oar_client_delete_shards": (c_int32, (HANDLE, c_char_p, c_int64)),
    "oar_client_drain": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_client_cancel_drain": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_client_balance": (c_int32, (HANDLE, c_int64)),
}
