"""``serve`` and ``connect`` for asyncio. Applications import them from oarlock.aio."""

from __future__ import annotations

import _thread
import asyncio
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Any, Optional, Union

from . import _client
from ._acquisitions import finish
from ._aio_client import Client, Node
from ._blocking import start_thread
from ._classes._replicated import Model, get_model
from ._config import Config, NodeOptions, Path
from ._connection import Connection
from ._consistency import Consistency
from ._kinds import Kinds
from ._lifecycle import forbid_after_fork
from ._links import Deadline, Link, Signal, Work, call_soon
from ._proxy import check_node, node_factory, report_versions, root_proxy, target_of
from ._server import Server
from ._shards import Shards

_OWN_PROPOSE = Client.propose


class _AcquisitionLoop(asyncio.SelectorEventLoop):
    """Runs the acquisitions of all tasks. With a thread for each, a few thousand acquisitions would stall the process."""


@functools.cache
def _acquisition_loop() -> _AcquisitionLoop:
    loop = _AcquisitionLoop()
    _thread.start_new_thread(loop.run_forever, ())  # An interrupt inside Thread.start can block the new thread.
    return loop


def _in_acquisition() -> bool:
    return isinstance(asyncio.get_running_loop(), _AcquisitionLoop)


class AsyncLink(Link):
    """Waits in the running event loop."""

    is_async = True

    def running_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def start(self, work: Work) -> None:
        forbid_after_fork()  # A child does not have the loop's thread.
        call_soon(_acquisition_loop(), lambda: asyncio.create_task(work()))

    async def wait(self, signal: Signal, timeout: Optional[float]) -> bool:
        loop = self.running_loop()
        woken = loop.create_future()
        signal.wakers.append(wake := lambda: call_soon(loop, woken.cancel))  # Unlike set_result, cancel may be repeated.
        try:
            if not signal.is_set:
                await asyncio.wait([woken], timeout=timeout)
            return signal.is_set
        finally:
            signal.wakers.remove(wake)


async def _finish(link: Link, timeout: Optional[float], closing: bool) -> None:
    """Like ``finish``, but outlasts one cancellation, because the end of ``asyncio.run`` cancels every task."""
    deadline = Deadline(timeout)
    try:
        await asyncio.sleep(0)  # Let the tasks that were just cancelled end their acquisitions.
        await finish(link, deadline.left(), closing)
    except asyncio.CancelledError:
        await finish(link, deadline.left(), closing)
        raise


class AsyncRequests:
    """Sends requests through a client of oarlock.aio. Acquisitions use futures, because that client serves only one loop."""

    def __init__(self, client: Client, link: Optional[AsyncLink] = None) -> None:
        self.aio_client, self.client, self.link = client, client._client, link or AsyncLink()

    def propose(self, command: bytes, timeout: Optional[float]) -> Awaitable[bytes]:
        loop, client = asyncio.get_running_loop(), self.aio_client
        if type(loop) is _AcquisitionLoop:
            return asyncio.wrap_future(self.client.propose_future(command, timeout))
        if getattr(client.propose, "__func__", None) is _OWN_PROPOSE:  # Save a coroutine, unless the application replaces it.
            return client._submit(loop, command, timeout)
        return client.propose(command, timeout)

    def query(self, server: Optional[Server], request: bytes, timeout: Optional[float], consistency: Consistency) -> Awaitable[bytes]:
        if server is None and not _in_acquisition():
            return self.aio_client.query(request, timeout, consistency)
        return asyncio.wrap_future((server or self.client).query_future(request, timeout, consistency))


def connect(
    kind: type, to: Union[Client, Config, Path, Shards[Client]], *, timeout: Optional[float] = 10
) -> AbstractAsyncContextManager[Any]:
    """Like ``oarlock.connect``, but the methods are coroutines::

        async with oarlock.aio.connect(Stock, "cluster.toml") as stock:
            await stock.add("bolt", 3)

    Python cannot await ``len(d)``, ``key in d`` or ``d[key] = value``, so special methods have plain names too:
    ``await d.len()``, ``await d.contains(key)``, ``await d.setitem(key, value)``. Cancelling a call only stops the wait;
    its command may still be executed.

    Type checkers see the object as Any, or as a ``Proxy`` with the plug-in ``oarlock.mypy``.
    """
    if isinstance(to.shard(0) if isinstance(to, Shards) else to, _client.Client):
        raise TypeError("oarlock.aio.connect needs an oarlock.aio.Client or a configuration, not an oarlock.Client")
    if isinstance(to, Shards):
        return _shard_connections(get_model(kind), to, timeout)
    return _connection(get_model(kind), to, timeout, closing=not isinstance(to, Client))


@asynccontextmanager
async def _shard_connections(model: Model, to: Shards[Client], timeout: Optional[float]) -> AsyncIterator[Shards[Any]]:
    link = AsyncLink()
    try:
        yield to._wrapped(lambda shard: root_proxy(Connection(model, AsyncRequests(shard, link), timeout)))
    finally:
        await _finish(link, timeout, closing=False)


@asynccontextmanager
async def _connection(model: Model, to: Union[Client, Config, Path], timeout: Optional[float], closing: bool) -> AsyncIterator[Any]:
    async with AsyncExitStack() as stack:
        requests = AsyncRequests(to if isinstance(to, Client) else await stack.enter_async_context(Client(to)))
        stack.push_async_callback(_finish, requests.link, timeout, closing)
        yield root_proxy(Connection(model, requests, timeout))


def serve(
    kind: type,
    config: Union[Config, NodeOptions, Path, Node],
    server_id: Optional[int] = None,
    *,
    timeout: Optional[float] = 10,
    log: Optional[str] = "info",
    application: str = "",
    application_version: str = "",
    kinds: Optional[Kinds] = None,
    witness: bool = False,
) -> AbstractAsyncContextManager[Any]:
    """Like ``oarlock.serve``, but the methods are coroutines, as with ``connect``. The class itself still runs on the
    thread of the state machine."""
    options = {"log": log, "application": application, "application_version": application_version, "kinds": kinds, "witness": witness}
    if isinstance(config, _client.Client):
        raise TypeError("oarlock.aio.serve needs an oarlock.aio.Node or a configuration, not an oarlock.Node")
    if isinstance(config, Node):
        node = config
        check_node(kind, node._client, server_id, options)
        return _serving(get_model(kind), lambda: node, timeout)
    return _serving(get_model(kind), node_factory(Node, kind, config, server_id, options), timeout)


@asynccontextmanager
async def _serving(model: Model, get_node: Callable[[], Node], timeout: Optional[float]) -> AsyncIterator[Any]:
    node = get_node()
    async with node, AsyncExitStack() as stack:
        close = report_versions(model, node._client, timeout)
        stack.push_async_callback(lambda: asyncio.wrap_future(start_thread(close)))
        yield await stack.enter_async_context(_connection(model, node, timeout, closing=True))


def node_of(served: object) -> Node:
    """Returns the Node behind an object from ``oarlock.aio.serve``."""
    requests = target_of(served).connection.requests
    if not isinstance(requests, AsyncRequests) or not isinstance(requests.aio_client, Node):
        raise TypeError(f"this {type(served).__name__} has no node: pass the object that `async with oarlock.aio.serve(...)` gives")
    return requests.aio_client
