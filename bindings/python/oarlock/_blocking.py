"""Helpers for blocking calls. Waits are split into short intervals so that Ctrl-C takes effect promptly, and are
forbidden inside a state machine."""

from __future__ import annotations

import math
import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Optional, TypeVar, Union

from . import _abi
from ._errors import UsageError, WouldDeadlock
from ._status import Status

BytesLike = Union[bytes, bytearray, memoryview]
T = TypeVar("T")

# A signal usually ends a wait by itself. Where another thread got it, this is how long Ctrl-C takes.
SLICE_SECONDS = 0.25
SLICE = int(SLICE_SECONDS * 1e9)

# The threads that state machines run on. They are not to wait for what only they can bring about.
machine_threads: set[int] = set()
os.register_at_fork(after_in_child=machine_threads.clear)  # there nothing may be called at all, which is what is to be said


def in_machine() -> bool:
    """Returns whether a state machine runs on this thread."""
    return threading.get_ident() in machine_threads


def refuse_in_machine(what: str) -> None:
    """Raises WouldDeadlock if called from a state machine."""
    if in_machine():
        raise WouldDeadlock(f"{what} from inside a state machine would deadlock")


def nanoseconds(timeout: Optional[float]) -> int:
    """Converts a timeout from seconds to nanoseconds. None means no timeout."""
    if timeout is None:
        return _abi.FOREVER
    if not timeout >= 0:  # also what is no number
        raise UsageError(f"a timeout of {timeout} seconds is invalid: it must be 0 or more, or None to wait forever")
    return math.ceil(timeout * 1e9) if timeout < 2**32 else 2**62


def as_bytes(data: BytesLike, what: str) -> bytes:
    """Converts a bytes-like argument to bytes."""
    if isinstance(data, bytes):
        return data
    if isinstance(data, (bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"{what} must be bytes, not {type(data).__name__}")


def in_slices(wait: Callable[[int], int], timeout: Optional[float]) -> int:
    """Calls ``wait`` repeatedly with short timeouts until it completes or ``timeout`` expires. Returns its last
    status."""
    nanoseconds(timeout)
    end = math.inf if timeout is None else time.monotonic() + timeout
    while True:
        left = end - time.monotonic()
        status = wait(nanoseconds(max(0.0, min(SLICE_SECONDS, left))))
        if status != Status.ERR_TIMEOUT or left <= SLICE_SECONDS:
            return status


def beside(function: Callable[[], T]) -> T:
    """Runs a blocking function whose wait cannot be split into short intervals. When called from the main thread, runs
    the function on a temporary thread so that Ctrl-C can interrupt the caller. The temporary thread exits when the
    function returns."""
    if threading.current_thread() is not threading.main_thread():
        return function()
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="oarlock wait", daemon=True).start()
    except RuntimeError:  # no more threads, or the interpreter ends
        return function()
    try:
        return future.result()
    finally:
        del future  # an exception in it refers to this frame
