"""Versions, schemas and admission of a plain state machine."""

from __future__ import annotations

import json

import pytest

import oarlock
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
