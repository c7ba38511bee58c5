"""One member of a cluster that replicates a class, with oarlock or with PySyncObj, for `bench bindings`.

    replicated.py SYSTEM CONFIG ID ADDRESS...

The protocol is that of counter.c, except that a member that is not the leader reports 0 calls. PySyncObj uses the
addresses, and stores its files beside CONFIG.
"""

import asyncio
import contextlib
import logging
import os
import sys
import threading
import time
from dataclasses import dataclass

TIMEOUT = 10

# The documentation of appendEntriesUseBatch recommends batches for throughput, and none for a single call.
# The default periods send a batch only every 100 ms, so the third variant shortens them.
PYSYNCOBJ_SETTINGS = {
    "pysyncobj": {},
    "pysyncobj-unbatched": {"appendEntriesUseBatch": False},
    "pysyncobj-1ms": {"appendEntriesPeriod": 0.001, "autoTickPeriod": 0.001},
}


def in_threads(add, clients, deadline):
    """Calls add from each of some threads, and returns all results."""
    results = []

    def client():
        while time.monotonic() < deadline:
            results.append(add())

    threads = [threading.Thread(target=client) for _ in range(clients)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return results


class Oarlock:
    def __init__(self, stack, path, server_id):
        import oarlock
        import oarlock.aio

        @oarlock.replicated
        @dataclass
        class Counter:
            value: int = 0

            @oarlock.command
            def add(self, amount: int) -> int:
                self.value += amount
                return self.value

        oarlock.format(oarlock.Config.load(path), server_id)
        self.loop = asyncio.new_event_loop()
        stack.callback(self.loop.close)
        serving = oarlock.aio.serve(Counter, path, server_id, timeout=TIMEOUT)
        self.awaited = self.loop.run_until_complete(serving.__aenter__())
        stack.callback(lambda: self.loop.run_until_complete(serving.__aexit__(None, None, None)))
        server = oarlock.aio.node_of(self.awaited).server
        blocking = stack.enter_context(oarlock.connect(Counter, stack.enter_context(server.client()), timeout=TIMEOUT))
        self.add = lambda: blocking.add(1)
        self.is_leader = lambda: server.group_info().role == oarlock.Role.LEADER

    def in_flight(self, clients, deadline):
        results, counter = [], self.awaited

        async def client():
            while time.monotonic() < deadline:
                results.append(await counter.add(1))

        async def run():
            await asyncio.gather(*(client() for _ in range(clients)))

        self.loop.run_until_complete(run())
        return results


class PySyncObj:
    def __init__(self, stack, path, server_id, settings, addresses):
        import pysyncobj

        class Counter(pysyncobj.SyncObj):
            def __init__(self, *arguments):
                super().__init__(*arguments)
                self.value = 0

            @pysyncobj.replicated
            def add(self, amount):
                self.value += amount
                return self.value

        logging.disable()  # Under load, a follower logs a line whenever it receives entries that it has executed.
        files = os.path.join(os.path.dirname(path), str(server_id))
        # A member that starts before its peers would otherwise wait 5 s before it connects again.
        conf = pysyncobj.SyncObjConf(journalFile=files + ".journal", fullDumpFile=files + ".dump", connectionRetryTime=0.1, **settings)
        own = addresses.pop(server_id - 1)
        self.counter = counter = Counter(own, addresses, conf)
        stack.callback(counter.destroy_synchronous)
        self.add = lambda: counter.add(1, sync=True, timeout=TIMEOUT)
        self.is_leader = counter._isLeader

    def in_flight(self, clients, deadline):
        results, counter, ended = [], self.counter, threading.Semaphore(0)

        def completed(result, failure):
            if failure:
                fail(f"a call failed with the FAIL_REASON {failure}")
            results.append(result)
            if time.monotonic() < deadline:
                counter.add(1, callback=completed)
            else:
                ended.release()

        for _ in range(clients):
            counter.add(1, callback=completed)
        for _ in range(clients):
            if not ended.acquire(timeout=max(0, deadline - time.monotonic()) + TIMEOUT):
                fail("a call did not complete")
        return results


def fail(reason):
    print(f"{sys.argv[1]}: {reason}", file=sys.stderr, flush=True)
    os._exit(1)


def run(member, seconds, clients, way):
    if not member.is_leader():
        return 0, seconds
    first = member.add() + 1
    begin = time.monotonic()
    if way == "wait":
        results = in_threads(member.add, clients, begin + seconds)
    else:
        results = member.in_flight(clients, begin + seconds)
    took = time.monotonic() - begin
    if sorted(results) != list(range(first, first + len(results))):
        fail("the results do not show that each call was executed once")
    return len(results), took


def main():
    system, path, server_id, *addresses = sys.argv[1:]
    threading.excepthook = lambda failure: fail(repr(failure.exc_value))
    with contextlib.ExitStack() as stack:
        if system == "oarlock":
            member = Oarlock(stack, path, int(server_id))
        else:
            member = PySyncObj(stack, path, int(server_id), PYSYNCOBJ_SETTINGS[system], addresses)
        print("ready", flush=True)
        for line in sys.stdin:
            word, seconds, clients, way = line.split()
            assert word == "run", line
            print(*run(member, float(seconds), int(clients), way), flush=True)


main()
