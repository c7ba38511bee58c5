"""The formats of tables. Stored data has them, so the expected values here must never change."""

from __future__ import annotations

import collections
import datetime
import decimal
import enum
import io
import uuid
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path
from typing import Any, NamedTuple, Optional, Union

import pydantic
import pytest
from one_replica import OneReplica, snapshot_of, start, upgraded

import oarlock
from oarlock._tables._sections import MAGIC, Capture, read_section

GOLDEN = Path(__file__).parent / "testdata" / "tables-1.snapshot"
UTC = datetime.timezone.utc


def sections_of(snapshot: bytes) -> list[bytes]:
    reader, sections = io.BytesIO(snapshot), []
    assert reader.read(3) == MAGIC
    while reader.tell() < len(snapshot):
        sections.append(b"".join(read_section(reader)))
    return sections


def record_of(key_hint: Any, key: Any, hint: Any, row: Any) -> bytes:
    kind = oarlock.replicated(make_dataclass("One", [("rows", oarlock.Table[key_hint, hint], field(default_factory=oarlock.Table))]))
    replica = oarlock.Replica(kind)
    replica.state = kind(oarlock.Table({key: row}))
    restored = start(oarlock.Replica(kind), replica.schema(), source=replica)
    assert repr(list(restored.state.rows.items())) == repr([(key, row)])
    assert snapshot_of(restored) == snapshot_of(replica)
    return sections_of(snapshot_of(replica))[2]


KEYS = [
    (0, "80"), (1, "8101"), (255, "81ff"), (256, "820100"), (-1, "7f"), (-2, "7efe"), (-256, "7e00"), (-257, "7dfeff"),
    (0xF5F6, "82 f501 f502"), ("", "0001"), ("a\0é\ud800", "61 00ff c3a9 eda080 0001"), (b"\0\1", "00ff 01 0001"),
    (uuid.UUID(int=258), "00" * 14 + "0102"), (datetime.datetime(1970, 1, 1, 0, 0, 1, tzinfo=UTC), "83 0f4240"), (("a", 1), "610001 8101"),
    (False, "00"), (True, "01"), (datetime.date.min, "000001"), (datetime.date(2030, 1, 2), "0b4ed7"), ((True, datetime.date.max), "01 37b9db"),
]  # fmt: skip


@pytest.mark.parametrize("key, expected", KEYS, ids=ascii)
def test_a_key_keeps_its_bytes(key: Any, expected: str) -> None:
    assert record_of(tuple[tuple(map(type, key))] if type(key) is tuple else type(key), key, None, None) == bytes.fromhex(f"f6 {expected} c0")


class Access(enum.Flag):
    W = 1
    R = 2


class Point(NamedTuple):
    y: int
    x: int


class Ticket(pydantic.BaseModel):
    title: str
    done: bool = False


ROWS = [
    (int, 300, "cd012c"), (int, 1 << 64, "c9 00000009 00 010000000000000000"), (int, -10, "f502"), (float, -0.0, "cb8000000000000000"),
    (float, -float("nan"), "cb7ff8000000000000"), (str, "\ud800", "a3eda080"), (bytes, b"a", "c40161"), (bytearray, bytearray(b"a"), "c40161"),
    (Optional[bool], True, "c3"), (decimal.Decimal, decimal.Decimal("1.50"), "a4312e3530"), (Access, Access.W | Access.R, "a3527c57"),
    (datetime.date, datetime.date(2030, 1, 2), "aa323033302d30312d3032"), (list[int], [1, 2], "920102"), (tuple[int, str], (1, ""), "9201a0"),
    (collections.deque[int], collections.deque([1], 5), "920501"), (dict[str, int], {"b": 1, "a": 2}, "82 a16201 a16102"),
    (collections.Counter[tuple[int, int]], collections.Counter([(2, 3)]), "81 920203 01"), (Union[int, str], 1, "92 a3696e74 01"),
    (Any, {"a": [None]}, "81a16191c0"), (Point, Point(y=1, x=2), "920201"), (Ticket, Ticket(title="a"), "93 c2 04 a161"),
]  # fmt: skip


@pytest.mark.parametrize("hint, row, expected", ROWS, ids=ascii)
def test_a_row_keeps_its_bytes(hint: Any, row: Any, expected: str) -> None:
    assert record_of(int, 0, hint, row) == bytes.fromhex(f"f6 80 {expected}")


@dataclass
class User:
    name: str


@dataclass
class LaterUser(User):
    age: int = 7


@oarlock.replicated
@dataclass
class First:
    users: oarlock.Table[int, User] = field(default_factory=oarlock.Table)
    due: oarlock.Table[tuple[datetime.datetime, int], None] = field(default_factory=oarlock.Table)
    total: int = 3

    @oarlock.command
    def add(self, key: int, user: User) -> None:
        self.users[key] = user


@oarlock.replicated
@dataclass
class Second(First):
    users: oarlock.Table[int, LaterUser] = field(default_factory=oarlock.Table)

    @oarlock.command
    def add(self, key: int, user: LaterUser) -> None:
        self.users[key] = user


USERS = {1: LaterUser("a"), 2: LaterUser("b"), 3: LaterUser("c", 8)}


def after_two_releases() -> oarlock.Replica:
    client = OneReplica(First)
    with client.connect() as first:
        first.add(1, User("a"))
    with upgraded(client, Second) as second:
        client.replica.change_schema(client.replica.schema())
        second.add(3, USERS[3])
        second.add(2, USERS[2])
    return client.replica


def test_a_state_keeps_its_schema_its_snapshot_and_its_hash() -> None:
    written, restored = after_two_releases(), oarlock.Replica(Second)
    restored.restore(io.BytesIO(GOLDEN.read_bytes()))
    assert [item for item in written.schema() if item.startswith(("state.Due", "state.Users"))] == [
        "state.Due table[tuple[datetime,int]]", "state.Due[] NoneType", "state.Users table[int]", "state.Users[] field=Age",
        "state.Users[] field=Name", "state.Users[] object", "state.Users[].Age default=07", "state.Users[].Age int", "state.Users[].Name str",
    ]  # fmt: skip
    assert sections_of(GOLDEN.read_bytes())[2:] == [b"", bytes.fromhex("f6 8101 91a161  f6 8102 91a162  f6 8103 92a16308")]
    for replica in (written, restored):
        assert (replica.state.users, snapshot_of(replica), replica.state_hash()) == (USERS, GOLDEN.read_bytes(), 0x6D93AFC1B7559180)


def test_a_damaged_snapshot_is_refused_and_changes_nothing() -> None:
    good, client = GOLDEN.read_bytes(), OneReplica(Second)
    with client.connect() as second:
        second.add(9, LaterUser("kept"))
    before, (head, fields, due, users) = client.snapshot(), sections_of(good)
    damaged = [good + b"\0", *(good[:at] for at in range(len(good))), *(good[:at] + bytes([good[at] ^ 4]) + good[at + 1 :] for at in range(len(good)))]
    unsorted = b"".join(b"\xf6\x81%c%b" % (key, b"x" * 3000) for key in (1, 3, 2))
    for sections in ([b"\1", fields], [head, fields[:-1], due, users], *([head, fields, due, rows] for rows in (users[:6], b"x" + users, unsorted))):
        Capture([[section] for section in sections]).write(data := io.BytesIO())
        damaged.append(data.getvalue())
    for data in damaged:
        pytest.raises(ValueError, client.replica.restore, io.BytesIO(data))
    assert client.snapshot() == before
