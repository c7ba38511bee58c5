"""Queue.get with a timeout, and Lock.hold."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import queue
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest
from conftest import STABLE_LEADER, TIMEOUT, wait_until
from one_replica import OneReplica

import oarlock
import oarlock.aio
from oarlock.collections import Dict, Empty, Lock, LockLost, PriorityQueue, Queue
from oarlock.testing import Cluster

SEEDS = range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "1")))
LONG = 3600  # No test reaches the end of a lease of this many seconds.


@oarlock.replicated
@dataclass
class Office:
    jobs: Queue = oarlock.part(Queue)
    urgent: PriorityQueue = oarlock.part(PriorityQueue)
    locks: Lock = oarlock.part(Lock)
    notes: Dict = oarlock.part(Dict)
    fence: int = 0

    @oarlock.command
    def submit(self, job: int) -> None:
        self.jobs.put(job)

    @oarlock.command
    def write(self, token: int) -> bool:
        self.fence = max(self.fence, token)
        return token == self.fence


@pytest.fixture
def threads():
    with ThreadPoolExecutor(8) as pool:
        yield pool


def hold_once(locks, name="door"):
    with locks.hold(name, LONG) as token:
        return token


# ---- Queues ----


def test_get_waits_without_polling_and_only_for_its_own_queue(threads):
    client, queries = OneReplica(Office), []
    client.before_query = queries.append
    with client.connect() as office:
        job, urgent = (threads.submit(part.get, timeout=TIMEOUT) for part in (office.jobs, office.urgent))
        wait_until(lambda: len(client.waiters) == 2)
        assert len(queries) == 6 and not client.commands
        office.submit(7)
        assert job.result(TIMEOUT) == 7 and [woken.is_set() for _, woken in client.waiters] == [False]
        office.urgent.put("fire", 1)
        assert urgent.result(TIMEOUT) == "fire" and len(client.commands) == 4
        assert [query["Method"] for query in queries[6:]] == ["jobs.peek", "urgent.peek"]


@pytest.mark.parametrize("rules", ["finalized", "legacy"])
def test_get_times_out_or_receives_a_later_item(threads, rules):
    client = OneReplica(Queue, rules)
    with client.connect() as jobs:
        with pytest.raises(Empty) as raised:
            jobs.get(timeout=0.01)
        assert isinstance(raised.value, (IndexError, queue.Empty)) and not client.commands
        job = threads.submit(jobs.get, timeout=TIMEOUT)
        wait_until(lambda: client.waiters)
        jobs.put(None)
        assert job.result(TIMEOUT) is None and len(jobs) == 0
        with pytest.raises(oarlock.UsageError):
            jobs.get(timeout=-1)


@pytest.mark.parametrize("arguments", [{"timeout": 0}, {}], ids=["timeout", "plain"])
@pytest.mark.parametrize(("rules", "order"), [("finalized", "ab"), ("legacy", "ba")])
def test_an_item_that_arrives_after_its_caller_timed_out_is_put_back(rules, order, arguments):
    client, gate = OneReplica(Queue, rules), threading.Event()
    with client.connect(TIMEOUT) as jobs:
        jobs.put("a")
        jobs.put("b")
        client.before_command = lambda call: gate.wait(TIMEOUT)
        with pytest.raises(oarlock.ProposalTimeout):
            oarlock.using(jobs, timeout=0.01).get(**arguments)
        gate.set()
    assert "".join(client.replica.state) == order and len(client.commands) >= 4


@pytest.mark.parametrize("rules", ["finalized", "legacy"])
def test_a_plain_get_fails_like_a_single_command(rules):
    def unavailable(_):
        raise oarlock.NotSentTimeout("no server answers")

    client = OneReplica(Queue, rules)
    with client.connect() as jobs:
        with pytest.raises(IndexError, match="the queue is empty") as raised:
            jobs.get()
        assert type(raised.value) is IndexError and raised.value.applied
        jobs.put(None)
        assert jobs.get() is None
        client.before_query = client.before_command = unavailable
        with pytest.raises(oarlock.NotSentTimeout):
            jobs.get()


@pytest.mark.parametrize("waits", [True, False], ids=["timeout", "plain"])
@pytest.mark.parametrize("seed", SEEDS)
def test_cancelled_consumers_lose_and_repeat_no_item(make_config, seed, waits):
    config, rng, received = make_config(**STABLE_LEADER), random.Random(seed), []

    async def consume(jobs):
        received.append(await (jobs.get(timeout=rng.choice([None, 0, 0.002])) if waits else jobs.get()))

    async def main():
        async with oarlock.aio.serve(Queue, config, 1, timeout=TIMEOUT) as served:
            async with oarlock.aio.connect(Queue, config, timeout=TIMEOUT) as jobs:
                for job in range(80):
                    tasks = [asyncio.ensure_future(consume(jobs)) for _ in range(rng.randint(1, 3))]
                    await served.put(job)
                    for _ in range(rng.randrange(3)):
                        await jobs.len()  # The consumers get one request further.
                    for task in tasks:
                        task.cancel()
                    for result in await asyncio.gather(*tasks, return_exceptions=True):
                        assert result is None or isinstance(result, (Empty if waits else IndexError, asyncio.CancelledError))
            return await served.copy()

    left = asyncio.run(main())
    assert sorted(received + left) == list(range(80)) and left == sorted(left)


def test_waiting_consumers_receive_each_item_once_across_a_leader_crash(threads):
    def consume():
        return list(iter(lambda: jobs.get(timeout=TIMEOUT), None))

    with Cluster(lambda: oarlock.Replica(Queue)) as cluster, oarlock.connect(Queue, cluster.client(), timeout=TIMEOUT) as jobs:
        consumers = [threads.submit(consume) for _ in range(3)]
        for job in [*range(30), None, None, None]:
            jobs.put(job)
            if job == 15:
                cluster.crash(cluster.leader(TIMEOUT))
        assert sorted(job for consumer in consumers for job in consumer.result(TIMEOUT)) == list(range(30))


# ---- Locks ----


@pytest.fixture
def clock(monkeypatch):
    """The clock by which a holder measures its lease. It stands still unless the test changes it."""
    now = [0.0]
    monkeypatch.setattr("oarlock._hold._clock", lambda: now[0])
    return now


def test_a_token_is_an_int():
    with OneReplica(Office).connect() as office, office.locks.hold("door", LONG) as token:
        office.notes["token"] = [token]
        assert office.write(token) and office.notes["token"] == [token] and f"{token}" == str(int(token))
        assert type(pickle.loads(pickle.dumps(token))) is int and not token.lost and token.check() is None
    assert not token.wait_lost(TIMEOUT)


@pytest.mark.parametrize("rules", ["finalized", "legacy"])
def test_hold_waits_until_the_lock_is_released(threads, rules):
    client = OneReplica(Lock, rules)
    with client.connect() as locks:
        with locks.hold("door", LONG) as first:
            with pytest.raises(oarlock.TimeoutError, match="another owner still held the lock 'door'"), locks.hold("door", timeout=0.01):
                pass
            before = len(client.commands)
            second = threads.submit(hold_once, locks)
            wait_until(lambda: client.waiters)
            assert not second.done() and len(client.commands) == before + 1
        assert second.result(TIMEOUT) > first and locks.owner("door") is None


def test_hold_takes_over_from_an_owner_that_has_died():
    with Cluster(lambda: oarlock.Replica(Lock)) as cluster, oarlock.connect(Lock, cluster.client(), timeout=TIMEOUT) as locks:
        first = locks.acquire("door", "dead", 0.3)
        with locks.hold("door", LONG, timeout=TIMEOUT) as token:
            assert token > first


def test_hold_renews_its_lease_and_retries_after_errors(clock):
    client, attempts = OneReplica(Lock), []

    def pass_time(call):
        attempts.append(call["Method"])
        clock[0] += 0.002
        client.time = int(clock[0] * 1e9)
        if len(attempts) == 3:
            raise oarlock.NoLeader("an election")

    client.before_command = pass_time
    with client.connect() as locks:
        with locks.hold("door", 0.015) as token:
            wait_until(lambda: clock[0] > 0.015 or token.lost)
            assert locks.owner("door") is not None
        assert attempts[-1] == "release" and locks.owner("door") is None


def test_a_paused_holder_learns_of_the_loss_at_once(clock):
    with OneReplica(Lock).connect() as locks:
        with pytest.raises(LockLost, match="'door'.*not be renewed in time"), locks.hold("door", LONG) as token:
            clock[0] += LONG * 0.95
            assert token.lost and token.wait_lost(0)
        assert token.lost and locks.owner("door") is None


def test_a_holder_that_is_cut_off_is_told(clock):
    client = OneReplica(Lock)

    def fail(call):
        clock[0] += 0.01
        raise oarlock.NotSentTimeout("no server answers")

    with client.connect() as locks, pytest.raises(ZeroDivisionError), locks.hold("door", 0.015) as token:
        client.before_command = fail
        assert token.wait_lost(TIMEOUT)
        raise ZeroDivisionError  # LockLost must not hide it.


@pytest.mark.parametrize("seconds", [0.015, LONG])
def test_a_holder_learns_that_a_rollback_has_removed_its_lock(clock, seconds):
    client = OneReplica(Lock)
    before = client.snapshot()
    with client.connect() as locks, pytest.raises(LockLost, match="rolled back"), locks.hold("door", seconds) as token:
        client.restart(before)
        assert seconds == LONG or token.wait_lost(TIMEOUT)
    assert not client.replica.state.held


def test_a_lock_that_arrives_after_its_caller_timed_out_is_released():
    client, gate = OneReplica(Lock), threading.Event()
    client.before_command = lambda call: gate.wait(TIMEOUT)
    with client.connect(TIMEOUT) as locks:
        with pytest.raises(oarlock.TimeoutError), oarlock.using(locks, timeout=0.01).hold("door", LONG, timeout=0):
            pass
        gate.set()
    assert client.replica.state.last > 0 and not client.replica.state.held


def test_a_lease_that_ends_before_it_is_confirmed_is_reported(clock):
    client = OneReplica(Lock)
    client.before_command = lambda call: clock.__setitem__(0, clock[0] + 2)
    with client.connect() as locks, pytest.raises(LockLost, match="pass more than 1 seconds"), locks.hold("door", 1):
        pytest.fail("the block must not run")
    assert not client.replica.state.held


def test_hold_works_without_a_cluster_and_refuses_misuse(threads):
    locks = Lock()
    hold = locks.hold("door", LONG)
    with hold as first:
        second = threads.submit(hold_once, locks)
    assert second.result(TIMEOUT) > first
    with pytest.raises(oarlock.UsageError, match="used already"), hold:
        pass
    for seconds in (0, float("nan"), float("inf")):
        with pytest.raises(oarlock.UsageError, match="lease"):
            locks.hold("door", seconds)


@pytest.mark.parametrize("seed", SEEDS)
def test_holders_exclude_each_other_across_a_leader_crash(threads, seed):
    rng, inside, tokens = random.Random(seed), [], []
    crash_at = rng.randrange(20)

    def work():
        with oarlock.connect(Office, cluster.client(), timeout=TIMEOUT) as office:
            for _ in range(7):
                with office.locks.hold("door", LONG, timeout=TIMEOUT) as token:
                    inside.append(token)
                    if len(tokens) == crash_at:
                        cluster.crash(cluster.leader(TIMEOUT))
                    assert office.write(token) and inside == [token]
                    tokens.append(inside.pop())

    with Cluster(lambda: oarlock.Replica(Office)) as cluster:
        for worker in [threads.submit(work) for _ in range(3)]:
            worker.result(TIMEOUT)
    assert tokens == sorted(set(tokens)) and len(tokens) == 21


def test_asyncio_cancels_the_block_of_a_lost_lock_and_releases_that_of_a_cancelled_task(make_config, clock):
    async def hold_forever(locks, seconds, entered):
        async with locks.hold("door", seconds):
            entered.set()
            await asyncio.Event().wait()

    async def start(locks, seconds):
        entered = asyncio.Event()
        task = asyncio.ensure_future(hold_forever(locks, seconds, entered))
        await asyncio.wait_for(entered.wait(), TIMEOUT)
        return task

    async def main():
        async with oarlock.aio.serve(Lock, make_config(**STABLE_LEADER), 1, timeout=TIMEOUT) as locks:
            holder = await start(locks, LONG)
            waiter = asyncio.ensure_future(hold_forever(locks, LONG, asyncio.Event()))
            for task in (waiter, holder):
                await locks.owner("door")
                task.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await task
            holder = await start(locks, 0.3)
            clock[0] += 1
            with pytest.raises(LockLost):
                await asyncio.wait_for(holder, TIMEOUT)
            with pytest.raises(TypeError, match="async with"), contextlib.ExitStack() as stack:
                stack.enter_context(locks.hold("door"))

    asyncio.run(main())
