"""Snapshots that equal that of the empty state."""

from __future__ import annotations

from typing import BinaryIO

import pytest
from conftest import TIMEOUT

import oarlock
import oarlock.testing


class Forgetful(oarlock.StateMachine):
    """Its snapshot lacks the count."""

    count = 0

    def apply(self, entry: oarlock.Entry) -> bytes:
        self.count += 1
        return b"%d" % self.count

    def query(self, request: bytes) -> None:
        return None

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(b"{}")

    def restore(self, reader: BinaryIO) -> None:
        reader.read()


class Stateless(Forgetful):
    allows_empty_snapshots = True

    def apply(self, entry: oarlock.Entry) -> bytes:
        return entry.command


def test_a_hollow_snapshot_replaces_no_log() -> None:
    with oarlock.testing.Cluster(Forgetful, servers=1) as cluster:
        assert cluster.client().propose(b"", TIMEOUT) == b"1"
        with pytest.raises(oarlock.Error, match="allows_empty_snapshots"):
            cluster.server(1).snapshot(TIMEOUT)
        cluster.stop(1)
        cluster.start()
        assert cluster.client().propose(b"", TIMEOUT) == b"2"


def test_a_machine_without_state_can_allow_empty_snapshots() -> None:
    with oarlock.testing.Cluster(Stateless, servers=1) as cluster:
        assert cluster.client().propose(b"echo", TIMEOUT) == b"echo"
        cluster.server(1).snapshot(TIMEOUT)
