"""Wherever get or hold is stopped, each item is received once or stays in its queue, and no lock stays held.
OARLOCK_PYTHON_SEEDS sets the number of seeds for a longer run."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import itertools
import random
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import STABLE_LEADER, TIMEOUT, wait_until
from one_replica import OneReplica
from test_collections_waiting import LONG, SEEDS, Office
from test_interrupts import interrupt_at

import oarlock
import oarlock.aio
from oarlock import _acquisitions
from oarlock.collections import LockLost

pytestmark = [
    # An interrupt can arrive between the creation of a coroutine and its start, or while Python closes a generator.
    pytest.mark.filterwarnings("ignore:coroutine .* was never awaited"),
    pytest.mark.filterwarnings("ignore:Exception ignored (in.|while closing generator) <(generator|coroutine)"),
]


@pytest.fixture(autouse=True)
def collect_garbage():
    yield
    gc.collect()  # Free the interrupted coroutines while the filters above apply.


class Worker:
    """Makes one kind of call, and knows which items must exist."""

    def __init__(self, call, seed):
        self.call, self.rng, self.sent, self.received = call, random.Random(seed), [], []
        self.errors = []  # Keep the tracebacks, as an interactive interpreter does.

    def prepare(self, office):
        self.queue = self.rng.choice(["jobs", "urgent"])
        while len(getattr(office, self.queue)) < 2:
            self.sent.append(len(self.sent))
            office.jobs.put(self.sent[-1]) if self.queue == "jobs" else office.urgent.put(self.sent[-1], self.rng.random())

    def work(self, office):
        try:
            if self.call == "get":
                self.received.append(getattr(office, self.queue).get(timeout=0))
            else:
                with office.locks.hold("door", LONG, timeout=0) as token:
                    token.check()
        except BaseException as error:
            self.errors.append(error)
            if not isinstance(error, oarlock.ProposalTimeout):
                raise

    async def work_async(self, office):
        if self.call == "get":
            self.received.append(await getattr(office, self.queue).get(timeout=0))
        else:
            async with office.locks.hold("door", LONG, timeout=0):
                await asyncio.sleep(0)

    def check(self, office):
        assert sorted([*self.received, *office.jobs, *office.urgent]) == self.sent
        assert office.locks.owner("door") is None


def every_point(stop_at):
    """Calls stop_at(0), stop_at(1) and so on, and returns the number of stops. Threads make the number of points vary,
    so it goes on until several calls have run to their end."""
    completed = 0
    for point in itertools.count():
        completed += not stop_at(point)
        if completed == 5:
            return point + 1 - completed


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("call", ["get", "hold"])
@pytest.mark.parametrize(("rules", "times_out"), [("finalized", False), ("finalized", True), ("legacy", False)])
def test_an_interrupt_at_any_point_loses_nothing(call, rules, times_out, seed):
    worker, client, gate = Worker(call, seed), OneReplica(Office, rules), threading.Event()
    client.before_command = lambda call: gate.wait(TIMEOUT)
    gate.set()

    def stop_at(point):
        with client.connect(TIMEOUT) as office:
            worker.prepare(office)
            if times_out:
                gate.clear()
            caller = oarlock.using(office, timeout=0 if times_out else TIMEOUT)
            stopped = interrupt_at(point, lambda: worker.work(caller))
            gate.set()
        worker.check(office)
        return stopped

    assert every_point(stop_at) > 30
    wait_until(lambda: not _acquisitions._running)
    with client.connect(TIMEOUT) as office:
        worker.check(office)


class Stepped:
    """Awaits a coroutine, and calls ``stop`` just before or just after one of its waits."""

    def __init__(self, steps, point, stop):
        self.steps, self.points_left, self.stop = steps, point, stop

    def pass_point(self, *_):
        self.points_left -= 1
        if self.points_left == -1:
            self.stop()

    def __await__(self):
        error = None
        while True:
            try:
                future = self.steps.send(None) if error is None else self.steps.throw(error)
            except StopIteration:
                return
            self.pass_point()
            if future is not None:
                future.add_done_callback(self.pass_point)  # This runs before the callback that resumes the task.
            try:
                error = yield future
            except BaseException as thrown:
                error = thrown


@pytest.fixture
def served(make_config):
    config = make_config(**STABLE_LEADER)
    with oarlock.serve(Office, config, 1, timeout=TIMEOUT) as office:
        yield config, office


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("call", "how"), [*itertools.product(["get", "hold"], ["cancel", "cancel all", "close the loop"]), ("get", "leave")])
def test_a_task_that_is_stopped_at_any_point_loses_nothing(served, call, how, seed, monkeypatch):
    monkeypatch.setattr(_acquisitions, "EXIT_SECONDS", TIMEOUT)
    (config, observer), worker = served, Worker(call, seed)

    async def main(to, point, stops):
        def stop():
            stops.append(point)
            if how == "close the loop":
                asyncio.get_running_loop().stop()
            elif how == "leave":
                leave.set()
            else:
                tasks = [task] if how == "cancel" else list(asyncio.all_tasks())
                for victim in worker.rng.sample(tasks, len(tasks)):
                    victim.cancel()

        async def work(office):
            with contextlib.suppress(*[oarlock.Closed, oarlock.NotSent] * (how == "leave")):
                await Stepped(worker.work_async(office), point, stop)

        leave = asyncio.Event()
        async with oarlock.aio.connect(Office, to, timeout=TIMEOUT) as office:
            if how != "close the loop":
                task = asyncio.ensure_future(work(office))
                task.add_done_callback(lambda _: leave.set())
                await leave.wait()
        await (work(office) if how == "close the loop" else task)

    def stop_at(point):
        worker.prepare(observer)
        stops = []
        if how == "close the loop":
            client = oarlock.aio.Client(config)
            with contextlib.closing(asyncio.new_event_loop()) as loop:
                task = loop.create_task(main(client, point, stops))
                task.add_done_callback(lambda _: loop.stop())
                loop.run_forever()
            assert not task.done() or task.result() is None
            _acquisitions._finish_at_exit()
            asyncio.run(client.close())
        else:
            with contextlib.suppress(asyncio.CancelledError):
                asyncio.run(main(config, point, stops))
        worker.check(observer)
        return bool(stops)

    assert every_point(stop_at) >= 2


def test_closing_a_connection_waits_for_an_item_that_is_on_its_way(served, monkeypatch):
    (config, observer), worker = served, Worker("get", 0)
    worker.prepare(observer)
    propose, taken = oarlock.Client.propose, threading.Event()

    def delay_result(client, command, timeout):
        result = propose(client, command, timeout)
        taken.set()
        wait_until(lambda: client._handle.closed or any(acquisition.ended for acquisition in _acquisitions._running.copy()))
        assert not client._handle.closed
        return result

    monkeypatch.setattr(oarlock.Client, "propose", delay_result)
    with ThreadPoolExecutor(1) as threads, oarlock.connect(Office, config, timeout=TIMEOUT) as office:
        consumer = threads.submit(worker.work, office)
        assert taken.wait(TIMEOUT)
    with contextlib.suppress(oarlock.Closed):
        consumer.result()
    worker.check(observer)


def test_a_lock_is_not_renewed_while_its_event_loop_is_blocked(served):
    async def main():
        async with oarlock.aio.connect(Office, served[0], timeout=TIMEOUT) as office, office.locks.hold("door", 0.3) as token:
            assert token.wait_lost(TIMEOUT)

    with pytest.raises(LockLost):
        asyncio.run(main())


def test_a_hold_without_a_with_statement_lasts_until_its_exit():
    client = OneReplica(Office)
    with contextlib.ExitStack() as stack:
        with client.connect(TIMEOUT) as office:
            hold = office.locks.hold("door", LONG)
            assert hasattr(hold, "__exit__")
            stack.enter_context(hold)
            assert hasattr(hold, "__exit__")
        assert office.locks.owner("door") is not None
    assert office.locks.owner("door") is None


def test_tasks_that_hold_locks_need_no_thread_each(served):
    async def main():
        async with oarlock.aio.connect(Office, served[0], timeout=TIMEOUT) as office, contextlib.AsyncExitStack() as stack:
            before = len(sys._current_frames())
            await asyncio.gather(*[stack.enter_async_context(office.locks.hold(str(n), LONG)) for n in range(50)])
            assert len(sys._current_frames()) < before + 10

    asyncio.run(main())


def test_a_token_is_lost_when_the_end_of_its_event_loop_releases_the_lock(served):
    client = oarlock.aio.Client(served[0])

    async def enter():
        async with oarlock.aio.connect(Office, client, timeout=TIMEOUT) as office:
            return await office.locks.hold("door", LONG).__aenter__()

    token = asyncio.run(enter())
    _acquisitions._finish_at_exit()
    wait_until(lambda: served[1].locks.owner("door") is None)
    asyncio.run(client.close())
    assert token.lost


SUSPENDED_BLOCK = """
import os
from oarlock.collections import Lock

def block():
    with Lock().hold("door", 3600):
        yield

suspended = block()
next(suspended)
if os.fork() == 0:
    suspended.close()
    os._exit(0)
assert os.wait()[1] == 0
"""


def test_a_block_can_end_in_a_forked_child_and_during_the_exit(script):
    process = script(SUSPENDED_BLOCK)
    assert "Traceback" not in process.communicate(timeout=TIMEOUT)[1] and process.returncode == 0
