"""Generates the functions that write and read the calls and results of one method (design/python.md#generated-code).

Scalars and dataclasses are handled inline, and all other types by their converters.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from types import FunctionType
from typing import Any, NamedTuple, Optional, Union

from .._msgpack import SCALAR_PACKERS, pack, pack_header
from ._after_restore import marked_names
from ._codecs import Convert, Rules, decoder, encoder
from ._generator import Source, listed, scalar_classes, unpacking_lines
from ._types import RECURSIVE, SCALARS, Field, Type

SUCCESS_HEAD = pack(["", None])[:-1]  # The answer to a successful call continues with the result.
INLINE_TYPES_MAX = 90  # A dataclass with more types inside is not inlined. So no inlined value reaches DEPTH_MAX.

Values = tuple[Any, ...]
Bind = Callable[[Values, dict[str, Any]], Values]


def _is_scalar(t: Type) -> bool:
    return t.cls in SCALARS


def has_distinct_keys(t: Type) -> bool:
    """Reports whether each field is sent under a key of its own."""
    return all(field.stored == field.key for field in t.fields)


def _is_inline(t: Type) -> bool:
    if t.kind != "object" or t.layout is not None or t.optional or not has_distinct_keys(t):
        return False
    inner = list(t.walk())
    return len(inner) <= INLINE_TYPES_MAX and not any(part.kind.startswith(RECURSIVE) for part in inner)


# ---- Writing ----

_Piece = Union[bytes, str]  # Bytes of the output, or an expression that returns some.


class _Writer:
    """Writes code that converts all values before it packs any. Which error comes first can be part of a result."""

    def __init__(self, source: Source, arguments: bool) -> None:
        self._source, self._arguments = source, arguments
        self._lines: list[str] = []

    def convert(self, t: Type, value: str, depth: int) -> list[_Piece]:
        """Adds the lines that convert a variable, which has ``depth`` containers around it. Returns its output."""
        constant = self._source.constant
        if _is_inline(t):
            return self._convert_fields(t, value, depth)
        conversion = f"{value} = {constant(encoder(t, self._arguments))}({value})"
        self._lines.append(f"if type({value}) is not {constant(t.cls)}: {conversion}" if _is_scalar(t) and not t.choices else conversion)
        if t.cls in SCALAR_PACKERS and not t.optional:
            return [f"{constant(SCALAR_PACKERS[t.cls])}({value})"]
        return [f"pack({value}, {-depth})"]

    def _convert_fields(self, t: Type, value: str, depth: int) -> list[_Piece]:
        constant, cls = self._source.constant, self._source.constant(t.cls)
        self._lines.append(f"if type({value}) is not {cls}: raise type_mismatch({value}, {cls}.__name__)")
        pieces: list[_Piece] = [pack_header("dict", len(t.fields))]
        for field in t.fields:
            inner = self._source.variable()
            self._lines.append(f"{inner} = getattr({value}, {constant(field.name)})")
            pieces += pack(field.key), *self.convert(field.type, inner, depth + 1)
        return pieces

    def returning(self, pieces: Iterable[_Piece]) -> list[str]:
        """Returns all lines, and one that returns the output."""
        merged: list[_Piece] = []
        for piece in pieces:
            if isinstance(piece, bytes) and merged and isinstance(merged[-1], bytes):
                merged[-1] += piece
            else:
                merged.append(piece)
        expressions = [self._source.constant(piece) if isinstance(piece, bytes) else piece for piece in merged]
        return [*self._lines, f"return b''.join({listed(expressions)})"]


def call_writer(head: bytes, arguments: Sequence[Field], positional: bool, bind: Bind) -> Callable[[Values, dict[str, Any]], bytes]:
    """Returns a function that encodes a call. ``bind`` returns a value for each of ``arguments``. It is skipped if a call
    gives them all by position, and ``positional`` allows that."""
    source = Source()
    writer, values = _Writer(source, arguments=True), [source.variable() for _ in arguments]
    # If two arguments share a key, the later one supplies the value.
    by_key = {field.key: writer.convert(field.type, value, 2) for field, value in zip(arguments, values)}
    pieces: list[_Piece] = [head, pack_header("dict", len(by_key))]
    for key, output in by_key.items():
        pieces += pack(key), *output
    binding = f"arguments = {source.constant(bind)}(arguments, named)"
    lines = [f"if named or len(arguments) != {len(values)}: {binding}" if positional else binding, f"{listed(values)} = arguments"]
    write: Callable[[Values, dict[str, Any]], bytes] = source.function("write_call", "arguments, named", [*lines, *writer.returning(pieces)])
    return write


def _answer_lines(source: Source, result: Type, check: Optional[Convert]) -> list[str]:
    writer = _Writer(source, arguments=False)
    *lines, last = writer.returning([SUCCESS_HEAD, *writer.convert(result, "result", 1)])
    return [*lines, last] if check is None else ["returned = result", *lines, f"{source.constant(check)}(returned)", last]


def answer_writer(result: Type, check: Optional[Convert]) -> Callable[[Any], bytes]:
    """Returns a function that encodes the answer to a successful call. It shows each valid result to ``check``."""
    source = Source()
    write: Callable[[Any], bytes] = source.function("write_answer", "result", _answer_lines(source, result, check))
    return write


# ---- Reading ----


def _only_constructor(cls: Any) -> Any:
    """Returns the ``__init__`` of a class, or None if a metaclass or a ``__new__`` sees its arguments too."""
    own_new = any("__new__" in vars(base) for base in cls.__mro__[:-1])
    return None if own_new or type(cls) is not type else inspect.getattr_static(cls, "__init__")


def _takes_by_position(method: Any, names: list[str]) -> bool:
    """Reports whether a method cannot tell these arguments by position, which is faster, from the same ones by name. The
    wrapper of a decorator usually can."""
    if type(method) is not FunctionType:
        return False
    code = method.__code__
    return code.co_posonlyargcount <= 1 and code.co_argcount > 0 and list(code.co_varnames[1 : code.co_argcount]) == names


class _Reader:
    """Writes code that reads the usual encoding of a value from ``data``: each field, in order, with its exact type."""

    def __init__(self, source: Source, head: bytes, rules: Rules, checker: Optional[Callable[[Type], Convert]] = None) -> None:
        self._source, self._rules, self._checker = source, rules, checker
        self._expected = head  # These bytes must come next, and no line has checked them yet.
        self._lines = ["at = 0"]
        self.values: list[str] = []  # The variables that receive plain values.
        self.has_converters = False

    def read_fields(self, t: Type, depth: int, method: Any) -> list[str]:
        """Adds the lines that read a map. Returns the arguments that pass its typed values to ``method``."""
        self._expected += pack_header("dict", len(t.fields))
        values = {}
        for field in t.fields:
            self._expected += pack(field.key)
            values[field.name] = self.read(field.type, depth + 1, None if t.cls is None else field.default)
        if _takes_by_position(method, list(values)):
            return list(values.values())
        return [f"**{{{', '.join(f'{self._source.constant(name)}: {value}' for name, value in values.items())}}}"]

    def read(self, t: Type, depth: int, default: Optional[Callable[[], Any]] = None) -> str:
        """Adds the lines that read a value. Returns an expression for the typed value."""
        constant = self._source.constant
        if _is_inline(t) and not t.constructed and all(field.init for field in t.fields) and not marked_names(t.cls):
            return f"{constant(t.cls)}{listed(self.read_fields(t, depth, _only_constructor(t.cls)))}"
        self._check_expected()
        self.values.append(value := self._source.variable())
        unpacking = f"{value}, at = unpack_at(data, at, {depth})"
        if _is_scalar(t):
            classes = scalar_classes(t)
            self._lines += unpacking_lines(self._source, classes, value, [unpacking, f"if type({value}) not in {constant(classes)}: return None"])
            return value
        self._lines.append(unpacking)
        if t.kind == "any":
            return value
        self.has_converters = True
        if self._checker is not None:
            self._lines.append(f"{value} = {constant(self._checker(t))}({value})")
        return f"{constant(decoder(t, self._rules, default))}({value})"

    def _check_expected(self) -> None:
        if self._expected:
            constant = self._source.constant
            self._lines += f"if not data.startswith({constant(self._expected)}, at): return None", f"at += {constant(len(self._expected))}"
            self._expected = b""

    def function(self, name: str, expressions: Iterable[str]) -> Callable[[bytes], Optional[Values]]:
        """Returns a function that returns the expressions. For any other data it returns None, and leaves it to the
        general code to accept that data or to explain what is wrong."""
        self._check_expected()
        lines = ["try:", *(f"    {line}" for line in self._lines), "except Exception:", "    return None"]
        # The expressions may raise: the general code would run their constructors again.
        lines.append(f"return {listed(expressions)} if at == len(data) else None")
        read: Callable[[bytes], Optional[Values]] = self._source.function(name, "data", lines)
        return read


def answer_reader(result: Type) -> Callable[[bytes], Optional[Values]]:
    """Returns a function that returns a tuple with the result if it is given the usual answer to a successful call."""
    reader = _Reader(Source(), SUCCESS_HEAD, Rules.RESULT)
    return reader.function("read_answer", [reader.read(result, 1)])


class UsualCall(NamedTuple):
    """Executes the calls of a command that have the usual encoding."""

    read: Callable[[bytes], Optional[Values]]  # It returns checked plain values, and runs no code of the application.
    execute: Callable[[Any, Values], bytes]  # It takes the state and those values, and returns the answer.
    checks_only_types: bool  # ``read`` accepts a call whatever the values of its scalars are.


def usual_call(
    head: bytes, call: Type, checker: Callable[[Type], Convert], function: Callable[..., Any], find: Optional[Convert], result: Type,
    check_result: Optional[Convert],
) -> UsualCall:  # fmt: skip
    """``checker`` returns the schema's check for an argument or a field. ``find`` returns the object of a part."""
    source = Source()
    reader = _Reader(source, head, Rules.CALL, checker)
    arguments = reader.read_fields(call, 1, function)
    owner = "state" if find is None else f"{source.constant(find)}(state)"
    lines = [
        f"{listed(reader.values)} = values",
        f"result = {source.constant(function)}{listed([owner, *arguments])}",
        *_answer_lines(source, result, check_result),
    ]
    return UsualCall(reader.function("read_call", reader.values), source.function("execute", "state, values", lines), not reader.has_converters)
