"""Checks that a state machine works when it is called from other threads, as it is in a server."""

from __future__ import annotations

import io
import queue
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, Optional

from . import _abi
from ._machine import Entry, StateMachine, _SnapshotBuffer, make_machine, pull_flags
from ._report import CheckFailed, Finding, Report
from ._blocking import machine_threads
from ._worker import format_traceback

RULE = "a state machine works on the threads of a server"
COMMANDS = 20

Generate = Callable[[random.Random], bytes]
Call = Callable[[], Any]


@contextmanager
def _thread() -> Iterator[Callable[[Call], Future[Any]]]:
    """Runs calls on a separate thread. The thread is a daemon, so Ctrl-C exits even if the state machine hangs."""
    calls: queue.SimpleQueue[Optional[tuple[Call, Future[Any]]]] = queue.SimpleQueue()

    def work() -> None:
        machine_threads.add(threading.get_ident())
        for call, future in iter(calls.get, None):
            try:
                future.set_result(call())
            except BaseException as error:
                future.set_exception(error)
        machine_threads.discard(threading.get_ident())

    def submit(call: Call) -> Future[Any]:
        future: Future[Any] = Future()
        calls.put((call, future))
        return future

    threading.Thread(target=work, name="oarlock check", daemon=True).start()
    try:
        yield submit
    finally:
        calls.put(None)


def _answers(machine: StateMachine, request: bytes) -> bool:
    try:
        machine.query(request)
    except (Exception, SystemExit):  # a valid answer to a query
        return False
    return True


def check_threads(make: Callable[[], StateMachine], command: Generate, query: Generate, seed: int, report: Report) -> Report:
    """Checks that the state machine can be called from other threads. Runs after all other checks have passed. Returns
    the updated report, or raises CheckFailed."""
    machine, twin = make_machine(make), make_machine(make)  # the twin stays on this thread
    flags, rng = pull_flags(machine), random.Random(seed)
    report = report._replace(checks=report.checks + 1)

    def passes(future: Future[Any]) -> Any:
        error = future.exception()
        if error is None:
            return future.result()
        text = (
            "a server calls write_snapshot on one thread and all other methods on another, and neither thread created the state "
            f"machine. Avoid objects that are bound to a thread (for sqlite3, pass check_same_thread=False).\n{format_traceback(error)}"
        )
        finding = Finding(RULE, text, None, [], [], seed, False, "", f"{RULE}: {text}")
        raise CheckFailed(finding.whole, report._replace(findings=[finding])) from error

    with _thread() as on_main, _thread() as on_snapshots:
        for index in range(1, COMMANDS + 1):
            entry, request = Entry(index, 1, index, command(rng)), query(rng)
            twin.apply_batch([entry])
            passes(on_main(lambda: machine.apply_batch([entry])))
            if _answers(twin, request):
                passes(on_main(lambda: machine.query(request)))
        if flags & _abi.PULL_SCHEDULED and (due := passes(on_main(machine.next_due))) is not None:
            passes(on_main(lambda: machine.expire(COMMANDS + 1, max(due, COMMANDS))))
        if flags & _abi.PULL_STATE_HASH:
            passes(on_main(machine.state_hash))
        prepared, written = passes(on_main(machine.prepare_snapshot)), _SnapshotBuffer()
        passes(on_snapshots(lambda: machine.write_snapshot(prepared, written)))
        passes(on_main(lambda: machine.restore(io.BufferedReader(io.BytesIO(written.getvalue())))))
    return report
