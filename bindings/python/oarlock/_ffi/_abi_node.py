"""ctypes declarations for the functions of oarlock.h that create, join, leave, connect and watch a server."""

from __future__ import annotations

from ctypes import CFUNCTYPE, POINTER, byref, c_char_p, c_int, c_int32, c_int64, c_size_t, c_uint32, c_uint64, c_void_p
from typing import Any

from ._abi_admin import MemberStruct
from ._abi_types import HANDLE, HANDLE_OUT, TEXT_OUT, ClientOptions, ServerOptions, SizedStruct, struct_fields

NODE_INSECURE = 1
NODE_DEFAULT_GROUP_ONLY = 2
NODE_NO_BOOTSTRAP = 4
JOIN_REPLACE_DISK = 1

OWNER_UNDECIDED = 0
OWNER_OARLOCK = 1
OWNER_APPLICATION = 2
HEAD_BYTES_MAX = 16389


class NodeOptionsStruct(SizedStruct):
    _fields_ = [
        *struct_fields(
            "struct_size u32, flags u32, id u64, cluster text, data_dir text, address text, listen text, "
            "client_address text, tls_certificate text, tls_key text, tls_authorities text"
        ),
        ("settings", POINTER(c_char_p)),
        *struct_fields("setting_count size, name text, tags texts, tag_count size, initial_backup text, settings_file text"),
        *struct_fields("secret text"),
    ]


class ProfileStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, reserved u32, id u64, name text, tags texts, tag_count size")


CONNECT = CFUNCTYPE(c_int32, c_void_p, c_char_p, c_int, POINTER(c_int))


class NetworkStruct(SizedStruct):
    _fields_ = [*struct_fields("struct_size u32, flags u32, listen pointer"), ("connect", CONNECT), ("destroy", c_void_p)]


def new_owner() -> tuple[Any, Any]:
    """Returns an output parameter for an OWNER_ value, and a reference to it."""
    owner = c_uint32()
    return owner, byref(owner)


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_server_open_node": (c_int32, (POINTER(NodeOptionsStruct), POINTER(ServerOptions), HANDLE_OUT)),
    "oar_parse_members": (c_int32, (c_char_p, c_size_t, POINTER(POINTER(MemberStruct)), POINTER(c_size_t))),
    "oar_client_bootstrap": (c_int32, (HANDLE, c_int64)),
    "oar_server_run": (c_int32, (HANDLE, POINTER(MemberStruct), c_size_t, c_uint32)),
    "oar_server_create": (c_int32, (HANDLE, POINTER(MemberStruct), c_size_t)),
    "oar_server_create_from_backup": (c_int32, (HANDLE, c_char_p)),
    "oar_server_join": (c_int32, (HANDLE, c_char_p, c_uint32, c_int64)),
    "oar_server_leave": (c_int32, (HANDLE, c_int64)),
    "oar_server_client": (c_int32, (HANDLE, POINTER(ClientOptions), HANDLE_OUT)),
    "oar_server_problems": (c_int32, (HANDLE, TEXT_OUT)),
    "oar_server_wait_leading": (c_int32, (HANDLE, c_int64, POINTER(c_uint64))),
    "oar_server_wait_deposed": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_server_profile": (c_int32, (HANDLE, c_uint64, c_uint64, HANDLE_OUT)),
    "oar_client_profile": (c_int32, (HANDLE, c_uint64, c_int64, HANDLE_OUT)),
    "oar_recognize": (c_int32, (c_void_p, c_size_t, POINTER(c_uint32))),
    "oar_server_accept": (c_int32, (HANDLE, c_int, c_void_p, c_size_t)),
}


def string_array(strings: list[bytes]) -> Any:
    """Builds a C array of strings."""
    return (c_char_p * len(strings))(*strings)


def member_array(members: list[tuple[int, bytes]]) -> Any:
    """Builds a C array of members from (id, address) pairs."""
    return (MemberStruct * len(members))(*(MemberStruct(id=id, address=address) for id, address in members))
