"""Randomized checks of replicated classes. OARLOCK_PYTHON_SEEDS sets the number of seeds for a longer run."""

from __future__ import annotations

import os
import random
import tracemalloc

import legacy_history
import one_replica
import pytest
from generated_classes import RARE, Program, random_root

import oarlock
from oarlock._msgpack import pack, unpack
from oarlock._values._codecs import encoder

SEEDS = range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "5")))
GENERATIONS = 3


def start(kind, items, source=None, level=2):
    """Returns a replica under a schema, or under legacy rules for None. It restores a snapshot of ``source``."""
    return one_replica.start(oarlock.Replica(kind), items, 0 if items is None else level, source)


def apply(replica, name, **sent):
    return unpack(replica.apply(oarlock.Entry(1, 1, 5, pack({"Method": name, "Args": sent}))))


def change(rng, *replicas):
    seed = rng.randrange(1 << 30)
    for replica in replicas:
        assert apply(replica, "change", Seed=seed) == ["", None]


@pytest.mark.parametrize("level", [0, 1, 2])
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("domain", [False, True])
@pytest.mark.filterwarnings("ignore:.* an existing cluster keeps its")  # The commands store containers of any class.
def test_a_restored_replica_equals_one_that_replayed(seed, level, domain):
    rng, legacy = random.Random(seed), level == 0
    root, rare = random_root(rng, GENERATIONS, domain), rng.choice([0, 0.02] if legacy else [0.1, 0.4])
    program = Program(root, 0, rare, plain=seed % 2 == 1, ordinary=seed % 3 == 0)
    items = None if legacy else oarlock.Replica(program.kind).schema()
    replayed, restored = start(program.kind, items, level=level), start(program.kind, items, level=level)
    for replica in (replayed, restored):
        apply(replica, "", Versions={"change": 1})
    for _ in range(8):
        change(rng, replayed, restored)
        try:
            restored = start(program.kind, items, restored, level)
        except TypeError as error:
            assert legacy and "cannot be stored" in str(error)
            with pytest.raises((TypeError, ValueError, RecursionError)):  # 0.2.0 could not take this snapshot either.
                pack(replayed.model.encode_state(replayed.state))
        else:
            assert restored.state_hash() == replayed.state_hash()
        assert program.describe(restored.state) == program.describe(replayed.state)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("domain", [False, True])
@pytest.mark.filterwarnings("ignore:.* an existing cluster keeps its")  # The commands store containers of any class.
def test_replicas_agree_through_rolling_upgrades(seed, level, domain):
    rng = random.Random(seed)
    root, rare = random_root(rng, GENERATIONS, domain), rng.choice([0, 0.1])
    programs = [Program(root, generation, rare, plain=seed >> generation & 1 == 1, ordinary=(seed + generation) % 4 < 2) for generation in range(GENERATIONS)]
    items = oarlock.Replica(programs[0].kind).schema()
    current = start(programs[0].kind, items, level=level)
    for old, new in zip(programs, programs[1:]):

        def common(member, old=old, new=new):
            return member.added <= old.generation and member.dropped > new.generation

        # One member keeps the old program. Another is upgraded at once, and a third restores again and again.
        upgraded, restored = start(new.kind, items, current, level), start(new.kind, items, current, level)
        for _ in range(4):
            change(rng, current, upgraded, restored)
            restored = start(new.kind, items, rng.choice([current, upgraded, restored]), level)
            expected = old.describe(current.state, common)
            assert new.describe(upgraded.state, common) == new.describe(restored.state, common) == expected
            assert old.describe(start(old.kind, items, upgraded, level).state, common) == expected
            assert restored.state_hash() == upgraded.state_hash()
            if set(items) <= set(upgraded.schema()):  # Otherwise servers do not compare the hashes of the two programs.
                assert upgraded.state_hash() == current.state_hash()
        items = upgraded.schema()
        for replica in (upgraded, restored):
            replica.change_schema(items)
            assert new.describe(replica.state, common) == expected
        assert new.describe(restored.state) == new.describe(upgraded.state)
        assert restored.state_hash() == upgraded.state_hash()
        fresh = start(new.kind, items, level=level).state

        def added(member, new=new):
            return member.added == new.generation or member not in root.members

        assert new.describe(upgraded.state, added)[2] == new.describe(fresh, added)[2]
        current, level = upgraded, rng.choice([level, 2])
        one_replica.announce(current, items, level)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("level", [1, 2])
def test_a_plain_class_has_the_schema_and_the_states_of_its_dataclass(seed, level):
    rng = random.Random(seed)
    root = random_root(rng, GENERATIONS, domain=True)
    programs = [Program(root, 1, 0.1 * (seed % 2), plain=plain, ordinary=plain) for plain in (False, True)]
    first, second = (start(program.kind, oarlock.Replica(program.kind).schema(), level=level) for program in programs)
    assert first.schema() == second.schema()
    for _ in range(5):
        assert programs[0].describe(first.state) == programs[1].describe(second.state)
        assert first.state_hash() == second.state_hash()
        change(rng, first, second)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("domain", [False, True])
def test_the_hash_changes_with_the_values_of_fields(seed, domain):
    rng = random.Random(seed)
    program = Program(random_root(rng, GENERATIONS, domain), 0, 0)
    replica, states = oarlock.Replica(program.kind), {}
    for _ in range(10):
        change(rng, replica)
        contents = sorted(pack(encoder(replica.model.state)(replica.state)))  # The order of a dict does not count.
        assert states.setdefault(replica.state_hash(), contents) == contents


@pytest.mark.parametrize("level", [1, 2])
def test_every_rare_value_survives_a_snapshot_inside_every_other(level):
    program = Program(random_root(random.Random(0), GENERATIONS), 0, 0)
    replica = start(program.kind, oarlock.Replica(program.kind).schema(), level=level)
    for outer in RARE:
        replica.state.pool = [outer(inner([1])) for inner in RARE]
        restored = start(program.kind, replica.schema(), replica, level)
        assert program.describe(restored.state) == program.describe(replica.state)
        assert restored.state_hash() == replica.state_hash()


@pytest.mark.parametrize("level", [1, 2])
def test_a_state_with_many_cycles_can_be_hashed(level):
    replica = one_replica.start(oarlock.Replica(oarlock.collections.Dict), None, level)
    nodes = replica.state.entries = {str(number): [] for number in range(30)}
    for node in nodes.values():
        node.extend(nodes.values())
    assert start(oarlock.collections.Dict, replica.schema(), replica, level).state_hash() == replica.state_hash()


def mutate(rng, data):
    data = bytearray(data)
    for _ in range(rng.randrange(3)):
        at = rng.randrange(len(data) + 1)
        claim = bytes([rng.choice([0xC6, 0xC9, 0xDB, 0xDD, 0xDF])]) + rng.choice([b"\xff" * 4, b"\0\0\0\2"])
        nested = rng.choice([b"\x91", b"\x81\0", b"\xdc\0\1"]) * rng.choice([97, 98, 99, 2000])
        data[at : at + rng.randrange(3)] = rng.choice([b"", rng.randbytes(1), claim, nested, pack(rng.choice(legacy_history.JUNK))])
    return bytes(data)


@pytest.mark.parametrize("legacy", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_no_command_stops_a_replica(seed, legacy):
    rng = random.Random(seed)
    kind = rng.choice([legacy_history.Depot, *legacy_history.CLASSES.values()])
    items = None if legacy else oarlock.Replica(kind).schema()
    replica = start(kind, items)
    for index in range(300):
        command = mutate(rng, legacy_history.random_command(rng, replica.model))
        before = repr(replica.state)
        try:
            replica.admit(command)
        except oarlock.RejectedError as error:
            if "the leader cannot execute" in str(error):
                assert legacy  # The command activates a version that does not exist.
                continue
            # Another leader may have accepted it.
            assert unpack(replica.apply(oarlock.Entry(index, 1, index, command)))[0] and repr(replica.state) == before
        else:
            unpack(replica.apply(oarlock.Entry(index, 1, index, command)))
    if not legacy:
        assert repr(start(kind, items, replica).state) == repr(replica.state)


@pytest.mark.parametrize("seed", SEEDS)
def test_the_memory_of_the_decoder_is_proportional_to_its_input(seed):
    rng, model = random.Random(seed), oarlock.Replica(legacy_history.Depot).model
    inputs = [mutate(rng, legacy_history.random_command(rng, model)) for _ in range(60)]
    inputs.append(b"\xdc\x07\xd0" * 90 + b"\x90" * 2000)  # Each list claims all the remaining bytes.
    tracemalloc.start()
    try:
        for data in inputs:
            tracemalloc.reset_peak()
            before = tracemalloc.get_traced_memory()[0]
            try:
                value = unpack(data, extended=seed % 2 == 1)
            except ValueError:
                value = None
            assert tracemalloc.get_traced_memory()[1] - before < 400_000 + 200 * len(data)
            assert repr(unpack(pack(value, extended=True), extended=True)) == repr(value)
    finally:
        tracemalloc.stop()
