"""The client for asyncio."""

from __future__ import annotations

import asyncio
import inspect
import pickle
import socket

import pytest
from conftest import TIMEOUT, Counter

import oarlock
import oarlock.testing
from oarlock.aio import Client


def test_aio_client_has_every_client_method_as_a_coroutine():
    for name, method in inspect.getmembers(oarlock.Client, inspect.isfunction):
        if name.startswith("_") or name.endswith("_future"):
            continue
        other = getattr(Client, name)
        assert inspect.iscoroutinefunction(other) == (name != "feed"), name  # A feed is read with `async for`.
        assert list(inspect.signature(other).parameters) == list(inspect.signature(method).parameters), name
    assert isinstance(Client.seen, property)


def test_concurrent_proposals_are_each_executed_once(make_config):
    config = make_config()

    async def run() -> None:
        async with Client(config) as client:
            results = await asyncio.gather(*(client.propose(b"1", TIMEOUT) for _ in range(1000)))
            assert sorted(map(int, results)) == list(range(1, 1001))
            assert await client.query(b"") == b"1000"
            assert await client.query(b"", consistency=oarlock.Consistency.bounded(min_index=client.seen)) == b"1000"
            await client.barrier(TIMEOUT)
            assert [m.id for m in (await client.members()).voters] == [1]
            assert (await client.status())["groups"][0]["role"] == "leader"
            with pytest.raises(oarlock.ChangeError):
                await client.promote(7, timeout=TIMEOUT)

    with oarlock.Server(config, 1, Counter()) as server:
        server.wait_ready(TIMEOUT)
        asyncio.run(run())


def test_each_concurrent_call_gets_its_own_answer(make_config):
    class Echo(Counter):
        def apply(self, entry):
            return entry.command

        def query(self, request):
            if request == b"bad":
                raise ValueError(request)
            return request

    async def run() -> None:
        async with Client(config) as client:
            calls, expected = [], []
            for i in range(600):
                command = b"%d" % i * (i % 5)
                if i % 3:
                    calls.append(client.propose(bytearray(command), None if i % 2 else TIMEOUT + i))
                else:
                    calls.append(client.query(command or b"bad", TIMEOUT))
                expected.append(command if i % 3 or command else oarlock.QueryError)
            answers = await asyncio.gather(*calls, return_exceptions=True)
            assert [a if isinstance(a, bytes) else type(a) for a in answers] == expected
            for wrong in (client.propose("1"), client.query(b"", consistency="stale"), client.propose(b"", timeout=-1)):
                with pytest.raises((TypeError, oarlock.UsageError)):
                    await wrong

    before = oarlock.debug_counts()
    with oarlock.Server(config := make_config(), 1, Echo()):
        asyncio.run(run())
    after = oarlock.debug_counts()
    assert (after.queues, after.clients, after.calls) == (before.queues, before.clients, before.calls)


def test_pending_calls_fail_when_the_client_closes():
    silent = socket.socket()  # This socket accepts connections and never responds.
    silent.bind(("127.0.0.1", 0))
    silent.listen()

    async def run() -> None:
        client = Client(servers=f"127.0.0.1:{silent.getsockname()[1]}", waiting_bytes_max=10_000)
        pending = [asyncio.ensure_future(client.propose(bytes(1000))) for _ in range(4)]
        cancelled = asyncio.ensure_future(client.query(b""))
        await asyncio.sleep(0)
        with pytest.raises(oarlock.Busy):
            await asyncio.gather(*(client.propose(bytes(1000)) for _ in range(9)))
        cancelled.cancel()
        with pytest.raises(oarlock.TimeoutError):
            await asyncio.gather(client.query(b"", timeout=0.01))
        await client.close()
        await client.close()
        for future in pending:
            with pytest.raises((oarlock.Closed, oarlock.UnknownOutcome)):
                await future
        with pytest.raises(oarlock.Closed):
            await client.propose(b"1")
        with pytest.raises(TypeError):
            pickle.dumps(client)

    with silent:
        asyncio.run(run())


@pytest.mark.parametrize("iterations", range(4))
def test_calls_that_start_while_the_client_closes_all_end(iterations):
    async def run(address: str) -> None:
        client = Client(servers=address)
        calls = [asyncio.ensure_future(call(b"")) for call in (client.propose, client.query) * 3]
        for _ in range(iterations):  # After one iteration, the calls are in a batch that has not been submitted.
            await asyncio.sleep(0)
        client._client.close()  # Client.close does this on another thread, so it can happen between any two iterations.
        await client.close()
        errors = await asyncio.wait_for(asyncio.gather(*calls, return_exceptions=True), TIMEOUT)
        assert all(isinstance(error, (oarlock.Closed, oarlock.NotSent)) for error in errors), errors

    with socket.create_server(("127.0.0.1", 0)) as silent:
        asyncio.run(run(f"127.0.0.1:{silent.getsockname()[1]}"))


def test_blocked_calls_delay_neither_a_timeout_nor_close():
    async def run(address: str) -> None:
        client = Client(servers=address)
        blocked = [asyncio.ensure_future(client.barrier()) for _ in range(40)]  # An executor has at most 32 threads.
        await asyncio.sleep(0)
        try:
            with pytest.raises(oarlock.TimeoutError):
                await asyncio.wait_for(client.members(0.01), TIMEOUT)
        finally:
            await asyncio.wait_for(client.close(), TIMEOUT)
        errors = await asyncio.gather(*blocked, return_exceptions=True)
        assert all(isinstance(error, oarlock.Closed) for error in errors), errors

    with socket.create_server(("127.0.0.1", 0)) as silent:
        asyncio.run(run(f"127.0.0.1:{silent.getsockname()[1]}"))


def test_a_client_refuses_a_second_event_loop(make_config):
    config = make_config()

    async def use(client: Client) -> bytes:
        return await client.query(b"", TIMEOUT)

    with oarlock.Server(config, 1, Counter()):
        client = Client(config)
        assert asyncio.run(use(client)) == b"0"
        with pytest.raises(oarlock.UsageError, match="another event loop"):
            asyncio.run(use(client))
        asyncio.run(client.close())


def test_the_client_of_a_test_cluster_survives_a_crash_and_closes_with_the_cluster():
    async def main():
        with oarlock.testing.Cluster(Counter) as cluster:
            client = cluster.aio_client()
            assert await client.propose(b"1", TIMEOUT) == b"1"
            cluster.crash(cluster.leader(TIMEOUT))
            assert await client.propose(b"1", TIMEOUT) == b"2"
            cluster.stop()
            pending = asyncio.ensure_future(client.query(b""))
            with pytest.raises(oarlock.TimeoutError):
                await client.query(b"", 0.01)
        for call in (pending, client.propose(b"1")):
            with pytest.raises(oarlock.Closed):
                await asyncio.wait_for(call, TIMEOUT)

    asyncio.run(main())
