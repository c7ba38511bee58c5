"""ctypes declarations for the structs and functions of oarlock.h, and helpers for calling them."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterator
from ctypes import POINTER, c_char_p, c_int, c_int32, c_int64, c_size_t, c_uint16, c_uint32, c_uint64, c_void_p
from ctypes import addressof as addressof
from ctypes import byref as byref
from ctypes import string_at as string_at
from typing import Any, Optional

from .._errors import AbiError, Error, Failure, error_from_failure
from .._status import Status
from . import _abi_admin, _abi_backup, _abi_feed, _abi_node, _abi_operate, _abi_shards, _abi_testing
from ._abi_types import BYTES_OUT, HANDLE, HANDLE_OUT, LENGTH_OUT, TEXT_OUT, SizedStruct, struct_fields
from ._abi_types import RECORD as RECORD
from ._abi_types import ClientOptions as ClientOptions
from ._abi_types import RecordStruct as RecordStruct
from ._abi_types import ServerOptions as ServerOptions
from ._abi_types import checked_text as checked_text
from ._abi_types import checked_int as checked_int
from ._abi_types import decode_schema as decode_schema

ABI_MAJOR = 1
ABI_MINOR = 12
FOREVER = -1
SERVER_PULL = 1
SERVER_SHARED_PORT = 2
SERVER_WITNESS = 4
CLIENT_SESSIONLESS = 1
CLIENT_READ_ANY = 2
PROPOSE_MORE = 1

GROUP_CHANGING = 1
GROUP_REMOVED = 2
GROUP_TRANSFERRING = 4
GROUP_LEASE = 8
GROUP_STORAGE_HUNG = 16
GROUP_APPLY_HUNG = 32
GROUP_FINALIZED = 64
GROUP_HELD = 128
GROUP_DIFFERS = 256
GROUP_QUARANTINED = 512

WORK_APPLY = 1
WORK_QUERY = 2
WORK_SNAPSHOT_PREPARE = 4
WORK_SNAPSHOT_WRITE = 8
WORK_SNAPSHOT_RELEASE = 16
WORK_RESTORE = 32
WORK_STATE_HASH = 64
WORK_NEXT_DUE = 128
WORK_EXPIRE = 256
WORK_LOAD = 512
WORK_COMMIT = 1024
WORK_SET_VERSION = 2048
WORK_MIGRATE = 4096
WORK_SET_SCHEMA = 8192
WORK_CHANGE_SCHEMA = 16384
WORK_ADMIT = 32768
WORK_SYNC = 65536
WORK_CREATE = 131072
WORK_DESTROY = 262144
WORK_DROP = 524288
WORK_INSPECT = 1048576
WORK_USAGE = 2097152
WORK_ROWS = 4194304
WORK_ALL = 8388607
WORK_CLOSED = 0x80000000

PULL_NO_SNAPSHOTS = 2
PULL_STATE_HASH = 4
PULL_SCHEDULED = 8
PULL_DURABLE = 16
PULL_RESULTS_REPEAT = 32
PULL_ADMIT = 64
PULL_SYNC = 128
PULL_PARTIAL = 256
PULL_INSPECT = 512
PULL_QUERY_BATCH = 1024
PULL_EMPTY_SNAPSHOTS = 2048
PULL_REPORTS = 4096

APPLY_PARTIAL = 1
PARTIAL_RESULT_BYTES = 256 << 10
NOT_EXECUTED = 0xFFFFFFFF
ADMIT_ALIKE = 0xFFFFFFFE
ADMIT_ALIKE_ARRAYS = 0xFFFFFFFD

COMMIT_ALL = 1
SCHEMA_LEGACY = 1
SCHEMA_LEVEL_SHIFT = 8

# ---- Structs ----


class ErrorDetail(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, status i32, cause i32, class_bits u32, leader u64, leader_address text, system_error i32, "
        "reserved u32"
    )


class RuntimeOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, gc_percent i32, memory_bytes_soft i64, processors i32, flags u32")


class Counts(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, goroutines u32, configs u32, servers u32, clients u32, calls u32, queues u32, events u32, "
        "bytes u64, clusters u32, reserved u32, feeds u64"
    )


class EntryStruct(ctypes.Structure):
    _fields_ = struct_fields("index u64, term u64, time i64, command pointer, command_len size, level u64")


# ENTRY has the layout of EntryStruct. Its iter_unpack reads an array of entries much faster than ctypes does.
ENTRY = struct.Struct("=QQqQQQ")


class GroupInfoStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, role u32, group u64, term u64, leader u64, commit_index u64, applied_index u64, "
        "last_index u64, snapshot_index u64, sessions u64, commands u64, fenced u32, voters u32, learners u32, "
        "refused u32, membership_index u64, successor u64, flags u32, priority u32, version u64"
    )


class ProposeOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, group u64, session u64, sequence u64, floor u64, timeout i64, term u64")


class QueryOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, group u64, consistency u32, reserved u32, timeout i64, max_age i64, min_index u64")


class CompletionStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, status i32, cause i32, reserved u32, tag u64, result pointer, result_len size, text text, "
        "leader u64, leader_address text, system_error i32, class_bits u32, index u64"
    )


# COMPLETION reads only the fields that a successful call needs: status, tag, result, result_len and index.
COMPLETION = struct.Struct("=4xi8xQQQ32xQ")


class Work(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, kind u32, id u64, group u64, entries pointer, entry_count size, data pointer, "
        "data_len size, snapshot u64, writer pointer, reader pointer, index u64, time i64, records pointer, "
        "record_count size, flags u32, level u32, version u64, schema texts, schema_count size, shard shard, "
        "result_bytes_max u64, applied u64, replaced u64, history_bytes_max u64"
    )


class EventStruct(SizedStruct):
    _fields_ = struct_fields(
        "struct_size u32, kind u32, group u64, term u64, index u64, server u64, role u32, reserved u32, dropped u64, "
        "elapsed i64, text text, component text, level i32, reserved2 u32"
    )


class EventsOptions(SizedStruct):
    _fields_ = struct_fields("struct_size u32, flags u32, room u32, reserved u32, log_levels text")


# ---- Functions: the result type and the argument types of each ----

ANSWER = (BYTES_OUT, LENGTH_OUT)
DATA = (c_void_p, c_size_t)
BATCH = (c_void_p, LENGTH_OUT, c_size_t, HANDLE, c_uint64)
PROPOSAL = (HANDLE, POINTER(ProposeOptions), *DATA)
QUERY = (HANDLE, POINTER(QueryOptions), *DATA)

FUNCTIONS: dict[str, tuple[Any, tuple[Any, ...]]] = {
    "oar_version": (c_char_p, ()),
    "oar_check_abi": (c_int32, (c_uint32, c_uint32)),
    "oar_status_name": (c_char_p, (c_int32,)),
    "oar_status_text": (c_char_p, (c_int32,)),
    "oar_status_class": (c_uint32, (c_int32,)),
    "oar_last_error": (c_char_p, ()),
    "oar_last_error_detail": (c_int32, (POINTER(ErrorDetail),)),
    "oar_free": (None, (c_void_p,)),
    "oar_runtime_configure": (c_int32, (POINTER(RuntimeOptions),)),
    "oar_debug_counts": (c_int32, (POINTER(Counts),)),
    "oar_shutdown": (c_int32, (c_int64,)),
    "oar_config_new": (c_int32, (HANDLE_OUT,)),
    "oar_config_load_file": (c_int32, (c_char_p, HANDLE_OUT)),
    "oar_config_parse": (c_int32, (c_char_p, c_size_t, c_char_p, HANDLE_OUT)),
    "oar_config_generate": (c_int32, (c_uint32, c_char_p, c_uint16, HANDLE_OUT)),
    "oar_config_set": (c_int32, (HANDLE, c_char_p, c_char_p)),
    "oar_config_value": (c_int32, (HANDLE, c_char_p, TEXT_OUT)),
    "oar_config_validate": (c_int32, (HANDLE,)),
    "oar_config_members": (c_int32, (HANDLE, POINTER(c_uint64), c_size_t, LENGTH_OUT)),
    "oar_config_dump": (c_int32, (HANDLE, TEXT_OUT)),
    "oar_config_write_file": (c_int32, (HANDLE, c_char_p)),
    "oar_config_free": (c_int32, (HANDLE,)),
    "oar_writer_write": (c_int32, (c_void_p, *DATA)),
    "oar_reader_read": (c_int32, (c_void_p, *DATA, LENGTH_OUT)),
    "oar_wait_for": (c_int32, DATA),
    "oar_changed_batch": (c_int32, (c_void_p, LENGTH_OUT, c_size_t)),
    "oar_server_format": (c_int32, (HANDLE, c_uint64)),
    "oar_server_format_joining": (c_int32, (HANDLE, c_uint64)),
    "oar_server_open": (c_int32, (HANDLE, c_uint64, POINTER(ServerOptions), HANDLE_OUT)),
    "oar_server_start": (c_int32, (HANDLE,)),
    "oar_server_wait_ready": (c_int32, (HANDLE, c_int64)),
    "oar_server_wait_stopped": (c_int32, (HANDLE, c_int64)),
    "oar_server_close": (c_int32, (HANDLE,)),
    "oar_server_free": (c_int32, (HANDLE,)),
    "oar_server_group_info": (c_int32, (HANDLE, c_uint64, POINTER(GroupInfoStruct))),
    "oar_server_status_json": (c_int32, (HANDLE, TEXT_OUT)),
    "oar_server_metrics": (c_int32, (HANDLE, TEXT_OUT)),
    "oar_server_snapshot": (c_int32, (HANDLE, c_uint64, c_int64)),
    "oar_propose": (c_int32, (*PROPOSAL, c_int64, *ANSWER)),
    "oar_query": (c_int32, (*QUERY, c_int64, *ANSWER)),
    "oar_barrier_at": (c_int32, (HANDLE, POINTER(QueryOptions), c_int64)),
    "oar_session_open": (c_int32, (HANDLE, c_uint64, c_int64, POINTER(c_uint64))),
    "oar_session_keep": (c_int32, (HANDLE, c_uint64, c_uint64, c_int64)),
    "oar_session_close": (c_int32, (HANDLE, c_uint64, c_uint64, c_int64)),
    "oar_propose_queued": (c_int32, (*PROPOSAL, HANDLE, c_uint64)),
    "oar_query_queued": (c_int32, (*QUERY, HANDLE, c_uint64)),
    "oar_propose_start": (c_int32, (*PROPOSAL, HANDLE_OUT)),
    "oar_query_start": (c_int32, (*QUERY, HANDLE_OUT)),
    "oar_call_wait": (c_int32, (HANDLE, c_int64, *ANSWER)),
    "oar_call_index": (c_int32, (HANDLE, POINTER(c_uint64))),
    "oar_call_cancel": (c_int32, (HANDLE,)),
    "oar_call_free": (c_int32, (HANDLE,)),
    "oar_queue_new": (c_int32, (HANDLE_OUT,)),
    "oar_queue_next": (c_int32, (HANDLE, c_int64, POINTER(CompletionStruct), c_size_t, c_size_t, LENGTH_OUT)),
    "oar_queue_fd": (c_int32, (HANDLE, POINTER(c_int))),
    "oar_queue_cancel": (c_int32, (HANDLE, c_uint64)),
    "oar_queue_close": (c_int32, (HANDLE,)),
    "oar_queue_free": (c_int32, (HANDLE,)),
    "oar_work_next": (c_int32, (HANDLE, c_uint32, c_int64, POINTER(Work))),
    "oar_work_done": (c_int32, (HANDLE, c_uint64, c_int32, *DATA)),
    "oar_work_answer": (c_int32, (HANDLE, c_uint64, c_int32, *DATA)),
    "oar_work_abandon": (c_int32, (HANDLE,)),
    "oar_client_open": (c_int32, (HANDLE, POINTER(ClientOptions), HANDLE_OUT)),
    "oar_client_propose": (c_int32, (*PROPOSAL, c_int64, *ANSWER)),
    "oar_client_query": (c_int32, (*QUERY, c_int64, *ANSWER)),
    "oar_client_barrier": (c_int32, (HANDLE, c_int64)),
    "oar_client_propose_queued": (c_int32, (*PROPOSAL, HANDLE, c_uint64)),
    "oar_client_query_queued": (c_int32, (*QUERY, HANDLE, c_uint64)),
    "oar_client_propose_batch": (c_int32, (HANDLE, POINTER(ProposeOptions), *BATCH)),
    "oar_client_query_batch": (c_int32, (HANDLE, POINTER(QueryOptions), *BATCH)),
    "oar_client_propose_start": (c_int32, (*PROPOSAL, HANDLE_OUT)),
    "oar_client_query_start": (c_int32, (*QUERY, HANDLE_OUT)),
    "oar_client_seen": (c_int32, (HANDLE, POINTER(c_uint64))),
    "oar_client_status_json": (c_int32, (HANDLE, c_int64, TEXT_OUT)),
    "oar_client_close": (c_int32, (HANDLE,)),
    "oar_client_free": (c_int32, (HANDLE,)),
    "oar_events_open": (c_int32, (HANDLE, POINTER(EventsOptions), HANDLE_OUT)),
    "oar_events_next": (c_int32, (HANDLE, c_int64, POINTER(EventStruct))),
    "oar_events_free": (c_int32, (HANDLE,)),
    **_abi_backup.FUNCTIONS,
    **_abi_feed.FUNCTIONS,
    **_abi_operate.FUNCTIONS,
    **_abi_admin.FUNCTIONS,
    **_abi_node.FUNCTIONS,
    **_abi_shards.FUNCTIONS,
    **_abi_testing.FUNCTIONS,
}

# These functions never block, so they are called with the GIL held. In a busy process, releasing the GIL costs far more
# than the call.
NON_BLOCKING = frozenset({
    "oar_last_error", "oar_last_error_detail", "oar_free", "oar_propose_queued", "oar_query_queued", "oar_client_propose_queued",
    "oar_client_query_queued", "oar_propose_start", "oar_query_start", "oar_work_done", "oar_work_answer", "oar_fail",
    "oar_client_propose_batch", "oar_client_query_batch", "oar_results_add", "oar_buf_append", "oar_client_seen",
    "oar_wait_for", "oar_changed_batch", "oar_call_index", "oar_shard_of",
    "oar_call_free",  # It waits only for other threads in oar_call_wait, and each call has one thread.
    "oar_client_propose_start", "oar_client_query_start", *_abi_admin.NON_BLOCKING,
})  # fmt: skip

# ---- Loading ----


class Library:
    """The loaded library. Each C function is an attribute, named without the ``oar_`` prefix."""

    def __init__(self, path: str) -> None:
        try:
            blocking, non_blocking = ctypes.CDLL(path), ctypes.PyDLL(path)
        except OSError as error:
            raise AbiError(f"{path} cannot be loaded: {error}") from error
        for name, (result, arguments) in FUNCTIONS.items():
            try:
                function = getattr(non_blocking if name in NON_BLOCKING else blocking, name)
            except AttributeError:
                raise AbiError(f"{path} has no {name}: the library is older than this package or is not liboarlock") from None
            function.restype, function.argtypes = result, arguments
            setattr(self, name[4:], function)
        self.queue_next_now = non_blocking.oar_queue_next  # With a timeout of 0, oar_queue_next never blocks.
        self.queue_next_now.restype, self.queue_next_now.argtypes = FUNCTIONS["oar_queue_next"]

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(name)


_library: Optional[Library] = None


def library_paths() -> Iterator[str]:
    """Yields the paths to try when loading the library, in order."""
    configured = os.environ.get("OARLOCK_LIBRARY")
    if configured:
        yield configured  # An explicit path disables the search, so a typo cannot load another library.
        return
    package = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    bundled = os.path.join(package, "liboarlock.so.1")
    if os.path.exists(bundled):
        yield bundled
    yield "liboarlock.so.1"


def is_loaded() -> bool:
    """Returns whether the library has been loaded."""
    return _library is not None


def library() -> Library:
    """Returns the library, loading it on first use."""
    global _library
    if _library is None:
        failures = []
        for path in library_paths():
            try:
                loaded = Library(path)
            except AbiError as error:
                failures.append(str(error))
                continue
            check(loaded.check_abi(ABI_MAJOR, ABI_MINOR), loaded)
            _library = loaded
            return loaded
        raise AbiError(
            "; ".join(failures) + ". Set OARLOCK_LIBRARY to the path of liboarlock.so.1, or build it with pip install ./bindings/python"
        )
    return _library


# ---- Calling ----


def _decode_text(raw: Optional[bytes]) -> str:
    return (raw or b"").decode("utf-8", "replace")


def last_failure(status: int, lib: Library) -> Error:
    """Returns the exception for the last failure on this thread."""
    text, detail = _decode_text(lib.last_error()), ErrorDetail()
    if lib.last_error_detail(byref(detail)) != Status.OK or detail.status != status:
        return error_from_failure(Failure(status, status, lib.status_class(status), text or _decode_text(lib.status_text(status))))
    address = _decode_text(detail.leader_address)
    return error_from_failure(Failure(status, detail.cause, detail.class_bits, text, detail.leader, address, detail.system_error))


def check(status: int, lib: Optional[Library] = None) -> None:
    """Raises the exception that corresponds to a C status code. Does nothing for OAR_OK."""
    if status:
        raise last_failure(status, lib or library())


def call_for_handle(function: Any, *arguments: Any) -> int:
    """Calls a C function that outputs a handle, and returns the handle."""
    handle = c_void_p()
    check(function(*arguments, byref(handle)))
    return handle.value or 0


def call_for_bytes(function: Any, *arguments: Any) -> bytes:
    """Calls a C function that outputs a buffer, and returns its bytes."""
    pointer, length = c_void_p(), c_size_t()
    check(function(*arguments, byref(pointer), byref(length)))
    return take_bytes(pointer, length.value)


def call_for_text(function: Any, *arguments: Any) -> str:
    """Calls a C function that outputs a string, and returns the string."""
    pointer = c_void_p()
    check(function(*arguments, byref(pointer)))
    return take_text(pointer)


def parse_members(text: bytes) -> dict[int, str]:
    """Calls oar_parse_members, and returns the address of each id."""
    pointer, count = POINTER(_abi_admin.MemberStruct)(), c_size_t()
    try:
        check(library().parse_members(text, ctypes.sizeof(_abi_admin.MemberStruct), byref(pointer), byref(count)))
        return {member.id: member.address.decode() for member in pointer[: count.value]}
    finally:
        library().free(pointer)


def take_text(pointer: Any) -> str:
    """Returns a copy of a string that the library allocated, and frees the original."""
    try:
        return _decode_text(string_at(pointer.value)) if pointer.value else ""
    finally:
        library().free(pointer)


def new_uint64() -> Any:
    """Returns a uint64_t for use as an output argument."""
    return c_uint64()


def call_for_number(function: Any, *arguments: Any) -> int:
    """Calls a C function that outputs a 64-bit integer, and returns the integer."""
    number = c_uint64()
    check(function(*arguments, byref(number)))
    return number.value


def take_bytes(pointer: Any, length: int) -> bytes:
    """Returns a copy of a buffer that the library allocated, and frees the original."""
    if not pointer.value:
        return b""
    result = string_at(pointer.value, length)
    library().free(pointer)
    return result


def start_and_wait(start: Any, arguments: tuple[Any, ...], interval: int, index: Any = None) -> bytes:
    """Starts a call with one of the _start functions, and returns its result. Python handles signals between waits of
    ``interval`` nanoseconds. A KeyboardInterrupt abandons the call and frees it. ``index``, from ``new_uint64``,
    receives the call's log index."""
    lib, call, result, length = library(), c_void_p(), c_void_p(), c_size_t()
    try:
        # The library writes the handle into `call`, so an interrupt right after the C function cannot lose it.
        check(start(*arguments, byref(call)), lib)
        while (status := lib.call_wait(call, interval, byref(result), byref(length))) == Status.ERR_PENDING:
            pass
        check(status, lib)
        if index is not None:
            check(lib.call_index(call, byref(index)), lib)
        return string_at(result, length.value) if result else b""
    finally:
        if call:
            lib.call_free(call)
        if result:
            lib.free(result)


def member_ids(config: int) -> list[int]:
    """Returns the ids of the members in a configuration."""
    count = c_size_t()
    check(library().config_members(config, None, 0, byref(count)))
    ids = (c_uint64 * count.value)()
    check(library().config_members(config, ids, count.value, byref(count)))
    return list(ids[: count.value])


def read_into(reader: int, buffer: memoryview) -> int:
    """Reads snapshot data into the buffer. Returns the number of bytes read, or 0 at the end of the snapshot."""
    count = c_size_t()
    into = (ctypes.c_char * len(buffer)).from_buffer(buffer)
    check(library().reader_read(reader, byref(into), len(buffer), byref(count)))
    return count.value
