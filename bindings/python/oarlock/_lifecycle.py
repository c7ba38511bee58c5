"""Tracks open objects so that they are closed at interpreter exit and discarded in a forked child."""

from __future__ import annotations

import atexit
import logging
import os
from typing import Optional, Protocol

from . import _abi
from ._errors import Closed, Error, ForkedError, UsageError
from ._status import Status

log = logging.getLogger("oarlock")


class Closable(Protocol):
    """An object that must be closed before the interpreter exits."""

    def close_at_exit(self) -> None: ...


_open: dict[int, Closable] = {}
_last: list[Closable] = []  # closed after everything else
_forked = False


def opened(thing: Closable, last: bool = False) -> None:
    """Registers an object to be closed at exit."""
    if last:
        _last.append(thing)
    else:
        _open[id(thing)] = thing


def closed(thing: Closable) -> None:
    """Unregisters an object that has been closed."""
    _open.pop(id(thing), None)


def forked() -> bool:
    """Returns whether this process was forked from the process that loaded the library."""
    return _forked


def refuse_forked() -> None:
    """Raises ForkedError in a forked child. Call this before taking any lock, because another thread may have held the
    lock at the time of the fork."""
    if _forked:
        raise ForkedError("oarlock does not work in a forked child; start the process with exec or multiprocessing's 'spawn' method")


@atexit.register
def close_all() -> None:
    """Closes all objects that are still open. Python joins all non-daemon threads before it calls this."""
    for thing in [*_open.values(), *_last]:
        try:
            thing.close_at_exit()
        except Exception:  # the others are to be closed all the same
            log.exception("%r could not be closed at exit", thing)


def _after_fork() -> None:
    global _forked
    _forked = _abi.loaded()
    _open.clear()
    _last.clear()


os.register_at_fork(after_in_child=_after_fork)


class Handle:
    """A C handle that may be closed while other threads are using it."""

    def __init__(self, number: int, what: str) -> None:
        self._number, self._what = number, what
        self.closed = False

    @property
    def number(self) -> int:
        """The value to pass to C functions. Raises Closed if the handle is closed."""
        if self.closed:
            raise Closed(f"this {self._what} was closed")
        return self._number

    def plain(self, error: Error) -> Error:
        """Returns a Closed error if ``error`` was caused by another thread closing the handle; otherwise returns
        ``error``."""
        if isinstance(error, UsageError) and error.code == Status.ERR_HANDLE and self.closed:
            return Closed(f"this {self._what} was closed")
        return error


def not_to_be_pickled(thing: object, why: Optional[str] = None) -> TypeError:
    """Returns the TypeError for __reduce__ to raise on an object that cannot be pickled."""
    return TypeError(f"an oarlock.{type(thing).__name__} cannot be pickled: {why or 'it is valid only in this process'}")
