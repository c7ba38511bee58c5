"""How the calls of a replicated class wait: by blocking a thread, or in asyncio (see _aio_proxy).

Everything above this module is written once, as coroutines. With a BlockingLink they never suspend, so ``run`` can
execute them without an event loop.
"""

from __future__ import annotations

import concurrent.futures
import logging
import math
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import TYPE_CHECKING, Any, ClassVar, Optional, Protocol, TypeVar, Union

from ._blocking import forbid_on_machine_thread, start_thread, to_nanoseconds
from ._client import Client
from ._consistency import Consistency
from ._errors import ProposalTimeout
from ._server import Server

if TYPE_CHECKING:
    import asyncio  # It is slow to import, and most programs do not need it.

log = logging.getLogger("oarlock")
T = TypeVar("T")
Job = Union["concurrent.futures.Future[T]", "asyncio.Future[T]"]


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


class Link:
    """Starts jobs and waits for them."""

    is_async: ClassVar[bool]

    def __init__(self) -> None:
        self._cleanups: set[Job[Any]] = set()

    def start(self, steps: Coroutine[Any, Any, T]) -> Job[T]:
        """Runs a coroutine in the background."""
        raise NotImplementedError

    def new_signal(self) -> Job[None]:
        """Returns a job that ends when its ``set_result`` is called."""
        raise NotImplementedError

    async def wait(self, job: Job[Any], timeout: Optional[float]) -> bool:
        """Returns whether the job has ended. Neither a timeout nor a cancellation stops the job."""
        raise NotImplementedError

    async def sleep(self, seconds: Optional[float]) -> None:
        """Waits for a time."""
        await self.wait(self.new_signal(), seconds)

    def clean_up(self, steps: Coroutine[Any, Any, T]) -> Job[T]:
        """Starts a job that ``finish`` waits for."""
        job = self.start(steps)
        self._cleanups.add(job)
        job.add_done_callback(self._cleanups.discard)
        return job

    async def finish(self, timeout: Optional[float]) -> None:
        """Waits for the jobs of ``clean_up``. Call it before the client is closed."""
        deadline = Deadline(timeout)
        for job in list(self._cleanups):
            await self.wait(job, deadline.left())

    async def take(
        self, what: str, attempt: Coroutine[Any, Any, T], undo: Callable[[T], Awaitable[object]], timeout: Optional[float]
    ) -> T:
        """Runs a command that gives something to its caller. A command cannot be withdrawn, so if the caller stops
        waiting, ``undo`` receives the result in the background. ``attempt`` must have no timeout of its own."""

        async def give_back() -> None:
            try:
                await self.wait(job, None)
                await undo(job.result())
            except Exception as error:
                log.warning("could not give back %s, whose caller had stopped waiting: %s", what, error)

        job = self.start(attempt)
        try:
            if not await self.wait(job, timeout):
                raise ProposalTimeout(f"no result within {timeout:.3g} s; if the call still gets {what}, that is given back")
        except BaseException:
            self.clean_up(give_back())
            raise
        return job.result()


class BlockingLink(Link):
    """Waits by blocking the calling thread, and runs jobs on threads of their own."""

    is_async = False

    def start(self, steps: Coroutine[Any, Any, T]) -> Job[T]:
        try:
            forbid_on_machine_thread("waiting for a command")
        except BaseException:
            steps.close()
            raise
        return start_thread(lambda: run(steps))

    def new_signal(self) -> Job[None]:
        return concurrent.futures.Future()

    async def wait(self, job: Any, timeout: Optional[float]) -> bool:
        return bool(concurrent.futures.wait([job], None if timeout is None else min(timeout, threading.TIMEOUT_MAX)).done)


class Requests(Protocol):
    """Sends requests, and waits for them in the way of its link."""

    client: Client

    @property
    def link(self) -> Link: ...

    async def propose(self, command: bytes, timeout: Optional[float]) -> bytes: ...

    async def query(self, server: Optional[Server], request: bytes, timeout: Optional[float], consistency: Consistency) -> bytes:
        """Asks ``server``, or the client if it is None."""


class BlockingRequests:
    """Sends requests through a Client."""

    def __init__(self, client: Client, link: Optional[BlockingLink] = None) -> None:
        self.client, self.link = client, link or BlockingLink()

    async def propose(self, command: bytes, timeout: Optional[float]) -> bytes:
        return self.client.propose(command, timeout)

    async def query(self, server: Optional[Server], request: bytes, timeout: Optional[float], consistency: Consistency) -> bytes:
        return (server or self.client).query(request, timeout, consistency)
