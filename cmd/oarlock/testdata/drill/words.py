"""The Durable application of the drill. It appends each command to a table in SQLite, and returns the total length.

Usage: words.py node CONFIG ID"""

from __future__ import annotations

import logging
import signal
import sqlite3
import sys
import zlib
from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

import oarlock


class Words(oarlock.Durable):
    """The database opens a transaction at the first change, and only ``commit`` ends it."""

    def __init__(self, path: Path) -> None:
        path.parent.mkdir(exist_ok=True)
        self.db = sqlite3.connect(path, check_same_thread=False)
        self.db.executescript("""
            pragma journal_mode = wal;
            pragma synchronous = normal;
            create table if not exists words (ends_at integer primary key, word blob);
            create table if not exists records (key blob primary key, value blob);
            create table if not exists applied (only integer primary key, value integer);
        """)

    def load(self) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        (index,) = self.db.execute("select coalesce(max(value), 0) from applied").fetchone()
        return index, self.db.execute("select key, value from records").fetchall()

    def commit(self, index: int, records: list[tuple[bytes, bytes | None]], replace: bool) -> None:
        if replace:
            self.db.execute("delete from records")
        self.db.executemany("replace into records values (?, ?)", records)
        self.db.execute("delete from records where value is null")
        self.db.execute("replace into applied values (1, ?)", (index,))
        self.db.commit()

    def append(self, word: bytes) -> int:
        length: int = self.db.execute("select coalesce(max(ends_at), 0) from words").fetchone()[0] + len(word)
        self.db.execute("insert into words values (?, ?)", (length, word))
        return length

    def apply(self, entry: oarlock.Entry) -> bytes:
        return b"%d" % self.append(entry.command)

    def query(self, request: bytes) -> bytes:
        return b"".join(word for (word,) in self.db.execute("select word from words order by ends_at"))

    def state_hash(self) -> int:
        return zlib.crc32(self.query(b""))

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(self.query(b""))

    def restore(self, reader: BinaryIO) -> None:
        self.db.execute("delete from words")
        self.append(reader.read())


config, server = Path(sys.argv[2]), sys.argv[3]
logging.basicConfig(level=logging.INFO)
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
words = Words(config.parent / "data" / server / "machine" / "words.db")
with oarlock.Node(config, int(server), words, application="drill") as node:
    node.wait_stopped()
