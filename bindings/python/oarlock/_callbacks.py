"""Runs state machines for C functions that call them back on the calling thread: checks and backups."""

from __future__ import annotations

import contextlib
import itertools
import signal
import threading
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Optional, cast

from ._errors import Error, StateMachineError
from ._failures import MACHINE_FAILURES
from ._ffi import _abi, _header, _inputs
from ._machine import Admitter, Declaration, Durable, DurableSyncer, Entry, StateMachine, Typed, Versioned, announce_schema
from ._status import Status
from ._topics import NotYet, collecting
from ._worker import (
    as_result,
    call_inspection,
    call_next_due,
    call_state_hash,
    decode_records,
    format_error_line,
    format_traceback,
    rejection_reason,
    report_changed,
    report_not_yet,
    restore_from,
    write_snapshot_to,
)

EXCEPTIONS_KEPT = 200  # A run keeps this many state machine exceptions, to attach the right one to a finding.


class Callbacks:
    """The state of one call of the library: its state machines, their captured snapshots, and any exception that aborts
    it."""

    def __init__(self) -> None:
        self._machines: dict[int, StateMachine] = {}
        self._captures: dict[int, Any] = {}
        self._ids = itertools.count(1)
        # Each state machine exception is stored with the text that was reported to the library.
        self.raised: deque[tuple[str, BaseException]] = deque(maxlen=EXCEPTIONS_KEPT)
        # abort_error cancels the call, and is raised after the library returns.
        self.abort_error: Optional[BaseException] = None
        self.interrupted = False
        self.in_user_code = False  # Ctrl-C may raise KeyboardInterrupt only while this is true.
        self.lib = _abi.library()

    def add(self, machine: StateMachine) -> int:
        """Registers a state machine, and returns the user_data for its callbacks."""
        number = next(self._ids)
        self._machines[number] = machine
        return number

    def vtable(self, flags: int, declared: Declaration) -> _header.StateMachine:
        """Returns the oar_state_machine for state machines with these pull flags, versions and schema."""
        callbacks: dict[str, Callable[..., Any]] = {
            "apply": self._apply, "query": self._query, "snapshot_prepare": self._prepare_snapshot,
            "snapshot_write": self._write_snapshot, "snapshot_release": self._release_snapshot, "restore": self._restore, "destroy": self._destroy,
        }  # fmt: skip
        if flags & _header.PULL_SCHEDULED:
            callbacks.update(next_due=self._next_due, expire=self._expire)
        if flags & _header.PULL_STATE_HASH:
            callbacks["state_hash"] = self._state_hash
        if flags & _header.PULL_ADMIT:
            callbacks["admit"] = self._admit
        if flags & _header.PULL_INSPECT:
            callbacks["inspect"] = self._inspect
        if declared.version_max:
            callbacks.update(set_version=self._set_version, migrate=self._migrate)
        if declared.schema:
            callbacks.update(set_schema=self._set_schema, change_schema=self._change_schema)
        if flags & _header.PULL_DURABLE:
            callbacks.update(load=self._load, commit=self._commit)
            if flags & _header.PULL_SYNC:
                callbacks["sync"] = self._sync
        return _inputs.new_vtable(callbacks, declared.pointer())

    # ---- Converting exceptions to statuses ----

    def _run_guarded(self, call: Callable[[], object], test_code: bool = False, is_query: bool = False) -> int:
        """Runs state machine code, or test code if ``test_code`` is set, and returns a status. Any exception from test
        code aborts the check, and so does an exception that is not a state machine failure, such as KeyboardInterrupt.
        For a query (``is_query``), an exception is a valid answer."""
        if self.abort_error is not None or self.interrupted:
            return Status.ERR_CANCELLED
        try:
            self.in_user_code = True
            call()
            self.in_user_code = False
            return Status.OK
        except BaseException as error:
            self.in_user_code = False
            if not test_code and isinstance(error, MACHINE_FAILURES):
                return self._report_failure(error, is_query)
            self.abort_error = error
            return Status.ERR_CANCELLED

    def _report_failure(self, error: BaseException, is_query: bool) -> int:
        if isinstance(error, Error) and error.code == Status.ERR_IO:
            # The library itself failed to write or read a snapshot, so the state machine is not at fault.
            return int(error.code)
        if is_query and isinstance(error, NotYet):
            return self._run_guarded(lambda: report_not_yet(error)) or Status.ERR_NOT_YET
        text = format_error_line(error) if is_query else format_traceback(error)
        if not is_query:
            self.raised.append((text, error))
        failed: int = self.lib.fail(text.encode(errors="replace").replace(b"\0", b"?"))
        return failed

    # ---- The callbacks ----

    def _destroy(self, machine: int) -> None:
        self._machines.pop(machine, None)

    def _apply(self, machine: int, entries: int, count: int, results: int) -> int:
        def run() -> None:
            with _reporting_topics():
                returned = self._machines[machine].apply_batch(_entries_at(entries, count))
            if len(returned) != count:
                raise ValueError(f"apply_batch returned {len(returned)} results for {count} entries")
            for result in returned:
                data = as_result(result, "apply")
                _abi.check(self.lib.results_add(results, data, len(data)))

        return self._run_guarded(run)

    def _query(self, machine: int, request: Optional[int], length: int, answer: int) -> int:
        returned: list[Optional[bytes]] = []

        def run() -> None:
            data = _abi.string_at(request, length) if request and length else b""
            returned.append(self._machines[machine].query(data))

        def append_answer() -> None:
            data = as_result(returned[0], "query")
            _abi.check(self.lib.buf_append(answer, data, len(data)))

        status = self._run_guarded(run, is_query=True)
        if status == Status.OK:
            status = self._run_guarded(append_answer)
            if status == Status.ERR_STATE_MACHINE:
                # The query returned a value of the wrong type, which is a bug and not a valid error answer.
                return Status.ERR_ARGUMENT
        return status

    def _prepare_snapshot(self, machine: int, snapshot: Any) -> int:
        def run() -> None:
            captured = self._machines[machine].prepare_snapshot()
            snapshot[0] = number = next(self._ids)
            self._captures[number] = captured

        return self._run_guarded(run)

    def _write_snapshot(self, machine: int, snapshot: int, writer: int) -> int:
        return self._run_guarded(lambda: write_snapshot_to(self._machines[machine], self._captures[snapshot], writer))

    def _release_snapshot(self, machine: int, snapshot: int) -> None:
        self._captures.pop(snapshot, None)

    def _restore(self, machine: int, reader: int) -> int:
        return self._run_guarded(lambda: restore_from(self._machines[machine], reader))

    def _expire(self, machine: int, index: int, time: int) -> int:
        def run() -> None:
            with _reporting_topics():
                self._machines[machine].expire(index, time)

        return self._run_guarded(run)

    def _load(self, machine: int, index: Any, into: int) -> int:
        def run() -> None:
            stored, records = cast(Durable, self._machines[machine]).load()
            index[0] = _abi.checked_int(stored, "the index that load returned")
            for key, value in records:
                _abi.check(self.lib.records_add(into, bytes(key), len(key), bytes(value), len(value)))

        return self._run_guarded(run)

    def _commit(self, machine: int, index: int, flags: int, records: int, count: int) -> int:
        replace = bool(flags & _header.COMMIT_ALL)
        return self._run_guarded(lambda: cast(Durable, self._machines[machine]).commit(index, decode_records(records, count), replace))

    def _sync(self, machine: int, index: int) -> int:
        return self._run_guarded(lambda: cast(DurableSyncer, self._machines[machine]).sync(index))

    def _set_version(self, machine: int, active: int) -> int:
        return self._run_guarded(lambda: cast(Versioned, self._machines[machine]).set_version(active))

    def _migrate(self, machine: int, to: int, entry: int) -> int:
        return self._run_guarded(lambda: cast(Versioned, self._machines[machine]).migrate(to, _entries_at(entry, 1)[0]))

    def _set_schema(self, machine: int, items: Any, count: int, flags: int) -> int:
        return self._run_guarded(lambda: announce_schema(cast(Typed, self._machines[machine]), _abi.decode_schema(items, count), flags))

    def _inspect(self, machine: int, report: int) -> int:
        def run() -> None:
            data = call_inspection(self._machines[machine])
            _abi.check(self.lib.buf_append(report, data, len(data)))

        return self._run_guarded(run)

    def _change_schema(self, machine: int, items: Any, count: int) -> int:
        return self._run_guarded(lambda: cast(Typed, self._machines[machine]).change_schema(_abi.decode_schema(items, count) or []))

    def _admit(self, machine: int, command: Optional[int], length: int) -> int:
        reasons: list[bytes] = []

        def run() -> None:
            try:
                cast(Admitter, self._machines[machine]).admit(_abi.string_at(command, length) if command else b"")
            except MACHINE_FAILURES as error:
                reasons.append(rejection_reason(error))

        status = self._run_guarded(run)
        return int(self.lib.fail(reasons[0].replace(b"\0", b"?"))) if reasons else status

    # The C callbacks next_due and state_hash cannot return an error, so an exception in them aborts the check.

    @contextlib.contextmanager
    def _machine_without_exit(self, machine: int, method: str) -> Iterator[StateMachine]:
        """Yields a state machine, and converts any SystemExit that it raises into StateMachineError."""
        try:
            yield self._machines[machine]
        except SystemExit as error:
            raise StateMachineError(f"{method} raised {error!r}") from error

    def _next_due(self, machine: int, time: Any) -> int:
        due: list[Optional[int]] = [None]

        def run() -> None:
            with self._machine_without_exit(machine, "next_due") as instance:
                due[0] = call_next_due(instance)
            time[0] = due[0] or 0

        return int(self._run_guarded(run, test_code=True) == Status.OK and due[0] is not None)

    def _state_hash(self, machine: int) -> int:
        found = [0]

        def run() -> None:
            with self._machine_without_exit(machine, "state_hash") as instance:
                found[0] = call_state_hash(instance)

        self._run_guarded(run, test_code=True)
        return found[0]

    # ---- Ctrl-C ----

    @contextlib.contextmanager
    def interruptible(self) -> Iterator[None]:
        """Handles Ctrl-C on the main thread. While the user's code is running, KeyboardInterrupt is raised immediately.
        Between two callbacks the exception would be lost, so it is deferred until the C library returns."""
        previous = signal.getsignal(signal.SIGINT)
        if threading.current_thread() is not threading.main_thread() or previous is not signal.default_int_handler:
            yield
            return

        def on_interrupt(number: int, frame: Any) -> None:
            self.interrupted = True
            if self.in_user_code:
                raise KeyboardInterrupt

        signal.signal(signal.SIGINT, on_interrupt)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, previous)


@contextlib.contextmanager
def _reporting_topics() -> Iterator[None]:
    with collecting() as marked:
        yield
    if marked:
        report_changed(marked)


def _entries_at(address: int, count: int) -> list[Entry]:
    array = _abi.ENTRY.iter_unpack(_abi.string_at(address, count * _abi.ENTRY.size))
    return [Entry(index, term, time, _abi.string_at(pointer, length) if length else b"") for index, term, time, pointer, length, _ in array]
