"""Until a group is finalized, replicated classes do exactly what oarlock 0.2.0 did."""

from __future__ import annotations

import gzip
import io
import json
import re
import sys

import pytest
from conftest import HERE
from legacy_history import CLASSES
from one_replica import snapshot_of

import oarlock
from oarlock._msgpack import pack, unpack

LOGS = json.loads(gzip.decompress((HERE / "testdata" / "replicated-0.2.0.json.gz").read_bytes()))


def legacy_replica(name, snapshot=None):
    replica = oarlock.Replica(CLASSES[name])
    replica.set_schema(None, legacy=True)
    if snapshot is not None:
        replica.restore(io.BytesIO(snapshot))
    return replica


def recorded_result(step):
    result = bytes.fromhex(step["result"])
    if sys.version_info >= (3, 10):
        return result
    refusal, value = unpack(result, 1)
    return pack([re.sub(r"\w+\.(\w+\(\) missing)", r"\1", refusal), value])  # Python 3.9 omits the class.


@pytest.mark.parametrize("name", CLASSES)
def test_a_log_of_the_release_gives_the_same_results_states_and_snapshots(name):
    replayed, restored = legacy_replica(name), []
    for index, step in enumerate(LOGS[name], 1):
        entry = oarlock.Entry(index, 1, step["time"], bytes.fromhex(step["command"]))
        for replica in (replayed, *restored):
            assert replica.apply(entry) == recorded_result(step), index
        if "state" not in step:
            continue
        assert repr(replayed.state) == step["state"]
        if step["snapshot"] is None:
            with pytest.raises(TypeError, match=rf"{name}\.\w+ cannot be stored"):
                snapshot_of(replayed)
            continue
        theirs, ours = bytes.fromhex(step["snapshot"]), snapshot_of(replayed)
        # Like the decoder of 0.2.0, unpack keeps the later value of a duplicate key and knows no tags.
        assert pack(unpack(ours)) == theirs
        assert {replica.state_hash() for replica in restored} <= {replayed.state_hash()}
        restored = [legacy_replica(name, theirs), legacy_replica(name, ours)]
        assert [repr(replica.state) for replica in restored] == [step["restored"], step["state"]]


def test_the_recording_contains_every_kind_of_outcome():
    steps = [step for log in LOGS.values() for step in log]
    refusals = "\n".join(unpack(bytes.fromhex(step["result"]))[0] for step in steps)
    for text in (
        "no command is active", "not a call", "not versions", "is not active", "has no argument", "is needed", "Box has no",
        "missing 1 required", "negative size", "sold out", "KeyError", "IndexError", "OverflowError",
    ):  # fmt: skip
        assert text in refusals
    assert any(step.get("snapshot") and step["restored"] != step["state"] for step in steps)
