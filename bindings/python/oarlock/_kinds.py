"""The kinds of a server, and the state machines of its shards."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Optional, Union

from ._ffi import _abi, _header, _inputs
from ._machine import StateMachine, declaration, worker_flags


@dataclass(frozen=True)
class ShardInfo:
    """Tells a kind which shard a state machine is for."""

    group: int
    """The id of the shard's Raft group, which the cluster never uses again."""
    set: str
    """The name of the shard set."""
    kind: str
    number: int
    """From 0 to ``count`` - 1."""
    count: int
    dir: Optional[Path]
    """A path in the data directory for this replica's own storage, or None if the log is in memory. The server does not
    create the directory, but deletes it when the shard leaves."""


@dataclass(frozen=True)
class Kind:
    """Creates the state machines of shards. If you need only ``create``, pass that function instead of a Kind.

    The functions run on the thread of the state machines. If one raises an exception, the server keeps running, reports
    it in ``problems``, and tries again later.
    """

    create: Callable[[ShardInfo], StateMachine]
    """Returns a new state machine: for each of the server's shards after every start, and when a shard moves to this
    server. If the state machine has a method ``close``, the server calls it when the shard leaves or the server closes."""
    drop: Optional[Callable[[ShardInfo], object]] = None
    """Deletes storage outside ``ShardInfo.dir`` after the shard has left this server. It may be called again, and for a
    shard that has no storage."""
    application: str = ""
    """This and the next two are as for ``Server``, but name the shards' state machine."""
    application_version: str = ""
    former_names: Sequence[str] = ()


Kinds = Mapping[str, Union[Kind, Callable[[ShardInfo], StateMachine]]]


def checked_kinds(kinds: Optional[Kinds]) -> dict[str, Kind]:
    """Validates the argument ``kinds``, and turns each function into a Kind."""
    checked = {}
    for name, given in (kinds or {}).items():
        kind = checked[name] = given if isinstance(given, Kind) else Kind(given)
        if not callable(kind.create) or not (kind.drop is None or callable(kind.drop)):
            raise TypeError(f"the kind {name!r} needs a function that returns a new state machine, such as `lambda shard: Store()`")
        if isinstance(kind.create, type) and hasattr(kind.create, "__oarlock_model__"):
            raise TypeError(f"the kind {name!r} needs a function: pass `lambda shard: oarlock.Replica({kind.create.__name__})`")
        if isinstance(kind.former_names, str):
            raise TypeError("former_names must be a list of names, not a str")
    return checked


def _shard_info(shard: Any) -> ShardInfo:
    directory = Path(os.fsdecode(shard.dir)) if shard.dir else None
    return ShardInfo(shard.group, shard.set.decode(), shard.kind.decode(), shard.number, shard.count, directory)


class Machines:
    """The state machines of one server. Only the main worker thread changes them."""

    def __init__(self, first: StateMachine, kinds: Optional[dict[str, Kind]] = None) -> None:
        self.by_group = {1: first}
        self._kinds = kinds or {}
        self._in_use = {id(first)}

    def register_kinds(self, server: int) -> None:
        """Tells a server that has not started which kinds it has."""
        for name in self._kinds:
            _abi.check(_abi.library().server_register_kind(server, _abi.checked_text(name, "the name of a kind"), None, None))

    def create(self, work: _header.Work) -> bytes:
        """Performs a CREATE work item."""
        info, token = _shard_info(work.shard.contents), work.shard.contents.token
        kind = self._kinds[info.kind]
        machine = kind.create(info)
        if id(machine) in self._in_use:
            raise ValueError(f"the kind {info.kind!r} returned a state machine that another group uses: create a new one in each call")
        try:
            _attach(token, kind, machine)
        except BaseException:
            _close(machine)
            raise
        self.by_group[info.group] = machine
        self._in_use.add(id(machine))
        return b""

    def destroy(self, work: _header.Work) -> bytes:
        """Performs a DESTROY work item."""
        machine = self.by_group.pop(work.group)
        self._in_use.discard(id(machine))
        _close(machine)
        return b""

    def drop(self, work: _header.Work) -> bytes:
        """Performs a DROP work item."""
        info = _shard_info(work.shard.contents)
        drop = self._kinds[info.kind].drop
        if drop is not None:
            drop(info)
        return b""


def _attach(token: int, kind: Kind, machine: StateMachine) -> None:
    options = _header.ShardMachine(pull_flags=worker_flags(machine), pull_declaration=declaration(machine).pointer())
    options.application = _abi.checked_text(kind.application or getattr(machine, "_replicated_name", ""), "application")
    options.application_version = _abi.checked_text(kind.application_version, "application_version")
    former = [_abi.checked_text(name, "a former name") for name in kind.former_names]
    options.former_names, options.former_name_count = _inputs.string_array(former), len(former)
    if machine.result_bytes_max is not None:
        options.result_bytes_max = max(1, machine.result_bytes_max)
    _abi.check(_abi.library().shard_attach(_header.Shard(token=token), options))


def _close(machine: object) -> None:
    close = getattr(machine, "close", None)
    if close is not None:
        close()
