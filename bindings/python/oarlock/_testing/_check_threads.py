"""Checks that a state machine works when it is called from other threads, as it is in a server."""

from __future__ import annotations

import io
import contextvars
import queue
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, NamedTuple, Optional

from .._blocking import machine_threads
from .._failures import MACHINE_FAILURES
from .._ffi import _header
from .._levels import LEVEL_MAX
from .._locks import new_future
from .._machine import Admitter, Entry, StateMachine, Typed, Versioned, _SnapshotBuffer, announce_schema, declaration, make_machine, pull_flags
from .._report import CheckFailed, Finding, Report
from .._running import running
from .._worker import as_result, format_traceback

RULE = "a state machine works on the threads of a server"
COMMANDS = 20

Generate = Callable[[random.Random], bytes]
Call = Callable[[], Any]
Runner = Callable[[Call], Any]
Script = list[tuple[bytes, bytes]]  # Each item is a command and the query that follows it.


class _Step(NamedTuple):
    """The outcome of one call of a state machine's method."""

    method: str
    result: Any
    error: Optional[BaseException]

    def matches(self, other: _Step) -> bool:
        return (self.method, self.result, type(self.error)) == (other.method, other.result, type(other.error))

    def __str__(self) -> str:
        return f"returned {self.result!r:.300}" if self.error is None else f"raised {format_traceback(self.error)}"


class _MachineFailed(Exception):
    """Ends a run after an exception that would stop a replica."""


def _call_directly(call: Call) -> Any:
    return call()


@contextmanager
def _other_thread() -> Iterator[Runner]:
    """Yields a function that runs a call on a separate thread and waits for it. The thread is a daemon, so Ctrl-C exits
    even if the state machine hangs."""
    calls: queue.SimpleQueue[Optional[tuple[Call, Future[Any]]]] = queue.SimpleQueue()

    def work() -> None:
        machine_threads.add(threading.get_ident())
        running.host_level = LEVEL_MAX
        for call, future in iter(calls.get, None):
            try:
                future.set_result(call())
            except BaseException as error:
                future.set_exception(error)
        machine_threads.discard(threading.get_ident())

    def run(call: Call) -> Any:
        future = new_future()
        calls.put((call, future))
        return future.result()

    thread = threading.Thread(target=contextvars.Context().run, args=(work,), name="oarlock check", daemon=True)
    thread.start()
    try:
        yield run
    finally:
        calls.put(None)
    thread.join()


def _activate(machine: StateMachine, step: Callable[[str, Call], None]) -> None:
    """Gives an empty state machine its whole schema and its highest version, as a new group does."""
    declared = declaration(machine)
    if isinstance(machine, Versioned):
        step("set_version", partial(machine.set_version, declared.version_min))
    if isinstance(machine, Typed) and (items := sorted({item.decode() for item in declared.schema})):
        step("set_schema", partial(machine.set_schema, None, True))
        step("set_schema", partial(announce_schema, machine, None, LEVEL_MAX << _header.SCHEMA_LEVEL_SHIFT))
        step("change_schema", partial(machine.change_schema, items))
        step("set_schema", partial(machine.set_schema, items, False))
    if isinstance(machine, Versioned):
        for to in range(declared.version_min + 1, declared.version_max + 1):
            step("migrate", partial(machine.migrate, to, Entry(0, 1, 0, b"")))
            step("set_version", partial(machine.set_version, to))


def _run_script(machine: StateMachine, script: Script, on_main: Runner, on_snapshots: Runner) -> list[_Step]:
    """Calls every method of a state machine, and returns the outcomes."""
    steps: list[_Step] = []
    flags = pull_flags(machine)

    def step(method: str, call: Call, run: Runner = on_main, compared: bool = True) -> Any:
        try:
            result = run(call)
        except MACHINE_FAILURES as error:
            steps.append(_Step(method, None, error))
            if method in ("query", "admit"):  # For these two, an exception is a valid answer.
                return None
            raise _MachineFailed from error
        steps.append(_Step(method, result if compared else None, None))
        return result

    def apply(index: int, command: bytes) -> bytes:
        return as_result(machine.apply_batch([Entry(index, 1, index, command)])[0], "apply")

    with suppress(_MachineFailed):
        _activate(machine, lambda method, call: step(method, call, compared=False))
        for index, (command, request) in enumerate(script, 1):
            if isinstance(machine, Admitter):
                step("admit", partial(machine.admit, command), compared=False)
            step("apply", lambda: apply(index, command))
            step("query", lambda: as_result(machine.query(request), "query"))
        if flags & _header.PULL_SCHEDULED and (due := step("next_due", machine.next_due)) is not None:
            step("expire", lambda: machine.expire(COMMANDS + 1, max(due, COMMANDS)), compared=False)
        if flags & _header.PULL_STATE_HASH:
            step("state_hash", machine.state_hash)
        prepared, written = step("prepare_snapshot", machine.prepare_snapshot, compared=False), _SnapshotBuffer()
        step("write_snapshot", lambda: machine.write_snapshot(prepared, written), on_snapshots, compared=False)
        step("restore", lambda: machine.restore(io.BufferedReader(io.BytesIO(written.getvalue()))), compared=False)
    return steps


def check_threads(
    factory: Callable[[], StateMachine], command: Generate, query: Generate, seed: int, report: Report
) -> Report:
    """Checks that the state machine behaves the same on other threads as on the thread that created it. Runs after all
    other checks have passed. Returns the updated report, or raises CheckFailed.

    The check compares results too, because a state machine may catch the error and return it as a refusal.
    """
    rng = random.Random(seed)
    script = [(command(rng), query(rng)) for _ in range(COMMANDS)]
    report = report._replace(checks=report.checks + 1)
    before = _run_script(make_machine(factory), script, _call_directly, _call_directly)
    with _other_thread() as on_main, _other_thread() as on_snapshots:
        threaded = _run_script(make_machine(factory), script, on_main, on_snapshots)
    # A query may report the time or a statistic. The thread is to blame only if both runs on this thread agree.
    after = _run_script(make_machine(factory), script, _call_directly, _call_directly)
    for expected, actual, repeated in zip(before, threaded, after):
        if expected.matches(repeated) and not expected.matches(actual):
            text = (
                "a server calls write_snapshot on one thread and all other methods on another, and neither thread "
                "created the state machine. Avoid objects that are bound to a thread (for sqlite3, pass "
                f"check_same_thread=False).\nOn the creating thread, {expected.method} {expected}\n"
                f"On another thread, {actual.method} {actual}"
            )
            finding = Finding(RULE, text, None, [], [], seed, False, "", f"{RULE}: {text}")
            raise CheckFailed(finding.whole, report._replace(findings=[finding])) from actual.error
    return report
