"""What a release has stored for a replicated class rises to the highest level by itself, and opens again after a kill."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import HERE, TIMEOUT, free_ports
from released_stores import DATA, await_highest_level, serving_store, unpacked
from test_replicated_released import LEVELS

import oarlock


def state_after_rise_and_kill(kind, directory, dismisses=False):
    """Returns the state at the highest level, after checking that a restart has it too."""
    port = free_ports(1)
    command = [sys.executable, HERE / "released_stores.py", kind, directory, str(port), *["dismiss"] * dismisses]
    killed = subprocess.run(command, stdout=subprocess.PIPE, env={**os.environ, "PYTHONPATH": str(HERE.parent)}, check=False)
    assert killed.returncode == -signal.SIGKILL
    with serving_store(kind, directory, port) as (node, state):
        assert state.show() == json.loads(killed.stdout)
        status = node.upgrade(timeout=TIMEOUT)
        assert status.level == status.level_max
    return json.loads(killed.stdout)


def recording(release, name):
    return json.loads((DATA / release / f"{name}.json").read_text())


@pytest.mark.parametrize("release", LEVELS)
def test_a_store_of_each_release_rises_and_survives_a_kill(release, tmp_path):
    from released_shop import run

    recorded, directory = recording(release, "shop"), unpacked(DATA / release / "shop.zip", tmp_path)
    assert state_after_rise_and_kill("shop", directory) == recorded["stored"]
    with serving_store("shop", directory, free_ports(1)) as (_, shop):
        assert run(shop, 3) == recorded["third"]
        assert shop.show() == recorded["final"]


@pytest.mark.parametrize("release", LEVELS)
def test_a_backup_of_each_release_rises(release, tmp_path):
    from released_shop import serving

    backup = unpacked(DATA / release / "shop.zip", tmp_path) / "first.backup"
    with serving(tmp_path / "restored", free_ports(1), lambda node: node.create_from_backup(backup), cluster="restored") as (node, shop):
        await_highest_level(node)
        assert shop.show() == recording(release, "shop")["first"]


# Each kind of store comes from the first release that has it. A key selects a part of the recording, and a folder one of the stores.
@pytest.mark.parametrize(
    ("release", "kind", "key", "folder"),
    [
        ("0.5.0", "types", "", ""),
        ("0.6.0", "ordinary", "", ""),
        ("0.7.0", "loose", "same", ""),
        ("0.8.0", "tables", "log", "log"),
        ("0.8.0", "tables", "backup", "backup"),
        ("0.9.0", "atomic", "log", "log"),
        ("0.9.0", "atomic", "snapshot", "snapshot"),
    ],
)
def test_each_kind_of_store_rises_and_survives_a_kill(release, kind, key, folder, tmp_path):
    recorded, directory = recording(release, kind), unpacked(DATA / release / f"{kind}.zip", tmp_path) / folder
    # This store reports that a restore has changed its state, because one process has run two releases of its program.
    has_report = (kind, folder) == ("tables", "log")
    assert state_after_rise_and_kill(kind, directory, has_report) == (recorded[key] if key else recorded)["stored"]


def test_a_store_of_level_0_rises_and_survives_a_kill(tmp_path):
    directory = unpacked(DATA / "0.2.0" / "ledger.zip", tmp_path)
    assert state_after_rise_and_kill("ledger", directory) == recording("0.2.0", "ledger")["stored"]


@pytest.mark.parametrize(("backup", "state"), [("first.backup", "first"), ("history.backup", "stored")])
def test_a_backup_of_level_0_is_restored_and_rises(backup, state, tmp_path):
    from released_ledger import Ledger

    path = Path(unpacked(DATA / "0.2.0" / "ledger.zip", tmp_path), backup)
    options = oarlock.NodeOptions(tmp_path / "restored", cluster="restored", address=f"127.0.0.1:{free_ports(1)}")
    with oarlock.Node(options, 1, oarlock.Replica(Ledger)).create_from_backup(path) as node, oarlock.connect(Ledger, node, timeout=TIMEOUT) as ledger:
        await_highest_level(node)
        assert ledger.show() == recording("0.2.0", "ledger")[state]
