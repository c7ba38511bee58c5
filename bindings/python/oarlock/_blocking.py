"""Helpers for blocking calls. Waits are split into short intervals so that Ctrl-C takes effect promptly, and are
forbidden inside a state machine."""

from __future__ import annotations

import math
import os
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Optional, TypeVar, Union

from ._errors import UsageError, WouldDeadlock
from ._ffi import _header
from ._locks import new_future
from ._status import Status

BytesLike = Union[bytes, bytearray, memoryview]
T = TypeVar("T")

# A signal usually interrupts a wait at once. If another thread receives the signal, Ctrl-C takes up to this long.
INTERVAL_SECONDS = 0.25
INTERVAL_NANOS = int(INTERVAL_SECONDS * 1e9)

# The ids of the threads that run state machines. These threads must not wait for the library, because the library may
# be waiting for them.
machine_threads: set[int] = set()
# In a forked child every call must raise ForkedError, not WouldDeadlock.
os.register_at_fork(after_in_child=machine_threads.clear)


def on_machine_thread() -> bool:
    """Returns whether a state machine runs on this thread."""
    return threading.get_ident() in machine_threads


def forbid_on_machine_thread(what: str) -> None:
    """Raises WouldDeadlock if called from a state machine."""
    if threading.get_ident() in machine_threads:
        raise WouldDeadlock(f"{what} from inside a state machine would deadlock")


def require_system_threads(what: str) -> None:
    """Raises UsageError if a new thread would be a greenlet. Its wait in the library would block all other greenlets."""
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        raise UsageError(
            f"{what} needs a thread of the operating system, but gevent has patched threading: "
            "call gevent.monkey.patch_all(thread=False), or make only blocking calls of a client in this process"
        )


def to_nanoseconds(timeout: Optional[float]) -> int:
    """Converts a timeout from seconds to nanoseconds. None means no timeout."""
    if timeout is None:
        return _header.FOREVER
    if not timeout >= 0:  # The negated comparison also rejects NaN.
        raise UsageError(f"a timeout of {timeout} seconds is invalid: it must be 0 or more, or None to wait forever")
    return math.ceil(timeout * 1e9) if timeout < 2**32 else 2**62


def as_bytes(data: BytesLike, what: str) -> bytes:
    """Converts a bytes-like argument to bytes."""
    if isinstance(data, bytes):
        return data
    if isinstance(data, (bytearray, memoryview)):
        return bytes(data)
    raise TypeError(f"{what} must be bytes, not {type(data).__name__}")


def wait_in_intervals(wait: Callable[[int], int], timeout: Optional[float]) -> int:
    """Calls ``wait`` repeatedly with short timeouts until it completes or ``timeout`` expires. Returns its last
    status."""
    to_nanoseconds(timeout)
    deadline = math.inf if timeout is None else time.monotonic() + timeout
    while True:
        remaining = deadline - time.monotonic()
        status = wait(to_nanoseconds(max(0.0, min(INTERVAL_SECONDS, remaining))))
        if status != Status.ERR_TIMEOUT or remaining <= INTERVAL_SECONDS:
            return status


def start_thread(function: Callable[[], T]) -> Future[T]:
    """Runs a function on a new daemon thread, and returns a future for its result. The future cannot be cancelled."""
    future: Future[T] = new_future()
    future.set_running_or_notify_cancel()

    def run(outcome: Future[T]) -> None:
        try:
            outcome.set_result(function())
        except BaseException as error:
            outcome.set_exception(error)
            del outcome  # Avoid a reference cycle: the stored exception refers to this frame.

    threading.Thread(target=run, args=(future,), name="oarlock wait", daemon=True).start()
    return future


def run_interruptibly(function: Callable[[], T]) -> T:
    """Runs a blocking function whose wait cannot be split into short intervals. When called from the main thread, runs
    the function on a temporary thread so that Ctrl-C can interrupt the caller. The temporary thread exits when the
    function returns."""
    if threading.current_thread() is not threading.main_thread():
        return function()
    try:
        future = start_thread(function)
    except RuntimeError as error:
        if "lock" in str(error) and error.__context__ is not None:  # An interrupt has broken the wait inside Thread.start.
            raise error.__context__ from None
        return function()  # The process cannot start more threads, or the interpreter is exiting.
    try:
        # An unlimited wait would miss a signal that comes just before it, or that another thread receives.
        running = threading.Lock()
        running.acquire()
        future.add_done_callback(lambda _: running.release())
        while not running.acquire(timeout=INTERVAL_SECONDS):
            pass
        return future.result()
    finally:
        del future  # Avoid a reference cycle: a stored exception refers to this frame.
