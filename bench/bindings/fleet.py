"""The Python side of the table "pauses": an application with many records, whose second release adds a field to each.

    fleet.py JOB

JOB is the type job of ../worker.go, in JSON. With an id, the program runs that server until SIGTERM. Without one, it
calls the servers at a steady rate, with the protocol of ../steady.go. It answers the line "costs SECONDS" with the
rate of commands and some processor times.
"""

import asyncio
import bisect
import collections
import gc
import io
import json
import random
import signal
import statistics
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple

import oarlock
import oarlock.aio

JOB = json.loads(sys.argv[1])
UPGRADED: bool = JOB["Upgraded"]
TIMEOUT = 30
GROWTH_MAX = 1000
THREADS = 64
IN_FLIGHT = 256
WINDOWS = 5

if TYPE_CHECKING or JOB.get("Table"):
    Devices = oarlock.Table
else:
    Devices = dict


@dataclass
class Device:
    address: str
    name: str
    owner: str
    seen: float
    rack: int
    if UPGRADED:
        place: str = ""


@oarlock.replicated(application="fleet", strict=True, show_inactive_fields=UPGRADED)
class Fleet:
    def __init__(self) -> None:
        self.devices: Devices[int, Device] = Devices()

    @oarlock.command
    def grow(self, total: int) -> int:
        for n in range(len(self.devices), min(total, len(self.devices) + GROWTH_MAX)):
            address = f"10.{n >> 16}.{n >> 8 & 255}.{n & 255}"
            self.devices[n] = Device(address, f"device number {n}", f"owner-{n // 10}@example.com", float(n), n % 1000)
        return len(self.devices)

    @oarlock.command
    def rename(self, key: int, name: str) -> None:
        self.devices[key].name = name

    if UPGRADED:

        @oarlock.command(replaces="rename", version=2)
        def rename_at(self, key: int, name: str, place: str = "") -> None:
            self.devices[key].place = place
            self.rename(key, name)

    @oarlock.query
    def name(self, key: int) -> str:
        return self.devices[key].name


def write(fleet: Fleet, key: int, name: str) -> None:
    if not UPGRADED:
        return fleet.rename(key, name)
    try:
        return fleet.rename_at(key, name, "hall")
    except oarlock.RejectedError:  # The place is not active yet.
        return fleet.rename(key, name)


class Call(NamedTuple):
    reads: bool
    due: float
    seconds: float
    error: str


def call(fleet: Fleet, due: float) -> Call:
    reads, key, error = random.random() < 0.5, random.randrange(JOB["Keys"]), ""
    try:
        if reads:
            fleet.name(key)
        else:
            write(fleet, key, "x" * JOB["Bytes"])
    except Exception as failure:
        error = repr(failure)
    return Call(reads, due, time.monotonic() - due, error)


def longest_pause(writes: list[Call]) -> float:
    ends = [*sorted(one.due + one.seconds for one in writes if not one.error), time.monotonic()]
    return max((ends[bisect.bisect_left(ends, one.due)] - one.due for one in writes), default=0)


def keep_rate(fleet: Fleet, threads: ThreadPoolExecutor, stop: threading.Event) -> dict[str, object]:
    """Returns the type period of ../steady.go. A call's time includes its wait for a free thread."""
    started: list[Future[Call]] = []
    due = time.monotonic()
    while not stop.is_set():
        started.append(threads.submit(call, fleet, due))
        due += 1 / JOB["Rate"]
        time.sleep(max(0, due - time.monotonic()))
    calls = [one.result() for one in started]
    errors = [one.error for one in calls if one.error]
    return {
        "Calls": len(calls),
        "Failed": len(errors),
        "Error": errors[-1] if errors else "",
        "Longest": max((one.seconds for one in calls), default=0),
        "Pause": longest_pause([one for one in calls if not one.reads]),
        "Read": statistics.median([one.seconds for one in calls if one.reads] or [0]),
        "Write": statistics.median([one.seconds for one in calls if not one.reads] or [0]),
    }


async def command_rate(window: float) -> float:
    """Returns the median of several windows, so that a pause does not count. Each command changes a random record."""
    counts: collections.Counter[int] = collections.Counter()

    async def keep_calling(fleet: Any, began: float) -> None:
        rename = fleet.rename_at if UPGRADED else fleet.rename
        while (elapsed := time.monotonic() - began) < WINDOWS * window:
            await rename(random.randrange(JOB["Keys"]), f"device {elapsed:.6f}")
            counts[int(elapsed / window)] += 1

    async with oarlock.aio.connect(Fleet, JOB["Path"], timeout=TIMEOUT) as fleet:
        await fleet.grow(0)
        await asyncio.gather(*(keep_calling(fleet, time.monotonic()) for _ in range(IN_FLIGHT)))
    return statistics.median(counts.values()) / window


def processor_time(work: Callable[[], object]) -> float:
    began = time.thread_time()
    work()
    return time.thread_time() - began


def replica_costs() -> dict[str, float]:
    """Measures a replica without a server."""
    source, replica, snapshot = oarlock.Replica(Fleet), oarlock.Replica(Fleet), io.BytesIO()

    def entry(method: str, *arguments: object) -> oarlock.Entry:
        return oarlock.Entry(1, 1, 1, replica.model.methods[method].encode_call(arguments, {}))

    while len(source.state.devices) < JOB["Records"]:
        source.apply(entry("grow", JOB["Records"]))
    source.snapshot(snapshot)
    del source
    gc.collect()
    snapshot.seek(0)
    entries = [entry("rename_at" if UPGRADED else "rename", random.randrange(JOB["Keys"]), f"device {n}") for n in range(20_000)]
    return {
        "Restore": processor_time(lambda: replica.restore(snapshot)),
        "Command": processor_time(lambda: list(map(replica.apply, entries))) / len(entries),
        "Loop": processor_time(lambda: sum(device.rack for device in replica.state.devices.values())),
    }


def call_steadily() -> None:
    with oarlock.connect(Fleet, JOB["Path"], timeout=TIMEOUT) as fleet, ThreadPoolExecutor(1 + THREADS) as threads:
        while fleet.grow(JOB["Records"]) < JOB["Records"]:
            pass
        while line := sys.stdin.readline():
            if line.startswith("costs"):
                print(json.dumps({"Rate": asyncio.run(command_rate(float(line.split()[1]))), **replica_costs()}), flush=True)
                continue
            stop = threading.Event()
            period = threads.submit(keep_rate, fleet, threads, stop)
            print("{}", flush=True)
            sys.stdin.readline()
            stop.set()
            print(json.dumps(period.result()), flush=True)


def serve(server: int) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with oarlock.serve(Fleet, JOB["Path"], server, timeout=TIMEOUT) as fleet:
        oarlock.node_of(fleet).wait_stopped()


if JOB["IDs"]:
    serve(JOB["IDs"][0])
else:
    call_steadily()
