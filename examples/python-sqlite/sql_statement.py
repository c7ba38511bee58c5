"""Executes a client's statement, and refuses it if servers could disagree about it or be stopped by it."""

from __future__ import annotations

import contextlib
import json
import re
import sqlite3
from collections.abc import Callable
from typing import Any, NoReturn, Optional

import oarlock

# Clients must not use functions whose result differs between servers, or actions that only the state machine may take.
FORBIDDEN_FUNCTIONS = {"random", "randomblob", "date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff", "load_extension",
             "last_insert_rowid", "changes", "total_changes", "sqlite_version"}  # fmt: skip
FORBIDDEN_ACTIONS = {sqlite3.SQLITE_TRANSACTION, sqlite3.SQLITE_SAVEPOINT, sqlite3.SQLITE_ATTACH, sqlite3.SQLITE_DETACH, sqlite3.SQLITE_PRAGMA}
# These errors depend only on the statement and the data, so they are results. Others, such as a full disk or a damaged
# file, stop this replica.
REFUSALS = {sqlite3.SQLITE_ERROR, sqlite3.SQLITE_AUTH, sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG}

# Version 2 refuses more. Version 1 keeps its rules, because existing logs must replay with their original results.
FORBIDDEN_WORDS = re.compile("rollback|autoincrement|_rowid_|oarlock_|sqlite_|pragma_|dbstat|fts3_tokenizer|fts5_source_id", re.IGNORECASE)
VARYING_FUNCTIONS = FORBIDDEN_FUNCTIONS | {"current_date", "current_time", "current_timestamp"}
STEPS_MAX = 50_000_000  # Instructions of SQLite's virtual machine. Unlike a time limit, this is the same on every server.
STEPS_PER_CHECK = 10_000
BYTES_MAX = 16 << 20  # the size limit for a value, a row and a result
ROWID_MAX = 2**63 - 1


class Refused(oarlock.CommandError):
    """The result of a statement that has changed nothing."""

    def __init__(self, reason: str) -> None:
        super().__init__(json.dumps({"error": reason}))


def quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class Statement:
    """One execution of a client's ``[statement, [values]]``. It raises Refused for an error that every server has."""

    def __init__(self, db: sqlite3.Connection, call: bytes) -> None:
        self.db, self.call, self.steps = db, call, 0
        self.tables: set[str] = set()  # the tables that the statement and its triggers insert into or update
        self.violation = ""  # the rule of version 2 that the statement breaks

    def write(self, version: int, keep: bool = True) -> bytes:
        self.db.execute("savepoint command")
        succeeded = False
        try:
            result, succeeded = self.run(self.write_1 if version == 1 else self.write_2, REFUSALS), True
            return result
        finally:
            if self.db.in_transaction:
                if not (succeeded and keep):
                    self.db.execute("rollback to command")
                self.db.execute("release command")

    def read(self) -> bytes:
        self.db.execute("pragma query_only = on")
        try:
            return self.run(self.execute_limited, REFUSALS | {sqlite3.SQLITE_READONLY})
        finally:
            self.db.execute("pragma query_only = off")

    def run(self, execute: Callable[[str, Any], dict[str, Any]], refusals: set[int]) -> bytes:
        try:
            statement, values = json.loads(self.call)
            return json.dumps(execute(statement, values), default=bytes.hex).encode()
        except sqlite3.Error as error:
            if not self.violation and getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 255 not in refusals:
                raise
            raise Refused(self.violation or str(error)) from error
        except (ValueError, TypeError, OverflowError, RecursionError) as error:
            raise Refused(f"expected [statement, [values]]: {error}") from error
        finally:
            self.db.set_authorizer(None)

    def refuse(self, violation: str) -> NoReturn:
        self.violation = violation
        raise Refused(violation)

    def write_1(self, statement: str, values: Any) -> dict[str, Any]:
        def authorize(action: int, one: Optional[str], two: Optional[str], *_: object) -> int:
            forbidden = (one or "").startswith("oarlock_") or (two or "").lower() in FORBIDDEN_FUNCTIONS or action in FORBIDDEN_ACTIONS
            return sqlite3.SQLITE_DENY if forbidden else sqlite3.SQLITE_OK

        if "rollback" in str(statement).lower():  # `insert or rollback` would undo the commands before it, too
            raise Refused("a statement must not contain the word rollback")
        self.db.set_authorizer(authorize)
        cursor = self.db.execute(statement, values)
        return {"rows": cursor.fetchall(), "changed": cursor.rowcount}

    def write_2(self, statement: str, values: Any) -> dict[str, Any]:
        # The authorizer is not told of every name: for example, not of the source in `insert into a select * from b`.
        if word := FORBIDDEN_WORDS.search(statement):
            self.refuse(f"a statement must not contain the word {word[0].lower()}, except in its parameters")
        # Nor is it told of the functions in defaults and constraints. The compiled program has them, and all triggers.
        self.db.set_authorizer(self.authorize)
        for _, opcode, _, _, _, operand, *_ in self.db.execute("explain " + statement, values).fetchall():
            if "Func" in opcode and (name := operand.partition("(")[0]) in VARYING_FUNCTIONS:
                self.refuse(f"{name}() can differ between servers; compute the value in the client and pass it as a parameter")
        result = self.execute_limited(statement, values)
        self.db.set_authorizer(None)
        for table in sorted(self.tables):
            if self.highest_rowid(table) == ROWID_MAX:
                self.refuse(f"a rowid must be less than {ROWID_MAX}, because SQLite chooses later ones at random")
        return result

    def highest_rowid(self, table: str) -> Any:
        if not self.db.execute("select 1 from sqlite_master where type = 'table' and name = ?", (table,)).fetchone():
            return None  # Reading a view could take any time.
        try:
            return self.db.execute(f"select max(_rowid_) from {quote(table)}").fetchone()[0]
        except sqlite3.Error as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
                raise
            return None  # The table has no rowids.

    def authorize(self, action: int, one: Optional[str], two: Optional[str], database: Optional[str], _: object) -> int:
        if action in FORBIDDEN_ACTIONS or action in (sqlite3.SQLITE_ANALYZE, sqlite3.SQLITE_CREATE_VTABLE):
            self.violation = "transactions, attach, pragma, analyze and virtual tables cannot be replicated"
        elif action == sqlite3.SQLITE_INSERT and database == "temp":
            self.violation = "temporary tables, views and triggers cannot be replicated, because a restart loses them"
        elif (one or "").lower().startswith("oarlock_"):
            self.violation = f"{one} belongs to the server"
        elif action in (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE) and one:
            self.tables.add(one)
        return sqlite3.SQLITE_DENY if self.violation else sqlite3.SQLITE_OK

    def count_steps(self) -> bool:
        self.steps += STEPS_PER_CHECK
        if self.steps > STEPS_MAX:
            self.violation = f"the statement needs more than {STEPS_MAX} steps; divide it into smaller ones"
        return self.steps > STEPS_MAX

    def execute_limited(self, statement: str, values: Any) -> dict[str, Any]:
        self.db.set_authorizer(self.authorize)
        self.db.set_progress_handler(self.count_steps, STEPS_PER_CHECK)
        length_max = self.db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, BYTES_MAX)
        try:
            with contextlib.closing(self.db.cursor()) as cursor:
                rows, size = [], 0
                for row in cursor.execute(statement, values):
                    rows.append(row)
                    size += sum(8 + (len(value) if isinstance(value, (str, bytes)) else 0) for value in row)
                    if size > BYTES_MAX:
                        self.refuse(f"the result is larger than {BYTES_MAX} bytes; select fewer rows")
                return {"rows": rows, "changed": cursor.rowcount}
        finally:
            self.db.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, length_max)
            self.db.set_progress_handler(None, 0)
