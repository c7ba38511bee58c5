"""What a replicated class stored with oarlock 0.3.0 opens, replays to the same results, and continues as it did then."""

from __future__ import annotations

import gzip
import io
import json
import os
import shutil
import subprocess
import sys

import pytest
from conftest import HERE, TIMEOUT, free_ports
from one_replica import announce, snapshot_of, start
from released_edits import EDITS, history_of_edit
from released_faults import CALLS, Cinema, execute, history, started
from released_shop import run, serving

import oarlock

DATA = HERE.parents[2] / "internal" / "compat" / "testdata" / "0.3.0"
RECORDED = json.loads((DATA / "shop.json").read_text())
FAULTS = json.loads(gzip.decompress((DATA / "cinema.json.gz").read_bytes()))
EDITED = json.loads(gzip.decompress((DATA / "wallet.json.gz").read_bytes()))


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


def test_a_store_of_the_release_continues_at_level_2(files):
    port = free_ports(1)
    with serving(files / "data", port) as (node, _):
        assert node.upgrade(timeout=TIMEOUT).level == 1
        assert node.upgrade(oarlock.UpgradeAction.LEVEL_2, TIMEOUT).level == 2
    with serving(files / "data", port) as (_, shop):
        assert run(shop, 3) == RECORDED["third"]
        assert shop.show() == RECORDED["final"]


def test_level_1_keeps_the_faults_of_the_release():
    replayed = history()
    if sys.version_info < (3, 11):  # These versions make an argument with the default None optional.
        replayed["schema"] = [item for item in replayed["schema"] if not item.endswith(".Default optional")]
    assert replayed == FAULTS


@pytest.mark.parametrize("edit", EDITS)
def test_an_edited_class_replays_and_restores_as_in_the_release_at_level_1(edit):
    assert history_of_edit(edit) == EDITED[edit]


def test_raising_the_level_keeps_the_state_and_ends_the_faults():
    replica = started()
    replica.restore(io.BytesIO(bytes.fromhex(FAULTS["steps"][-1]["snapshot"])))
    before = repr(replica.state)
    announce(replica, replica.schema(), 2)
    for raised in (replica, start(oarlock.Replica(Cinema), replica.schema(), 2, replica)):
        assert repr(raised.state) == before and raised.state.capacity == 4
        assert execute(raised, 90, "lock") == ["", 90] and execute(raised, 91, "draw") == ["", "[1, 2, 8]"]


@pytest.fixture(scope="module")
def package_of_the_release(tmp_path_factory):
    directory, commit = tmp_path_factory.mktemp("release"), dict(map(str.split, (DATA.parents[1] / "releases.txt").read_text().splitlines()))["0.3.0"]
    if not shutil.which("git") or subprocess.run(["git", "cat-file", "-e", commit], cwd=HERE, capture_output=True).returncode != 0:
        pytest.skip("the history lacks release 0.3.0")
    subprocess.run(["git", "archive", "--output", directory / "source.zip", commit, "oarlock"], cwd=HERE.parent, check=True)
    shutil.unpack_archive(directory / "source.zip", directory)
    return directory


def output_of(package, program, stdin=b""):
    environment = {**os.environ, "PYTHONPATH": str(package), "PYTHONHASHSEED": "1"}
    return subprocess.run([sys.executable, "-c", program], input=stdin, stdout=subprocess.PIPE, cwd=HERE, env=environment, check=True).stdout


def test_the_release_reads_a_snapshot_of_level_2(package_of_the_release):
    replica, shown = oarlock.Replica(Cinema), "s.seats, s.sold, dict(s.credit), s.guests, s.days, s.opens.isoformat(), s.jobs"
    for call in CALLS:
        execute(replica, 1, *call)
    program = f"import sys, released_faults; r = released_faults.started(); r.restore(sys.stdin.buffer); s = r.state; print(({shown}), end='')"
    assert output_of(package_of_the_release, program, snapshot_of(replica)).decode() == str(eval(shown, {"s": replica.state}))


GENERATED = """
import io, os, random, oarlock, zlib
from generated_classes import Program, random_root
for seed in range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "5"))):
    root, data, items = random_root(random.Random(seed), 3), None, None
    for generation in range(3):
        replica = oarlock.Replica(Program(root, generation, 0.2).kind)
        replica.set_schema(None, True)
        replica.set_schema(items, False)
        try:
            data and replica.restore(io.BytesIO(data.getvalue()))
        except TypeError as refusal:  # The program has dropped the last field that declares the class of a value.
            print(refusal)
            break
        for step in range(4):
            if step == (2 if generation else 0):
                replica.change_schema(items := replica.schema())
            result = replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["change"].encode_call((4 * generation + step,), {})))
            replica.snapshot(data := io.BytesIO())
            print(seed, result, replica.state_hash(), zlib.crc32(repr(items).encode() + data.getvalue()))
"""


def test_generated_classes_have_the_hashes_and_snapshots_of_the_release_at_level_1(package_of_the_release):
    assert output_of(HERE.parent, GENERATED).splitlines() == output_of(package_of_the_release, GENERATED).splitlines()
