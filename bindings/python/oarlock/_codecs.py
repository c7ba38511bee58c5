"""Converts the arguments and results of calls between typed Python values and plain values. All converters raise
TypeError for a value of the wrong type."""

from __future__ import annotations

import collections
import decimal
import enum
from collections.abc import Callable
from typing import Any, Optional

from ._forms import Form
from ._objects import Undo, set_attribute
from ._types import KEYS, SCALARS, Field, SentAsInt, Type

Convert = Callable[[Any], Any]


class Rules(enum.Enum):
    """How a decoder makes dataclass instances."""

    LEGACY = 1  # It passes the fields to the constructor. The results of old log entries depend on this.
    CALL = 2  # The instance has exactly the values that were sent. A missing field gets its initial value.
    RESULT = 3  # As CALL, and it ignores fields that only a newer program has.


def type_mismatch(value: Any, wanted: str) -> TypeError:
    """Returns the error for a value of the wrong type."""
    # This text can be part of a replicated result: do not reword it.
    return TypeError(f"{type(value).__name__} where {wanted} is needed: {value!r:.100}")


def unknown_field(owner: str, keys: set[Any]) -> TypeError:
    """Returns the error for keys that are not fields."""
    # This text can be part of a replicated result: do not reword it.
    return TypeError(f"{owner} has no {sorted(map(str, keys))[0]}")


def encoder(t: Type, literals: bool = False) -> Convert:
    """Returns a function that converts values of type ``t`` to plain values. With ``literals``, it refuses a value that
    its Literal does not list."""
    if t.kind == "any":
        return _encode_any
    if t.kind == "object":
        return _or_none(t, _object_encoder(t, literals))
    if t.form is not None:
        convert = _form_encoder(t.cls, t.form)
    else:
        convert = _converter(t, [encoder(child, literals) for child in t.children], decoding=False)
    return _or_none(t, _literal_checker(t, convert) if literals and (t.choices or t.key_choices) else convert)


def decoder(t: Type, rules: Rules, default: Optional[Callable[[], Any]] = None) -> Convert:
    """Returns a function that converts plain values to values of type ``t``. ``default`` is that of their field."""
    if t.kind == "any":
        return lambda value: value
    if t.kind == "object":
        return _or_none(t, _object_decoder(t, rules))
    if t.form is not None:
        return _or_none(t, form_decoder(t.cls.__name__, t.form))
    convert = _converter(t, [decoder(child, rules) for child in t.children], decoding=True)
    if t.container is not None:
        return _or_none(t, lambda value: new_container(t, convert(value), default and default()))
    return _or_none(t, convert)


def new_container(t: Type, contents: Any, like: Any) -> Any:
    """Returns a Counter, defaultdict or deque. Plain values lack its factory or maximum length, so ``like`` supplies
    that, unless items would be lost."""
    if t.container is collections.deque:
        maxlen = getattr(like, "maxlen", None)
        return collections.deque(contents, maxlen if maxlen is not None and len(contents) <= maxlen else None)
    if t.container is collections.defaultdict:
        return collections.defaultdict(getattr(like, "default_factory", t.children[0].container or t.children[0].cls), contents)
    return t.container(contents)


def _literal_checker(t: Type, convert: Convert) -> Convert:
    choices = t.choices or t.key_choices

    def check(value: Any) -> Any:
        plain = convert(value)
        for item in value if t.key_choices else [value]:
            if item not in choices:
                raise type_mismatch(item, f"one of {', '.join(map(repr, choices))}")
        return plain

    return check


def initial_value(field: Field) -> Any:
    """Returns a new value for a field that was not sent or stored: its default, or else the empty value of its type."""
    return _empty_value(field.type) if field.default is None else field.default()


def _empty_value(t: Type) -> Any:
    if t.optional or t.kind == "any":
        return None
    if t.kind == "object":
        return decoder(t, Rules.CALL)({})
    if t.choices:
        return t.choices[0]
    if t.container is not None:
        return new_container(t, (), None)
    if t.form is not None:
        return t.form.empty
    return tuple(map(_empty_value, t.children)) if t.fixed else t.cls()


def _or_none(t: Type, convert: Convert) -> Convert:
    return (lambda value: None if value is None else convert(value)) if t.optional else convert


def _encode_any(value: Any) -> Any:
    """Converts a value declared as Any, which must consist of plain values only. Tuples become lists."""
    if type(value) in SCALARS:
        return value
    if type(value) in (list, tuple):
        return [_encode_any(element) for element in value]
    if type(value) is dict and all(type(key) in KEYS for key in value):
        return {key: _encode_any(element) for key, element in value.items()}
    if isinstance(value, SentAsInt):
        return int(value)
    raise type_mismatch(value, "a plain value")


def _form_encoder(cls: type, form: Form) -> Convert:
    def encode(value: Any) -> Any:
        if cls is decimal.Decimal and type(value) is int:
            value = decimal.Decimal(value)
        try:
            if type(value) is cls:
                return form.write(value)
        except ValueError:
            # This text can be part of a replicated result: do not reword it.
            raise TypeError(f"this {cls.__name__} cannot be sent: {value!r:.100}") from None
        raise type_mismatch(value, cls.__name__)

    return encode


def form_decoder(name: str, form: Form) -> Convert:
    """Returns a function that reads the written values of the class ``name``."""

    def decode(value: Any) -> Any:
        try:
            if type(value) is form.plain:
                return form.read(value)
        except ValueError:
            pass  # Raise the error below instead, whose text does not depend on the version of Python.
        raise type_mismatch(value, name)

    return decode


def _converter(t: Type, children: list[Convert], decoding: bool) -> Convert:
    if t.key_type is not None:
        return dict_converter(decoder(t.key_type, Rules.CALL) if decoding else encoder(t.key_type), children[0])
    if t.cls is dict:
        return dict_converter(scalar_converter(t.key), children[0])
    if t.fixed:
        return tuple_converter(children, tuple if decoding else list)
    if t.children:
        cls = t.container or t.cls
        return sequence_converter(children[0], cls.__name__, *((list, t.cls) if decoding else (cls, list)))
    return scalar_converter(t.cls)


def scalar_converter(cls: type) -> Convert:
    """Returns a function that accepts only values of exactly this class, except that it converts an int to a float."""

    def convert(value: Any) -> Any:
        if type(value) is cls:
            return value
        if cls is float and type(value) is int:
            return float(value)
        if cls is int and isinstance(value, SentAsInt):
            return int(value)
        raise type_mismatch(value, cls.__name__)

    return convert


def sequence_converter(element: Convert, name: str, source: Any, target: Any) -> Convert:
    """Returns a function that converts a ``source`` of any length to a ``target``."""

    def convert(value: Any) -> Any:
        if not isinstance(value, source):
            raise type_mismatch(value, name)
        return target(element(item) for item in value)

    return convert


def tuple_converter(elements: list[Convert], target: Any) -> Convert:
    """Returns a function that converts a list or tuple with one item for each of ``elements`` to a ``target``."""

    def convert(value: Any) -> Any:
        if not isinstance(value, (list, tuple)) or len(value) != len(elements):
            # This text can be part of a replicated result: do not reword it.
            raise type_mismatch(value, f"a tuple of {len(elements)}")
        return target([element(item) for element, item in zip(elements, value)])

    return convert


def dict_converter(key: Convert, element: Convert) -> Convert:
    """Returns a function that converts the keys and values of a dict."""

    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise type_mismatch(value, "dict")
        return {key(name): element(item) for name, item in value.items()}

    return convert


def _object_encoder(t: Type, literals: bool) -> Convert:
    cls, fields = t.cls, [(field.name, field.key, encoder(field.type, literals)) for field in t.fields]

    def encode(value: Any) -> Any:
        if type(value) is not cls:
            raise type_mismatch(value, cls.__name__)
        return {key: convert(getattr(value, name)) for name, key, convert in fields}

    return encode


def _object_decoder(t: Type, rules: Rules) -> Convert:
    cls, fields = t.cls, [(field.name, field.key, decoder(field.type, rules, field.default)) for field in t.fields]
    known = t.dropped | {field.key for field in t.fields}
    required = [field for field in t.fields if field.init and field.default is None]
    late = {field.name for field in t.fields if not field.init}

    def decode(value: Any) -> Any:
        if not isinstance(value, dict):
            raise type_mismatch(value, cls.__name__)
        if rules is not Rules.RESULT and not value.keys() <= known:
            raise unknown_field(cls.__name__, value.keys() - known)
        values = {name: convert(value[key]) for name, key, convert in fields if key in value}
        if rules is Rules.LEGACY or (len(values) == len(fields) and not late and not t.constructed):
            return cls(**values)
        arguments = {name: item for name, item in values.items() if name not in late}
        arguments.update((field.name, initial_value(field)) for field in required if field.name not in values)
        undo = Undo(values.values())
        instance = cls(**arguments)
        undo.run()
        for name, item in values.items():
            set_attribute(instance, name, item)
        return instance

    return decode
