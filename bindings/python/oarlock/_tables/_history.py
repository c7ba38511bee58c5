"""The recent changes of one table, and what follows a position in them (design/tables.md#watches).

This is the counterpart of Go's package internal/watch. All keys and records here are ``escaped``.
"""

from __future__ import annotations

import base64
import os.path
import weakref
from bisect import bisect_left
from typing import NamedTuple, Optional

from .._msgpack import pack, unpack
from .._topics import NotYet, changed
from ._records import Bounds, Records, digest, narrowed
from ._shared_answers import SharedAnswers

CHANGE_BYTES = 300  # The memory of a change, apart from its bytes.
BATCH_ROWS, BATCH_BYTES = 1000, 256 << 10  # Commands wait for a batch, so it ends at one of these limits.
EVICTED_SHARE = 8  # One eviction takes this part of a history.
RENEWAL_SHARE = 8  # All readers are woken after this part of a history's reach. Those that have skipped half as much move on.
SKIPPED_MAX = 64  # So many changes of other ranges also earn a new position. Otherwise each run would scan them again.
TOPIC_KEY_BYTES_MAX = 63

_new_tuple = tuple.__new__


class Change(NamedTuple):
    """What one entry has done to one row, or a row of a listing. A missing record is empty."""

    entry: int  # It is 0 in a listing.
    key: bytes
    old: bytes
    new: bytes
    sum_before: int = 0  # That of the table before the entry.

    @property
    def size(self) -> int:
        return len(self.key) + len(self.old) + len(self.new) + CHANGE_BYTES


class Position(NamedTuple):
    """A reader has the listed rows, with all changes before a key of an entry."""

    entry: int
    key: bytes = b""  # It is empty at the beginning of the entry.
    unlisted: Optional[bytes] = None  # During a listing, the reader lacks the rows from this key on.
    check: int = 0

    def text(self) -> str:
        return base64.urlsafe_b64encode(pack(list(self))).decode().rstrip("=")


def _parse_position(text: str) -> Position:
    if not text:
        return Position(0)
    refusal = ValueError("the position is not from a watch: pass the position of a batch unchanged, or an empty one")
    try:
        at = Position(*unpack(base64.urlsafe_b64decode(text + "==")))
    except (ValueError, TypeError, IndexError):
        raise refusal from None
    if tuple(map(type, at)) not in ((int, bytes, bytes, int), (int, bytes, type(None), int)):
        raise refusal
    return at


class Answer(NamedTuple):
    """``oarlock.Changes`` documents the fields."""

    reset: bool
    exact: bool
    entry: int
    position: str
    changes: list[Change]


class _Batch:
    def __init__(self, rows_max: int) -> None:
        self.changes: list[Change] = []
        self.skipped = self.skipped_bytes = self._bytes = 0
        self._rows_max = rows_max

    def add(self, change: Change) -> None:
        self.changes.append(change)
        self._bytes += len(change.old) + len(change.new)

    def has_filled(self, share: float) -> bool:
        return len(self.changes) >= share * self._rows_max or self._bytes >= share * BATCH_BYTES


class Budget:
    """Bounds the histories of one server. All of them belong to one thread."""

    def __init__(self) -> None:
        self.bytes_max = 0
        self.histories: weakref.WeakSet[History] = weakref.WeakSet()
        self.answers = SharedAnswers()
        self._bytes = 0  # It may still count histories that are gone.

    def add(self, size: int) -> None:
        """Shortens the largest histories until all fit, so a busy table cannot displace a quiet one."""
        self._bytes += size
        if self._bytes > self.bytes_max:
            histories = list(self.histories)
            self._bytes = sum(history.size for history in histories)
            while self._bytes > self.bytes_max:
                self._bytes -= max(histories, key=lambda history: history.size).evict()


class History:
    """All changes of a table by the entries after ``floor``."""

    def __init__(self, name: str, records: Records, floor: int, budget: Budget) -> None:
        self.applied = floor  # The last entry that the server has executed.
        self.size = 0
        self.writes: dict[bytes, tuple[bytes, bytes]] = {}  # The first and the last record of each key that the running command has written.
        self.is_cleared = False  # The running command has deleted all rows.
        self._records, self._budget, self._sum = records, budget, records.sum
        self._entry_sum = self._sum  # That of the table before the entry of the last write.
        self._changes: list[Change] = []  # They are sorted.
        self._floor = self._last_write = floor
        self._topic = b"\xc1" + name.encode()  # It wakes all readers. A space and some bytes follow for the keys that begin so.
        self._lengths: set[int] = set()  # Readers wait for so many bytes of a key.
        self._since_renewal = 0
        budget.histories.add(self)

    def forget_writes(self) -> None:
        """Follows the undo of a command."""
        self.writes, self.is_cleared = {}, False

    def end_entry(self, index: int) -> None:
        """Adds the writes of a command, and marks the topics of their readers."""
        if not self.writes and not self.is_cleared:
            return
        is_continued = index == self._last_write > self.applied  # Timers run as further commands of an entry.
        if self.is_cleared or (index <= self._last_write and not is_continued):
            self._changes, self.size, self.is_cleared = [], 0, False
            self._floor = self._last_write = max(index, self._last_write)
            changed(self._topic)
        else:
            self._add_writes(index, is_continued)
            self._last_write = index
        self._sum = self._records.sum
        self.writes.clear()

    def _add_writes(self, index: int, is_continued: bool) -> None:
        """It avoids calls, because each command of a watched table runs it."""
        size, keys = 0, sorted(self.writes)
        if not is_continued:
            self._entry_sum = self._sum
        for key in keys:
            old, new = self.writes[key]
            if is_continued:
                size += self._merge(Change(index, key, old, new, self._entry_sum))
            elif old != new:
                self._changes.append(_new_tuple(Change, (index, key, old, new, self._entry_sum)))
                size += len(key) + len(old) + len(new) + CHANGE_BYTES
        self.size += size
        self._budget.add(size)
        if self._lengths:
            changed(*(b"%b %b" % (self._topic, key[:length]) for key in keys for length in self._lengths))
            self._since_renewal += size
            if self._since_renewal > self._reach() // RENEWAL_SHARE:  # Otherwise the eviction would pass the readers of quiet ranges.
                self._since_renewal = 0
                changed(self._topic)

    def _merge(self, change: Change) -> int:
        """Combines a change with that of an earlier command of its entry. Returns by how much the history has grown."""
        place, size = bisect_left(self._changes, change[:2]), 0
        if place < len(self._changes) and self._changes[place].key == change.key:
            earlier = self._changes.pop(place)
            change, size = change._replace(old=earlier.old), -earlier.size
        if change.old == change.new:
            return size
        self._changes.insert(place, change)
        return size + change.size

    def _reach(self) -> int:
        """Estimates how many bytes of later changes it takes to evict a change."""
        return max(self.size, self._budget.bytes_max // len(self._budget.histories))

    def evict(self) -> int:
        """Drops the oldest changes, and returns their size."""
        count = size = 0
        while size <= self.size // EVICTED_SHARE:
            size += self._changes[count].size
            count += 1
        self._floor = self._changes[count - 1].entry
        del self._changes[:count]
        self.size -= size
        return size

    def read(self, bounds: Bounds, after: str, waits: bool, rows_max: int = BATCH_ROWS) -> Answer:
        """Returns the changes of the rows that the reader has, and then further rows of its listing. With ``waits``, it
        raises NotYet if there is no news."""
        at, batch = _parse_position(after), _Batch(rows_max)
        is_known = self._floor < at.entry <= self.applied + 1 and at.check == self._check_of(bounds, at)
        if not is_known:
            at = Position(self.applied + 1, unlisted=b"")
        was_listing = at.unlisted is not None
        at = self._read_changes(bounds, at, batch)
        if at.unlisted is not None and at.entry > self.applied:
            # A position comes from the caller, so it must not widen the range.
            at = at._replace(unlisted=self._list(max(bounds[0], at.unlisted), bounds[1], batch))
        has_aged = batch.skipped >= SKIPPED_MAX or batch.skipped_bytes > self._reach() // RENEWAL_SHARE // 2
        if waits and not batch.changes and not was_listing and not has_aged:
            beginning = _common_beginning(bounds)[:TOPIC_KEY_BYTES_MAX]
            self._lengths.add(len(beginning))
            raise NotYet(self._topic, b"%b %b" % (self._topic, beginning))
        position = at._replace(check=self._check_of(bounds, at)).text()
        return Answer(not is_known, at.unlisted is None and not at.key, at.entry - 1, position, batch.changes)

    def _read_changes(self, bounds: Bounds, at: Position, batch: _Batch) -> Position:
        start, stop = bounds[0], min((end for end in (bounds[1], at.unlisted) if end is not None), default=None)
        begun = at.entry if at.key else 0  # The last entry of which the reader has a change.
        for place in range(bisect_left(self._changes, (at.entry, at.key)), len(self._changes)):
            change = self._changes[place]
            if change.key < start or (stop is not None and change.key >= stop):
                batch.skipped += 1
                batch.skipped_bytes += change.size
            elif change.entry != begun and batch.has_filled(0.5):  # Rather end between two entries.
                return Position(change.entry, b"", at.unlisted)
            elif batch.has_filled(1):
                return Position(change.entry, change.key, at.unlisted)
            else:
                batch.add(change)
                begun = change.entry
        return Position(self.applied + 1, b"", at.unlisted)

    def _list(self, start: bytes, stop: Optional[bytes], batch: _Batch) -> Optional[bytes]:
        """Returns the first key that does not fit."""
        for record in self._records.scan(start, stop):
            key = self._records.key_of(record)
            if batch.has_filled(1):
                return key
            batch.add(Change(0, key, b"", record))
        return None

    def _sum_before(self, index: int) -> int:
        place = bisect_left(self._changes, (index,))
        return self._changes[place].sum_before if place < len(self._changes) else self._sum

    def _check_of(self, bounds: Bounds, at: Position) -> int:
        """A position of another range, shard or cluster is valid only where the reader has the right rows anyway."""
        check = digest(pack([self._topic, *bounds])) + self._sum_before(at.entry) + (7 * self._sum_before(at.entry + 1) if at.key else 0)
        return check % 2**63


def _common_beginning(bounds: Bounds) -> bytes:
    """Returns bytes with which all keys in the bounds begin."""
    start, stop = bounds
    common = start[: len(os.path.commonprefix([start, stop or b""]))]
    prefixes = start, start[: len(common) + 1]  # The end of a prefix differs from it.
    return next((prefix for prefix in prefixes if narrowed((b"", None), prefix)[1] == stop), common)
