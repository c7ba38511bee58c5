"""ctypes declarations for the testing functions of oarlock.h."""

from __future__ import annotations

from collections.abc import Callable
from ctypes import CFUNCTYPE, POINTER, addressof, byref, c_char_p, c_int, c_int32, c_int64, c_size_t, c_uint32, c_uint64, c_void_p, cast
from typing import Any

from ._abi_types import C_TYPES, HANDLE, HANDLE_OUT, TEXT_OUT, ClientOptions, SizedStruct, struct_fields

MACHINE_BATCHES = 8
CLUSTER_PULL = 1
CHECK_SNAPSHOTS_VARY = 1
CHECK_SNAPSHOTS_UNCHECKED = 2
# The package does not pass this flag. A Python server has its own threads, which _check_threads.py imitates.
CHECK_SERVER_THREADS = 4


class ClusterOptions(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, servers u32, pull_flags u32, machine pointer, machine_new pointer, "
        "machine_new_user_data pointer, config pointer, pull_declaration declaration, application text, "
        "former_names texts, former_name_count size"
    )


class CheckOptions(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, flags u32, machine pointer, machine_new pointer, command pointer, query pointer, user_data pointer, "
        "seed u64, commands u32, clusters u32, clusters_from u64, previous pointer, previous_new pointer, reopen pointer, "
        "previous_reopen pointer, callback_timeout i64, timed_out pointer"
    )


# ---- Callbacks, which the library runs on the calling thread ----

FACTORY = CFUNCTYPE(c_int32, c_void_p, c_uint64, POINTER(c_void_p))
REOPENER = CFUNCTYPE(c_int32, c_void_p, c_void_p, POINTER(c_void_p))
GENERATOR = CFUNCTYPE(c_int32, c_void_p, c_uint64, c_void_p)
CALLBACKS: dict[str, Any] = {
    "apply": CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p),
    "query": CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t, c_void_p),
    "snapshot_prepare": CFUNCTYPE(c_int32, c_void_p, POINTER(c_void_p)),
    "snapshot_write": CFUNCTYPE(c_int32, c_void_p, c_void_p, c_void_p),
    "snapshot_release": CFUNCTYPE(None, c_void_p, c_void_p),
    "restore": CFUNCTYPE(c_int32, c_void_p, c_void_p),
    "next_due": CFUNCTYPE(c_int, c_void_p, POINTER(c_int64)),
    "expire": CFUNCTYPE(c_int32, c_void_p, c_uint64, c_int64),
    "state_hash": CFUNCTYPE(c_uint64, c_void_p),
    "destroy": CFUNCTYPE(None, c_void_p),
    "load": CFUNCTYPE(c_int32, c_void_p, POINTER(c_uint64), c_void_p),
    "commit": CFUNCTYPE(c_int32, c_void_p, c_uint64, c_uint32, c_void_p, c_size_t),
    "declaration": C_TYPES["declaration"],
    "set_version": CFUNCTYPE(c_int32, c_void_p, c_uint64),
    "migrate": CFUNCTYPE(c_int32, c_void_p, c_uint64, c_void_p),
    "set_schema": CFUNCTYPE(c_int32, c_void_p, POINTER(c_char_p), c_size_t, c_uint32),
    "change_schema": CFUNCTYPE(c_int32, c_void_p, POINTER(c_char_p), c_size_t),
    "admit": CFUNCTYPE(c_int32, c_void_p, c_void_p, c_size_t),
    "sync": CFUNCTYPE(c_int32, c_void_p, c_uint64),
    "inspect": CFUNCTYPE(c_int32, c_void_p, c_void_p),
}


class Vtable(SizedStruct):
    _fields_ = [("struct_size", c_uint32), ("flags", c_uint32), *CALLBACKS.items()]


def new_vtable(callbacks: dict[str, Callable[..., Any]], declaration: Any) -> Vtable:
    """Returns an oar_state_machine, which keeps its function pointers alive."""
    return Vtable(flags=MACHINE_BATCHES, declaration=declaration, **{name: CALLBACKS[name](call) for name, call in callbacks.items()})


def run_check(
    function: Any, vtables: dict[str, Vtable], factories: dict[str, Callable[..., Any]], settings: dict[str, int]
) -> tuple[int, Any]:
    """Calls a C function that checks a state machine, and returns its status and a pointer to the report. The keys of
    the dictionaries are fields of oar_check_options."""
    kinds = {"new": FACTORY, "reopen": REOPENER, "command": GENERATOR, "query": GENERATOR}
    functions = {name: kinds[name.rpartition("_")[2]](call) for name, call in factories.items()}
    # Pass addresses instead of byref objects. A traceback can keep this frame alive, and the garbage collector cannot
    # free a cycle through a byref object.
    addresses = {name: addressof(vtable) for name, vtable in vtables.items()}
    options = CheckOptions(**addresses, **{name: cast(pointer, c_void_p) for name, pointer in functions.items()}, **settings)
    report = c_void_p()
    status: int = function(byref(options), byref(report))
    return status, report


FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_cluster_new": (c_int32, (POINTER(ClusterOptions), HANDLE_OUT)),
    "oar_cluster_set_machine": (c_int32, (HANDLE, POINTER(ClusterOptions))),
    "oar_cluster_start": (c_int32, (HANDLE, c_uint64)),
    "oar_cluster_server": (c_int32, (HANDLE, c_uint64, HANDLE_OUT)),
    "oar_cluster_leader": (c_int32, (HANDLE, c_int64, POINTER(c_uint64))),
    "oar_cluster_settle": (c_int32, (HANDLE, c_int64)),
    "oar_cluster_client": (c_int32, (HANDLE, POINTER(ClientOptions), HANDLE_OUT)),
    "oar_cluster_stop": (c_int32, (HANDLE, c_uint64)),
    "oar_cluster_crash": (c_int32, (HANDLE, c_uint64)),
    "oar_cluster_split": (c_int32, (HANDLE, POINTER(c_uint64), c_size_t)),
    "oar_cluster_cut": (c_int32, (HANDLE, c_uint64, c_uint64)),
    "oar_cluster_heal": (c_int32, (HANDLE,)),
    "oar_cluster_free": (c_int32, (HANDLE,)),
    "oar_fail": (c_int32, (c_char_p,)),
    "oar_results_add": (c_int32, (c_void_p, c_void_p, c_size_t)),
    "oar_records_add": (c_int32, (c_void_p, c_void_p, c_size_t, c_void_p, c_size_t)),
    "oar_buf_append": (c_int32, (c_void_p, c_void_p, c_size_t)),
    "oar_state_machine_check": (c_int32, (POINTER(CheckOptions), TEXT_OUT)),
    "oar_sim_run": (c_int32, (POINTER(CheckOptions), TEXT_OUT)),
}


def uint64_array(values: list[int]) -> Any:
    """Builds a C array of uint64_t."""
    return (c_uint64 * len(values))(*values)
