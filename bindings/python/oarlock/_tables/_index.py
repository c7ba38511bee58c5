"""The entries of one index (design/python.md#indexes).

An entry is the indexed values, the row's key, and the length of that key. As in Rows, ``stored`` is an escaped key.
"""

from __future__ import annotations

import datetime
import enum
import functools
import operator
from bisect import bisect_left
from collections.abc import Callable, Iterator
from typing import Any

from .._levels import LevelRules
from .._ranges import Names, Place, is_ordered_enum
from .._values._generator import is_class
from .._values._types import SCALARS, Type
from ._declarations import Declaration
from ._index_order import NAN_CLASSES, member_writer, value_writer
from ._keys import key_codec
from ._records import MARK, Records, escaped
from ._row_codec import Shape

SAMPLE_DISTANCE = 256  # A load merges about the square of this number of entries at a time.


def stored_in(entry: bytes) -> bytes:
    return entry[-2 - (entry[-2] << 7 | entry[-1]) : -2]


@functools.cache
def _packed_length(length: int) -> bytes:
    """It has 7 bits in each byte, so that it needs no escape."""
    return bytes(divmod(length, 128))


def _has_aliases(t: Type) -> bool:
    return len({id(t.cls[name]) for name in t.members}) < len(t.members)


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

    def __init__(self, declared: Declaration, names: Names, shape: Shape, rules: LevelRules) -> None:
        self.names = names
        types, by_name = [field.type for field in declared.indexed_fields(names)], rules.has_simple_ranges
        active = [frozenset(name for name in t.members if shape.has(t, f"member={name}")) for t in types]
        self.has_nan = [t.cls in NAN_CLASSES for t in types]
        # These only save work. Most indexes have never had a None or a NaN, or both kinds of times at one position.
        self.missing_kinds: set[bytes] = set()  # It includes those of bounds.
        self.time_kinds = {position: set[bytes]() for position, t in enumerate(types) if t.cls is datetime.datetime}

        def writers(times: dict[int, set[bytes]]) -> Iterator[Callable[[Any], bytes]]:
            for position, t in enumerate(types):
                write_member = member_writer(t.cls, active[position], by_name) if issubclass(t.cls, enum.Enum) else None
                yield value_writer(t.cls, t.where, write_member, self.missing_kinds, times.get(position, set()))

        self._bound_writers = [*writers({}), key_codec(declared.key, for_bounds=True).write]
        self._value_writers = list(writers(self.time_kinds))
        self._write_values = self._write_each if len(names) > 1 else self._value_writers[0]
        self.values_of = operator.attrgetter(*names)
        self.entries = Records(bytes, is_index=True)  # An entry is its own key.
        # While these stay, so do the entries of all records: the values in older rows, the names of members with aliases,
        # and the order of enums.
        own = {path: default.data for path, default in declared.defaults.items()}
        self.basis = [
            (shape.columns.get(t.path, own.get(t.path)), _has_aliases(t) and members, by_name and is_ordered_enum(t.cls))
            for t, members in zip(types, active)
        ]
        self._has_enum = any(t.members for t in types)
        self.noted: dict[bytes, Any] = {}  # The values in some of the records that the running command has read or written.
        # A record returns values of exactly these classes as they were written. It is empty if a field may come back changed.
        is_plain = is_class(declared.row) and all(t.path in shape.columns and (t.cls in SCALARS or t.kind == "enum") for t in types)
        self._plain_classes = [t.cls for t in types] if is_plain else []

    def take_entries(self, other: Index) -> None:
        """Shares the entries of an index with the same basis."""
        self.entries = other.entries
        self.missing_kinds.update(other.missing_kinds)
        for position, kinds in self.time_kinds.items():
            kinds.update(other.time_kinds[position])

    def place_of(self, row: Any) -> Place:
        """Returns the indexed values, without the key."""
        values: Place = self.values_of(row) if len(self.names) > 1 else (self.values_of(row),)
        return values

    def write_bound(self, parts: tuple[Any, ...]) -> bytes:
        writers = self._bound_writers
        if len(parts) > len(writers):
            raise TypeError(f"a bound has {len(parts)} parts, but the index has only {len(writers)}, of which the key is the last")
        return b"".join([write(part) for write, part in zip(writers, parts)])

    def _write_each(self, values: Place) -> bytes:
        return b"".join([write(value) for write, value in zip(self._value_writers, values)])

    def entry(self, stored: bytes, values: Any) -> bytes:
        """Takes the result of ``values_of``."""
        return escaped(self._write_values(values)) + stored + _packed_length(len(stored))

    def note(self, record: bytes, row: Any) -> None:
        """Notes the values of an object, if its record is sure to have the same."""
        if classes := self._plain_classes:
            values = self.values_of(row)
            if type(values) is classes[0] if len(classes) == 1 else list(map(type, values)) == classes:
                self.noted[record] = values

    def follow(self, stored: bytes, old: bytes, new: bytes) -> None:
        """Moves the entry of a key from one noted record to another. Empty bytes stand for no row."""
        before, after = self.noted.get(old), self.noted.get(new)
        if not old or not new or self._has_enum or before != after:  # Comparing members of an enum could run code of the application.
            self.move(old and self.entry(stored, before), new and self.entry(stored, after))

    def load(self, runs: list[list[bytes]], check_stop: Callable[[], object]) -> None:
        """Takes all entries, in sorted lists. If ``check_stop`` raises an exception, the index is unchanged."""
        self.entries.load(_merged(runs, check_stop), sum(map(len, runs)), 0)

    def move(self, old: bytes, new: bytes) -> None:
        """Replaces an entry. Empty bytes stand for none."""
        if old == new:
            return
        if old:
            self.entries.replace(old, old, b"")
        if new:
            self.entries.replace(new, b"", new)
