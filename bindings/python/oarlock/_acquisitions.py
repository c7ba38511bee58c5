"""Commands that take something for a caller: an item of a queue, or a lock.

A command cannot be withdrawn, but its caller can be interrupted or cancelled at any moment. So one acquisition sends the
command, and also gives back what the caller has not received. Neither Ctrl-C nor the end of an event loop reaches it.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Optional, TypeVar

from ._blocking import forbid_on_machine_thread
from ._errors import Closed, ProposalTimeout
from ._links import Deadline, Link, Signal, Wakeup, Work, call_soon

log = logging.getLogger("oarlock")
T = TypeVar("T")

POLL_SECONDS_MIN, POLL_SECONDS_MAX = 0.002, 1.0  # The pauses of an acquisition that waits for its caller.
EXIT_SECONDS = 5.0  # The exit of the interpreter waits this long for acquisitions.

_running: set[Acquisition] = set()
os.register_at_fork(after_in_child=_running.clear)


class Acquisition:
    """Takes ``what`` for a caller, on another thread. Closing the connection ends a ``revocable`` acquisition."""

    def __init__(self, link: Link, what: str, revocable: bool) -> None:
        self.link, self.loop, self.what, self.revocable = link, link.running_loop(), what, revocable
        self.abandoned = False  # Unlike a call of ``end``, an assignment to this cannot be interrupted.
        self.answered, self.done, self._stop = Signal(), Signal(), Signal()
        self._error: Optional[Exception] = None
        self._wakeup = Wakeup()  # Outside asyncio, the acquisition waits for this instead of _stop.
        self._anchor: Optional[weakref.ref[Any]] = None

    # ---- For the caller ----

    async def start(self, work: Work, timeout: Optional[float]) -> None:
        """Runs ``work``, and waits until it sets ``answered`` or returns. Call this inside the ``try``
        that ends the acquisition."""
        forbid_on_machine_thread("waiting for a command")
        self.link.start(lambda: self._run(work))
        if not await self.link.wait(self.answered, timeout):
            raise ProposalTimeout(f"no result within {timeout:.3g} s; if the call still gets {self.what}, that is given back")
        if self._error is not None:
            raise self._error

    def end(self) -> None:
        """Makes the acquisition give back what it has."""
        self.abandoned = True
        self._wakeup.wake(None)
        self._stop.set()

    def end_with(self, anchor: object) -> None:
        """Ends the acquisition when ``anchor`` is freed. That runs no Python code, so it cannot be interrupted. In
        asyncio, the acquisition notices it only when its current wait ends."""
        self._anchor = None if anchor is None else weakref.ref(anchor, self._wakeup.wake)

    async def join(self) -> None:
        """Waits for an acquisition that has answered, unless a fork or the exit of the interpreter has stopped its thread."""
        if not sys.is_finalizing() and self in _running and not self.loop_closed:
            await self.link.wait(self.done, None)

    # ---- For the work ----

    @property
    def loop_closed(self) -> bool:
        """Whether the caller is a task that can never run again."""
        return self.loop is not None and self.loop.is_closed()

    @property
    def ended(self) -> bool:
        """Whether the acquisition must give back what it has."""
        return self.abandoned or self.loop_closed or (self._anchor is not None and self._anchor() is None)

    async def wait_ended(self, seconds: float) -> bool:
        """Waits for at most ``seconds``, and returns ``ended``."""
        if self.ended:
            return True
        if self.loop is None:
            self._wakeup.wait(seconds)
        else:
            await self.link.wait(self._stop, seconds)
        return self.ended

    async def wait_for_loop(self, seconds: float) -> bool:
        """Returns False if the acquisition ends, or the caller's event loop does not run within ``seconds``."""
        if self.loop is None:
            return True
        woken = Signal()
        self._stop.wakers.append(woken.set)
        call_soon(self.loop, woken.set)
        try:
            return not self.ended and await self.link.wait(woken, seconds) and not self.ended
        finally:
            self._stop.wakers.remove(woken.set)

    async def _run(self, work: Work) -> None:
        _running.add(self)  # Register before the check, so that ``finish`` misses no acquisition that sends a command.
        try:
            if self.ended or self.link.closed:
                self._error = Closed("this connection was closed")
            else:
                await work()
        except Exception as error:
            self._error = error
            if self.ended:
                log.warning("could not give back %s, whose caller had stopped waiting: %s", self.what, error)
        finally:
            _running.discard(self)
            self.answered.set()
            self.done.set()


async def take(
    link: Link, what: str, attempt: Callable[[], Awaitable[T]], undo: Callable[[T], Awaitable[object]], timeout: Optional[float]
) -> T:
    """Returns the result of ``attempt``, or else passes it to ``undo``. Both must have no timeout.

    Return the result to the application without calling a function: Python handles signals at calls.
    """
    acquisition = Acquisition(link, what, revocable=True)
    offer: list[T] = []  # The result belongs to the thread that removes it from this list.

    async def work() -> None:
        offer.append(await attempt())
        acquisition.answered.set()
        pause = POLL_SECONDS_MIN  # Poll, because the caller would need a call to wake this acquisition.
        while offer and not await acquisition.wait_ended(pause):
            pause = min(2 * pause, POLL_SECONDS_MAX)
        try:
            unwanted = offer.pop()
        except IndexError:
            return  # The caller has the result.
        await undo(unwanted)

    try:
        await acquisition.start(work, timeout)
        try:
            result = offer[0]
            del offer[0]
        except IndexError:
            raise Closed(f"this connection was closed, so {what} is given back") from None
        return result
    except BaseException:
        acquisition.abandoned = True  # Assign first: after a timeout, an interrupt can still prevent the next call.
        acquisition.end()
        raise


async def finish(link: Link, timeout: Optional[float], closing: bool) -> None:
    """Waits until the acquisitions without a caller have given back what they took. If the client is ``closing``, it first
    ends the revocable acquisitions, and lets no new one start."""
    link.closed, deadline = closing, Deadline(timeout)
    for acquisition in _ended([acquisition for acquisition in _running.copy() if acquisition.link is link], revoke=closing):
        await link.wait(acquisition.done, deadline.left())


@atexit.register  # This runs before _lifecycle closes the clients, because it is registered later.
def _finish_at_exit() -> None:
    deadline = Deadline(EXIT_SECONDS)
    for acquisition in _ended(list(_running.copy()), revoke=True):
        acquisition.done.wait(deadline.left())


def _ended(acquisitions: list[Acquisition], revoke: bool) -> list[Acquisition]:
    ended = [acquisition for acquisition in acquisitions if acquisition.ended or (revoke and acquisition.revocable)]
    for acquisition in ended:
        acquisition.end()
    return ended
