"""Tests of the SQLite example, with three servers in separate processes."""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
sql = pytest.importorskip("sql", exc_type=AttributeError, reason="sqlite3 names its errors from Python 3.11 on")
import oarlock  # noqa: E402
import oarlock.testing  # noqa: E402
import sql_statement  # noqa: E402

TIMEOUT = 120  # The timeout is in seconds. Only a failing test waits that long.
ROWS = 10_000
ALL = "select count(*), count(distinct v), sum(v) from t"


@pytest.fixture(autouse=True)
def close_databases(monkeypatch: pytest.MonkeyPatch):
    """Closes what a test leaves open. From Python 3.13, the garbage collector would warn of it in a later test."""
    connect = sql.sqlite3.connect
    with contextlib.ExitStack() as stack:

        def connect_until_the_end(*arguments, **options):
            return stack.enter_context(contextlib.closing(connect(*arguments, **{**options, "check_same_thread": False})))

        monkeypatch.setattr(sql.sqlite3, "connect", connect_until_the_end)
        yield


def free_ports(count: int) -> int:
    # Each pytest worker has its own port range.
    base = 9200 + int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:]) % 8 * 100
    for first in range(base, base + 100 - count, count):
        sockets = [socket.socket() for _ in range(count)]
        try:
            for port, one in enumerate(sockets, first):
                one.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue
        finally:
            for one in sockets:
                one.close()
    raise OSError(f"no free ports from {base} to {base + 100}")


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.file = str(folder / "cluster.toml")
        config = oarlock.Config.generate(3, folder / "data", free_ports(3))
        config.write(self.file)
        for member in config.members:
            oarlock.format(self.file, member)
        self.servers: dict[int, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        for member in {1, 2, 3} - set(self.servers):
            self.servers[member] = subprocess.Popen([sys.executable, str(HERE / "sql.py"), self.file, str(member)])

    def kill(self, member: int) -> None:
        server = self.servers.pop(member)
        server.send_signal(signal.SIGKILL)
        server.wait()


@pytest.fixture
def cluster(tmp_path: Path):
    cluster = Cluster(tmp_path)
    cluster.start()
    yield cluster
    for member in list(cluster.servers):
        cluster.kill(member)


def run(client: oarlock.Client, statement: str, *values: object) -> dict[str, object]:
    call = client.query if statement.startswith("select") else client.propose
    answer: dict[str, object] = json.loads(call(json.dumps([statement, values]).encode(), TIMEOUT))
    return answer


def test_each_acknowledged_row_is_stored_once_despite_leader_kills(cluster: Cluster):
    expected = [[ROWS, ROWS, ROWS * (ROWS - 1) // 2]]
    with oarlock.Client(cluster.file) as client:
        assert "error" not in run(client, "create table t(v integer)")
        futures = []
        for row in range(ROWS):
            futures.append(client.propose_future(json.dumps(["insert into t values(?)", [row]]).encode(), TIMEOUT))
            if row % 4000 == 2000:
                futures[-100].result(TIMEOUT)
                leader = client.status(TIMEOUT)["groups"][0]["leader"]
                cluster.kill(leader)
                if row == 2000:  # This server restarts with an empty database.
                    for end in "db", "db-wal", "db-shm":
                        Path(cluster.file).with_name(f"{leader}.{end}").unlink()
                run(client, "select 1")  # This query waits for a new leader.
                cluster.start()
        assert all(json.loads(future.result(TIMEOUT))["changed"] == 1 for future in futures)
        assert run(client, ALL)["rows"] == expected
        for member in list(cluster.servers):
            cluster.kill(member)
        cluster.start()
        assert run(client, ALL)["rows"] == expected
    for member in cluster.servers:
        wait_for_rows(cluster, member, expected)


def wait_for_rows(cluster: Cluster, member: int, expected: list[list[int]]) -> None:
    """Waits until a server's database file contains the expected rows."""
    end = time.monotonic() + TIMEOUT
    while True:
        with sql.sqlite3.connect(Path(cluster.file).with_name(f"{member}.db")) as db:
            found = [list(row) for row in db.execute(ALL)]
        if found == expected:
            return
        assert time.monotonic() < end, (member, found)
        time.sleep(0.05)


def test_a_deleted_database_is_fetched_again_and_the_last_server_can_be_recovered(tmp_path: Path):
    file, config = tmp_path / "cluster.toml", oarlock.Config.generate(3, tmp_path / "data", free_ports(3))
    config["log.kind"], config["snapshots.log_bytes"], config["snapshots.keep_bytes"] = "pebble", "4KiB", "4KiB"
    config.write(file)
    expected, command = [[100, 100, 4950]], HERE.parents[1] / "build" / "bin" / "oarlock"

    def node(settings: object, member: int, database: str) -> oarlock.Node:
        return stack.enter_context(contextlib.closing(oarlock.Node(settings, member, sql.Database(tmp_path / database))))

    def local_rows(node: oarlock.Node) -> object:
        return json.loads(node.server.query(entry(ALL).command, TIMEOUT, oarlock.Consistency.STALE)).get("rows")

    with contextlib.ExitStack() as stack:
        for member in config.members:
            oarlock.format(config, member)
        nodes = {member: node(config, member, f"{member}.db").start() for member in config.members}
        run(nodes[1], "create table t(v, padding)")
        for row in range(100):
            run(nodes[1], "insert into t values(?, ?)", row, "x" * 1000)
        wait_until(lambda: local_rows(nodes[3]) == expected)
        wait_until(lambda: nodes[3].server.group_info().snapshot_index > 50)  # The log loses the first rows.
        nodes[3].close()
        nodes[3].machine.db.close()
        (tmp_path / "3.db").unlink()
        nodes[3] = node(config, 3, "3.db").start()
        nodes[3].wait_ready(TIMEOUT)
        assert local_rows(nodes[3]) == expected

        nodes[1].close()
        nodes[3].close()
        subprocess.run([command, "snapshot", file, "2"], check=True, timeout=TIMEOUT)
        nodes[2].close()
        recover = [command, "recover", tmp_path / "data" / "2", "--to", tmp_path / "left.backup", "--confirm", config["cluster.id"]]
        subprocess.run(recover, check=True, timeout=TIMEOUT)
        options = oarlock.NodeOptions(tmp_path / "new", "recovered", f"127.0.0.1:{free_ports(1)}")
        assert run(node(options, 1, "new.db").create_from_backup(tmp_path / "left.backup"), ALL)["rows"] == expected


@pytest.mark.long
def test_a_server_starts_and_restarts_from_a_list(tmp_path: Path) -> None:
    program = [sys.executable, str(HERE / "sql.py"), f"1@127.0.0.1:{free_ports(1)}"]
    for statement in "create table t as select 7", "select * from t":
        with subprocess.Popen([*program, "1"], cwd=tmp_path) as server:
            try:
                with oarlock.Client(servers=sql.parse_members(program[-1]).values()) as client:
                    client.barrier(timeout=TIMEOUT)
                answer = subprocess.check_output([*program, statement], timeout=TIMEOUT)
            finally:
                server.kill()
    assert json.loads(answer)["rows"] == [[7]]
    assert (tmp_path / "1.db").exists()


def wait_until(condition) -> None:
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


def entry(statement: str, *values: object) -> oarlock.Entry:
    return oarlock.Entry(1, 1, 0, json.dumps([statement, values]).encode())


def written(machine, prepared) -> io.BytesIO:
    stream = io.BytesIO()
    machine.write_snapshot(prepared, stream)
    stream.seek(0)
    return stream


@pytest.mark.parametrize("seed", range(3))
def test_syncs_and_snapshots_hold_the_state_of_their_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int):
    """Each commit adds one row. The power cut keeps only those parts of the -wal file that the example has synced."""
    rng, path, synced = random.Random(seed), tmp_path / "a.db", set()
    monkeypatch.setattr(os, "fsync", lambda fd: synced.add(os.readlink(f"/proc/self/fd/{fd}")))
    machine, pending = sql.Database(path), []
    machine.apply(entry("create table t(v)"))

    def state(database) -> tuple[int, int]:
        with contextlib.closing(database.db):
            return database.db.execute("select value, (select count(*) from t) from oarlock_index").fetchone()

    for index in range(1, 60):
        machine.apply(entry("insert into t values(zeroblob(?))", rng.choice([1, 1, 1, 500_000])))
        machine.commit(index, [], False)
        folder = tmp_path / str(index)
        folder.mkdir()
        action = rng.randrange(8)
        if action == 0:
            synced.clear()
            machine.sync(index)
            assert str(tmp_path) in synced
            # Another process copies the files, because closing them here would release SQLite's locks.
            subprocess.run(["cp", path, *(name for name in synced if os.path.isfile(name)), folder], check=True)
            assert state(sql.Database(folder / "a.db")) == (index, index)
        elif action == 1:
            pending.append((index, machine.prepare_snapshot()))
        elif action == 2 and pending:
            captured, prepared = pending.pop(0)
            (folder / "b.db").write_bytes(written(machine, prepared).read())
            assert state(sql.Database(folder / "b.db")) == (captured, captured)
        shutil.rmtree(folder)
    assert not list(tmp_path.glob("*.copy*"))


def test_a_snapshot_without_a_commit_has_the_whole_state(tmp_path: Path):
    machines = [sql.Database(tmp_path / name) for name in "abc"]
    machines[0].apply(entry("create table t as select 7 as v"))
    for source, target in zip(machines, machines[1:]):
        target.restore(written(source, source.prepare_snapshot()))
    assert result(machines[2], "select v from t")["rows"] == [[7]]


def test_the_example_passes_the_checks_of_a_durable_machine(tmp_path: Path):
    paths = (tmp_path / f"{number}.db" for number in itertools.count())

    def reopen(crashed):
        crashed.db.close()
        return sql.Database(crashed.path)

    commands = [entry(statement).command for statement in ("create table t(v)", "insert into t values(7)", "update t set v = v + 1")]
    oarlock.testing.check_state_machine(
        lambda: sql.Database(next(paths)), commands, [entry(ALL).command], commands=30, reopen=reopen,
        snapshots_vary=True, snapshots_unchecked=True,
    )  # fmt: skip


def test_a_database_that_is_deleted_while_it_is_open_is_neither_synced_nor_copied(tmp_path: Path):
    machine = sql.Database(tmp_path / "a.db")
    machine.commit(1, [], False)
    for damage in (tmp_path / "a.db").unlink, (tmp_path / "a.db").touch:
        damage()
        for call in lambda: machine.sync(1), machine.prepare_snapshot:
            with pytest.raises(OSError, match="a.db was deleted or replaced"):
                call()


def test_an_interrupted_restore_can_be_repeated(tmp_path: Path):
    leader, path = sql.Database(tmp_path / "leader.db"), tmp_path / "follower.db"
    leader.apply(entry("create table t(v)"))
    for index in 1, 2:
        for _ in range(500):
            leader.apply(entry("insert into t values(?)", str(index) * 100))
        leader.commit(index, [(b"key", b"%d" % index)], False)
        follower = sql.Database(path)
        assert follower.load() == (0, []), "an interrupted restore changes nothing"
        follower.restore(written(leader, leader.prepare_snapshot()))
        if index == 1:  # Simulate a kill during the commit, which leaves the new files behind.
            follower.db.execute("create table half(v)")
            leftovers = {end: Path(f"{path}{end}").read_bytes() for end in (".new", ".new-wal", ".new-shm")}
            follower.db.close()
            for end, content in leftovers.items():
                Path(f"{path}{end}").write_bytes(content)
    with sql.sqlite3.connect(path) as reader:  # Another program has the file open during the commit.
        assert reader.execute("select count(*) from oarlock_records").fetchone() == (0,)
        follower.commit(2, [(b"other", b"3")], True)
        assert reader.execute("select count(*) from t").fetchone() == (1000,)
    again = sql.Database(path)
    assert again.load() == (2, [(b"other", b"3")])
    assert again.db.execute("pragma integrity_check").fetchone() == ("ok",)
    assert sorted(p.name for p in tmp_path.glob("*.new*")) == []


def test_nondeterministic_and_invalid_statements_are_refused(cluster: Cluster):
    with oarlock.Client(cluster.file) as client:
        run(client, "create table t(v unique, at default current_timestamp)")
        for statement in (
            "insert into t(v) values(1)", "insert into t values(random(), 1)", "insert into t values(datetime('now'), 1)",
            "drop table oarlock_records", "commit", "pragma user_version = 7", "nonsense", "select 1; select 2",
        ):  # fmt: skip
            assert "error" in run(client, statement), statement
        for command in b"", b"7", b'[7, []]', b'["select ?", ["\\ud800"]]', b"[" * 100_000:
            assert "error" in json.loads(client.propose(command, TIMEOUT)), command[:20]
        assert run(client, "insert into t values(?, ?), (2, 2)", 1, None)["changed"] == 2
        assert "error" in run(client, "insert or rollback into t values(3, 3), (1, 1)")
        assert "UNIQUE" in str(run(client, "insert into t values(3, 3), (1, 1)")["error"])
        assert run(client, "select v from t")["rows"] == [[1], [2]], "a refused statement changes nothing"


FOREVER = "with recursive n(i) as (select 1 union all select i + 1 from n) "
SCHEMA = [
    "create table t(v)",
    "create table keyed(id integer primary key, v)",
    "create table copy(only integer primary key, value integer)",
    "create table tokens(v, token default (hex(randomblob(4))))",
    "create table stamps(v, at default (datetime('now')))",
    "create table source(v)",
    "create trigger forward after insert on source begin insert into tokens(v) values(new.v); end",
    "create view dice as select random() as v",
    "create table loop(v)",
    f"create trigger spin after insert on loop begin select count(*) from ({FOREVER} select i from n); end",
]
UNSAFE = [
    "insert into tokens(v) values(1)", "insert into stamps(v) values(1)", "insert into source values(1)",
    "insert into t select v from dice", "create table u as select random()", "insert into t values(current_timestamp)",
    "insert into t values(sqlite_source_id())", "insert into t select rootpage from sqlite_master",
    "insert into t select count(*) from dbstat", "insert into t select file from pragma_database_list",
    "alter table oarlock_index add column note", "alter table OARLOCK_INDEX rename to mine",
    "create unique index one on oarlock_records(length(key))", "insert into copy select * from oarlock_index",
    "create trigger stop before insert on oarlock_index begin select raise(abort, 'no'); end",
    "create temp table scratch(v)", "create table temp.scratch(v)", "create temp view scratch as select 1",
    "create trigger temp.scratch after insert on t begin delete from t; end",
    "create virtual table words using fts4(v)", "analyze", "pragma foreign_keys = on", "attach ':memory:' as other",
    "begin", "commit", "savepoint s", "release command", "insert or rollback into t values(1)",
    "create table counted(id integer primary key autoincrement)",
    "insert into keyed values(9223372036854775807, 1), (null, 2)",
    FOREVER + "insert into t select i from n", "insert into loop values(1)", FOREVER + "select zeroblob(1000000) from n",
]  # fmt: skip
# SQLite itself rejects these.
INVALID = ["vacuum", "explain select 1", "select zeroblob(900000000)", "alter table t add column g as (random())", "nonsense"]
SAFE = [
    "insert into t values(7)", "insert into keyed(v) select count(*) from t", "update t set v = v + 1",
    "delete from t where v > 9", "insert into tokens values(1, 'given')", "insert into t select value from json_each('[1, 2]')",
    "create table if not exists days(date primary key, time) without rowid", "create index if not exists by_v on t(v)",
    "drop index if exists by_v", "drop table if exists days",
]  # fmt: skip


@pytest.fixture
def few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sql_statement, "STEPS_MAX", 20_000)


def database(path: Path, version: int = 2):
    machine = sql.Database(path)
    machine.set_version(2)  # With a recent SQLite, version 1 refuses the defaults of the schema.
    for statement in SCHEMA:
        machine.apply(entry(statement))
    machine.set_version(version)
    machine.commit(1, [], False)
    return machine


def result(machine, statement: str) -> dict[str, object]:
    try:
        return json.loads(machine.apply(entry(statement)))
    except oarlock.CommandError as refusal:
        return json.loads(refusal.payload)


def contents(machine) -> list[str]:
    return [line for line in machine.db.iterdump() if not line.startswith('INSERT INTO "oarlock_')]


@pytest.mark.parametrize("seed", range(3))
def test_refused_statements_leave_no_trace_however_replicas_batch_and_restart(tmp_path: Path, few_steps: None, seed: int):
    rng = random.Random(seed)
    statements = UNSAFE + INVALID + SAFE * 5
    rng.shuffle(statements)
    oracle, replica = database(tmp_path / "oracle.db"), database(tmp_path / "replica.db")
    for index, statement in enumerate(statements, 2):
        answer = result(replica, statement)
        if statement in SAFE:  # The oracle is plain SQLite, and never sees the other statements.
            cursor = oracle.db.execute(statement)
            assert answer == {"rows": [], "changed": cursor.rowcount}, statement
        else:
            assert "error" in answer, statement
        if rng.random() < 0.15:
            replica.commit(index, [(b"key", b"%d" % index)], False)
            if rng.random() < 0.5:
                replica.db.close()
                replica = sql.Database(tmp_path / "replica.db")
    replica.commit(len(statements) + 2, [], False)
    assert contents(replica) == contents(oracle)


def test_a_runaway_statement_does_not_undo_its_batch(tmp_path: Path, few_steps: None):
    machine = database(tmp_path / "a.db")
    for value in 1, 2:
        machine.apply(entry("insert into t values(?)", value))
        assert "steps" in str(result(machine, FOREVER + "insert into t select i from n")["error"])
    machine.commit(2, [], False)
    assert machine.db.execute("select v from t").fetchall() == [(1,), (2,)]


def test_no_query_writes_or_runs_for_ever(tmp_path: Path, few_steps: None):
    machine = database(tmp_path / "a.db")
    for statement in (
        FOREVER + "select count(*) from n", "with one as (select 1) insert into t select * from one",
        f"vacuum into '{tmp_path}/copy.db'", "select * from oarlock_records", "create temp table t(v)", "begin",
    ):  # fmt: skip
        assert "error" in json.loads(machine.query(entry(statement).command)), statement
    assert not (tmp_path / "copy.db").exists()


def test_the_leader_rejects_unsafe_commands_while_version_1_is_active(tmp_path: Path, few_steps: None):
    machine = database(tmp_path / "a.db", version=1)
    before = contents(machine)
    for statement in UNSAFE:
        with pytest.raises(oarlock.RejectedError):
            machine.admit(entry(statement).command)
            pytest.fail(statement)
    for statement in [*SAFE, "insert into not_created_yet values(1)"]:
        machine.admit(entry(statement).command)
    assert contents(machine) == before and not machine.db.in_transaction


def test_old_entries_keep_their_results_until_the_migration(tmp_path: Path):
    machine = database(tmp_path / "a.db", version=1)
    for statement in (
        "create table days(date, id integer primary key autoincrement)", "insert into t values('oarlock_')",
        "alter table oarlock_index add column note",
        "create trigger count_commits after insert on OARLOCK_INDEX begin insert into t values(0); end",
    ):  # fmt: skip
        assert "error" not in result(machine, statement), statement
    assert result(machine, "select date from days") == {"error": "access to days.date is prohibited"}
    machine.migrate(2, entry(""))
    machine.set_version(2)
    machine.commit(2, [], False)
    assert result(machine, "select v from t")["rows"] == [["oarlock_"]], "the trigger is gone"
    assert result(machine, "select date from days")["rows"] == []
    assert "datetime()" in str(result(machine, "insert into stamps(v) values(1)")["error"])


def test_a_rollback_to_a_backup_with_history_leaves_no_note(tmp_path: Path) -> None:
    options = oarlock.NodeOptions(tmp_path / "data", cluster="sql", members={1: f"127.0.0.1:{free_ports(1)}"})
    with oarlock.Node(options, 1, sql.Database(tmp_path / "1.db")) as node:
        node.propose(entry("create table t as select 7").command, TIMEOUT)
        node.backup(tmp_path / "backup", history=True, timeout=TIMEOUT)
        node.propose(entry("insert into t values(8)").command, TIMEOUT)
        rollback = ["rollback", tmp_path / "backup", "-c", tmp_path / "data", "--confirm", "sql", "--timeout", f"{TIMEOUT}s"]
        subprocess.run([HERE.parents[1] / "build" / "bin" / "oarlock", *rollback], check=True)
        assert json.loads(node.query(entry("select * from t").command, TIMEOUT))["rows"] == [[7]]
        assert "emptied" not in json.dumps(node.status())
