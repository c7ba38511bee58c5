"""Runs a replicated class as a cluster member or a client, behind a proxy with the same methods as the class."""

from __future__ import annotations

import dataclasses
import functools
import inspect
import keyword
import logging
import threading
from collections import abc
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import TYPE_CHECKING, Any, Generic, NoReturn, Optional, TypeVar, Union, cast, overload

from ._acquisitions import finish
from ._blocking import to_nanoseconds
from ._calls import query_options
from ._classes._replicated import Method, Model, Part, get_model
from ._client import Client
from ._config import Config, NodeOptions, Path, as_config
from ._connection import Connection, Outcome, Target, read_usual_answer
from ._consistency import Consistency
from ._errors import Error, RejectedError, UsageError
from ._kinds import Kinds
from ._links import BlockingLink, BlockingRequests, Signal, run
from ._machine import CommandError
from ._node import Node
from ._replica import Replica
from ._shards import Shards
from ._watch import Watch

log = logging.getLogger("oarlock")
T = TypeVar("T")
T_co = TypeVar("T_co", covariant=True)

RETRY_SECONDS = 0.5  # The pause between checks whether this server must report its method versions.
_UNCHANGED: Any = object()

# Python uses the results of other special methods at once, so they cannot be coroutines.
_AWAITABLE_SYNTAX = ("__getitem__", "__call__")


class Proxy(Generic[T_co]):
    """The type of the objects from ``oarlock.aio.serve`` and ``oarlock.aio.connect``, for annotations such as
    ``stock: oarlock.aio.Proxy[Stock]``. The plug-in ``oarlock.mypy`` checks their calls; without it, any call passes."""

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any: ...
        def __getitem__(self, key: Any) -> Any: ...
        def __call__(self, *arguments: Any, **named: Any) -> Any: ...
        def __aiter__(self) -> AsyncIterator[Any]: ...


def new_proxy(target: Target) -> Any:
    """Returns an object with the methods and parts of a replicated class. Its only other attribute is ``__oarlock__``,
    which holds the target, so the class may use any name for a method."""
    classes, is_async = target.part.proxy_classes, target.link.is_async
    if is_async not in classes:
        classes[is_async] = _proxy_class(target.part, is_async)
    proxy = classes[is_async]()
    proxy.__oarlock__ = target
    return proxy


def _proxy_class(owner: Part, is_async: bool) -> type:
    members: dict[str, Any] = {
        name: (_command_call if method.kind == "command" else _query_call)(method, is_async) for name, method in owner.methods.items()
    }
    getters = {name: members.pop(name) for name in owner.properties if name in members}
    members.update((name, _proxy_method(procedure, is_async)) for name, procedure in owner.procedures.items())
    for name in members:
        members[name].__name__, members[name].__doc__ = name, getattr(owner.kind, name).__doc__
    if is_async:
        _replace_syntax(members)
    members.update((name, _part_property(name, inner)) for name, inner in owner.parts.items())
    _add_attribute_access(owner, members, getters)
    # A repr makes no request, because debuggers and log calls must neither block nor fail.
    hint = ": call copy() for its contents" if "copy" in owner.methods else ""
    members.setdefault("__repr__", lambda self: f"<{type(self).__name__} at {id(self):#x}{hint}>")
    members.setdefault("__hash__", object.__hash__)
    cls = type(f"Replicated{owner.kind.__name__}", (Proxy,) if is_async else (), members)
    protocol: Any
    for protocol in (abc.MutableMapping, abc.MutableSet, abc.MutableSequence):
        if not is_async and owner.procedures and issubclass(owner.kind, protocol):
            protocol.register(cls)
    return cls


def _command_call(method: Method, is_async: bool) -> Callable[..., Any]:
    """Both functions propose the command themselves, because each level of coroutines slows every call down. They leave
    all outcomes but the usual answer to ``Connection.complete``."""

    def blocking(self: Any, /, *arguments: Any, **named: Any) -> Any:
        connection, _, options = self.__oarlock__
        call = connection.encode(method, arguments, named)
        try:
            answer = connection.client.propose(call, options.timeout)
        except RejectedError as rejection:
            outcomes: list[Outcome] = [rejection]
        else:
            if (result := read_usual_answer(method, answer)) is not None:
                return result[0]
            outcomes = [answer]
        return run(connection.complete(method, arguments, named, options, call, outcomes))

    async def coroutine(self: Any, /, *arguments: Any, **named: Any) -> Any:
        connection, _, options = self.__oarlock__
        call = connection.encode(method, arguments, named)
        try:
            answer = await connection.requests.propose(call, options.timeout)
        except RejectedError as rejection:
            outcomes: list[Outcome] = [rejection]
        else:
            if (result := read_usual_answer(method, answer)) is not None:
                return result[0]
            outcomes = [answer]
        return await connection.complete(method, arguments, named, options, call, outcomes)

    return coroutine if is_async else blocking


def _query_call(method: Method, is_async: bool) -> Callable[..., Any]:
    def watch(self: Any, /, *arguments: Any, **named: Any) -> Watch[Any, Any]:
        return Watch(self.__oarlock__, method, arguments, named)

    def blocking(self: Any, /, *arguments: Any, **named: Any) -> Any:
        target = self.__oarlock__
        return run(target.connection.call(method, arguments, named, target.options))

    async def coroutine(self: Any, /, *arguments: Any, **named: Any) -> Any:
        target = self.__oarlock__
        return await target.connection.call(method, arguments, named, target.options)

    return watch if method.is_watch else coroutine if is_async else blocking


def _proxy_method(procedure: Callable[..., Any], is_async: bool) -> Callable[..., Any]:
    def direct(self: Any, /, *arguments: Any, **named: Any) -> Any:
        return procedure(self.__oarlock__, *arguments, **named)

    def blocking(self: Any, /, *arguments: Any, **named: Any) -> Any:
        result = run(procedure(self.__oarlock__, *arguments, **named))
        return self if result is self.__oarlock__ else result  # An operator such as += returns its target.

    async def coroutine(self: Any, /, *arguments: Any, **named: Any) -> Any:
        result = await procedure(self.__oarlock__, *arguments, **named)
        return self if result is self.__oarlock__ else result

    return direct if not inspect.iscoroutinefunction(procedure) else coroutine if is_async else blocking


def _replace_syntax(members: dict[str, Any]) -> None:
    """Gives each special method a plain name, and makes its syntax fail: ``d[k] = v`` would otherwise do nothing."""

    def refusal(advice: str) -> Callable[..., NoReturn]:
        def refuse(self: Any, *_: Any) -> NoReturn:
            raise TypeError(f"{type(self).__name__} is for asyncio, and Python cannot await this operation: {advice}")

        return refuse

    async def iterate(self: Any) -> AsyncIterator[Any]:
        for item in await special["__iter__"](self):
            yield item

    special = {name: members.pop(name) for name in list(members) if name.startswith("__") and name.endswith("__")}
    for name, method in special.items():
        plain = name.strip("_")
        while plain in members or keyword.iskeyword(plain):
            plain += "_"
        members[plain] = method
        if name != "__eq__":
            members[name] = method if name in _AWAITABLE_SYNTAX else refusal(f"await its method {plain} instead")
    members["__iter__"] = refusal("use `async for`" if "__iter__" in special else "it cannot be iterated")
    if "__iter__" in special:
        members["__aiter__"] = iterate


def _add_attribute_access(owner: Part, members: dict[str, Any], getters: dict[str, Callable[[Any], Any]]) -> None:
    """Reads the properties that are queries, and explains why a proxy lacks the fields and unmarked methods of its
    class. Assigning to a field or to such a property fails, because it would change only the proxy."""
    kind = owner.kind
    fields = {field.name for field in dataclasses.fields(kind)} - members.keys()

    def missing(self: Any, name: str) -> NoReturn:
        advice = ""
        if name in fields:
            advice = ": the state is on the servers; read it with a query, change it with a command, or declare it with oarlock.part"
        elif name in owner.properties:
            advice = f": {owner.properties[name]}"
        elif isinstance(getattr(kind, name, None), (property, functools.cached_property)):
            advice = ": to let callers read it, mark it with @property and @oarlock.query, and annotate its result"
        elif not name.startswith("_") and hasattr(kind, name):
            advice = ": callers can use only the methods that are marked with @oarlock.command or @oarlock.query"
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{advice}")

    def read(self: Any, name: str) -> Any:
        # The proxy has no real property, because Python would hide an AttributeError from the servers behind this method.
        return getters[name](self) if name in getters else missing(self, name)

    def assign(self: Any, name: str, value: Any) -> None:
        if name in getters:
            raise AttributeError(f"callers can only read the property {name}: change the state with a command")
        if name in fields:
            missing(self, name)
        object.__setattr__(self, name, value)

    members.setdefault("__getattr__", read)
    members.setdefault("__setattr__", assign)


def _part_property(name: str, inner: Part) -> property:
    def get(self: Any) -> Any:
        return new_proxy(self.__oarlock__._replace(part=inner))

    def assign(self: Any, value: Any) -> None:
        # Allow only the assignment of the part to itself, which Python makes after `shop.tags |= ...`.
        if getattr(value, "__oarlock__", None) != get(self).__oarlock__:
            raise AttributeError(f"the part {name} cannot be replaced: call its methods")

    return property(get, assign, doc=inner.kind.__doc__)


def target_of(proxy: object) -> Target:
    """Returns the target of an object from ``serve`` or ``connect``. Raises TypeError for any other object."""
    target = getattr(proxy, "__oarlock__", None)
    if not isinstance(target, Target):
        raise TypeError(f"this {type(proxy).__name__} is not in a cluster: pass the object that `serve` or `connect` gives")
    return target


def using(
    proxy: T, *, timeout: Optional[float] = _UNCHANGED, consistency: Consistency = _UNCHANGED, local: bool = _UNCHANGED
) -> T:
    """Returns the same replicated object with other options for its calls::

        oarlock.using(stock, timeout=1, consistency=oarlock.Consistency.STALE).count("bolt")

    ``timeout`` is in seconds, and None waits forever. ``consistency`` applies to queries. With ``local``, this member
    answers them instead of the leader; it needs an object from ``serve``. Options that you omit keep their values.

    If you pass a set of proxies, the options apply to all its shards.
    """
    if isinstance(proxy, Shards):
        shards: Any = proxy._wrapped(lambda shard: using(shard, timeout=timeout, consistency=consistency, local=local))
        shards.shard(0)  # Invalid arguments raise an exception now.
        return cast(T, shards)
    target = target_of(proxy)
    given = {"timeout": timeout, "consistency": consistency, "local": local}
    options = target.options._replace(**{name: value for name, value in given.items() if value is not _UNCHANGED})  # type: ignore[arg-type]
    query_options(options.consistency, to_nanoseconds(options.timeout))  # Both raise UsageError for an invalid value.
    if options.local and not isinstance(target.connection.client, Node):
        raise UsageError("local=True needs a member of the cluster: use serve instead of connect. Shards have no local queries")
    changed: T = new_proxy(target._replace(options=options))
    return changed


def root_proxy(connection: Connection) -> Any:
    """Returns the proxy that ``serve`` or ``connect`` gives."""
    return new_proxy(Target(connection, connection.model.root, connection.options))


@overload
def connect(kind: type[T], to: Shards[Client], *, timeout: Optional[float] = 10) -> AbstractContextManager[Shards[T]]: ...
@overload
def connect(kind: type[T], to: Union[Client, Config, Path], *, timeout: Optional[float] = 10) -> AbstractContextManager[T]: ...
def connect(
    kind: type, to: Union[Client, Config, Path, Shards[Client]], *, timeout: Optional[float] = 10
) -> AbstractContextManager[Any]:
    """Lets you call the methods of a ``replicated`` class from a process that is not a member of the cluster::

        with oarlock.connect(Stock, "cluster.toml") as stock:
            stock.add("bolt", 3)

    ``timeout`` limits each call, in seconds. If you pass a ``Client`` as ``to``, the ``with`` block does not close it.

    If you pass a shard set, you get a set of proxies::

        with oarlock.connect(Stock, client.shards("stock")) as stock:
            stock["bolt"].add("bolt", 3)
    """
    if isinstance(to, Shards):
        if not isinstance(to.shard(0), Client):
            raise TypeError("oarlock.connect needs the shard set of an oarlock.Client; for asyncio, call oarlock.aio.connect")
        return _shard_connections(get_model(kind), to, timeout)
    return _connection(get_model(kind), to, timeout)


@contextmanager
def _connection(model: Model, to: Union[Client, Config, Path], timeout: Optional[float]) -> Iterator[Any]:
    with ExitStack() as stack:
        client = to if isinstance(to, Client) else stack.enter_context(Client(to))
        connection = Connection(model, BlockingRequests(client), timeout)
        try:
            yield root_proxy(connection)
        finally:
            run(finish(connection.requests.link, timeout, closing=client is not to))


@contextmanager
def _shard_connections(model: Model, to: Shards[Client], timeout: Optional[float]) -> Iterator[Shards[Any]]:
    link = BlockingLink()
    try:
        yield to._wrapped(lambda shard: root_proxy(Connection(model, BlockingRequests(shard, link), timeout)))
    finally:
        run(finish(link, timeout, closing=False))


def serve(
    kind: type[T],
    config: Union[Config, NodeOptions, Path, Node],
    server_id: Optional[int] = None,
    *,
    timeout: Optional[float] = 10,
    log: Optional[str] = "info",
    application: str = "",
    application_version: str = "",
    kinds: Optional[Kinds] = None,
    witness: bool = False,
) -> AbstractContextManager[T]:
    """Runs one cluster member for a ``replicated`` class. The member stops at the end of the ``with`` block::

        options = oarlock.NodeOptions("data/1", cluster="stock", members={1: "127.0.0.1:7101"})
        with oarlock.serve(Stock, options, 1) as stock:
            stock.add("bolt", 3)

    You can call methods on any member, not just the leader. Once all members support a new version of a method, they
    all switch to it at the same log entry. ``log``, ``application``, ``application_version``, ``kinds`` and
    ``witness`` are passed to ``Node``.

    ``node_of(stock)`` returns the member's Node. If its server stops after a failure, the other members still execute
    the calls; use the node's ``wait_stopped`` or ``stopped_future`` to learn of the stop.

    To call ``create`` or ``join`` yourself, pass a Node instead of a configuration and an id. The ``with`` block closes
    that node too::

        node = oarlock.Node(options, 2, oarlock.Replica(Stock)).join(["10.0.0.1:7101"])
        with oarlock.serve(Stock, node) as stock:
            stock.add("bolt", 3)
    """
    options = {"log": log, "application": application, "application_version": application_version, "kinds": kinds, "witness": witness}
    if isinstance(config, Node):
        node = config
        check_node(kind, node, server_id, options)
        return _serving(get_model(kind), lambda: node, timeout)
    return _serving(get_model(kind), node_factory(Node, kind, config, server_id, options), timeout)


def check_node(kind: type, node: Node, server_id: Optional[int], options: dict[str, Any]) -> None:
    """Checks the arguments of a ``serve`` that is given a node."""
    model = get_model(kind)
    if not isinstance(node.machine, Replica) or node.machine.model is not model:
        raise UsageError(f"the state machine of the node must be oarlock.Replica({kind.__name__})")
    if server_id is not None or options != {"log": "info", "application": "", "application_version": "", "kinds": None, "witness": False}:
        raise UsageError("pass server_id, log, kinds, witness, application and application_version to the Node, not to serve")


def node_factory(
    cls: Callable[..., T], kind: type, config: Union[Config, NodeOptions, Path], server_id: Optional[int], options: dict[str, Any]
) -> Callable[[], T]:
    """Checks the arguments of a ``serve`` that is given a configuration, and returns a function that makes its node."""
    if server_id is None:
        raise TypeError("serve needs a server_id, unless you pass a Node")
    loaded = config if isinstance(config, NodeOptions) else as_config(config)
    return lambda: cls(loaded, server_id, Replica(kind), **options)


def node_of(served: object) -> Node:
    """Returns the Node behind an object from ``serve``. The node's ``server`` attribute is its Server. This is a
    function and not an attribute, so it cannot clash with a name in your class."""
    target = getattr(served, "__oarlock__", None)
    if isinstance(target, Target) and target.link.is_async:
        raise TypeError(f"this {type(served).__name__} is for asyncio: call oarlock.aio.node_of")
    if not isinstance(target, Target) or not isinstance(target.connection.client, Node):
        raise TypeError(f"this {type(served).__name__} has no node: pass the object that `with oarlock.serve(...)` gives")
    return target.connection.client


@contextmanager
def _serving(model: Model, get_node: Callable[[], Node], timeout: Optional[float]) -> Iterator[Any]:
    with get_node() as node:
        connection, close = Connection(model, BlockingRequests(node), timeout), report_versions(model, node, timeout)
        try:
            yield root_proxy(connection)
        finally:
            try:
                run(finish(connection.requests.link, timeout, closing=True))
            finally:
                close()


def report_versions(model: Model, node: Node, timeout: Optional[float]) -> Callable[[], None]:
    """Starts the thread that reports a member's method versions. Returns a function that closes the node and ends the
    thread."""
    if node.server.witness:  # Its replica stays empty, so it would report forever.
        return node.close
    connection, ended, server_id = Connection(model, BlockingRequests(node), timeout), Signal(), node.server.server_id
    thread = threading.Thread(
        target=_keep_versions_in_sync, args=(connection, node.machine, server_id, ended),
        name=f"oarlock versions {server_id}", daemon=True,
    )  # fmt: skip
    thread.start()

    def close() -> None:
        ended.set()
        node.close()  # Closing fails the call that the thread may be waiting for.
        thread.join()

    return close


def _keep_versions_in_sync(connection: Connection, replica: Replica, server_id: int, ended: Signal) -> None:
    """Repeats ``sync_versions`` whenever the group lacks one of this server's versions. One attempt is not enough: the
    member that holds a version back may be removed, and a rollback may bring older versions back."""
    while not ended.is_set:
        try:
            if replica.lacks_own_versions(server_id):
                run(connection.sync_versions(server_id))
        except (Error, CommandError) as error:
            log.debug("server %d could not report its method versions: %s", server_id, error)
        ended.wait(RETRY_SECONDS)
