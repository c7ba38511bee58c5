"""Versions, schemas, admission and state checks of a plain state machine."""

from __future__ import annotations

import asyncio
import json

import pytest
from conftest import STABLE_LEADER, TIMEOUT, wait_until
from test_durable import Ledger

import oarlock
import oarlock.aio
import oarlock.testing


class Euros(oarlock.StateMachine):
    """Version 1 counts euros. Its methods with the names of the optional ones must never be called."""

    def __init__(self):
        self.total = 0

    def apply(self, entry):
        self.total += int(entry.command) if entry.command.isdigit() else 0
        return b"%d" % self.total

    def query(self, request):
        return b"%d" % self.total

    def snapshot(self, writer):
        writer.write(json.dumps([self.total]).encode())

    def restore(self, reader):
        (self.total,) = json.load(reader)

    def admit(self, command):
        raise AssertionError("admit was called without Admitter")

    versions = schema = "something else"


class Cents(Euros, oarlock.Versioned, oarlock.Typed, oarlock.Admitter):
    """Version 2 counts cents."""

    def versions(self):
        return 1, 2

    def set_version(self, active):
        self.active = active

    def migrate(self, to, entry):
        self.total *= 100
        self.migrated_at = entry.index

    def schema(self):
        return ["total", "add"]

    def set_schema(self, items, legacy):
        self.items = items, legacy

    def change_schema(self, items):
        self.changed_to = items

    def admit(self, command):
        if command == b"exit":
            raise SystemExit
        if not command.isdigit():
            raise oarlock.RejectedError("not a number")


def test_a_rolling_upgrade_migrates_every_replica_once():
    with oarlock.testing.Cluster(Euros) as cluster:
        assert cluster.propose(b"5") == b"5"
        cluster.set_machine(Cents)
        for server_id in cluster.servers:
            assert cluster.propose(b"0") == b"5"
            cluster.stop(server_id)
            cluster.start(server_id)
            cluster.settle()
        while cluster.propose(b"0") == b"5":
            pass  # The leader may not have the report of the last server yet.
        cluster.settle()
        machines = [cluster.machine(server_id) for server_id in cluster.servers]
        assert [(m.total, m.active, m.items) for m in machines] == [(500, 2, (["add", "total"], False))] * 3
        assert len({m.migrated_at for m in machines}) == 1
        assert all(m.changed_to == ["add", "total"] for m in machines)


def test_a_rejected_command_is_not_applied_and_stops_nothing():
    with oarlock.testing.Cluster(Cents) as cluster:
        for command, reason in ((b"x", "not a number"), (b"exit", "SystemExit")):
            with pytest.raises(oarlock.RejectedError, match=reason) as caught:
                cluster.propose(command)
            assert not caught.value.maybe_committed and not caught.value.applied
        assert cluster.propose(b"7") == b"7"


def test_the_check_accepts_a_machine_with_versions():
    oarlock.testing.check_state_machine(Cents, [b"1", b"20"], commands=30, snapshots_unchecked=True)


def test_an_impossible_range_of_versions_is_refused():
    class Backwards(Cents):
        def versions(self):
            return 2, 1

    with pytest.raises(oarlock.UsageError, match="highest version"):
        oarlock.testing.Cluster(Backwards)


def test_the_check_compares_two_programs():
    class Changed(Cents):
        def apply(self, entry):
            return super().apply(entry) + b" euros"

    options = {"commands": 30, "snapshots_unchecked": True}
    oarlock.testing.simulate(Cents, [b"1", b"20"], previous=Euros, clusters=1, **options)
    oarlock.testing.check_state_machine(Changed, [b"1", b"20"], **options)
    with pytest.raises(oarlock.testing.CheckFailed, match="euros"):
        oarlock.testing.check_state_machine(Changed, [b"1", b"20"], previous=Euros, **options)


def test_the_status_names_the_server_that_prevents_a_version():
    with oarlock.testing.Cluster(Euros, 2, application="cash") as cluster:
        client = cluster.client()
        assert client.propose(b"5", TIMEOUT) == b"5"
        # A leader records the name in the background, in the same queue as its snapshots.
        client.transfer_leadership(1, TIMEOUT)
        cluster.server(1).snapshot(TIMEOUT)
        cluster.stop(1)
        cluster.set_machine(Cents, application="till")
        with pytest.raises(oarlock.ConfigError, match='"cash"'):
            cluster.start(1)
        cluster.set_machine(Cents, application="till", former_names=["cash"])
        cluster.start(1)
        wait_until(lambda: [b.server for b in client.upgrade(timeout=TIMEOUT).blockers if "version" in b.reason] == [2])
        assert client.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)[:3] == (True, True, 1)
        with pytest.raises(oarlock.UsageError, match="UpgradeAction"):
            client.upgrade(10)


class CentLedger(Ledger, oarlock.Versioned):
    def versions(self):
        return 1, 2

    def set_version(self, active):
        self.active = active

    def migrate(self, to, entry):
        self.value *= 100


def test_a_durable_machine_migrates_once(make_config, tmp_path):
    config, path = make_config(kind="segments"), tmp_path / "ledger"
    with oarlock.Node(config, 1, Ledger(path)) as node:
        assert node.propose(b"5", TIMEOUT) == b"5"

    async def run_new_program():
        ledger = CentLedger(path)
        async with oarlock.aio.Node(config, 1, ledger) as node:
            assert (await node.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)).version == 2
            assert (await node.verify(TIMEOUT)).agrees
        assert (ledger.active, ledger.applied, json.loads(path.read_text())[1]) == (2, 0, 500)

    asyncio.run(run_new_program())
    asyncio.run(run_new_program())


def test_a_replica_that_differs_is_reported_and_serves_no_reads():
    class Hashed(Euros):
        def state_hash(self):
            return self.total

    config = oarlock.Config()
    for key, value in STABLE_LEADER.items():
        config[key] = value
    with oarlock.testing.Cluster(Hashed, config=config) as cluster:
        client = cluster.client()
        assert client.propose(b"5", TIMEOUT) == b"5"
        wait_until(lambda: client.verify(TIMEOUT))
        wrong = cluster.leader().server_id % 3 + 1
        cluster.machine(wrong).total += 1
        result = client.verify(TIMEOUT)
        assert not result and [r.server for r in result.replicas if r.outcome == "differs"] == [wrong]
        assert [(d.kind, d.servers, len(d.others)) for d in result.differences] == [("state", (wrong,), 2)]
        server = cluster.server(wrong)
        wait_until(lambda: server.group_info().quarantined and server.group_info().differs)
        with pytest.raises(oarlock.Behind, match="quarantined"):
            server.query(b"", TIMEOUT, consistency=oarlock.Consistency.STALE)
        client.replace_state(wrong, TIMEOUT)
        wait_until(lambda: client.verify(TIMEOUT) and not server.group_info().quarantined)
        assert server.query(b"", TIMEOUT) == b"5"
