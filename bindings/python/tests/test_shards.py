"""Shard sets: kinds, the lifetime of their state machines, and calls on shards."""

from __future__ import annotations

import asyncio
import collections
import gc
import json
import os
import re
import threading
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until

import oarlock
import oarlock.aio
import oarlock.testing

QUICK = {"timing.election_timeout_min": "100ms", "timing.election_timeout_max": "200ms", "timing.heartbeat_interval": "20ms"}


class Tally(Counter):
    """A counter that records its life. A query with a number waits until the value has reached it."""

    def __init__(self, shard: oarlock.ShardInfo):
        super().__init__()
        self.shard, self.closes, self.threads = shard, 0, {threading.get_ident()}

    def apply(self, entry):
        assert not self.closes
        self.threads.add(threading.get_ident())
        oarlock.changed("value")
        return super().apply(entry)

    def query(self, request):
        if self.value < int(request or 0):
            raise oarlock.NotYet("value")
        return super().query(request)

    def state_hash(self):
        return self.value

    def close(self):
        self.threads.add(threading.get_ident())
        self.closes += 1


class Tallies(list):
    """A kind that keeps every state machine that it has created."""

    def __call__(self, shard):
        self.append(Tally(shard))
        return self[-1]

    def alive(self):
        return sum(not machine.closes for machine in self)


@pytest.fixture
def config(make_config):
    return make_config(kind="segments", **QUICK)


def test_keys_have_the_same_shards_as_in_go():
    assert [oarlock.shard_of(key, 256) for key in ("", b"a", bytearray(b"abc"))] == [239, 210, 68]
    assert oarlock.shard_of("abc", 16384) == 4399 and oarlock.shard_of("ü\0x", 16384) == oarlock.shard_of(b"\xc3\xbc\0x", 16384)
    with pytest.raises(TypeError, match=r"shard\(number\)"):
        oarlock.shard_of(7, 256)
    with pytest.raises(oarlock.UsageError):
        oarlock.shard_of("a", 0)


def test_a_set_is_used_restarted_and_deleted(config):
    tallies, dropped = Tallies(), set()
    kinds = {"tally": oarlock.Kind(tallies, drop=lambda shard: dropped.add(shard.number))}
    with oarlock.Node(config, 1, Counter(), kinds=kinds) as node:
        with pytest.raises(oarlock.NoShards):
            node.shards("votes", TIMEOUT)
        votes = node.create_shards("votes", TIMEOUT, kind="tally", count=8)
        assert node.list_shards(TIMEOUT) == [votes.info] == [oarlock.ShardSetInfo("votes", "tally", 8, 3)]
        with pytest.raises(oarlock.ShardsExist):
            node.create_shards("votes", TIMEOUT, kind="tally", count=9)
        with pytest.raises(oarlock.PlacementError):
            node.drain(1, TIMEOUT)
        waiting = votes["a"].query_future(b"3", TIMEOUT)
        with votes["a"] as shard:  # The end of the block closes nothing.
            assert shard is votes.shard(6) and shard.propose(b"1", TIMEOUT) == b"1"
        assert votes["a"].propose_future(b"2", TIMEOUT).result() == waiting.result() == b"3"
        with votes["a"].feed(1, TIMEOUT) as feed:
            assert [next(feed).command, next(feed).command] == [b"1", b"2"]
        assert votes["a"].verify(TIMEOUT).agrees
    assert [machine.closes for machine in tallies] == [1] * 8 and not dropped
    for use in (lambda: votes["a"].query(b""), lambda: votes.shard(0)):
        with pytest.raises(oarlock.Closed):
            use()

    with oarlock.Node(config, 1, Counter(), kinds=kinds) as node:
        votes = node.shards("votes", TIMEOUT)
        assert [int(shard.query(b"", TIMEOUT)) for shard in votes] == [0] * 6 + [3, 0]
        assert node.query(b"", TIMEOUT) == b"0"
        node.delete_shards("votes", TIMEOUT)
        wait_until(lambda: len(dropped) == 8)
        assert tallies.alive() == 0 and node.list_shards(TIMEOUT) == []
        with pytest.raises(oarlock.NoShards):
            votes["a"].query(b"", TIMEOUT)
    assert [machine.closes for machine in tallies] == [1] * 16


def test_upgrade_and_verify_cover_all_shards(config):
    with oarlock.Node(config, 1, Counter(), kinds={"tally": Tally}) as node:
        votes = node.create_shards("votes", TIMEOUT, kind="tally", count=3)
        assert node.upgrade(oarlock.UpgradeAction.FINALIZE_HELD, TIMEOUT).held
        assert all(shard.upgrade(timeout=TIMEOUT).held for shard in votes)
        votes.shard(2).upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
        assert votes.shard(1).upgrade(timeout=TIMEOUT).held and not node.upgrade(timeout=TIMEOUT).held
        result = node.verify(TIMEOUT)
        assert result.agrees and [replica.server for replica in result.replicas] == [1]


def test_many_shards_share_one_thread(make_config):
    tallies = Tallies()
    with oarlock.Node(make_config(), 1, Counter(), kinds={"tally": tallies}, log=None) as node:
        votes = node.create_shards("votes", TIMEOUT, kind="tally", count=300)
        assert [future.result() for future in [shard.propose_future(b"1", TIMEOUT) for shard in votes]] == [b"1"] * 300
        assert len(os.listdir("/proc/self/task")) < 150 and tallies[0].shard.dir is None
    assert len(set().union(*(machine.threads for machine in tallies))) == 1 and tallies.alive() == 0


def test_a_set_keeps_its_client_alive(config):
    with oarlock.Server(config, 1, Counter(), kinds={"tally": Tally}):
        shard = oarlock.Client(config).create_shards("votes", TIMEOUT, kind="tally", count=1)["a"]
        gc.collect()
        assert shard.propose(b"1", TIMEOUT) == b"1"
        shard._parent.close()


@pytest.mark.parametrize("mistake", ["raises", "no machine", "shared", "blocks"])
def test_a_failing_kind_is_a_problem_until_it_works(config, mistake):
    failing, first = threading.Event(), Counter()
    failing.set()

    def create(shard):
        if shard.number == 1 or not failing.is_set():
            return Counter()
        if mistake == "raises":
            raise SystemExit("no tally today")
        return node.barrier() if mistake == "blocks" else first if mistake == "shared" else None

    text = {"raises": "no tally today (test_shards.py, line", "no machine": "NoneType", "shared": "another group", "blocks": "deadlock"}
    with oarlock.Node(config, 1, first, kinds={"tally": create}) as node:
        creating = oarlock._blocking.start_thread(lambda: node.create_shards("votes", TIMEOUT, kind="tally", count=2))
        wait_until(lambda: any(text[mistake] in problem for problem in node.problems()))
        assert node.propose(b"1", TIMEOUT) == b"1"
        failing.clear()
        assert [shard.propose(b"2", TIMEOUT) for shard in creating.result()] == [b"2", b"2"]
        wait_until(lambda: not any(text[mistake] in problem for problem in node.problems()))


def test_an_exception_in_apply_stops_only_its_shard(config):
    tallies = Tallies()
    with oarlock.Node(config, 1, Counter(), kinds={"tally": tallies}) as node:
        broken, working = node.create_shards("votes", TIMEOUT, kind="tally", count=2)
        pending = broken.propose_future(b"not a number", TIMEOUT)
        wait_until(lambda: any("ValueError" in problem for problem in node.problems()))
        assert working.propose(b"1", TIMEOUT) == node.propose(b"1", TIMEOUT) == b"1"
    assert pending.exception(TIMEOUT).maybe_committed and {machine.closes for machine in tallies} == {1}


class Stored(oarlock.Durable, oarlock.Versioned):
    """Keeps a number in the shard's directory. A command adds 1, and so does a timer after it. Version 2 adds 100."""

    def __init__(self, shard, highest):
        shard.dir.mkdir(parents=True, exist_ok=True)
        self.file, self.highest = shard.dir / "state", highest
        self.value, self.due, self.records = 0, None, {}

    def versions(self):
        return 1, self.highest

    def set_version(self, active):
        pass

    def migrate(self, to, entry):
        self.value += 100

    def apply(self, entry):
        self.value, self.due = self.value + 1, entry.time + 1

    def next_due(self):
        return self.due

    def expire(self, index, time):
        self.value, self.due = self.value + 1, None

    def query(self, request):
        if self.value < int(request):
            raise oarlock.NotYet
        return b"%d" % self.value

    def load(self):
        index = 0
        if self.file.exists():
            index, self.value, self.due, self.records = json.loads(self.file.read_text())
        return index, [(bytes.fromhex(key), bytes.fromhex(value)) for key, value in self.records.items()]

    def commit(self, index, records, replace_all):
        changed = {**({} if replace_all else self.records), **{key.hex(): None if value is None else value.hex() for key, value in records}}
        self.records = {key: value for key, value in changed.items() if value is not None}
        self.file.write_text(json.dumps([index, self.value, self.due, self.records]))


def test_shards_are_durable_and_have_timers_and_versions(tmp_path: Path):
    options = oarlock.NodeOptions(tmp_path / "data", cluster="shop", address=f"127.0.0.1:{free_ports(1)}", settings=QUICK)
    with oarlock.Node(options, 1, Counter(), kinds={"stored": lambda shard: Stored(shard, 1)}).create() as node:
        shard = node.create_shards("files", TIMEOUT, kind="stored", count=2)["a"]
        shard.propose(b"", TIMEOUT)
        assert shard.query(b"2", TIMEOUT) == b"2"
    with oarlock.Node(options, 1, Counter(), kinds={"stored": lambda shard: Stored(shard, 2)}) as node:
        assert [shard.query(b"100", TIMEOUT) for shard in node.shards("files", TIMEOUT)] == [b"100", b"102"]
        assert len(list(tmp_path.rglob("shards/*/*/state"))) == 2
        node.delete_shards("files", TIMEOUT)
        wait_until(lambda: not any(os.listdir(store) for store in (tmp_path / "data" / "shards").iterdir()))


def test_a_node_is_created_from_a_backup_with_shards(config, tmp_path: Path):
    with oarlock.Node(config, 1, Counter(), kinds={"tally": Tally}) as node:
        for number, shard in enumerate(node.create_shards("votes", TIMEOUT, kind="tally", count=3)):
            shard.propose(b"%d" % (number + 1), TIMEOUT)
        node.backup(tmp_path / "saved", TIMEOUT, full_speed=True)
    options = oarlock.NodeOptions(tmp_path / "new", cluster="new", address=f"127.0.0.1:{free_ports(1)}", settings=QUICK)
    with oarlock.Node(options, 1, Counter(), kinds={"tally": Tally}).create_from_backup(tmp_path / "saved") as node:
        assert [shard.propose(b"10", TIMEOUT) for shard in node.shards("votes", TIMEOUT)] == [b"11", b"12", b"13"]


@oarlock.replicated
@dataclass
class Stock:
    items: dict[str, int] = field(default_factory=dict)

    @oarlock.command
    def add(self, item: str, count: int = 1) -> int:
        self.items[item] = self.items.get(item, 0) + count
        return self.items[item]

    @oarlock.query
    def total(self) -> int:
        return sum(self.items.values())


def test_replicated_classes_are_shards_also_in_asyncio(config):
    keys = [f"part {number % 20}" for number in range(100)]
    totals = collections.Counter(oarlock.shard_of(key, 4) for key in keys)

    async def use() -> None:
        async with oarlock.aio.Client(config) as client:
            shards = await client.create_shards("stock", TIMEOUT, kind="stock", count=4)
            async with oarlock.aio.connect(Stock, shards, timeout=TIMEOUT) as stock:
                assert sorted(await asyncio.gather(*(stock[key].add(key) for key in keys))) == sorted([1, 2, 3, 4, 5] * 20)
            assert {shard._queue for shard in shards} == {client._queue}
            with pytest.raises(TypeError, match="asyncio"):
                oarlock.connect(Stock, shards)
            await shards["a"].close()
            assert await client.list_shards(TIMEOUT) == [shards.info]
        with pytest.raises(oarlock.Closed):
            await shards["a"].propose(b"")

    with oarlock.Node(config, 1, Counter(), kinds={"stock": lambda shard: oarlock.Replica(Stock)}) as node:
        asyncio.run(use())
        with oarlock.connect(Stock, node.shards("stock", TIMEOUT), timeout=TIMEOUT) as stock:
            assert [shard.total() for shard in stock] == [totals[number] for number in range(4)]
            assert stock["part 1"].add("part 1", 2) == 7


def test_serve_takes_kinds_and_using_takes_a_set(config):
    with oarlock.serve(Stock, config, 1, kinds={"stock": lambda shard: oarlock.Replica(Stock)}) as first:
        shards = oarlock.node_of(first).create_shards("stock", TIMEOUT, kind="stock", count=2)
        with oarlock.connect(Stock, shards, timeout=TIMEOUT + 1) as stock:
            patient = oarlock.using(stock, timeout=TIMEOUT)
            assert patient["bolt"].add("bolt", 2) == sum(shard.total() for shard in patient) == 2
            assert {oarlock._proxy.target_of(shard).timeout for shard in patient} == {TIMEOUT}
            with pytest.raises(oarlock.UsageError, match="no local queries"):
                oarlock.using(stock, local=True)


def test_invalid_kinds_and_clusters_in_memory_are_refused(config):
    with pytest.raises(TypeError, match="lambda shard"):
        oarlock.Server(config, 1, Counter(), kinds={"tally": Counter()})
    for machine, kinds in ((Counter(), {"stock": Stock}), (Stock(), None)):
        with pytest.raises(TypeError, match=r"oarlock\.Replica\(Stock\)"):
            oarlock.Server(config, 1, machine, kinds=kinds)
    before = oarlock.debug_counts().servers
    with pytest.raises(oarlock.UsageError, match="letters"):
        oarlock.Server(config, 1, Counter(), kinds={"a tally": Tally})
    assert oarlock.debug_counts().servers <= before
    with oarlock.testing.Cluster(Counter, servers=1) as cluster:
        with pytest.raises(oarlock.Unsupported, match="log.kind"):
            cluster.client().create_shards("votes", TIMEOUT, kind="tally")
        with pytest.raises(oarlock.UsageError, match="from 1 to 16384"):
            cluster.client().create_shards("votes", TIMEOUT, kind="tally", count=0)


def test_the_program_in_the_docs_runs(tmp_path: Path, script):
    page = (Path(__file__).resolve().parents[3] / "docs/build/shards.md").read_text()
    section = page.split("## C, C++ and Python\n")[1].split("\n## ")[0]
    [program] = re.findall(r"```python\n(.*?)```", section, flags=re.S)
    program = program.replace('"data/1"', repr(str(tmp_path / "data")))
    program = program.replace(":7101", f":{free_ports(1)}").replace("timeout=60", f"timeout={TIMEOUT}")
    assert script(program).communicate(timeout=2 * TIMEOUT) == ("3\n3\n", "")
