"""Blocking and future-based proposals and queries, shared by servers and clients."""

from __future__ import annotations

import itertools
import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, NamedTuple, Optional

from . import _abi, _lifecycle
from ._abi_queue import Completions
from ._consistency import Consistency
from ._errors import Closed, Error, UsageError, WouldDeadlock
from ._status import Level
from ._blocking import SLICE, BytesLike, as_bytes, nanoseconds, refuse_in_machine

log = logging.getLogger("oarlock")


class CallFuture(Future):  # type: ignore[type-arg]  # Future[bytes] costs a base class in Python 3.9
    """A future for the result of a proposal or a query.

    The callbacks of all futures share one thread, so each callback must return quickly. A callback must not wait for
    another future: doing so raises WouldDeadlock.
    """

    index: int = 0
    """The log index that the server's response reflects. It is also set if the call fails with ResultTooLarge or
    QueryError."""
    read: Optional[Callable[[bytes], Any]] = None  # makes the value of the library's bytes; None: they are it
    caller: Optional[Caller] = None  # while under way: kept from the collector: closing it would end the call

    def cancel(self) -> bool:
        """Returns False: a command that was proposed cannot be cancelled."""
        return False

    def result(self, timeout: Optional[float] = None) -> bytes:
        """Waits for the call and returns its result, or raises its error. If the wait times out, the call continues."""
        self._may_wait()
        result: bytes = super().result(timeout)
        return result

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        """Waits for the call, and returns its error or None."""
        self._may_wait()
        return super().exception(timeout)

    def _may_wait(self) -> None:
        _lifecycle.refuse_forked()
        if not self.done():
            refuse_in_machine("waiting for a future")
            if _completer is not None and _completer.here():
                raise WouldDeadlock("cannot wait for a future in a future's callback: callbacks run on the thread that completes futures")


class OrderFuture(CallFuture):
    """A future for the result of a membership or leadership request: a Membership, a MembershipPlan or None."""

    def cancel(self) -> bool:
        """Does nothing and returns False. To cancel a membership change, use ``Client.cancel_membership_change``."""
        return False

    def result(self, timeout: Optional[float] = None) -> Any:
        """Waits for the request and returns its result, or raises its error. If the wait times out, the request
        continues."""
        return super().result(timeout)


class Completer:
    """The thread that completes futures. All servers and clients in a process share it."""

    def __init__(self) -> None:
        self._queue = _abi.handle_from(_abi.library().queue_new)
        self._futures: dict[int, CallFuture] = {}
        self._tags = itertools.count(1)
        self._thread = threading.Thread(target=self._run, name="oarlock futures", daemon=True)
        self._thread.start()
        _lifecycle.opened(self, last=True)

    def submit(self, function: Any, caller: Caller, arguments: tuple[Any, ...], future: CallFuture) -> CallFuture:
        """Starts a call. Raises an exception if the library rejects the call immediately."""
        tag = next(self._tags)
        future.caller = caller
        self._futures[tag] = future  # before, because it may complete before the function returns
        try:
            _abi.check(function(caller._handle.number, *arguments, self._queue, tag))
        except BaseException:
            del self._futures[tag]
            raise
        return future

    def here(self) -> bool:
        """Returns whether the caller is running on the thread that completes futures."""
        return threading.current_thread() is self._thread

    def _run(self) -> None:
        completions, take = Completions(self._queue), self._futures.pop
        while True:
            try:
                batch = completions.next()
            except Closed:
                return
            for tag, result, index in batch:
                future = take(tag)
                future.caller = None
                future.index = index
                try:
                    if isinstance(result, bytes):
                        future.set_result(result if future.read is None else future.read(result))
                    else:
                        future.set_exception(result)
                except BaseException:  # a callback's; Future itself lets what is no Exception through
                    log.exception("a future's callback raised an exception")

    def close_at_exit(self) -> None:
        """Stops the thread after all pending calls have completed."""
        _abi.library().queue_close(self._queue)
        self._thread.join(5)


_completer: Optional[Completer] = None
_completer_lock = threading.Lock()


def completer() -> Completer:
    """Returns the process-wide Completer, creating it on first use."""
    global _completer
    if _completer is None:
        _lifecycle.refuse_forked()
        with _completer_lock:
            if _completer is None:
                _completer = Completer()
    return _completer


class Functions(NamedTuple):
    """The C functions that make calls through either a server or a client."""

    propose: Any
    propose_start: Any
    propose_queued: Any
    query: Any
    query_start: Any
    query_queued: Any
    order_start: Any
    order_queued: Any


def functions(prefix: str) -> Functions:
    """Looks up the C functions with the given name prefix."""
    return Functions(*(getattr(_abi.library(), prefix + name) for name in Functions._fields))


def query_options(consistency: Consistency, timeout: int) -> Optional[_abi.QueryOptions]:
    """Builds the C options struct for a query. Returns None if the defaults apply."""
    if not isinstance(consistency, Consistency):
        raise UsageError(f"consistency is {consistency!r}: it must be a Consistency, such as Consistency.STALE or Consistency.bounded(...)")
    if timeout == 0 and consistency.level == Level.LINEARIZABLE:
        return None  # the same, and the usual case
    age = 0 if consistency.max_age is None else nanoseconds(consistency.max_age)
    return _abi.QueryOptions(consistency=consistency.level, timeout=timeout, max_age=age, min_index=consistency.min_index)


class Caller:
    """The base class for proposals and queries on servers and clients."""

    _handle: _lifecycle.Handle
    _functions: Functions

    def query(
        self, request: BytesLike, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> bytes:
        """Runs a query on the state machine and returns the answer. ``consistency`` specifies how recent the state must
        be. By default, a server that is not the leader first asks the leader for the read index."""
        start = query_options(consistency, max(0, nanoseconds(timeout)))
        return self._call(self._functions.query, self._functions.query_start, start, as_bytes(request, "a request"), timeout)

    def query_future(
        self, request: BytesLike, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> CallFuture:
        """Like ``query``, but returns a future."""
        options = query_options(consistency, self._bound(timeout))
        return self._submit(self._functions.query_queued, options, as_bytes(request, "a request"))

    def _propose(self, command: BytesLike, timeout: Optional[float], **session: int) -> bytes:
        data, options = as_bytes(command, "a command"), None
        if timeout is not None or session:
            options = _abi.ProposeOptions(timeout=max(0, nanoseconds(timeout)), **session)
        return self._call(self._functions.propose, self._functions.propose_start, options, data, timeout)

    def _propose_future(self, command: BytesLike, timeout: Optional[float], **session: int) -> CallFuture:
        data, options = as_bytes(command, "a command"), None
        if timeout is not None or session:
            options = _abi.ProposeOptions(timeout=self._bound(timeout), **session)
        return self._submit(self._functions.propose_queued, options, data)

    @staticmethod
    def _bound(timeout: Optional[float]) -> int:
        """Converts the timeout of an asynchronous call to nanoseconds. The library treats 0 as no timeout, so None
        becomes 0 and a zero timeout becomes 1."""
        return 0 if timeout is None else max(1, nanoseconds(timeout))

    def _call(self, at_once: Any, start: Any, options: Any, data: bytes, timeout: Optional[float]) -> bytes:
        refuse_in_machine("waiting for a proposal or query")
        try:
            if timeout == 0:  # nothing is begun; the library says so in its words
                return _abi.bytes_from(at_once, self._handle.number, options, data, len(data), 0)
            call = _abi.handle_from(start, self._handle.number, options, data, len(data))
            try:
                while True:
                    result = _abi.wait_call(call, SLICE)
                    if result is not None:
                        return result
            finally:
                _abi.library().call_free(call)  # gives it up, if Ctrl-C came
        except Error as error:
            raise self._handle.plain(error)

    def _submit(self, function: Any, options: Any, data: bytes) -> CallFuture:
        try:
            return completer().submit(function, self, (options, data, len(data)), CallFuture())
        except Error as error:
            raise self._handle.plain(error)
