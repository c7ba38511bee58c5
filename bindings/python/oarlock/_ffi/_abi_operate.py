"""ctypes declarations for the functions of oarlock.h that control upgrades and state checks."""

from __future__ import annotations

from ctypes import POINTER, byref, c_int32, c_int64, c_uint32, c_uint64
from typing import Any

from ._abi_types import HANDLE, TEXT_OUT, SizedStruct, struct_fields

VERIFY_DISMISS = 1
VERDICT_EQUAL = 1
VERDICT_DIFFERENT = 2
VERDICT_INCOMPLETE = 3


class UpgradeInfoStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, version u64, version_min u64, version_max u64, can_finalize u32, blockers u32, "
        "level u64, level_max u64, level_due u64"
    )


def new_verdict() -> tuple[Any, Any]:
    """Returns an output parameter for a verdict, and a reference to it."""
    verdict = c_uint32()
    return verdict, byref(verdict)


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_client_upgrade": (c_int32, (HANDLE, c_uint32, c_int64, POINTER(UpgradeInfoStruct), TEXT_OUT)),
    "oar_client_verify": (c_int32, (HANDLE, c_uint32, c_int64, POINTER(c_uint32), TEXT_OUT)),
    "oar_client_replace_state": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_client_release_quarantine": (c_int32, (HANDLE, c_uint64, c_int64)),
}
