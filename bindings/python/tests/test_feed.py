"""The feed as an iterator and an asynchronous iterator, and the index of a proposal."""

from __future__ import annotations

import asyncio
import ctypes
import gc
import itertools
import pickle
import random
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import HERE, SEED, TIMEOUT, Counter, wait_until
from test_interrupts import interrupt_at

import oarlock
import oarlock.aio
import oarlock.testing
from oarlock import FeedKind
from oarlock._ffi import _abi, _header


class Recorder(oarlock.StateMachine):
    """Keeps the entries that it has executed. It takes no snapshots, so its log is never cut."""

    def __init__(self):
        self.entries = []

    def apply(self, entry):
        self.entries.append(entry)
        return b"done"

    def query(self, request):
        return None


class Padded(Counter):
    """A counter whose snapshot is longer than one batch of a feed."""

    PADDING = b" " * (3 << 20)

    def snapshot(self, writer):
        writer.write(b"%d" % self.value + self.PADDING)


def first_index(server: oarlock.Server) -> int:
    """Returns the lowest index at which the feed of a server with some commands can start."""
    try:
        next(server.feed(1, TIMEOUT))
    except oarlock.FeedGone as gone:
        return gone.first
    return 1


def open_feeds() -> int:
    counts = _header.Counts()
    _abi.check(_abi.library().debug_counts(_abi.byref(counts)))
    return counts.feeds


@pytest.mark.seeded
def test_readers_get_each_executed_command_once_despite_crashes_and_resumptions():
    rng, indexes, items = random.Random(SEED), [], []
    with oarlock.testing.Cluster(Recorder) as cluster:
        client = cluster.client()
        feed, lasting = client.feed(1, TIMEOUT), cluster.client().feed(0, TIMEOUT)
        for step in range(120):
            futures = [client.propose_future(b"%d" % step, TIMEOUT) for _ in range(rng.randrange(4))]
            if step % 30 == 15:
                cluster.crash(cluster.leader(TIMEOUT))
                cluster.start()
            indexes += [future.result(TIMEOUT) and future.index for future in futures]
            indexes.append(client.propose_indexed(b"%d" % step, TIMEOUT)[1])
            if rng.random() < 0.3:
                items += feed.read(TIMEOUT)
            else:
                items += itertools.islice(feed, rng.randint(1, len(indexes) - len(items)))
            if rng.random() < 0.2:
                start, chain = rng.choice([feed.position, (items[-1].index + 1, items[-1].chain)])
                feed = client.feed(start, TIMEOUT, chain=chain)
            if step % 10 == 0:
                assert next(lasting) == items[step // 10]
        items += itertools.islice(feed, len(indexes) - len(items))
        assert [item.index for item in items] == sorted(indexes)
        assert list(itertools.islice(lasting, len(items) - 12)) == items[12:]
        cluster.settle(TIMEOUT)
        for server in cluster.servers:
            assert [oarlock.Entry(*item[:4]) for item in items] == cluster.machine(server).entries
            assert list(itertools.islice(cluster.server(server).feed(1, TIMEOUT), len(items))) == items


def test_a_feed_goes_on_after_a_timeout_and_ends_when_it_is_closed(serve):
    server = serve(Counter())
    gc.collect()
    before = open_feeds()
    with server.client() as client, ThreadPoolExecutor(2) as pool:
        feed, other = client.feed(1, timeout=0.01), client.feed(1)
        pytest.raises(oarlock.TimeoutError, next, feed)
        pytest.raises(oarlock.TimeoutError, feed.read, 0)
        result, index = server.propose_indexed(b"7", TIMEOUT)
        assert result == b"7" and [(item.index, item.command) for item in feed.read(TIMEOUT)] == [(index, b"7")]
        pytest.raises(TypeError, pickle.dumps, feed)
        feed = client.feed(index + 1)
        loops = pool.submit(list, feed), pool.submit(list, other)
        wait_until(lambda: other.position[0] > index)
        feed.close()
        assert loops[0].result(TIMEOUT) == []
        pytest.raises(oarlock.Closed, feed.read)
        client.close()
        assert isinstance(loops[1].exception(TIMEOUT), oarlock.Closed)
    pytest.raises(oarlock.Closed, client.feed, 1)
    for _ in server.feed(1):
        break
    feed = other = loops = None
    gc.collect()
    assert open_feeds() == before


def test_a_position_that_the_log_does_not_have_is_an_error_or_gives_a_snapshot(serve):
    small = {"snapshots.log_bytes": "1KiB", "snapshots.keep_bytes": "1KiB"}
    server = serve(Padded(), **small)
    with server.client() as client:
        for _ in range(2):
            _, index = [client.propose_indexed(b" " * 1000 + b"1", TIMEOUT) for _ in range(10)][-1]
            server.snapshot(TIMEOUT)
        wait_until(lambda: first_index(server) > 5)
        for source in server, client:
            with pytest.raises(oarlock.FeedGone) as gone:
                next(source.feed(1, TIMEOUT))
            assert 5 < gone.value.first <= index + 2 and pickle.loads(pickle.dumps(gone.value)).first == gone.value.first
            pytest.raises(oarlock.FeedAhead, next, source.feed(index + 10**6, TIMEOUT))
            item = next(source.feed(oarlock.Feed.NOW, TIMEOUT, snapshots=True))
            assert item.kind is FeedKind.SNAPSHOT and item.state.read() == b"20" + Padded.PADDING
            server.propose(b"0", TIMEOUT)
            assert next(source.feed(item.index + 1, TIMEOUT, chain=item.chain)).command == b"0"
            pytest.raises(oarlock.FeedHistoryLost, next, source.feed(item.index + 1, TIMEOUT, chain=item.chain ^ 1))
            pytest.raises(oarlock.UsageError, source.feed, -1)
            pytest.raises(oarlock.UsageError, source.feed, 1, -1)


def test_a_rollback_is_an_item(make_config, tmp_path):
    config = make_config(kind="segments")
    config.write(tmp_path / "cluster.toml")
    with oarlock.Node(config, 1, Counter()) as node:
        node.propose(b"1", TIMEOUT)
        node.backup(tmp_path / "one.backup", TIMEOUT)
        _, index = node.propose_indexed(b"20", TIMEOUT)
        feed = node.feed(index, TIMEOUT, snapshots=True)
        assert next(feed).command == b"20"
        command = [HERE.parents[2] / "build" / "bin" / "oarlock", "rollback", "one.backup", "--confirm", config["cluster.id"]]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT)
        rollback, snapshot = next(feed), next(feed)
        assert (rollback.kind, snapshot.kind, snapshot.state.read()) == (FeedKind.ROLLBACK, FeedKind.SNAPSHOT, b"1")
        node.propose(b"300", TIMEOUT)
        assert next(feed).command == b"300"


class ScriptedLibrary:
    """Delivers prepared batches, as the library would if transfers of snapshots failed."""

    def __init__(self, batches):
        self.feed_free, self.blocks = _abi.library().feed_free, []
        for batch in batches:
            heads = b"".join(_abi.FEED_ITEM.pack(index, 1, 0, 0, len(data), 0, kind, 0) for kind, index, data in batch)
            block = heads + b"".join(data for *_, data in batch)
            buffer = ctypes.create_string_buffer(block)
            self.blocks.append((ctypes.addressof(buffer), len(batch), len(block), buffer))
        self.next = 0

    def feed_next(self, _, __, batch):  # Like a C function, this has no point at which an interrupt splits it.
        batch.items, batch.count, batch.bytes, _ = self.blocks[self.next]
        self.next += 1
        return 0


@pytest.mark.parametrize("seed", range(5))
def test_neither_failed_snapshots_nor_interrupts_add_or_lose_an_item(serve, seed, tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    tempfile.mktemp()  # The module takes a lock at its first use, which an interrupt could leave locked.
    rng, script, expected = random.Random(SEED), [], []
    for index in range(1, 61):
        pieces = [rng.randbytes(rng.randrange(1, 9)) for _ in range(rng.randrange(3))]
        begun = [(_header.ITEM_SNAPSHOT_BEGIN, index, b""), *((_header.ITEM_SNAPSHOT_DATA, index, piece) for piece in pieces)]
        if rng.random() < 0.3:
            script += begun
        if rng.random() < 0.3:
            script += [*begun, (_header.ITEM_SNAPSHOT_END, index, b"")]
            expected.append((index, b"".join(pieces)))
        else:
            script.append((_header.ITEM_COMMAND, index, b"".join(pieces)))
            expected.append((index, b"".join(pieces)))
    cuts = [0, *sorted(rng.choices(range(len(script)), k=40)), len(script)]
    feed, items = serve(Counter()).feed(1), []
    feed._reader._lib = ScriptedLibrary(script[first:end] for first, end in zip(cuts, cuts[1:]))

    def read_one():
        for item in feed:
            items.append(item)
            return

    for count in range(len(expected)):
        interrupt_at(rng.randrange(rng.choice([20, 100])), read_one)
        if len(items) == count:
            read_one()
    gc.collect()
    assert [(item.index, item.state.read() if item.state else item.command) for item in items] == expected


def test_asyncio_reads_every_command_although_reads_are_cancelled(make_config):
    rng = random.Random(1)

    async def run() -> None:
        async with oarlock.aio.Node(make_config(), 1, Counter()) as node, node.feed(1) as feed:
            with pytest.raises(oarlock.TimeoutError):
                await feed.read(0.01)
            proposed, items = [], []
            for step in range(100):
                calls = [node.propose_indexed(b"%d" % step) for _ in range(rng.randint(1, 5))]
                writing, reading = asyncio.gather(*calls), asyncio.ensure_future(feed.__anext__())
                await (writing if rng.random() < 0.5 else asyncio.sleep(0))
                if not reading.cancel():
                    items.append(reading.result())
                await asyncio.wait([reading])
                proposed += [(index, b"%d" % step) for _, index in await writing]
            while len(items) < len(proposed):
                items += await feed.read()
            assert [(item.index, item.command) for item in items] == proposed

            async def read_all(feed: oarlock.aio.Feed) -> list[oarlock.FeedItem]:
                return [item async for item in feed]

            ending, failing = asyncio.ensure_future(read_all(feed)), asyncio.ensure_future(read_all(node.feed(1)))
            await asyncio.sleep(0)  # Let both tasks begin: the barrier can finish without suspending this one.
            await node.barrier()
            with pytest.raises(oarlock.UsageError, match="another task"):
                await feed.read()
        assert await ending == []
        with pytest.raises(oarlock.Closed):
            await failing

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


def test_a_clients_feed_reports_an_outage_once_and_then_its_end(make_config, caplog):
    caplog.set_level("INFO", "oarlock")
    config = make_config()

    async def run() -> None:
        async with oarlock.aio.Client(config) as client, client.feed(1) as feed:
            reading = asyncio.ensure_future(feed.read())
            while "no server can serve the feed" not in caplog.text:
                await asyncio.sleep(0.05)
            reading.cancel()
            await asyncio.wait([reading])
            with pytest.raises(oarlock.TimeoutError, match="no server can serve the feed"):
                await feed.read(0.01)
            async with oarlock.aio.Node(config, 1, Counter()) as node:
                await node.propose(b"1")
                assert [item.command for item in await feed.read()] == [b"1"]
                with pytest.raises(oarlock.TimeoutError, match="read it again$"):
                    await feed.read(0.01)

    asyncio.run(asyncio.wait_for(run(), 2 * TIMEOUT))
    assert caplog.text.count("no server can serve the feed") == caplog.text.count("the feed continues") == 1
