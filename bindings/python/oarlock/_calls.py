"""Blocking and future-based proposals and queries, shared by servers and clients."""

from __future__ import annotations

import functools
import itertools
import logging
import threading
from collections.abc import Callable
from concurrent.futures import Future
from concurrent.futures._base import FINISHED, PENDING
from typing import Any, NamedTuple, Optional

from . import _crowd, _lifecycle
from ._blocking import INTERVAL_NANOS, BytesLike, as_bytes, forbid_on_machine_thread, require_system_threads, to_nanoseconds
from ._consistency import Consistency
from ._errors import Closed, Error, UsageError, WouldDeadlock
from ._ffi import _abi, _header
from ._ffi._abi_queue import CompletionReader
from ._locks import FutureCondition, Mutex
from ._status import Level

log = logging.getLogger("oarlock")

LARGE_BATCH = 24  # The callbacks of a batch with this many futures have their proposals submitted together.


class CallFuture(Future):  # type: ignore[type-arg]  # Future[bytes] would need an additional base class in Python 3.9.
    """A future for the result of a proposal or a query.

    The callbacks of all futures share one thread, so each callback must return quickly. A callback must not wait for
    another future: doing so raises WouldDeadlock.
    """

    index: int = 0
    """The log index that the server's response reflects. It is also set if the call fails with ResultTooLarge or
    QueryError."""
    # decode converts the library's response to the result. If it is None, the result is the response itself.
    decode: Optional[Callable[[bytes], Any]] = None
    # A pending future keeps its server or client alive, because garbage collection would close it and fail the call.
    caller: Optional[Caller] = None
    _tag = 0

    def __init__(self) -> None:
        # This replaces Future.__init__, which would create a threading.Condition.
        self._condition: Any = FutureCondition()
        self._result: Any = None
        self._state, self._exception = PENDING, None
        self._waiters, self._done_callbacks = [], []  # type: ignore[var-annotated]

    def cancel(self) -> bool:
        """Returns False for a proposal, which cannot be cancelled. A query can, until it has completed."""
        return False

    def result(self, timeout: Optional[float] = None) -> bytes:
        """Waits for the call and returns its result, or raises its error. If the wait times out, the call continues."""
        self._check_may_wait()
        result: bytes = self._result if self._state == FINISHED and self._exception is None else super().result(timeout)
        return result

    def exception(self, timeout: Optional[float] = None) -> Optional[BaseException]:
        """Waits for the call, and returns its error or None."""
        self._check_may_wait()
        return self._exception if self._state == FINISHED else super().exception(timeout)

    def _check_may_wait(self) -> None:
        _lifecycle.forbid_after_fork()
        if self._state != FINISHED and not self.done():  # The state changes last, so no lock is needed.
            forbid_on_machine_thread("waiting for a future")
            if _completer is not None and _completer.is_current_thread():
                raise WouldDeadlock("cannot wait for a future in a future's callback: callbacks run on the thread that completes futures")


class _QueryFuture(CallFuture):
    """A future for the answer to a query, which can be cancelled."""

    def cancel(self) -> bool:
        """Cancels the query unless it has completed, and reports whether it is cancelled."""
        _lifecycle.forbid_after_fork()
        try:
            return Future.cancel(self)
        finally:
            if self.cancelled():
                completer().cancel(self._tag)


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
        require_system_threads("a future")
        self._queue = _abi.call_for_handle(_abi.library().queue_new)
        self._futures: dict[int, CallFuture] = {}
        self._tags = itertools.count(1)
        self._batch_left = 0  # The number of futures that the thread has yet to complete in a large batch.
        self._thread = threading.Thread(target=self._run, name="oarlock futures", daemon=True)
        self._thread.start()
        _lifecycle.register(self, last=True)

    def submit(self, function: Any, caller: Caller, arguments: tuple[Any, ...], future: CallFuture) -> CallFuture:
        """Starts a call. Raises an exception if the library rejects the call immediately."""
        tag = next(self._tags)
        future.caller, future._tag = caller, tag
        try:
            # The future is registered first, because the call may complete before the C function returns.
            self._futures[tag] = future
            if status := function(caller._handle.number, *arguments, self._queue, tag):
                _abi.check(status)
        except BaseException:
            # Forget and cancel the call. A KeyboardInterrupt can arrive after the library has accepted it, or even
            # completed it.
            self._futures.pop(tag, None)
            self.cancel(tag)
            raise
        return future

    def expects_more(self) -> bool:
        """Returns whether a callback is running, and the callbacks after it will probably propose too."""
        return self._batch_left > 0 and self._thread.ident == threading.get_ident()

    def cancel(self, tag: int) -> None:
        """Ends a call if it is a pending query, which might otherwise wait on its server forever."""
        _abi.library().queue_cancel(self._queue, tag)  # It fails only in a forked child, where no query is pending.

    def is_current_thread(self) -> bool:
        """Returns whether the caller is running on the thread that completes futures."""
        return threading.current_thread() is self._thread

    def _run(self) -> None:
        completions, pop_future = CompletionReader(self._queue), self._futures.pop
        while True:
            try:
                batch = completions.wait()
            except Closed:
                return
            self._batch_left = len(batch) if len(batch) >= LARGE_BATCH else 0
            for tag, result, index in batch:
                self._batch_left -= 1
                future = pop_future(tag, None)
                if future is None:
                    continue  # An interrupt ended submit, so the program never received this future.
                future.caller = None
                future.index = index
                try:
                    if type(future) is _QueryFuture and not future.set_running_or_notify_cancel():
                        continue
                    if isinstance(result, bytes):
                        future.set_result(result if future.decode is None else future.decode(result))
                    else:
                        future.set_exception(result)
                except BaseException:  # Future catches a callback's Exception, but not SystemExit or KeyboardInterrupt.
                    log.exception("a future's callback raised an exception")

    def close_at_exit(self) -> None:
        """Stops the thread after all pending calls have completed."""
        _abi.library().queue_close(self._queue)
        self._thread.join(5)


_completer: Optional[Completer] = None
_completer_lock = Mutex()


def completer() -> Completer:
    """Returns the process-wide Completer, creating it on first use."""
    global _completer
    if _completer is None:
        _lifecycle.forbid_after_fork()
        with _completer_lock:
            if _completer is None:
                _completer = Completer()
    return _completer


class CallFunctions(NamedTuple):
    """The C functions that make calls through either a server or a client."""

    propose: Any
    propose_start: Any
    propose_queued: Any
    query: Any
    query_start: Any
    query_queued: Any
    order_start: Any
    order_queued: Any


def call_functions(prefix: str) -> CallFunctions:
    """Looks up the C functions with the given name prefix."""
    return CallFunctions(*(getattr(_abi.library(), prefix + name) for name in CallFunctions._fields))


def query_options(consistency: Consistency, timeout: int) -> Optional[_header.QueryOptions]:
    """Builds the C options struct for a query. Returns None if the defaults apply."""
    if not isinstance(consistency, Consistency):
        raise UsageError(f"consistency is {consistency!r}: it must be a Consistency, such as Consistency.STALE or Consistency.bounded(...)")
    if timeout == 0 and consistency.level == Level.LINEARIZABLE:
        return None  # The common case needs no struct.
    age = 0 if consistency.max_age is None else to_nanoseconds(consistency.max_age)
    return _header.QueryOptions(consistency=consistency.level, timeout=timeout, max_age=age, min_index=consistency.min_index)


@functools.lru_cache(maxsize=64, typed=True)
def _propose_options(timeout: Optional[float], more: bool) -> _header.ProposeOptions:
    """Returns the options of a proposal without a session. Calls can share them: the library makes a copy."""
    return _header.ProposeOptions(flags=_header.PROPOSE_MORE if more else 0, timeout=Caller._async_timeout(timeout))


class Caller:
    """The base class for proposals and queries on servers and clients."""

    _handle: _lifecycle.Handle
    _functions: CallFunctions

    def query(
        self, request: BytesLike, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> bytes:
        """Runs a query on the state machine and returns the answer. ``consistency`` specifies how recent the state must
        be. By default, a server that is not the leader first asks the leader for the read index.

        If the state machine raises ``NotYet``, the call waits for an answer until ``timeout`` expires. A Client waits
        through elections; a Server that loses its leader raises a retryable error."""
        start = query_options(consistency, max(0, to_nanoseconds(timeout)))
        f = self._functions
        return self._call(f.query, f.query_start, f.query_queued, start, as_bytes(request, "a request"), timeout)

    def query_future(
        self, request: BytesLike, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> CallFuture:
        """Like ``query``, but returns a future. Cancel the future to end a query that waits."""
        options = query_options(consistency, self._async_timeout(timeout))
        return self._submit(self._functions.query_queued, options, as_bytes(request, "a request"), _QueryFuture())

    def _propose(self, command: BytesLike, timeout: Optional[float], index: Any = None, **session: int) -> bytes:
        data = as_bytes(command, "a command")
        if session:
            options = _header.ProposeOptions(timeout=max(0, to_nanoseconds(timeout)), **session)
        else:  # Announce more commands if other threads have yet to take their results, because they will probably propose too.
            options = _propose_options(timeout, bool(_crowd.outcomes) and _crowd.this_thread.may_join)
        f = self._functions
        return self._call(f.propose, f.propose_start, f.propose_queued, options, data, timeout, index)

    def _propose_indexed(self, command: BytesLike, timeout: Optional[float], **session: int) -> tuple[bytes, int]:
        index = _abi.new_uint64()
        return self._propose(command, timeout, index, **session), index.value

    def _propose_future(self, command: BytesLike, timeout: Optional[float], **session: int) -> CallFuture:
        data = as_bytes(command, "a command")
        if session:
            options = _header.ProposeOptions(timeout=self._async_timeout(timeout), **session)
        else:
            options = _propose_options(timeout, _completer is not None and _completer.expects_more())
        return self._submit(self._functions.propose_queued, options, data, CallFuture())

    @staticmethod
    def _async_timeout(timeout: Optional[float]) -> int:
        """Converts the timeout of an asynchronous call to nanoseconds. The library treats 0 as no timeout, so None
        becomes 0 and a zero timeout becomes 1."""
        return 0 if timeout is None else max(1, to_nanoseconds(timeout))

    def _call(
        self, blocking: Any, start: Any, queued: Any, options: Any, data: bytes, timeout: Optional[float], index: Any = None
    ) -> bytes:
        forbid_on_machine_thread("waiting for a proposal or query")
        thread = threading.get_ident()
        try:
            if timeout == 0:  # With a timeout of 0, the blocking function sends nothing and reports the right error.
                return _abi.call_for_bytes(blocking, self._handle.number, options, data, len(data), 0)
            arguments = self._handle.number, options, data, len(data)
            _crowd.callers.add(thread)
            if len(_crowd.callers) >= _crowd.CALLERS_MIN and _crowd.this_thread.may_join:
                return _crowd.crowd().call(queued, arguments, index)
            result = _abi.start_and_wait(start, arguments, INTERVAL_NANOS, index)
            _crowd.this_thread.may_join = thread != threading.main_thread().ident
            return result
        except Error as error:
            raise self._handle.translate_error(error)
        finally:
            _crowd.callers.discard(thread)

    def _submit(self, function: Any, options: Any, data: bytes, future: CallFuture) -> CallFuture:
        try:
            return completer().submit(function, self, (options, data, len(data)), future)
        except Error as error:
            raise self._handle.translate_error(error)
