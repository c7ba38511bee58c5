"""Tracks open objects so that they are closed at interpreter exit and discarded in a forked child."""

from __future__ import annotations

import atexit
import logging
import os
from typing import Optional, Protocol

from ._errors import FORK_ADVICE, Closed, Error, ForkedError, UsageError
from ._ffi import _abi
from ._status import Status

log = logging.getLogger("oarlock")


class Closable(Protocol):
    """An object that must be closed before the interpreter exits."""

    def close_at_exit(self) -> None: ...


_open_resources: dict[int, Closable] = {}
_closed_last: list[Closable] = []  # These resources are closed after all others.
_forked = False


def register(resource: Closable, last: bool = False) -> None:
    """Registers an object to be closed at exit."""
    if last:
        _closed_last.append(resource)
    else:
        _open_resources[id(resource)] = resource


def unregister(resource: Closable) -> None:
    """Unregisters an object that has been closed."""
    _open_resources.pop(id(resource), None)


def is_forked_child() -> bool:
    """Returns whether this process was forked from the process that loaded the library."""
    return _forked


def forbid_after_fork() -> None:
    """Raises ForkedError in a forked child. Call this before taking any lock, because another thread may have held the
    lock at the time of the fork."""
    if _forked:
        raise ForkedError(f"oarlock does not work in a forked child; {FORK_ADVICE}")


@atexit.register
def close_all() -> None:
    """Closes all objects that are still open. Python joins all non-daemon threads before it calls this."""
    for resource in [*_open_resources.values(), *_closed_last]:
        try:
            resource.close_at_exit()
        except Exception:  # One failure must not keep the other resources open.
            log.exception("%r could not be closed at exit", resource)


def _after_fork() -> None:
    global _forked
    _forked = _abi.is_loaded()
    _open_resources.clear()
    _closed_last.clear()


os.register_at_fork(after_in_child=_after_fork)


class Handle:
    """A C handle that may be closed while other threads are using it."""

    def __init__(self, number: int, kind: str) -> None:
        self._number, self._kind = number, kind
        self.closed = False

    @property
    def number(self) -> int:
        """The value to pass to C functions. Raises Closed if the handle is closed."""
        if self.closed:
            raise Closed(f"this {self._kind} was closed")
        return self._number

    def translate_error(self, error: Error) -> Error:
        """Returns a Closed error if ``error`` was caused by another thread closing the handle; otherwise returns
        ``error``."""
        if isinstance(error, UsageError) and error.code == Status.ERR_HANDLE and self.closed:
            return Closed(f"this {self._kind} was closed")
        return error


class BorrowedHandle(Handle):
    """A C handle that is freed with another one."""

    def __init__(self, number: int, owner: Handle) -> None:
        self._number, self._kind, self._owner = number, owner._kind, owner

    @property
    def closed(self) -> bool:  # type: ignore[override]
        """Whether the owner is closed."""
        return self._owner.closed


def pickling_error(resource: object, reason: Optional[str] = None) -> TypeError:
    """Returns the TypeError for __reduce__ to raise on an object that cannot be pickled."""
    return TypeError(f"an oarlock.{type(resource).__name__} cannot be pickled: {reason or 'it is valid only in this process'}")
