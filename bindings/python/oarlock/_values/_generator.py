"""The parts from which the code for calls and for states is generated (design/python.md#generated-code).

The source refers to every name, class and function of the application through a constant, so it depends only on the
structure of the types. Generated code handles *usual* values, which have exactly their declared types and need no tag.
"""

from __future__ import annotations

import datetime
import decimal
import functools
import inspect
import itertools
import os
import re
import struct
import uuid
from collections.abc import Callable, Iterable
from types import CodeType
from typing import Any, NamedTuple, Optional

from .._msgpack import NUMBERS_BY_CLASS, length_at, pack, pack_header, unpack_at
from ._attrs import CACHED_HASH, caches_of
from ._forms import write_exactly
from ._objects import set_attribute, slots_of
from ._records import EXTRA, FIELDS_SET, MODEL_SLOTS
from ._state import COPIED_TUPLE_MAX, classes_in
from ._stored_attributes import is_used
from ._subclasses import Subclasses, class_name, find_class
from ._types import SCALARS, Field, Type

# Generated code for a state starts only above this depth, and covers so many levels. It thus meets no limit of nesting.
LEVELS_MAX = 16

_FILE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "<generated>")  # Tracebacks omit this package's frames.
_GLOBALS = {
    "__name__": __name__, "__package__": __package__, "UTC": datetime.timezone.utc,
    "pack": pack, "pack_header": pack_header, "unpack_at": unpack_at, "length_at": length_at,
    "SMALL": [pack(number) for number in range(256)], "TEXT_HEADS": [pack("x" * n).removesuffix(b"x" * n) for n in range(256)],
    "TUPLE_HEADS": [pack_header("list", length) for length in range(COPIED_TUPLE_MAX + 1)],
    "ROUNDS": [(None,) * count for count in range(16)],
    "uint16": struct.Struct(">BH").pack, "uint32": struct.Struct(">BI").pack, "float64": struct.Struct(">Bd").pack,
}  # fmt: skip

COUNTED_LOOP = "for _ in ROUNDS[count] if count < 16 else range(count):"  # Making a range costs as much as reading an item.

Case = tuple[str, str]  # A condition, and the expression that applies under it.


@functools.lru_cache(maxsize=1024)
def _compiled(source: str) -> CodeType:
    return compile(source, _FILE, "exec")


class Source:
    """The constants and variables of some functions."""

    def __init__(self) -> None:
        self._globals, self._numbers = dict(_GLOBALS), itertools.count()
        self._attributes: dict[str, str] = {}

    def constant(self, value: Any) -> str:
        name = f"c{next(self._numbers)}"
        self._globals[name] = value
        return name

    def variable(self) -> str:
        return f"v{next(self._numbers)}"

    def attribute(self, name: str) -> str:
        """Returns a placeholder, which ``function`` replaces in the compiled code."""
        placeholder = f"a{next(self._numbers)}"
        self._attributes[placeholder] = name
        return placeholder

    def function(self, name: str, parameters: str, lines: Iterable[str]) -> Any:
        exec(_compiled("\n    ".join([f"def {name}({parameters}):", *lines])), self._globals)
        function: Any = self._globals.pop(name)
        # The copy also lets the interpreter specialize the code for these constants.
        function.__code__ = function.__code__.replace(co_names=tuple(self._attributes.get(used, used) for used in function.__code__.co_names))
        return function


def listed(expressions: Iterable[str]) -> str:
    """Returns the source of a tuple."""
    return f"({''.join(f'{expression}, ' for expression in expressions)})"


def indented(lines: Iterable[str]) -> list[str]:
    """Returns the lines as the body of a statement."""
    return [f"    {line}" for line in lines]


def first_of(cases: Iterable[Case], otherwise: str) -> str:
    """Returns an expression that selects the first case whose condition holds."""
    return "".join(f"({expression}) if {condition} else " for condition, expression in cases) + otherwise


def per_type(generate: Callable[..., Any]) -> Callable[..., Any]:
    """Caches results in the Type that is the first argument, so that they live as long as its schema is in use."""

    @functools.wraps(generate)
    def cached(t: Type, *details: Any) -> Any:
        key = generate, details
        if key not in t.generated:
            t.generated[key] = generate(t, *details)
        return t.generated[key]

    return cached


# ---- Scalars, forms, and tuples of them ----


class _Text(NamedTuple):
    """The values of a class in FORMS that the standard library writes and parses alike in every version of Python."""

    condition: str
    expression: str  # It gives less than 200 characters of ASCII.
    pattern: str
    parse: Callable[[str], Any]


_DAY = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TEXTS = {
    datetime.datetime: _Text(
        "not {0}.fold and ({0}.tzinfo is None or {0}.tzinfo is UTC)", "{0}.isoformat()",
        _DAY + r"T(?!24)[0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{6})?(?:\+00:00)?", datetime.datetime.fromisoformat,
    ),
    datetime.date: _Text("True", "{0}.isoformat()", _DAY, datetime.date.fromisoformat),
    decimal.Decimal: _Text(
        "{0}.is_finite() and len(text := str({0})) < 200 and 'E' not in text and 'e' not in text", "text",
        r"-?[0-9]{1,200}(?:\.[0-9]{1,200})?", decimal.Decimal,
    ),
    uuid.UUID: _Text("True", "str({0})", "[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}", uuid.UUID),
}  # fmt: skip
TEXT_TYPES = [Type(cls.__name__, "", "", cls) for cls in _TEXTS]

_PACKED_SCALARS: dict[type, Case] = {
    str: ("len(raw := {0}.encode() if {0}.isascii() else {0}.encode('utf-8', {1!r})) < 256", "TEXT_HEADS[len(raw)] + raw"),
    int: (
        "True",
        "pack({0}) if {0} < 0 or {0} > 0x3FFFFFFF else SMALL[{0}] if {0} < 256 else uint16(0xCD, {0}) if {0} < 65536 else uint32(0xCE, {0})",
    ),
    float: ("True", "float64(0xCB, {0})"),
    bool: ("True", r"b'\xc3' if {0} else b'\xc2'"),
    bytes: ("len({0}) < 256", "pack({0})"),
    type(None): ("True", r"b'\xc0'"),
}


def scalar_classes(t: Type) -> list[type]:
    """Returns the classes of the scalars that are usual at a position."""
    return [cls for cls in _PACKED_SCALARS if cls is t.cls or t.is_any or (t.optional and cls is type(None))]


def form_cases(source: Source, t: Type, value: str, of_member: Callable[[str], Any], of_text: str) -> list[Case]:
    """Converts a usual value that has a form. ``of_member`` gets the name of an enum's member, and ``of_text`` is a
    template for the text of any other value."""
    if t.kind == "enum" and t.form is not None:
        members = {id(member): of_member(name) for member in t.cls if (name := write_exactly(t.form, member))}
        return [(f"(member := {source.constant(members)}.get(id({value})))", "member")]
    if (text := _TEXTS.get(t.cls)) is None:
        return []
    return [(f"type({value}) is {source.constant(t.cls)} and {text.condition.format(value)}", of_text.format(text.expression.format(value)))]


def is_flat_tuple(t: Type) -> bool:
    """Reports whether a type is a tuple of scalars and forms that is short enough never to count as shared."""
    return t.cls is tuple and 0 < len(t.children) <= COPIED_TUPLE_MAX and all(inner.cls in SCALARS or inner.form for inner in t.children)


def tuple_cases(source: Source, t: Type, value: str, cls: type, cases_of: Callable[[Type, str], list[Case]], result: str) -> list[Case]:
    """Converts a flat tuple, given as a ``cls``, if each item has a case. ``result`` combines the converted ``parts``."""
    if not is_flat_tuple(t):
        return []
    steps = [[f"if (item := {first_of(cases_of(inner, 'item'), '...')}) is ...: return None", "items.append(item)"] for inner in t.children]
    if t.fixed:
        length, body = f"== {len(steps)}", [line for index, step in enumerate(steps) for line in (f"item = value[{index}]", *step)]
    else:
        length, body = f"<= {COPIED_TUPLE_MAX}", ["for item in value:", *indented(steps[0])]
    convert = source.constant(source.function("convert_tuple", "value", ["items = []", *body, "return items"]))
    return [(f"type({value}) is {cls.__name__} and len({value}) {length} and (parts := {convert}({value})) is not None", result)]


def packing_cases(source: Source, t: Type, value: str, errors: str) -> list[Case]:
    """Gives the bytes of a usual scalar, form or flat tuple. ``errors`` is the handler for lone surrogates."""
    cases = form_cases(source, t, value, pack, "TEXT_HEADS[len(raw := {}.encode())] + raw")
    joined = "TUPLE_HEADS[len(parts)] + b''.join(parts)"
    cases += tuple_cases(source, t, value, tuple, functools.partial(packing_cases, source, errors=errors), joined)
    for cls in scalar_classes(t):
        condition, expression = (template.format(value, errors) for template in _PACKED_SCALARS[cls])
        cases.append((f"type({value}) is {source.constant(cls)} and {condition}", expression))
    return cases


def parsing_cases(source: Source, t: Type, plain: str) -> list[Case]:
    """Gives the value of a usual form. The expression raises ValueError for a day or a time that does not exist."""
    if t.kind == "enum":
        members = source.constant(dict(t.cls.__members__))
        return [(f"type({plain}) is str and {plain} in {members}", f"{members}[{plain}]")]
    if (text := _TEXTS.get(t.cls)) is None:
        return []
    matches = source.constant(re.compile(text.pattern).fullmatch)
    return [(f"type({plain}) is str and {matches}({plain})", f"{source.constant(text.parse)}({plain})")]


def unpacking_lines(source: Source, classes: list[type], value: str, general: list[str]) -> list[str]:
    """Reads a scalar from ``data`` and advances ``at``, with a branch for each frequent encoding. After a truncated
    string, ``at`` is beyond the end."""
    branches = []
    if int in classes:
        branches.append(f"code < 0x80: {value}, at = code, at + 1")
        branches.append(f"code == 0xCD: {value}, at = data[at + 1] * 256 + data[at + 2], at + 3")
        branches.append(f"code == 0xCE: {value}, at = {source.constant(NUMBERS_BY_CLASS[int][0xCE].unpack_from)}(data, at + 1)[0], at + 5")
        branches.append(f"code >= 0xE0: {value}, at = code - 256, at + 1")
    if float in classes:
        branches.append(f"code == 0xCB: {value}, at = {source.constant(NUMBERS_BY_CLASS[float][0xCB].unpack_from)}(data, at + 1)[0], at + 9")
    if str in classes:
        branches.append(f"0xA0 <= code < 0xC0: {value} = data[at + 1 : (at := at + code - 0x9F)].decode()")
        branches.append(f"code == 0xD9: {value} = data[at + 2 : (at := at + 2 + data[at + 1])].decode()")
    if forms := {code: form for cls in classes for code, form in NUMBERS_BY_CLASS.get(cls, {}).items()}:
        branches.append(f"form := {source.constant(forms)}.get(code): ({value},), at = form.unpack_from(data, at + 1), at + 1 + form.size")
    if bool in classes:
        branches.append(f"0xC2 <= code <= 0xC3: {value}, at = code == 0xC3, at + 1")
    if type(None) in classes:
        branches.append(f"code == 0xC0: {value}, at = None, at + 1")
    if not branches:
        return general
    return ["code = data[at]", f"if {branches[0]}", *(f"elif {branch}" for branch in branches[1:]), "else:", *indented(general)]


# ---- Containers and classes ----


@per_type
def _levels(t: Type) -> int:
    levels, types = 0, [t]
    while types:
        levels, types = levels + 1, [inner for outer in types for inner in outer.inner]
    return levels


def is_container(t: Type) -> bool:
    """Reports whether code is generated for a list or a dict."""
    return t.cls in (list, dict) and not t.paired and _levels(t) <= LEVELS_MAX


def key_type(t: Type) -> Type:
    """Returns the type of a dict's keys."""
    return t.key_type or Type(t.key.__name__, t.path, t.where, t.key)


def header_of(source: Source, t: Type, count: str) -> str:
    """Returns an expression for the header of a container with ``count`` items."""
    kind = "dict" if t.cls is dict else "list"
    heads = source.constant([pack_header(kind, length) for length in range(16)])
    return f"{heads}[{count}] if {count} < 16 else pack_header({kind!r}, {count})"


def counting_lines(t: Type) -> list[str]:
    """Reads the header of a container into ``count``, or returns None if ``data`` has another value there."""
    kind = "dict" if t.cls is dict else "list"
    return [
        f"if 0 <= (count := data[at] - {pack_header(kind, 0)[0]}) < 16: at += 1",
        f"elif found := length_at(data, at, {kind!r}): count, at = found",
        "else: return None",
    ]


@per_type
def is_class(t: Type) -> bool:
    """Reports whether code is generated for a class. The outermost one has only one instance, and so gets none."""
    if t.kind not in ("object", "BaseModel") or t.path == "state" or not own_fields(t) or _levels(t) > LEVELS_MAX:
        return False
    if CACHED_HASH in caches_of(t.cls):
        return False
    if t.record is not None:
        return FIELDS_SET in t.keys and not (t.cls.__private_attributes__ or t.cls.__pydantic_root_model__ or t.cls.model_config.get("extra") == "allow")
    if slots := set(slots_of(t.cls)):
        return not t.cls.__dictoffset__ and t.keys.keys() <= slots <= t.keys.keys() | t.inactive | t.local
    computed = any(inspect.isdatadescriptor(inspect.getattr_static(t.cls, name, None)) for name in t.keys)
    return not computed and t.cls.__getattribute__ is object.__getattribute__


def type_of_class(root: Type, cls: Any) -> Optional[Type]:
    """Returns the type that instances have where their class is not the declared one, if code is generated for it. Its
    path is empty for a subclass, or another class that the state does not declare."""
    t: Optional[Type] = _declared_classes(root).get(cls)
    # A Reader can always create an instance of such a class, which is neither a container nor an enum.
    if t is None and cls.__new__ is object.__new__ and not inspect.isabstract(cls) and find_class(class_name(cls)) is cls:
        t = _subclass_type(root, cls)
    return t if t is not None and is_class(t) else None


_declared_classes = per_type(classes_in)


@per_type
def _subclass_type(root: Type, cls: type) -> Optional[Type]:
    subclasses = Subclasses(_declared_classes(root))
    if not subclasses.describes(cls):
        return None
    t = subclasses[cls]
    return t if t.kind == "object" and len({field.stored for field in t.fields}) == len(t.fields) else None


def own_fields(t: Type) -> list[Field]:
    """Returns the fields without the list of a model's set fields."""
    return [field for field in t.fields if field.name != FIELDS_SET]


def loading_lines(source: Source, t: Type, values: dict[str, str], written: str, if_attributes: Iterable[str] = ("pass",)) -> list[str]:
    """Loads the fields of ``value`` into the variables ``values``, or returns None if it lacks some. The lines
    ``if_attributes`` run if its dict ``own`` has other data. The statement ``written`` then runs, unless a restore is
    known to keep the values of all inactive fields."""
    constant, has_dict = source.constant, t.record is not None or not slots_of(t.cls)
    members = {name: member for base in reversed(t.cls.__mro__) for name, member in vars(base).items()}
    defaults = {name for name in values if name in members and not hasattr(members[name], "__get__")}
    if t.layout is None and not t.constructed:  # A generated constructor copies the defaults of its arguments.
        defaults -= {field.name for field in t.fields if field.init}
    loads = [
        f"{variable} = own[{constant(name)}]" if has_dict and name not in defaults else f"{variable} = value.{source.attribute(name)}"
        for name, variable in values.items()
    ]
    lines = ["try:", *indented(["own = value.__dict__"] * has_dict + loads), "except (KeyError, AttributeError): return None"]
    cached = (name for name, member in members.items() if t.path and isinstance(member, functools.cached_property))
    has_more = f"not {constant({*values, *t.inactive, *t.local, *cached})}.issuperset(own)" if has_dict else "False"
    if has_dict and not defaults:
        has_more = f"len(own) != {len(values)} and {has_more}"
    lines += f"if has_attributes := {has_more}:", *indented(if_attributes if t.record is None else ["return None"])
    if t.record is not None:
        lines.append(f"if value.{EXTRA} or value.__pydantic_private__: return None")
    if t.inactive:
        unchanged = " and ".join(_has_default(source, t, name) for name in sorted(t.inactive))
        lines.append(f"if has_attributes or not ({unchanged}): {written}" if t.path else written)  # A subclass may have other defaults.
    return lines


def attribute_names(source: Source, t: Type, root: str) -> str:
    """Returns an expression for the ``_stored_names`` of the dict ``own``."""
    return f"{source.constant(functools.lru_cache(256)(functools.partial(_stored_names, t)))}({root}, *own)"


def _stored_names(t: Type, root: Type, *own: Any) -> Optional[list[tuple[str, str, bytes, bool]]]:
    """Returns the name, the first name, its bytes and ``is_used`` for each attribute that a snapshot stores. Returns None
    if two would share a key, or if a Reader could fail to set one."""
    if "__orig_class__" in own or not all(type(name) is str for name in own):
        return None
    found, taken = [], {field.stored for field in t.fields}
    for name in sorted(set(own) - t.keys.keys() - t.inactive - t.local):
        first = t.first_name(name)
        if first in taken or inspect.isdatadescriptor(getattr(t.cls, t.present_name(first), None)):
            return None
        if not isinstance(getattr(t.cls, name, None), functools.cached_property):
            taken.add(first)
            found.append((name, first, pack(first, extended=True), is_used(root, t, name)))
    return found


def _has_default(source: Source, t: Type, name: str) -> str:
    default = t.inactive_defaults.get(name)
    initial = ... if default is None else default()
    found, expected = f"getattr(value, {source.constant(name)}, ...)", source.constant(initial)
    if type(initial) in SCALARS or (type(initial) in (list, dict) and not initial):
        return f"type(found := {found}) is type({expected}) and found == {expected}"
    return f"{found} is {expected}"


def set_fields(source: Source, t: Type, convert: Callable[[list[str]], Any]) -> str:
    """Returns an expression that converts the list of the set fields of the model ``value``."""
    converted = functools.lru_cache(256)(lambda *names: convert(sorted(t.keys[name] for name in names if name in t.keys)))
    return f"{source.constant(converted)}(*value.{FIELDS_SET})"


def dict_of(source: Source, values: dict[str, str]) -> str:
    """Returns the source of a dict with these names as its keys."""
    return f"{{{', '.join(f'{source.constant(name)}: {value}' for name, value in values.items())}}}"


def setting_lines(source: Source, t: Type, values: dict[str, str], given: Iterable[str]) -> list[str]:
    """Sets the fields of the new instance ``value``. In a model, only those that were ``given`` can count as set."""
    constant = source.constant
    if t.record is not None:
        own = dict_of(source, {field.name: values[field.name] for field in own_fields(t) if field.name in values})
        names = functools.lru_cache(256)(lambda *keys: {name for name in given if name != FIELDS_SET and t.keys[name] in keys})
        values = {"__dict__": own, **dict.fromkeys(MODEL_SLOTS, "None"), FIELDS_SET: f"{constant(names)}(*{values[FIELDS_SET]}).copy()"}
    if t.cls.__setattr__ is set_attribute:
        return [f"value.{source.attribute(name)} = {value}" for name, value in values.items()]
    return [f"{constant(set_attribute)}(value, {constant(name)}, {value})" for name, value in values.items()]
