"""Backing up a running cluster, and restoring a new cluster from the backup."""

from __future__ import annotations

import ctypes
import threading
from datetime import datetime, timedelta, timezone

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until

import oarlock
from oarlock._ffi import _abi, _header
from oarlock._worker import Worker


def test_a_new_cluster_is_restored_from_a_backup(make_config, tmp_path):
    config = make_config(kind="pebble")
    path = tmp_path / "one.backup"
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        with oarlock.Client(config) as client:
            client.propose(b"41", TIMEOUT)
            path.write_text("notes")
            with pytest.raises(oarlock.Error, match="is not a backup"):
                client.backup(path, TIMEOUT, full_speed=True)
            client.backup(path, TIMEOUT, force=True)
            client.propose(b"1", TIMEOUT)
            with pytest.raises(oarlock.Error):
                client.backup(tmp_path / "none" / "one.backup", TIMEOUT)
    with pytest.raises(oarlock.ConfigError, match="was backed up"):
        oarlock.restore(config, 1, path)
    config["cluster.id"] = "c1000000-0000-0000-0000-000000000001"
    with pytest.raises(oarlock.AlreadyFormatted):
        oarlock.restore(config, 1, path)
    config["member.1.data"] = str(tmp_path / "restored" / "1")
    config["member.1.address"] = f"127.0.0.1:{free_ports(1)}"
    damaged = tmp_path / "damaged.backup"
    damaged.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(oarlock.Damaged, match="ends too early"):
        oarlock.restore(config, 1, damaged)
    oarlock.restore(config, 1, path)
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        assert server.query(b"", TIMEOUT) == b"41"


@pytest.fixture
def history(make_config, tmp_path):
    """Makes a backup in which the counter is first 41 and then 42. Returns the configuration of a new cluster, the
    backup's path and BackupInfo, and the log index and time at which the counter was 41."""
    config, path = make_config(kind="segments"), tmp_path / "history.backup"
    with oarlock.Server(config, 1, Counter(), application="sums", application_version="1"), oarlock.Client(config) as client:
        client.propose(b"41", TIMEOUT)
        written = datetime.now(timezone.utc)
        wait_until(lambda: datetime.now(timezone.utc) > written + timedelta(milliseconds=1))  # a backup's resolution
        index, time = client.seen, datetime.now(timezone.utc)
        client.propose(b"1", TIMEOUT)
        with pytest.raises(oarlock.Error, match="server 7"):
            client.backup(path, TIMEOUT, server=7)
        info = client.backup(path, TIMEOUT, history=True, server=1)
    config["cluster.id"] = "c1000000-0000-0000-0000-000000000001"
    config["member.1.data"] = str(tmp_path / "restored" / "1")
    config["member.1.address"] = f"127.0.0.1:{free_ports(1)}"
    return config, path, info, index, time


def value_at_start(config, **names):
    with oarlock.Server(config, 1, Counter(), **names) as server:
        server.wait_ready(TIMEOUT)
        return server.query(b"", TIMEOUT)


def test_a_restore_leaves_out_the_entries_after_an_index(history):
    config, path, info, index, _ = history
    assert info.server == 1 and info.first_index < index < info.last_index
    for limit, text in (0, "from 1"), (info.last_index + 1, "not in the backup"):
        with pytest.raises(oarlock.UsageError, match=text):
            oarlock.restore(config, 1, path, until=limit)
    assert oarlock.restore(config, 1, path, until=index) == info._replace(last_index=index)
    assert value_at_start(config, application="sums", application_version="1") == b"41"


def test_a_restore_refuses_a_time_outside_the_backup(history):
    config, path, info, _, time = history
    for limit, text in (
        (datetime(2001, 2, 3, 6, tzinfo=timezone(timedelta(hours=2))), "does not include 2001-02-03T04:00:00Z"),
        (datetime.fromtimestamp(0, timezone.utc), "no backup contains"),
        (datetime.now(), "time zone"),
    ):
        with pytest.raises(oarlock.UsageError, match=text):
            oarlock.restore(config, 1, path, until=limit)
    with pytest.raises(TypeError, match="not float"):
        oarlock.restore(config, 1, path, until=info.taken.timestamp())
    assert oarlock.restore(config, 1, path, until=time).last_index < info.last_index
    assert time < info.taken < datetime.now(timezone.utc)


def test_a_restored_server_refuses_another_application_or_version(history):
    config, path, *_ = history
    oarlock.restore(config, 1, path)
    for name, version, text in ("other", "1", 'application "sums"'), ("sums", "2", 'version "1"'), ("", "1", "set the name"):
        with pytest.raises(oarlock.Error, match=text):
            value_at_start(config, application=name, application_version=version)
    assert value_at_start(config, application="sums", application_version="1") == b"42"


def open_second_group(server: oarlock.Server) -> None:
    """Opens group 2 through the C library, because the package itself opens only group 1 and shards."""
    for thread in threading.enumerate():
        if isinstance(thread, Worker) and thread._server == server._handle.number:
            thread._machines.setdefault(2, Counter())
    member = ctypes.c_uint64(server.server_id)
    options = _header.GroupOptions(members=ctypes.pointer(member), member_count=1)
    _abi.check(_abi.library().server_open_group(server._handle.number, 2, options))


def test_calls_that_name_no_group_cover_all_groups(make_config, tmp_path):
    config, path = make_config(kind="segments"), tmp_path / "backup"
    changes = [oarlock.Change.address(1, config["member.1.address"])]
    with oarlock.Node(config, 1, Counter()) as node, oarlock.Client(config) as client:
        node.propose(b"1", TIMEOUT)
        open_second_group(node.server)
        for caller in (client, node):
            caller.backup(tmp_path / "all", TIMEOUT)
        with oarlock.Client(config, group=1) as one, pytest.raises(oarlock.Error, match="group 2, which the new backup lacks"):
            one.backup(tmp_path / "all", TIMEOUT)
        assert client.change_membership(changes, TIMEOUT) and node.server.change_membership(changes, TIMEOUT)
        with pytest.raises(oarlock.Error, match="group 2: .*no group was changed"):
            node.leave(TIMEOUT)
        with oarlock.Client(config, group=1) as remote, node.server.client(group=1) as local:
            assert remote.backup(path, TIMEOUT).last_index > 0 and local.change_membership(changes, TIMEOUT)


def test_a_missing_group_must_be_accepted_by_the_backup_and_by_the_restore(make_config, tmp_path):
    config, path = make_config(kind="segments"), tmp_path / "backup"
    with oarlock.Node(config, 1, Counter()) as node:
        open_second_group(node.server)
        node.backup(tmp_path / "all", TIMEOUT)
    with oarlock.Node(config, 1, Counter()) as node:
        with pytest.raises(oarlock.Error, match="group 2 cannot be backed up"):
            node.backup(path, TIMEOUT)
        node.backup(path, TIMEOUT, partial=True)
    config["cluster.id"], config["member.1.data"] = "c1000000-0000-0000-0000-000000000001", str(tmp_path / "restored")
    with pytest.raises(oarlock.Error, match="lacks group 2"):
        oarlock.restore(config, 1, path)
    assert oarlock.restore(config, 1, path, partial=True).last_index > 0
