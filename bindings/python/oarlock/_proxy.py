"""Runs a replicated class as a cluster member or a client, behind a proxy with the same methods as the class."""

from __future__ import annotations

import logging
import threading
from contextlib import AbstractContextManager, ExitStack, contextmanager
from collections.abc import Callable, Iterator
from typing import Any, Optional, TypeVar, Union

from ._client import Client
from ._config import Config, NodeOptions, Path, as_config
from ._errors import Error, UsageError
from ._machine import CommandError
from ._msgpack import pack
from ._node import Node
from ._replicated import NOTHING_ACTIVE, Method, Model, Replica, decode_answer, get_model

log = logging.getLogger("oarlock")
T = TypeVar("T")

RETRY_SECONDS = 0.5  # The pause between attempts to report this server's method versions.


class Connection:
    """Sends the method calls of a replicated class to its group."""

    def __init__(self, model: Model, client: Client, timeout: Optional[float]) -> None:
        self.model, self.client, self.timeout = model, client, timeout

    def call(self, method: Method, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Executes a command or a query, and returns its result."""
        sent = method.encode_call(arguments, named)
        if method.kind == "query":
            return method.result.decode(decode_answer(self.client.query(sent, self.timeout)))
        try:
            result = decode_answer(self.client.propose(sent, self.timeout))
        except CommandError as refusal:
            if refusal.payload != NOTHING_ACTIVE.encode():
                raise
            # A new group has no active versions yet, so its first caller activates them.
            self._propose_versions({"Versions": self.model.newest})
            result = decode_answer(self.client.propose(sent, self.timeout))
        return method.result.decode(result)

    def query_versions(self) -> tuple[dict[str, int], dict[int, dict[str, int]]]:
        """Returns the active method versions, and the newest versions that each server supports."""
        known = decode_answer(self.client.query(pack({"Method": ""}), self.timeout))
        return known["Active"], known["Has"]

    def sync_versions(self, server_id: int) -> None:
        """Makes one attempt to report a server's method versions and to activate those that all members support.
        Appends nothing to the log if nothing has changed."""
        own = self.model.newest
        active, supported = self.query_versions()
        if supported.get(server_id) != own:
            self._propose_versions({"Server": server_id, "Versions": own})
            active, supported = self.query_versions()
        membership = self.client.members(self.timeout)
        members = [member.id for member in (*membership.voters, *membership.learners)]
        if not all(member in supported for member in members):
            return  # The last member to report its versions activates the new ones.
        common = {name: min(supported[member].get(name, 0) for member in members) for name in own}
        newer = {name: version for name, version in common.items() if version > active.get(name, 0)}
        if newer:
            self._propose_versions({"Versions": newer, "Switch": True})

    def _propose_versions(self, arguments: dict[str, Any]) -> None:
        decode_answer(self.client.propose(pack({"Method": "", "Args": arguments}), self.timeout))


def _new_proxy(connection: Connection) -> Any:
    """Returns an object with the methods of the replicated class. Its only other attribute is ``__oarlock__``, which
    holds the connection, so the class may use any name for a method."""

    def proxy_method(method: Method) -> Any:
        def call(self: Any, /, *arguments: Any, **named: Any) -> Any:
            return self.__oarlock__.call(method, arguments, named)

        call.__name__, call.__doc__ = method.function.__name__, method.function.__doc__
        return call

    methods = {attribute: proxy_method(method) for attribute, method in connection.model.methods.items()}
    proxy = type(f"Replicated{connection.model.kind.__name__}", (), methods)()
    proxy.__oarlock__ = connection
    return proxy


def connect(
    kind: type[T], to: Union[Client, Config, Path], *, timeout: Optional[float] = 10
) -> AbstractContextManager[T]:
    """Lets you call the methods of a ``replicated`` class from a process that is not a member of the cluster::

        with oarlock.connect(Stock, "cluster.toml") as stock:
            stock.add("bolt", 3)

    ``timeout`` limits each call, in seconds. If you pass a ``Client`` as ``to``, the ``with`` block does not close it.
    """
    return _connection(get_model(kind), to, timeout)


@contextmanager
def _connection(model: Model, to: Union[Client, Config, Path], timeout: Optional[float]) -> Iterator[Any]:
    with ExitStack() as stack:
        client = to if isinstance(to, Client) else stack.enter_context(Client(to))
        yield _new_proxy(Connection(model, client, timeout))


def serve(
    kind: type[T],
    config: Union[Config, NodeOptions, Path, Node],
    server_id: Optional[int] = None,
    *,
    timeout: Optional[float] = 10,
    log: Optional[str] = "info",
    application: str = "",
    application_version: str = "",
) -> AbstractContextManager[T]:
    """Runs one cluster member for a ``replicated`` class. The member stops at the end of the ``with`` block::

        with oarlock.serve(Stock, "cluster.toml", 1) as stock:
            stock.add("bolt", 3)

    You can call methods on any member, not just the leader. Once all members support a new version of a method, they
    all switch to it at the same log entry. ``log``, ``application`` and ``application_version`` are passed to ``Node``.

    ``node_of(stock)`` returns the member's Node. If its server stops after a failure, the other members still execute
    the calls; use the node's ``wait_stopped`` or ``stopped_future`` to learn of the stop.

    To create or join a cluster in code, pass a Node instead of a configuration and an id. The ``with`` block closes
    that node too::

        node = oarlock.Node(options, 2, oarlock.Replica(Stock)).join(["10.0.0.1:7101"])
        with oarlock.serve(Stock, node) as stock:
            stock.add("bolt", 3)
    """
    model = get_model(kind)
    if isinstance(config, Node):
        node = config
        if not isinstance(node.machine, Replica) or node.machine.model is not model:
            raise UsageError(f"the state machine of the node must be oarlock.Replica({kind.__name__})")
        if (server_id, log, application, application_version) != (None, "info", "", ""):
            raise UsageError("pass server_id, log, application and application_version to the Node, not to serve")
        return _serving(model, lambda: node, timeout)
    if server_id is None:
        raise TypeError("serve needs a server_id, unless you pass a Node")
    loaded = config if isinstance(config, NodeOptions) else as_config(config)
    options: dict[str, Any] = {"log": log, "application": application, "application_version": application_version}
    return _serving(model, lambda: Node(loaded, server_id, Replica(kind), **options), timeout)


def node_of(served: object) -> Node:
    """Returns the Node behind an object from ``serve``. The node's ``server`` attribute is its Server. This is a
    function and not an attribute, so it cannot clash with a name in your class."""
    connection = getattr(served, "__oarlock__", None)
    if not isinstance(connection, Connection) or not isinstance(connection.client, Node):
        raise TypeError(f"this {type(served).__name__} has no node: pass the object that `with oarlock.serve(...)` gives")
    return connection.client


@contextmanager
def _serving(model: Model, get_node: Callable[[], Node], timeout: Optional[float]) -> Iterator[Any]:
    with get_node() as node:
        connection, ended, server_id = Connection(model, node, timeout), threading.Event(), node.server.server_id
        thread = threading.Thread(
            target=_sync_versions_until_done, args=(connection, server_id, ended),
            name=f"oarlock versions {server_id}", daemon=True,
        )  # fmt: skip
        thread.start()
        try:
            yield _new_proxy(connection)
        finally:
            ended.set()
            node.close()  # Closing fails the call that the thread may be waiting for.
            thread.join()


def _sync_versions_until_done(connection: Connection, server_id: int, ended: threading.Event) -> None:
    """Repeats ``sync_versions`` until it succeeds or the member stops."""
    while not ended.is_set():
        try:
            return connection.sync_versions(server_id)
        except (Error, CommandError) as error:
            log.debug("server %d could not report its method versions: %s", server_id, error)
        ended.wait(RETRY_SECONDS)
