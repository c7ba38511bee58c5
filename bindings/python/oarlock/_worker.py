"""The threads that run a state machine. They fetch work from the library, execute it and report the result."""

from __future__ import annotations

import io
import logging
import os
import struct
import sys
import threading
import traceback
from array import array
from collections.abc import Callable
from itertools import repeat
from typing import Any, BinaryIO, Optional, cast

from . import _abi
from ._errors import Error, QueryError
from ._machine import Durable, Entry, StateMachine
from ._status import Status
from ._blocking import machine_threads

log = logging.getLogger("oarlock.machine")

SNAPSHOTS = _abi.WORK_SNAPSHOT_WRITE | _abi.WORK_SNAPSHOT_RELEASE
THE_REST = _abi.WORK_ALL & ~SNAPSHOTS

PIECE_BYTES = 256 << 10  # of a snapshot, to the library at once


class SnapshotWriter(io.RawIOBase):
    """Writes a snapshot to the library, buffering small writes."""

    def __init__(self, writer: int) -> None:
        self._writer: Optional[int] = writer
        self._gathered = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        if self._writer is None:
            raise ValueError("the snapshot writer cannot be used after write_snapshot has returned")
        piece = memoryview(data).cast("B")
        if len(self._gathered) + len(piece) < PIECE_BYTES:
            self._gathered += piece
        else:
            self.flush()
            for at in range(0, len(piece), PIECE_BYTES):
                self._put(bytes(piece[at : at + PIECE_BYTES]))
        return len(piece)

    def flush(self) -> None:
        gathered, self._gathered = bytes(self._gathered), bytearray()
        if gathered and self._writer is not None:
            self._put(gathered)

    def _put(self, piece: bytes) -> None:
        _abi.check(_abi.library().writer_write(self._writer, piece, len(piece)))

    def end(self) -> None:
        """Detaches the C writer, which is no longer valid."""
        self._writer = None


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
        with memoryview(buffer) as view, view.cast("B") as room:
            return _abi.read_into(self._reader, room) if len(room) else 0

    def readall(self) -> bytes:
        whole, piece = bytearray(), bytearray(4096)
        while got := self.readinto(piece):
            whole += memoryview(piece)[:got]
            if got == len(piece) < PIECE_BYTES:
                piece = bytearray(PIECE_BYTES)
        return bytes(whole)

    def stop(self) -> None:
        """Makes all further reads return end of file."""
        self._stopped = True

    def end(self) -> None:
        """Detaches the C reader, which is no longer valid."""
        self._reader = None


class _Stream(io.BufferedReader):
    """The stream passed to ``restore``. It must stay open so that it can be checked for unread data afterwards.
    ``close`` therefore does nothing: a wrapper such as TextIOWrapper calls it when garbage-collected."""

    def close(self) -> None:
        pass


def restore_from(machine: StateMachine, reader: int) -> None:
    """Restores a state machine from a snapshot, and fails if the state machine leaves unread data in Python's read
    buffer. The C library checks that the rest of the snapshot was read."""
    raw = SnapshotReader(reader)
    stream = _Stream(raw, PIECE_BYTES)
    try:
        machine.restore(cast(BinaryIO, stream))
        raw.stop()
        if stream.read():
            raise ValueError("restore has left part of the snapshot unread: it must read to the end or raise an exception")
    finally:
        raw.end()


def as_result(result: object, whose: str) -> bytes:
    """Converts a state machine's result to bytes. Accepts only None and bytes-like objects, because clients written in
    other languages must be able to read the result."""
    if result is None:
        return b""
    if isinstance(result, (bytes, bytearray, memoryview)):
        return bytes(result)
    raise TypeError(f"{whose} returned {type(result).__name__}, but must return bytes or None")


def due_of(machine: StateMachine) -> Optional[int]:
    """Calls ``next_due`` and validates the result."""
    due = machine.next_due()
    if due is None:
        return None
    if isinstance(due, int):
        return _abi.whole(due, "the result of next_due", -(2**63), 2**63 - 1)
    raise TypeError(f"next_due returned {type(due).__name__}, but must return an int (cluster time in nanoseconds) or None")


def hash_of(machine: StateMachine) -> int:
    """Calls ``state_hash`` and returns the low 64 bits of the result."""
    found = machine.state_hash()
    if not isinstance(found, int):
        raise TypeError(f"state_hash returned {type(found).__name__}, but must return an int")
    return found & (2**64 - 1)


def entries_of(work: _abi.Work) -> list[Entry]:
    """Decodes a batch, which consists of the entry headers followed by their commands, in order and without padding.
    Each header field is read for all entries at once, which avoids a Python loop and halves the decoding time."""
    read = io.BytesIO(_abi.string_at(work.data, work.data_len)).read
    words, step = array("q", read(work.entry_count * _abi.ENTRY.size)), _abi.ENTRY.size // 8
    indexes, terms, times, lengths = words[0::step], words[1::step], words[2::step], words[4::step]
    new: Any = tuple.__new__  # what Entry(...) comes to, without its keyword arguments: a third of the time
    return list(map(new, repeat(Entry), zip(indexes, terms, times, map(read, lengths))))


LENGTHS = struct.Struct("=II")  # of a record's key and value


def records_of(work: _abi.Work) -> list[tuple[bytes, Optional[bytes]]]:
    """Decodes the records of a commit. A NULL value becomes None, which deletes the key."""
    if not work.record_count:
        return []
    head = _abi.string_at(work.records, work.record_count * _abi.RECORD.size)
    return [
        (_abi.string_at(key, key_len), _abi.string_at(value, value_len) if value else None)
        for key, key_len, value, value_len, _ in _abi.RECORD.iter_unpack(head)
    ]


class Worker(threading.Thread):
    """Fetches and executes the given kinds of work until the server is closed.

    This must be a daemon thread. Otherwise Python would wait for it at exit and never reach the exit handler that
    closes servers. Closing the server joins the thread.
    """

    def __init__(self, server: int, machine: StateMachine, captures: dict[int, Any], kinds: int, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self._server, self._machine, self._captures, self._kinds = server, machine, captures, kinds
        self._do: dict[int, Callable[[_abi.Work], bytes]] = {
            _abi.WORK_APPLY: self._apply,
            _abi.WORK_QUERY: self._query,
            _abi.WORK_SNAPSHOT_PREPARE: self._prepare,
            _abi.WORK_SNAPSHOT_WRITE: self._write,
            _abi.WORK_SNAPSHOT_RELEASE: self._release,
            _abi.WORK_RESTORE: self._restore,
            _abi.WORK_STATE_HASH: self._state_hash,
            _abi.WORK_NEXT_DUE: self._next_due,
            _abi.WORK_EXPIRE: self._expire,
            _abi.WORK_LOAD: self._load,
            _abi.WORK_COMMIT: self._commit,
        }

    def run(self) -> None:
        machine_threads.add(threading.get_ident())
        try:
            self._work()
        except BaseException:
            log.critical("a state machine thread failed; its server can no longer run the state machine", exc_info=True)
            _abi.library().work_abandon(self._server)
        finally:
            machine_threads.discard(threading.get_ident())

    def _work(self) -> None:
        lib, work = _abi.library(), _abi.Work()
        work_next, work_done, place, server, kinds = lib.work_next, lib.work_done, _abi.byref(work), self._server, self._kinds
        while True:
            status = work_next(server, kinds, _abi.FOREVER, place)
            if status == Status.ERR_TIMEOUT:
                continue
            if status != Status.OK or work.kind == _abi.WORK_CLOSED:
                return
            status, data = self._execute(work)
            if work_done(server, work.id, status, data, len(data)) == Status.ERR_ARGUMENT:
                text = lib.last_error()  # only a fault of this package comes here, and the work is still owed
                work_done(server, work.id, Status.ERR_STATE_MACHINE, text, len(text))

    def _execute(self, work: _abi.Work) -> tuple[int, bytes]:
        """Executes one work item. Every exception counts as a state machine failure, including SystemExit and
        KeyboardInterrupt: treating those as a request to exit would skip the entry on this server only."""
        try:
            return Status.OK, self._do[work.kind](work)
        except QueryError as error:
            text = str(error) if work.kind == _abi.WORK_QUERY else whole_traceback(error)
            return Status.ERR_STATE_MACHINE, text.encode(errors="replace")
        except BaseException as error:
            text = last_line(error) if work.kind == _abi.WORK_QUERY else whole_traceback(error)
            status = error.code if isinstance(error, Error) and work.kind == _abi.WORK_SNAPSHOT_WRITE else Status.ERR_STATE_MACHINE
            return status, text.encode(errors="replace")

    def _apply(self, work: _abi.Work) -> bytes:
        entries = entries_of(work)
        count = len(entries)
        results = self._machine.apply_batch(entries)
        if len(results) != count:
            raise ValueError(f"apply_batch returned {len(results)} results for {count} entries")
        checked = [r if type(r) is bytes else as_result(r, "apply") for r in results]
        return array("I", map(len, checked)).tobytes() + b"".join(checked)

    def _query(self, work: _abi.Work) -> bytes:
        request = _abi.string_at(work.data, work.data_len) if work.data_len else b""
        return as_result(self._machine.query(request), "query")

    def _prepare(self, work: _abi.Work) -> bytes:
        self._captures[work.id] = self._machine.prepare_snapshot()
        return b""

    def _write(self, work: _abi.Work) -> bytes:
        writer = SnapshotWriter(work.writer)
        try:
            self._machine.write_snapshot(self._captures[work.snapshot], cast(BinaryIO, writer))
            writer.flush()
        finally:
            writer.end()
        return b""

    def _release(self, work: _abi.Work) -> bytes:
        self._captures.pop(work.snapshot, None)
        return b""

    def _restore(self, work: _abi.Work) -> bytes:
        restore_from(self._machine, work.reader)
        return b""

    def _state_hash(self, work: _abi.Work) -> bytes:
        return hash_of(self._machine).to_bytes(8, sys.byteorder)

    def _next_due(self, work: _abi.Work) -> bytes:
        due = due_of(self._machine)
        return b"" if due is None else due.to_bytes(8, sys.byteorder, signed=True)

    def _expire(self, work: _abi.Work) -> bytes:
        self._machine.expire(work.index, work.time)
        return b""

    def _load(self, _: _abi.Work) -> bytes:
        index, records = cast(Durable, self._machine).load()
        frame = [_abi.whole(index, "the index that load returned").to_bytes(8, sys.byteorder)]
        for key, value in records:
            frame += [LENGTHS.pack(len(key), len(value)), key, value]
        return b"".join(frame)

    def _commit(self, work: _abi.Work) -> bytes:
        cast(Durable, self._machine).commit(work.index, records_of(work), bool(work.flags & _abi.COMMIT_ALL))
        return b""


HERE = os.path.dirname(os.path.abspath(__file__))


def whole_traceback(error: BaseException) -> str:
    """Returns the traceback starting at the state machine's method, omitting this package's frames."""
    at = error.__traceback__
    while at is not None and at.tb_next is not None and os.path.dirname(at.tb_frame.f_code.co_filename) == HERE:
        at = at.tb_next
    return "".join(traceback.format_exception(type(error), error, at)).rstrip()


def last_line(error: BaseException) -> str:
    """Formats the exception and its source location on one line."""
    what = traceback.format_exception_only(type(error), error)[-1].strip()
    frames = list(traceback.walk_tb(error.__traceback__))  # extract_tb would look at the source files
    if not frames:
        return what
    frame, line = frames[-1]
    return f"{what} ({os.path.basename(frame.f_code.co_filename)}, line {line}, in {frame.f_code.co_name})"
