"""Replication of ordinary classes: each method call becomes a state machine command."""

from __future__ import annotations

import builtins
import dataclasses
import inspect
import threading
import time
import typing
from collections.abc import Callable
from typing import Any, BinaryIO, NamedTuple, Optional, TypeVar, Union, overload

from ._codecs import Codec, codec_for, go_name
from ._machine import CommandError, Entry, StateMachine
from ._msgpack import pack, unpack

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

# These exceptions may occur on one server and not on another, so they stop the replica. All other exceptions become the
# result of the call.
LOCAL_FAILURES = (MemoryError, RecursionError, OSError, ImportError)
# A snapshot may nest this many levels deeper than a call, because the state stores arguments inside its own containers.
SNAPSHOT_EXTRA_DEPTH = 50
NOTHING_ACTIVE = "no command is active yet"  # A group returns this refusal until its first versions are activated.


class _MethodMark(NamedTuple):
    """The metadata that ``command`` or ``query`` attaches to a method."""

    kind: str  # The kind is "command" or "query".
    name: Optional[str]  # The name that callers use, or None if it is the method's own name.
    version: int


@overload
def command(method: F) -> F: ...
@overload
def command(*, replaces: Optional[str] = None, version: int = 1) -> Callable[[F], F]: ...
def command(method: Optional[F] = None, *, replaces: Optional[str] = None, version: int = 1) -> Union[F, Callable[[F], F]]:
    """Marks a method of a ``replicated`` class as a command. Each call is executed once on every server.

    The method must depend only on the state and its arguments, and must use no clock except ``cluster_time``.
    Exceptions are passed on to the caller but do not undo changes, so raise them before you change the state.

    ``@command(replaces="add", version=2)`` marks a new version of the method ``add``. Once every member runs a program
    that includes the new version, all servers switch to it at the same log entry. The new version must accept every
    call that the previous version accepts.
    """
    if isinstance(version, bool) or not isinstance(version, int) or version < 1 or (replaces is None) != (version == 1):
        raise TypeError(f"command(replaces={replaces!r}, version={version!r}): version must be 2 or more, and replaces must name a method")

    def mark(marked: F) -> F:
        marked.__dict__["__oarlock__"] = _MethodMark("command", replaces, version)
        return marked

    return mark if method is None else mark(method)


def query(method: F) -> F:
    """Marks a method of a ``replicated`` class as a linearizable query. The method must not change the state."""
    method.__dict__["__oarlock__"] = _MethodMark("query", None, 1)
    return method


class Method:
    """A method decorated with ``command`` or ``query``, and the types of its arguments and result."""

    def __init__(self, owner: type, attribute: str, function: Any, mark: _MethodMark) -> None:
        self.kind, self.version, self.name = mark.kind, mark.version, mark.name or attribute
        self.function, self.signature = function, inspect.signature(function)
        where, hints = f"{owner.__name__}.{attribute}", typing.get_type_hints(function)
        self.arguments: dict[str, Codec] = {}
        for parameter in list(self.signature.parameters.values())[1:]:
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD, parameter.POSITIONAL_ONLY):
                raise TypeError(f"{where}: parameter {parameter} is not supported, because arguments are sent by name")
            if parameter.name not in hints:
                raise TypeError(f"{where}: the argument {parameter.name} needs a type annotation")
            self.arguments[parameter.name] = codec_for(hints[parameter.name], f"{where}({parameter.name})")
        if "return" not in hints:
            raise TypeError(f"{where} needs a return type; use None if it returns nothing")
        self.result = codec_for(hints["return"], f"the return value of {where}")

    def encode_call(self, arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        """Encodes a call. Default arguments are filled in here, so a logged command keeps its meaning if the defaults
        change later."""
        bound = self.signature.bind(None, *arguments, **named)
        bound.apply_defaults()
        sent = {go_name(name): self.arguments[name].encode(value) for name, value in list(bound.arguments.items())[1:]}
        return pack({"Method": self.name, "Args": sent})

    def execute(self, state: Any, sent: dict[str, Any]) -> Any:
        """Calls the method with the received arguments, and returns the result as a plain value."""
        names = {go_name(name): name for name in self.arguments}
        unknown = [name for name in sent if name not in names]
        if unknown:
            # This text can be part of a replicated result: do not reword it.
            raise TypeError(f"{self.name} has version {self.version} in this cluster, which has no argument {unknown[0]}")
        arguments = {names[name]: self.arguments[names[name]].decode(value) for name, value in sent.items()}
        return self.result.encode(self.function(state, **arguments))


class Model:
    """The description of a ``replicated`` class: its state, its methods and their versions."""

    def __init__(self, kind: type) -> None:
        if not dataclasses.is_dataclass(kind):
            raise TypeError(f"{kind.__name__} must be a dataclass, whose fields are its state: put @dataclass below @oarlock.replicated")
        self.kind, self.state = kind, codec_for(kind, kind.__name__)
        self.methods: dict[str, Method] = {}  # The keys are attribute names.
        self.commands: dict[tuple[str, int], Method] = {}
        for attribute, function in inspect.getmembers(kind, inspect.isfunction):
            mark = getattr(function, "__oarlock__", None)
            if mark is not None:
                self._add_method(attribute, Method(kind, attribute, function, mark))
        self.newest = {name: max(v for n, v in self.commands if n == name) for name, _ in self.commands}
        for name, version in self.commands:
            if version > 1:
                self._check_successor(name, version)
        try:
            self.initial_state()
        except TypeError as error:
            raise TypeError(f"{kind.__name__}() must create the initial state when called without arguments: {error}") from error

    def initial_state(self) -> Any:
        """Returns the initial state, normalized as if restored from a snapshot: 0 in a float field becomes 0.0."""
        return self.state.decode(self.state.encode(self.kind()))

    def _add_method(self, attribute: str, method: Method) -> None:
        self.methods[attribute] = method
        if method.kind == "command":
            if (method.name, method.version) in self.commands:
                raise TypeError(f"{self.kind.__name__} has two methods marked as version {method.version} of {method.name}")
            self.commands[method.name, method.version] = method

    def _check_successor(self, name: str, version: int) -> None:
        before = max((v for n, v in self.commands if n == name and v < version), default=0)
        if before == 0:
            return  # The older versions were removed from the program after no log contained them any more.
        old, new = self.commands[name, before], self.commands[name, version]
        extra = [p for p in list(new.signature.parameters.values())[1:] if p.name not in old.arguments and p.default is p.empty]
        if extra or not set(old.arguments) <= set(new.arguments):
            raise TypeError(f"{self.kind.__name__}: version {version} of {name} must accept every call of version {before}")


def get_model(kind: Any) -> Model:
    """Returns the Model of a ``replicated`` class. Raises TypeError for any other class."""
    model = kind.__dict__.get("__oarlock_model__") if isinstance(kind, type) else None
    if not isinstance(model, Model):
        raise TypeError(f"{getattr(kind, '__name__', kind)!s} is not a class with @oarlock.replicated")
    return model


def replicated(kind: type[T]) -> type[T]:
    """Allows ``serve`` to replicate a dataclass. The class can still be used without a cluster, for example in tests::

        @oarlock.replicated
        @dataclass
        class Stock:
            items: dict[str, int] = field(default_factory=dict)

            @oarlock.command
            def add(self, item: str, count: int = 1) -> int:
                self.items[item] = self.items.get(item, 0) + count
                return self.items[item]

    The decorator checks types and versions. Calls are sent as names and plain values, never as code or pickles.
    """
    kind.__oarlock_model__ = Model(kind)  # type: ignore[attr-defined]
    return kind


_clock = threading.local()  # _clock.nanos holds the cluster time while this thread executes a method.


def cluster_time() -> float:
    """Returns the cluster time in seconds, for use in commands. Cluster time is the same on every server, and pauses
    while the group has no leader. Outside a cluster, for example in a unit test, this returns ``time.monotonic()``."""
    nanos: Optional[int] = getattr(_clock, "nanos", None)
    return time.monotonic() if nanos is None else nanos / 1e9


def decode_answer(data: bytes) -> Any:
    """Decodes and returns the result of a call. If the call failed, raises a built-in exception or CommandError."""
    refused, result = unpack(data)
    if not refused:
        return result
    name, _, text = refused.partition(": ")
    kind = getattr(builtins, name, None)
    if isinstance(kind, type) and issubclass(kind, Exception):
        try:
            error = kind(text)
        except TypeError:  # The constructor of this exception needs more than a message.
            error = CommandError(refused)
        raise error
    raise CommandError(refused)


class Replica(StateMachine):
    """The state machine that runs a ``replicated`` class; ``state`` holds the instance of that class. ``serve`` creates
    a Replica for you. Create one yourself for ``oarlock.testing``: ``Cluster(lambda: oarlock.Replica(Stock))``."""

    results_vary = True  # The messages of built-in exceptions differ between Python versions.

    def __init__(self, kind: type) -> None:
        self.model = get_model(kind)
        self.state: Any = self.model.initial_state()
        self.active: dict[str, int] = {}  # The version of each command that the group executes.
        self.has: dict[int, dict[str, int]] = {}  # The newest versions that each server supports.
        self._time = 0

    def apply(self, entry: Entry) -> bytes:
        """Executes a method call. If the method raises an exception, the exception is encoded as the result."""
        try:
            call = unpack(entry.command)
            name, sent = call["Method"], call["Args"]
            if not isinstance(name, str) or not isinstance(sent, dict):
                raise TypeError
        except (ValueError, TypeError, KeyError):
            return pack(["this is not a call of a method", None])
        self._time = entry.time
        if name == "":
            return self._apply_versions(sent)
        if not self.active:
            return pack([NOTHING_ACTIVE, None])
        if name not in self.active:
            # This text can be part of a replicated result: do not reword it.
            return pack([f"AttributeError: {name} is not active: it becomes so when every member of the group has it", None])
        return self._execute_method(self.model.commands[name, self.active[name]], sent)

    def _execute_method(self, method: Method, sent: dict[str, Any]) -> bytes:
        _clock.nanos = self._time
        try:
            return pack(["", method.execute(self.state, sent)])
        except LOCAL_FAILURES:
            raise
        except CommandError as refusal:
            return pack([refusal.payload.decode(errors="replace") or "refused", None])
        except Exception as error:
            # An argument in JSON can contain a lone surrogate, which UTF-8 cannot encode.
            text = f"{type(error).__name__}: {error}".encode(errors="replace").decode()
            return pack([text, None])
        finally:
            _clock.nanos = None

    def _apply_versions(self, sent: dict[str, Any]) -> bytes:
        """Records which method versions a server supports, or switches the active versions. In a new group, the first
        versions reported become active."""
        versions = sent.get("Versions")
        if not isinstance(versions, dict) or not all(type(n) is str and type(v) is int for n, v in versions.items()):
            return pack(["these are not versions", None])
        if type(sent.get("Server")) is int:
            self.has[sent["Server"]] = versions
        if sent.get("Switch") is True or not self.active:
            active = {name: max(self.active.get(name, 0), versions.get(name, 0)) for name in {**self.active, **versions}}
            self._require_versions(active)
            self.active = active
        return pack(["", None])

    def _require_versions(self, active: dict[str, int]) -> None:
        """Raises an exception, which stops the server, if this program lacks any of the group's active versions."""
        for name, version in active.items():
            if (name, version) not in self.model.commands:
                raise RuntimeError(
                    f"the group uses version {version} of {name}, but {self.model.kind.__name__} on this server lacks that version: start the "
                    "server with the newer program"
                )

    def query(self, request: bytes) -> bytes:
        """Executes a query method. If the method name is empty, returns the active method versions and the versions
        that each server supports."""
        call = unpack(request)
        if call["Method"] == "":
            return pack(["", {"Active": self.active, "Has": self.has}])
        method = self.model.methods.get(call["Method"])
        if method is None or method.kind != "query":
            return pack([f"AttributeError: {self.model.kind.__name__} on this server has no query {call['Method']}", None])
        return self._execute_method(method, call["Args"])

    def snapshot(self, writer: BinaryIO) -> None:
        """Writes the state and the method versions to a snapshot."""
        writer.write(pack([self.model.state.encode(self.state), self.active, self.has, self._time], SNAPSHOT_EXTRA_DEPTH))

    def restore(self, reader: BinaryIO) -> None:
        """Restores the state and the method versions from a snapshot."""
        state, active, has, now = unpack(reader.read(), SNAPSHOT_EXTRA_DEPTH)
        read = self.model.state.decode(state)
        self._require_versions(active)
        self.state, self.active, self.has, self._time = read, active, has, now
