"""Queries that wait for a change."""

from __future__ import annotations

import asyncio
import collections
import concurrent.futures
import contextlib
import json
import random
import signal

import pytest
from conftest import SEED, TIMEOUT, wait_until
from test_interrupts import interrupt_at

import oarlock
import oarlock.aio
import oarlock.testing


class Tally(oarlock.StateMachine):
    """The command KEY counts that key. The query "KEY N" waits until the count has reached N."""

    def __init__(self):
        self.counts, self.runs = collections.Counter(), collections.Counter()

    def apply(self, entry):
        key = entry.command.decode("latin-1")
        self.counts[key] += 1
        oarlock.changed(key)
        return b"%d" % self.counts[key]

    def query(self, request):
        self.runs[request] += 1
        key, wanted = request.decode("latin-1").split(" ")
        if self.counts[key] < int(wanted):
            raise oarlock.NotYet() if key == "any" else oarlock.NotYet("unused", key.encode())
        return b"%s %d" % (key.encode("latin-1"), self.counts[key])

    def snapshot(self, writer):
        writer.write(json.dumps(self.counts, sort_keys=True).encode())

    def restore(self, reader):
        self.counts = collections.Counter(json.load(reader))


def waiters(*servers: oarlock.Server) -> int:
    return sum(server.status()["groups"][0]["waiters"]["waiting"] for server in servers)


@pytest.fixture(params=["server", "client"])
def tally(request, serve):
    """Returns a server, its state machine, and a way to call it."""
    server = serve(machine := Tally())
    with server.client() as client:
        yield server, machine, server if request.param == "server" else client


def test_a_query_runs_again_only_for_its_topics(tally):
    server, machine, caller = tally
    requests = b"a 1", b"\0\xff 1", b" 1", b"any 1"
    futures = [caller.query_future(request) for request in requests]
    wait_until(lambda: waiters(server) == 4)
    before = machine.runs.copy()
    for _ in range(3):
        caller.propose(b"other", TIMEOUT)
    wait_until(lambda: machine.runs[b"any 1"] > before[b"any 1"])
    assert set(machine.runs - before) == {b"any 1"}
    for request, future in zip(requests, futures):
        assert not future.done()
        caller.propose(request.split(b" ")[0], TIMEOUT)
        assert future.result(TIMEOUT) == request


def test_a_timeout_a_cancellation_and_a_close_each_end_the_waiter(tally):
    server, _, caller = tally
    with pytest.raises(oarlock.TimeoutError) as timeout:
        caller.query(b"a 1", timeout=0.05)
    assert not timeout.value.maybe_committed
    assert isinstance(caller.query_future(b"a 1", timeout=0.05).exception(TIMEOUT), oarlock.TimeoutError)
    wait_until(lambda: waiters(server) == 0)
    cancelled, kept = caller.query_future(b"a 1"), caller.query_future(b"a 1")
    wait_until(lambda: waiters(server) == 2)
    assert cancelled.cancel() and concurrent.futures.wait([cancelled], TIMEOUT).done
    wait_until(lambda: waiters(server) == 1)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        blocked = pool.submit(caller.query, b"a 1")
        wait_until(lambda: waiters(server) == 2)
        caller.close()
        assert [type(future.exception(TIMEOUT)) for future in (kept, blocked)] == [oarlock.Closed] * 2
    assert not kept.cancel()
    wait_until(lambda: caller is server or waiters(server) == 0)


def test_an_interrupt_while_a_query_is_submitted_leaves_no_waiter(tally):
    server, _, caller = tally
    caller.query_future(b"a 0").result(TIMEOUT)
    point, returned = 0, []
    while interrupt_at(point, lambda: returned.append(caller.query_future(b"a 1"))):
        point += 1
    for future in returned:
        future.cancel()
    caller.query(b"a 0", TIMEOUT)
    wait_until(lambda: waiters(server) == 0)


def test_ctrl_c_ends_a_waiter_and_the_process_exits_with_others_pending(make_config, script, tmp_path):
    config = make_config()
    config.write(tmp_path / "cluster.toml")
    with oarlock.Server(config, 1, Tally()) as server:
        process = script(
            "import sys, oarlock\n"
            "client = oarlock.Client(sys.argv[1] + '/cluster.toml')\n"
            "pending, feed = client.query_future(b'b 1'), client.feed(1)\n"
            "for wait in lambda: client.query(b'a 1'), lambda: print('reading', flush=True) or next(feed):\n"
            "    try: wait()\n"
            "    except KeyboardInterrupt: print('interrupted', flush=True)\n"
        )
        wait_until(lambda: waiters(server) == 2)
        process.send_signal(signal.SIGINT)
        assert [process.stdout.readline() for _ in range(2)] == ["interrupted\n", "reading\n"]
        wait_until(lambda: waiters(server) == 1)
        process.send_signal(signal.SIGINT)
        assert process.communicate(timeout=TIMEOUT) == ("interrupted\n", "") and process.returncode == 0
        wait_until(lambda: waiters(server) == 0)


def test_asyncio_ends_exactly_the_cancelled_waiters(make_config):
    async def run() -> None:
        async with oarlock.aio.Node(make_config(), 1, Tally()) as node:

            async def count_becomes(count: int) -> None:
                await asyncio.to_thread(wait_until, lambda: waiters(node.server) == count)

            tasks = [asyncio.ensure_future(node.query(b"k%d 1" % number)) for number in range(300)]
            await asyncio.sleep(0)  # The queries are collected, but not sent yet.
            for task in tasks[::3]:
                task.cancel()
            await count_becomes(200)
            for task in tasks[1::3]:
                task.cancel()
            with pytest.raises(oarlock.TimeoutError):
                await node.query(b"a 1", timeout=0.05)
            await count_becomes(100)
            await asyncio.gather(*(node.propose(b"k%d" % number) for number in range(2, 299, 3)))
            assert await asyncio.gather(*tasks[2:299:3]) == [b"k%d 1" % number for number in range(2, 299, 3)]
        with pytest.raises(oarlock.Closed):
            await tasks[299]

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


@pytest.mark.seeded
def test_every_waiter_is_answered_when_its_count_is_reached_despite_crashes():
    rng, counts, pending = random.Random(SEED), collections.Counter(), []
    with oarlock.testing.Cluster(Tally) as cluster:
        clients = [cluster.client(read_from=read_from) for read_from in oarlock.ReadFrom]
        for step in range(400):
            key, action = rng.choice([b"a", b"b", b"c", b"any"]), rng.randrange(8)
            if step % 100 == 50:
                cluster.crash(cluster.leader(TIMEOUT) if rng.random() < 0.7 else rng.choice(cluster.servers))
                cluster.start()
            elif action < 4:
                wanted = counts[key] + rng.randrange(6)
                pending.append((key, wanted, rng.choice(clients).query_future(b"%s %d" % (key, wanted))))
            elif action < 7:
                counts[key] += 1
                assert cluster.propose(key, TIMEOUT) == b"%d" % counts[key]
            elif pending:
                assert pending.pop(rng.randrange(len(pending)))[2].cancel()
            # The test makes no further change until a due waiter has answered, so a lost wake-up cannot be hidden.
            for key, wanted, future in pending:
                assert future.result(TIMEOUT) == b"%s %d" % (key, wanted) if counts[key] == wanted else not future.done()
            pending = [waiter for waiter in pending if not waiter[2].done()]
        wait_until(lambda: waiters(*map(cluster.server, cluster.servers)) == len(pending))


def test_a_timer_wakes_a_waiter(serve):
    class Alarm(Tally):
        due = None

        def apply(self, entry):
            self.due = entry.time + 1_000_000

        def next_due(self):
            return self.due

        def expire(self, index, time):
            if self.due is not None and self.due <= time:
                self.due = None
                Tally.apply(self, oarlock.Entry(index, 0, time, b"rang"))

    server = serve(Alarm())
    future = server.query_future(b"rang 1")
    wait_until(lambda: waiters(server) == 1)
    server.propose(b"", TIMEOUT)
    assert future.result(TIMEOUT) == b"rang 1"


def test_a_command_cannot_wait(serve):
    class Waits(Tally):
        def apply(self, entry):
            raise oarlock.NotYet("a")

    server = serve(Waits())
    server.propose_future(b"a")
    with pytest.raises(oarlock.StateMachineError, match="NotYet"):
        server.wait_stopped(TIMEOUT)


def test_topics_are_text_or_bytes_and_need_no_server():
    assert oarlock.NotYet("é", b"\xff", "\ud800").topics == ("é".encode(), b"\xff", b"\xed\xa0\x80")
    assert Tally().apply(oarlock.Entry(1, 1, 0, b"a")) == b"1"
    for function in oarlock.NotYet, oarlock.changed:
        with pytest.raises(TypeError, match="str or bytes, not int"):
            function(7)


def test_the_checks_accept_a_query_that_waits():
    oarlock.testing.simulate(Tally, [b"a", b"b"], [b"a 3", b"b 1000000", b"any 1"], commands=50, clusters=1, snapshots_unchecked=True)


def test_the_checks_find_a_forgotten_mark():
    class Forgets(Tally):
        def apply(self, entry):
            self.counts[entry.command.decode("latin-1")] += 1
            oarlock.changed("another")

    with pytest.raises(oarlock.testing.CheckFailed, match="topic"):
        oarlock.testing.check_state_machine(Forgets, [b"a"], [b"a 3", b"a 9"], commands=50, snapshots_unchecked=True)


def test_a_query_whose_server_has_closed_ends_with_a_timeout_error(make_config):
    config = make_config()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(oarlock.Client(config)) for _ in range(6)]
        with oarlock.Server(config, 1, Tally()) as server:
            server.wait_ready(TIMEOUT)
            futures = [client.query_future(b"a 1", 2) for client in clients]
            for client in clients:
                client.query(b"a 0", TIMEOUT)  # The earlier query has reached the server by now.
        assert {type(future.exception(TIMEOUT)) for future in futures} == {oarlock.NotSentTimeout}
