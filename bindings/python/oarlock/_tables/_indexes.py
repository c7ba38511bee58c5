"""The indexes of one table, which each replica derives from its rows (design/python.md#indexes).

As in Rows, ``stored`` is an escaped key.
"""

from __future__ import annotations

import copy
import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Optional

from .._failures import LOCAL_FAILURES
from .._levels import NEWEST
from .._ranges import Names, Place, Span, listed
from ._declarations import Declaration
from ._index import Index, stored_in
from ._records import MARK, Bounds, Records
from ._row_codec import Shape
from ._selection import LeftPlaces, Move, Parts, comparable_parts, entries_in, require_comparable_times
from ._used_rows import Kept, KeptRow, UsedRows

PAGES_PER_STEP = 512  # A build looks for a stop after so many pages. That can cost a turn of the GIL.

CheckStop = Callable[[], object]  # It raises an exception if the replica is stopping.


def never_stop() -> None:
    """The CheckStop of work that nothing interrupts."""


class _OpenIndex:
    """An index by which the running command has looped. Each loop first gives it the command's changes."""

    def __init__(self, index: Index, pending: Iterable[bytes]) -> None:
        self.index = index
        self.pending = dict.fromkeys(pending)  # These keys may need another entry.
        self.placed: dict[bytes, bytes] = {}  # The present entry of each key that has been pending.
        self.moved: dict[bytes, int] = {}  # The number of the last loop that has given a key another entry.
        self.moves: list[Move] = []  # The loops that are still running learn from these where their rows were.


class Indexes:
    """Between commands, the entries are those of the records. Rows tells this class of each write, and ends each command."""

    def __init__(self, declared: Declaration, key_of: Callable[[bytes], bytes], decode: Callable[[bytes, bytes], Any]) -> None:
        """``key_of`` returns the stored key of a record, and ``decode`` a new object for a record and its stored key."""
        self._declared, self._key_of, self._decode = declared, key_of, decode
        self.rules = NEWEST  # Call ``use`` after a change.
        self._shape, self._records = Shape(), Records(key_of)
        self._indexes: dict[Names, Index] = {}  # The declared ones.
        self.declared: list[Index] = []  # The same ones. Rows lets each ``note`` its objects, which saves ``settle`` the decoding.
        self._open: dict[Names, _OpenIndex] = {}
        self.written: dict[bytes, tuple[bytes, bytes]] = {}  # The first and the last record of each written key, while ``is_in_use``.
        self.used: Optional[UsedRows] = None  # It exists while an index is open.
        self.is_in_use = bool(declared.indexes)
        self.advice: set[str] = set()  # The texts for the server's status.

    def use(self, shape: Shape, records: Records, check_stop: CheckStop) -> None:
        """Follows a restore or an activation. The latter normally changes no value, and then reads no row. After an exception,
        nothing has changed."""
        indexes, outdated = {names: Index(self._declared, names, shape, self.rules) for names in self._declared.indexes}, []
        for names, new in indexes.items():
            old = self._indexes.get(names)
            if old is not None and records is self._records and old.basis == new.basis:
                new.take_entries(old)
            else:
                outdated.append(new)
        if outdated:
            self._build(outdated, records, check_stop)
        self._adopt(shape, records, indexes)

    def _adopt(self, shape: Shape, records: Records, indexes: dict[Names, Index]) -> None:
        self._shape, self._records, self._indexes = shape, records, indexes
        self.declared = list(indexes.values())

    def saved(self) -> Callable[[], None]:
        """Returns a function that undoes a ``use`` with other records, and reads no row."""
        return functools.partial(self._adopt, self._shape, self._records, self._indexes)

    def _steps(self, records: Records, check_stop: CheckStop) -> Iterator[list[bytes]]:
        pages = records.view()
        for first in range(0, len(pages), PAGES_PER_STEP):
            yield pages[first : first + PAGES_PER_STEP]
            check_stop()

    def _rows_in(self, page: bytes) -> list[tuple[bytes, Any]]:
        return [(stored := self._key_of(record), self._decode(record, stored)) for record in page.split(MARK)[1:]]

    def _build(self, indexes: list[Index], records: Records, check_stop: CheckStop) -> None:
        found: list[list[list[bytes]]] = [[] for _ in indexes]  # Each step adds a sorted list for each index.
        for pages in self._steps(records, check_stop):
            step: list[list[bytes]] = [[] for _ in indexes]
            for rows in map(self._rows_in, pages):
                for index, entries in zip(indexes, step):
                    entries += [index.entry(stored, index.values_of(row)) for stored, row in rows]
            for runs, entries in zip(found, step):
                runs.append(sorted(entries))
        for index, runs in zip(indexes, found):
            index.load(runs, check_stop)

    def _entry_of_record(self, index: Index, record: bytes) -> bytes:
        if not record:
            return b""
        stored = self._key_of(record)
        return index.entry(stored, index.values_of(self._decode(record, stored)))

    def _entry_of_object(self, index: Index, stored: bytes, kept: KeptRow) -> bytes:
        try:
            return index.entry(stored, index.values_of(kept[0]))
        except LOCAL_FAILURES:
            raise
        except Exception:  # The row cannot be stored like this, so it keeps its place until the command corrects it or fails.
            return self._entry_of_record(index, kept[1])

    # ---- Reading ----

    def find(self, names: Names, in_command: bool) -> Index:
        """Returns a declared or an open index, or else one without entries."""
        if (index := self._indexes.get(names)) is not None:
            return index
        if names in self._open:
            return self._open[names].index
        self._declared.indexed_fields(names, in_command and self.rules.restricts_loops)
        index = Index(self._declared, names, self._shape, self.rules)
        self.advice.add(f"loops by {listed(names)} read all rows of {self._declared.where}: add {listed(names)} to the indexes of that Table")
        return index

    def first_row(self, names: Names) -> Any:
        """Returns a copy of the first row by a declared index, or None. No command may be running."""
        entry = self._indexes[names].entries.first()
        return self._decode(self._records.get(stored := stored_in(entry)), stored) if entry else None

    def records_in(self, span: Span, index: Index, bounds: Bounds) -> Iterator[bytes]:
        """Returns the records for a loop outside a command."""
        if self._indexes.get(span.by) is not index:
            index = copy.copy(index)  # It may be open in a command on another thread.
            index.entries = Records(bytes, is_index=True)
            self._build([index], self._records, never_stop)
        parts = self._select(span, index, bounds, {}) if index.missing_kinds or index.time_kinds else [bounds]
        return filter(None, map(self._records.get, map(stored_in, entries_in(index, parts, span.reverse))))

    def _select(self, span: Span, index: Index, bounds: Bounds, kept: Kept) -> Parts:
        if self.rules.has_simple_ranges:
            return [bounds]
        parts = comparable_parts(index, span, bounds) if index.missing_kinds else [bounds]
        if index.time_kinds:
            require_comparable_times(index, span, parts, lambda entry: self._place_at(index, entry, kept))
        return parts

    def _place_at(self, index: Index, entry: bytes, kept: Kept) -> Optional[Place]:
        """Returns None if a command on another thread has deleted the row."""
        stored = stored_in(entry)
        record = self._records.get(stored)
        if stored in kept and self._entry_of_record(index, record) != entry:
            return index.place_of(kept[stored][0])
        return index.place_of(self._decode(record, stored)) if record else None

    def records_for_command(self, span: Span, index: Index, bounds: Bounds, kept: Kept, loop: int, will_end: bool) -> Iterator[bytes]:
        """Returns the records for a command's loop with this number. ``kept`` has the command's objects. ``will_end`` is false
        between the calls of an object without a server."""
        opened = self._open.get(span.by) or self._open_index(span.by, index, kept, will_end)
        assert self.used is not None
        changed = self.used.take_changed(kept)
        for each in self._open.values():
            each.pending.update(changed)
        for stored in opened.pending:
            old = opened.placed.get(stored)
            if old is None:
                old = self._entry_of_record(index, self.written[stored][0] if stored in self.written else self._records.get(stored))
            new = opened.placed[stored] = self._entry_of_object(index, stored, kept[stored]) if stored in kept else b""
            if new != old:
                index.move(old, new)
                if old and new:
                    opened.moves.append((old, opened.moved.get(stored, 0)))
                opened.moved[stored] = loop
        opened.pending.clear()
        if self.rules.has_simple_ranges:
            return self._unmoved(opened, index.entries.scan(*bounds, span.reverse), kept, loop)
        parts = self._select(span, index, bounds, kept) if index.missing_kinds or index.time_kinds else [bounds]
        return self._at_first_places(opened, parts, span.reverse, loop, len(opened.moves))

    def _open_index(self, names: Names, index: Index, kept: Kept, will_end: bool) -> _OpenIndex:
        opened = self._open[names] = _OpenIndex(index, self.written)
        if names not in self._indexes:  # It lasts until the command ends, so that both kinds run the same code.
            self._build([index], self._records, never_stop)
            opened.placed = {stored: self._entry_of_record(index, self._records.get(stored)) for stored in self.written}
        marked = [*kept]
        if self.used is not None:
            marked += self.used.marked
            self.used.close()
        self.used = UsedRows(self._declared.row, (name for each in self._open for name in each), marked, will_end)
        self.is_in_use = True
        return opened

    def _at_first_places(self, opened: _OpenIndex, parts: Parts, reverse: bool, loop: int, known_moves: int) -> Iterator[bytes]:
        """Yields the present records of the rows that a loop began with, in their order at that moment."""
        moves, moved, entries = opened.moves, opened.moved, entries_in(opened.index, parts, reverse)
        left: Optional[LeftPlaces] = None
        reached: Optional[bytes] = None
        entry = next(entries, None)
        while True:
            if len(moves) != known_moves:
                left = left or LeftPlaces(parts, reverse, loop)
                left.add(moves[known_moves:], reached)
                known_moves = len(moves)
            if left is not None and (place := left.take_until(entry)) is not None:
                reached = place
                if record := self._records.get(stored_in(place)):
                    yield record
                continue
            if entry is None:
                return
            if moved.get(stored := stored_in(entry), 0) <= loop and (record := self._records.get(stored)):
                reached = entry
                yield record
            entry = next(entries, None)

    def _unmoved(self, opened: _OpenIndex, entries: Iterator[bytes], kept: Kept, loop: int) -> Iterator[bytes]:
        """Yields the records of the rows that have had their place since a loop began."""
        for entry in entries:
            if opened.moved.get(stored := stored_in(entry), 0) > loop:
                continue
            if stored not in kept:  # The row is deleted or unchanged.
                if record := self._records.get(stored):
                    yield record
            elif self._entry_of_object(opened.index, stored, kept[stored]) == entry:
                yield kept[stored][1]

    # ---- Writing ----

    def _note_decoded(self, record: bytes, stored: bytes) -> None:
        row = self._decode(record, stored)
        for index in self._indexes.values():
            index.noted[record] = index.values_of(row)

    def forget_used_rows(self) -> None:
        if self.used is not None:
            self.used.close()
            self.used = None

    def settle(self) -> None:
        """Gives the declared indexes the entries of the present records, and closes all open ones."""
        written, opened = self.written, self._open
        self.written = {}
        if opened:
            self._open, self.is_in_use = {}, bool(self._indexes)
            self.forget_used_rows()
        for index in self.declared:
            noted, placed = index.noted, opened[index.names].placed if opened and index.names in opened else {}
            for stored, (old, new) in written.items():
                if old != new and stored not in placed:
                    if old and old not in noted:
                        self._note_decoded(old, stored)
                    if new and new not in noted:
                        self._note_decoded(new, stored)
                    index.follow(stored, old, new)
            for stored, entry in placed.items():
                index.move(entry, self._entry_of_record(index, self._records.get(stored)))
        for index in self.declared:
            index.noted.clear()

    def clear(self) -> list[Records]:
        """Must precede the clearing of the records. Returns the entries, for ``put_back``."""
        self.settle()
        discarded = [copy.copy(index.entries) for index in self._indexes.values()]
        for index in self._indexes.values():
            index.entries.clear()
        return discarded

    def put_back(self, discarded: list[Records]) -> None:
        """Undoes a ``clear``, and all that has followed it."""
        self.settle()
        for index, entries in zip(self._indexes.values(), discarded):
            index.entries.become(entries)
