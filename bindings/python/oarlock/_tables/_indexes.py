"""The indexes of one table, which each replica derives from its rows (design/python-transactions.md#indexes).

An entry is the indexed values, the row's key, and the length of that key. As in Rows, ``stored`` is an escaped key.
"""

from __future__ import annotations

import copy
import operator
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Optional

from .._failures import LOCAL_FAILURES
from .._table import Names
from .._values._types import Type
from ._declarations import Declaration
from ._index_order import value_writer
from ._keys import key_codec
from ._records import MARK, Bounds, Records, escaped
from ._row_codec import Shape
from ._used_rows import Kept, KeptRow, UsedRows


def _stored_in(entry: bytes) -> bytes:
    return entry[-2 - (entry[-2] << 7 | entry[-1]) : -2]


def _has_aliases(t: Type) -> bool:
    return len({id(t.cls[name]) for name in t.members}) < len(t.members)


class Index:
    """The entries for some fields. Raises TypeError unless the rows have those, with types that an index can order."""

    def __init__(self, declared: Declaration, names: Names, shape: Shape) -> None:
        types = [field.type for field in declared.indexed_fields(names)]
        active = [frozenset(name for name in t.members if shape.has(t, f"member={name}")) for t in types]
        writers = [value_writer(t.cls, t.where, members) for t, members in zip(types, active)]
        self._writers = [*writers, key_codec(declared.key, for_bounds=True).write]
        self._write_values = self.write_bound if len(names) > 1 else writers[0]
        self.values_of = operator.attrgetter(*names)
        self.entries = Records(bytes, has_sum=False)  # An entry is its own key.
        # While these stay, so do the entries of all records: the values in older rows, and the names of members with aliases.
        own = {path: default.data for path, default in declared.defaults.items()}
        self.basis = [(shape.columns.get(t.path, own.get(t.path)), _has_aliases(t) and members) for t, members in zip(types, active)]
        self._has_enum = any(t.members for t in types)

    def write_bound(self, parts: tuple[Any, ...]) -> bytes:
        if len(parts) > len(self._writers):
            raise TypeError(f"a bound has {len(parts)} parts, but the index has only {len(self._writers)}, of which the key is the last")
        return b"".join([write(part) for write, part in zip(self._writers, parts)])

    def entry(self, stored: bytes, values: Any) -> bytes:
        """Takes the result of ``values_of``. The length has 7 bits in each byte, so that it needs no escape."""
        return escaped(self._write_values(values)) + stored + bytes(divmod(len(stored), 128))

    def follow(self, stored: bytes, old: Any, new: Any) -> None:
        """Moves the entry of a key from one decoded row to another. None stands for no row."""
        if old is None or new is None:
            entry = self.entry(stored, self.values_of(new if old is None else old))
            self.move(*((b"", entry) if old is None else (entry, b"")))
            return
        before, after = self.values_of(old), self.values_of(new)
        if self._has_enum or before != after:  # Comparing members of an enum could run code of the application.
            self.move(self.entry(stored, before), self.entry(stored, after))

    def load(self, entries: list[bytes]) -> None:
        entries.sort()
        self.entries.load([MARK.join([b"", *entries])], len(entries), 0)

    def move(self, old: bytes, new: bytes) -> None:
        """Replaces an entry. Empty bytes stand for none."""
        if old and old != new:
            self.entries.replace(old, old, b"")
        if new and old != new:
            self.entries.replace(new, b"", new)


class _OpenIndex:
    """An index by which the running command has looped. Each loop first gives it the command's changes."""

    def __init__(self, index: Index, pending: Iterable[bytes]) -> None:
        self.index = index
        self.pending = dict.fromkeys(pending)  # These keys may need another entry.
        self.placed: dict[bytes, bytes] = {}  # The present entry of each key that has been pending.
        self.moved: dict[bytes, int] = {}  # The number of the last loop that has given a key another entry.


class Indexes:
    """Between commands, the entries are those of the records. Rows tells this class of each write, and ends each command."""

    def __init__(self, declared: Declaration, key_of: Callable[[bytes], bytes], decode: Callable[[bytes, bytes], Any]) -> None:
        """``key_of`` returns the stored key of a record, and ``decode`` a new object for a record and its stored key."""
        self._declared, self._key_of, self._decode = declared, key_of, decode
        self._shape, self._records = Shape(), Records(key_of)
        self._indexes: dict[Names, Index] = {}  # The declared ones.
        self._open: dict[Names, _OpenIndex] = {}
        self.written: dict[bytes, bytes] = {}  # The first record of each key that the command has written, while ``is_in_use``.
        self.used: Optional[UsedRows] = None  # It exists while an index is open.
        self.is_in_use = bool(declared.indexes)
        self.advice: set[str] = set()  # The texts for the server's status.

    def use(self, shape: Shape, records: Records) -> None:
        """Follows a restore or an activation. The latter normally changes no value, and then reads no row."""
        outdated = []
        for names in self._declared.indexes:
            new, old = Index(self._declared, names, shape), self._indexes.get(names)
            if old is not None and records is self._records and old.basis == new.basis:
                new.entries = old.entries
            else:
                outdated.append(new)
            self._indexes[names] = new
        self._shape, self._records = shape, records
        if outdated:
            self._build(outdated)

    def _build(self, indexes: list[Index]) -> None:
        found: list[list[bytes]] = [[] for _ in indexes]
        for page in self._records.view():
            rows = [(stored := self._key_of(record), self._decode(record, stored)) for record in page.split(MARK)[1:]]
            for index, entries in zip(indexes, found):
                entries += [index.entry(stored, index.values_of(row)) for stored, row in rows]
        for index, entries in zip(indexes, found):
            index.load(entries)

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

    def find(self, names: Names) -> Index:
        """Returns a declared or an open index, or else one without entries."""
        if (index := self._indexes.get(names)) is not None:
            return index
        if names in self._open:
            return self._open[names].index
        index = Index(self._declared, names, self._shape)
        listed = repr(names[0] if len(names) == 1 else names)
        self.advice.add(f"loops by {listed} read all rows of {self._declared.where}: add {listed} to the indexes of that Table")
        return index

    def records_in(self, names: Names, index: Index, bounds: Bounds, reverse: bool) -> Iterator[bytes]:
        """Returns the records for a loop outside a command."""
        if self._indexes.get(names) is index:
            entries = index.entries.scan(*bounds, reverse)
        else:
            start, stop = bounds
            scanned = (self._entry_of_record(index, record) for record in self._records.scan(b"", None))
            entries = iter(sorted((entry for entry in scanned if start <= entry and (stop is None or entry < stop)), reverse=reverse))
        return filter(None, map(self._records.get, map(_stored_in, entries)))

    def records_for_command(self, names: Names, index: Index, bounds: Bounds, reverse: bool, kept: Kept, loop: int) -> Iterator[bytes]:
        """Returns the records for a command's loop with this number. ``kept`` has the command's objects."""
        opened = self._open.get(names) or self._open_index(names, index, kept)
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
                opened.moved[stored] = loop
        opened.pending.clear()
        return self._unmoved(opened, index.entries.scan(*bounds, reverse), kept, loop)

    def _open_index(self, names: Names, index: Index, kept: Kept) -> _OpenIndex:
        opened = self._open[names] = _OpenIndex(index, self.written)
        if names not in self._indexes:  # It lasts until the command ends, so that both kinds run the same code.
            self._build([index])
            opened.placed = {stored: self._entry_of_record(index, self._records.get(stored)) for stored in self.written}
        earlier = () if self.used is None else self.used.marked
        self.used, self.is_in_use = UsedRows((name for each in self._open for name in each), [*earlier, *kept]), True
        return opened

    def _unmoved(self, opened: _OpenIndex, entries: Iterator[bytes], kept: Kept, loop: int) -> Iterator[bytes]:
        """Yields the records of the rows that have had their place since the loop began."""
        for entry in entries:
            stored = _stored_in(entry)
            if opened.moved.get(stored, 0) > loop:
                continue
            if stored not in kept:  # The row is deleted or unchanged.
                if record := self._records.get(stored):
                    yield record
            elif self._entry_of_object(opened.index, stored, kept[stored]) == entry:
                yield kept[stored][1]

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
