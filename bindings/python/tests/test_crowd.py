"""The threads of a crowd hold proposals back while results wait, and an exception leaves no result behind."""

from __future__ import annotations

import itertools
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from conftest import TIMEOUT, Counter, wait_until

import oarlock
from oarlock import _calls, _crowd


class Injected(BaseException):
    """Another thread can raise an exception in this one at any point, with PyThreadState_SetAsyncExc."""


@pytest.fixture
def pool(monkeypatch: pytest.MonkeyPatch) -> Iterator[ThreadPoolExecutor]:
    """Its threads make every call in the crowd, and only one is awake at a time."""
    monkeypatch.setattr(_crowd, "CALLERS_MIN", 1)
    monkeypatch.setattr(_crowd, "AWAKE_MAX", 1)
    threads = ThreadPoolExecutor(4, initializer=lambda: setattr(_crowd.this_thread, "may_join", True))
    yield threads
    threads.shutdown(wait=False)  # After a failure, a thread may sleep until its server closes.


def at_each_line(call: Callable[[], Any], action: Callable[[Any], None]) -> Any:
    """Runs a call, and an action before each line of Crowd.call. The action gets that function's frame."""

    def trace(frame: Any, event: str, argument: Any) -> Any:
        if frame.f_code is not _crowd.Crowd.call.__code__:
            return None
        if event == "line":
            action(frame)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        return call()
    finally:
        sys.settrace(before)


def is_empty() -> bool:
    return not (_crowd.outcomes or _crowd.crowd()._ready or _crowd.crowd()._locks)


@pytest.mark.parametrize("has_outcome", [False, True])
def test_an_exception_at_any_line_leaves_no_outcome_behind_and_no_thread_asleep(serve: Any, pool: ThreadPoolExecutor, has_outcome: bool) -> None:
    class Gated(Counter):
        def apply(self, entry: oarlock.Entry) -> bytes:
            assert gate.wait(TIMEOUT)
            return super().apply(entry)

    def interrupt(frame: Any) -> None:
        if next(lines) == len(errors):
            others.extend(pool.submit(server.propose, b"1", TIMEOUT) for _ in range(3))
            if has_outcome and "status" in frame.f_locals and "result" not in frame.f_locals:
                gate.set()
                wait_until(lambda: frame.f_locals["tag"] not in _crowd.crowd()._locks)  # It is this thread's turn to wake the next.
            raise Injected
        if "status" in frame.f_locals:
            gate.set()

    gate = threading.Event()
    server = serve(Gated())
    errors: list[BaseException] = []  # One for each line that has been tried.
    while True:
        gate.clear()
        lines, others = itertools.count(), list[Any]()
        error = pool.submit(at_each_line, lambda: server.propose(b"1", TIMEOUT), interrupt).exception(TIMEOUT)
        gate.set()
        assert all(other.result(TIMEOUT) for other in (*others, pool.submit(server.propose, b"1", TIMEOUT)))
        wait_until(is_empty)
        if error is None:
            break
        assert isinstance(error, Injected)
        errors.append(error)
    assert len(errors) > 6


def test_a_proposal_announces_more_while_a_woken_thread_has_not_taken_its_result(
    serve: Any, pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    def pause(frame: Any) -> None:
        if "status" in frame.f_locals:
            assert may_continue.wait(TIMEOUT)

    server, may_continue, announced, options = serve(Counter()), threading.Event(), [], _calls._propose_options
    monkeypatch.setattr(_calls, "_propose_options", lambda timeout, more: announced.append(more) or options(timeout, more))
    slow = pool.submit(at_each_line, lambda: server.propose(b"1", TIMEOUT), pause)
    try:
        wait_until(lambda: _crowd.outcomes and not _crowd.crowd()._ready)
        assert pool.submit(server.propose, b"1", TIMEOUT).result(TIMEOUT) == b"2"  # The library sends it although no other follows.
    finally:
        may_continue.set()
    assert slow.result(TIMEOUT) == b"1"
    assert pool.submit(server.propose, b"1", TIMEOUT).result(TIMEOUT) == b"3"
    assert announced == [False, True, False]
