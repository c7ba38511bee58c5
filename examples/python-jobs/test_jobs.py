"""Tests of the job queue: the class against a model, and real processes that are killed."""

from __future__ import annotations

import contextlib
import copy
import itertools
import os
import random
import select
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE))
import oarlock  # noqa: E402
from jobs import Jobs, open_client  # noqa: E402

TIMEOUT = 120  # The timeout is in seconds. Only a failing test waits that long.


@pytest.mark.parametrize("seed", range(5))
def test_a_job_has_one_holder_at_a_time_and_only_the_latest_can_finish_it(monkeypatch: pytest.MonkeyPatch, seed: int):
    rng, jobs, now = random.Random(seed), Jobs(), 0
    monkeypatch.setattr(oarlock, "cluster_time", lambda: now)
    monkeypatch.setattr(oarlock, "log_index", itertools.count(1).__next__)
    attempts, holders, expiries, results = [], {}, {}, {}  # A holder is a position in attempts.
    for _ in range(500):
        now += rng.randrange(3)
        action, worker = rng.randrange(5), max(0, len(attempts) - rng.randint(1, 6))
        if action == 0:
            expiries[jobs.submit("task")] = now
        elif action <= 2 or not attempts:
            job = jobs.take(20)
            assert (job and job.id) == min((id for id in expiries if expiries[id] <= now), default=None)
            if job:
                holders[job.id], expiries[job.id] = len(attempts), now + 20
                attempts.append(copy.copy(job))
        elif action == 3:
            jobs.renew(job := attempts[worker], 20)
            if holders.get(job.id) == worker:
                expiries[job.id] = now + 20
        else:
            jobs.finish(job := attempts[worker], str(worker))
            if holders.get(job.id) == worker:
                results[job.id] = str(holders.pop(job.id))
                del expiries[job.id]
    assert {id: jobs.result(id) for id in results} == results and len(results) > 10
    for id in expiries:
        pytest.raises(oarlock.NotYet, jobs.result, id)


def free_ports(count: int) -> int:
    while True:
        first = random.randrange(9000, 9190)
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(first, first + count):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first


# This worker reports each job that it begins. The test then tells it the result, or kills it.
WORKER = """
import sys, oarlock, jobs
with jobs.open_client(sys.argv[1]) as client, oarlock.connect(jobs.Jobs, client, timeout=None) as queue:
    jobs.work(queue, lambda task: print(task, flush=True) or input(), lease=0.5)
"""


def read_line(process: subprocess.Popen[str]) -> str:
    assert select.select([process.stdout], [], [], TIMEOUT)[0], "the process prints nothing"
    return process.stdout.readline()


@pytest.fixture
def start(tmp_path: Path):
    shutil.copy(HERE / "jobs.py", tmp_path)
    with contextlib.ExitStack() as stack:

        def run(*arguments: str) -> subprocess.Popen[str]:
            command = [sys.executable, *arguments]
            process = subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield run


@pytest.mark.long
@pytest.mark.seeded
def test_every_job_gets_the_result_of_a_living_worker_although_workers_and_the_leader_are_killed(start):
    port, seed = free_ports(3), int(os.environ.get("OARLOCK_SEED", "0")) % 1000
    print("seed", seed)
    config = ",".join(f"{id}@127.0.0.1:{port + id - 1}" for id in (1, 2, 3))
    servers = {id: start("jobs.py", "serve", config, str(id)) for id in (1, 2, 3)}
    rng, expected = random.Random(seed), {}
    kills = dict(zip(rng.sample(range(12), 4), ["worker", "worker", "leader", "both"]))
    with open_client(config) as client, oarlock.connect(Jobs, client, timeout=TIMEOUT) as jobs:
        worker, killed_server = start("-c", WORKER, config), None
        for number in range(12):
            id, kill = jobs.submit(f"task {number}"), kills.get(number)
            assert read_line(worker) == f"task {number}\n"
            if kill in ("leader", "both"):
                if killed_server:
                    servers[killed_server] = start("jobs.py", "serve", config, str(killed_server))
                killed_server = client.status(TIMEOUT)["groups"][0]["leader"] or 1
                servers[killed_server].kill()
                servers[killed_server].wait()
            if kill in ("worker", "both"):
                worker.kill()
                worker = start("-c", WORKER, config)
                assert read_line(worker) == f"task {number}\n", "the job runs again"
            expected[id] = f"result {number} of {worker.pid}"
            print(expected[id], file=worker.stdin, flush=True)
            assert jobs.result(id) == expected[id]
        assert {id: jobs.result(id) for id in expected} == expected
    worker.kill()
    start("jobs.py", "work", config)
    assert read_line(start("jobs.py", "run", config, "1000")) == "168\n"
    assert read_line(start("jobs.py", "run", config, "many")).startswith("failed: ValueError")


@pytest.mark.long
def test_a_file_can_take_the_place_of_the_list(start) -> None:
    assert start("jobs.py", "init", "cluster.toml", str(free_ports(3))).wait(TIMEOUT) == 0
    for id in "123":
        start("jobs.py", "serve", "cluster.toml", id)
    start("jobs.py", "work", "cluster.toml")
    assert read_line(start("jobs.py", "run", "cluster.toml", "1000")) == "168\n"
