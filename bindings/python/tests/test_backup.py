"""Backups of a running cluster, and clusters that are made from them."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

import pytest
from conftest import PATIENCE, Counter, free_ports, until

import oarlock


def test_a_cluster_comes_back_from_its_backup(make_config, tmp_path):
    config = make_config(kind="pebble")
    path = tmp_path / "one.backup"
    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(PATIENCE)
        with oarlock.Client(config) as client:
            client.propose(b"41", PATIENCE)
            client.backup(path, PATIENCE)
            client.propose(b"1", PATIENCE)
            with pytest.raises(oarlock.Error):
                client.backup(tmp_path / "none" / "one.backup", PATIENCE)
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
        server.wait_ready(PATIENCE)
        assert server.query(b"", PATIENCE) == b"41"


@pytest.fixture
def history(make_config, tmp_path):
    """The configuration of a new cluster, a backup of the values 41 and 42, its description, index and time of 41."""
    config, path = make_config(kind="segments"), tmp_path / "history.backup"
    with oarlock.Server(config, 1, Counter(), application="sums", application_version="1"), oarlock.Client(config) as client:
        client.propose(b"41", PATIENCE)
        times = tmp_path / "data" / "1" / "times"
        until(lambda: times.exists() and times.stat().st_size)  # the server has noted its first time
        index, time = client.seen, datetime.now(timezone.utc)
        client.propose(b"1", PATIENCE)
        with pytest.raises(oarlock.Error, match="server 7"):
            client.backup(path, PATIENCE, server=7)
        info = client.backup(path, PATIENCE, history=True, server=1)
    config["cluster.id"] = "c1000000-0000-0000-0000-000000000001"
    config["member.1.data"] = str(tmp_path / "restored" / "1")
    config["member.1.address"] = f"127.0.0.1:{free_ports(1)}"
    return config, path, info, index, time


def value_at_start(config, **names):
    with oarlock.Server(config, 1, Counter(), **names) as server:
        server.wait_ready(PATIENCE)
        return server.query(b"", PATIENCE)


def test_a_restore_leaves_out_the_entries_after_an_index(history):
    config, path, info, index, _ = history
    assert info.server == 1 and info.first_index < index < info.last_index
    for limit, text in (0, "from 1"), (info.last_index + 1, "not in the backup"):
        with pytest.raises(oarlock.UsageError, match=text):
            oarlock.restore(config, 1, path, until=limit)
    assert oarlock.restore(config, 1, path, until=index) == info._replace(last_index=index)
    assert value_at_start(config) == b"41"


def test_a_restore_takes_only_a_time_that_the_backup_contains(history):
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
