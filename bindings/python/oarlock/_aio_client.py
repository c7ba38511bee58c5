"""``Client`` and ``Node`` for asyncio. Applications import them from oarlock.aio."""

from __future__ import annotations

import asyncio
import copy
import socket
import time
import weakref
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import Any, Optional, TypeVar, Union

from . import _client, _lifecycle, _node, _shared_port
from ._aio_feed import Feed, wait_readable
from ._backup import BackupInfo
from ._blocking import BytesLike, as_bytes, start_thread, to_nanoseconds
from ._calls import query_options
from ._config import Path
from ._consistency import Consistency
from ._errors import Closed, Error, TimeoutError, UnknownOutcome, UsageError
from ._ffi import _abi, _header
from ._ffi._abi_queue import Completion, CompletionReader, length_array
from ._members import Change, Member, Membership, MembershipPlan, Profile
from ._operate import CheckResult, UpgradeAction, UpgradeStatus
from ._server import Leadership, Server
from ._shards import Shards, ShardSetInfo

T = TypeVar("T")

# A thread that waits for a node returns after this time, so a cancelled coroutine does not leave it waiting forever.
_WAIT_SECONDS = 1.0


async def _run_in_thread(function: Callable[..., T], *arguments: Any) -> T:
    """Runs a blocking function on a thread of its own. In the loop's executor, calls without a timeout could occupy all
    threads, and then neither ``close`` nor a call with a timeout would ever start."""
    return await asyncio.wrap_future(start_thread(partial(function, *arguments)))


async def _wait_in_thread(wait: Callable[[float], T], timeout: Optional[float]) -> T:
    """Repeats a wait with short timeouts until it succeeds, fails, or ``timeout`` expires."""
    to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
    deadline = None if timeout is None else time.monotonic() + timeout
    while True:
        remaining = float("inf") if deadline is None else max(0.0, deadline - time.monotonic())
        try:
            return await _run_in_thread(wait, min(remaining, _WAIT_SECONDS))
        except TimeoutError:
            if remaining <= _WAIT_SECONDS:
                raise


class _IndexedFuture(asyncio.Future[bytes]):
    """A future that also receives the log index of its call."""

    index = 0


class _LoopQueue:
    """Delivers completed calls to the event loop, waking the loop once per batch."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.handle = _abi.call_for_handle(_abi.library().queue_new)
        self._free = weakref.finalize(self, _abi.library().queue_free, self.handle)
        self._completions = CompletionReader(self.handle)
        self._waiting: dict[int, asyncio.Future[bytes]] = {}  # The keys are tags.
        self._next_tag = 0
        self._fd = self._completions.fd()
        loop.add_reader(self._fd, lambda: self._resolve(self._completions.poll()))

    def register(self, futures: list[asyncio.Future[bytes]]) -> int:
        """Registers the futures under consecutive tags, and returns the first tag."""
        first, self._next_tag = self._next_tag, self._next_tag + len(futures)
        self._waiting.update(zip(range(first, self._next_tag), futures))
        return first

    def fail(self, first: int, count: int, error: Error) -> None:
        """Fails the calls of a batch that could not be submitted. Each call gets its own copy of the error."""
        for tag in range(first, first + count):
            future = self._waiting.pop(tag)
            if not future.done():
                future.set_exception(copy.copy(error))

    def cancel(self, tag: int) -> None:
        """Ends a query that is pending, and might otherwise wait on its server forever."""
        if tag in self._waiting:
            _abi.check(_abi.library().queue_cancel(self.handle, tag))

    def drain_and_free(self) -> None:
        """Drains and frees the queue after the client has completed every call."""
        try:
            if asyncio.get_running_loop() is not self.loop:
                self.loop.call_soon_threadsafe(self.drain_and_free)
                return
        except RuntimeError:  # The event loop is closed, so no task is waiting for the results.
            self._free()
            return
        _abi.check(_abi.library().queue_close(self.handle))
        try:
            while True:
                self._resolve(self._completions.wait())
        except Closed:
            self.loop.remove_reader(self._fd)
            self._free()

    def _resolve(self, completions: list[Completion]) -> None:
        pop_future = self._waiting.pop
        for tag, result, index in completions:
            future = pop_future(tag, None)
            if future is None or future.done():
                continue  # The call has already failed, or its task was cancelled.
            if type(future) is _IndexedFuture:
                future.index = index
            if isinstance(result, bytes):
                future.set_result(result)
            else:
                future.set_exception(result)


class _Batch:
    """Collects calls that have the same options, and submits them together once per event loop iteration."""

    def __init__(self, queue: _LoopQueue, handle: _lifecycle.Handle, function: Any, options: Any) -> None:
        self._queue, self._handle, self._function, self._options = queue, handle, function, options
        self._create_future, self._call_soon = queue.loop.create_future, queue.loop.call_soon
        self._futures: list[asyncio.Future[bytes]] = []
        self._bodies: list[bytes] = []
        self._first_tag: list[int] = []  # Sending appends the tag of the first call, and begins a new list.

    def add(self, body: bytes, future: Optional[asyncio.Future[bytes]] = None) -> asyncio.Future[bytes]:
        if not self._futures:
            self._call_soon(self._send)
        if future is None:
            future = self._create_future()
        self._futures.append(future)
        self._bodies.append(body)
        return future

    async def query(self, body: bytes) -> bytes:
        first_tag, offset = self._first_tag, len(self._futures)
        try:
            return await self.add(body)
        except asyncio.CancelledError:
            if first_tag:  # The loop runs _send before it resumes a task that was cancelled after `add`.
                self._queue.cancel(first_tag[0] + offset)
            raise

    def _send(self) -> None:
        futures, bodies = self._futures, self._bodies
        self._futures, self._bodies = [], []
        first = self._queue.register(futures)
        self._first_tag.append(first)
        self._first_tag = []
        try:
            data, sizes = b"".join(bodies), length_array(bodies)
            client, queue = self._handle.number, self._queue.handle  # The client may have been closed since `add`.
            _abi.check(self._function(client, self._options, data, sizes, len(bodies), queue, first))
        except Error as error:
            self._queue.fail(first, len(futures), self._handle.translate_error(error))
        except BaseException as error:
            # Report an unknown outcome, because a KeyboardInterrupt can arrive after the library has accepted the
            # batch.
            self._queue.fail(first, len(futures), UnknownOutcome(f"{error!r} interrupted the submission of this call"))
            raise


def _cache_batch(batches: dict[Any, _Batch], key: Any, batch: _Batch) -> None:
    """Caches a batch for later calls with the same options. The cache is bounded, because a program may use different
    options for every call."""
    if len(batches) < 64:
        batches[key] = batch


class Client:
    """A cluster client bound to one event loop. It takes the same arguments as ``oarlock.Client``.

    Cancelling a query ends it. Cancelling any other coroutine only stops the wait: a command may still be executed.
    """

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._client = _client.Client(*arguments, **options)
        self._reset()

    @classmethod
    def _from_client(cls, blocking: _client.Client) -> Client:
        """Wraps a client of a test cluster."""
        client = cls.__new__(cls)
        client._client = blocking
        client._reset()
        return client

    def _reset(self) -> None:
        """Sets the state of a client that has not made a call yet."""
        self._queue: Optional[_LoopQueue] = None
        self._proposals: dict[Any, _Batch] = {}  # The keys are timeouts.
        self._queries: dict[Any, _Batch] = {}  # The keys are pairs of timeout and consistency.

    @property
    def _handle(self) -> _lifecycle.Handle:
        return self._client._handle

    async def propose(self, command: BytesLike, timeout: Optional[float] = None) -> bytes:
        """Executes a command at most once, and returns its result."""
        return await self._submit(asyncio.get_running_loop(), command, timeout)

    def _submit(self, loop: asyncio.AbstractEventLoop, command: BytesLike, timeout: Optional[float]) -> asyncio.Future[bytes]:
        """Starts a proposal in the running loop."""
        queue, batch = self._queue, self._proposals.get(timeout)
        # This inline check saves a method call in the common case.
        if queue is None or queue.loop is not loop:
            queue = self._queue_for_running_loop()
        if batch is None:
            batch = self._new_proposal_batch(queue, timeout)
        return batch.add(command if type(command) is bytes else as_bytes(command, "a command"))

    async def propose_indexed(self, command: BytesLike, timeout: Optional[float] = None) -> tuple[bytes, int]:
        """Like ``propose``, but returns the result and the command's log index: see ``oarlock.Client``."""
        queue, future = self._queue_for_running_loop(), _IndexedFuture()
        batch = self._proposals.get(timeout) or self._new_proposal_batch(queue, timeout)
        return await batch.add(as_bytes(command, "a command"), future), future.index

    def _new_proposal_batch(self, queue: _LoopQueue, timeout: Optional[float]) -> _Batch:
        options = None if timeout is None else _header.ProposeOptions(timeout=max(1, to_nanoseconds(timeout)))
        batch = _Batch(queue, self._handle, _abi.library().client_propose_batch, options)
        _cache_batch(self._proposals, timeout, batch)
        return batch

    async def query(
        self, request: BytesLike, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> bytes:
        """Reads from the state machine. ``consistency`` sets how recent the state must be. If the state machine
        raises ``NotYet``, the call waits for an answer."""
        queue = self._queue_for_running_loop()
        batch = self._queries.get((timeout, consistency))
        if batch is None:
            options = query_options(consistency, 0 if timeout is None else max(1, to_nanoseconds(timeout)))
            batch = _Batch(queue, self._handle, _abi.library().client_query_batch, options)
            _cache_batch(self._queries, (timeout, consistency), batch)
        return await batch.query(as_bytes(request, "a request"))

    def feed(self, start: int, timeout: Optional[float] = None, *, chain: int = 0, snapshots: bool = False, undone: bool = False) -> Feed:
        """Returns an iterator over the executed commands, for ``async for``: see ``oarlock.Client``."""
        return Feed(self._client._feed_reader(start, chain, snapshots, undone), timeout)

    async def profile(self, server_id: int = 0, timeout: Optional[float] = None) -> Profile:
        """Returns the name and the tags of a member, or of the leader if ``server_id`` is 0."""
        return await _run_in_thread(self._client.profile, server_id, timeout)

    async def barrier(self, timeout: Optional[float] = None) -> None:
        """Waits until the leader has executed everything that was acknowledged before the call."""
        await _run_in_thread(self._client.barrier, timeout)

    async def backup(
        self,
        path: Path,
        timeout: Optional[float] = None,
        *,
        history: bool = False,
        server: int = 0,
        full_speed: bool = False,
        force: bool = False,
        partial: bool = False,
    ) -> BackupInfo:
        """Writes a backup of the cluster to a file: see ``oarlock.Client``."""
        return await _run_in_thread(
            lambda: self._client.backup(path, timeout, history=history, server=server, full_speed=full_speed, force=force, partial=partial)
        )

    async def upgrade(self, action: UpgradeAction = UpgradeAction.SHOW, timeout: Optional[float] = None) -> UpgradeStatus:
        """Has the leader perform an action of an upgrade: see ``oarlock.Client``."""
        return await _run_in_thread(partial(self._client.upgrade, action, timeout))

    async def verify(self, timeout: Optional[float] = None, *, dismiss: bool = False) -> CheckResult:
        """Compares the replicas now: see ``oarlock.Client``."""
        return await _run_in_thread(partial(self._client.verify, timeout, dismiss=dismiss))

    async def replace_state(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Replaces the state of a server that differs with the leader's: see ``oarlock.Client``."""
        await _run_in_thread(partial(self._client.replace_state, server_id, timeout))

    async def release_quarantine(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Makes a quarantined server serve again, although its state differs: see ``oarlock.Client``."""
        await _run_in_thread(partial(self._client.release_quarantine, server_id, timeout))

    async def create_shards(
        self, name: str, timeout: Optional[float] = None, *, kind: str, count: int = 256, replicas: int = 3
    ) -> Shards[Client]:
        """Creates a shard set, and returns it when all its shards work: see ``oarlock.Client``."""
        create = partial(self._client.create_shards, name, timeout, kind=kind, count=count, replicas=replicas)
        return (await _run_in_thread(create))._wrapped(partial(_ShardClient, self))

    async def shards(self, name: str, timeout: Optional[float] = None) -> Shards[Client]:
        """Returns an existing shard set. Raises NoShards if there is none with this name."""
        return (await _run_in_thread(self._client.shards, name, timeout))._wrapped(partial(_ShardClient, self))

    async def list_shards(self, timeout: Optional[float] = None) -> list[ShardSetInfo]:
        """Returns the cluster's shard sets, sorted by name."""
        return await _run_in_thread(self._client.list_shards, timeout)

    async def delete_shards(self, name: str, timeout: Optional[float] = None) -> None:
        """Deletes a shard set with all its data. This cannot be undone."""
        await _run_in_thread(self._client.delete_shards, name, timeout)

    async def drain(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Moves all shards away from a server: see ``oarlock.Client``."""
        await _run_in_thread(self._client.drain, server_id, timeout)

    async def cancel_drain(self, server_id: int, timeout: Optional[float] = None) -> None:
        """Lets a server take shards again."""
        await _run_in_thread(self._client.cancel_drain, server_id, timeout)

    async def bootstrap(self, timeout: Optional[float] = None) -> None:
        """Lets the empty servers of a list begin their cluster, once: see ``oarlock.Client``."""
        await _run_in_thread(self._client.bootstrap, timeout)

    async def balance(self, timeout: Optional[float] = None) -> None:
        """Waits until no shard is left to move."""
        await _run_in_thread(self._client.balance, timeout)

    async def status(self, timeout: Optional[float] = None) -> dict[str, Any]:
        """Returns the status of the server that the client is connected to."""
        return await _run_in_thread(self._client.status, timeout)

    @property
    def seen(self) -> int:
        """The highest log index reflected in any answer to this client, or 0."""
        return self._client.seen

    async def members(self, timeout: Optional[float] = None) -> Membership:
        """Returns the committed membership."""
        return await _run_in_thread(self._client.members, timeout)

    async def change_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> Membership:
        """Applies all the changes or none of them. See ``oarlock.Client.change_membership``."""
        return await _run_in_thread(partial(self._client.change_membership, changes, timeout, expected=expected, forced=forced))

    async def plan_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> MembershipPlan:
        """Returns what ``change_membership`` would do now, without changing anything."""
        return await _run_in_thread(partial(self._client.plan_membership, changes, timeout, expected=expected, forced=forced))

    async def cancel_membership_change(self, timeout: Optional[float] = None) -> Membership:
        """Cancels the membership change in progress. This is possible only while new servers are catching up."""
        return await _run_in_thread(self._client.cancel_membership_change, timeout)

    async def add_voter(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a server as a voter. It votes after it has caught up."""
        return await self.change_membership([Change.add_voter(member)], timeout)

    async def add_learner(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a server as a learner: it receives the log but does not vote."""
        return await self.change_membership([Change.add_learner(member)], timeout)

    async def promote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Promotes a learner to voter once it has caught up."""
        return await self.change_membership([Change.promote(server_id)], timeout)

    async def demote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Demotes a voter to learner."""
        return await self.change_membership([Change.demote(server_id)], timeout)

    async def remove(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Removes a member."""
        return await self.change_membership([Change.remove(server_id)], timeout)

    async def replace(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Updates the membership with the new store of a server that has lost its disk."""
        return await self.change_membership([Change.replace(member)], timeout)

    async def set_address(self, server_id: int, address: str, timeout: Optional[float] = None) -> Membership:
        """Changes the address of a member."""
        return await self.change_membership([Change.address(server_id, address)], timeout)

    async def transfer_leadership(self, to: int = 0, timeout: Optional[float] = None) -> None:
        """Transfers leadership to a voter. If ``to`` is 0, the leader chooses the best one."""
        await _run_in_thread(self._client.transfer_leadership, to, timeout)

    async def step_down(self, timeout: Optional[float] = None) -> None:
        """Makes the leader step down, even if no other server can take over."""
        await _run_in_thread(self._client.step_down, timeout)

    async def close(self) -> None:
        """Closes the client. Pending calls fail with Closed, except that a proposal or a change of members or leader
        fails with UnknownOutcome if it was already sent. Calling ``close`` again has no effect."""
        await _run_in_thread(self._client.close)
        queue, self._queue = self._queue, None
        if queue is not None:
            queue.drain_and_free()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self)

    def _queue_for_running_loop(self) -> _LoopQueue:
        """Returns the _LoopQueue for the running event loop. Raises UsageError if the client is bound to a different
        loop."""
        loop, queue = asyncio.get_running_loop(), self._queue
        if queue is not None and queue.loop is loop:
            return queue
        _lifecycle.forbid_after_fork()
        self._handle.number  # This raises if the client is closed, or is a node that has not been started.
        if queue is not None:
            raise UsageError("this client belongs to another event loop: create a separate client for each loop")
        self._queue = _LoopQueue(loop)
        return self._queue


class _ShardClient(Client):
    """The client of one shard. It uses the queue of its set's client, so a set needs only one file descriptor."""

    def __init__(self, parent: Client, shard: _client.Client) -> None:
        self._parent, self._client = parent, shard
        self._reset()

    async def close(self) -> None:
        """Does nothing: close the client of the set."""

    def _queue_for_running_loop(self) -> _LoopQueue:
        self._queue = self._parent._queue_for_running_loop()
        return self._queue


class Node(Client):
    """A cluster member for asyncio programs. It takes the same arguments as ``oarlock.Node``::

        async with oarlock.aio.Node(options, 2, Counter()) as node:
            await node.propose(b"1", timeout=10)

    The state machine still runs on a thread of its own. Cancelling a start closes the node.
    """

    _client: _node.Node

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._client = _node.Node(*arguments, **options)
        self._reset()

    @property
    def server(self) -> Server:
        """The node's server. Its methods are not coroutines."""
        return self._client.server

    async def start(self) -> Node:
        """Starts the server. See ``oarlock.Node.start``."""
        return await self._start(self._client.start)

    async def create(self, members: Union[Iterable[Member], Mapping[int, str]] = ()) -> Node:
        """Starts an initial member of a new cluster. See ``oarlock.Node.create``."""
        return await self._start(partial(self._client.create, members))

    async def create_from_backup(self, backup: Path) -> Node:
        """Starts the first server of a new cluster from a backup. See ``oarlock.Node.create_from_backup``."""
        return await self._start(partial(self._client.create_from_backup, backup))

    async def join(
        self, servers: Union[str, Iterable[str]], timeout: Optional[float] = None, *, replace_disk: bool = False
    ) -> Node:
        """Adds the server to a running cluster, and returns when it is a voter. See ``oarlock.Node.join``."""
        return await self._start(partial(self._client.join, servers, timeout, replace_disk=replace_disk))

    async def _start(self, function: Callable[[], object]) -> Node:
        try:
            await _run_in_thread(function)
        except asyncio.CancelledError:
            await self.close()
            raise
        return self

    async def leave(self, timeout: Optional[float] = None) -> None:
        """Removes this server from the cluster and closes the node. Its data directory cannot be used again."""
        await _run_in_thread(self._client.leave, timeout)
        await self.close()

    async def wait_ready(self, timeout: Optional[float] = None) -> None:
        """Waits until the server knows the leader and has caught up."""
        await _wait_in_thread(self._client.wait_ready, timeout)

    async def wait_stopped(self, timeout: Optional[float] = None) -> None:
        """Waits until the server has stopped. Returns if it was closed, or raises the error that stopped it."""
        await _wait_in_thread(self._client.wait_stopped, timeout)

    async def problems(self) -> list[str]:
        """Returns this server's problems that need an operator, with advice."""
        return await _run_in_thread(self._client.problems)

    async def claim(self, connection: socket.socket, timeout: float = _shared_port.CLAIM_SECONDS) -> bool:
        """Takes a connection from ``loop.sock_accept`` if it belongs to oarlock. See ``oarlock.Server.claim``. Pass any
        other connection to ``loop.connect_accepted_socket``."""
        _shared_port.require_plain_socket(connection)
        to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
        deadline = time.monotonic() + timeout
        while True:
            await wait_readable(connection.fileno(), deadline - time.monotonic())
            readable = _shared_port.is_readable(connection, 0)
            owner = _shared_port.peek_owner(connection) if readable else _header.OWNER_UNDECIDED
            if owner == _header.OWNER_OARLOCK:
                self.server.accept(connection)
                return True
            if owner == _header.OWNER_APPLICATION or time.monotonic() >= deadline:
                return False
            await asyncio.sleep(_shared_port.PEEK_AGAIN_SECONDS)

    async def while_leader(self, work: Callable[[int], Awaitable[object]]) -> None:
        """Runs ``work(term)`` as a task each time this node becomes leader and has executed all earlier writes. Cancels
        the task when the leadership ends, and waits for it. Otherwise like ``oarlock.Server.while_leader``."""
        while True:
            try:
                leadership = await _wait_in_thread(self.server.wait_leading, None)
            except Closed:
                return await self.wait_stopped()
            await _work_until_ended(work, leadership, self._client)

    async def __aenter__(self) -> Node:
        return self if self._client._start_called else await self.start()


async def _work_until_ended(work: Callable[[int], Awaitable[object]], leadership: Leadership, node: _node.Node) -> None:
    """Runs the work of one leadership, and returns when that leadership has ended."""

    async def wait_ended() -> None:
        while not await _run_in_thread(leadership.wait_ended, _WAIT_SECONDS):
            pass

    working, watching = asyncio.ensure_future(work(leadership.term)), asyncio.ensure_future(wait_ended())
    tasks: list[asyncio.Future[Any]] = [working, watching]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if working.done() and not working.cancelled() and working.exception() is not None:
            is_over = leadership.ended or node.server._node_is_closing
            if not isinstance(working.exception(), Error) or not is_over:
                working.result()
        await watching
    finally:
        for task in tasks:
            task.cancel()
        outcome, _ = await asyncio.gather(*tasks, return_exceptions=True)
    if isinstance(outcome, Exception) and not isinstance(outcome, Error):
        raise outcome  # The work failed while it handled its cancellation.
