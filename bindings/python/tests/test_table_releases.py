"""Generated classes with tables equal dicts through a first schema, restarts, rollbacks and a series of releases.
The releases also turn atomic commands on and off, and add and drop indexes.

With OARLOCK_SEED, the tests run more and other examples.
"""

from __future__ import annotations

import contextlib
import copy
import io
import random
import threading
import types
import warnings
from typing import Any, Optional

import pytest
from conftest import SEED
from generated_tables import FIRST_SEEDS, GENERATIONS, Oracle, Program, choose_sizes, random_tables
from one_replica import announce, snapshot_of
from test_replicated_edits import SERVERS, SHOW, RealGroup

import oarlock
from oarlock._classes import _replicated
from oarlock._msgpack import pack, unpack
from oarlock._tables import _records, _row_codec
from oarlock._tables._declarations import Declaration
from oarlock._tables._indexes import Indexes
from oarlock._tables._initial_locals import InitialLocals
from oarlock._tables._rows import Rows
from oarlock._tables._table_set import TableSet
from oarlock._tables._undo import FieldUndo
from oarlock._tables._used_rows import UsedRows


class BareGroup:
    """Replicas without servers. Each entry of the log is a function of a replica."""

    def __init__(self, programs: list[Program], level: int) -> None:
        self.level, self.items, self.log = level, None, []
        self.replicas = {server: program.replica() for server, program in zip(SERVERS, programs)}
        self.results: dict[int, bytes] = {}  # Those of the commands under a schema, by their place in the log.
        self.stored: dict[int, Any] = dict.fromkeys(SERVERS)
        for replica in self.replicas.values():
            announce(replica, None, 0)

    def _append(self, entry: Any) -> list[Any]:
        self.log.append(entry)
        return [entry(replica) for replica in self.replicas.values()]

    def _restore(self, replica: oarlock.Replica, items: Optional[list[str]], data: bytes) -> None:
        announce(replica, items, self.level)
        replica.restore(io.BytesIO(data))

    def restart(self, server: int, program: Program, how: str) -> None:
        if how == "stop":
            self.snapshot(server)
        elif how == "join":
            self.stored[server] = self.stored[server % 3 + 1]
        replica, index = program.replica(), 0
        if server == 2:  # A program may supply the object.
            replica.state = program.kind()
        announce(replica, None, 0)
        if self.stored[server]:
            index, items, writer, prepared = self.stored[server]
            writer.write_snapshot(prepared, data := io.BytesIO())  # Commands have run since it was prepared.
            self._restore(replica, items, data.getvalue())
        self._replay(replica, index)
        self.replicas[server] = replica

    def _replay(self, replica: oarlock.Replica, start: int) -> None:
        for index in range(start, len(self.log)):
            result = self.log[index](replica)
            assert index not in self.results or without_names(result) in (self.results[index], DROPPED)

    def replay_all(self, program: Program) -> None:
        """Gives the whole log to a new program."""
        announce(replica := program.replica(), None, 0)
        self._replay(replica, 0)
        assert replica.query(SHOW) == self.replicas[1].query(SHOW)

    def snapshot(self, server: int) -> None:
        replica = self.replicas[server]
        if not replica._inspection()["dropped"]:
            self.stored[server] = len(self.log), self.items, replica, replica.prepare_snapshot()

    def propose(self, command: bytes) -> bytes:
        results = self._append(lambda replica: replica.apply(oarlock.Entry(1, 1, 1, command)))
        assert len(set(map(without_names, results)) - {DROPPED}) <= 1 or self.items is None
        if self.items is not None and set(results) != {DROPPED}:
            self.results[len(self.log) - 1] = without_names(max(results, key=len))
        return max(results, key=len)

    def query(self, server: int, request: bytes) -> bytes:
        return self.replicas[server].query(request)

    def activate(self, items: list[str]) -> None:
        before, self.items = self.items, items
        self._append(lambda replica: (announce(replica, before, self.level), replica.change_schema(items), announce(replica, items, self.level)))

    def backup(self) -> Any:
        return self.items, snapshot_of(self.replicas[1])

    def roll_back(self, backup: Any) -> None:
        items = self.items
        self._append(lambda replica: (self._restore(replica, *backup), items == backup[0] or replica.change_schema(items)))

    def verify(self) -> None:
        complete = [replica for replica in self.replicas.values() if not replica._inspection()["dropped"]]
        assert len({(replica.state_hash(), snapshot_of(replica)) for replica in complete}) <= 1
        for replica in complete:
            assert not replica._inspection()["problems"]
            for rows in replica._tables._tables.values():
                assert (sum(map(_records.digest, rows.records.scan(b"", None))) - rows.records.sum) % 2**64 == 0

    def close(self) -> None:
        pass


DROPPED = pack(["", ""])  # The result of a program that lacks the table.
UNDONE = "TypeError: the command was undone, because "


def without_names(result: bytes) -> bytes:
    """The cause of an undo names a table and a field, which a release may have renamed."""
    return pack([UNDONE, None]) if unpack(result)[0].startswith(UNDONE) else result


def call_of(name: str, seed: int, active: int, spoils: bool = False) -> bytes:
    return pack({"Method": "run", "Args": {"Name": name, "Seed": seed, "Active": active, "Spoils": spoils}})


class Series:
    def __init__(self, seed: int, real: bool) -> None:
        self.rng = random.Random(seed)
        tables = random_tables(self.rng)
        self.atomic = [self.rng.random() < 0.5 for _ in range(GENERATIONS)]
        self.programs = [Program(tables, generation, self.atomic[generation]) for generation in range(GENERATIONS)]
        self.level = 3 if real else self.rng.choice([1, 2, 3, 3])
        self.oracles = [Oracle(tables, generation, self.level) for generation in range(GENERATIONS)]
        self.state, self.active = self.oracles[0].activated(types.SimpleNamespace()), 0
        self.running, self.backups = dict.fromkeys(SERVERS, 0), []
        self.group: Any = RealGroup(self.programs[0]) if real else self._bootstrap()
        self.is_atomic = all(self.atomic[generation] for generation in self.running.values())

    def _bootstrap(self) -> BareGroup:
        """The initial members may have different programs. A leader without tables admits commands before the first schema."""
        self.running[3] = self.rng.randrange(2)
        group = BareGroup([self.programs[generation] for generation in self.running.values()], self.level)
        pytest.raises(oarlock.RejectedError, group.replicas[1].admit, call_of("main", 0, 0))
        if self.rng.random() < 0.5:
            group.propose(pack({"Method": "", "Args": {"Versions": {"run": 1}}}))
            for seed in range(FIRST_SEEDS):
                expected = self._expect(copy.deepcopy(self.state), "main", seed)
                result = unpack(group.propose(call_of("main", seed, 0)))
                assert result == expected or "is not active, so the row was not stored" in result[0]
                assert unpack(group.query(1, SHOW))[1] == self.oracles[0].show(self.state)
        group.activate(sorted(set.intersection(*(set(replica.schema()) for replica in group.replicas.values()))))
        return group

    def _expect(self, state: Any, name: str, seed: int) -> list[Any]:
        try:
            return ["", self.oracles[self.active].run(state, name, seed, self.active)]
        except LookupError as error:
            return [f"LookupError: {error}", None]

    def _work(self) -> None:
        for _ in range(self.rng.randrange(4)):
            name, seed = self.rng.choice(["main", *self.oracles[self.active].tables]), self.rng.randrange(1 << 30)
            before, spoils = copy.deepcopy(self.state), self.is_atomic and name == "main" and self.rng.random() < 0.15
            expected, result = self._expect(self.state, name, seed), self.group.propose(call_of(name, seed, self.active, spoils))
            if self.is_atomic and (spoils or expected[0]):
                self.state = before
            if spoils and not expected[0]:
                assert unpack(result)[0].startswith(UNDONE)
                continue
            assert unpack(result) == expected or (result == DROPPED and name not in self.oracles[max(self.running.values())].tables)
        if self.rng.random() < 0.3:
            self.group.snapshot(self.rng.choice(SERVERS))
        if self.backups and self.rng.random() < 0.15:
            backup, state = self.rng.choice(self.backups)
            self.group.roll_back(backup)
            self.state = self.oracles[self.active].activated(copy.deepcopy(state))

    def _compare(self, server: int) -> None:
        oracle = self.oracles[self.running[server]]
        assert unpack(self.group.query(server, SHOW)) == ["", oracle.show(oracle.activated(copy.deepcopy(self.state)))]
        self.group.verify()

    def _restart(self, server: int, generation: int) -> None:
        drops = self.oracles[self.active].tables.keys() - self.oracles[max(self.running.values())].tables.keys()
        self.running[server] = generation
        self.group.restart(server, self.programs[generation], self.rng.choice(["kill", "stop", "kill" if drops else "join"]))
        self._work()
        self._compare(server)

    def run(self) -> None:
        for generation in range(1, GENERATIONS):
            self._work()
            if isinstance(self.group, BareGroup):
                self.backups.append((self.group.backup(), copy.deepcopy(self.state)))
            for server in self.rng.sample(SERVERS, 3):
                for step in self.rng.choice([[0], [0], [0], [0, -1, 0]]):
                    self._restart(server, generation + step)
            self.group.activate(self.programs[generation].replica().schema())
            self.state, self.active = self.oracles[generation].activated(self.state), generation
            self.is_atomic = self.atomic[generation]
            self._work()
            self._compare(1)
        self._restart(2, self.active)
        if isinstance(self.group, BareGroup):
            self.group.replay_all(self.programs[-1])


def run_series(number: int, monkeypatch: pytest.MonkeyPatch, real: bool = False) -> None:
    choose_sizes(monkeypatch, random.Random(f"{SEED} {number}"))
    monkeypatch.setattr(_replicated, "CHECKS", ())  # Searching the generator would take half the time.
    series = Series(1000 * SEED + number, real)
    with contextlib.closing(series.group), warnings.catch_warnings(record=True) as caught:
        series.run()
    # The commands move rows and raise exceptions.
    assert not [each.message for each in caught if "a Table shares nothing" in str(each.message)]


@pytest.mark.parametrize("number", range(20 if SEED else 8))
def test_generated_programs_with_tables_equal_dicts(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    run_series(number, monkeypatch)


@pytest.mark.parametrize("number", range(2 if SEED else 1))
def test_generated_programs_with_tables_equal_dicts_on_servers(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    run_series(number, monkeypatch, real=True)


_extend, _announce, _objects = Declaration.extend, TableSet.announce, Rows._objects


def _extend_with_own_defaults(self: Declaration, *arguments: Any) -> Any:
    shape = _extend(self, *arguments)
    return shape._replace(columns={path: data and self.defaults[path].data for path, data in shape.columns.items()})


def _run_without_handler(self: TableSet, function: Any, state: Any, call: Any) -> Any:
    self._command.thread = threading.get_ident()
    result = function(state, call)
    self._end_command(state)
    self._command.thread = 0
    return result


def _replica_that_follows_its_program(self: Program) -> oarlock.Replica:
    replica = oarlock.Replica(self.kind)
    tables = replica._tables

    def announce_with_own_choice(schema: Any) -> None:
        _announce(tables, schema)
        tables._command.is_atomic = replica.model.options.atomic

    tables.announce = announce_with_own_choice
    return replica


BUGS = {
    "a view shares the list of pages": (_records.Records, "view", lambda self: self._pages),
    "a loop overlooks writes to its page": (_records.Records, "__getattribute__", lambda self, name: name != "_changes" and object.__getattribute__(self, name)),
    "a loop visits new keys": (Rows, "_objects", lambda self, records, with_rows, loop: _objects(self, records, with_rows, loop + 9)),
    "clear keeps the command's objects": (Rows, "clear", lambda self: self.records.clear()),
    "an exception skips the write-back": (TableSet, "_run", _run_without_handler),
    "older rows follow a changed default": (Declaration, "extend", _extend_with_own_defaults),
    "columns have the program's order": (_row_codec.Shape, "fields_of", lambda self, t: [f for f in t.fields if f.type.path in self.columns]),
    "tables are active before the first schema": (TableSet, "announce", lambda self, schema: schema.items and _announce(self, schema)),
    "an atomic program does not wait for the schema": (Program, "replica", _replica_that_follows_its_program),
    "an undo forgets the other fields": (FieldUndo, "undo", lambda *_: 0.0),
    "an undo judges local attributes only by bytecode": (InitialLocals, "omit_shared", lambda self, _: self.empty.clear()),
    "an undo forgets a clear": (_records.Records, "become", lambda *_: None),
    "an undo forgets the entries of a cleared index": (Indexes, "put_back", lambda *_: None),
    "a loop overlooks the command's changes": (UsedRows, "take_changed", lambda *_: {}),
}


def test_every_known_bug_replaces_something_that_exists() -> None:
    assert [bug for bug, (owner, name, _) in BUGS.items() if not hasattr(owner, name)] == []


@pytest.mark.skipif(not SEED, reason="only for `make long RUN=python-bugs`")
@pytest.mark.parametrize("bug", BUGS)
def test_generated_programs_with_tables_find_a_known_bug(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises((AssertionError, ValueError, TypeError)):  # A wrong row may already fail the building of an index.
        for number in range(300):
            run_series(number, monkeypatch)
