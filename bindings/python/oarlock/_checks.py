"""State machine checks. The library runs all callbacks on the calling thread."""

from __future__ import annotations

import contextlib
import itertools
import json
import random
import signal
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, BinaryIO, Optional, Union, cast

from . import _abi, _abi_testing, _lifecycle
from ._blocking import as_bytes, forbid_on_machine_thread, machine_threads
from ._check_threads import MACHINE_FAILURES, Generate, check_threads
from ._errors import Error, StateMachineError
from ._machine import Admitter, Entry, StateMachine, Typed, Versioned, declaration, make_machine, pull_flags
from ._report import CheckFailed, Report, decode_report, translate_option_names
from ._status import Status
from ._worker import (
    SnapshotWriter,
    as_result,
    call_next_due,
    call_state_hash,
    format_error_line,
    format_traceback,
    rejection_reason,
    restore_from,
)

Examples = Union[Callable[[random.Random], bytes], Sequence[bytes]]

COUNT_MAX = 1000000  # The limit applies to both commands and clusters.

EXCEPTIONS_KEPT = 200  # A run keeps this many state machine exceptions, to attach the right one to a finding.


class _CheckRun:
    """The state of one check run: its state machines, their captured snapshots, and any exception that aborts it."""

    def __init__(self, factory: Callable[[], StateMachine], command: Optional[Examples], query: Optional[Examples]) -> None:
        self._machines: dict[int, StateMachine] = {}
        self._captures: dict[int, Any] = {}
        self._ids = itertools.count(1)
        # Each state machine exception is stored with the text that was reported to the library.
        self.raised: deque[tuple[str, BaseException]] = deque(maxlen=EXCEPTIONS_KEPT)
        # abort_error cancels the check, and is raised after the library returns.
        self.abort_error: Optional[BaseException] = None
        self.interrupted = False
        self.in_user_code = False  # Ctrl-C may raise KeyboardInterrupt only while this is true.
        self.lib = _abi.library()
        self.vtables: dict[str, _abi_testing.Vtable] = {}
        self.factories: dict[str, Callable[..., Any]] = {}
        self.add_program("machine", factory)
        if command is not None:
            self.factories["command"] = self._generator_callback(command, "a command")
        if query is not None:
            self.factories["query"] = self._generator_callback(query, "a query")

    def add_program(self, field: str, factory: Callable[[], StateMachine]) -> None:
        """Creates the callbacks and the factory of one program. ``field`` is "machine" or "previous"."""
        unused = [make_machine(factory)]
        flags, declared = pull_flags(unused[0]), declaration(unused[0])
        callbacks: dict[str, Callable[..., Any]] = {
            "apply": self._apply, "query": self._query, "snapshot_prepare": self._prepare_snapshot,
            "snapshot_write": self._write_snapshot, "snapshot_release": self._release_snapshot, "restore": self._restore, "destroy": self._destroy,
        }  # fmt: skip
        if flags & _abi.PULL_NO_SNAPSHOTS:
            raise TypeError(f"{type(unused[0]).__name__} takes no snapshots, but the check needs them to compare states: implement snapshot and restore")
        if flags & _abi.PULL_SCHEDULED:
            callbacks.update(next_due=self._next_due, expire=self._expire)
        if flags & _abi.PULL_STATE_HASH:
            callbacks["state_hash"] = self._state_hash
        if flags & _abi.PULL_ADMIT:
            callbacks["admit"] = self._admit
        if declared.version_max:
            callbacks.update(set_version=self._set_version, migrate=self._migrate)
        if declared.schema:
            callbacks.update(set_schema=self._set_schema, change_schema=self._change_schema)

        def new_machine(machine: Any) -> None:
            fresh = unused.pop() if unused else make_machine(factory)
            if declaration(fresh) != declared:
                raise TypeError(f"this {type(fresh).__name__} and an earlier state machine from the same factory have different versions or schemas")
            if pull_flags(fresh) != flags:
                raise TypeError(f"this {type(fresh).__name__} and an earlier state machine from the same factory have different optional methods")
            machine[0] = number = next(self._ids)
            self._machines[number] = fresh

        self.vtables[field] = _abi_testing.new_vtable(callbacks, declared.pointer())
        self.factories[f"{field}_new"] = lambda _, __, machine: self._run_guarded(lambda: new_machine(machine), test_code=True)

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
        text = format_error_line(error) if is_query else format_traceback(error)
        if not is_query:
            self.raised.append((text, error))
        failed: int = self.lib.fail(text.encode(errors="replace").replace(b"\0", b"?"))
        return failed

    def _generator_callback(self, source: Examples, what: str) -> Callable[[Any, int, int], int]:
        generate_bytes = _as_generator(source, what)

        def generate(_: Any, number: int, buf: int) -> int:
            def run() -> None:
                data = generate_bytes(random.Random(number))
                _abi.check(self.lib.buf_append(buf, data, len(data)))

            return self._run_guarded(run, test_code=True)

        return generate

    # ---- The callbacks ----

    def _destroy(self, machine: int) -> None:
        self._machines.pop(machine, None)

    def _apply(self, machine: int, entries: int, count: int, results: int) -> int:
        def run() -> None:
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
        def run() -> None:
            stream = SnapshotWriter(writer)
            try:
                self._machines[machine].write_snapshot(self._captures[snapshot], cast(BinaryIO, stream))
                stream.flush()
            finally:
                stream.detach()

        return self._run_guarded(run)

    def _release_snapshot(self, machine: int, snapshot: int) -> None:
        self._captures.pop(snapshot, None)

    def _restore(self, machine: int, reader: int) -> int:
        return self._run_guarded(lambda: restore_from(self._machines[machine], reader))

    def _expire(self, machine: int, index: int, time: int) -> int:
        return self._run_guarded(lambda: self._machines[machine].expire(index, time))

    def _set_version(self, machine: int, active: int) -> int:
        return self._run_guarded(lambda: cast(Versioned, self._machines[machine]).set_version(active))

    def _migrate(self, machine: int, to: int, entry: int) -> int:
        return self._run_guarded(lambda: cast(Versioned, self._machines[machine]).migrate(to, _entries_at(entry, 1)[0]))

    def _set_schema(self, machine: int, items: Any, count: int, flags: int) -> int:
        legacy = bool(flags & _abi.SCHEMA_LEGACY)
        return self._run_guarded(lambda: cast(Typed, self._machines[machine]).set_schema(_abi.decode_schema(items, count), legacy))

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


def _entries_at(address: int, count: int) -> list[Entry]:
    array = _abi.ENTRY.iter_unpack(_abi.string_at(address, count * _abi.ENTRY.size))
    return [Entry(index, term, time, _abi.string_at(pointer, length) if length else b"") for index, term, time, pointer, length, _ in array]


def _as_generator(source: Examples, what: str) -> Generate:
    generate_bytes: Generate = source if callable(source) else _pick_from_examples(source, what)
    return lambda rng: as_bytes(generate_bytes(rng), what)


def _pick_from_examples(examples: Sequence[bytes], what: str) -> Callable[[random.Random], bytes]:
    if isinstance(examples, (bytes, bytearray, memoryview, str)) or len(examples) == 0:
        raise TypeError(f"examples of {what} must be a non-empty list of bytes, or a function that takes a random.Random")
    return lambda rng: rng.choice(examples)


def run_checks(
    function: str,
    factory: Callable[[], StateMachine],
    command: Optional[Examples],
    query: Optional[Examples],
    settings: dict[str, int],
    server_threads: bool,
    previous: Optional[Callable[[], StateMachine]],
) -> Report:
    """Calls the library's check function. Raises an exception unless the state machine has passed."""
    forbid_on_machine_thread("checking a state machine")
    _lifecycle.forbid_after_fork()
    for name, value in settings.items():
        # The library replaces 0 with a default. Accepting 0 would repeat seed 1, or run clusters that the caller did
        # not request.
        if name != "flags":
            _abi.checked_int(value, name, 1, 2**64 - 1 if name in ("seed", "clusters_from") else COUNT_MAX)
    check = _CheckRun(factory, command, query)
    if previous is not None:
        check.add_program("previous", previous)
    lib, thread = _abi.library(), threading.get_ident()
    machine_threads.add(thread)
    try:
        with check.interruptible():
            status, pointer = _abi_testing.run_check(getattr(lib, function), check.vtables, check.factories, settings)
    finally:
        machine_threads.discard(thread)
    if check.abort_error is not None:
        _abi.take_text(pointer)
        raise check.abort_error
    if check.interrupted:
        _abi.take_text(pointer)
        raise KeyboardInterrupt
    failed = None if status == Status.OK else _abi.last_failure(status, lib)
    if failed is not None and status != Status.ERR_CHECK_FAILED:
        raise failed
    report = decode_report(json.loads(_abi.take_text(pointer)))
    if failed is None and server_threads:
        commands = _as_generator(command or (lambda rng: rng.randbytes(8)), "a command")
        queries = _as_generator(query or commands, "a query")
        machine_threads.add(thread)
        try:
            return check_threads(factory, commands, queries, settings["seed"], report)
        finally:
            machine_threads.discard(thread)
    if failed is None:
        return report
    raise CheckFailed(translate_option_names(str(failed)), report) from _find_cause(check, report)


def _find_cause(check: _CheckRun, report: Report) -> Optional[BaseException]:
    """Returns the exception that caused a finding in the report, or None."""
    for finding in report.findings:
        for text, error in reversed(check.raised):
            if text in finding.text:
                return error
    return None
