"""A replicated SQLite: every server has the whole database in a file of its own.

    python sql.py init CONFIG           writes a config for three servers on this machine
    python sql.py CONFIG ID             runs one server, with its database in CONFIG's folder
    python sql.py CONFIG 'SQL' VALUE…   executes a statement, with values for its question marks
"""

from __future__ import annotations

import json
import sqlite3
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, BinaryIO, Optional

import oarlock

TABLES = """create table if not exists oarlock_index(only integer primary key, value integer);
            create table if not exists oarlock_records(key blob primary key, value blob)"""
# Clients must not use functions whose result differs between servers, or actions that only the state machine may take.
FORBIDDEN_FUNCTIONS = {"random", "randomblob", "date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff", "load_extension",
             "last_insert_rowid", "changes", "total_changes", "sqlite_version"}  # fmt: skip
FORBIDDEN_ACTIONS = {sqlite3.SQLITE_TRANSACTION, sqlite3.SQLITE_SAVEPOINT, sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_DETACH, sqlite3.SQLITE_PRAGMA}
# These errors depend only on the statement and the data, so they are results. Others, such as a full disk or a damaged
# file, stop this replica.
REFUSALS = {sqlite3.SQLITE_ERROR, sqlite3.SQLITE_AUTH, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG}


class Database(oarlock.Durable):
    """Each command is an SQL statement with its parameters. A batch runs in one transaction, ended by ``commit``."""

    def __init__(self, path: Path) -> None:
        self.path, self.in_client_statement = path, False
        self.db = self.open(path)
        # Between restore and commit, `replaced` holds the previous database.
        self.replaced: Optional[sqlite3.Connection] = None

    def open(self, path: Path) -> sqlite3.Connection:
        # The statement cache is off, because a cached statement would skip `authorize`.
        db = sqlite3.connect(path, isolation_level=None, check_same_thread=False, cached_statements=0)
        # With these settings, a commit does not wait for the disk.
        db.executescript("pragma journal_mode = wal; pragma synchronous = normal;" + TABLES)
        for clock in "current_date", "current_time", "current_timestamp":
            db.create_function(clock, 0, None)  # Calling the function now fails, even as the default value of a column.
        db.set_authorizer(self.authorize)
        return db

    def authorize(self, action: int, one: Optional[str], two: Optional[str], *_: object) -> int:
        forbidden = (one or "").startswith("oarlock_") or (two or "").lower() in FORBIDDEN_FUNCTIONS or action in FORBIDDEN_ACTIONS
        return sqlite3.SQLITE_DENY if self.in_client_statement and forbidden else sqlite3.SQLITE_OK

    def run(self, call: bytes) -> bytes:
        try:
            statement, values = json.loads(call)
            if "rollback" in str(statement).lower():  # `insert or rollback` would undo the commands before it, too
                raise oarlock.CommandError(json.dumps({"error": "a statement must not contain the word rollback"}))
            self.in_client_statement = True
            cursor = self.db.execute(statement, values)
            return json.dumps({"rows": cursor.fetchall(), "changed": cursor.rowcount}, default=bytes.hex).encode()
        except sqlite3.Error as error:
            if getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 255 not in REFUSALS:
                raise
            raise oarlock.CommandError(json.dumps({"error": str(error)})) from error
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise oarlock.CommandError(json.dumps({"error": f"expected [statement, [values]]: {error}"})) from error
        finally:
            self.in_client_statement = False

    def apply(self, entry: oarlock.Entry) -> bytes:
        if not self.db.in_transaction:
            self.db.execute("begin")
        self.db.execute("savepoint command")
        try:
            return self.run(entry.command)
        except oarlock.CommandError:
            self.db.execute("rollback to command")  # A refused statement must change nothing.
            raise
        finally:
            self.db.execute("release command")

    def query(self, request: bytes) -> bytes:
        self.db.execute("pragma query_only = on")
        try:
            return self.run(request)
        except oarlock.CommandError as refusal:
            return refusal.payload
        finally:
            self.db.execute("pragma query_only = off")

    def load(self) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        index = self.db.execute("select value from oarlock_index").fetchone()
        return (index[0] if index else 0), self.db.execute("select key, value from oarlock_records").fetchall()

    def commit(self, index: int, records: list[tuple[bytes, Optional[bytes]]], replace: bool) -> None:
        if not self.db.in_transaction:
            self.db.execute("begin")
        if replace:
            self.db.execute("delete from oarlock_records")
        self.db.execute("insert or replace into oarlock_index values (1, ?)", (index,))
        self.db.executemany("delete from oarlock_records where key = ?", [(key,) for key, value in records if value is None])
        self.db.executemany("insert or replace into oarlock_records values (?, ?)", [r for r in records if r[1] is not None])
        self.db.execute("commit")
        # SQLite copies the database in one transaction, so other programs that read the file never see a partial state.
        if self.replaced is not None:
            restored, self.db, self.replaced = self.db, self.replaced, None
            restored.backup(self.db)
            restored.close()
            self.remove_restore_files()

    def prepare_snapshot(self) -> bytes:
        return self.db.serialize()

    def write_snapshot(self, prepared: bytes, writer: BinaryIO) -> None:
        writer.write(prepared)

    def restore(self, reader: BinaryIO) -> None:
        new = self.remove_restore_files()  # SQLite would apply the -wal of an interrupted restore to this database
        new.write_bytes(reader.read())
        self.replaced, self.db = self.db, self.open(new)

    def remove_restore_files(self) -> Path:
        for end in ".new-wal", ".new-shm", ".new":
            Path(f"{self.path}{end}").unlink(missing_ok=True)
        return Path(f"{self.path}.new")


def main(config: str, what: str, *values: str) -> None:
    if config == "init":
        cluster = oarlock.Config.generate(3, "data", 7301)
        cluster.write(what)
        for member in cluster.members:
            oarlock.format(what, member)
    elif what.isdigit():
        with oarlock.Server(config, int(what), Database(Path(config).with_name(f"{what}.db")), application="sqlite example") as server:
            server.wait_stopped()
    else:
        with oarlock.Client(config) as client:
            call: Any = client.query if what.lstrip().lower().startswith(("select", "with")) else client.propose
            print(call(json.dumps([what, values]).encode(), timeout=10).decode())


if __name__ == "__main__":
    main(*sys.argv[1:])
