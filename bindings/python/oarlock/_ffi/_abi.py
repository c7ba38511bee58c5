"""Loads the library, and calls the functions that _header declares."""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Callable, Iterator
from ctypes import c_char_p, c_int, c_size_t, c_uint32, c_uint64, c_void_p
from ctypes import addressof as addressof
from ctypes import byref as byref
from ctypes import string_at as string_at
from typing import Any, Optional

from .._errors import AbiError, Error, Failure, error_from_failure
from .._status import Status
from ._abi_types import checked_int as checked_int
from ._abi_types import checked_text as checked_text
from ._header import ABI_MAJOR, ABI_MINOR, FUNCTIONS, CheckOptions, ErrorDetail, Member, StateMachine
from ._inputs import function_pointers

# These have the layouts of Entry, Record and FeedItem. Their iter_unpack reads an array much faster than ctypes does.
ENTRY = struct.Struct("=QQqQQQ")
RECORD = struct.Struct("=QQQQQ")
FEED_ITEM = struct.Struct("=QQqQQQII")
# COMPLETION reads only the fields that a successful call needs: status, tag, result, result_len and index.
COMPLETION = struct.Struct("=4xi8xQQQ32xQ")

# These functions never block, so they are called with the GIL held. In a busy process, releasing the GIL costs far more
# than the call.
NON_BLOCKING = frozenset({
    "oar_last_error", "oar_last_error_detail", "oar_free", "oar_propose_queued", "oar_query_queued", "oar_client_propose_queued",
    "oar_client_query_queued", "oar_propose_start", "oar_query_start", "oar_work_done", "oar_work_answer", "oar_fail",
    "oar_client_propose_batch", "oar_client_query_batch", "oar_results_add", "oar_buf_append", "oar_client_seen",
    "oar_wait_for", "oar_changed_batch", "oar_call_index", "oar_shard_of",
    "oar_call_free",  # It waits only for other threads in oar_call_wait, and each call has one thread.
    "oar_client_propose_start", "oar_client_query_start",
    "oar_order_queued", "oar_order_start", "oar_client_order_queued", "oar_client_order_start", "oar_membership_read",
    "oar_member_read", "oar_plan_read", "oar_plan_member_read", "oar_plan_stage",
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

_PENDING = Status.ERR_PENDING  # Up to Python 3.11, looking a member up costs as much as a call.

_origin = ctypes.c_char()
_origin_address = addressof(_origin)
_memory: Any = ctypes.pointer(_origin)


def bytes_at(address: int, length: int) -> bytes:
    """Copies memory. Slicing a pointer takes half the time of ``string_at``, which calls a C function."""
    start = address - _origin_address
    data: bytes = _memory[start : start + length]
    return data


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
    pointer, count = c_void_p(), c_size_t()
    try:
        check(library().parse_members(text, ctypes.sizeof(Member), byref(pointer), byref(count)))
        members = ctypes.cast(pointer, ctypes.POINTER(Member))[: count.value]
        return {member.id: member.address.decode() for member in members}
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


def new_uint32() -> Any:
    """Returns a uint32_t for use as an output argument."""
    return c_uint32()


def call_for_fd(function: Any, *arguments: Any) -> int:
    """Calls a C function that outputs a file descriptor, and returns the descriptor."""
    fd = c_int()
    check(function(*arguments, byref(fd)))
    return fd.value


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
        while (status := lib.call_wait(call, interval, byref(result), byref(length))) == _PENDING:
            pass
        check(status, lib)
        if index is not None:
            check(lib.call_index(call, byref(index)), lib)
        return bytes_at(result.value, length.value) if result.value else b""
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


def decode_schema(items: Any, count: int) -> Optional[list[str]]:
    """Copies a C array of strings. Returns None for NULL."""
    return [item.decode() for item in items[:count]] if items else None


def decode_items(function: Any, data: bytes, count: int, kind: Any) -> Iterator[Any]:
    """Yields each item that ``function`` decodes from a response. The same struct is reused for every item."""
    item = kind()
    for number in range(count):
        check(function(data, len(data), number, byref(item)))
        yield item


def decode_stages(function: Any, data: bytes, count: int) -> Iterator[bytes]:
    """Extracts the encoded memberships from a plan."""
    pointer, length = c_void_p(), c_size_t()
    base = c_char_p(data)  # The library returns pointers into this buffer, not copies.
    start = ctypes.cast(base, c_void_p).value or 0
    for number in range(count):
        check(function(base, len(data), number, byref(pointer), byref(length)))
        offset = (pointer.value or 0) - start
        yield data[offset : offset + length.value]


def run_check(
    function: Any, vtables: dict[str, StateMachine], factories: dict[str, Callable[..., Any]], settings: dict[str, int]
) -> tuple[int, Any]:
    """Calls a C function that checks a state machine, and returns its status and a pointer to the report. The keys of
    the dictionaries are fields of oar_check_options."""
    # Pass addresses instead of byref objects. A traceback can keep this frame alive, and the garbage collector cannot
    # free a cycle through a byref object.
    addresses = {name: addressof(vtable) for name, vtable in vtables.items()}
    options = CheckOptions(**addresses, **function_pointers(CheckOptions, factories), **settings)
    report = c_void_p()
    status: int = function(byref(options), byref(report))
    return status, report
