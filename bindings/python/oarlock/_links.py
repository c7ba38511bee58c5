"""How the calls of a replicated class wait: by blocking a thread, or in asyncio (see _aio_proxy).

Everything above this module is written once, as coroutines. With a BlockingLink they never suspend, so ``run`` can
execute them without an event loop.
"""

from __future__ import annotations

import _thread
import functools
import itertools
import math
import operator
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar, Optional, Protocol, TypeVar

from ._blocking import to_nanoseconds
from ._client import Client
from ._consistency import Consistency
from ._server import Server

if TYPE_CHECKING:
    import asyncio  # It is slow to import, and most programs do not need it.

T = TypeVar("T")
Work = Callable[[], Coroutine[Any, Any, None]]


class StopIterationResult(RuntimeError):
    """A method raised StopIteration, which cannot pass through a coroutine. It is the ``__cause__``."""


def run(steps: Coroutine[Any, Any, T]) -> T:
    """Executes a coroutine that uses a BlockingLink."""
    try:
        steps.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    except StopIterationResult as carrier:
        raise (carrier.__cause__ or carrier) from None
    raise AssertionError("a blocking call was suspended")


class Deadline:
    """The end of a timeout in seconds. With None there is no end."""

    def __init__(self, timeout: Optional[float]) -> None:
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        self._end = math.inf if timeout is None else time.monotonic() + timeout

    def left(self, at_most: float = math.inf) -> Optional[float]:
        """Returns the remaining time as a timeout."""
        left = min(at_most, max(0.0, self._end - time.monotonic()))
        return None if left == math.inf else left

    def at_least(self, timeout: Optional[float]) -> Optional[float]:
        """Returns the remaining time or ``timeout``, whichever is longer."""
        left = self.left()
        return None if left is None or timeout is None else max(left, timeout)


class Wakeup:
    """Wakes one thread, once. ``wake`` ignores its one argument and later calls, and runs no Python code.

    A SimpleQueue cannot replace it: before Python 3.13, its ``get`` blocks for ever if the timeout expires during a
    signal handler, or just before it begins to wait.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()
        # The first item releases the lock, and all later ones do nothing. Without the GIL, two threads could both get
        # the only item of a list's iterator, but ``pop`` is atomic.
        unused: dict[int, Callable[[], object]] = {0: self._lock.release}
        actions = itertools.starmap(unused.pop, itertools.repeat((0, tuple)))
        # The argument becomes the default of ``next``.
        self.wake: Callable[[object], object] = functools.partial(next, map(operator.methodcaller("__call__"), actions))

    def wait(self, timeout: Optional[float]) -> bool:
        """Returns False if ``wake`` is not called in time."""
        return self._lock.acquire(timeout=-1 if timeout is None else max(0.0, min(timeout, threading.TIMEOUT_MAX / 2)))


def call_soon(loop: asyncio.AbstractEventLoop, function: Callable[[], object]) -> None:
    """Has an event loop call a function, unless the loop is closed. Any thread may call this."""
    try:
        loop.call_soon_threadsafe(function)
    except RuntimeError:
        if not loop.is_closed():
            raise


class Signal:
    """Like threading.Event, but without a lock that a KeyboardInterrupt could leave locked."""

    def __init__(self) -> None:
        self.is_set = False
        self.wakers: list[Callable[[], object]] = []  # A waiter adds its function before it reads is_set.

    def set(self) -> None:
        """Wakes all waiters."""
        self.is_set = True
        for wake in self.wakers.copy():
            wake()

    def wait(self, timeout: Optional[float]) -> bool:
        """Blocks until the signal is set or the timeout expires. Returns ``is_set``."""
        wakeup = Wakeup()
        self.wakers.append(wake := lambda: wakeup.wake(None))
        try:
            return self.is_set or wakeup.wait(timeout)
        finally:
            self.wakers.remove(wake)


class Link:
    """How the callers of one ``serve`` or ``connect`` wait."""

    is_async: ClassVar[bool]
    closed = False  # The client is closed, or is about to be.

    def running_loop(self) -> Optional[asyncio.AbstractEventLoop]:
        """Returns the event loop in which the caller waits, if any."""
        return None

    def start(self, work: Work) -> None:
        """Runs ``work`` where neither Ctrl-C nor the end of the caller's event loop reaches it."""
        raise NotImplementedError

    async def wait(self, signal: Signal, timeout: Optional[float]) -> bool:
        """Waits for a signal, and returns whether it is set."""
        raise NotImplementedError

    async def sleep(self, seconds: Optional[float]) -> None:
        """Waits for a time."""
        await self.wait(Signal(), seconds)


class BlockingLink(Link):
    """Waits by blocking the calling thread."""

    is_async = False

    def start(self, work: Work) -> None:
        _thread.start_new_thread(lambda: run(work()), ())  # An interrupt inside Thread.start can block the new thread.

    async def wait(self, signal: Signal, timeout: Optional[float]) -> bool:
        return signal.wait(timeout)


class Requests(Protocol):
    """Sends requests, and waits for them in the way of its link."""

    client: Client

    @property
    def link(self) -> Link: ...

    def propose(self, command: bytes, timeout: Optional[float]) -> Awaitable[bytes]: ...

    def query(self, server: Optional[Server], request: bytes, timeout: Optional[float], consistency: Consistency) -> Awaitable[bytes]:
        """Asks ``server``, or the client if it is None."""


class BlockingRequests:
    """Sends requests through a Client."""

    def __init__(self, client: Client, link: Optional[BlockingLink] = None) -> None:
        self.client, self.link = client, link or BlockingLink()

    async def propose(self, command: bytes, timeout: Optional[float]) -> bytes:
        return self.client.propose(command, timeout)

    async def query(self, server: Optional[Server], request: bytes, timeout: Optional[float], consistency: Consistency) -> bytes:
        return (server or self.client).query(request, timeout, consistency)
