"""The pages and the keys below a Table, against a dict and against the order of the keys themselves."""

from __future__ import annotations

import copy
import io
import itertools
import random
from typing import Any, Optional

import pytest
from conftest import SEED
from generated_tables import KEYS, choose_sizes

from oarlock._tables._index_order import value_writer
from oarlock._tables._keys import PARTS
from oarlock._tables._records import MARK, Records, digest, escaped, narrowed, unescaped
from oarlock._tables._sections import MAGIC, Capture, read_section

pytestmark = pytest.mark.seeded

KEY_CODEC = PARTS[bytes]
STORED = sorted(escaped(KEY_CODEC.write(key)) for key in KEYS[bytes])


def key_of(record: bytes) -> bytes:
    data = unescaped(record)
    return escaped(data[: KEY_CODEC.read(data, 0)[1]])


class History:
    """Makes the same random calls to Records and to a dict from keys to records."""

    def __init__(self, rng: random.Random) -> None:
        self.rng, self.records = rng, Records(key_of)
        self.want: dict[bytes, bytes] = {}
        self.deletes = 0.3

    def write(self) -> None:
        rng, key = self.rng, self.rng.choice(STORED)
        row = b"\xc4" + bytes(rng.choices(b"\0\1\2\xf5\xf6\xff", k=rng.randrange(1 << rng.randrange(8))))
        old, new = self.want.pop(key, b""), b"" if rng.random() < self.deletes else key + escaped(row)
        assert self.records.get(key) == old and unescaped(escaped(row)) == row
        if old != new:
            self.records.replace(key, old, new)
        if new:
            self.want[key] = new

    def scan(self) -> None:
        """A loop must yield each record as it is when the loop reaches it."""
        rng = self.rng
        start, stop = rng.choice([b"", rng.choice(STORED)]), rng.choice([None, rng.choice(STORED)])
        prefix, reverse = rng.choice([b"", rng.choice(STORED)[: rng.randrange(4)]]), rng.random() < 0.5
        keys = [key for key in STORED if start <= key and (stop is None or key < stop) and key.startswith(prefix)]
        wanted = (self.want[key] for key in (reversed(keys) if reverse else keys) if key in self.want)
        for got, want in itertools.zip_longest(self.records.scan(*narrowed((start, stop), prefix), reverse), wanted):
            assert got == want
            if rng.random() < 0.3:
                rng.choice([self.write, self.write, self.write, self.undo_clear])()

    def undo_clear(self) -> None:
        before, want = copy.copy(self.records), self.want
        self.records.clear()
        self.want = {}
        self.write()
        self.records.become(before)
        self.want = want

    def restore(self) -> None:
        """Returns to a view that is written only after further changes."""
        view, want, total = self.records.view(), self.want.copy(), self.records.sum
        self.write()
        Capture([view]).write(data := io.BytesIO())
        data.seek(len(MAGIC))
        self.records, self.want = Records(key_of), want
        self.records.load(read_section(data), len(want), total)

    def compare(self) -> None:
        assert b"".join(self.records.view()) == b"".join(MARK + self.want[key] for key in sorted(self.want))
        assert (self.records.count, self.records.sum % 2**64) == (len(self.want), sum(map(digest, self.want.values())) % 2**64)


def test_records_equal_a_dict_with_pages_and_frames_of_any_size(monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(SEED)
    for _ in range(12):
        choose_sizes(monkeypatch, rng)
        history = History(rng)
        for step in range(300):
            history.deletes = 0.8 if step // 75 % 2 else 0.2  # Pages split, and then become empty.
            rng.choices([history.write, history.scan, history.restore], [20, 5, 1])[0]()
            history.compare()


INTS = sorted({sign * (1 << bits) + step for sign in (1, -1) for bits in (*range(74), *range(990, 1016)) for step in (-1, 0, 1)})
LONG_INTS = [sign * (1 << bits) + step for sign in (1, -1) for bits in range(1016, 1040) for step in (-1, 0, 1)]


@pytest.mark.parametrize("cls", KEYS, ids=lambda cls: cls.__name__)
def test_the_bytes_of_keys_sort_as_the_keys_do(cls: type) -> None:
    keys = sorted({*KEYS[cls], *(INTS if cls is int else ())})
    encoded = [PARTS[cls].write(key) for key in keys]
    assert [PARTS[cls].read(b"." + data + b"\0\1", 1) for data in encoded] == [(key, 1 + len(data)) for key, data in zip(keys, encoded)]
    require_order(encoded)

    values: list[Optional[Any]] = [*sorted([*keys, *(LONG_INTS if cls is int else ())]), None]
    require_order(list(map(value_writer(cls, "a field", None, set(), set()), values)))


def require_order(encoded: list[bytes]) -> None:
    """Whatever follows a key in a record or an entry must not change its place."""
    for lower, higher in zip(encoded, encoded[1:]):
        assert escaped(lower) + b"\xff\xff" < escaped(higher)
