"""The threads that run a state machine. They fetch work from the library, execute it and report the result."""

from __future__ import annotations

import contextvars
import decimal
import functools
import io
import json
import logging
import os
import struct
import sys
import threading
import time
import traceback
from array import array
from collections.abc import Callable
from itertools import repeat
from typing import Any, BinaryIO, Optional, cast

from ._blocking import machine_threads, require_system_threads
from ._errors import Error, QueryError, RejectedError
from ._failures import Explained, text_of
from ._ffi import _abi, _header
from ._ffi._abi_queue import length_array
from ._hosts import Host, hosts
from ._kinds import Machines
from ._machine import (
    Admitter,
    CommandError,
    Durable,
    DurableSyncer,
    Entry,
    EntryFields,
    Layer,
    StateMachine,
    Typed,
    Versioned,
    announce_schema,
    applies_singly,
    refusal_flags,
)
from ._msgpack import pack, unpack
from ._running import running
from ._status import Status
from ._tables._history import Budget
from ._topics import NotYet, collecting

log = logging.getLogger("oarlock.machine")

SNAPSHOT_WORK = _header.WORK_SNAPSHOT_WRITE | _header.WORK_SNAPSHOT_RELEASE
MAIN_WORK = _header.WORK_ALL & ~SNAPSHOT_WORK
# A failure of this work does not stop a replica, and is reported without a traceback.
ONE_LINE_WORK = _header.WORK_CREATE | _header.WORK_DESTROY | _header.WORK_DROP
# Other work also has level 0 before a group's level is known, as in each new group.
LEVEL_ZERO_WORK = _header.WORK_APPLY | _header.WORK_EXPIRE | _header.WORK_RESTORE

# A slow state machine returns its results after this time, so that callers get them and it does not count as hung.
PARTIAL_SECONDS = 0.02
CHUNK_BYTES = 256 << 10  # Snapshot data is passed to and from the library in chunks of this size.

_OK, _ERR_ARGUMENT = Status.OK, Status.ERR_ARGUMENT  # Up to Python 3.11, looking a member up costs as much as a call.
_NOT_EXECUTED = _header.NOT_EXECUTED.to_bytes(4, sys.byteorder)


class SnapshotWriter(io.RawIOBase):
    """Writes a snapshot to the library, buffering small writes."""

    def __init__(self, writer: int) -> None:
        self._writer: Optional[int] = writer
        self._buffer = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self._writer is None:
            raise ValueError("the snapshot writer cannot be used after write_snapshot has returned")
        chunk = memoryview(data).cast("B")
        if len(self._buffer) + len(chunk) < CHUNK_BYTES:
            self._buffer += chunk
        else:
            self.flush()
            for at in range(0, len(chunk), CHUNK_BYTES):
                self._write_chunk(bytes(chunk[at : at + CHUNK_BYTES]))
        return len(chunk)

    def flush(self) -> None:
        buffered, self._buffer = bytes(self._buffer), bytearray()
        if buffered and self._writer is not None:
            self._write_chunk(buffered)

    def _write_chunk(self, chunk: bytes) -> None:
        _abi.check(_abi.library().writer_write(self._writer, chunk, len(chunk)))

    def detach(self) -> None:
        """Detaches the C writer, which is no longer valid."""
        self._writer = None


def write_snapshot_to(machine: StateMachine, prepared: Any, writer: int) -> None:
    """Has a state machine write a prepared snapshot to the library."""
    stream = SnapshotWriter(writer)
    try:
        machine.write_snapshot(prepared, cast(BinaryIO, stream))
        stream.flush()
    finally:
        stream.detach()


class SnapshotReader(io.RawIOBase):
    """Reads a snapshot from the library."""

    def __init__(self, reader: int) -> None:
        self._reader: Optional[int] = reader
        self._stopped = False

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if self._reader is None:
            raise ValueError("the snapshot reader cannot be used after restore has returned")
        if self._stopped:
            return 0
        with memoryview(buffer) as view, view.cast("B") as target:
            return _abi.read_into(self._reader, target) if len(target) else 0

    def readall(self) -> bytes:
        data, chunk = bytearray(), bytearray(4096)
        while count := self.readinto(chunk):
            data += memoryview(chunk)[:count]
            if count == len(chunk) < CHUNK_BYTES:
                chunk = bytearray(CHUNK_BYTES)
        return bytes(data)

    def stop(self) -> None:
        """Makes all further reads return end of file."""
        self._stopped = True

    def detach(self) -> None:
        """Detaches the C reader, which is no longer valid."""
        self._reader = None


class _RestoreStream(io.BufferedReader):
    """The stream passed to ``restore``. It must stay open so that it can be checked for unread data afterwards.
    ``close`` therefore does nothing: a wrapper such as TextIOWrapper calls it when garbage-collected."""

    def close(self) -> None:
        pass


def restore_from(machine: StateMachine, reader: int) -> None:
    """Restores a state machine from a snapshot, and fails if the state machine leaves unread data in Python's read
    buffer. The C library checks that the rest of the snapshot was read."""
    raw = SnapshotReader(reader)
    stream = _RestoreStream(raw, CHUNK_BYTES)
    try:
        machine.restore(cast(BinaryIO, stream))
        raw.stop()
        if stream.read():
            raise ValueError("restore has left part of the snapshot unread: it must read to the end or raise an exception")
    finally:
        raw.detach()


def as_result(result: object, method: str) -> bytes:
    """Converts a state machine's result to bytes. Accepts only None and bytes-like objects, because clients written in
    other languages must be able to read the result."""
    if result is None:
        return b""
    if isinstance(result, (bytes, bytearray, memoryview)):
        return bytes(result)
    raise TypeError(f"{method} returned {type(result).__name__}, but must return bytes or None")


def call_next_due(machine: StateMachine) -> Optional[int]:
    """Calls ``next_due`` and validates the result."""
    due = machine.next_due()
    if due is None:
        return None
    if isinstance(due, int):
        return _abi.checked_int(due, "the result of next_due", -(2**63), 2**63 - 1)
    raise TypeError(f"next_due returned {type(due).__name__}, but must return an int (cluster time in nanoseconds) or None")


def call_state_hash(machine: StateMachine) -> int:
    """Calls ``state_hash`` and returns the low 64 bits of the result."""
    found = machine.state_hash()
    if not isinstance(found, int):
        raise TypeError(f"state_hash returned {type(found).__name__}, but must return an int")
    return found & (2**64 - 1)


def call_inspection(machine: StateMachine) -> bytes:
    """Returns the report of a Layer as JSON."""
    return json.dumps(cast(Layer, machine)._inspection()).encode()


def rejection_reason(error: BaseException) -> bytes:
    """Returns the text that the caller receives for an exception from ``admit``. It is never empty."""
    text = text_of(error) if isinstance(error, RejectedError) else format_error_line(error)
    return text.encode(errors="replace")


def query_failure(error: BaseException) -> bytes:
    """Returns the text that the caller receives for an exception from ``query``."""
    text = text_of(error) if isinstance(error, QueryError) else format_error_line(error)
    return text.encode(errors="replace")


def report_changed(marked: set[bytes]) -> None:
    """Passes the topics that a batch has marked to the library, and empties the set."""
    topics = list(marked)
    marked.clear()
    _abi.check(_abi.library().changed_batch(b"".join(topics), length_array(topics), len(topics)))


def report_not_yet(answer: NotYet) -> None:
    """Passes the topics that a query waits for to the library."""
    for topic in answer.topics:
        _abi.check(_abi.library().wait_for(topic, len(topic)))


def encode_results(results: list[bytes], not_executed: int = 0) -> bytes:
    """Encodes the output of a batch: the lengths of the results, followed by the results."""
    return b"".join([array("I", [*map(len, results)]), _NOT_EXECUTED * not_executed, *results])


def apply_partially(machine: StateMachine, entries: list[EntryFields]) -> list[bytes]:
    """Executes entries until the batch must end, and returns their results."""
    apply, now = machine.apply, time.monotonic
    end = now() + PARTIAL_SECONDS
    results = machine._apply_usual(entries, end) if isinstance(machine, Layer) else []
    if len(results) == len(entries):
        return results
    size = sum(map(len, results))
    for entry in as_entries(entries[len(results) :]):
        if results and (size >= _header.PARTIAL_RESULT_BYTES or now() >= end):
            break
        try:
            result = apply(entry)
        except CommandError as refusal:
            result = refusal.payload
        if type(result) is not bytes:
            result = as_result(result, "apply")
        results.append(result)
        size += len(result)
    return results


OUTCOME_HEAD = struct.Struct("=iI")  # The outcome of a query in a batch begins with its status and its length.


def answer_queries(machine: StateMachine, queries: list[EntryFields], seconds: float, hand_over: Callable[[int, bytes, int], int]) -> bytes:
    """Runs queries until the batch must end, and returns the outcome of the last one. Each earlier one goes to
    ``hand_over`` at once, because the next query may be slow."""
    ok, now = _OK, time.monotonic
    size, end, left = 0, now() + seconds, len(queries)
    for _, _, _, request in queries:
        try:
            answer = machine.query(request)
            status, data = ok, answer if type(answer) is bytes else as_result(answer, "query")
        except NotYet:
            status, data = Status.ERR_NOT_YET, b""
        except BaseException as error:
            status, data = Status.ERR_STATE_MACHINE, query_failure(error)
        size += len(data)
        left -= 1
        # If the library refuses the outcome, it is the last one, and oar_work_done decides about it.
        if not left or size >= _header.PARTIAL_RESULT_BYTES or now() >= end or hand_over(status, data, len(data)) != ok:
            break
    return OUTCOME_HEAD.pack(status, len(data)) + data


def decode_entries(work: _header.Work) -> list[EntryFields]:
    """Decodes a batch, which consists of the entry headers followed by their commands, in order and without padding.
    Each header field is read for all entries at once, which avoids a Python loop and halves the decoding time."""
    data, count = _abi.bytes_at(work.data, work.data_len), work.entry_count
    if count == 1:  # One caller waits for each such batch, and the setup below would take most of its time.
        index, term, entry_time, _, _, _ = _abi.ENTRY.unpack_from(data)
        return [(index, term, entry_time, data[_abi.ENTRY.size :])]
    read = io.BytesIO(data).read
    words, step = array("q", read(count * _abi.ENTRY.size)), _abi.ENTRY.size // 8
    indexes, terms, times, lengths = words[0::step], words[1::step], words[2::step], words[4::step]
    return list(zip(indexes, terms, times, map(read, lengths)))


def as_entries(entries: list[EntryFields]) -> list[Entry]:
    """Converts decoded entries for the application."""
    # Calling tuple.__new__ directly skips the keyword handling of Entry(...), and takes a third of the time.
    new: Any = tuple.__new__
    return list(map(new, repeat(Entry), entries))


RECORD_LENGTHS = struct.Struct("=II")  # A record begins with the lengths of its key and its value.


def decode_records(records: int, count: int) -> list[tuple[bytes, Optional[bytes]]]:
    """Decodes the records of a commit. A NULL value becomes None, which deletes the key."""
    if not count:
        return []
    head = _abi.string_at(records, count * _abi.RECORD.size)
    return [
        (_abi.string_at(key, key_len), _abi.string_at(value, value_len) if value else None)
        for key, key_len, value, value_len, _ in _abi.RECORD.iter_unpack(head)
    ]


def warn_of_dropped_decimal_context(inherited: contextvars.Context) -> None:
    """Logs a warning if the current decimal context calculates differently from that in ``inherited``."""
    settings = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps")
    for variable, value in inherited.items():
        if variable.name in ("current_context", "decimal_context") and isinstance(value, decimal.Context):  # In C and in Python.
            if different := [name for name in settings if getattr(value, name) != getattr(decimal.getcontext(), name)]:
                log.warning(
                    "the state machine ignores the decimal context of the thread that started it, which has another value of %s: "
                    "use decimal.localcontext in the methods that need it",
                    ", ".join(different),
                )


class Worker(threading.Thread):
    """Fetches and executes the given kinds of work, for all groups of a server, until the server is closed.

    This must be a daemon thread. Otherwise Python would wait for it at exit and never reach the exit handler that
    closes servers. Closing the server joins the thread.
    """

    def __init__(self, server: int, machines: Machines, captures: dict[int, Any], kinds: int, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self._server, self._machines, self._captures, self._kinds = server, machines.by_group, captures, kinds
        self._host, self._budget = Host(), Budget()
        self._handlers: dict[int, Callable[[_header.Work], bytes]] = {
            _header.WORK_APPLY: self._apply,
            _header.WORK_QUERY: self._query,
            _header.WORK_SNAPSHOT_PREPARE: self._prepare_snapshot,
            _header.WORK_SNAPSHOT_WRITE: self._write_snapshot,
            _header.WORK_SNAPSHOT_RELEASE: self._release_snapshot,
            _header.WORK_RESTORE: self._restore,
            _header.WORK_STATE_HASH: self._state_hash,
            _header.WORK_NEXT_DUE: self._next_due,
            _header.WORK_EXPIRE: self._expire,
            _header.WORK_LOAD: self._load,
            _header.WORK_COMMIT: self._commit,
            _header.WORK_SET_VERSION: self._set_version,
            _header.WORK_MIGRATE: self._migrate,
            _header.WORK_SET_SCHEMA: self._set_schema,
            _header.WORK_CHANGE_SCHEMA: self._change_schema,
            _header.WORK_ADMIT: self._admit,
            _header.WORK_SYNC: self._sync,
            _header.WORK_INSPECT: lambda work: call_inspection(self._machines[work.group]),
            _header.WORK_USAGE: lambda work: pack(cast(Layer, self._machines[work.group])._usage_report()),
            _header.WORK_ROWS: self._rows,
            _header.WORK_CREATE: machines.create,
            _header.WORK_DESTROY: machines.destroy,
            _header.WORK_DROP: machines.drop,
        }

    def start(self) -> None:
        require_system_threads("a server")
        super().start()

    def run(self) -> None:
        # From Python 3.14 a thread can inherit context variables. A state machine must not depend on its starter's.
        contextvars.Context().run(self._run, contextvars.copy_context())

    def _run(self, inherited: contextvars.Context) -> None:
        machine_threads.add(threading.get_ident())
        try:
            if self._kinds == MAIN_WORK:
                hosts.add(self._host)
                warn_of_dropped_decimal_context(inherited)
            with collecting() as marked:
                self._work_loop(marked)
        except BaseException:
            log.critical("a state machine thread failed; its server can no longer run the state machine", exc_info=True)
            _abi.library().work_abandon(self._server)
        finally:
            hosts.discard(self._host)
            machine_threads.discard(threading.get_ident())

    def _work_loop(self, marked: set[bytes]) -> None:
        lib, work = _abi.library(), _header.Work()
        work_next, work_done, pointer, server, kinds = lib.work_next, lib.work_done, _abi.byref(work), self._server, self._kinds
        local, host = running.__dict__, self._host
        while True:
            status = work_next(server, kinds, _header.FOREVER, pointer)
            if status != _OK and status == Status.ERR_TIMEOUT:
                continue
            if status != _OK or work.kind == _header.WORK_CLOSED:
                return
            local["host_level"] = level = work.level
            if level or work.kind & LEVEL_ZERO_WORK:
                host.call = work.group, level
            status, data = self._execute(work, marked)
            host.call, host.entries = None, ()
            if work_done(server, work.id, status, data, len(data)) == _ERR_ARGUMENT:
                # The library rejected the response, which is a bug in this package. The work item is still open, so
                # report it as failed.
                text = lib.last_error()
                work_done(server, work.id, Status.ERR_STATE_MACHINE, text, len(text))

    def _execute(self, work: _header.Work, marked: set[bytes]) -> tuple[int, bytes]:
        """Executes one work item. Every exception counts as a state machine failure, including SystemExit and
        KeyboardInterrupt: treating those as a request to exit would skip the entry on this server only."""
        try:
            try:
                data = self._handlers[work.kind](work)
            except NotYet as answer:
                if work.kind != _header.WORK_QUERY:
                    raise
                report_not_yet(answer)
                return Status.ERR_NOT_YET, b""
            if marked:
                report_changed(marked)
            return _OK, data
        except BaseException as error:
            if work.kind == _header.WORK_QUERY:
                return Status.ERR_STATE_MACHINE, query_failure(error)
            text = format_error_line(error) if work.kind & ONE_LINE_WORK and not isinstance(error, QueryError) else format_traceback(error)
            if work.kind == _header.WORK_DESTROY:  # Log the error, because a closing server does not wait for this item.
                log.error("cannot close the state machine of group %d: %s", work.group, format_traceback(error))
            status = error.code if isinstance(error, Error) and work.kind == _header.WORK_SNAPSHOT_WRITE else Status.ERR_STATE_MACHINE
            return status, text.encode(errors="replace")

    def _machine_at(self, work: _header.Work) -> StateMachine:
        """Returns the state machine of an item that may read or write the history of a table."""
        machine = self._machines[work.group]
        if isinstance(machine, Layer) and machine._has_tables and (bytes_max := work.history_bytes_max):
            self._budget.bytes_max = bytes_max
            machine._follow_progress(work.applied, work.replaced, self._budget)
        return machine

    def _apply(self, work: _header.Work) -> bytes:
        machine, entries = self._machine_at(work), decode_entries(work)
        self._host.entries = entries
        if work.result_bytes_max and isinstance(machine, Layer):
            machine._limit_results(work.result_bytes_max)
        if work.flags & _header.APPLY_PARTIAL:
            if applies_singly(machine):
                executed = apply_partially(machine, entries)
                return encode_results(executed, len(entries) - len(executed))
            # Execute only one entry. This machine cannot stop within a batch, but a test cluster uses the flags of its
            # first machine for all.
            del entries[1:]
        count = len(entries)
        results = machine.apply_batch(as_entries(entries))
        if len(results) != count:
            raise ValueError(f"apply_batch returned {len(results)} results for {count} entries")
        return encode_results([r if type(r) is bytes else as_result(r, "apply") for r in results], work.entry_count - count)

    def _query(self, work: _header.Work) -> bytes:
        if work.entry_count:
            hand_over = functools.partial(_abi.library().work_answer, self._server, work.id)
            return answer_queries(self._machine_at(work), decode_entries(work), work.time / 1e9, hand_over)
        request = _abi.bytes_at(work.data, work.data_len) if work.data_len else b""
        return as_result(self._machine_at(work).query(request), "query")

    def _rows(self, work: _header.Work) -> bytes:
        return pack(cast(Layer, self._machine_at(work))._stored_rows(unpack(_abi.string_at(work.data, work.data_len))))

    def _prepare_snapshot(self, work: _header.Work) -> bytes:
        self._captures[work.id] = self._machines[work.group].prepare_snapshot()
        return b""

    def _write_snapshot(self, work: _header.Work) -> bytes:
        write_snapshot_to(self._machines[work.group], self._captures[work.snapshot], work.writer)
        return b""

    def _release_snapshot(self, work: _header.Work) -> bytes:
        self._captures.pop(work.snapshot, None)
        return b""

    def _restore(self, work: _header.Work) -> bytes:
        restore_from(self._machines[work.group], work.reader)
        return b""

    def _state_hash(self, work: _header.Work) -> bytes:
        return call_state_hash(self._machines[work.group]).to_bytes(8, sys.byteorder)

    def _next_due(self, work: _header.Work) -> bytes:
        due = call_next_due(self._machines[work.group])
        return b"" if due is None else due.to_bytes(8, sys.byteorder, signed=True)

    def _expire(self, work: _header.Work) -> bytes:
        self._host.entries = [(work.index, 0, work.time, b"")]
        self._machine_at(work).expire(work.index, work.time)
        return b""

    def _load(self, work: _header.Work) -> bytes:
        index, records = cast(Durable, self._machines[work.group]).load()
        frame = [_abi.checked_int(index, "the index that load returned").to_bytes(8, sys.byteorder)]
        for key, value in records:
            frame += [RECORD_LENGTHS.pack(len(key), len(value)), key, value]
        return b"".join(frame)

    def _commit(self, work: _header.Work) -> bytes:
        records = decode_records(work.records, work.record_count)
        cast(Durable, self._machines[work.group]).commit(work.index, records, bool(work.flags & _header.COMMIT_ALL))
        return b""

    def _sync(self, work: _header.Work) -> bytes:
        cast(DurableSyncer, self._machines[work.group]).sync(work.index)
        return b""

    def _set_version(self, work: _header.Work) -> bytes:
        cast(Versioned, self._machines[work.group]).set_version(work.version)
        return b""

    def _migrate(self, work: _header.Work) -> bytes:
        self._host.entries = entries = decode_entries(work)
        cast(Versioned, self._machines[work.group]).migrate(work.version, Entry(*entries[0]))
        return b""

    def _set_schema(self, work: _header.Work) -> bytes:
        items = _abi.decode_schema(work.schema, work.schema_count)
        announce_schema(cast(Typed, self._machines[work.group]), items, work.flags)
        return refusal_flags(self._machines[work.group])

    def _change_schema(self, work: _header.Work) -> bytes:
        cast(Typed, self._machines[work.group]).change_schema(_abi.decode_schema(work.schema, work.schema_count) or [])
        return b""

    def _admit(self, work: _header.Work) -> bytes:
        machine, lengths, reasons = self._machines[work.group], array("I"), []
        for _, _, _, command in decode_entries(work):
            try:
                if isinstance(machine, Layer):
                    lengths.append(_header.ADMIT_ALIKE_ARRAYS if machine._admit_alike(command) else 0)
                else:
                    cast(Admitter, machine).admit(command)
                    lengths.append(0)
            except BaseException as error:
                reasons.append(rejection_reason(error))
                lengths.append(len(reasons[-1]))
        return lengths.tobytes() + b"".join(reasons)


PACKAGE_DIR = os.path.dirname(os.path.abspath(__file__))


def format_traceback(error: BaseException) -> str:
    """Returns the traceback starting at the state machine's method, omitting this package's frames."""
    if isinstance(error, Explained):
        return str(error)
    at = error.__traceback__
    while at is not None and at.tb_next is not None and at.tb_frame.f_code.co_filename.startswith(PACKAGE_DIR + os.sep):
        at = at.tb_next
    return "".join(traceback.format_exception(type(error), error, at)).rstrip()


def format_error_line(error: BaseException) -> str:
    """Formats the exception and its source location on one line."""
    if isinstance(error, Explained):
        return str(error)
    what = traceback.format_exception_only(type(error), error)[-1].strip()
    # walk_tb avoids the reading of source files that extract_tb would do.
    frames = list(traceback.walk_tb(error.__traceback__))
    if not frames:
        return what
    frame, line = frames[-1]
    return f"{what} ({os.path.basename(frame.f_code.co_filename)}, line {line}, in {frame.f_code.co_name})"
