"""A server in this process."""

from __future__ import annotations

import contextlib
import json
import logging
import socket
import threading
import warnings
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, Optional, Protocol, TypeVar, Union

from . import _lifecycle, _shared_port
from ._admin import AdminCaller
from ._blocking import (
    BytesLike,
    as_bytes,
    forbid_on_machine_thread,
    on_machine_thread,
    run_interruptibly,
    start_thread,
    to_nanoseconds,
    wait_in_intervals,
)
from ._calls import CallFuture, call_functions, query_options
from ._client import Client, client_flags
from ._config import Config, NodeOptions, Path, as_config, open_server, server_starter
from ._consistency import Consistency
from ._errors import Closed, Error, TimeoutError, WouldDeadlock, translate_advice
from ._events import Events, LogThread
from ._feed import Feed, FeedReader
from ._ffi import _abi, _header, _inputs
from ._fingerprint import build_hash, program_fingerprint
from ._kinds import Kinds, Machines, checked_kinds
from ._locks import Mutex
from ._machine import StateMachine, declaration, worker_flags
from ._members import Member, Profile, call_for_profile
from ._session import Session
from ._status import ReadFrom, Role, Status
from ._stops import StopPrinter
from ._worker import MAIN_WORK, SNAPSHOT_WORK, Worker

log = logging.getLogger("oarlock")
T = TypeVar("T")


class GroupInfo(NamedTuple):
    """The state of a group on one server."""

    role: Role
    term: int
    leader: int
    """The id of the leader, or 0 if it is not known."""
    commit_index: int
    applied_index: int
    last_index: int
    snapshot_index: int
    """The index of the last entry covered by the newest snapshot."""
    sessions: int
    """The number of open sessions."""
    commands: int
    """The number of commands executed since the server started."""
    voters: int
    learners: int
    fenced: bool
    """Whether the replica has stopped after a failure."""
    refused: bool
    """Whether the other servers reject this server. ``Server.status`` gives the reason."""
    membership_index: int
    """The log index of the current membership. The membership is committed if this is at most ``commit_index``."""
    changing: bool
    """Whether a membership change is in progress."""
    removed: bool
    """Whether this server has been removed from the group."""
    transferring: bool
    """Whether this server is the leader and is transferring leadership."""
    successor: int
    """The target of the leadership transfer, or 0 if none has been chosen yet."""
    lease: bool
    """Whether this server holds the leader's lease, and so can answer LEASE queries without contacting others."""
    storage_hung: bool
    """Whether the disk is hung: no pending log write has completed within an election timeout."""
    priority: int
    """The priority of this server. Leadership moves to a server with a higher priority."""
    apply_hung: bool = False
    """Whether the state machine is hung: it has finished no pending entry within an election timeout."""
    version: int = 1
    """The active version of the application."""
    finalized: bool = False
    """Whether the group uses versions and schemas."""
    held: bool = False
    """Whether an operator holds the activation of new versions and schemas."""
    differs: bool = False
    """Whether some replicas of the group differ. ``Server.problems`` names them."""
    quarantined: bool = False
    """Whether this replica differs from the majority, and therefore serves no reads."""


LOG_JOIN_SECONDS = 2.0  # A closing server waits this long for the log handlers to finish.


class _ServerCore:
    """State shared with server threads, kept separate so that the Server can be garbage-collected while they run."""

    def __init__(
        self,
        config: Union[Config, NodeOptions, Path],
        server_id: int,
        machine: StateMachine,
        log_levels: Optional[str],
        application: tuple[bytes, bytes],
        former_names: list[bytes],
        shared_port: bool,
        dial: Optional[_shared_port.Dial],
        kinds: Optional[Kinds],
        witness: bool,
    ) -> None:
        machines = Machines(machine, checked_kinds(kinds))
        flags, version = worker_flags(machine), program_fingerprint()
        if version is None:
            flags &= ~_header.PULL_RESULTS_REPEAT
        options = _header.ServerOptions(flags=_header.SERVER_PULL, pull_flags=flags, program=version or 0, pull_declaration=declaration(machine).pointer())
        options.application, options.application_version = application
        options.former_names, options.former_name_count = _inputs.string_array(former_names), len(former_names)
        options.build = build_hash()
        if shared_port:
            options.flags |= _header.SERVER_SHARED_PORT
        if witness:
            options.flags |= _header.SERVER_WITNESS
        if dial is not None:
            self._dialer = _shared_port.new_dialer(dial)
            options.dialer = _abi.addressof(self._dialer)
        if machine.result_bytes_max is not None:
            options.result_bytes_max = max(1, machine.result_bytes_max)
        self.starter = server_starter(config)
        number = open_server(config, server_id, options)
        self.handle = _lifecycle.Handle(number, "server")
        self.name = f"oarlock server {server_id}"
        # The failure that stopped the server is kept, so that wait_stopped can raise it after close.
        self.stop_error: Optional[Error] = None
        self._lock = Mutex()
        captures: dict[int, Any] = {}
        self._threads: list[threading.Thread] = [
            Worker(number, machines, captures, work, f"{self.name}{suffix}")
            for work, suffix in ((MAIN_WORK, ""), (SNAPSHOT_WORK, " snapshots"))
        ]
        self._stops = StopPrinter(number, self.name)
        self._log_thread: Optional[LogThread] = None
        try:
            machines.register_kinds(number)
            if log_levels is not None:
                self._log_thread = LogThread(number, log_levels, f"{self.name} log", self._stops)
                self._threads.append(self._log_thread)
        except BaseException:
            _abi.library().server_free(number)
            raise
        _lifecycle.register(self)

    def start(self) -> None:
        _abi.check(self.starter(self.start_threads()))
        run_interruptibly(self.watch_for_stop)

    def watch_for_stop(self) -> None:
        """Starts the thread that prints why the server has stopped. The library can wait only for a started server."""
        with self._lock:
            if self._log_thread is not None and not self.handle.closed:
                thread = threading.Thread(target=self._stops.watch_server, name=f"{self.name} stop", daemon=True)
                self._threads.append(thread)
                thread.start()

    def start_threads(self) -> int:
        """Starts the threads that run the state machine and forward log messages. Returns the server's C handle."""
        forbid_on_machine_thread("starting a server")
        _lifecycle.forbid_after_fork()
        return run_interruptibly(self._start_threads)  # An interrupt inside Thread.start can block the new thread.

    def _start_threads(self) -> int:
        with self._lock:
            number = self.handle.number
            for thread in self._threads:
                if thread.ident is None:  # An earlier call may have started some threads.
                    thread.start()
        return number

    def close(self, join_timeout: Optional[float] = None) -> None:
        """Transfers leadership, closes the server and frees it. May be called again if it fails.

        A thread may be stuck in work that the server abandoned. ``join_timeout`` is how many seconds to wait for it.
        """
        _lifecycle.forbid_after_fork()
        if on_machine_thread():
            raise WouldDeadlock("closing a server from inside a state machine would deadlock")
        # The closing thread holds the lock while it joins the log thread. A log handler that also calls close must not
        # wait for that lock.
        if threading.current_thread() is not self._log_thread:
            with self._lock:
                self._close(join_timeout)
        elif self._lock.acquire(blocking=False):
            try:
                self._close(join_timeout)
            finally:
                self._lock.release()

    def _close(self, join_timeout: Optional[float]) -> None:
        if self.handle.closed:
            return
        lib, number = _abi.library(), self.handle.number
        record_stop_error(self, number)
        run_interruptibly(lambda: _abi.check(lib.server_close(number)))
        for thread in self._threads:
            if thread.ident is None or thread is threading.current_thread():
                continue
            # A hung log handler must not block close. Its thread ends when the handler returns, or with the process.
            thread.join(LOG_JOIN_SECONDS if thread is self._log_thread and join_timeout is None else join_timeout)
        if self._log_thread is not None and self._log_thread.ident is None:
            self._log_thread.free_subscription()
        if self.handle.closed:
            return  # A signal handler has closed the server meanwhile.
        self.handle.closed = True
        status = lib.server_free(number)
        if status != Status.OK:
            self.handle.closed = False
            _abi.check(status)
        _lifecycle.unregister(self)

    def close_at_exit(self) -> None:
        try:
            self.close()
        except Error as error:
            log.error("cannot close %s, abandoning its pending work: %s", self.name, error)
            _abi.library().work_abandon(self.handle.number)
            self.close(join_timeout=0.1)

    def close_in_background(self) -> None:
        """Closes the server on a new thread, because the garbage collector may call this from anywhere, including
        inside a state machine or while a logging lock is held."""
        try:
            threading.Thread(target=self._close_and_log, name=f"{self.name} close", daemon=True).start()
        except RuntimeError:
            pass  # The interpreter is exiting, and the exit handler will close this object.

    def _close_and_log(self) -> None:
        try:
            self.close()
        except Error as error:
            log.error("cannot close %s after it was garbage-collected: %s", self.name, error)


class ServerLifecycle(Protocol):
    """The interface for starting and closing a server."""

    handle: _lifecycle.Handle
    stop_error: Optional[Error]

    def start(self) -> None: ...
    def close(self) -> None: ...
    def close_in_background(self) -> None: ...


def record_stop_error(core: ServerLifecycle, number: int) -> None:
    """Records the error if the server stopped because of a failure."""
    status = _abi.library().server_wait_stopped(number, 0)
    if status not in (Status.OK, Status.ERR_TIMEOUT, Status.ERR_CLOSED, Status.ERR_ORDER):
        core.stop_error = _abi.last_failure(status, _abi.library())


def _wait(handle: _lifecycle.Handle, wait: Callable[[int, int], int], timeout: Optional[float]) -> None:
    """Calls a C function that takes a server and a timeout, in short intervals. Raises its error."""
    forbid_on_machine_thread("waiting for a server")
    try:
        _abi.check(wait_in_intervals(lambda interval: wait(handle.number, interval), timeout))
    except Error as error:
        raise handle.translate_error(error)


def _wait_stopped(core: ServerLifecycle, timeout: Optional[float]) -> None:
    try:
        _wait(core.handle, _abi.library().server_wait_stopped, timeout)
    except Closed:
        if core.stop_error is not None:
            raise core.stop_error from None


class Leadership:
    """One period in which a server is leader. See ``Server.while_leader``."""

    def __init__(self, handle: _lifecycle.Handle, term: int) -> None:
        self._handle = handle
        self.term = term
        """The Raft term. Use it as a fencing token: every later leader has a higher one."""

    @property
    def ended(self) -> bool:
        """Whether the server has lost this leadership or has stopped."""
        return self.wait_ended(0)

    def wait_ended(self, timeout: Optional[float] = None) -> bool:
        """Waits until the leadership has ended, and returns True. Returns False if the timeout expires first."""
        function = _abi.library().server_wait_deposed
        try:
            _wait(self._handle, lambda server, interval: int(function(server, self.term, interval)), timeout)
        except TimeoutError:
            return False
        except Closed:
            pass  # A closed server does not lead.
        return True


class Server(AdminCaller):
    """One server in a cluster. Start it by calling ``start`` or entering a ``with`` block::

        with oarlock.Server("cluster.toml", 1, Counter()) as server:
            server.wait_ready(timeout=10)
            server.propose(b"1", timeout=2)

    A Server accepts commands only while it is leader. To propose on any member, use a ``Node``.

    The server logs to the "oarlock" logger. ``log`` sets the log levels, such as "raft=debug,tcp=off,info"; None
    disables logging. Otherwise, if the program has set up no logging, an error that stops the server or one of its
    shards goes to standard error, and so does the need for a bootstrap. Methods may be called from any thread.

    ``application`` and ``application_version`` are recorded in backups. A server restored from such a backup refuses to
    start if its application name differs from the backup's. If the server must replay log entries from the backup, the
    version must match too. To rename the application one server at a time, list its old name in ``former_names``.

    With ``shared_port``, the server does not listen. The application listens on the server's address, and passes each
    connection to ``claim``. ``dial`` replaces the way in which the server connects to other servers: it takes an
    address, returns a connected socket, and may run on several threads at once. Give it a timeout.

    ``kinds`` lets the server run shards. It maps each name to a ``Kind``, or to a function that takes a ``ShardInfo`` and
    returns a new state machine. ``machine`` is that of group 1. All state machines share one thread, and all snapshots
    another, so a slow call delays the other shards of this server. See docs/build/shards.md.

    With ``witness``, the server votes and stores the log, but executes nothing: ``machine`` stays empty, and ``query``
    and ``barrier`` raise Behind. A start without it makes the server a full member. See docs/operate/members.md#two-sites.
    """

    witness = False
    """Whether the server is a witness."""

    def __init__(
        self,
        config: Union[Config, NodeOptions, Path],
        server_id: int,
        machine: StateMachine,
        *,
        log: Optional[str] = "info",
        application: str = "",
        application_version: str = "",
        former_names: Sequence[str] = (),
        shared_port: bool = False,
        dial: Optional[Callable[[str], socket.socket]] = None,
        kinds: Optional[Kinds] = None,
        witness: bool = False,
    ) -> None:
        if isinstance(former_names, str):
            raise TypeError("former_names must be a list of names, not a str")
        former = [_abi.checked_text(name, "a former name") for name in former_names]
        application = application or getattr(machine, "_replicated_name", "")
        names = _abi.checked_text(application, "application"), _abi.checked_text(application_version, "application_version")
        if server_id == 0 and not isinstance(config, NodeOptions):
            config = as_config(config)
            if config["pod.volume"]:
                server_id = config.members[0]  # A pod lists its own server first.
        core = _ServerCore(config, _abi.checked_int(server_id, "server_id"), machine, log, names, former, shared_port, dial, kinds, witness)
        self.witness = witness
        self._attach(core, server_id)

    def _attach(self, core: ServerLifecycle, server_id: int) -> None:
        self._functions = call_functions("")
        self._core = core
        self._handle = core.handle
        self.server_id = server_id
        # The test cluster that owns this server, if any. Garbage collection does not close an owned server.
        self._owner: Any = None
        # A node that closes ends its calls before it stops the server. Those calls then fail while the server is leader.
        self._node_is_closing = False

    @classmethod
    def _from_core(cls, core: ServerLifecycle, server_id: int, owner: Any) -> Server:
        """Wraps a server that is started and closed by a test cluster."""
        server = cls.__new__(cls)
        server._attach(core, server_id)
        server._owner = owner
        return server

    def start(self) -> Server:
        """Opens the data directory and the ports, and starts the server. Does not wait for the state machine to be
        restored, or for the other ``NodeOptions.members``. If this call fails, you may retry it."""
        self._core.start()
        return self

    def wait_ready(self, timeout: Optional[float] = None) -> None:
        """Waits until the server has learned which server is leader and has executed all entries committed up to that
        point."""
        _wait(self._handle, _abi.library().server_wait_ready, timeout)

    def wait_stopped(self, timeout: Optional[float] = None) -> None:
        """Waits until the server has stopped. Returns normally if it was closed, or raises the error that stopped it.
        A repair of the store does not count as a stop."""
        _wait_stopped(self._core, timeout)

    def stopped_future(self) -> Future[None]:
        """Returns a future for the outcome of ``wait_stopped``. Add a callback to it to learn that the server has
        stopped. The callback runs on a thread of its own, and may close the server."""
        _lifecycle.forbid_after_fork()
        core = self._core  # The thread must not refer to the Server, which could then never be garbage-collected.
        return start_thread(lambda: _wait_stopped(core, None))

    def problems(self) -> list[str]:
        """Returns this server's problems that need an operator, with advice. The list is empty for a healthy server."""
        text = self._translate_errors(lambda: _abi.call_for_text(_abi.library().server_problems, self._handle.number))
        return translate_advice(text).split("\n")[:-1]

    def wait_leading(self, timeout: Optional[float] = None) -> Leadership:
        """Waits until this server is leader and has executed all earlier writes. Raises Closed if the server is closed,
        or the error that stopped it."""
        term, function = _abi.new_uint64(), _abi.library().server_wait_leading
        _wait(self._handle, lambda server, interval: int(function(server, interval, _abi.byref(term))), timeout)
        return Leadership(self._handle, term.value)

    def while_leader(self, work: Callable[[Leadership], object]) -> None:
        """Calls ``work`` on this thread each time this server becomes leader and has executed all earlier writes.
        ``work`` must return soon after the leadership has ended::

            def send_reports(leadership):
                while not leadership.wait_ended(60):
                    send_report(leadership.term)

            server.while_leader(send_reports)

        Returns when the server is closed. Raises the error that stopped the server, or an exception from ``work``,
        except that an ``oarlock.Error`` is ignored if the leadership has ended.

        A server learns with a delay that it is no longer leader, so ``work`` may briefly run on two servers. Send
        ``leadership.term`` with each request to an external system, and have that system reject older terms.
        """
        while True:
            try:
                leadership = self.wait_leading()
            except Closed:
                return self.wait_stopped()
            try:
                work(leadership)
            except Error as error:
                if not (leadership.ended or self._node_is_closing):
                    raise
                log.debug("the work of term %d ended with its leadership: %s", leadership.term, error)
            leadership.wait_ended()

    def client(self, *, sessionless: bool = False, read_from: ReadFrom = ReadFrom.LEADER, group: int = 0) -> Client:
        """Opens a client for the cluster of this server, which must have been started. The client reaches this server
        within the process, and the other servers with this server's certificate. Close it when you are done."""
        return Client._from_handle(self._open_client(client_flags(sessionless, read_from), group))

    def _open_client(self, flags: int = 0, group: int = 0) -> int:
        function, options = _abi.library().server_client, _header.ClientOptions(flags=flags, group=group)
        return self._translate_errors(lambda: _abi.call_for_handle(function, self._handle.number, _abi.byref(options)))

    def propose(
        self, command: BytesLike, timeout: Optional[float] = None, *, session: int = 0, sequence: int = 0, floor: int = 0,
        term: int = 0,
    ) -> bytes:
        """Executes a command and returns its result. Makes a single attempt on this server, and raises NotLeader if
        this server is not the leader.

        If the call times out or the server is closed during the call, the command may have been executed or may be
        executed later: check the exception's ``maybe_committed``. In a session, you can safely retry with the same
        ``sequence``; the command is executed only once. Set ``floor`` to the lowest sequence number whose result you
        have not yet received, so that the servers can discard older results.

        With ``term=leadership.term``, the command enters the log only during that ``Leadership``. Afterwards, the call
        raises NotLeader or NoLeader. Use it for a command that depends on what this server has read as leader.
        """
        if session or sequence or floor or term != 0:
            return self._propose(command, timeout, session=session, sequence=sequence, floor=floor, term=term)
        return self._propose(command, timeout)

    def propose_future(
        self, command: BytesLike, timeout: Optional[float] = None, *, session: int = 0, sequence: int = 0, floor: int = 0,
        term: int = 0,
    ) -> CallFuture:
        """Like ``propose``, but returns a future. If the command is rejected immediately, for example with Busy, this
        method raises the error instead of returning a future. A state machine may call this method."""
        if session or sequence or floor or term != 0:
            return self._propose_future(command, timeout, session=session, sequence=sequence, floor=floor, term=term)
        return self._propose_future(command, timeout)

    def propose_indexed(
        self, command: BytesLike, timeout: Optional[float] = None, *, session: int = 0, sequence: int = 0, floor: int = 0,
        term: int = 0,
    ) -> tuple[bytes, int]:
        """Like ``propose``, but returns the result and the command's log index. See ``Client.propose_indexed``."""
        return self._propose_indexed(command, timeout, session=session, sequence=sequence, floor=floor, term=term)

    def feed(self, start: int, timeout: Optional[float] = None, *, chain: int = 0, snapshots: bool = False, undone: bool = False) -> Feed:
        """Like ``Client.feed``, but prefers this server's log, and ends when this server is closed."""
        return Feed(FeedReader(self, _abi.library().server_feed, start, chain, snapshots, undone), timeout)

    def profile(self, server_id: int = 0) -> Profile:
        """Like ``Client.profile``, but answers from this server's memory."""
        function, member = _abi.library().server_profile, _abi.checked_int(server_id, "server_id")
        return self._translate_errors(lambda: call_for_profile(function, self._handle.number, 0, member))

    def claim(self, connection: socket.socket, timeout: float = _shared_port.CLAIM_SECONDS) -> bool:
        """Peeks at the first bytes of an accepted connection. If it comes from a server or a client of oarlock, passes
        it to ``accept`` and returns True. Otherwise returns False, and the application can read it from the beginning.
        A connection that is still undecided after ``timeout`` belongs to the application.

        Call it on the connection's own thread, so that a silent peer does not delay the others.
        """
        if not _shared_port.belongs_to_oarlock(connection, timeout):
            return False
        self.accept(connection)
        return True

    def accept(self, connection: socket.socket, head: BytesLike = b"") -> None:
        """Takes an accepted connection, without waiting, and closes the socket object. Requires ``shared_port``.
        ``head`` holds any bytes of oarlock's protocol that you have already read. If the server is not running, the
        connection is dropped, and its peer tries again."""
        _shared_port.require_plain_socket(connection)
        data, function = as_bytes(head, "head"), _abi.library().server_accept
        with connection, contextlib.suppress(Closed):
            self._translate_errors(lambda: _abi.check(function(self._handle.number, connection.fileno(), data, len(data))))

    def barrier(self, timeout: Optional[float] = None, consistency: Consistency = Consistency.LINEARIZABLE) -> None:
        """Waits until this server's state is recent enough for a query with the given consistency. By default, that
        means it has executed every command acknowledged before the call."""
        self._call_blocking(_abi.library().barrier_at, query_options(consistency, 0), to_nanoseconds(timeout))

    def member(self, address: str = "") -> Member:
        """Returns this server as a Member, for ``add_voter`` and other changes. ``address`` is where other servers
        reach it. The server must have been started."""
        i = _header.Identity()
        self._translate_errors(lambda: _abi.check(_abi.library().server_identity(self._handle.number, _abi.byref(i))))
        return Member(i.server, address, bytes(i.store))

    def session(self, timeout: Optional[float] = None) -> Session:
        """Opens a Session, which assigns sequence numbers to commands and retries them automatically."""
        return Session(self, timeout)

    def open_session(self, timeout: Optional[float] = None) -> int:
        """Opens a session, and returns its id for ``propose(session=...)``."""
        return self._run_blocking(lambda: _abi.call_for_number(_abi.library().session_open, self._handle.number, 0, to_nanoseconds(timeout)))

    def keep_session(self, session: int, timeout: Optional[float] = None) -> None:
        """Prevents a session from expiring."""
        self._call_blocking(_abi.library().session_keep, 0, _abi.checked_int(session, "session"), to_nanoseconds(timeout))

    def close_session(self, session: int, timeout: Optional[float] = None) -> None:
        """Closes a session. Does nothing if the session has already ended."""
        self._call_blocking(_abi.library().session_close, 0, _abi.checked_int(session, "session"), to_nanoseconds(timeout))

    def snapshot(self, timeout: Optional[float] = None) -> None:
        """Takes a snapshot of this server's state, and returns once the snapshot is durable. Raises Pending if the
        timeout expires; the snapshot then continues in the background."""
        self._call_blocking(_abi.library().server_snapshot, 0, to_nanoseconds(timeout))

    def status(self) -> dict[str, Any]:
        """Returns the server's full status: its groups, queues and their limits, counters and network state."""
        status: dict[str, Any] = json.loads(
            self._translate_errors(lambda: _abi.call_for_text(_abi.library().server_status_json, self._handle.number))
        )
        return status

    def metrics(self) -> str:
        """Returns the server's metrics in Prometheus text format. See docs/reference/metrics.md."""
        return self._translate_errors(lambda: _abi.call_for_text(_abi.library().server_metrics, self._handle.number))

    def group_info(self) -> GroupInfo:
        """Returns the state of the group, without waiting for disk or network."""
        i = _header.GroupInfo()
        self._translate_errors(lambda: _abi.check(_abi.library().server_group_info(self._handle.number, 0, _abi.byref(i))))
        return GroupInfo(
            Role(i.role), i.term, i.leader, i.commit_index, i.applied_index, i.last_index, i.snapshot_index,
            i.sessions, i.commands, i.voters, i.learners, bool(i.fenced), bool(i.refused), i.membership_index,
            bool(i.flags & _header.GROUP_CHANGING), bool(i.flags & _header.GROUP_REMOVED), bool(i.flags & _header.GROUP_TRANSFERRING), i.successor,
            bool(i.flags & _header.GROUP_LEASE), bool(i.flags & _header.GROUP_STORAGE_HUNG), i.priority,
            bool(i.flags & _header.GROUP_APPLY_HUNG), i.version, bool(i.flags & _header.GROUP_FINALIZED), bool(i.flags & _header.GROUP_HELD),
            bool(i.flags & _header.GROUP_DIFFERS), bool(i.flags & _header.GROUP_QUARANTINED),
        )  # fmt: skip

    def events(self, log_levels: Optional[str] = None, room: int = 0) -> Events:
        """Subscribes to events, and also to log messages if ``log_levels`` is set. ``room`` is the maximum number of
        queued events (default: 1,024)."""
        return self._translate_errors(lambda: Events(self._handle.number, log_levels, room))

    def close(self) -> None:
        """Stops the server and fails any pending calls. A leader first transfers leadership. If a component does not
        stop in time, ``close`` raises an error that names the component. You may then call ``close`` again."""
        self._core.close()

    def _call_blocking(self, function: Any, *arguments: Any) -> None:
        self._run_blocking(lambda: _abi.check(function(self._handle.number, *arguments)))

    def _run_blocking(self, wait: Callable[[], T]) -> T:
        forbid_on_machine_thread("waiting for a server")
        return run_interruptibly(lambda: self._translate_errors(wait))

    def _translate_errors(self, call: Callable[[], T]) -> T:
        try:
            return call()
        except Error as error:
            raise self._handle.translate_error(error)

    def __enter__(self) -> Server:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<oarlock.Server {self.server_id}{', closed' if self._handle.closed else ''}>"

    def __del__(self) -> None:
        core = getattr(self, "_core", None)
        if core is not None and self._owner is None and not core.handle.closed and not _lifecycle.is_forked_child():
            warnings.warn(f"unclosed {self!r}", ResourceWarning, source=self, stacklevel=2)
            core.close_in_background()

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self)
