"""The indexes of one table, which each replica derives from its rows (design/python-transactions.md#indexes).

As in Rows, ``stored`` is an escaped key.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Optional

from .._failures import LOCAL_FAILURES
from .._range_warnings import MISFIT_ERRORS, Cause, RangeWarnings, ordered_enums
from .._ranges import Names, Place, Span, listed
from ._declarations import Declaration
from ._index import Index, stored_in
from ._index_checks import LeftPlaces, Move, check_zones, entries_of_each_member, is_within, needs_zone_check
from ._index_order import BOTH_TIMES
from ._keys import key_codec
from ._records import MARK, Bounds, Records, unescaped
from ._row_codec import Shape
from ._used_rows import HELD_ROWS_MAX, Kept, KeptRow, UsedRows

PAGES_PER_STEP = 512  # A build looks for a stop after so many pages. That can cost a turn of the GIL.

CheckStop = Callable[[], object]  # It raises an exception if the replica is stopping.
Warn = Callable[[str, str], None]  # It gets a text and its topic, and shows one text for each topic.


def never_stop() -> None:
    """The CheckStop of work that nothing interrupts."""


class _Warnings(RangeWarnings):
    def __init__(self, where: str, warn: Warn, advice: set[str]) -> None:
        super().__init__()
        self._where, self._warn, self._advice = where, warn, advice

    def show(self, text: str, topic: str, cause: Cause) -> None:
        if cause is Cause.ZONES:  # The data causes it, so a unit test may never see it.
            self._advice.add(f"{self._where}: {text}. This line stays until the server restarts, also after you have corrected the rows")
        self._warn(f"{self._where}: {text}", f"{self._where} {topic}")

    def report_held_rows(self) -> None:
        self._warn(
            f"{self._where}: a command keeps looping by an index while it holds over {HELD_ROWS_MAX} rows of that Table. Each loop checks "
            "all of them for changes, which takes quadratic time: make all lookups before you store or read the rows, or keep only their keys",
            f"{self._where} holds rows",
        )


class _OpenIndex:
    """An index by which the running command has looped. Each loop first gives it the command's changes."""

    def __init__(self, index: Index, pending: Iterable[bytes]) -> None:
        self.index = index
        self.pending = dict.fromkeys(pending)  # These keys may need another entry.
        self.placed: dict[bytes, bytes] = {}  # The present entry of each key that has been pending.
        self.moved: dict[bytes, int] = {}  # The number of the last loop that has given a key another entry.
        self.moves: list[Move] = []  # The loops that are still running learn from these which rows they miss.


class Indexes:
    """Between commands, the entries are those of the records. Rows tells this class of each write, and ends each command."""

    def __init__(self, declared: Declaration, key_of: Callable[[bytes], bytes], decode: Callable[[bytes, bytes], Any], warn: Warn) -> None:
        """``key_of`` returns the stored key of a record, and ``decode`` a new object for a record and its stored key."""
        self._declared, self._key_of, self._decode, self._warn = declared, key_of, decode, warn
        self._shape, self._records = Shape(), Records(key_of)
        self._indexes: dict[Names, Index] = {}  # The declared ones.
        self._open: dict[Names, _OpenIndex] = {}
        self.written: dict[bytes, bytes] = {}  # The first record of each key that the command has written, while ``is_in_use``.
        self.used: Optional[UsedRows] = None  # It exists while an index is open.
        self.is_in_use = bool(declared.indexes)
        self.advice: set[str] = set()  # The texts for the server's status.
        self.warnings = _Warnings(declared.where, warn, self.advice)

    def use(self, shape: Shape, records: Records, check_stop: CheckStop) -> None:
        """Follows a restore or an activation. The latter normally changes no value, and then reads no row. After an exception,
        nothing has changed."""
        indexes, outdated = {names: Index(self._declared, names, shape) for names in self._declared.indexes}, []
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
            if needs_zone_check(index, self.warnings):
                pages_in_turn = itertools.chain.from_iterable(self._steps(records, check_stop))
                self._check_rows(index, (row for page in pages_in_turn for _, row in self._rows_in(page)))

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
        if in_command:
            self._require_usable_in_command(names)
        index = Index(self._declared, names, self._shape)
        self.advice.add(f"loops by {listed(names)} read all rows of {self._declared.where}: add {listed(names)} to the indexes of that Table")
        return index

    def _require_usable_in_command(self, names: Names) -> None:
        if any(map(self._declared.needs_declared_index, names)):  # The error cannot name the way out, because old logs have its text.
            text = (
                f"commands fail if they loop over {self._declared.where} by a Decimal or a timedelta that is in no declared index: "
                f"add {listed(names)} to the indexes of that Table, and keep the field's type, although their error asks for another one"
            )
            self.advice.add(text)
            self._warn(text, "")
        self._declared.indexed_fields(names, in_command=True)

    def records_in(self, span: Span, index: Index, bounds: Bounds) -> Iterator[bytes]:
        """Returns the records for a loop outside a command."""
        if self._indexes.get(span.by) is index:
            entries = index.entries.scan(*bounds, span.reverse)
            if index.kinds >= BOTH_TIMES or index.reordered_enums:
                self._check_bounds(span, index, {})
        else:
            start, stop = bounds
            scanned = (self._entry_of_record(index, record) for record in self._records.scan(b"", None))
            entries = iter(sorted((entry for entry in scanned if start <= entry and (stop is None or entry < stop)), reverse=span.reverse))
            if needs_zone_check(index, self.warnings) or self._enums_to_check(span, index):
                whole = copy.copy(index)  # The index may be open in a command on another thread.
                whole.entries = Records(bytes, has_sum=False)
                self._build([whole], self._records, never_stop)
                self._check_bounds(span, whole, {})
        return filter(None, map(self._records.get, map(stored_in, entries)))

    def records_for_command(self, span: Span, index: Index, bounds: Bounds, kept: Kept, added: Mapping[bytes, int], loop: int) -> Iterator[bytes]:
        """Returns the records for a command's loop with this number. ``kept`` has the command's objects, and ``added`` its new keys."""
        opened = self._open.get(span.by) or self._open_index(span.by, index, kept)
        assert self.used is not None
        changed = self.used.take_changed(kept)
        for each in self._open.values():
            each.pending.update(changed)
        for stored in opened.pending:
            old = opened.placed.get(stored)
            if old is None:
                old = self._entry_of_record(index, self.written[stored] if stored in self.written else self._records.get(stored))
            new = opened.placed[stored] = self._entry_of_object(index, stored, kept[stored]) if stored in kept else b""
            if new != old:
                index.move(old, new)
                if old and new and not self.warnings.has_reported(span.by, Cause.MOVED_ROWS):
                    opened.moves.append((old, opened.moved.get(stored, 0)))
                opened.moved[stored] = loop
        if index.kinds >= BOTH_TIMES or index.reordered_enums:
            if needs_zone_check(index, self.warnings):
                self._check_rows(index, (kept[stored][0] for stored in opened.pending if stored in kept))
            self._check_bounds(span, index, kept)
        opened.pending.clear()
        return self._unmoved(opened, bounds, span.reverse, kept, added, loop, len(opened.moves))

    def _open_index(self, names: Names, index: Index, kept: Kept) -> _OpenIndex:
        opened = self._open[names] = _OpenIndex(index, self.written)
        if names not in self._indexes:  # It lasts until the command ends, so that both kinds run the same code.
            self._build([index], self._records, never_stop)
            opened.placed = {stored: self._entry_of_record(index, self._records.get(stored)) for stored in self.written}
        earlier = () if self.used is None else self.used.marked
        self.used = UsedRows((name for each in self._open for name in each), [*earlier, *kept], self.warnings.report_held_rows)
        self.is_in_use = True
        return opened

    def _unmoved(
        self, opened: _OpenIndex, bounds: Bounds, reverse: bool, kept: Kept, added: Mapping[bytes, int], loop: int, known_moves: int
    ) -> Iterator[bytes]:
        """Yields the records of the rows that have had their place since the loop began."""
        index, moves = opened.index, opened.moves
        left: Optional[LeftPlaces] = None
        previous: Optional[bytes] = None
        entries = index.entries.scan(*bounds, reverse)
        while True:
            entry = next(entries, None)
            if len(moves) != known_moves:
                left = left or LeftPlaces(bounds, reverse, loop)
                left.add(moves[known_moves:], previous)
                known_moves = len(moves)
            if left is not None:
                for stored in left.take_passed(entry):
                    self._check_skipped(index, stored, bounds, kept, added.get(stored, 0) >= loop)
            if entry is None:
                return
            previous, stored = entry, stored_in(entry)
            if opened.moved.get(stored, 0) > loop:
                continue
            if stored not in kept:  # The row is deleted or unchanged.
                if record := self._records.get(stored):
                    yield record
            elif self._entry_of_object(index, stored, kept[stored]) == entry:
                yield kept[stored][1]
            else:
                self._check_skipped(index, stored, bounds, kept, added.get(stored, 0) >= loop)

    # ---- Warnings ----

    def _check_skipped(self, index: Index, stored: bytes, bounds: Bounds, kept: Kept, is_new: bool) -> None:
        if stored in kept and not is_new and is_within(self._entry_of_object(index, stored, kept[stored]), bounds):
            self.warnings.report_skipped_row(index.names)

    def _check_rows(self, index: Index, rows: Iterable[Any]) -> None:
        """Warns if the time in one of these rows meets one of the other kind."""
        for row in rows:
            with contextlib.suppress(*MISFIT_ERRORS):
                check_zones(index, index.place_of(row), self.warnings)
            if self.warnings.has_reported(index.names, Cause.ZONES):
                return

    def _enums_to_check(self, span: Span, index: Index) -> list[Place]:
        """Returns the parts of the bounds that precede an enum whose order may matter."""
        has_bounds = span.start is not None or span.stop is not None
        if not (has_bounds and index.reordered_enums) or self.warnings.has_reported(span.by, Cause.ENUM_ORDER):
            return []
        return [bound[:position] for bound, position in ordered_enums(span) if position in index.reordered_enums]

    def _check_bounds(self, span: Span, index: Index, kept: Kept) -> None:
        if needs_zone_check(index, self.warnings):
            for bound in filter(None, (span.start, span.stop)):
                check_zones(index, bound, self.warnings)
        for head in self._enums_to_check(span, index):
            places = (self._place_at(index, entry, kept) for entry in entries_of_each_member(index, head, span.prefix))
            self.warnings.check_enums(span, filter(None, places), index.write_bound)

    def _place_at(self, index: Index, entry: bytes, kept: Kept) -> Optional[Place]:
        stored = stored_in(entry)
        if stored in kept:
            row = kept[stored][0]
        elif record := self._records.get(stored):
            row = self._decode(record, stored)
        else:
            return None  # Another thread has deleted it.
        return (*index.place_of(row), key_codec(self._declared.key).read(unescaped(stored), 0)[0])

    # ---- Writing ----

    def settle(self) -> None:
        """Gives the declared indexes the entries of the present records, and closes all open ones."""
        written, opened = self.written, self._open
        self.written, self._open, self.used, self.is_in_use = {}, {}, None, bool(self._indexes)
        for stored, old in written.items() if self._indexes else ():
            new = self._records.get(stored)
            if new == old:
                continue
            old_row = self._decode(old, stored) if old else None
            new_row = self._decode(new, stored) if new else None
            for names, index in self._indexes.items():
                if names not in opened or stored not in opened[names].placed:
                    index.follow(stored, old_row, new_row)
        for names, each in opened.items():
            for stored, entry in each.placed.items() if names in self._indexes else ():
                each.index.move(entry, self._entry_of_record(each.index, self._records.get(stored)))
        for index in self._indexes.values() if written else ():
            if needs_zone_check(index, self.warnings):  # Only now, because one command may give all rows a zone.
                self._check_rows(index, (self._decode(record, stored) for stored in written if (record := self._records.get(stored))))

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
