"""A KeyboardInterrupt at any point of a call leaves the package usable."""

from __future__ import annotations

import contextlib
import gc
import itertools
import signal
import sys
import threading
import time

import pytest
from conftest import TIMEOUT, Counter, wait_until

import oarlock
from oarlock._links import Signal


def interrupt_at(point: int, call) -> bool:
    """Runs a call and raises KeyboardInterrupt at one of the points where Python handles signals: the start of a Python
    function, or the return of a built-in one. Returns False if the call has fewer points."""
    points = itertools.count()

    def profile(frame, event, argument):
        if event in ("call", "c_return") and next(points) == point:
            raise KeyboardInterrupt

    gc.disable()  # Python would discard an interrupt in a finalizer that the collector runs.
    try:
        sys.setprofile(profile)
        call()
    except KeyboardInterrupt:
        return True
    finally:
        sys.setprofile(None)
        gc.enable()
    return next(points) > point


CALLS = {
    "propose": lambda caller: caller.propose(b"1", TIMEOUT),
    "query": lambda caller: caller.query(b"", TIMEOUT),
    "members": lambda caller: caller.members(TIMEOUT),
    "propose_future": lambda caller: caller.propose_future(b"1", TIMEOUT),
    "query_future": lambda caller: caller.query_future(b"", TIMEOUT),
    "members_future": lambda caller: caller.members_future(TIMEOUT),
}


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("through_client", [False, True])
def test_an_interrupted_call_leaks_nothing_and_later_futures_complete(make_config, name, through_client):
    with oarlock.Server(config := make_config(), 1, Counter()) as server, oarlock.Client(config) as client:
        server.wait_ready(TIMEOUT)
        caller = client if through_client else server
        caller.propose_future(b"1").result(TIMEOUT)
        before, point = oarlock.debug_counts().calls, 0
        while interrupt_at(point, lambda: CALLS[name](caller)):
            assert caller.propose_future(b"1").result(TIMEOUT)
            point += 1
        assert point > 10
        wait_until(lambda: oarlock.debug_counts().calls <= before)


def test_an_interrupt_does_not_leave_a_future_locked(serve):
    release = threading.Event()

    class Blocked(Counter):
        def apply(self, entry):
            release.wait(TIMEOUT)
            return super().apply(entry)

    server, futures = serve(Blocked()), []
    with contextlib.ExitStack() as stack:
        stack.callback(release.set)
        for method in (lambda future: future.done(), lambda future: future.add_done_callback(id)):
            for point in itertools.count():
                futures.append(server.propose_future(b"1"))
                if not interrupt_at(point, lambda: method(futures[-1])):
                    break
    assert server.propose_future(b"1").result(TIMEOUT) == b"%d" % (len(futures) + 1)


def test_a_wait_ends_if_its_timeout_expires_in_a_signal_handler():
    def outlast_the_timeout(*_):
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail("the wait has not ended"))
        time.sleep(0.2)

    previous = signal.signal(signal.SIGALRM, outlast_the_timeout)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01, TIMEOUT)
        assert not Signal().wait(0.1)
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
