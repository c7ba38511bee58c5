"""State machine checks. The library runs all callbacks on the calling thread."""

from __future__ import annotations

import json
import random
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Optional, Union

from .. import _lifecycle
from .._blocking import as_bytes, forbid_on_machine_thread, machine_threads
from .._callbacks import Callbacks
from .._ffi import _abi, _header
from .._levels import LEVEL_MAX
from .._machine import StateMachine, declaration, make_machine, pull_flags
from .._report import CheckFailed, Report, decode_report, translate_option_names
from .._running import hosting, running
from .._status import Status
from ._check_threads import Generate, check_threads

Examples = Union[Callable[[random.Random], bytes], Sequence[bytes]]
Reopen = Callable[[Any], StateMachine]

COUNT_MAX = 1000000  # The limit applies to both commands and clusters.


class _CheckRun(Callbacks):
    """One check run, with the factories of its state machines, commands and queries."""

    def __init__(
        self, factory: Callable[[], StateMachine], command: Optional[Examples], query: Optional[Examples], reopen: Optional[Reopen]
    ) -> None:
        super().__init__()
        self._reopen = reopen
        self.vtables: dict[str, _header.StateMachine] = {}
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
        if flags & _header.PULL_NO_SNAPSHOTS:
            raise TypeError(f"{type(unused[0]).__name__} takes no snapshots, but the check needs them to compare states: implement snapshot and restore")

        def new_machine(machine: Any) -> None:
            fresh = unused.pop() if unused else make_machine(factory)
            if declaration(fresh) != declared:
                raise TypeError(f"this {type(fresh).__name__} and an earlier state machine from the same factory have different versions or schemas")
            if pull_flags(fresh) != flags:
                raise TypeError(f"this {type(fresh).__name__} and an earlier state machine from the same factory have different optional methods")
            machine[0] = self.add(fresh)

        if self._reopen is None:
            self.vtables[field] = self.vtable(flags & ~_header.PULL_DURABLE, declared)
        elif flags & _header.PULL_DURABLE:
            self.vtables[field] = self.vtable(flags, declared)
            self.factories["reopen" if field == "machine" else "previous_reopen"] = partial(self._reopen_after_crash, self._reopen)
        else:
            raise TypeError(f"reopen needs a Durable state machine, but {type(unused[0]).__name__} is not one")
        self.factories[f"{field}_new"] = lambda _, __, machine: self._run_guarded(lambda: new_machine(machine), test_code=True)

    def _reopen_after_crash(self, reopen: Reopen, _: Any, number: int, machine: Any) -> int:
        crashed = self._machines.pop(number)

        def run() -> None:
            machine[0] = self.add(make_machine(lambda: reopen(crashed)))

        return self._run_guarded(run, test_code=True)

    def _generator_callback(self, source: Examples, what: str) -> Callable[[Any, int, int], int]:
        generate_bytes = _as_generator(source, what)

        def generate(_: Any, number: int, buf: int) -> int:
            def run() -> None:
                data = generate_bytes(random.Random(number))
                _abi.check(self.lib.buf_append(buf, data, len(data)))

            return self._run_guarded(run, test_code=True)

        return generate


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
    reopen: Optional[Reopen] = None,
) -> Report:
    """Calls the library's check function. Raises an exception unless the state machine has passed."""
    forbid_on_machine_thread("checking a state machine")
    _lifecycle.forbid_after_fork()
    for name, value in settings.items():
        # The library replaces 0 with a default. Accepting 0 would repeat seed 1, or run clusters that the caller did
        # not request.
        if name != "flags":
            _abi.checked_int(value, name, 1, 2**64 - 1 if name in ("seed", "clusters_from") else COUNT_MAX)
    check = _CheckRun(factory, command, query, reopen)
    if previous is not None:
        check.add_program("previous", previous)
    lib, thread = _abi.library(), threading.get_ident()
    machine_threads.add(thread)
    running.pins_hash = True
    try:
        with hosting(LEVEL_MAX), check.interruptible():
            status, pointer = _abi.run_check(getattr(lib, function), check.vtables, check.factories, settings)
    finally:
        running.pins_hash = False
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
            with hosting(LEVEL_MAX):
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
