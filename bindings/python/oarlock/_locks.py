"""Locks that an exception from a signal handler, such as KeyboardInterrupt, cannot leave locked.

Every lock that the main thread takes, and that another thread needs, must come from here. That also rules out
threading.Event and threading.Condition, whose ``__enter__`` and ``__exit__`` can be interrupted.
"""

from __future__ import annotations

import _thread
import sys
import threading
from concurrent.futures import Future
from typing import Any, Optional, cast


class Mutex(_thread.RLock):  # type: ignore[misc]  # Only its type stub is final.
    """A reentrant lock. In the main thread, take it only with a ``with`` statement."""

    if sys.version_info >= (3, 14):
        # Python 3.14 handles signals after a built-in __enter__ has returned, and before the block begins. It does not
        # after a Python function. For earlier versions the reverse is true.
        def __enter__(self) -> bool:
            try:
                return self.acquire()
            except BaseException:
                try:
                    self.release()
                except RuntimeError:
                    pass  # The interrupt came during the wait, so another thread has the lock.
                raise


changing_classes = Mutex()  # Take it to change a class of the application for a while. The servers of a process share those.


class FutureCondition(Mutex):  # type: ignore[misc]
    """The part of threading.Condition that a Future uses. It is also much cheaper to create and to enter."""

    _sleepers: tuple[threading.Condition, ...] = ()

    def wait(self, timeout: Optional[float] = None) -> bool:
        own = threading.Condition(self)
        try:
            self._sleepers += (own,)
            return own.wait(timeout)
        finally:
            self._sleepers = tuple([other for other in self._sleepers if other is not own])

    def notify_all(self) -> None:
        for sleeper in self._sleepers:
            sleeper.notify_all()


def new_future() -> Future[Any]:
    """Returns a future that another thread can complete even after its waiter was interrupted."""
    future: Future[Any] = Future()
    future._condition = cast(threading.Condition, FutureCondition())
    return future
