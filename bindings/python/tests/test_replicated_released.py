"""What a replicated class stored with a release opens, replays to the same results, and continues as it did then."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import gzip
import io
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Union

import pydantic
import pytest
from conftest import HERE, SEED, TIMEOUT, free_ports, wait_until
from generated_restarts import GENERATIONS, program_of
from one_replica import announce, snapshot_of, start
from released_attrs import schemas
from released_edits import EDITS, history_of_edit
from released_faults import CALLS, Cinema, execute, started
from released_shop import run, serving
from released_stores import DATA, unpacked
from test_replicated_errors import Stock
from test_replicated_types import Expression, Point

import oarlock

# The releases that wrote test data, and the level of their new groups.
LEVELS = {"0.3.0": 1, "0.4.0": 2, "0.5.0": 2, "0.6.0": 2, "0.7.0": 2, "0.8.0": 2, "0.9.0": 2, "0.10.0": 2, "0.11.0": 3}


def since(first):
    """Limits a test to a release and all later ones."""
    releases = list(LEVELS)
    return pytest.mark.parametrize("release", releases[releases.index(first) :], indirect=True)


def histories(release, name):
    return json.loads(gzip.decompress((DATA / release / f"{name}.json.gz").read_bytes()))


@pytest.fixture(scope="module", params=LEVELS)
def release(request):
    return request.param


@pytest.fixture
def recorded(release):
    return json.loads((DATA / release / "shop.json").read_text())


@pytest.fixture
def keep_level(monkeypatch):
    """Further commands then have the release's results, also where a higher level corrects those."""
    monkeypatch.setattr(oarlock, "NodeOptions", functools.partial(oarlock.NodeOptions, settings={"testing.keep_level": True}))


@pytest.fixture
def files(release, tmp_path):
    return unpacked(DATA / release / "shop.zip", tmp_path)


@pytest.mark.usefixtures("keep_level")
def test_a_store_of_the_release_replays_and_continues(release, files, recorded):
    port = free_ports(1)
    with serving(files / "data", port) as (node, shop):
        assert shop.show() == recorded["stored"]
        assert node.upgrade(timeout=TIMEOUT).level == LEVELS[release]
    assert recorded["replayed"] and node.machine.results == recorded["replayed"]
    assert node.machine.state_hash() == recorded["hash"]
    with serving(files / "data", port) as (node, shop):
        assert run(shop, 3) == recorded["third"]
        assert shop.show() == recorded["final"]


@pytest.mark.usefixtures("keep_level")
def test_a_backup_of_the_release_is_restored_and_continues(files, recorded):
    def restore(node):
        return node.create_from_backup(files / "first.backup")

    with serving(files / "restored", free_ports(1), restore, cluster="restored") as (_, shop):
        assert shop.show() == recorded["first"]
        assert run(shop, 2) == recorded["second"]
        assert shop.show() == recorded["stored"]


@since("0.5.0")
@pytest.mark.usefixtures("keep_level")
def test_a_store_with_the_types_of_0_5_0_replays_and_continues(release, tmp_path):
    import released_types

    recorded = json.loads((DATA / release / "types.json").read_text())
    assert released_types.continued(unpacked(DATA / release / "types.zip", tmp_path), free_ports(1)) == recorded


@since("0.6.0")
@pytest.mark.usefixtures("keep_level")
def test_a_store_with_ordinary_classes_and_a_settings_file_replays_and_continues(release, tmp_path):
    import released_ordinary

    recorded = json.loads((DATA / release / "ordinary.json").read_text())
    assert released_ordinary.continued(unpacked(DATA / release / "ordinary.zip", tmp_path), free_ports(1)) == recorded


@since("0.7.0")
@pytest.mark.parametrize("program", ["same", "corrected"])
@pytest.mark.usefixtures("keep_level")
def test_a_store_with_loose_values_replays_and_continues(release, program, tmp_path):
    import released_loose

    recorded = json.loads((DATA / release / "loose.json").read_text())[program]
    assert released_loose.continued(unpacked(DATA / release / "loose.zip", tmp_path), free_ports(1), program == "corrected") == recorded


@since("0.8.0")
@pytest.mark.parametrize("source", ["log", "snapshot", "backup"])
@pytest.mark.usefixtures("keep_level")
def test_tables_and_widened_types_of_the_release_are_restored_and_continue(release, source, tmp_path):
    import released_tables

    recorded = json.loads((DATA / release / "tables.json").read_text())[source]
    assert released_tables.continued(unpacked(DATA / release / "tables.zip", tmp_path) / source, free_ports(1)) == recorded


@since("0.9.0")
@pytest.mark.parametrize("source", ["log", "snapshot"])
@pytest.mark.usefixtures("keep_level")
def test_atomic_commands_of_the_release_replay_and_continue(release, source, tmp_path):
    import released_atomic

    recorded = json.loads((DATA / release / "atomic.json").read_text())[source]
    assert released_atomic.continued(unpacked(DATA / release / "atomic.zip", tmp_path) / source, free_ports(1)) == recorded


@since("0.11.0")
@pytest.mark.parametrize("kind", ["class", "wrapped"])
@pytest.mark.parametrize("source", ["store", "backup"])
@pytest.mark.usefixtures("keep_level")
def test_classes_of_level_3_are_restored_and_continue(release, kind, source, tmp_path):
    import released_garden

    recorded = json.loads((DATA / release / "garden.json").read_text())[kind]
    assert released_garden.continued(kind, unpacked(DATA / release / "garden.zip", tmp_path) / kind / source, free_ports(1)) == recorded


def test_each_level_keeps_the_results_hashes_and_snapshots_of_its_release(release):
    # Use a new process, because a snapshot of level 2 lists the subclasses that other tests have defined.
    replayed = json.loads(output_of(HERE.parent, f"import json, released_faults; print(json.dumps(released_faults.history({LEVELS[release]})))"))
    if sys.version_info < (3, 11):  # These versions make an argument with the default None optional.
        replayed["schema"] = [item for item in replayed["schema"] if not item.endswith(".Default optional")]
    assert replayed == histories(release, "cinema")


@pytest.mark.parametrize("edit", EDITS)
def test_an_edited_class_replays_and_restores_as_in_the_release(release, edit):
    assert history_of_edit(edit, LEVELS[release]) == histories(release, "wallet")[edit]


def test_raising_the_level_keeps_the_state_and_ends_the_faults():
    replica = started()
    replica.restore(io.BytesIO(bytes.fromhex(histories("0.3.0", "cinema")["steps"][-1]["snapshot"])))
    before = repr(replica.state)
    announce(replica, replica.schema(), 2)
    for raised in (replica, start(oarlock.Replica(Cinema), replica.schema(), 2, replica)):
        assert repr(raised.state) == before and raised.state.capacity == 4
        assert execute(raised, 90, "lock") == ["", 90] and execute(raised, 91, "draw") == ["", "[1, 2, 8]"]


@pytest.fixture(scope="module")
def package_of_the_release(release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("release")
    commits = dict(map(str.split, (DATA.parent / "releases.txt").read_text().splitlines()))
    if os.environ.get("OARLOCK_ONLY_LAST_RELEASE") and release != list(commits)[-1]:
        pytest.skip("an older release: make test-all runs it")
    commit = commits[release]
    if not shutil.which("git") or subprocess.run(["git", "cat-file", "-e", commit], cwd=HERE, capture_output=True).returncode != 0:
        pytest.skip(f"the history lacks release {release}")
    subprocess.run(["git", "archive", "--output", directory / "source.zip", commit, "oarlock"], cwd=HERE.parent, check=True)
    shutil.unpack_archive(directory / "source.zip", directory)
    return directory


def output_of(package, program, stdin=b""):
    environment = {**os.environ, "PYTHONPATH": str(package), "PYTHONHASHSEED": "1"}
    return subprocess.run([sys.executable, "-c", program], input=stdin, stdout=subprocess.PIPE, cwd=HERE, env=environment, check=True).stdout


def test_the_release_reads_a_snapshot_of_level_2(release, package_of_the_release):
    replica, shown = oarlock.Replica(Cinema), "s.seats, s.sold, dict(s.credit), s.guests, s.days, s.opens.isoformat(), s.jobs"
    for call in CALLS:
        execute(replica, 1, *call)
    program = (
        f"import sys, released_faults; r = released_faults.started(level={LEVELS[release]}); r.restore(sys.stdin.buffer); "
        f"s = r.state; print(({shown}), end='')"
    )
    assert output_of(package_of_the_release, program, snapshot_of(replica)).decode() == str(eval(shown, {"s": replica.state}))


CALLER = """
import dataclasses, oarlock
@oarlock.replicated
@dataclasses.dataclass
class Stock:
    @oarlock.command
    def fail(self, case: str) -> None: ...
with oarlock.connect(Stock, input(), timeout=None) as stock:
    try:
        stock.fail("constructor")
    except oarlock.CommandError as error:
        print(error)
"""


def test_a_caller_of_the_release_gets_the_text_of_a_declared_exception(package_of_the_release, make_config, tmp_path):
    make_config().write(path := tmp_path / "cluster.toml")
    with oarlock.serve(Stock, path, 1):
        assert output_of(package_of_the_release, CALLER, bytes(path)) == b"Short: 0.10 missing\n"


PLAIN_CALLER = """
import dataclasses, oarlock
@oarlock.replicated
@dataclasses.dataclass
class Till:
    @oarlock.command
    def add(self, amounts: list[int], note: str = "") -> dict[str, int]: ...
with oarlock.connect(Till, input(), timeout=None) as till:
    print(till.add([1, 2]))
"""


@oarlock.replicated
@dataclasses.dataclass
class Till:
    amounts: list[Union[int, Expression, Point]] = dataclasses.field(default_factory=list)

    @oarlock.command
    def add(self, amounts: Sequence[int], tip: Union[int, Point] = Point(1)) -> Mapping[str, int]:
        self.amounts += [*amounts, tip]
        return {"count": len(self.amounts)}


def test_a_caller_of_the_release_works_with_a_class_that_has_newer_types(package_of_the_release, make_config, tmp_path):
    make_config().write(path := tmp_path / "cluster.toml")
    with oarlock.serve(Till, path, 1):  # The servers lack the note, so the caller reads the schema and omits it.
        assert output_of(package_of_the_release, PLAIN_CALLER, bytes(path)) == b"{'count': 3}\n"


GENERATED = """
import io, os, random, oarlock, zlib
from generated_classes import Program, random_root
for seed in range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "5"))):
    root, data, items = random_root(random.Random(seed), 3), None, None
    for generation in range(3):
        replica = oarlock.Replica(Program(root, generation, 0.2).kind)
        replica.set_schema(None, True)
        if LEVEL > 1:
            replica._set_level(LEVEL)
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


def test_generated_classes_have_the_hashes_and_snapshots_of_the_release(release, package_of_the_release):
    program = f"LEVEL = {LEVELS[release]}{GENERATED}"
    assert output_of(HERE.parent, program).splitlines() == output_of(package_of_the_release, program).splitlines()


@since("0.6.0")
def test_subclasses_attributes_and_class_defaults_have_the_bytes_hashes_and_problems_of_the_release(package_of_the_release):
    program = f"import random_objects; random_objects.print_histories(range({SEED}, {SEED} + {os.environ.get('OARLOCK_PYTHON_SEEDS', 4)}))"
    lines = output_of(HERE.parent, program).splitlines()
    assert lines and lines == output_of(package_of_the_release, program).splitlines()


@since("0.5.0")
def test_generated_programs_restart_in_new_processes_with_the_bytes_and_hashes_of_the_release(release, package_of_the_release):
    stored = dict.fromkeys(range(SEED, SEED + int(os.environ.get("OARLOCK_PYTHON_SEEDS", 6))))
    for generation in range(GENERATIONS):
        ours, theirs = (
            json.loads(output_of(package, f"import generated_restarts as g; g.run_generation({generation}, {ordinary})", json.dumps(stored).encode()))
            for package, ordinary in ((HERE.parent, True), (package_of_the_release, release != "0.5.0"))
        )
        assert ours and not [seed for seed in ours if ours[seed] != theirs[seed]], f"generation {generation}"
        stored = {seed: steps[-1] for seed, steps in ours.items() if steps}


@since(list(LEVELS)[-1])
def test_generated_programs_agree_in_a_mixed_cluster(release, package_of_the_release, make_config, tmp_path):
    config, kind = make_config(2), program_of(SEED, 0, True).kind  # Each entry needs both servers.
    config.write(path := tmp_path / "cluster.toml")
    command = [sys.executable, "-c", f"import generated_restarts as g; g.serve({SEED}, {str(path)!r}, 2)"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, cwd=HERE, env={**os.environ, "PYTHONPATH": str(package_of_the_release)}):
        with oarlock.serve(kind, path, 1, timeout=TIMEOUT) as state, oarlock.Client(config) as client:
            wait_until(lambda: client.upgrade(timeout=TIMEOUT).level == LEVELS[release])
            for step in range(4):
                state.change(step)
                assert not client.verify(timeout=TIMEOUT).differences
            oarlock.node_of(state).machine.state.weight += 1  # Show that the check compares the two.
            assert client.verify(timeout=TIMEOUT).differences


@since("0.8.0")
def test_commands_that_fail_half_way_and_are_not_atomic_have_the_results_bytes_and_hashes_of_the_release(package_of_the_release):
    program = f"import released_transactions as r; r.print_history({SEED})"
    lines = output_of(HERE.parent, program).splitlines()
    assert lines and lines == output_of(package_of_the_release, program).splitlines()


@pytest.mark.seeded
@pytest.mark.parametrize("release", ["0.9.0"], indirect=True)
def test_classes_of_attrs_gain_only_defaults_and_keep_the_results_bytes_and_hashes_of_the_release(package_of_the_release):
    seeds = range(SEED, SEED + int(os.environ.get("OARLOCK_PYTHON_SEEDS", 12)))
    theirs = output_of(package_of_the_release, f"import json, released_attrs as r; print(json.dumps(r.schemas({seeds})))")
    for seed, ours in schemas(seeds).items():
        for old, new in zip(json.loads(theirs)[seed], ours):
            assert set(old) <= set(new) and all(" default=" in item for item in set(new) - set(old))
    program = "import released_attrs as r; r.print_histories()"
    lines = output_of(HERE.parent, program, theirs).splitlines()
    assert lines and lines == output_of(package_of_the_release, program, theirs).splitlines()


@pytest.mark.parametrize("release", ["0.9.0"], indirect=True)
def test_atomic_commands_with_correct_local_attributes_have_the_results_of_the_release(package_of_the_release):
    program = f"import test_atomic_locals as t; t.print_history({SEED})"
    lines = output_of(HERE.parent, program).splitlines()
    assert lines and lines == output_of(package_of_the_release, program).splitlines()


@since("0.5.0")
def test_the_release_restores_a_time_that_pydantic_has_parsed(package_of_the_release):
    replica = oarlock.Replica(oarlock.collections.Dict)
    replica.state["due"] = due = pydantic.TypeAdapter(datetime.datetime).validate_python("2031-05-06T07:08:09+05:30")
    program = (
        "import sys, oarlock.collections; r = oarlock.Replica(oarlock.collections.Dict); r.restore(sys.stdin.buffer); "
        "print(r.state['due'], r.state['due'].tzname(), r.state_hash(), end='')"
    )
    assert output_of(package_of_the_release, program, snapshot_of(replica)).decode() == f"{due} {due.tzname()} {replica.state_hash()}"


@since("0.4.0")
def test_generated_calls_have_the_bytes_results_and_errors_of_the_release_at_each_level(release, package_of_the_release):
    program = f"import generated_calls; generated_calls.print_history({os.environ.get('OARLOCK_PYTHON_SEEDS', 4)}, {release != '0.4.0'})"
    lines = output_of(HERE.parent, program).splitlines()
    assert lines and lines == output_of(package_of_the_release, program).splitlines()


@since("0.6.0")
def test_generated_programs_keep_the_rules_of_the_release_for_properties_exceptions_and_attributes(package_of_the_release):
    program = f"import released_skipped_types as r; r.print_history({SEED}, 120)"
    lines = output_of(HERE.parent, program).splitlines()
    assert lines and lines == output_of(package_of_the_release, program).splitlines()
