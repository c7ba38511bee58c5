"""A replicated job queue. Idle workers wait on the servers, and the job of a killed worker runs again.

    python jobs.py serve MEMBERS ID      runs one server, with its data in data/ID
    python jobs.py work MEMBERS          runs one worker
    python jobs.py run MEMBERS NUMBER    submits a job that counts the primes below NUMBER, and prints its result

MEMBERS is a list such as 1@127.0.0.1:7201,2@127.0.0.1:7202,3@127.0.0.1:7203. It can also be a configuration file, which
`python jobs.py init FILE` writes for three servers on this machine.
"""

from __future__ import annotations

import contextlib
import math
import re
import signal
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from typing import Optional

import oarlock


@dataclass
class Job:
    id: int
    task: str
    attempt: int = 0  # Only the worker of the latest attempt may renew or finish the job.
    leased_until: float = 0  # The cluster time, in seconds, at which another worker may take the job.


@oarlock.replicated(application="jobs")
@dataclass
class Jobs:
    unfinished: dict[int, Job] = field(default_factory=dict)
    results: dict[int, str] = field(default_factory=dict)

    @oarlock.command
    def submit(self, task: str) -> int:
        id = oarlock.log_index()  # A counter would repeat ids after a restore.
        self.unfinished[id] = Job(id, task)
        oarlock.changed("submitted")
        return id

    @oarlock.command
    def take(self, lease: float) -> Optional[Job]:
        """Leases the oldest job that is new, or whose lease has expired."""
        now = oarlock.cluster_time()
        for job in self.unfinished.values():
            if job.leased_until <= now:
                job.attempt, job.leased_until = job.attempt + 1, now + lease
                return job
        return None

    @oarlock.command
    def renew(self, job: Job, lease: float) -> None:
        if self.is_latest(job):
            self.unfinished[job.id].leased_until = oarlock.cluster_time() + lease

    @oarlock.command
    def finish(self, job: Job, result: str) -> None:
        if self.is_latest(job):
            del self.unfinished[job.id]
            self.results[job.id] = result
            oarlock.changed(f"job {job.id}")

    @oarlock.command
    def forget(self, id: int) -> None:
        """Deletes a result."""
        self.results.pop(id, None)

    @oarlock.query
    def result(self, id: int) -> str:
        """Waits until the job is finished. Raises KeyError for an unknown job."""
        if id in self.unfinished:
            raise oarlock.NotYet(f"job {id}")
        return self.results[id]

    @oarlock.query
    def wait_for_job(self, new: bool) -> None:
        """Waits until some job is unfinished or, with `new`, has never been taken."""
        if not any(job.attempt == 0 or not new for job in self.unfinished.values()):
            raise oarlock.NotYet("submitted")

    def is_latest(self, job: Job) -> bool:
        return job.id in self.unfinished and self.unfinished[job.id].attempt == job.attempt


def work(jobs: Jobs, run: Callable[[str], str], lease: float = 5) -> None:
    """Runs one job after another, and renews the lease while a job runs."""
    with ThreadPoolExecutor(1) as thread:
        while True:
            jobs.wait_for_job(new=False)
            job = jobs.take(lease)
            if job is None:  # Other workers hold all jobs. Try again when a new one arrives or a lease may have expired.
                with contextlib.suppress(oarlock.TimeoutError):
                    oarlock.using(jobs, timeout=lease).wait_for_job(new=True)
                continue
            running = thread.submit(run, job.task)
            while not wait([running], timeout=lease / 3).done:
                jobs.renew(job, lease)
            error = running.exception()
            jobs.finish(job, running.result() if error is None else f"failed: {error!r}")


def count_primes(task: str) -> str:
    return str(sum(all(n % d for d in range(2, math.isqrt(n) + 1)) for n in range(2, int(task))))


def parse_members(text: str) -> dict[int, str]:
    """Returns the members in a list, or none if the text is the path of a configuration file."""
    if not re.match(r"\d+@.*:", text):
        return {}
    return oarlock.parse_members(text)


def open_client(config: str) -> oarlock.Client:
    members = parse_members(config)
    return oarlock.Client(servers=members.values()) if members else oarlock.Client(config)


def main(action: str, config: str, argument: str = "") -> None:
    if action == "init":
        cluster = oarlock.Config.generate(3, "data", int(argument or 7201))
        cluster.write(config)
        for member in cluster.members:
            oarlock.format(config, member)
    elif action == "serve":
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # Leaving the block transfers leadership.
        members = parse_members(config)
        options = oarlock.NodeOptions(f"data/{argument}", cluster="jobs", members=members)
        with oarlock.serve(Jobs, options if members else config, int(argument)) as jobs:
            oarlock.node_of(jobs).wait_stopped()
    elif action == "work":
        with open_client(config) as client, oarlock.connect(Jobs, client, timeout=None) as jobs:
            work(jobs, count_primes)
    elif action == "run":
        with open_client(config) as client, oarlock.connect(Jobs, client, timeout=None) as jobs:
            id = jobs.submit(argument)
            print(jobs.result(id))
            jobs.forget(id)
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main(*sys.argv[1:]) if 3 <= len(sys.argv) <= 4 else sys.exit(__doc__)
