"""ctypes declarations for the membership and leadership functions of oarlock.h."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from ctypes import POINTER, byref, c_char_p, c_int32, c_int64, c_size_t, c_ubyte, c_uint32, c_uint64, c_void_p, cast
from typing import Any, Optional

from ._abi_types import BYTES_OUT, HANDLE, HANDLE_OUT, LENGTH_OUT, SizedStruct, struct_fields

ORDER_CHANGE = 1
ORDER_PLAN = 2
ORDER_MEMBERS = 3
ORDER_TRANSFER = 4
ORDER_STEP_DOWN = 5
ORDER_FORCED = 1
ORDER_CANCEL = 2
FROM_BOOTSTRAP = 1
MEMBERSHIP_CHANGING = 1
MEMBERSHIP_JOINT = 2
MEMBER_VOTER = 1
MEMBER_OUTGOING = 2
MEMBER_LEARNER = 4
MEMBER_WANTED_VOTER = 8
MEMBER_WANTED_LEARNER = 16
PLAN_VOTES = 1
PLAN_LEARNS = 2
PLAN_WILL_VOTE = 4
PLAN_WILL_LEARN = 8
PLAN_REACHABLE = 16

ID = c_ubyte * 16


class IdentityStruct(SizedStruct):
    _fields_ = [*struct_fields("struct_size u32, reserved u32, server u64"), ("cluster", ID), ("store", ID)]


class ChangeStruct(SizedStruct):
    _fields_ = [*struct_fields("struct_size u32, kind u32, id u64"), ("store", ID), ("address", c_char_p)]


class RequestStruct(SizedStruct):
    _fields_ = [
        *struct_fields("struct_size u32, kind u32, group u64"),
        ("changes", POINTER(ChangeStruct)),
        *struct_fields("change_count size, from u64, to u64, flags u32, reserved u32, timeout i64"),
    ]


class MembershipStruct(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, index u64, members u32, voters u32, learners u32, reserved u32")


class MemberStruct(SizedStruct):
    _fields_ = [*struct_fields("struct_size u32, roles u32, id u64"), ("store", ID), ("address", c_char_p)]


class PlanStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, refused i32, refused_text text, committed u32, stages u32, members u32, before i32, during i32, after i32"
    )


class PlanMemberStruct(SizedStruct):
    _fields_ = [
        *struct_fields("struct_size u32, flags u32, id u64"), ("store", ID), ("address", c_char_p), *struct_fields("silent i64, behind u64"),
    ]  # fmt: skip


ANSWER = (BYTES_OUT, LENGTH_OUT)
BYTES = (c_void_p, c_size_t)
REQUEST = POINTER(RequestStruct)

FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_server_identity": (c_int32, (HANDLE, POINTER(IdentityStruct))),
    "oar_change_membership": (c_int32, (HANDLE, REQUEST, c_int64, *ANSWER)),
    "oar_plan_membership": (c_int32, (HANDLE, REQUEST, c_int64, *ANSWER)),
    "oar_members": (c_int32, (HANDLE, c_uint64, c_int64, *ANSWER)),
    "oar_transfer_leadership": (c_int32, (HANDLE, c_uint64, c_uint64, c_int64)),
    "oar_step_down": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_order_queued": (c_int32, (HANDLE, REQUEST, HANDLE, c_uint64)),
    "oar_order_start": (c_int32, (HANDLE, REQUEST, HANDLE_OUT)),
    "oar_client_change_membership": (c_int32, (HANDLE, REQUEST, c_int64, *ANSWER)),
    "oar_client_plan_membership": (c_int32, (HANDLE, REQUEST, c_int64, *ANSWER)),
    "oar_client_members": (c_int32, (HANDLE, c_int64, *ANSWER)),
    "oar_client_transfer_leadership": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_client_step_down": (c_int32, (HANDLE, c_int64)),
    "oar_client_order_queued": (c_int32, (HANDLE, REQUEST, HANDLE, c_uint64)),
    "oar_client_order_start": (c_int32, (HANDLE, REQUEST, HANDLE_OUT)),
    "oar_membership_read": (c_int32, (*BYTES, POINTER(MembershipStruct))),
    "oar_member_read": (c_int32, (*BYTES, c_uint32, POINTER(MemberStruct))),
    "oar_plan_read": (c_int32, (*BYTES, POINTER(PlanStruct))),
    "oar_plan_member_read": (c_int32, (*BYTES, c_uint32, POINTER(PlanMemberStruct))),
    "oar_plan_stage": (c_int32, (*BYTES, c_uint32, POINTER(c_void_p), LENGTH_OUT)),
    "oar_cluster_add": (c_int32, (HANDLE, POINTER(ChangeStruct))),
    "oar_cluster_replace": (c_int32, (HANDLE, c_uint64, POINTER(ChangeStruct))),
}

NON_BLOCKING = frozenset({
    "oar_order_queued", "oar_order_start", "oar_client_order_queued", "oar_client_order_start", "oar_membership_read",
    "oar_member_read", "oar_plan_read", "oar_plan_member_read", "oar_plan_stage",
})  # fmt: skip


def change_array(items: list[tuple[int, int, bytes, Optional[bytes]]]) -> Any:
    """Builds a C array of changes from (kind, id, store, address) tuples."""
    return (ChangeStruct * len(items))(
        *(ChangeStruct(kind=kind, id=id, store=ID(*store), address=address) for kind, id, store, address in items)
    )


CheckStatus = Callable[[int], None]


def decode_items(function: Any, data: bytes, count: int, struct: Any, check: CheckStatus) -> Iterator[Any]:
    """Yields each item that ``function`` decodes from a response. The same struct is reused for every item."""
    item = struct()
    for number in range(count):
        check(function(data, len(data), number, byref(item)))
        yield item


def decode_stages(function: Any, data: bytes, count: int, check: CheckStatus) -> Iterator[bytes]:
    """Extracts the encoded memberships from a plan."""
    pointer, length = c_void_p(), c_size_t()
    base = c_char_p(data)  # The library returns pointers into this buffer, not copies.
    start = cast(base, c_void_p).value or 0
    for number in range(count):
        check(function(base, len(data), number, byref(pointer), byref(length)))
        offset = (pointer.value or 0) - start
        yield data[offset : offset + length.value]
