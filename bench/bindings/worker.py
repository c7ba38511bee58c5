"""The worker for oarlock's Python package and for PySyncObj. ../worker.go describes the protocol.

    worker.py CONFIG LOAD replicated|pysyncobj ID ADDRESS...

LOAD is the type load of ../tables.go, in JSON. Each worker runs one member, and only member 1 gets turns. PySyncObj uses
the addresses, and stores its files beside CONFIG.
"""

import asyncio
import collections
import contextlib
import itertools
import json
import logging
import os
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass, replace

import pydantic

TIMEOUT = 10
INITIAL_VALUE = 7
ROWS = 10_000
ROW_STEP = 7919  # It is a prime, so the commands visit all rows, and no two neighbours in turn.

# The default periods send a batch only every 100 ms. With many callers, these are several times as fast as the defaults,
# and as appendEntriesUseBatch=False.
PYSYNCOBJ_SETTINGS = {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001}


@dataclass
class Order:
    customer: str
    amount: int
    price: float
    tags: list[str]


class OrderModel(pydantic.BaseModel):
    customer: str
    amount: int
    price: float
    tags: list[str]


ORDER = Order("ada", 1, 9.5, ["gift", "express"])
# Each call is the name of a method and its argument.
COMMANDS = {
    "": ("add", 1),
    "dataclass": ("place", ORDER),
    "pydantic": ("place_model", OrderModel(**asdict(ORDER))),
    "table": ("increase", 1),
}
QUERY = ("plus", 1)


def initial_orders() -> dict[int, Order]:
    return {key: replace(ORDER, amount=key % 100, tags=list(ORDER.tags)) for key in range(ROWS)}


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

    def answer(self, reads):
        for _ in range(self.clients):
            self.stopped.acquire()
        if reads and set(self.results) != {INITIAL_VALUE + 1}:
            fail("a query had a wrong result")
        if not reads and len(set(self.results)) != len(self.results):
            fail("two calls of the counter had the same result")
        return json.dumps({**self.measured, "AllCalls": len(self.results)})


class Threads:
    """Blocking clients. They outlive a turn, because the kernel's counters of a thread end with it."""

    def __init__(self, call, clients):
        self.begin = threading.Barrier(clients + 1)
        for _ in range(clients):
            threading.Thread(target=self.client, args=(call,), daemon=True).start()

    def client(self, call):
        while True:
            self.begin.wait()
            count = self.window.count
            while count(call()):
                pass

    def start(self, window):
        self.window = window
        self.begin.wait()


@contextlib.contextmanager
def computing_thread() -> Iterator[None]:
    """Runs a thread that releases the GIL only when the interpreter forces it to."""
    stop = threading.Event()

    def compute() -> None:
        while not stop.is_set():
            sum(n * n for n in range(100))

    thread = threading.Thread(target=compute)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


class Replicated:
    def __init__(self, stack, path, member, asynchronous, method, argument):
        import oarlock
        import oarlock.aio

        @oarlock.replicated
        @dataclass
        class Sum:
            value: int = INITIAL_VALUE

            @oarlock.command
            def add(self, amount: int) -> int:
                self.value += amount
                return self.value

            @oarlock.command
            def place(self, order: Order) -> int:
                self.value += order.amount
                return self.value

            @oarlock.command
            def place_model(self, order: OrderModel) -> int:
                self.value += order.amount
                return self.value

            @oarlock.query
            def plus(self, amount: int) -> int:
                return self.value + amount

        @oarlock.replicated
        class Shop:
            def __init__(self) -> None:
                self.value: int = INITIAL_VALUE
                self.orders: oarlock.Table[int, Order] = oarlock.Table(indexes=["amount"])

            @oarlock.command
            def fill(self) -> None:
                self.orders.update(initial_orders())

            @oarlock.command
            def increase(self, amount: int) -> int:
                self.value += amount
                self.orders[self.value * ROW_STEP % ROWS].amount += amount
                return self.value

        self.method, self.argument = method, argument
        self.needs_rows = method == "increase"
        kind = Shop if self.needs_rows else Sum
        if asynchronous:
            self.run = stack.enter_context(contextlib.closing(asyncio.new_event_loop())).run_until_complete
            serving = oarlock.aio.serve(kind, path, member)
            self.sum = self.run(serving.__aenter__())
            stack.callback(lambda: self.run(serving.__aexit__(None, None, None)))
            self.server = oarlock.aio.node_of(self.sum).server
        else:
            self.sum = stack.enter_context(oarlock.serve(kind, path, member))
            self.server = oarlock.node_of(self.sum).server

    def ready(self):
        info = self.server.group_info()
        if info.finalized and info.role.name != "LEADER":
            with self.server.client() as client:
                client.transfer_leadership(1, TIMEOUT)
            return False
        if info.finalized and self.needs_rows:
            self.run(self.sum.fill())
            self.needs_rows = False
        return info.finalized

    def call(self):
        return getattr(self.sum, self.method)(self.argument)

    def start(self, window):
        async def client():
            while window.count(await getattr(self.sum, self.method)(self.argument)):
                pass

        async def clients():
            await asyncio.gather(*(client() for _ in range(window.clients)))

        self.run(clients())


class PySyncObj:
    def __init__(self, stack, path, member, addresses, method, argument):
        import pysyncobj

        class Sum(pysyncobj.SyncObj):
            def __init__(self, *arguments):
                super().__init__(*arguments)
                self.value = 0
                if method == "increase":
                    self.orders, self.by_amount = initial_orders(), collections.defaultdict(set)
                    for key, order in self.orders.items():
                        self.by_amount[order.amount].add(key)

            @pysyncobj.replicated
            def increase(self, amount):
                self.value += amount
                key = self.value * ROW_STEP % ROWS
                order = self.orders[key]
                self.by_amount[order.amount].remove(key)
                order.amount += amount
                self.by_amount[order.amount].add(key)
                return self.value

            @pysyncobj.replicated
            def add(self, amount):
                self.value += amount
                return self.value

            @pysyncobj.replicated
            def place(self, order):
                self.value += order.amount
                return self.value

            @pysyncobj.replicated
            def place_model(self, order):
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
            bindAddress=own, maxBindRetries=1, journalFile=files + ".journal", fullDumpFile=files + ".dump", **timeouts, **PYSYNCOBJ_SETTINGS
        )
        self.sum = Sum(own, addresses, conf)
        stack.callback(self.sum.destroy_synchronous)

    def ready(self):
        return self.sum._isLeader() and all(map(self.sum.isNodeConnected, self.sum.otherNodes))

    def call(self):
        return getattr(self.sum, self.method)(self.argument, sync=True, timeout=TIMEOUT)

    def start(self, window):
        def completed(result, failure):
            if failure:
                fail(f"a call failed with the FAIL_REASON {failure}")
            if window.count(result):
                getattr(self.sum, self.method)(self.argument, callback=completed)

        for _ in range(window.clients):
            getattr(self.sum, self.method)(self.argument, callback=completed)


def main(path, load, kind, member, *addresses):
    load, member = json.loads(load), int(member)
    clients, asynchronous = load["Clients"], load["Async"]
    call = QUERY if load["Reads"] else COMMANDS[load["Argument"]]
    threading.excepthook = lambda failure: fail(repr(failure.exc_value))
    with contextlib.ExitStack() as stack:
        if kind == "replicated":
            system = Replicated(stack, path, member, asynchronous, *call)
        else:
            system = PySyncObj(stack, path, member, list(addresses), *call)
        callers = system if asynchronous or member != 1 else Threads(system.call, clients)
        for line in sys.stdin:
            lead, turn = map(float, line.split())
            while not system.ready():
                time.sleep(0.01)
            with computing_thread() if load["Busy"] else contextlib.nullcontext():
                window = Window(clients, lead, turn)
                callers.start(window)
                answer = window.answer(load["Reads"])
            print(answer, flush=True)


main(*sys.argv[1:])
