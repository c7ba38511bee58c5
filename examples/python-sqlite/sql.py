"""A replicated SQLite: every server has the whole database in a file of its own.

    python sql.py MEMBERS ID             runs one server, with its log in data/ID and its database in ID.db
    python sql.py MEMBERS 'SQL' VALUE…   executes a statement, with values for its question marks

MEMBERS is a list such as 1@127.0.0.1:7301,2@127.0.0.1:7302,3@127.0.0.1:7303. It can also be a configuration file, which
`python sql.py init FILE` writes for three servers on this machine. The databases are then beside that file.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import sqlite3
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, BinaryIO, Optional

import oarlock
from sql_statement import Refused, Statement, quote

TABLES = """create table if not exists oarlock_index(only integer primary key, value integer);
            create table if not exists oarlock_records(key blob primary key, value blob)"""


class Database(oarlock.DurableSyncer, oarlock.Versioned, oarlock.Admitter):
    """Each command is an SQL statement with its parameters. A batch runs in one transaction, ended by ``commit``."""

    def __init__(self, path: Path) -> None:
        self.path, self.version = path, 2
        self.db = self.open(path)
        self.file = path.stat()
        # Between restore and commit, `replaced` holds the previous database.
        self.replaced: Optional[sqlite3.Connection] = None
        self.batch: list[bytes] = []  # the commands that have succeeded since the last commit

    def open(self, path: Path) -> sqlite3.Connection:
        # The statement cache is off, because a cached statement would skip the authorizer.
        db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, cached_statements=0)
        # With these settings, a commit does not wait for the disk.
        db.executescript("pragma journal_mode = wal; pragma synchronous = normal;" + TABLES)
        db.execute(f"pragma journal_size_limit = {16 << 20}")  # The -wal file shrinks after a restore or a snapshot.
        for clock in "current_date", "current_time", "current_timestamp":
            db.create_function(clock, 0, None)  # Calling the function now fails, even as the default value of a column.
        return db

    def versions(self) -> tuple[int, int]:
        return 1, 2

    def set_version(self, active: int) -> None:
        self.version = active

    def migrate(self, to: int, entry: oarlock.Entry) -> None:
        self.begin()
        # Version 1 let clients attach triggers and indexes to the server's tables.
        attached = "select type, name from sqlite_master where type in ('trigger', 'index') and sql not null and lower(tbl_name) in (?, ?)"
        for kind, name in self.db.execute(attached, ("oarlock_index", "oarlock_records")).fetchall():
            self.db.execute(f"drop {kind} {quote(name)}")

    def admit(self, command: bytes) -> None:
        """While version 1 is active, the leader tries each command under the rules of version 2, and undoes it."""
        if self.version == 1:
            trial = Statement(self.db, command)
            with contextlib.suppress(Refused):  # Other errors may depend on commands that are not applied yet.
                trial.write(version=2, keep=False)
            if trial.violation:
                raise oarlock.RejectedError(trial.violation)

    def begin(self) -> None:
        if not self.db.in_transaction:
            self.db.execute("begin")
            # When a statement reaches STEPS_MAX, SQLite rolls back the whole transaction, with the earlier commands.
            for command in self.batch:
                try:
                    Statement(self.db, command).write(self.version)
                except Refused as refusal:
                    raise RuntimeError("a command that had succeeded failed when it was repeated") from refusal

    def apply(self, entry: oarlock.Entry) -> bytes:
        self.begin()
        result = Statement(self.db, entry.command).write(self.version)
        self.batch.append(bytes(entry.command))
        return result

    def query(self, request: bytes) -> bytes:
        try:
            return Statement(self.db, request).read()
        except Refused as refusal:
            return refusal.payload

    def load(self) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        index = self.db.execute("select value from oarlock_index").fetchone()
        return (index[0] if index else 0), self.db.execute("select key, value from oarlock_records").fetchall()

    def commit(self, index: int, records: list[tuple[bytes, Optional[bytes]]], replace: bool) -> None:
        self.begin()
        if replace:
            self.db.execute("delete from oarlock_records")
        self.db.execute("insert or replace into oarlock_index(only, value) values (1, ?)", (index,))
        self.db.executemany("delete from oarlock_records where key = ?", [(key,) for key, value in records if value is None])
        self.db.executemany("insert or replace into oarlock_records(key, value) values (?, ?)", [r for r in records if r[1] is not None])
        self.db.execute("commit")
        self.batch.clear()
        # SQLite copies the database in one transaction, so other programs that read the file never see a partial state.
        if self.replaced is not None:
            restored, self.db, self.replaced = self.db, self.replaced, None
            restored.backup(self.db)
            restored.close()
            self.remove_restore_files()

    def sync(self, index: int) -> None:
        """A commit is in the -wal file until SQLite has copied it to the database file and synced that file."""
        self.require_file()
        # Do not open the database file here: closing it would release SQLite's locks.
        for name in f"{self.path}-wal", self.path.parent:
            descriptor = os.open(name, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)

    def require_file(self) -> None:
        """SQLite keeps writing to a deleted file, whose contents the next start will not find."""
        if not self.path.exists() or not os.path.samestat(self.path.stat(), self.file):
            raise OSError(f"{self.path} was deleted or replaced: remove it with its -wal and -shm files, and restart the server")

    def prepare_snapshot(self) -> sqlite3.Connection | bytes:
        """Begins a read transaction, which does not see later commits."""
        if self.db.in_transaction or self.replaced is not None:
            return self.db.serialize()  # Without `reopen`, the checks of oarlock.testing do not call commit.
        self.require_file()
        view = sqlite3.connect(self.path, isolation_level=None, check_same_thread=False)
        view.executescript("begin; select * from oarlock_index")
        return view

    def write_snapshot(self, prepared: sqlite3.Connection | bytes, writer: BinaryIO) -> None:
        if isinstance(prepared, bytes):
            writer.write(prepared)
            return
        copy = Path(f"{self.path}.copy")
        copy.unlink(missing_ok=True)  # A killed server may have left one.
        try:
            with contextlib.closing(prepared), contextlib.closing(sqlite3.connect(copy)) as target:
                target.executescript("pragma journal_mode = off; pragma synchronous = off")
                prepared.backup(target)
            with copy.open("rb") as file:
                shutil.copyfileobj(file, writer)
        finally:
            copy.unlink(missing_ok=True)

    def restore(self, reader: BinaryIO) -> None:
        new = self.remove_restore_files()  # SQLite would apply the -wal of an interrupted restore to this database
        with new.open("wb") as file:
            file.write(header := reader.read(100))
            shutil.copyfileobj(reader, file)
            page_bytes, pages = int.from_bytes(header[16:18]), int.from_bytes(header[28:32])
            if pages == 0 or file.tell() != pages * (65536 if page_bytes == 1 else page_bytes):
                raise ValueError("the snapshot is not a whole SQLite database")
        self.replaced, self.db, self.batch = self.db, self.open(new), []

    def remove_restore_files(self) -> Path:
        for end in ".new-wal", ".new-shm", ".new":
            Path(f"{self.path}{end}").unlink(missing_ok=True)
        return Path(f"{self.path}.new")


def parse_members(text: str) -> dict[int, str]:
    """Returns the members in a list, or none if the text is the path of a configuration file."""
    if not re.match(r"\d+@.*:", text):
        return {}
    return oarlock.parse_members(text)


def main(config: str, what: str, *values: str) -> None:
    members = parse_members(config)
    if config == "init":
        cluster = oarlock.Config.generate(3, "data", 7301)
        cluster.write(what)
        for member in cluster.members:
            oarlock.format(what, member)
    elif what.isdigit():
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # Leaving the block transfers leadership.
        options = oarlock.NodeOptions(f"data/{what}", cluster="sql", members=members)
        folder = Path.cwd() if members else Path(config).parent
        database = Database(folder / f"{what}.db")
        with oarlock.Server(options if members else config, int(what), database, application="sqlite example") as server:
            server.wait_stopped()
    else:
        client = oarlock.Client(servers=members.values()) if members else oarlock.Client(config)
        with client:
            call: Any = client.query if what.lstrip().lower().startswith(("select", "with")) else client.propose
            print(call(json.dumps([what, values]).encode(), timeout=10).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
