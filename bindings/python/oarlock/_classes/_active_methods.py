"""The methods of a replicated class, as the active schema describes them."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable
from typing import Any, Generic, Optional, TypeVar

from .._values._active_types import ActiveTypes
from .._values._codecs import Rules, decoder, encoder, initial_value
from .._values._generated import UsualCall, answer_writer, usual_call
from .._values._generated_packers import has_distinct_keys
from .._values._schema import ProgramMismatch, Schema, items_of, lacks_version
from .._values._types import Field
from ._lint._sent_values import result_check
from ._pages import PAGE_BYTES_MAX, USUAL_TAIL, with_page_size
from ._replicated import Method, Model

T = TypeVar("T")


class ActiveMethod:
    """A method as the active schema describes it. This program may have a different one, or none."""

    def __init__(self, model: Model, types: ActiveTypes, kind: str, name: str) -> None:
        schema = types.schema
        self._model, self._schema, self._name, self._version = model, schema, name, schema.versions[kind, name]
        path = f"{kind} {name}/{self._version}"
        self._labels = model.labels
        self._method = next((method for method in model.methods.values() if method.call.path == path), None)
        if self._method is not None:
            self._call = schema.for_decoding(types.of(self._method.call), (table.row for table in model.tables))
            self._labels = {**{t.path: t.cls.__name__ for t in self._call.walk() if t.cls and (t.has_fields or t.members)}, **model.labels}
            self._complete = types.covers(self._call)
            self._decoders = {field.key: (field.name, decoder(field.type, Rules.CALL)) for field in self._call.fields}
            self._result = types.result(self._method.result)
            self._check_result = result_check(self._result)
            self._write_answer = answer_writer(self._result, self._check_result)
        self.check = schema.checker(path, self._labels, is_new=True)
        self._check_executed = self.check if kind == "query" else schema.checker(path, self._labels)

    def require(self, checked: dict[str, Any]) -> Method:
        """Raises ProgramMismatch unless this program can execute a call that ``check`` has returned."""
        method = self._method
        if method is None:
            raise lacks_version(self._model.kind, self._name, self._version)
        if not self._complete:
            self._schema.require_value(self._call, checked)
        if len(checked) < len(self._decoders):
            for field in method.call.fields:
                if field.default is None and field.key not in checked:
                    raise ProgramMismatch(f"{field.type.where} is missing from a call that the group accepts: give that argument a default")
        return method

    def execute(self, state: Any, sent: dict[str, Any]) -> bytes:
        """Returns the answer to a call."""
        checked = self._check_executed(sent)
        method, decoders = self.require(checked), self._decoders
        arguments = {decoders[key][0]: decoders[key][1](value) for key, value in checked.items()}
        if len(arguments) < len(decoders):
            arguments.update((field.name, _copy_default(field)) for field in self._call.fields if field.key not in checked)
        return self._write_answer(method.invoke(method.owner.find(state), **arguments))

    def usual_calls(self) -> dict[bytes, UsualCall]:
        """Returns generated code by the head of its calls. It accepts only calls that ``execute`` would run with the same
        arguments. There is none unless the schema describes exactly this program's arguments."""
        method, schema, labels = self._method, self._schema, self._labels
        if method is None or not self._complete or not has_distinct_keys(method.call):
            return {}
        if any(" default=" not in item for item in set(items_of(self._call)) - schema.items):  # A usual call omits nothing.
            return {}
        find = method.owner.find if method.owner.attributes else None
        head, tail = method.call_head, b""
        if method.kind == "query":
            head, tail = with_page_size(head, PAGE_BYTES_MAX).removesuffix(USUAL_TAIL), USUAL_TAIL
        usual = usual_call(
            head, tail, self._call, lambda t: schema.checker(t.path, labels, is_new=True), method.invoke, find, self._result, self._check_result
        )
        return {head: usual._replace(is_watch=method.is_watch)}


def limit_decimals(own: Schema, method: Optional[Method], sent: dict[str, Any]) -> None:
    """Raises OverflowError as ``check`` does, for a call to a group that has no schema, such as the first call of a new group."""
    if method is not None and (check := _limiting_checker(own, method)) is not None:
        with contextlib.suppress(TypeError):  # Such a group has other rules for types, and applies them in the execution.
            check(sent)


@functools.lru_cache(maxsize=256)
def _limiting_checker(own: Schema, method: Method) -> Optional[Callable[[Any], Any]]:
    may_hold_decimals = method.call.holds_loose_values or any(t.kind == "Decimal" for t in method.call.walk())
    return own.checker(method.call.path, {}, is_new=True) if may_hold_decimals else None


def _copy_default(field: Field) -> Any:
    """Returns a default as if a caller had sent it, so that the state never shares a list with a function."""
    default = initial_value(field)
    try:
        return decoder(field.type, Rules.CALL)(encoder(field.type)(default))
    except TypeError:  # The default does not have the declared type, as in `name: str = None`.
        return default


class AdmittedCalls(Generic[T]):
    """The parsed calls that a leader keeps between admission and execution. Equal commands have equal ones, so it does
    not matter which entry takes one. Each is taken once, because a method may keep or change its arguments."""

    BYTES_MAX = 256 << 10

    def __init__(self) -> None:
        self.calls: dict[bytes, T] = {}
        self._bytes = 0

    def keep(self, command: bytes, call: T) -> None:
        if len(command) > self.BYTES_MAX or command in self.calls:
            return
        if self._bytes + len(command) > self.BYTES_MAX:  # Start again, because some commands are never executed.
            self.calls.clear()
            self._bytes = 0
        self.calls[command] = call
        self._bytes += len(command)

    def take(self, command: bytes) -> Optional[T]:
        call = self.calls.pop(command, None) if self.calls else None
        if call is not None:
            self._bytes -= len(command)
        return call
