"""Tests of the SQLite example, with three servers in separate processes."""

from __future__ import annotations

import io
import json
import os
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

TIMEOUT = 120  # The timeout is in seconds. Only a failing test waits that long.
ROWS = 10_000
ALL = "select count(*), count(distinct v), sum(v) from t"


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


def entry(statement: str, *values: object) -> oarlock.Entry:
    return oarlock.Entry(1, 1, 0, json.dumps([statement, values]).encode())


def test_an_interrupted_restore_can_be_repeated(tmp_path: Path):
    leader, path = sql.Database(tmp_path / "leader.db"), tmp_path / "follower.db"
    leader.apply(entry("create table t(v)"))
    for index in 1, 2:
        for _ in range(500):
            leader.apply(entry("insert into t values(?)", str(index) * 100))
        leader.commit(index, [(b"key", b"%d" % index)], False)
        follower = sql.Database(path)
        assert follower.load() == (0, []), "an interrupted restore changes nothing"
        follower.restore(io.BytesIO(leader.prepare_snapshot()))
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
