"""The feed: the commands that a group has executed, as an iterator."""

from __future__ import annotations

import enum
import io
import logging
import math
import os
import tempfile
from collections import deque
from time import monotonic
from typing import Any, BinaryIO, ClassVar, NamedTuple, Optional, cast

from . import _lifecycle
from ._blocking import INTERVAL_SECONDS, forbid_on_machine_thread, to_nanoseconds
from ._errors import Closed, Error, FeedGone, TimeoutError
from ._ffi import _abi, _header
from ._locks import Mutex
from ._status import Status

log = logging.getLogger("oarlock")


class FeedKind(enum.IntEnum):
    """The kind of a ``FeedItem``."""

    COMMAND = 1
    """A command that the state machine has executed."""
    ROLLBACK = 2
    """The state was replaced with that of a backup. Discard what you have derived from earlier items."""
    SNAPSHOT = 3
    """The whole state after the item's index. It replaces all earlier items, and arrives only on request."""


class FeedItem(NamedTuple):
    """One element of a feed. The first four fields are those of the ``Entry`` that the state machine received."""

    index: int  # type: ignore[assignment]  # The field deliberately hides tuple.index.
    term: int
    time: int
    command: bytes
    """Empty unless ``kind`` is COMMAND."""
    kind: FeedKind = FeedKind.COMMAND
    chain: int = 0
    """A hash of the log up to ``index``. To resume after this item, call ``feed(index + 1, chain=chain)``."""
    state: Optional[BinaryIO] = None
    """For SNAPSHOT: a complete temporary file with the bytes that the state machine's ``restore`` takes."""
    refused: bool = False
    """A ``replicated`` class or a Go model has answered the command with an error. It may still have changed the state."""
    undone: bool = False
    """The command was refused, and has changed nothing. Such an item arrives only with ``feed(..., undone=True)``."""


class _RawStateFile(io.FileIO):
    __del__ = io.FileIO.close


class _StateFile(io.BufferedRandom):
    """A temporary file that the reader need not close: neither of its layers warns when it is garbage-collected."""

    __del__ = io.BufferedRandom.close


def _new_state_file() -> _StateFile:
    fd, name = tempfile.mkstemp(prefix="oarlock-feed-")
    os.unlink(name)
    return _StateFile(_RawStateFile(fd, "r+"))


class FeedReader:
    """Owns a C feed, and the items that the program has not taken yet. Both kinds of iterator use it."""

    def __init__(self, owner: Any, function: Any, start: int, chain: int, snapshots: bool, undone: bool) -> None:
        flags = (_header.FEED_WITH_SNAPSHOTS if snapshots else 0) | (_header.FEED_WITH_UNDONE if undone else 0)
        options = _header.FeedOptions(flags=flags, chain=chain, **{"from": _abi.checked_int(start, "start")})
        self._lib = _abi.library()
        try:
            self._number = _abi.call_for_handle(function, owner._handle.number, _abi.byref(options))
        except Error as error:
            raise owner._handle.translate_error(error)
        self._owner = owner  # Keep the server or client alive, because garbage collection would close it.
        self._batch = _header.FeedBatch()
        self._lock = Mutex()  # A second reader must not free the batch while the first one copies it.
        self._snapshot: Optional[tuple[_StateFile, int]] = None  # The snapshot that is arriving, and its size so far.
        self.items: deque[FeedItem] = deque()
        self.position = self._position_after_items = start, chain
        self.closed = False
        self.outage = ""  # Why no server serves the feed.

    def fill(self, nanos: int) -> bool:
        """Waits for one batch, which may be empty, unless there are items. Reports whether there are items now."""
        _lifecycle.forbid_after_fork()
        with self._lock:
            if self.closed:
                raise Closed("this feed was closed")
            if not self.items:
                # The batch keeps its count until it is decoded, so an interrupt or a full disk loses nothing.
                status = Status.OK if self._batch.count else self._lib.feed_next(self._number, nanos, self._batch)
                if status == Status.OK:
                    self._decode_batch()
                    self._note_outage("")
                elif status == Status.ERR_TIMEOUT:
                    self._note_outage(self._lib.last_error().partition(b"next batch: ")[2].decode(errors="replace"))
                elif status != Status.ERR_INTERRUPTED:
                    error = _abi.last_failure(status, self._lib)
                    if isinstance(error, FeedGone):
                        error.first = self._batch.first
                    raise error
            return bool(self.items)

    def _note_outage(self, outage: str) -> None:
        before, self.outage = self.outage, outage
        if outage and not before:
            log.warning("%s", outage)
        elif before and not outage:
            log.info("the feed continues")

    def _decode_batch(self) -> None:
        batch, snapshot, items = self._batch, self._snapshot, deque[FeedItem]()
        read = io.BytesIO(_abi.string_at(batch.items, batch.bytes) if batch.count else b"").read
        for index, term, time, _, length, chain, kind, flags in _abi.FEED_ITEM.iter_unpack(read(batch.count * _abi.FEED_ITEM.size)):
            data = read(length)
            if kind in (_header.ITEM_COMMAND, _header.ITEM_ROLLBACK):
                refused, undone = flags & _header.COMMAND_REFUSED != 0, flags & _header.COMMAND_UNDONE != 0
                items.append(FeedItem(index, term, time, data, _KINDS[kind], chain, None, refused, undone))
                snapshot = None  # Drop any unfinished snapshot: its transfer has failed.
                continue
            if kind == _header.ITEM_SNAPSHOT_BEGIN or snapshot is None:
                snapshot = _new_state_file(), 0
            file, size = snapshot
            file.seek(size)
            snapshot = file, size + file.write(data)
            if kind == _header.ITEM_SNAPSHOT_END:
                file.seek(0)
                items.append(FeedItem(index, term, time, b"", FeedKind.SNAPSHOT, chain, cast(BinaryIO, file)))
                snapshot = None
        after = getattr(batch, "from"), batch.chain
        self.items, self._snapshot, self._position_after_items, batch.count = items, snapshot, after, 0
        if not items:
            self.position = after

    def take_one(self) -> FeedItem:
        """Removes and returns the first item."""
        item = self.items[0]
        del self.items[0]  # Unlike a call of popleft, this statement cannot be followed by a KeyboardInterrupt.
        self.position = (item.index + 1, item.chain) if self.items else self._position_after_items
        return item

    def take_all(self) -> list[FeedItem]:
        """Removes and returns all items."""
        items = list(self.items)
        self.items, self.position = deque(), self._position_after_items
        return items

    def fd(self) -> int:
        """Returns a file descriptor that is readable whenever ``fill`` would not wait."""
        return _abi.call_for_fd(self._lib.feed_fd, self._number)

    def close(self) -> None:
        """Ends the feed. The handle is freed later, when no thread or event loop can be using it."""
        self.closed = True
        _abi.check(self._lib.feed_close(self._number))

    def __del__(self) -> None:
        if hasattr(self, "_number"):
            self._lib.feed_free(self._number)


_KINDS = {_header.ITEM_COMMAND: FeedKind.COMMAND, _header.ITEM_ROLLBACK: FeedKind.ROLLBACK}


class BaseFeed:
    """What the blocking feed and the feed for asyncio have in common."""

    NOW: ClassVar[int] = 2**64 - 1
    """As the start: the feed begins after every command that was acknowledged before its first read."""

    def __init__(self, reader: FeedReader, timeout: Optional[float]) -> None:
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        self._reader, self._timeout = reader, timeout

    @property
    def position(self) -> tuple[int, int]:
        """The ``start`` and ``chain`` of a feed that continues after the items that this one has returned. It also
        advances over entries that are not items."""
        return self._reader.position

    def close(self) -> None:
        """Ends the feed, and any loop that waits for it. A feed that is no longer referenced closes itself."""
        self._reader.close()

    def _timeout_error(self, timeout: Optional[float]) -> TimeoutError:
        why = f" ({self._reader.outage})" if self._reader.outage else ""
        return TimeoutError(f"the feed had no item within {timeout} seconds; you may read it again{why}")

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self, "pickle its position instead")


class Feed(BaseFeed):
    """An iterator over the commands that a group has executed. See ``Client.feed``. Read it from one thread at a time.
    After a timeout or Ctrl-C, the next read continues where the feed was."""

    def __iter__(self) -> Feed:
        return self

    def __next__(self) -> FeedItem:
        reader = self._reader
        if reader.closed or not reader.items:
            try:
                self._wait(self._timeout)
            except Closed:
                if reader.closed:
                    raise StopIteration from None
                raise
        return reader.take_one()

    def read(self, timeout: Optional[float] = None) -> list[FeedItem]:
        """Waits for at least one item, and returns all that have arrived: about 1 MiB at most. Raises TimeoutError if
        there is none in time, and Closed if the feed was closed."""
        self._wait(timeout)
        return self._reader.take_all()

    def _wait(self, timeout: Optional[float]) -> None:
        forbid_on_machine_thread("waiting for a feed")
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        deadline = monotonic() + (math.inf if timeout is None else timeout)
        while not self._reader.fill(to_nanoseconds(max(0.0, min(INTERVAL_SECONDS, deadline - monotonic())))):
            if monotonic() >= deadline:
                raise self._timeout_error(timeout)

    def __enter__(self) -> Feed:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
