"""Generates the functions that write and read the calls and results of one method (design/python.md#generated-code).

They handle the usual values of common types themselves, and pass all others to the converters.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Iterable, Sequence
from types import FunctionType
from typing import Any, NamedTuple, Optional

from .._msgpack import pack, pack_header
from ._after_restore import marked_names
from ._codecs import Convert, Rules, decoder
from ._generated_packers import Packers, head_of_fields, is_generated
from ._generator import (
    COUNTED_LOOP, Source, counting_lines, dict_of, first_of, indented, key_type, listed, own_fields, parsing_cases, scalar_classes,
    setting_lines, unpacking_lines,
)  # fmt: skip
from ._records import FIELDS_SET
from ._types import SCALARS, Field, Type

SUCCESS_HEAD = pack(["", None])[:-1]  # The answer to a successful call continues with the result.
INLINE_DEPTH_MAX = 12  # Deeper values are read by their converters, because Python limits how deeply blocks nest.

Values = tuple[Any, ...]
Bind = Callable[[Values, dict[str, Any]], Values]


# ---- Writing ----


def call_writer(head: bytes, arguments: Sequence[Field], positional: bool, bind: Bind) -> Callable[[Values, dict[str, Any]], bytes]:
    """Returns a function that encodes a call. ``bind`` returns a value for each of ``arguments``. It is skipped if a call
    gives them all by position, and ``positional`` allows that."""
    source = Source()
    packers, values = Packers(source, arguments=True), [source.variable() for _ in arguments]
    binding = f"arguments = {source.constant(bind)}(arguments, named)"
    lines = [f"if named or len(arguments) != {len(values)}: {binding}" if positional else binding, f"{listed(values)} = arguments"]
    by_key = {}
    for field, value in zip(arguments, values):
        naming = f"except TypeError as error: raise {source.constant(functools.partial(_naming_argument, field))}(error)"
        lines += "try:", *indented(packers.packing_lines(field.type, value, 2)), naming
        by_key[field.key] = field, value  # If two arguments share a key, the later one supplies the value.
    pieces = [source.constant(head + pack_header("dict", len(by_key)))]
    for key, (_, value) in by_key.items():
        pieces += source.constant(pack(key)), value
    sent = [f"({source.constant(field)}, {value})" for field, value in by_key.values()]
    lines += f"try: return b''.join({listed(pieces)})", "except TypeError: pass", f"raise {source.constant(_first_failure)}({listed(sent)})"
    write: Callable[[Values, dict[str, Any]], bytes] = source.function("write_call", "arguments, named", lines)
    return write


def _naming_argument(argument: Field, error: Exception) -> Exception:
    """Only a caller sees these errors. Those of the servers are replicated results, which must keep their texts."""
    prefix = f"{argument.type.where}: "
    if type(error) is TypeError and not str(error).startswith(prefix):
        error.args = (f"{prefix}{error}",)
    return error


def _first_failure(pieces: Iterable[tuple[Field, Any]]) -> Exception:
    return next(_naming_argument(argument, piece) for argument, piece in pieces if isinstance(piece, Exception))


def _answer_lines(source: Source, result: Type, check: Optional[Convert]) -> list[str]:
    packers = Packers(source, arguments=False)
    lines = packers.packing_lines(result, "result", 1)
    if check is not None:
        lines = ["returned = result", *lines, f"{source.constant(check)}(returned)"]
    return [*lines, *packers.joining_lines(listed([source.constant(SUCCESS_HEAD), "result"]), "raise")]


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


def _arguments_for(source: Source, method: Any, values: dict[str, str]) -> list[str]:
    return list(values.values()) if _takes_by_position(method, list(values)) else [f"**{dict_of(source, values)}"]


def _is_inline(t: Type, depth: int) -> bool:
    if depth > INLINE_DEPTH_MAX or not is_generated(t):
        return False
    return not t.has_fields or (not t.constructed and all(field.init for field in t.fields) and not marked_names(t.cls))


class _Reader:
    """Writes code that reads the usual encoding of a value from ``data``: each field, in order, with its exact type."""

    def __init__(self, source: Source, head: bytes, rules: Rules, checker: Optional[Callable[[Type], Convert]] = None) -> None:
        self._source, self._rules, self._checker = source, rules, checker
        self._expected = head  # These bytes must come next, and no line has checked them yet.
        self._lines = ["at = 0"]
        self.values: list[str] = []  # The variables that receive plain values.
        self.checks_only_types = True
        self.has_free_shape = False

    def read_fields(self, t: Type, depth: int) -> dict[str, str]:
        """Adds the lines that read a map. Returns an expression for each typed value, by name."""
        self._expected += head_of_fields(t, self._rules is Rules.RESULT)
        values = {}
        for field in t.fields:
            self._expected += pack(field.key)
            if field.name == FIELDS_SET:
                values[field.name] = self._read_set_fields(t, field.type, depth + 1)
            else:
                values[field.name] = self.read(field.type, depth + 1, None if t.cls is None else field.default)
        return values

    def read(self, t: Type, depth: int, default: Optional[Callable[[], Any]] = None) -> str:
        """Adds the lines that read a value. Returns an expression for the typed value."""
        if _is_inline(t, depth):
            return self._read_optional(t, depth) if t.optional else self._read_composite(t, depth)
        value = self._read_plain(t, depth)
        if cases := parsing_cases(self._source, t, value):
            self.checks_only_types = False
            # Only the check has the limits of a Decimal, and each text that a case accepts is within them.
            checked = f"{self._source.constant(self._checker(t))}({value})" if self._checker and t.kind == "Decimal" else value
            self._lines.append(f"{value} = {first_of(cases, f'{self._source.constant(decoder(t, self._rules))}({checked})')}")
            return value
        return self._converted(t, value, default)

    def _new_value(self) -> str:
        self._check_expected()
        self.values.append(self._source.variable())
        return self.values[-1]

    def _read_plain(self, t: Type, depth: int) -> str:
        value, classes = self._new_value(), scalar_classes(t)
        general = [f"{value}, at = unpack_at(data, at, {depth})"]
        if t.cls in SCALARS:
            general.append(f"if type({value}) not in {self._source.constant(classes)}: return None")
        elif t.kind == "any":
            general.append(f"if type({value}) is dict and None in {value}: return None")  # It may be a loose value.
        self._lines += general if t.kind == "any" else unpacking_lines(self._source, [t.form.plain] if t.form else classes, value, general)
        return value

    def _converted(self, t: Type, value: str, default: Optional[Callable[[], Any]] = None) -> str:
        self.has_free_shape |= t.kind == "any"
        if t.cls in SCALARS or t.kind == "any":
            return value
        self.checks_only_types = False
        if self._checker is not None:
            self._lines.append(f"{value} = {self._source.constant(self._checker(t))}({value})")
        return f"{self._source.constant(decoder(t, self._rules, default))}({value})"

    def _end_block(self, start: int, *head: str) -> None:
        """Makes the lines from ``start`` the body of a statement."""
        self._check_expected()
        self._lines[start:] = *head, *indented(self._lines[start:])

    def _read_optional(self, t: Type, depth: int) -> str:
        is_none = self._new_value()
        start, first = len(self._lines), len(self.values)
        typed = self._read_composite(t, depth)
        unused = (f"{value} = None" for value in self.values[first:])
        self._end_block(start, f"if {is_none} := data[at] == 0xC0:", *indented(["at += 1", *unused]), "else:")
        return f"(None if {is_none} else {typed})"

    def _read_composite(self, t: Type, depth: int) -> str:
        if t.has_fields:
            return self._instance(t, self.read_fields(t, depth))
        if not t.fixed:
            return self._read_items(t, depth)
        self.checks_only_types = False  # A shape does not have the length.
        self._expected += pack_header("list", len(t.children))
        return listed([self.read(inner, depth + 1) for inner in t.children])

    def _instance(self, t: Type, values: dict[str, str]) -> str:
        source, maker = self._source, t.record or t.layout
        if maker is None:
            return f"{source.constant(t.cls)}{listed(_arguments_for(source, _only_constructor(t.cls), values))}"
        parameters = {name: source.variable() for name in values}
        lines = [f"value = {source.constant(maker.blank)}()", *setting_lines(source, t, parameters, t.keys), "return value"]
        return f"{source.constant(source.function('build', ', '.join(parameters.values()), lines))}{listed(values.values())}"

    def _read_set_fields(self, model: Type, t: Type, depth: int) -> str:
        """Accepts only a short list of the model's own keys, because ``setting_lines`` caches it."""
        self._check_expected()
        start, constant = len(self._lines), self._source.constant
        value, keys = self._read_items(t, depth), constant(frozenset(model.keys.values()))
        self._lines.append(f"if len({value}) > len({keys}) or not {keys}.issuperset({value}): return None")
        # If all fields are set, one comparison replaces the reading of their keys.
        every = sorted(field.key for field in own_fields(model))
        is_complete = f"data[at : (end := at + {constant(len(pack(every)))})] == {constant(pack(every))}"
        self._end_block(start, f"if {is_complete}: {value}, at = {constant(tuple(every))}, end", "else:")
        return value

    def _read_items(self, t: Type, depth: int) -> str:
        """Reads a list or a dict whose items are rows of plain values."""
        value, is_dict = self._new_value(), t.cls is dict
        start, first = len(self._lines), len(self.values)
        key = typed_key = ""
        if is_dict:  # A key stays plain, because two texts can stand for one key.
            typed_key = self._converted(key_type(t), self._read_plain(key_type(t), depth + 1))
            key, self.has_free_shape = self.values.pop(), True
        item = self.read(t.children[0], depth + 1)
        row = self.values[first] if len(self.values) == first + 1 else listed(self.values[first:])
        del self.values[first:]
        self._lines.append(f"{value}[{key}] = {row}" if is_dict else f"{value}.append({row})")
        self._end_block(start, *counting_lines(t), f"{value} = {'{}' if is_dict else '[]'}", COUNTED_LOOP)
        if (typed_key, item) == (key, row):
            return f"tuple({value})" if t.cls is tuple else value
        if is_dict:
            return f"{{{typed_key}: {item} for {key}, {row} in {value}.items()}}"
        return f"{t.cls.__name__}({item} for {row} in {value})"  # A generator treats StopIteration as the converter does.

    def _check_expected(self) -> None:
        if self._expected:
            constant = self._source.constant
            self._lines.append(f"if data[at : (at := at + {constant(len(self._expected))})] != {constant(self._expected)}: return None")
            self._expected = b""

    def function(self, name: str, expressions: Iterable[str], tail: bytes = b"") -> Callable[[bytes], Optional[Values]]:
        """Returns a function that returns the expressions. For any other data it returns None, and leaves it to the
        general code to accept that data or to explain what is wrong."""
        self._expected += tail
        self._check_expected()
        lines = ["try:", *indented(self._lines), "except Exception:", "    return None"]
        # The expressions may raise: the general code would run their constructors again.
        lines.append(f"return {listed(expressions)} if at == len(data) else None")
        read: Callable[[bytes], Optional[Values]] = self._source.function(name, "data", lines)
        return read


def answer_reader(result: Type) -> Callable[[bytes], Optional[Values]]:
    """Returns a function that returns a tuple with the result if it is given the usual answer to a successful call."""
    reader = _Reader(Source(), SUCCESS_HEAD, Rules.RESULT)
    return reader.function("read_answer", [reader.read(result, 1)])


class UsualCall(NamedTuple):
    """Executes the calls of a method that have the usual encoding."""

    read: Callable[[bytes], Optional[Values]]  # It returns checked plain values, and runs no code of the application.
    execute: Callable[[Any, Values], bytes]  # It takes the state and those values, and returns the answer.
    checks_only_types: bool  # The schema accepts a call whatever the values of its scalars and the lengths of its lists are.
    has_free_shape: bool  # A caller chooses keys or types, so the calls can have any number of shapes.
    usage: Any = None  # The replica's CommandUsage, if this is a command.
    is_watch: bool = False


def usual_call(
    head: bytes, tail: bytes, call: Type, checker: Callable[[Type], Convert], function: Callable[..., Any], find: Optional[Convert],
    result: Type, check_result: Optional[Convert],
) -> UsualCall:  # fmt: skip
    """``checker`` returns the schema's check for an argument or a field. ``find`` returns the object of a part."""
    source = Source()
    reader = _Reader(source, head, Rules.CALL, checker)
    arguments = _arguments_for(source, function, reader.read_fields(call, 1))
    owner = "state" if find is None else f"{source.constant(find)}(state)"
    lines = [
        f"{listed(reader.values)} = values",
        f"result = {source.constant(function)}{listed([owner, *arguments])}",
        *_answer_lines(source, result, check_result),
    ]
    read, execute = reader.function("read_call", reader.values, tail), source.function("execute", "state, values", lines)
    return UsualCall(read, execute, reader.checks_only_types, reader.has_free_shape)
