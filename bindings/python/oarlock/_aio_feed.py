"""The feed for asyncio programs."""

from __future__ import annotations

import asyncio
from typing import Optional

from ._blocking import to_nanoseconds
from ._errors import Closed, UsageError
from ._feed import BaseFeed, FeedItem

_OUTAGE_SECONDS = 1.0  # How often a waiting feed checks for an outage, which does not make its descriptor readable.


async def wait_readable(fd: int, timeout: Optional[float]) -> None:
    """Returns when a file descriptor is readable, or the timeout has expired."""
    loop, ready = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(fd, ready.set)
    timer = None if timeout is None else loop.call_later(timeout, ready.set)
    try:
        await ready.wait()
    finally:
        loop.remove_reader(fd)
        if timer is not None:
            timer.cancel()


class Feed(BaseFeed):
    """Like ``oarlock.Feed``, but for ``async for``. It needs no thread. Cancelling a read loses no item."""

    _waiting = False

    def __aiter__(self) -> Feed:
        return self

    async def __anext__(self) -> FeedItem:
        reader = self._reader
        if reader.closed or not reader.items:
            try:
                await self._wait(self._timeout)
            except Closed:
                if reader.closed:
                    raise StopAsyncIteration from None
                raise
        return reader.take_one()

    async def read(self, timeout: Optional[float] = None) -> list[FeedItem]:
        """Waits for at least one item, and returns all that have arrived. See ``oarlock.Feed.read``."""
        await self._wait(timeout)
        return self._reader.take_all()

    async def _wait(self, timeout: Optional[float]) -> None:
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        if self._waiting:
            raise UsageError("another task is reading this feed: open a feed for each task")
        now = asyncio.get_running_loop().time
        deadline = None if timeout is None else now() + timeout
        self._waiting = True
        try:
            await asyncio.sleep(0)  # Let other tasks run, because a reader that is far behind never waits.
            while not self._reader.fill(0):
                if deadline is not None and now() >= deadline:
                    raise self._timeout_error(timeout)
                await wait_readable(self._reader.fd(), _OUTAGE_SECONDS if deadline is None else min(_OUTAGE_SECONDS, deadline - now()))
        finally:
            self._waiting = False

    async def __aenter__(self) -> Feed:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
