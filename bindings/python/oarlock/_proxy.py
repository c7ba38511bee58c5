"""Runs a replicated class as a cluster member or a client, behind a proxy with the same methods as the class."""

from __future__ import annotations

import logging
import re
import threading
import time
from contextlib import AbstractContextManager, ExitStack, contextmanager
from collections.abc import Callable, Iterator
from typing import Any, Optional, TypeVar, Union

from ._client import Client
from ._config import Config, NodeOptions, Path, as_config
from ._errors import Error, RejectedError, UsageError
from ._machine import CommandError
from ._msgpack import pack
from ._node import Node
from ._replica import NOTHING_ACTIVE, Replica
from ._replicated import Method, Model, decode_answer, get_model
from ._schema import Schema

log = logging.getLogger("oarlock")
T = TypeVar("T")

RETRY_SECONDS = 0.5  # The pause between checks whether this server must report its method versions.
SCHEMA_SECONDS = 1.0  # A caller uses a schema for this long before it sends every value again.


class RejectedMethod(RejectedError, AttributeError):
    """The leader rejected a call of a method that is not active."""


class RejectedArguments(RejectedError, TypeError):
    """The leader rejected a call whose arguments do not fit the active schema."""


class RejectedNumber(RejectedError, OverflowError):
    """The leader rejected a call with a number that is out of range."""


# A caller gets the same built-in exception whether the leader rejects a call or the replicas refuse it.
_REJECTIONS = {"AttributeError": RejectedMethod, "TypeError": RejectedArguments, "OverflowError": RejectedNumber}
_REJECTION = re.compile(f"({'|'.join(_REJECTIONS)}): (.*)", re.DOTALL)


class Connection:
    """Sends the method calls of a replicated class to its group."""

    def __init__(self, model: Model, client: Client, timeout: Optional[float]) -> None:
        self.model, self.client, self.timeout = model, client, timeout
        self._schema: Optional[Schema] = None  # It is known only after the group has refused a call.
        self._schema_expires = 0.0

    def call(self, method: Method, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Executes a command or a query, and returns its result."""
        if self._schema is not None and time.monotonic() >= self._schema_expires:
            self._schema = None
        sent = self._encode(method, arguments, named, self._schema)
        while True:
            try:
                result = self._send(method, sent)
            except TypeError as error:
                # The call may contain a default that is not active yet. It can be repeated only if it had no effect.
                if method.kind == "command" and not isinstance(error, RejectedError):
                    raise
                refused, sent = sent, self._encode(method, arguments, named, self._query_schema())
                if len(sent) >= len(refused):
                    raise
            else:
                return method.decode_result(result)

    @staticmethod
    def _encode(method: Method, arguments: tuple[Any, ...], named: dict[str, Any], schema: Optional[Schema]) -> bytes:
        sent = method.encode_arguments(arguments, named)
        if schema is not None:
            version = schema.versions.get((method.kind, method.name))
            schema.omit_defaults(method.call, sent, f"{method.kind} {method.name}/{version}")
        return method.pack_call(sent)

    def _send(self, method: Method, sent: bytes) -> Any:
        if method.kind == "query":
            return decode_answer(self.client.query(sent, self.timeout))
        try:
            return self._propose(sent)
        except CommandError as refusal:
            if refusal.payload != NOTHING_ACTIVE.encode():
                raise
        # A new group that is not finalized has no active versions, so its first caller activates them. A leader of an
        # older release does not report its own.
        theirs = self._query_group().get("Newest", self.model.newest)
        common = {name: min(version, theirs[name]) for name, version in self.model.newest.items() if name in theirs}
        self._propose_versions({"Versions": common})
        return self._propose(sent)

    def _propose(self, command: bytes) -> Any:
        try:
            return decode_answer(self.client.propose(command, self.timeout))
        except RejectedError as error:
            found = _REJECTION.search(str(error))
            if found is None:
                raise
            raise _REJECTIONS[found[1]](found[2]) from None

    def _query_group(self) -> dict[str, Any]:
        known: dict[str, Any] = decode_answer(self.client.query(pack({"Method": "", "Schema": True}), self.timeout))
        return known

    def _query_schema(self) -> Optional[Schema]:
        items = self._query_group().get("Schema")
        schema = None if items is None else Schema(items)
        self._schema, self._schema_expires = schema, time.monotonic() + SCHEMA_SECONDS
        return schema

    def query_versions(self) -> tuple[dict[str, int], dict[int, dict[str, int]]]:
        """Returns the active method versions, and the newest versions that each server supports."""
        known = decode_answer(self.client.query(pack({"Method": ""}), self.timeout))
        return known["Active"], known["Has"]

    def sync_versions(self, server_id: int) -> None:
        """Makes one attempt to report a server's method versions and to activate those that all members support.
        Appends nothing to the log if nothing has changed, or if the group is finalized."""
        own, known = self.model.newest, self._query_group()
        if known.get("Schema") is not None:
            return
        active, supported = known["Active"], known["Has"]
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
        self._propose(pack({"Method": "", "Args": arguments}))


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
            target=_keep_versions_in_sync, args=(connection, node.machine, server_id, ended),
            name=f"oarlock versions {server_id}", daemon=True,
        )  # fmt: skip
        thread.start()
        try:
            yield _new_proxy(connection)
        finally:
            ended.set()
            node.close()  # Closing fails the call that the thread may be waiting for.
            thread.join()


def _keep_versions_in_sync(connection: Connection, replica: Replica, server_id: int, ended: threading.Event) -> None:
    """Repeats ``sync_versions`` whenever the group lacks one of this server's versions. One attempt is not enough: the
    member that holds a version back may be removed, and a rollback may bring older versions back."""
    while not ended.is_set():
        try:
            if replica.lacks_own_versions(server_id):
                connection.sync_versions(server_id)
        except (Error, CommandError) as error:
            log.debug("server %d could not report its method versions: %s", server_id, error)
        ended.wait(RETRY_SECONDS)
