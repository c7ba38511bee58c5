"""An in-memory cluster for tests."""

from __future__ import annotations

import logging
import threading
import warnings
from collections.abc import Callable
from typing import Any, Generic, Optional, Union, cast

from . import _abi, _abi_admin, _abi_testing, _lifecycle
from ._calls import CallFuture
from ._client import Client, flags
from ._config import Config
from ._consistency import Consistency
from ._errors import Error, UsageError
from ._machine import Machine, StateMachine, machine_of, pull_flags
from ._members import Member
from ._server import Server
from ._status import ReadFrom, Status
from ._blocking import BytesLike, beside, in_slices, refuse_in_machine
from ._worker import SNAPSHOTS, THE_REST, Worker

log = logging.getLogger("oarlock")
ServerOrId = Union[Server, int]

PATIENCE = 10.0  # seconds that a test waits for what takes a few milliseconds


class _Worker(Worker):
    """A Worker that reports state machine exceptions to the cluster. Query exceptions go to the caller instead."""

    def __init__(self, tell: Callable[[BaseException], None], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._tell = tell
        self._do = {kind: do if kind == _abi.WORK_QUERY else self._telling(do) for kind, do in self._do.items()}

    def _telling(self, do: Callable[[_abi.Work], bytes]) -> Callable[[_abi.Work], bytes]:
        def run(work: _abi.Work) -> bytes:
            try:
                return do(work)
            except Error:
                raise  # the library's: a snapshot that ends because its server does
            except BaseException as error:
                self._tell(error)
                raise

        return run


class _Run:
    """One run of a server: from its start to its stop."""

    def __init__(self, cluster: _Core, number: int, server_id: int, machine: StateMachine) -> None:
        self.handle = _lifecycle.Handle(number, "server")
        self.stopped: Optional[Error] = None
        self.machine = machine
        self._cluster, self._id = cluster, server_id
        captures: dict[int, Any] = {}
        name = f"oarlock test server {server_id}"
        self._threads = [
            _Worker(cluster.tell, number, machine, captures, kinds, name + what) for kinds, what in ((THE_REST, ""), (SNAPSHOTS, " snapshots"))
        ]

    def work(self) -> None:
        """Starts the threads that run the state machine."""
        for thread in self._threads:
            thread.start()

    def start(self) -> None:
        raise UsageError("cannot start a test cluster's server directly: call Cluster.start, then get the new Server from Cluster.server")

    def close(self) -> None:
        self._cluster.stop(self._id, self)

    def close_unreferenced(self) -> None:
        """Does nothing, because the cluster closes its servers."""

    def note_why_it_stopped(self) -> None:
        """Records the error if the server stopped because of a failure."""
        status = _abi.library().server_wait_stopped(self.handle.number, 0)
        if status not in (Status.OK, Status.ERR_TIMEOUT, Status.ERR_CLOSED, Status.ERR_ORDER):
            self.stopped = _abi.last_failure(status, _abi.library())

    def end(self, patience: Optional[float]) -> None:
        """Joins the threads of a closed server. Waits at most ``patience`` seconds for each, in case one is stuck."""
        self.handle.closed = True
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(patience)


class _Core:
    """State shared with server threads, kept separate so that the Cluster can be garbage-collected while they run."""

    def __init__(self, make: Callable[[], StateMachine], servers: int, config: Optional[Config]) -> None:
        self._make = make
        self._first: Optional[StateMachine] = self._made()
        self._flags = pull_flags(self._first)
        options = _abi_testing.ClusterOptions(
            flags=_abi_testing.CLUSTER_PULL, servers=servers, pull_flags=self._flags, config=None if config is None else config.handle
        )
        self.handle = _lifecycle.Handle(_abi.handle_from(_abi.library().cluster_new, _abi.byref(options)), "cluster")
        self.runs: dict[int, _Run] = {}
        self.failures: list[BaseException] = []
        self.heard = False  # somebody was told of a failure
        self.clients: list[Client] = []
        self._lock = threading.RLock()  # held by who starts and who stops
        _lifecycle.opened(self)

    def _made(self) -> StateMachine:
        machine = machine_of(self._make)
        pull_flags(machine)  # or TypeError
        return machine

    def tell(self, error: BaseException) -> None:
        self.failures.append(error)

    def start(self, server_id: int) -> None:
        refuse_in_machine("starting a server")
        _lifecycle.refuse_forked()
        with self._lock:
            first, self._first = self._first, None
            machine = first or self._made()
            if pull_flags(machine) != self._flags:
                raise TypeError(f"this {type(machine).__name__} and an earlier state machine from the same factory have different optional methods")
            self._refuse_used(machine, server_id)
            lib = _abi.library()
            try:
                _abi.check(lib.cluster_start(self.handle.number, server_id))
            except BaseException:
                self._first = machine  # as new as it was
                raise
            number = _abi.handle_from(lib.cluster_server, self.handle.number, server_id)
            self.runs[server_id] = run = _Run(self, number, server_id, machine)
            try:
                run.work()
            except BaseException:  # no more threads: the server is not left without those that do its work
                self.stop(server_id)
                raise

    def _refuse_used(self, machine: StateMachine, server_id: int) -> None:
        """Rejects a reused state machine: servers that shared an instance would always agree, which would hide bugs."""
        for other, run in self.runs.items():
            if run.machine is machine:
                whose = "its previous state machine" if other == server_id else f"the state machine of server {other}"
                raise UsageError(f"the factory gave {whose} to server {server_id}: make a new one each time")

    def stop(self, server_id: int, only: Optional[_Run] = None, crash: bool = False, patience: Optional[float] = None) -> None:
        """Stops a server. If a run is passed as ``only``, stops the server only if that run is still current."""
        refuse_in_machine("stopping a server")
        _lifecycle.refuse_forked()
        with self._lock:
            run = self.runs.get(server_id)
            if self.handle.closed or (only is not None and run is not only):
                return
            lib, number = _abi.library(), self.handle.number
            if run is not None and not run.handle.closed:
                run.note_why_it_stopped()
            beside(lambda: _abi.check((lib.cluster_crash if crash else lib.cluster_stop)(number, server_id)))
            if run is not None:
                run.end(patience)

    def close(self, patience: Optional[float] = None) -> None:
        _lifecycle.refuse_forked()
        refuse_in_machine("closing a cluster")
        with self._lock:
            if self.handle.closed:
                return
            while self.clients:
                self.clients[-1].close()
                self.clients.pop()
            for server_id in list(self.runs):
                self.stop(server_id, patience=patience)
            number = self.handle.number
            beside(lambda: _abi.check(_abi.library().cluster_free(number)))
            self.handle.closed = True
            _lifecycle.closed(self)

    def close_at_exit(self) -> None:
        try:
            self.close()
        except Error as error:
            log.error("cannot close test cluster, abandoning its pending work: %s", error)
            for run in self.runs.values():
                if not run.handle.closed:
                    _abi.library().work_abandon(run.handle.number)
            self.close(patience=0.1)

    def close_unreferenced(self) -> None:
        try:
            threading.Thread(target=self.close, name="oarlock test cluster close", daemon=True).start()
        except RuntimeError:
            pass  # the interpreter ends; what runs at its exit closes this


class Cluster(Generic[Machine]):
    """A cluster that runs in this process, with in-memory disks and an in-memory network::

        with oarlock.testing.Cluster(Counter) as cluster:
            assert cluster.propose(b"1") == b"1"
            cluster.crash(cluster.leader())
            assert cluster.propose(b"1") == b"2"

    These are real servers that use threads and real time, but no ports or files. ``machine`` is called to create a
    state machine each time a server starts. ``config`` sets timing, snapshots, limits and sizes; the default has short
    timeouts. Entering the ``with`` block or calling ``start`` starts all servers.

    If a state machine raises an exception, its replica stops, as in production. ``failures()`` returns these
    exceptions. If the test neither calls ``failures()`` nor receives the failure from another method, leaving the
    ``with`` block raises the first exception.
    """

    def __init__(self, machine: Callable[[], Machine], servers: int = 3, *, config: Optional[Config] = None) -> None:
        self._servers = _abi.whole(servers, "servers", 1, 9)
        self._core = _Core(machine, servers, config)
        self._client: Optional[Client] = None
        self._client_lock = threading.Lock()

    @property
    def servers(self) -> list[int]:
        """The ids of all servers, including stopped ones."""
        return list(range(1, self._servers + 1))

    def start(self, server: Optional[ServerOrId] = None) -> None:
        """Starts a server from the data on its disk. Without an argument, starts all stopped servers."""
        refuse_in_machine("starting servers")
        if server is not None:
            self._core.start(_id(server))
            return
        for server_id in self.servers:
            run = self._core.runs.get(server_id)
            if run is None or run.handle.closed:
                self._core.start(server_id)

    def stop(self, server: Optional[ServerOrId] = None) -> None:
        """Stops a server cleanly. Without an argument, stops all servers."""
        for server_id in self.servers if server is None else [_id(server)]:
            self._core.stop(server_id)

    def crash(self, server: Optional[ServerOrId] = None) -> None:
        """Simulates a power failure on the given server, or on all servers if none is given. Unsynced data is lost."""
        for server_id in self.servers if server is None else [_id(server)]:
            self._core.stop(server_id, crash=True)

    def add(self, *, start: bool = True) -> Member:
        """Creates and starts a new server. It becomes a member only when a client adds it::

            cluster.client().add_voter(cluster.add(), timeout=10)
        """
        change = _abi_admin.ChangeStruct()
        _abi.check(_abi.library().cluster_add(self._core.handle.number, _abi.byref(change)))
        self._servers = max(self._servers, change.id)
        return self._joining(change, start)

    def replace(self, server: ServerOrId, *, start: bool = True) -> Member:
        """Gives a stopped server an empty disk and starts it. To make the server a member again, pass the returned
        Member to ``client.replace``."""
        change = _abi_admin.ChangeStruct()
        _abi.check(_abi.library().cluster_replace(self._core.handle.number, _id(server), _abi.byref(change)))
        return self._joining(change, start)

    def _joining(self, change: _abi_admin.ChangeStruct, start: bool) -> Member:
        if start:
            self._core.start(change.id)
        return Member(change.id, change.address.decode(), bytes(change.store))

    def server(self, server_id: int) -> Server:
        """Returns the most recently started instance of a server. Closing it is the same as ``stop``."""
        return Server._of(self._run(server_id), server_id, self)

    def machine(self, server: ServerOrId) -> Machine:
        """Returns the state machine that was created when the server last started. The server may still be using it, so
        inspect it only while the server is stopped, or after ``settle`` with no proposals in progress."""
        return cast(Machine, self._run(_id(server)).machine)

    def _run(self, server_id: int) -> _Run:
        if not 1 <= server_id <= self._servers:
            raise UsageError(f"the cluster has no server {server_id}: valid ids are 1 to {self._servers}")
        run = self._core.runs.get(server_id)
        if run is None:
            raise UsageError(f"server {server_id} was not started")
        return run

    def leader(self, timeout: Optional[float] = PATIENCE) -> Server:
        """Waits until a majority agrees on a leader, and returns that Server. The leader may change at any time."""
        refuse_in_machine("waiting for a leader")
        number, function = _abi_testing.number(), _abi.library().cluster_leader
        self._wait(lambda slice: int(function(self._core.handle.number, slice, _abi.byref(number))), timeout)
        return self.server(number.value)

    def settle(self, timeout: Optional[float] = PATIENCE) -> None:
        """Waits until all running members have executed every command that was acknowledged before the call."""
        refuse_in_machine("waiting for a cluster")
        function = _abi.library().cluster_settle
        self._wait(lambda slice: int(function(self._core.handle.number, slice)), timeout)

    def _wait(self, wait: Callable[[int], int], timeout: Optional[float]) -> None:
        _lifecycle.refuse_forked()
        try:
            _abi.check(in_slices(wait, timeout))
        except Error as error:
            raise self._explained(self._core.handle.plain(error)) from self._cause()

    def propose(self, command: BytesLike, timeout: Optional[float] = PATIENCE) -> bytes:
        """Executes a command at most once, and returns its result."""
        try:
            return self._shared().propose(command, timeout)
        except Error as error:
            raise self._explained(error) from self._cause()

    def query(
        self, request: BytesLike, timeout: Optional[float] = PATIENCE, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> bytes:
        """Queries the leader. By default, the answer reflects every command acknowledged before the call."""
        try:
            return self._shared().query(request, timeout, consistency)
        except Error as error:
            raise self._explained(error) from self._cause()

    def propose_future(self, command: BytesLike, timeout: Optional[float] = PATIENCE) -> CallFuture:
        """Like ``propose``, but returns a future."""
        return self._shared().propose_future(command, timeout)

    def query_future(self, request: BytesLike, timeout: Optional[float] = PATIENCE) -> CallFuture:
        """Like ``query``, but returns a future."""
        return self._shared().query_future(request, timeout)

    def client(self, *, sessionless: bool = False, read_from: ReadFrom = ReadFrom.LEADER) -> Client:
        """Opens a new client, which closes when the cluster does. ``split`` and ``cut`` do not affect clients."""
        _lifecycle.refuse_forked()
        options = _abi.ClientOptions(flags=flags(sessionless, read_from))
        number = _abi.handle_from(_abi.library().cluster_client, self._core.handle.number, _abi.byref(options))
        client = Client._of(number)
        self._core.clients.append(client)
        return client

    def _shared(self) -> Client:
        _lifecycle.refuse_forked()
        with self._client_lock:
            if self._client is None:
                self._client = self.client()
            return self._client

    def split(self, *servers: ServerOrId) -> None:
        """Partitions the network between the given servers and all others, in both directions. Servers on the same side
        can still reach each other."""
        ids = _abi_testing.numbers([_id(server) for server in servers])
        _abi.check(_abi.library().cluster_split(self._core.handle.number, ids, len(servers)))

    def cut(self, sender: ServerOrId, receiver: ServerOrId) -> None:
        """Drops all messages from ``sender`` to ``receiver``. The opposite direction is not affected."""
        _abi.check(_abi.library().cluster_cut(self._core.handle.number, _id(sender), _id(receiver)))

    def heal(self) -> None:
        """Restores the network, undoing every ``split`` and ``cut``."""
        _abi.check(_abi.library().cluster_heal(self._core.handle.number))

    def failures(self) -> list[BaseException]:
        """Returns the exceptions that state machines have raised so far, except in queries."""
        self._core.heard = True
        return list(self._core.failures)

    def _cause(self) -> Optional[BaseException]:
        return self._core.failures[0] if self._core.failures else None

    def _explained(self, error: Error) -> Error:
        self._core.heard = self._core.heard or bool(self._core.failures)
        return error

    def close(self) -> None:
        """Closes all servers and clients. If one hangs, ``close`` raises an error that names it; you may retry."""
        self._core.close()

    def __enter__(self) -> Cluster[Machine]:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, kind: Any, *_: object) -> None:
        self.close()
        if kind is None and not self._core.heard and self._core.failures:
            raise self._core.failures[0]

    def __del__(self) -> None:
        core = getattr(self, "_core", None)
        if core is not None and not core.handle.closed and not _lifecycle.forked():
            warnings.warn("unclosed oarlock.testing.Cluster", ResourceWarning, source=self, stacklevel=2)
            core.close_unreferenced()

    def __reduce__(self) -> Any:
        raise _lifecycle.not_to_be_pickled(self)


def _id(server: ServerOrId) -> int:
    return server.server_id if isinstance(server, Server) else _abi.whole(server, "a server's id")
