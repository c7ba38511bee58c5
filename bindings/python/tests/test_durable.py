"""Durable state machines, and the detection of ordinary ones that keep their state across restarts."""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys

import pytest
from conftest import HERE, TIMEOUT, Counter, wait_until
from test_feed import first_index

import oarlock
import oarlock.testing


class Ledger(oarlock.Durable):
    """A counter that is stored in a file. Each commit replaces the file."""

    def __init__(self, path, fails=False):
        self.path, self.fails, self.value, self.applied, self.records = path, fails, 0, 0, {}

    def load(self):
        if not self.path.exists():
            return 0, []
        index, self.value, records = json.loads(self.path.read_text())
        self.records = {bytes.fromhex(key): bytes.fromhex(value) for key, value in records.items()}
        return index, self.records.items()

    def commit(self, index, records, replace):
        if self.fails:
            raise OSError("the ledger is full")
        if replace:
            self.records = {}
        self.records.update(records)
        kept = {key.hex(): value.hex() for key, value in self.records.items() if value is not None}
        new = self.path.with_suffix(".new")
        new.write_text(json.dumps([index, self.value, kept]))
        os.replace(new, self.path)

    def apply(self, entry):
        self.value += int(entry.command)
        self.applied += 1
        return b"%d" % self.value

    def query(self, request):
        return b"%d" % self.value

    def snapshot(self, writer):
        writer.write(b"%d" % self.value)

    def restore(self, reader):
        self.value = int(reader.read())


def test_a_durable_machine_resumes_from_its_own_storage(make_config, tmp_path):
    config, path = make_config(kind="pebble"), tmp_path / "ledger"
    for run in range(3):
        ledger = Ledger(path)
        with oarlock.Server(config, 1, ledger) as server:
            server.wait_ready(TIMEOUT)
            with server.session(TIMEOUT) as session:
                assert session.propose(b"1", TIMEOUT) == b"%d" % (2 * run + 1)
            assert server.propose(b"1", TIMEOUT) == b"%d" % (2 * run + 2)
            server.snapshot(TIMEOUT)
        assert ledger.applied == 2


class SyncedLedger(Ledger, oarlock.DurableSyncer):
    """A Ledger that keeps a copy of what it has synced, and counts its snapshots."""

    snapshots = 0
    allows_empty_snapshots = True  # Otherwise a trial would count.

    def sync(self, index):
        text = self.path.read_text()
        assert json.loads(text)[0] >= index
        self.path.with_suffix(".synced").write_text(text)

    def snapshot(self, writer):
        self.snapshots += self.value > 0  # A server keeps a snapshot of the empty state.
        super().snapshot(writer)

    def lose_power(self):
        self.path.write_text(self.path.with_suffix(".synced").read_text())


SMALL_LOG = {"snapshots.log_bytes": "4KiB", "snapshots.keep_bytes": "1KiB"}
LONG_ONE = b" " * 1000 + b"1"


def test_a_syncing_machine_takes_no_snapshots_survives_power_cuts_and_never_starts_empty(make_config, tmp_path):
    config, path, rng, value = make_config(kind="pebble", **SMALL_LOG), tmp_path / "ledger", random.Random(1), 0
    for _ in range(4):
        with oarlock.Node(config, 1, ledger := SyncedLedger(path)) as node:
            for value in range(value + 1, value + rng.randrange(20, 40)):
                assert node.propose(LONG_ONE, TIMEOUT) == b"%d" % value
            wait_until(lambda: first_index(node.server) > value - 15)
        assert ledger.snapshots == 0
        ledger.lose_power()
    path.unlink()
    with pytest.raises(oarlock.Error, match="state machine") as refusal, oarlock.Node(config, 1, SyncedLedger(path)) as node:
        node.wait_ready(TIMEOUT)
    assert refusal.value.fatal


def test_a_start_with_a_damaged_log_saves_the_database_if_a_thread_fetches_work(make_config, tmp_path):
    config, path = make_config(kind="segments"), tmp_path / "ledger"
    with oarlock.Node(config, 1, SyncedLedger(path)) as node:
        node.propose(b"123456789", TIMEOUT)
    next(tmp_path.rglob("witness")).write_bytes(b"")
    stored = path.read_text()

    def saved():
        return [file for file in tmp_path.rglob("*.snapshot") if b"123456789" in file.read_bytes()]

    server = oarlock.Server(config, 1, SyncedLedger(path))
    try:
        with pytest.raises(oarlock.Error, match="no thread fetches work"):  # A C program may start its threads later.
            oarlock._ffi._abi.check(server._core.starter(server._core.handle.number))
        assert not saved()
        with pytest.raises(oarlock.Error, match="oarlock recover"):
            server.start()
    finally:
        server.close()
    assert len(saved()) == 1
    assert path.read_text() == stored


@pytest.mark.parametrize("syncs", [True, False])
def test_the_check_finds_a_sync_that_does_nothing(syncs):
    class InMemory(oarlock.DurableSyncer, Counter):
        def __init__(self, stored=(0, 0, {})):
            self.committed = self.synced = stored
            self.value = stored[1]

        def apply(self, entry):
            self.value += len(entry.command)

        def snapshot(self, writer):
            writer.write(b"%d." % self.value)

        def restore(self, reader):
            digits, _ = reader.read().split(b".")
            self.value = int(digits)

        def load(self):
            return self.committed[0], self.committed[2].items()

        def commit(self, index, records, replace):
            merged = {**({} if replace else self.committed[2]), **dict(records)}
            self.committed = index, self.value, {key: value for key, value in merged.items() if value is not None}

        def sync(self, index):
            self.synced = self.committed if syncs else self.synced

    def check(machine=InMemory):
        oarlock.testing.check_state_machine(machine, commands=60, snapshots_unchecked=True, reopen=lambda old: InMemory(old.synced))

    check() if syncs else pytest.raises(oarlock.testing.CheckFailed, check).match("(?i)sync")
    pytest.raises(TypeError, check, Counter).match("needs a Durable")


def test_a_failed_sync_stops_the_replica(make_config, tmp_path):
    class Fails(SyncedLedger):
        def sync(self, index):
            raise OSError("the disk is gone")

    with pytest.raises(oarlock.Fenced, match="the disk is gone"):
        with oarlock.Node(make_config(kind="pebble", **SMALL_LOG), 1, Fails(tmp_path / "ledger")) as node:
            for _ in range(20):
                node.propose_future(LONG_ONE)
            node.wait_stopped(TIMEOUT)


def test_the_command_rolls_a_durable_machine_back_to_an_entry(make_config, tmp_path):
    config, path = make_config(kind="segments"), tmp_path / "ledger"
    config.write(tmp_path / "cluster.toml")

    def run(*arguments):
        command = [HERE.parents[2] / "build" / "bin" / "oarlock", *arguments]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT)
        assert done.returncode == 0, done.stdout + done.stderr

    with oarlock.Server(config, 1, Ledger(path)) as server:
        server.wait_ready(TIMEOUT)
        server.propose(b"1", TIMEOUT)
        until = json.loads(path.read_text())[0]
        server.propose(b"20", TIMEOUT)
    with oarlock.Server(config, 1, Ledger(path)) as server:  # This run never has an empty state machine.
        server.wait_ready(TIMEOUT)
        run("backup", "history.backup", "--history")
        run("rollback", "history.backup", f"--until={until}", "--confirm", config["cluster.id"])
        assert server.propose(b"300", TIMEOUT) == b"301"
    with oarlock.Server(config, 1, Ledger(path)) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"301"


def test_a_commit_that_fails_stops_the_replica(make_config, tmp_path):
    with oarlock.Server(make_config(), 1, Ledger(tmp_path / "ledger", fails=True)) as server:
        with pytest.raises(oarlock.StateMachineError, match="the ledger is full"):
            server.wait_stopped(TIMEOUT)


def test_a_class_without_load_or_commit_is_refused(make_config):
    class Half(Ledger):
        commit = oarlock.Durable.commit

    with pytest.raises(TypeError, match="lacks load or commit"):
        oarlock.Server(make_config(), 1, Half(None))


def test_a_machine_that_did_not_start_empty_stops_the_replica(make_config):
    config = make_config(kind="pebble")
    for value, result in ((0, b"1"), (0, b"2"), (2, None), (2, None), (0, b"3")):
        counter = Counter()
        counter.value = value
        with oarlock.Server(config, 1, counter) as server:
            if result is None:
                with pytest.raises(oarlock.StateMachineError, match="did not start empty"):
                    server.wait_stopped(TIMEOUT)
            else:
                server.wait_ready(TIMEOUT)
                assert server.propose(b"1", TIMEOUT) == result


PROGRAM = """
import sys, oarlock
from conftest import TIMEOUT, Counter

class Worded(Counter):
    def apply(self, entry):
        return b"counted " + super().apply(entry)

machine = Worded()
machine.value = int(sys.argv[2])
with oarlock.Server(sys.argv[1], 1, machine, log=None) as server:
    try:
        server.wait_ready(TIMEOUT)
        print(server.propose(b"1", TIMEOUT).decode())
    except oarlock.StateMachineError as error:
        print("did not start empty" if "did not start empty" in str(error) else error)
"""


def test_a_changed_program_may_return_different_results_on_replay(make_config, tmp_path):
    make_config(kind="pebble").write(tmp_path / "cluster.toml")
    program = tmp_path / "program.py"

    def run(value):
        python_path = os.pathsep.join([os.path.dirname(__file__), os.path.dirname(os.path.dirname(__file__))])
        command = [sys.executable, str(program), str(tmp_path / "cluster.toml"), str(value)]
        return subprocess.run(command, check=True, capture_output=True, text=True, env={**os.environ, "PYTHONPATH": python_path}).stdout.strip()

    program.write_text(PROGRAM)
    assert [run(0), run(0), run(2)] == ["counted 1", "counted 2", "did not start empty"]
    program.write_text(PROGRAM.replace("counted", "there are"))
    assert [run(0), run(0), run(2)] == ["there are 3", "there are 4", "did not start empty"]


def test_results_vary_disables_the_replay_comparison(make_config):
    class VaryingResults(Counter):
        results_vary = True

    config = make_config(kind="pebble")
    for value in (0, 10):
        counter = VaryingResults()
        counter.value = value
        with oarlock.Server(config, 1, counter) as server:
            server.wait_ready(TIMEOUT)
            assert int(server.propose(b"1", TIMEOUT)) > value
