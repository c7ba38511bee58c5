"""Sessions: a command that is proposed again in a session is executed only once."""

from __future__ import annotations

import time
from typing import Any, Optional, Protocol

from ._blocking import BytesLike, to_nanoseconds
from ._errors import Error, ResultTooLarge, TimeoutError, UnknownOutcome
from ._lifecycle import pickling_error
from ._locks import Mutex

RETRY_SECONDS = 0.01


class SessionServer(Protocol):
    """The methods of ``oarlock.Server`` that a Session calls."""

    def open_session(self, timeout: Optional[float]) -> int: ...
    def keep_session(self, session: int, timeout: Optional[float]) -> None: ...
    def close_session(self, session: int, timeout: Optional[float]) -> None: ...
    def propose(self, command: BytesLike, timeout: Optional[float], *, session: int, sequence: int, floor: int) -> bytes: ...


class Session:
    """A session bound to one server. Each proposal is retried until its timeout expires, and is executed at most once.
    Proposals raise NotLeader if a different server is the leader; use a Client to follow the leader automatically."""

    def __init__(self, server: SessionServer, timeout: Optional[float]) -> None:
        self._server = server
        self._sequence = 0
        self._lock = Mutex()
        self.id = server.open_session(timeout)

    def propose(self, command: BytesLike, timeout: Optional[float] = None) -> bytes:
        """Executes a command at most once, and returns its result."""
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        with self._lock:
            sequence = self._sequence = self._sequence + 1  # A signal handler may propose before this call has ended.
            deadline = None if timeout is None else time.monotonic() + timeout
            unknown: Optional[Error] = None
            while True:
                remaining = None if deadline is None else max(0.0, deadline - time.monotonic())
                try:
                    return self._server.propose(command, remaining, session=self.id, sequence=sequence, floor=sequence)
                except ResultTooLarge:
                    raise
                except Error as error:
                    if error.maybe_committed:
                        unknown = error
                    expired = isinstance(error, TimeoutError) or (deadline is not None and time.monotonic() >= deadline)
                    if expired or not (error.retryable or error.maybe_committed) or error.leader:
                        # An earlier attempt may have been committed, so the outcome stays unknown even if this attempt
                        # was refused.
                        raise error if unknown is None or error.maybe_committed else _unknown_after_retries(unknown) from error
                time.sleep(RETRY_SECONDS)

    def keep(self, timeout: Optional[float] = None) -> None:
        """Renews the session, which postpones its expiry."""
        self._server.keep_session(self.id, timeout)

    def close(self, timeout: Optional[float] = None) -> None:
        """Ends the session."""
        self._server.close_session(self.id, timeout)

    def __enter__(self) -> Session:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self.close(timeout=1)
        except Error:
            pass  # The session will expire by itself.

    def __reduce__(self) -> Any:
        raise pickling_error(self, "pickle its id instead and pass that to Server.propose(session=...)")


def _unknown_after_retries(unknown: Error) -> Error:
    return UnknownOutcome(f"{unknown}; retries could not determine the outcome")
