"""ctypes declarations for the feed functions of oarlock.h."""

from __future__ import annotations

import ctypes
import struct
from ctypes import POINTER, byref, c_int, c_int32, c_int64
from typing import Any

from ._abi_types import HANDLE, HANDLE_OUT, SizedStruct, struct_fields

FEED_WITH_SNAPSHOTS = 1
FEED_WITH_UNDONE = 2

COMMAND_REFUSED = 1
COMMAND_UNDONE = 2

ITEM_COMMAND = 1
ITEM_ROLLBACK = 2
ITEM_SNAPSHOT_BEGIN = 3
ITEM_SNAPSHOT_DATA = 4
ITEM_SNAPSHOT_END = 5


class FeedOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, group u64, from u64, chain u64")


class ItemStruct(ctypes.Structure):
    _fields_ = struct_fields("index u64, term u64, time i64, data pointer, data_len size, chain u64, kind u32, flags u32")


ITEM = struct.Struct("=QQqQQQII")  # ITEM has the layout of ItemStruct.


class BatchStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, reserved u32, items pointer, count size, bytes size, from u64, chain u64, first u64")


def new_fd() -> tuple[Any, Any]:
    """Returns an output parameter for a file descriptor, and a reference to it."""
    fd = c_int()
    return fd, byref(fd)


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_server_feed": (c_int32, (HANDLE, POINTER(FeedOptions), HANDLE_OUT)),
    "oar_client_feed": (c_int32, (HANDLE, POINTER(FeedOptions), HANDLE_OUT)),
    "oar_feed_next": (c_int32, (HANDLE, c_int64, POINTER(BatchStruct))),
    "oar_feed_fd": (c_int32, (HANDLE, POINTER(c_int))),
    "oar_feed_close": (c_int32, (HANDLE,)),
    "oar_feed_free": (c_int32, (HANDLE,)),
}
