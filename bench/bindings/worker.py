"""The worker for oarlock's Python package and for PySyncObj. ../worker.go describes the protocol.

    worker.py CONFIG CLIENTS true|false int|dataclass KIND ID ADDRESS...

With true, the clients are callbacks or coroutines instead of threads. The next word is the type of a method's argument.
The kind "counter" runs all three servers, and the other kinds run one. Only member 1 gets turns. PySyncObj uses the
addresses, and stores its files beside CONFIG.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import os
import struct
import sys
import threading
import time
from dataclasses import dataclass

TIMEOUT = 10
ONE = struct.pack("<Q", 1)

# The documentation of appendEntriesUseBatch recommends batches for throughput, and none for a single call.
# The default periods send a batch only every 100 ms, so the third variant shortens them.
PYSYNCOBJ_SETTINGS = {
    "pysyncobj": {},
    "unbatched": {"appendEntriesUseBatch": False},
    "1ms": {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
}


@dataclass
class Order:
    customer: str
    amount: int
    price: float
    tags: list[str]


ARGUMENTS = {"int": ("add", 1), "dataclass": ("place", Order("ada", 1, 9.5, ["gift", "express"]))}


def fail(reason):
    print(reason, file=sys.stderr, flush=True)
    os._exit(1)


class Window:
    """Finds the measured part of a turn, like the type window in ../worker.go."""

    def __init__(self, clients, lead, turn):
        self.clients, self.lead, self.turn = clients, lead, turn
        self.results, self.numbers = [], itertools.count(1)
        self.lock, self.stopped = threading.Lock(), threading.Semaphore(0)
        self.since, self.first, self.measured = time.monotonic(), 0, None

    def count(self, result):
        """Records a result, and returns whether the client must make another call."""
        self.results.append(result)
        n = next(self.numbers)
        if n % self.clients == 0:
            with self.lock:
                elapsed = time.monotonic() - self.since
                if not self.first and elapsed >= self.lead:
                    self.first, self.since = n, self.since + elapsed
                elif 0 < self.first < n and elapsed >= self.turn and not self.measured:
                    self.measured = {"Calls": n - self.first, "Seconds": elapsed}
        if self.measured:
            self.stopped.release()
            return False
        return True

    def answer(self):
        for _ in range(self.clients):
            self.stopped.acquire()
        if len(set(self.results)) != len(self.results):
            fail("two calls of the counter had the same result")
        return json.dumps({**self.measured, "AllCalls": len(self.results)})


class Threads:
    """Blocking clients. They outlive a turn, because the kernel's counters of a thread end with it."""

    def __init__(self, add, clients):
        self.begin = threading.Barrier(clients + 1)
        for _ in range(clients):
            threading.Thread(target=self.client, args=(add,), daemon=True).start()

    def client(self, add):
        while True:
            self.begin.wait()
            count = self.window.count
            while count(add()):
                pass

    def start(self, window):
        self.window = window
        self.begin.wait()


class Counter:
    def __init__(self, stack, path):
        import oarlock

        class Machine(oarlock.StateMachine):
            result_bytes_max = 8
            value = 0

            def apply_batch(self, entries):
                results = []
                for entry in entries:
                    self.value += struct.unpack("<Q", entry.command)[0]
                    results.append(struct.pack("<Q", self.value))
                return results

            def query(self, request):
                return struct.pack("<Q", self.value)

            def snapshot(self, writer):
                writer.write(struct.pack("<Q", self.value))

            def restore(self, reader):
                self.value = struct.unpack("<Q", reader.read(8))[0]

        config = oarlock.Config.load(path)
        self.servers = [oarlock.Server(config, member, Machine()).start() for member in config.members]
        for server in self.servers:
            stack.callback(server.close)

    def ready(self):
        self.leader = next((s for s in self.servers if s.group_info().role.name == "LEADER"), None)
        return self.leader is not None

    def add(self):
        return self.leader.propose(ONE, timeout=TIMEOUT)

    def start(self, window):
        def completed(future):
            if future.exception():
                fail(repr(future.exception()))
            if window.count(future.result()):
                self.leader.propose_future(ONE).add_done_callback(completed)

        for _ in range(window.clients):
            self.leader.propose_future(ONE).add_done_callback(completed)


class Replicated:
    def __init__(self, stack, path, member, asynchronous, method, argument):
        import oarlock
        import oarlock.aio

        @oarlock.replicated
        @dataclass
        class Sum:
            value: int = 0

            @oarlock.command
            def add(self, amount: int) -> int:
                self.value += amount
                return self.value

            @oarlock.command
            def place(self, order: Order) -> int:
                self.value += order.amount
                return self.value

        self.method, self.argument = method, argument
        if asynchronous:
            self.run = stack.enter_context(contextlib.closing(asyncio.new_event_loop())).run_until_complete
            serving = oarlock.aio.serve(Sum, path, member)
            self.sum = self.run(serving.__aenter__())
            stack.callback(lambda: self.run(serving.__aexit__(None, None, None)))
            self.server = oarlock.aio.node_of(self.sum).server
        else:
            self.sum = stack.enter_context(oarlock.serve(Sum, path, member))
            self.server = oarlock.node_of(self.sum).server

    def ready(self):
        info = self.server.group_info()
        if info.finalized and info.role.name != "LEADER":
            with self.server.client() as client:
                client.transfer_leadership(1, TIMEOUT)
            return False
        return info.finalized

    def add(self):
        return getattr(self.sum, self.method)(self.argument)

    def start(self, window):
        async def client():
            while window.count(await getattr(self.sum, self.method)(self.argument)):
                pass

        async def clients():
            await asyncio.gather(*(client() for _ in range(window.clients)))

        self.run(clients())


class PySyncObj:
    def __init__(self, stack, path, member, settings, addresses, method, argument):
        import pysyncobj

        class Sum(pysyncobj.SyncObj):
            def __init__(self, *arguments):
                super().__init__(*arguments)
                self.value = 0

            @pysyncobj.replicated
            def add(self, amount):
                self.value += amount
                return self.value

            @pysyncobj.replicated
            def place(self, order):
                self.value += order.amount
                return self.value

        self.method, self.argument = method, argument
        logging.disable()  # Under load, a follower logs a line whenever it receives entries that it has executed.
        # Only member 1 starts elections, and no timeout expires while the cluster is suspended. Without the short retry
        # time, a member that starts before its peers would wait 5 s.
        timeouts = {"connectionRetryTime": 0.1, "connectionTimeout": 7200, "leaderFallbackTimeout": 7200}
        if member != 1:
            timeouts.update(raftMinTimeout=3600, raftMaxTimeout=7200)
        files = os.path.join(os.path.dirname(path), str(member))
        own = addresses.pop(member - 1)
        # By default it listens on all interfaces, and silently waits for ever if the port is taken on any of them.
        conf = pysyncobj.SyncObjConf(
            bindAddress=own, maxBindRetries=1, journalFile=files + ".journal", fullDumpFile=files + ".dump", **timeouts, **settings
        )
        self.sum = Sum(own, addresses, conf)
        stack.callback(self.sum.destroy_synchronous)

    def ready(self):
        return self.sum._isLeader() and all(map(self.sum.isNodeConnected, self.sum.otherNodes))

    def add(self):
        return getattr(self.sum, self.method)(self.argument, sync=True, timeout=TIMEOUT)

    def start(self, window):
        def completed(result, failure):
            if failure:
                fail(f"a call failed with the FAIL_REASON {failure}")
            if window.count(result):
                getattr(self.sum, self.method)(self.argument, callback=completed)

        for _ in range(window.clients):
            getattr(self.sum, self.method)(self.argument, callback=completed)


def main(path, clients, asynchronous, argument_type, kind, member, *addresses):
    clients, asynchronous, member = int(clients), asynchronous == "true", int(member)
    threading.excepthook = lambda failure: fail(repr(failure.exc_value))
    with contextlib.ExitStack() as stack:
        if kind == "counter":
            system = Counter(stack, path)
        elif kind == "replicated":
            system = Replicated(stack, path, member, asynchronous, *ARGUMENTS[argument_type])
        else:
            system = PySyncObj(stack, path, member, PYSYNCOBJ_SETTINGS[kind], list(addresses), *ARGUMENTS[argument_type])
        callers = system if asynchronous or member != 1 else Threads(system.add, clients)
        for line in sys.stdin:
            lead, turn, _ = map(float, line.split())
            while not system.ready():
                time.sleep(0.01)
            window = Window(clients, lead, turn)
            callers.start(window)
            print(window.answer(), flush=True)


main(*sys.argv[1:])
