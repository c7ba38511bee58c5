"""Runs the state machine checks on a replicated class, with method calls in place of bytes."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import pathlib
import random
import uuid
from collections.abc import Callable, Iterable
from typing import Any, BinaryIO, NoReturn, Optional, cast

from .._classes._replicated import Method, Model
from .._connection import Connection, Options, Target, for_schema
from .._decoded_calls import decode_call
from .._links import BlockingRequests
from .._machine import Entry
from .._msgpack import pack
from .._proxy import new_proxy
from .._replica import Replica
from .._report import Finding
from .._values._codecs import encoder
from .._values._forms import DECLARED_FORMS
from .._values._schema import Schema
from .._values._types import LOOSE, SCALARS, Type

MakeCall = Callable[[Any, random.Random], object]

_RECURSIONS_MAX = 2  # After so many, a recursive value ends as soon as its type allows.

# The values are few, so that calls often concern the same key.
_VALUES: dict[Any, list[Any]] = {
    type(None): [None], bool: [False, True], int: [0, 1, 1, 2, 3, -1, 100], float: [0.0, 0.5, 1.0, 30.0, -1.0],
    str: ["", "a", "b", "c", "é"], bytes: [b"", b"a", b"\xff"],
    datetime.date: [datetime.date(2024, 2, 29), datetime.date(2025, 1, 1)],
    datetime.datetime: [datetime.datetime(2025, 1, day, 12, tzinfo=datetime.timezone.utc) for day in (1, 2, 31)],
    datetime.time: [datetime.time(0), datetime.time(23, 59, 59)],
    datetime.timedelta: [datetime.timedelta(seconds=seconds) for seconds in (0, 1.5, 86400, -1)],
    decimal.Decimal: [decimal.Decimal(text) for text in ("0", "0.10", "19.99", "-1")],
    uuid.UUID: [uuid.UUID(int=number) for number in (1, 2, 3)],
    bytearray: [bytearray(), bytearray(b"a")],
    **{cls: [cls(f"/{number}" if issubclass(cls, pathlib.PurePath) else number) for number in (1, 2, 3)] for cls in DECLARED_FORMS},
}  # fmt: skip


def _random_plain(t: Type, rng: random.Random, recursions: int = 0) -> Any:
    """Returns a plain value of a type. It runs no constructor, which could refuse the value."""

    def inner(other: Type) -> Any:
        return _random_plain(other, rng, recursions)

    ending = recursions >= _RECURSIONS_MAX
    if t.optional and (ending or rng.random() < 0.25):
        return None
    if t.target is not None:  # If the type has no finite value, the servers refuse the None.
        return None if recursions > 2 * _RECURSIONS_MAX else _random_plain(dataclasses.replace(t.target, optional=False), rng, recursions + 1)
    if t.kind == "any":
        return rng.choice([None, 0, 1, 1.5, "a", "b", [1, "a"], {"a": 1}])
    if t.kind == LOOSE:
        return encoder(t)(rng.choice([0, 1, 2, 1.5, "a", "b", "c", (1, "a")]))
    if t.has_fields:
        return {field.key: inner(field.type) for field in t.fields if not field.omissible or rng.random() < 0.5}
    if t.variants:
        finite = [variant for variant in t.variants if ending and not any(part.target for part in variant.type.walk())]
        name, cls, member = rng.choice(finite or t.variants)
        return inner(member) if cls in SCALARS else [name, inner(member)]
    if t.choices:
        return encoder(t)(rng.choice(t.choices))
    if t.members:
        return rng.choice(sorted(t.members))
    if t.form is not None:
        return t.form.write(rng.choice(_VALUES[t.cls]))
    if t.fixed:
        return list(map(inner, t.children))
    if not t.children:
        return rng.choice(_VALUES[t.cls])
    items = [inner(t.children[0]) for _ in range(0 if ending else rng.randrange(4))]
    if t.cls is not dict:
        return items
    if t.paired:
        return [[inner(t.inner[0]), item] for item in items]
    return {inner(t.key_type) if t.key_type else rng.choice(t.key_choices or _VALUES[t.key]): item for item in items}


class _Recorded(BaseException):
    """Ends a test's function at its first call. The arguments are the Method and the encoded call."""


class _Recorder:
    """Takes the place of a Connection."""

    requests, client = BlockingRequests(cast(Any, None)), None

    def __init__(self, model: Model, previous: Optional[Model]) -> None:
        self._model, self._schema = model, None if previous is None else Schema(previous.items)

    def encode(self, method: Method, arguments: tuple[Any, ...], named: dict[str, Any]) -> NoReturn:
        call = method.encode_call(arguments, named)
        raise _Recorded(method, call if self._schema is None else for_schema(self._model, method, arguments, named, call, self._schema))

    def call(self, method: Method, arguments: tuple[Any, ...], named: dict[str, Any], options: Options) -> NoReturn:
        self.encode(method, arguments, named)


def call_generator(model: Model, kind: str, make_call: Optional[MakeCall], previous: Optional[Model] = None) -> Optional[Callable[[random.Random], bytes]]:
    """Returns a function that encodes a random "command" or "query", or None if the class has no such method. The calls of
    ``make_call`` are encoded as during a rollout from ``previous``, so without the defaults that it lacks."""
    methods = [method for _, method in sorted(model.methods.items()) if method.kind == kind and not method.is_watch]
    proxy = new_proxy(Target(cast(Connection, _Recorder(model, previous)), model.root, Options(None)))

    def generate(rng: random.Random) -> bytes:
        if make_call is None:
            method = rng.choice(methods)
            return method.call_head + pack(_random_plain(method.call, rng), -1)
        try:
            make_call(proxy, rng)
        except _Recorded as recorded:
            method, call = recorded.args
            if method.kind != kind:
                raise TypeError(f"the function passed as {kind} called {method.name}, which is a {method.kind}") from None
            return bytes(call)
        raise TypeError(f"the function passed as {kind} must call a {kind} of its first argument")

    return generate if methods or make_call else None


class CheckedReplica(Replica):
    """A Replica that fails if its object breaks an invariant. It adds to ``losses`` the stored data that its release discards,
    and to ``refusals`` the first write that each of its tables refuses."""

    def __init__(self, kind: type, invariant: Optional[Callable[[Any], object]], losses: dict[str, str], refusals: dict[str, str]) -> None:
        super().__init__(kind)
        self._invariant = invariant
        self._losses = losses

        def keep_first(table: str, cause: str) -> None:
            refusals.setdefault(table, cause)

        self._tables.report_refusals(keep_first)

    def restore(self, reader: BinaryIO) -> None:
        super().restore(reader)
        self._losses.update(self._next.endangered)

    def apply(self, entry: Entry) -> bytes:
        result = super().apply(entry)
        self._require_invariant()
        return result

    def _report_timer(self, field: str, key: str, error: Optional[Exception]) -> None:
        if error is not None:  # No caller would learn of it.
            raise error
        self._require_invariant()

    def _require_invariant(self) -> None:
        held = None if self._invariant is None else self._invariant(self.state)
        if held is not None and not held:
            raise AssertionError(f"the invariant does not hold for {self.state!r:.1000}")


def describe_calls(kind: type, findings: Iterable[Finding]) -> str:
    """Returns the commands of findings as method calls."""

    def describe(command: bytes) -> str:
        try:
            return str(decode_call(kind, command) or command)
        except Exception:  # The check has damaged the command, or a constructor refuses an argument.
            return str(command)

    scripts = [finding.script or ([finding.command] if finding.command else []) for finding in findings]
    blocks = ["".join(f"\n    {describe(step.command):.300}" for step in script) for script in scripts if script]
    return "".join(f"\nThe commands as calls:{block}" for block in dict.fromkeys(blocks))
