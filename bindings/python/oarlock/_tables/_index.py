"""The entries of one index (design/python-transactions.md#indexes).

An entry is the indexed values, the row's key, and the length of that key. As in Rows, ``stored`` is an escaped key.
"""

from __future__ import annotations

import enum
import operator
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Any

from .._ranges import Names, Place, is_ordered_enum, python_rank
from .._values._types import Type
from ._declarations import Declaration
from ._index_order import value_writer
from ._keys import key_codec
from ._records import MARK, Records, escaped
from ._row_codec import Shape

SAMPLE_DISTANCE = 256  # A load merges about the square of this number of entries at a time.


def stored_in(entry: bytes) -> bytes:
    return entry[-2 - (entry[-2] << 7 | entry[-1]) : -2]


def _has_aliases(t: Type) -> bool:
    return len({id(t.cls[name]) for name in t.members}) < len(t.members)


def _has_other_order(cls: Any, write: Callable[[Any], bytes]) -> bool:
    """Reports whether Python orders the members of an enum, and not as an index does."""
    if not is_ordered_enum(cls):
        return False
    ranks = [python_rank(member) for member in sorted(cls.__members__.values(), key=write)]
    return issubclass(cls, enum.Flag) or ranks != sorted(ranks)


def _merged(runs: list[list[bytes]], check_stop: Callable[[], object]) -> Iterator[bytes]:
    """Empties sorted lists, and yields their entries in order, as frames. Nothing could interrupt a single sort."""
    cuts = sorted(entry for run in runs for entry in run[::SAMPLE_DISTANCE])[SAMPLE_DISTANCE::SAMPLE_DISTANCE]
    for cut in (*cuts, None):
        entries = [b""]
        for run in runs:
            end = len(run) if cut is None else bisect_left(run, cut)
            entries += run[:end]
            del run[:end]
        entries.sort()
        yield MARK.join(entries)
        check_stop()


class Index:
    """The entries for some fields. Raises TypeError unless the rows have those, with types that an index can order."""

    def __init__(self, declared: Declaration, names: Names, shape: Shape) -> None:
        self.names = names
        types = [field.type for field in declared.indexed_fields(names)]
        active = [frozenset(name for name in t.members if shape.has(t, f"member={name}")) for t in types]
        # The kinds of values that entries or bounds have ever had. Most indexes thus need no further check.
        self.kinds: set[int] = set()
        writers = [value_writer(t.cls, t.where, members, self.kinds) for t, members in zip(types, active)]
        self._writers = [*writers, key_codec(declared.key, for_bounds=True).write]
        self._write_values = self.write_bound if len(names) > 1 else writers[0]
        self.values_of = operator.attrgetter(*names)
        self.entries = Records(bytes, has_sum=False)  # An entry is its own key.
        # While these stay, so do the entries of all records: the values in older rows, and the names of members with aliases.
        own = {path: default.data for path, default in declared.defaults.items()}
        self.basis = [(shape.columns.get(t.path, own.get(t.path)), _has_aliases(t) and members) for t, members in zip(types, active)]
        self._has_enum = any(t.members for t in types)
        self.reordered_enums = [position for position, t in enumerate(types) if _has_other_order(t.cls, writers[position])]

    def take_entries(self, other: Index) -> None:
        """Shares the entries of an index with the same basis."""
        self.entries = other.entries
        self.kinds.update(other.kinds)

    def place_of(self, row: Any) -> Place:
        """Returns the indexed values, without the key."""
        values: Place = self.values_of(row) if len(self.names) > 1 else (self.values_of(row),)
        return values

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

    def load(self, runs: list[list[bytes]], check_stop: Callable[[], object]) -> None:
        """Takes all entries, in sorted lists. If ``check_stop`` raises an exception, the index is unchanged."""
        self.entries.load(_merged(runs, check_stop), sum(map(len, runs)), 0)

    def move(self, old: bytes, new: bytes) -> None:
        """Replaces an entry. Empty bytes stand for none."""
        if old and old != new:
            self.entries.replace(old, old, b"")
        if new and old != new:
            self.entries.replace(new, b"", new)
