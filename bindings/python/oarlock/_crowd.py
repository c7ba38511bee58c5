"""Blocking calls while many threads make them.

The library would wake all threads of a batch at once. They would then wait for the GIL, and Python wakes each such
thread every 5 ms. So these calls use a completion queue, and the threads wake each other, a few at a time.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from typing import Any, Optional

from . import _lifecycle
from ._errors import Closed, Error
from ._ffi import _abi
from ._ffi._abi_queue import CompletionReader

CALLERS_MIN = 24  # With fewer threads, the additional hop costs more than it saves.
AWAKE_MAX = 4  # With only one, each thread would wait 5 ms for the GIL if another thread is computing.

callers: set[int] = set()  # The ids of the threads that are in a blocking call.
# The outcomes that no thread has taken yet, by tag. Their threads are asleep, or are awake and wait for the GIL.
# While there is one, proposals are held back for a larger batch. So none may ever be left behind.
outcomes: dict[int, Any] = {}


class _Thread(threading.local):
    """A thread may join the crowd once a call has succeeded without it, which shows that it does not run a callback of
    the library. The main thread never joins: a signal handler could delay or end it before it has woken the next."""

    may_join = False


this_thread = _Thread()


class Crowd:
    """Wakes the threads. Unlike the thread that completes futures, its thread runs no code of the application."""

    def __init__(self) -> None:
        self._queue = _abi.call_for_handle(_abi.library().queue_new)
        self._tags = itertools.count(1)
        self._locks: dict[int, Any] = {}  # That of each thread that is still asleep, by tag.
        self._ready: deque[int] = deque()  # The tags of the outcomes whose threads nobody has woken yet.
        self._thread = threading.Thread(target=self._run, name="oarlock calls", daemon=True)
        self._thread.start()
        _lifecycle.register(self, last=True)

    def call(self, function: Any, arguments: tuple[Any, ...], index: Any) -> bytes:
        """Like ``_abi.start_and_wait``, for one of the _queued functions."""
        tag, lock = next(self._tags), threading.Lock()
        lock.acquire()
        try:
            self._locks[tag] = lock
            if status := function(*arguments, self._queue, tag):
                _abi.check(status)
            lock.acquire()
            _, result, log_index = outcomes.pop(tag)
            self._wake_one()
        except BaseException:
            self._abandon(tag)
            raise
        if isinstance(result, Error):
            try:
                raise result
            finally:
                del result  # Avoid a reference cycle: the exception refers to this frame.
        if index is not None:
            index.value = log_index
        return bytes(result)

    def _abandon(self, tag: int) -> None:
        """Follows an exception at any point of a call. If the outcome has yet to arrive, ``_wake_one`` will discard it."""
        self._locks.pop(tag, None)
        outcomes.pop(tag, None)
        self._wake_one()  # It may have been this thread's turn.
        _abi.library().queue_cancel(self._queue, tag)  # A query might otherwise wait on its server forever.

    def _wake_one(self) -> None:
        while True:
            try:
                tag = self._ready.popleft()
            except IndexError:
                return  # No thread is left to wake.
            if (lock := self._locks.pop(tag, None)) is not None:
                lock.release()
                return
            outcomes.pop(tag, None)  # Its thread has abandoned the call, and would not wake the next.

    def _run(self) -> None:
        completions = CompletionReader(self._queue)
        while True:
            try:
                batch = completions.wait()
            except Closed:
                return
            tags = [completion[0] for completion in batch]
            outcomes.update(zip(tags, batch))
            del batch
            self._ready.extend(tags)
            # Wake threads only if no earlier one is waiting to wake up. That one would wake the next.
            if len(self._ready) <= len(tags):
                for _ in range(min(AWAKE_MAX, len(tags))):
                    self._wake_one()

    def close_at_exit(self) -> None:
        """Stops the thread after all pending calls have completed."""
        _abi.library().queue_close(self._queue)
        self._thread.join(5)


_crowd: Optional[Crowd] = None
_crowd_lock = threading.Lock()


def crowd() -> Crowd:
    """Returns the process-wide Crowd, creating it on first use."""
    global _crowd
    if _crowd is None:
        _lifecycle.forbid_after_fork()
        with _crowd_lock:
            if _crowd is None:
                _crowd = Crowd()
    return _crowd
