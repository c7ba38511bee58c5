"""An in-memory cluster for tests."""

from __future__ import annotations

import logging
import threading
import warnings
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Generic, Optional, Union, cast

from .. import _aio_client, _lifecycle
from .._blocking import BytesLike, forbid_on_machine_thread, run_interruptibly, wait_in_intervals
from .._calls import CallFuture
from .._client import Client, client_flags
from .._config import Config
from .._consistency import Consistency
from .._errors import Error, UsageError
from .._ffi import _abi, _header, _inputs
from .._kinds import Machines
from .._locks import Mutex
from .._machine import Machine, StateMachine, declaration, make_machine, pull_flags, worker_flags
from .._members import Member
from .._operate import Difference
from .._replica import Replica
from .._report import CheckFailed
from .._server import Server, record_stop_error
from .._status import ReadFrom
from .._worker import MAIN_WORK, SNAPSHOT_WORK, Worker

log = logging.getLogger("oarlock")
ServerOrId = Union[Server, int]

DEFAULT_TIMEOUT = 10.0  # The timeout is in seconds. The operations normally take milliseconds.
COMPARE_TIMEOUT = 2.0  # A cluster that cannot compare its replicas within this time closes without that.


class _ReportingWorker(Worker):
    """A Worker that reports state machine exceptions to the cluster. Query exceptions go to the caller instead."""

    def __init__(self, record_failure: Callable[[BaseException, int], None], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._record_failure = record_failure
        self._begun: set[int] = set()  # The groups that may have a state. The hash of an empty state is allowed to fail.
        self._handlers = {kind: handler if kind == _header.WORK_QUERY else self._with_reporting(handler) for kind, handler in self._handlers.items()}

    def _with_reporting(self, handler: Callable[[_header.Work], bytes]) -> Callable[[_header.Work], bytes]:
        def run(work: _header.Work) -> bytes:
            if work.kind in (_header.WORK_APPLY, _header.WORK_SNAPSHOT_PREPARE, _header.WORK_RESTORE):
                self._begun.add(work.group)
            try:
                return handler(work)
            except Error:
                raise  # The library aborted a snapshot because its server is stopping.
            except BaseException as error:
                if work.kind != _header.WORK_STATE_HASH or work.group in self._begun:
                    self._record_failure(error, work.kind)
                raise

        return run


class _ServerRun:
    """One run of a server: from its start to its stop."""

    def __init__(self, cluster: _ClusterCore, number: int, server_id: int, machine: StateMachine) -> None:
        self.handle = _lifecycle.Handle(number, "server")
        self.stop_error: Optional[Error] = None
        self.machine = machine
        self._cluster, self._server_id = cluster, server_id
        captures: dict[int, Any] = {}
        name = f"oarlock test server {server_id}"
        self._threads = [
            _ReportingWorker(cluster.record_failure, number, Machines(machine), captures, kinds, name + suffix)
            for kinds, suffix in ((MAIN_WORK, ""), (SNAPSHOT_WORK, " snapshots"))
        ]

    def start_workers(self) -> None:
        """Starts the threads that run the state machine."""
        for thread in self._threads:
            thread.start()

    def start(self) -> None:
        raise UsageError("cannot start a test cluster's server directly: call Cluster.start, then get the new Server from Cluster.server")

    def close(self) -> None:
        self._cluster.stop(self._server_id, self)

    def close_in_background(self) -> None:
        """Does nothing, because the cluster closes its servers."""

    def join_workers(self, join_timeout: Optional[float]) -> None:
        """Joins the threads of a closed server. One may be stuck, so each join waits at most ``join_timeout``
        seconds."""
        self.handle.closed = True
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(join_timeout)


def _name_fields(application: str, former_names: Sequence[str]) -> dict[str, Any]:
    """Returns the fields of oar_cluster_options that name the application."""
    if isinstance(former_names, str):
        raise TypeError("former_names must be a list of names, not a str")
    former = [_abi.checked_text(name, "a former name") for name in former_names]
    name = _abi.checked_text(application, "application")
    return {"application": name, "former_names": _inputs.string_array(former), "former_name_count": len(former)}


def _cluster_options(machine: StateMachine, **others: Any) -> _header.ClusterOptions:
    return _header.ClusterOptions(
        flags=_header.CLUSTER_PULL, pull_flags=worker_flags(machine), pull_declaration=declaration(machine).pointer(), **others
    )


class _ClusterCore:
    """State shared with server threads, kept separate so that the Cluster can be garbage-collected while they run."""

    def __init__(self, factory: Callable[[], StateMachine], servers: int, config: Optional[Config], names: dict[str, Any]) -> None:
        self._factory, self._names = factory, names
        self._unused_machine: Optional[StateMachine] = self._new_machine()
        self._features = pull_flags(self._unused_machine), declaration(self._unused_machine)
        options = _cluster_options(self._unused_machine, servers=servers, config=None if config is None else config.handle, **names)
        self.handle = _lifecycle.Handle(_abi.call_for_handle(_abi.library().cluster_new, _abi.byref(options)), "cluster")
        self.runs: dict[int, _ServerRun] = {}
        self.failures: list[BaseException] = []
        self.failure_reported = False  # The test has seen a failure, so __exit__ need not raise it.
        self.comparing = False  # The cluster is comparing its replicas, or has done so, before it closes.
        self.clients: list[Client] = []
        self._lock = Mutex()  # The lock serializes starting and stopping servers.
        _lifecycle.register(self)

    def _new_machine(self) -> StateMachine:
        machine = make_machine(self._factory)
        pull_flags(machine)  # This raises TypeError if a required method is missing.
        return machine

    def set_machine(self, factory: Callable[[], StateMachine], names: Optional[dict[str, Any]]) -> None:
        forbid_on_machine_thread("replacing the state machine")
        _lifecycle.forbid_after_fork()
        with self._lock:
            machine, names = make_machine(factory), names or self._names
            _abi.check(_abi.library().cluster_set_machine(self.handle.number, _abi.byref(_cluster_options(machine, **names))))
            self._names = names
            self._factory, self._unused_machine, self._features = factory, machine, (pull_flags(machine), declaration(machine))

    def record_failure(self, error: BaseException, kind: int) -> None:
        if not (self.comparing and kind == _header.WORK_STATE_HASH):  # The library logs it, and the test has not asked for it.
            self.failures.append(error)

    def start(self, server_id: int) -> None:
        forbid_on_machine_thread("starting a server")
        _lifecycle.forbid_after_fork()
        with self._lock:
            unused, self._unused_machine = self._unused_machine, None
            machine = unused or self._new_machine()
            if (pull_flags(machine), declaration(machine)) != self._features:
                raise TypeError(
                    f"this {type(machine).__name__} and an earlier state machine from the same factory have different optional methods, "
                    "versions or schemas: call Cluster.set_machine to upgrade"
                )
            self._reject_reused_machine(machine, server_id)
            lib = _abi.library()
            try:
                _abi.check(lib.cluster_start(self.handle.number, server_id))
            except BaseException:
                self._unused_machine = machine  # The failed start did not use the state machine, so the next start can.
                raise
            number = _abi.call_for_handle(lib.cluster_server, self.handle.number, server_id)
            self.runs[server_id] = run = _ServerRun(self, number, server_id, machine)
            try:
                run.start_workers()
            # A thread could not be started. The server must not keep running without its workers.
            except BaseException:
                self.stop(server_id)
                raise

    def _reject_reused_machine(self, machine: StateMachine, server_id: int) -> None:
        """Rejects a reused state machine: servers that shared an instance would always agree, which would hide bugs."""
        for other, run in self.runs.items():
            if run.machine is machine:
                owner = "its previous state machine" if other == server_id else f"the state machine of server {other}"
                raise UsageError(f"the factory gave {owner} to server {server_id}: make a new one each time")

    def stop(self, server_id: int, only: Optional[_ServerRun] = None, crash: bool = False, join_timeout: Optional[float] = None) -> None:
        """Stops a server. If a run is passed as ``only``, stops the server only if that run is still current."""
        forbid_on_machine_thread("stopping a server")
        _lifecycle.forbid_after_fork()
        with self._lock:
            run = self.runs.get(server_id)
            if self.handle.closed or (only is not None and run is not only):
                return
            lib, number = _abi.library(), self.handle.number
            if run is not None and not run.handle.closed:
                record_stop_error(run, run.handle.number)
            run_interruptibly(lambda: _abi.check((lib.cluster_crash if crash else lib.cluster_stop)(number, server_id)))
            if run is not None:
                run.join_workers(join_timeout)

    def close(self, join_timeout: Optional[float] = None) -> None:
        _lifecycle.forbid_after_fork()
        forbid_on_machine_thread("closing a cluster")
        with self._lock:
            if self.handle.closed:
                return
            while self.clients:
                self.clients[-1].close()
                self.clients.pop()
            for server_id in list(self.runs):
                self.stop(server_id, join_timeout=join_timeout)
            number = self.handle.number
            run_interruptibly(lambda: _abi.check(_abi.library().cluster_free(number)))
            self.handle.closed = True
            _lifecycle.unregister(self)

    def close_at_exit(self) -> None:
        try:
            self.close()
        except Error as error:
            log.error("cannot close test cluster, abandoning its pending work: %s", error)
            for run in self.runs.values():
                if not run.handle.closed:
                    _abi.library().work_abandon(run.handle.number)
            self.close(join_timeout=0.1)

    def close_in_background(self) -> None:
        try:
            threading.Thread(target=self.close, name="oarlock test cluster close", daemon=True).start()
        except RuntimeError:
            pass  # The interpreter is exiting, and the exit handler will close this object.


class Cluster(Generic[Machine]):
    """A cluster that runs in this process, with in-memory disks and an in-memory network::

        with oarlock.testing.Cluster(Counter) as cluster:
            assert cluster.propose(b"1") == b"1"
            cluster.crash(cluster.leader())
            assert cluster.propose(b"1") == b"2"

    These are real servers that use threads and real time, but no ports or files. ``machine`` is called to create a
    state machine each time a server starts. ``config`` sets timing, snapshots, limits and sizes; the default has short
    timeouts. Entering the ``with`` block or calling ``start`` starts all servers. ``application`` is as in ``Server``.

    If a state machine raises an exception, its replica stops, as in production. ``failures()`` returns these
    exceptions. If the test neither calls ``failures()`` nor receives the failure from another method, leaving the
    ``with`` block raises the first exception. Closing the cluster raises CheckFailed if its replicas differ.
    """

    def __init__(
        self, machine: Callable[[], Machine], servers: int = 3, *, config: Optional[Config] = None, application: str = ""
    ) -> None:
        self._servers = _abi.checked_int(servers, "servers", 1, 9)
        self._core = _ClusterCore(machine, servers, config, _name_fields(application, ()))
        self._client: Optional[Client] = None
        self._client_lock = Mutex()

    @property
    def servers(self) -> list[int]:
        """The ids of all servers, including stopped ones."""
        return list(range(1, self._servers + 1))

    def start(self, server: Optional[ServerOrId] = None) -> None:
        """Starts a server from the data on its disk. Without an argument, starts all stopped servers."""
        forbid_on_machine_thread("starting servers")
        if server is not None:
            self._core.start(_server_id(server))
            return
        for server_id in self.servers:
            run = self._core.runs.get(server_id)
            if run is None or run.handle.closed:
                self._core.start(server_id)

    def set_machine(
        self, machine: Callable[[], StateMachine], *, application: Optional[str] = None, former_names: Sequence[str] = ()
    ) -> None:
        """Replaces the state machine for every server that starts after this call; running servers keep theirs. To test
        a rolling upgrade, call it and then restart the servers one at a time. Without ``application``, the application
        keeps its names."""
        if application is None and former_names:
            raise UsageError("former_names is set without application: pass the new name too")
        self._core.set_machine(machine, None if application is None else _name_fields(application, former_names))

    def stop(self, server: Optional[ServerOrId] = None) -> None:
        """Stops a server cleanly. Without an argument, stops all servers."""
        for server_id in self.servers if server is None else [_server_id(server)]:
            self._core.stop(server_id)

    def crash(self, server: Optional[ServerOrId] = None) -> None:
        """Simulates a power failure on the given server, or on all servers if none is given. Unsynced data is lost."""
        for server_id in self.servers if server is None else [_server_id(server)]:
            self._core.stop(server_id, crash=True)

    def add(self, *, start: bool = True) -> Member:
        """Creates and starts a new server. It becomes a member only when a client adds it::

            cluster.client().add_voter(cluster.add(), timeout=10)
        """
        change = _header.Change()
        _abi.check(_abi.library().cluster_add(self._core.handle.number, _abi.byref(change)))
        self._servers = max(self._servers, change.id)
        return self._new_member(change, start)

    def replace(self, server: ServerOrId, *, start: bool = True) -> Member:
        """Gives a stopped server an empty disk and starts it. To make the server a member again, pass the returned
        Member to ``client.replace``."""
        change = _header.Change()
        _abi.check(_abi.library().cluster_replace(self._core.handle.number, _server_id(server), _abi.byref(change)))
        return self._new_member(change, start)

    def _new_member(self, change: _header.Change, start: bool) -> Member:
        if start:
            self._core.start(change.id)
        return Member(change.id, change.address.decode(), bytes(change.store))

    def server(self, server_id: int) -> Server:
        """Returns the most recently started instance of a server. Closing it is the same as ``stop``."""
        return Server._from_core(self._latest_run(server_id), server_id, self)

    def machine(self, server: ServerOrId) -> Machine:
        """Returns the state machine that was created when the server last started. The server may still be using it, so
        inspect it only while the server is stopped, or after ``settle`` with no proposals in progress."""
        return cast(Machine, self._latest_run(_server_id(server)).machine)

    def _latest_run(self, server_id: int) -> _ServerRun:
        if not 1 <= server_id <= self._servers:
            raise UsageError(f"the cluster has no server {server_id}: valid ids are 1 to {self._servers}")
        run = self._core.runs.get(server_id)
        if run is None:
            raise UsageError(f"server {server_id} was not started")
        return run

    def leader(self, timeout: Optional[float] = DEFAULT_TIMEOUT) -> Server:
        """Waits until a majority agrees on a leader, and returns that Server. The leader may change at any time."""
        forbid_on_machine_thread("waiting for a leader")
        number, function = _abi.new_uint64(), _abi.library().cluster_leader
        self._wait(lambda interval: int(function(self._core.handle.number, interval, _abi.byref(number))), timeout)
        return self.server(number.value)

    def settle(self, timeout: Optional[float] = DEFAULT_TIMEOUT) -> None:
        """Waits until all running members have executed every command that was acknowledged before the call."""
        forbid_on_machine_thread("waiting for a cluster")
        function = _abi.library().cluster_settle
        self._wait(lambda interval: int(function(self._core.handle.number, interval)), timeout)

    def _wait(self, wait: Callable[[int], int], timeout: Optional[float]) -> None:
        _lifecycle.forbid_after_fork()
        try:
            _abi.check(wait_in_intervals(wait, timeout))
        except Error as error:
            raise self._mark_failure_reported(self._core.handle.translate_error(error)) from self._first_failure()

    def propose(self, command: BytesLike, timeout: Optional[float] = DEFAULT_TIMEOUT) -> bytes:
        """Executes a command at most once, and returns its result."""
        try:
            return self._shared_client().propose(command, timeout)
        except Error as error:
            raise self._mark_failure_reported(error) from self._first_failure()

    def query(
        self, request: BytesLike, timeout: Optional[float] = DEFAULT_TIMEOUT, consistency: Consistency = Consistency.LINEARIZABLE
    ) -> bytes:
        """Queries the leader. By default, the answer reflects every command acknowledged before the call."""
        try:
            return self._shared_client().query(request, timeout, consistency)
        except Error as error:
            raise self._mark_failure_reported(error) from self._first_failure()

    def propose_future(self, command: BytesLike, timeout: Optional[float] = DEFAULT_TIMEOUT) -> CallFuture:
        """Like ``propose``, but returns a future."""
        return self._shared_client().propose_future(command, timeout)

    def query_future(self, request: BytesLike, timeout: Optional[float] = DEFAULT_TIMEOUT) -> CallFuture:
        """Like ``query``, but returns a future."""
        return self._shared_client().query_future(request, timeout)

    def client(self, *, sessionless: bool = False, read_from: ReadFrom = ReadFrom.LEADER) -> Client:
        """Opens a new client, which closes when the cluster does. ``split`` and ``cut`` do not affect clients."""
        _lifecycle.forbid_after_fork()
        options = _header.ClientOptions(flags=client_flags(sessionless, read_from))
        number = _abi.call_for_handle(_abi.library().cluster_client, self._core.handle.number, _abi.byref(options))
        client = Client._from_handle(number)
        self._core.clients.append(client)
        return client

    def aio_client(self, *, sessionless: bool = False, read_from: ReadFrom = ReadFrom.LEADER) -> _aio_client.Client:
        """Like ``client``, but returns an ``oarlock.aio.Client``. It belongs to the event loop that first uses it."""
        return _aio_client.Client._from_client(self.client(sessionless=sessionless, read_from=read_from))

    def _shared_client(self) -> Client:
        _lifecycle.forbid_after_fork()
        with self._client_lock:
            if self._client is None:
                self._client = self.client()
            return self._client

    def split(self, *servers: ServerOrId) -> None:
        """Partitions the network between the given servers and all others, in both directions. Servers on the same side
        can still reach each other."""
        ids = _inputs.uint64_array([_server_id(server) for server in servers])
        _abi.check(_abi.library().cluster_split(self._core.handle.number, ids, len(servers)))

    def cut(self, sender: ServerOrId, receiver: ServerOrId) -> None:
        """Drops all messages from ``sender`` to ``receiver``. The opposite direction is not affected."""
        _abi.check(_abi.library().cluster_cut(self._core.handle.number, _server_id(sender), _server_id(receiver)))

    def heal(self) -> None:
        """Restores the network, undoing every ``split`` and ``cut``."""
        _abi.check(_abi.library().cluster_heal(self._core.handle.number))

    def failures(self) -> list[BaseException]:
        """Returns the exceptions that state machines have raised so far, except in queries."""
        self._core.failure_reported = True
        return list(self._core.failures)

    def _first_failure(self) -> Optional[BaseException]:
        return self._core.failures[0] if self._core.failures else None

    def _mark_failure_reported(self, error: Error) -> Error:
        self._core.failure_reported = self._core.failure_reported or bool(self._core.failures)
        return error

    def close(self) -> None:
        """Closes all servers and clients. If one hangs, ``close`` raises an error that names it; you may retry.
        Raises CheckFailed if the replicas differ."""
        self._close(compares=True)

    def _close(self, compares: bool) -> None:
        running = {server: run.machine for server, run in list(self._core.runs.items()) if not run.handle.closed}
        try:
            differences = self._differences() if compares and len(running) > max(1, self._servers // 2) else ()
        finally:
            self._core.close()
        if differences:
            raise CheckFailed("; ".join(_describe(difference, running) for difference in differences))

    def _differences(self) -> Sequence[Difference]:
        if self._core.comparing or self._core.failures:
            return ()
        self._core.comparing = True
        try:
            return self.client().verify(COMPARE_TIMEOUT).differences
        except Error as error:
            log.info("cannot compare the replicas of the test cluster: %s", error)
            return ()

    def __enter__(self) -> Cluster[Machine]:
        try:
            self.start()
        except BaseException:
            self._close(compares=False)
            raise
        return self

    def __exit__(self, kind: Any, *_: object) -> None:
        self._close(compares=kind is None)
        if kind is None and not self._core.failure_reported and self._core.failures:
            raise self._core.failures[0]

    def __del__(self) -> None:
        core = getattr(self, "_core", None)
        if core is not None and not core.handle.closed and not _lifecycle.is_forked_child():
            warnings.warn("unclosed oarlock.testing.Cluster", ResourceWarning, source=self, stacklevel=2)
            core.close_in_background()

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self)


def _describe(difference: Difference, machines: dict[int, StateMachine]) -> str:
    """Names the fields that differ, if it can. It reads the states, so their servers must have stopped."""
    servers = sorted({*difference.servers, *difference.others})
    replicas = [machine for machine in map(machines.get, servers) if isinstance(machine, Replica) and difference.kind == "state"]
    hashes = {pair for replica in replicas for pair in replica._field_hashes().items()}
    fields = sorted(name for name, count in Counter(name for name, _ in hashes).items() if count > 1)
    what = ", ".join(fields) or {"restore": "their states after a restore"}.get(difference.kind, f"their {difference.kind}")
    return (
        f"servers {', '.join(map(str, servers))} of the test cluster differ in {what}, first in entries {difference.first} to "
        f"{difference.last}: look for a clock, random numbers or an incomplete snapshot; oarlock.testing.simulate and "
        "simulate_calls can find the command"
    )


def _server_id(server: ServerOrId) -> int:
    return server.server_id if isinstance(server, Server) else _abi.checked_int(server, "a server's id")
