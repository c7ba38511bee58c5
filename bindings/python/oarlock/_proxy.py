"""Runs a replicated class as a cluster member or a client, behind a proxy with the same methods as the class."""

from __future__ import annotations

import logging
import threading
from contextlib import AbstractContextManager, ExitStack, contextmanager
from collections.abc import Iterator
from typing import Any, Optional, TypeVar, Union, cast

from ._client import Client
from ._config import Config, Path, as_config
from ._errors import Error
from ._machine import CommandError
from ._msgpack import pack
from ._replicated import NOTHING_ACTIVE, Method, Model, Replica, decode_answer, get_model
from ._server import Server

log = logging.getLogger("oarlock")
T = TypeVar("T")

RETRY_SECONDS = 0.5  # The pause between attempts to report this server's method versions.


class Proxy:
    """Sends method calls to a group. Its subclasses have the methods of a replicated class."""

    def __init__(self, model: Model, client: Client, timeout: Optional[float]) -> None:
        self._model, self._client, self._timeout = model, client, timeout

    def _call(self, method: Method, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        sent = method.encode_call(arguments, named)
        if method.kind == "query":
            return method.result.decode(decode_answer(self._client.query(sent, self._timeout)))
        try:
            result = decode_answer(self._client.propose(sent, self._timeout))
        except CommandError as refusal:
            if refusal.payload != NOTHING_ACTIVE.encode():
                raise
            # A new group has no active versions yet, so its first caller activates them.
            self._propose_versions({"Versions": self._model.newest})
            result = decode_answer(self._client.propose(sent, self._timeout))
        return method.result.decode(result)

    def _propose_versions(self, arguments: dict[str, Any]) -> None:
        decode_answer(self._client.propose(pack({"Method": "", "Args": arguments}), self._timeout))

    def _query_versions(self) -> tuple[dict[str, int], dict[int, dict[str, int]]]:
        known = decode_answer(self._client.query(pack({"Method": ""}), self._timeout))
        return known["Active"], known["Has"]


def _new_proxy(model: Model, client: Client, timeout: Optional[float]) -> Proxy:
    def proxy_method(method: Method) -> Any:
        def call(self: Proxy, *arguments: Any, **named: Any) -> Any:
            return self._call(method, arguments, named)

        call.__name__, call.__doc__ = method.function.__name__, method.function.__doc__
        return call

    methods = {attribute: proxy_method(method) for attribute, method in model.methods.items()}
    kind = type(f"Replicated{model.kind.__name__}", (Proxy,), methods)
    return cast(Proxy, kind(model, client, timeout))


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
        yield _new_proxy(model, client, timeout)


def serve(
    kind: type[T],
    config: Union[Config, Path],
    server_id: int,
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
    all switch to it at the same log entry. ``log``, ``application`` and ``application_version`` are passed to
    ``Server``.
    """
    options = {"log": log, "application": application, "application_version": application_version}
    return _serving(get_model(kind), as_config(config), server_id, timeout, options)


@contextmanager
def _serving(model: Model, config: Config, server_id: int, timeout: Optional[float], options: dict[str, Any]) -> Iterator[Any]:
    ended = threading.Event()
    with Server(config, server_id, Replica(model.kind), **options), Client(config) as client:
        proxy = _new_proxy(model, client, timeout)
        upgrade = threading.Thread(target=_sync_versions_until_done, args=(proxy, server_id, ended), name=f"oarlock versions {server_id}", daemon=True)
        upgrade.start()
        try:
            yield proxy
        finally:
            ended.set()
            client.close()  # ends what the thread waits for
            upgrade.join()


def _sync_versions_until_done(proxy: Proxy, server_id: int, ended: threading.Event) -> None:
    """Reports this server's method versions to the group, and activates new versions that all members now support."""
    while not ended.is_set():
        try:
            sync_versions(proxy, server_id)
            return
        except (Error, CommandError) as error:
            if not ended.is_set():
                log.debug("server %d could not report its method versions: %s", server_id, error)
        ended.wait(RETRY_SECONDS)


def sync_versions(proxy: Proxy, server_id: int) -> None:
    """Makes one attempt to report this server's method versions and to activate those that all members support. Appends
    nothing to the log if nothing has changed."""
    own = proxy._model.newest
    active, supported = proxy._query_versions()
    if supported.get(server_id) != own:
        proxy._propose_versions({"Server": server_id, "Versions": own})
        active, supported = proxy._query_versions()
    membership = proxy._client.members(proxy._timeout)
    members = [member.id for member in (*membership.voters, *membership.learners)]
    if not all(member in supported for member in members):
        return  # The last member to report its versions activates the new ones.
    common = {name: min(supported[member].get(name, 0) for member in members) for name in own}
    newer = {name: version for name, version in common.items() if version > active.get(name, 0)}
    if newer:
        proxy._propose_versions({"Versions": newer, "Switch": True})
