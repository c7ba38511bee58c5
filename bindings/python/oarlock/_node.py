"""A cluster member whose calls work whichever server is leader."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, Optional, Union, cast

from . import _lifecycle, _shared_port
from ._blocking import forbid_on_machine_thread, run_interruptibly, to_nanoseconds
from ._calls import call_functions
from ._client import Client
from ._config import Config, NodeOptions, Path, path_bytes
from ._errors import Closed, UsageError
from ._ffi import _abi, _header, _inputs
from ._kinds import Kinds
from ._locks import Mutex
from ._machine import StateMachine
from ._members import Member, Profile
from ._server import Leadership, Server, _ServerCore


class _UnstartedHandle(_lifecycle.Handle):
    """Takes the place of a node's client handle until the node has started."""

    @property
    def number(self) -> int:
        if self.closed:
            raise Closed("this node was closed")
        raise UsageError("this node has not been started: call start, create or join first")


class Node(Client):
    """One member of a cluster: a Server, together with a Client that follows the leader. All methods of Client work on
    every node::

        members = {1: "127.0.0.1:7101", 2: "127.0.0.1:7102", 3: "127.0.0.1:7103"}
        with oarlock.Node(oarlock.NodeOptions("data/1", cluster="shop", members=members), 1, Counter()) as node:
            node.propose(b"1", timeout=10)

    ``config`` may also be a configuration file, or NodeOptions without ``members``, for ``create`` and ``join``.

    Start a node with one call of ``start``, ``create``, ``create_from_backup`` or ``join``. A ``with`` block calls
    ``start`` if the node is not running yet. If the start fails, the node is closed; to try again, make a new node with
    a new state machine.

    The leader answers ``query``. To read this member's own state machine, use ``node.server.query``. The arguments are
    those of ``Server``.
    """

    server: Server
    """The node's server. The node starts and closes it."""
    machine: StateMachine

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
        self.server = Server(
            config, server_id, machine, log=log, application=application, application_version=application_version,
            former_names=former_names, shared_port=shared_port, dial=dial, kinds=kinds, witness=witness,
        )
        self.machine = machine
        self._has_members = isinstance(config, NodeOptions) and config.members is not None
        self._functions = call_functions("client_")
        self._handle = _UnstartedHandle(0, "node")
        self._start_called = False
        self._lock = Mutex()  # The lock keeps a start from opening the client after close has run.

    def start(self) -> Node:
        """Starts the server, and does not wait for a leader. If the data directory contains no store, the server
        creates or joins the cluster of ``NodeOptions.members``. Without that list, it raises NotFormatted."""
        return self._start(cast(_ServerCore, self.server._core).starter)

    def create(self, members: Union[Iterable[Member], Mapping[int, str]] = ()) -> Node:
        """Starts an initial member of a new cluster. Call it once on each initial member, with the same ``members``.
        Without members, it creates a one-server cluster that others can join. Requires NodeOptions. Raises
        AlreadyFormatted if the data directory contains a store.

        Do not call ``create`` at every start: if the disk is lost, it would create a second, empty cluster.
        """

        def create(server: int) -> Any:
            addresses = cast(Mapping[int, str], members)  # Iterating over a result of parse_members gives ids.
            listed = [Member(item, addresses[item]) if isinstance(item, int) else item for item in members]
            pairs = [(member.id, _abi.checked_text(member.address, "a member's address")) for member in listed]
            return _abi.library().server_create(server, _inputs.member_array(pairs) if pairs else None, len(pairs))

        return self._start_without_members(create)

    def create_from_backup(self, backup: Path) -> Node:
        """Like ``create`` without members, but the state comes from a backup file. Use a new cluster name, because
        servers of the old cluster may still be running."""
        return self._start_without_members(lambda server: _abi.library().server_create_from_backup(server, path_bytes(backup)))

    def join(
        self, servers: Union[str, Iterable[str]], timeout: Optional[float] = None, *, replace_disk: bool = False
    ) -> Node:
        """Starts the server, adds it to a running cluster, and returns when it is a voter. ``servers`` holds the client
        addresses of one or more members. It is safe to call ``join`` at every start: an existing member simply
        restarts, and a removed one raises Refused. After a timeout, join again.

        Raises MemberExists if a member has this id and a different store. ``replace_disk`` replaces that store. Set it
        only if the old disk is lost, not if it is merely unmounted: the old store must never be used again.
        """

        def join(server: int) -> Any:
            addresses = _abi.checked_text(servers if isinstance(servers, str) else ",".join(servers), "servers")
            flags = _header.JOIN_REPLACE_DISK if replace_disk else 0
            return _abi.library().server_join(server, addresses, flags, to_nanoseconds(timeout))

        return self._start_without_members(join)

    def _start_without_members(self, function: Callable[[int], Any]) -> Node:
        """Like ``_start``, for the C functions that would ignore ``members`` and its options, such as ``no_bootstrap``."""

        def checked(server: int) -> Any:
            if self._has_members:
                raise UsageError("a node with NodeOptions.members creates or joins its cluster by itself: call start()")
            return function(server)

        return self._start(checked)

    def _start(self, function: Callable[[int], Any]) -> Node:
        """Starts the server with one of the C functions, and opens the client."""
        forbid_on_machine_thread("starting a node")
        _lifecycle.forbid_after_fork()
        with self._lock:
            if self._start_called:
                raise UsageError("a node can be started only once: make a new node with a new state machine")
            self._start_called = True
        try:
            core = cast(_ServerCore, self.server._core)
            server = core.start_threads()
            self.server._run_blocking(lambda: _abi.check(function(server)))
            run_interruptibly(core.watch_for_stop)
            with self._lock:
                if self._handle.closed:
                    raise Closed("this node was closed while it was starting")
                self._attach(self.server._open_client())
        except BaseException:
            self.close()  # After Ctrl-C, this also ends the C function that is still waiting.
            raise
        return self

    def leave(self, timeout: Optional[float] = None) -> None:
        """Removes this server from the cluster and closes the node. Its data directory cannot be used again. If the
        removal fails, the node keeps running; the errors are those of ``change_membership``."""
        self.server._call_blocking(_abi.library().server_leave, to_nanoseconds(timeout))
        self.close()

    def wait_ready(self, timeout: Optional[float] = None) -> None:
        """Waits until the server knows the leader and has caught up. See ``Server.wait_ready``."""
        self.server.wait_ready(timeout)

    def wait_stopped(self, timeout: Optional[float] = None) -> None:
        """Waits until the server has stopped. Returns if it was closed, or raises the error that stopped it."""
        self.server.wait_stopped(timeout)

    def stopped_future(self) -> Future[None]:
        """Returns a future for the outcome of ``wait_stopped``. See ``Server.stopped_future``."""
        return self.server.stopped_future()

    def problems(self) -> list[str]:
        """Returns this server's problems that need an operator, with advice. The list is empty for a healthy server."""
        return self.server.problems()

    def while_leader(self, work: Callable[[Leadership], object]) -> None:
        """Calls ``work`` each time this node becomes leader. See ``Server.while_leader``."""
        self.server.while_leader(work)

    def status(self, timeout: Optional[float] = None) -> dict[str, Any]:
        """Returns the status of this node's own server. It does not wait, so ``timeout`` has no effect."""
        return self.server.status()

    def profile(self, server_id: int = 0, timeout: Optional[float] = None) -> Profile:
        """Returns the name and the tags of a member, or of the leader, as this node's own server knows them. It does
        not wait, so ``timeout`` has no effect. See ``Client.profile``."""
        return self.server.profile(server_id)

    def claim(self, connection: socket.socket, timeout: float = _shared_port.CLAIM_SECONDS) -> bool:
        """Takes a connection from the application's port if it belongs to oarlock. See ``Server.claim``."""
        return self.server.claim(connection, timeout)

    def close(self) -> None:
        """Ends pending calls and stops the server, which remains a member. See ``Server.close``."""
        _lifecycle.forbid_after_fork()
        forbid_on_machine_thread("closing a node")
        self.server._node_is_closing = True
        with self._lock:
            has_client = not isinstance(self._handle, _UnstartedHandle)
            if not has_client:
                self._handle.closed = True
        try:
            if has_client:
                super().close()
        finally:
            self.server.close()

    def __enter__(self) -> Node:
        return self if self._start_called else self.start()

    def __repr__(self) -> str:
        return f"<oarlock.Node {self.server.server_id}{', closed' if self._handle.closed else ''}>"
