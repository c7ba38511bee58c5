"""Replicated classes keep their state through snapshots, new schemas and new versions."""

from __future__ import annotations

import collections
import io
import random
import re
from dataclasses import dataclass, field
from typing import Any

import pytest

import oarlock
from oarlock._msgpack import pack, unpack


@oarlock.replicated
@dataclass
class Old:
    items: dict[str, Any] = field(default_factory=dict)

    @oarlock.command
    def put(self, key: str, seed: int) -> None:
        rng = random.Random(seed)
        values = [(1, [2]), {3, 4}, collections.Counter("aab"), [seed], None, *self.items.values()]
        self.items[key] = rng.choice(values)

    @oarlock.command
    def fail(self, own: bool) -> None:
        if own:
            raise PermissionError("not yours")
        open("")


@oarlock.replicated(version=2)
@dataclass
class New(Old):
    calls: int = 100

    @oarlock.migration(to=2)
    def count_items(self) -> None:
        self.calls += len(self.items)

    @oarlock.command
    def put(self, key: str, seed: int, note: str = "") -> None:
        self.calls += 1
        super().put(key, seed)


def call(replica, name, index=1, **sent):
    return unpack(replica.apply(oarlock.Entry(index, 1, 0, pack({"Method": name, "Args": sent}))))


def replica_of(kind, items):
    replica = oarlock.Replica(kind)
    replica.set_schema(items, items is None)
    return replica


def restored(replica, kind, items):
    data, other = io.BytesIO(), replica_of(kind, items)
    replica.snapshot(data)
    other.restore(io.BytesIO(data.getvalue()))
    return other


@pytest.mark.parametrize("seed", range(10))
def test_a_restored_replica_equals_one_that_replayed_across_an_upgrade(seed):
    rng, items = random.Random(seed), oarlock.Replica(Old).schema()
    replayed, other = replica_of(New, items), replica_of(Old, items)
    for _ in range(30):
        sent = {"Key": rng.choice("abcde"), "Seed": rng.randrange(99)}
        assert call(replayed, "put", **sent) == call(other, "put", **sent) == ["", None]
        other = restored(other, rng.choice([Old, New]), items)
        assert repr(other.state.items) == repr(replayed.state.items) and other.state_hash() == replayed.state_hash()
    assert "no argument Note" in call(replayed, "put", Key="a", Seed=1, Note="x")[0]
    for replica in (replayed, restored(other, New, items)):
        replica.change_schema(replica.schema())
        replica.migrate(2, oarlock.Entry(9, 1, 0, b""))
        assert replica.state.calls == 100 + len(replayed.state.items)
    with pytest.raises(RuntimeError, match="field calls.*older program: start the newer one(?!.*dropped)"):
        replica_of(Old, replayed.schema())


def test_only_an_os_error_that_the_application_raises_is_a_result():
    assert call(oarlock.Replica(Old), "fail", Own=True) == ["PermissionError: not yours", None]
    with pytest.raises(FileNotFoundError):
        call(oarlock.Replica(Old), "fail", Own=False)


@pytest.mark.parametrize("legacy", [False, True])
def test_a_value_that_cannot_be_stored_is_logged_after_a_command(legacy, caplog):
    replica = replica_of(Old, None if legacy else oarlock.Replica(Old).schema())
    call(replica, "", Versions=replica.model.newest)
    replica.state.items["f"] = print
    assert call(replica, "put", 7, Key="a", Seed=1) == ["", None]
    assert re.search(r"snapshots and backups fail: Old\.items .*entry 7", caplog.text)


def test_the_first_schema_of_a_group_resets_nothing():
    replica = replica_of(New, None)
    call(replica, "", Versions=replica.model.newest)
    call(replica, "put", Key="a", Seed=1)
    replica.set_schema(None, legacy=False)  # A server announces this just before the first schema.
    before = replica.state
    replica.change_schema(oarlock.Replica(Old).schema())
    assert replica.state is before and replica.state.calls == 101


def test_a_lock_fences_with_the_index_only_after_finalizing():
    lock = replica_of(oarlock.collections.Lock, None)
    call(lock, "", Versions=lock.model.newest)
    assert call(lock, "acquire", 50, Name="a", Owner="me", Seconds=1) == ["", 1]
    lock.change_schema(lock.schema())
    assert call(lock, "acquire", 60, Name="b", Owner="me", Seconds=1) == ["", 60]
