"""What a replicated class stored with oarlock 0.3.0 opens, replays to the same results, and continues as it did then."""

from __future__ import annotations

import json
import shutil

import pytest
from conftest import HERE, free_ports
from released_shop import run, serving

DATA = HERE.parents[2] / "internal" / "compat" / "testdata" / "0.3.0"
RECORDED = json.loads((DATA / "shop.json").read_text())


@pytest.fixture
def files(tmp_path):
    shutil.unpack_archive(DATA / "shop.zip", tmp_path)
    for path in tmp_path.rglob("*"):  # The server refuses a directory that other users can write to.
        path.chmod(0o700)
    return tmp_path


def test_a_store_of_the_release_replays_and_continues(files):
    port = free_ports(1)
    with serving(files / "data", port) as (node, shop):
        assert shop.show() == RECORDED["stored"]
    assert RECORDED["replayed"] and node.machine.results == RECORDED["replayed"]
    assert node.machine.state_hash() == RECORDED["hash"]
    with serving(files / "data", port) as (node, shop):
        assert run(shop, 3) == RECORDED["third"]
        assert shop.show() == RECORDED["final"]


def test_a_backup_of_the_release_is_restored_and_continues(files):
    def restore(node):
        return node.create_from_backup(files / "first.backup")

    with serving(files / "restored", free_ports(1), restore, cluster="restored") as (_, shop):
        assert shop.show() == RECORDED["first"]
        assert run(shop, 2) == RECORDED["second"]
        assert shop.show() == RECORDED["stored"]
