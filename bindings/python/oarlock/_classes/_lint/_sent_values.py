"""Refuses an argument that would lose a part of itself, and warns of such a result (design/python.md#common-mistakes).

It compares a value with its declared type. Decoding it would be exact, but would run constructors once more.
"""

from __future__ import annotations

import ast
import collections
import contextlib
import datetime
import enum
import functools
import itertools
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from types import FunctionType
from typing import Any, Optional

from ..._errors import TooLarge
from ..._msgpack import DEPTH_MAX
from ..._values._attrs import caches_of
from ..._values._codecs import new_container, progress
from ..._values._objects import RESOURCES, attributes_of, settings_of, slots_of
from ..._values._records import MODEL_SLOTS, watched_fields
from ..._values._types import LOOSE, SCALARS, Field, Type
from ..._warnings import show_warning
from .._functions import called_name
from .._ordinary_classes import copy_constant
from ._constructors import resets
from ._derived import has_changed, is_lazy

log = logging.getLogger("oarlock")

VALUES_MAX = 1000  # One check ends after so many values.
ITEMS_MAX = 100  # It takes so many from each container.
CALLS_PER_VALUE = 100  # After the first VALUES_MAX values, each value that was checked exempts so many calls.
COMMAND_BYTES_MAX = 1 << 30  # No setting allows a larger command. A caller does not know the servers' own limit.

_MUTABLE = (list, dict, set, collections.deque)
_PURE_NAMES = frozenset(("collections", "deque", "defaultdict", "Counter", "list", "dict", "int", "float", "str"))
_PLAIN = (list, tuple, dict)
_PLAIN_OR_NONE = frozenset((*_PLAIN, set, type(None)))  # Every pydantic model has a set: that of its given fields.

_Test = Callable[[Any], bool]
_Item = tuple[Type, Any, Optional[Callable[[], Any]]]  # A declared type, a value, and the default of its field.
_Encode = Callable[[tuple[Any, ...], dict[str, Any]], bytes]


def checking_calls(encode: _Encode, fields: Mapping[str, Field], is_command: bool) -> _Encode:
    """Adds the checks to a function that encodes positional and named arguments."""
    if all(field.type.cls in SCALARS for field in fields.values()):
        return encode
    sample = _Sample(_shared_objects)
    tests = [(position, name, test) for position, (name, field) in enumerate(fields.items()) if (test := _whole_test(field.type, {}))]

    def items(arguments: tuple[Any, ...], named: dict[str, Any]) -> list[_Item]:
        return [(fields[name].type, value, None) for name, value in (*zip(fields, arguments), *named.items()) if name in fields]

    def checking(arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        call = encode(arguments, named)
        for position, name, is_whole in tests:
            value = arguments[position] if position < len(arguments) else named.get(name)
            if not is_whole(value):
                _require_whole(fields[name].type, value, is_command)
        if is_command and sample.is_due():
            sample.check(items(arguments, named))
        return call

    def limiting(arguments: tuple[Any, ...], named: dict[str, Any]) -> bytes:
        has_only_scalars = not named and SCALARS.issuperset(map(type, arguments))
        if has_only_scalars:
            return encode(arguments, named)
        try:
            progress.check_size = lambda: _require_sendable(items(arguments, named))
            return checking(arguments, named)
        except RecursionError:
            _require_shallow(items(arguments, named))
            raise
        finally:
            progress.check_size = None

    has_any_depth = any(t.target or t.kind in ("any", LOOSE) for field in fields.values() for t in field.type.walk())
    return limiting if has_any_depth else checking


def result_check(t: Type) -> Optional[Callable[[Any], None]]:
    """Returns a function that checks a result after its conversion, or None if the type needs none."""
    sample = _Sample(_incomplete_results)

    def check(result: Any) -> None:
        if sample.is_due() and not watched_fields:  # Reading a watched object's attributes would make a query copy the state.
            sample.check([(t, result, None)])

    if any(inner.inactive - inner.attributes for inner in t.walk()):  # Attributes are never active in a result.
        return None
    return check if t.holds_loose_values or any(inner.has_fields for inner in t.walk()) else None


class _Sample:
    """Warns of what a function finds in the first values of a method and of each class in them, and then in a few."""

    def __init__(self, find: Callable[[list[_Item]], Iterator[str]]) -> None:
        self._find = find
        self._credit = VALUES_MAX * CALLS_PER_VALUE
        self._shown: set[str] = set()

    def is_due(self) -> bool:
        self._credit += 1
        return self._credit > 0 or progress.has_first_values

    def check(self, items: list[_Item]) -> None:
        progress.has_first_values = False
        try:
            for text in self._find(items):
                if text not in self._shown and len(self._shown) < ITEMS_MAX:
                    self._shown.add(text)
                    show_warning(text)
        except Exception:  # Servers check different results, so a failure must not change one.
            log.warning("cannot check what %s loses in a call", items[0][0].where, exc_info=True)
            self._credit -= VALUES_MAX * CALLS_PER_VALUE
        self._credit -= (len(items) + 1) * CALLS_PER_VALUE


def _sampled(items: list[_Item]) -> Iterator[tuple[Type, Any, str]]:
    """Yields the first values inside some, each with its type and any position at which it has occurred before."""
    seen: dict[int, str] = {}
    for declared, value, _ in items:
        if type(value) not in SCALARS:
            t = _type_of(declared, value)
            yield t, value, seen.get(id(value), "")
            if id(value) not in seen:
                seen[id(value)] = t.where
                items += itertools.islice(_inside(t, value), min(ITEMS_MAX, max(0, VALUES_MAX - len(items))))


def _shared_objects(items: list[_Item]) -> Iterator[str]:
    for t, value, earlier in _sampled(items):
        if earlier and _is_mutable(t, value):
            first = "twice" if earlier == t.where else f"as {earlier}"
            yield f"{t.where} holds the same {type(value).__name__} {first}, but servers get separate copies: refer to it by key, or pass copies"


def _incomplete_results(items: list[_Item]) -> Iterator[str]:
    for t, value, _ in _sampled(items):
        yield from (f"{t.where} loses {_explain_attribute(value, name)}" for name in _lost_attributes(t, value))


def _explain_attribute(value: Any, name: str) -> str:
    where = f"{type(value).__name__}.{name}"
    return (
        f"{where}, because a call carries only fields: declare a field, with an annotation in the body of the class. If the state of a cluster "
        "already has this attribute, give the field a new name, and fill it in a migration: a new field with the same name discards the stored "
        f'values. If the receiver does not need it, pass local=["{where}"] to @oarlock.replicated'
    )


def _require_whole(declared: Type, argument: Any, is_command: bool) -> None:
    """Looks at every value inside an argument. A query only reads its arguments, so there only missing data counts."""
    items: list[_Item] = [(declared, argument, None)]
    for declared, value, default in items:
        if type(value) not in SCALARS:
            t = _type_of(declared, value)
            if names := _lost_attributes(t, value):
                raise TypeError(f"{t.where} would lose {_explain_attribute(value, names[0])}")
            if is_command and (lost := _lost_behaviour(t, value, default)):
                raise TypeError(f"{t.where} would lose {lost}")
            items += _inside(t, value)
            if isinstance(value, dict) and not t.has_fields:
                items += ((t.key_type or t, key, None) for key in dict.keys(value) if type(key) is datetime.datetime)


def _whole_test(t: Type, made: dict[Type, Optional[_Test]]) -> Optional[_Test]:
    """Returns a quick test that passes the usual values of a type, which lose nothing. Returns None if none can lose anything."""
    if t.target is not None:
        target = t.target
        return lambda value: (test := made[target] if target in made else _whole_test(target, made)) is None or test(value)
    if t not in made:
        made[t] = _new_whole_test(t, made)
    return made[t]


def _new_whole_test(t: Type, made: dict[Type, Optional[_Test]]) -> Optional[_Test]:
    if t.kind in ("any", LOOSE):
        return _is_plain
    if t.variants:
        tests = {variant.cls: _whole_test(variant.type, made) for variant in t.variants}
        return lambda value: value is None or (type(value) in tests and ((test := tests[type(value)]) is None or test(value)))
    if t.cls is datetime.datetime:
        return lambda value: value is None or value.tzinfo is None or type(value.tzinfo) is datetime.timezone
    if t.has_fields:
        return _object_test(t, [(field.name, test) for field in t.fields if (test := _whole_test(field.type, made)) is not None])
    if not t.children:
        return None
    if t.key is datetime.datetime:
        return lambda value: not value
    inner = [_whole_test(child, made) for child in t.children]
    if not any(inner):
        return _is_plain_container
    if t.fixed:
        return lambda value: type(value) in _PLAIN and all(test is None or test(item) for test, item in zip(inner, value))
    each: Any = inner[0]
    return lambda value: value is None or (type(value) in _PLAIN and all(map(each, value.values() if type(value) is dict else value)))


def _object_test(t: Type, inner: list[tuple[str, _Test]]) -> _Test:
    known, cls = t.local.union(t.keys, MODEL_SLOTS), t.record.built_in if t.record and t.kind == "TypedDict" else t.cls
    if not known.issuperset(slots_of(t.cls)):
        return lambda value: value is None
    has_dict = cls is not dict and bool(t.cls.__dictoffset__)
    read: Any = dict.get if cls is dict else getattr

    def test(value: Any) -> bool:
        if type(value) is not cls:
            return value is None
        if has_dict and not known.issuperset(value.__dict__):
            return False
        for name, is_whole in inner:
            if not is_whole(read(value, name, None)):
                return False
        return True

    return test


def _is_plain_container(value: Any) -> bool:
    return type(value) in _PLAIN_OR_NONE


def _is_plain(value: Any) -> bool:
    if type(value) in _PLAIN:
        items = [*value, *value.values()] if type(value) is dict else value
        return SCALARS.issuperset(map(type, items)) or all(map(_is_plain, items))
    return type(value) in SCALARS


def _type_of(t: Type, value: Any) -> Type:
    t = t.target or t
    if t.classes is not None:
        variant = t.classes.union.by_class.get(type(value))
        return t if variant is None else variant.type
    variant = t.by_class.get(type(value)) or next((variant for variant in t.variants if isinstance(value, variant.cls)), None)
    return t if variant is None else variant.type.target or variant.type


def _inside(t: Type, value: Any) -> Iterable[_Item]:
    """Returns the values that a call carries inside a value. It skips those that only the application's code can read."""
    built_in = t.record.built_in if t.record else None
    if t.has_fields and isinstance(value, built_in or t.cls):
        own = attributes_of(value) if t.record is None else t.record.values(value, t.keys)
        return [(field.type, own[field.name], field.default) for field in t.fields if field.name in own]
    base: Any = next((base for base in (dict, list, tuple, collections.deque) if isinstance(value, base)), None)
    may_have_items = bool(t.children) or t.kind in ("any", LOOSE)
    if base is None or not may_have_items:
        return ()
    types = t.children if t.fixed else itertools.repeat(t.children[0] if t.children else t)
    return zip(types, dict.values(value) if base is dict else base.__iter__(value), itertools.repeat(None))


def _is_mutable(t: Type, value: Any) -> bool:
    if not t.has_fields or isinstance(value, tuple):
        return isinstance(value, _MUTABLE)
    return not t.is_frozen


def _lost_attributes(t: Type, value: Any) -> list[str]:
    if not t.has_fields:
        is_container = bool(t.children) and isinstance(value, (*_MUTABLE, tuple))
        return sorted(attributes_of(value)) if is_container else []
    own = attributes_of(value)
    others = own.keys() - t.keys.keys() - t.local - settings_of(value).keys()
    return [name for name in sorted(others) if not name.startswith("__") and not _comes_back(t, name, own)]


def _comes_back(t: Type, name: str, own: dict[str, Any]) -> bool:
    """Reports whether the receiver's own code gives an attribute its present value, as far as the source shows."""
    statements, value = resets(t, name), own[name]
    if isinstance(value, RESOURCES) or name in caches_of(t.cls) or (t.constructed and is_lazy(t, name)):
        return True
    is_in_result = name in t.inactive
    is_assigned_once = statements is not None and [type(statement) for statement in statements] in ([], [ast.Assign], [ast.AnnAssign])
    if statements is None or (is_in_result and not is_assigned_once):
        return not has_changed(t, name, own)
    expression: Any = getattr(statements[-1], "value", "...") if statements else None
    if isinstance(value, enum.Enum) and getattr(expression, "attr", "") in type(value).__members__:
        return type(value)[expression.attr] is value
    try:
        initial = ast.literal_eval(expression) if statements else getattr(t.cls, name, ...)
    except (TypeError, ValueError):  # The value is that of a call, such as deque().
        starts_empty = isinstance(expression, ast.Call) and not expression.args and called_name(expression) in ("list", "set", "deque")
        if is_in_result and not starts_empty:
            return not has_changed(t, name, own)
        return isinstance(value, _MUTABLE) and not value
    is_comparable = type(initial) is type(value) and type(value) in (*SCALARS, *_MUTABLE, tuple)
    return initial is value or (is_comparable and initial == value)


def _lost_behaviour(t: Type, value: Any, default: Any) -> str:
    zone = value.tzinfo if isinstance(value, datetime.datetime) else None
    has_varying_offset = zone is not None and zone.utcoffset(None) is None
    if has_varying_offset:
        return (
            "the rules of its time zone, because a call carries only the offset: convert it with astimezone(datetime.timezone.utc), "
            "and pass the name of the zone as a str if the command needs it"
        )
    has_setting = t.container is not None and isinstance(value, (collections.deque, collections.defaultdict))
    if not has_setting or not _is_pure(default):
        return ""
    arriving = new_container(t, value if isinstance(value, Sequence) else (), default and default())
    name = "maxlen" if isinstance(value, Sequence) else "default_factory"
    is_kept = _outline(getattr(value, name)) == _outline(getattr(arriving, name, None))
    return "" if is_kept else f"the {name} of its {type(value).__name__}, which a call does not carry: pass a value without it, and set it in the command"


def _is_pure(default: Any) -> bool:
    """Reports whether the default of a field is known to do nothing but create a container."""
    if type(default) is functools.partial:
        return default.func is copy_constant or _is_pure(default.func)
    if type(default) is FunctionType and default.__module__ != "copy":
        return _PURE_NAMES.issuperset(default.__code__.co_names + default.__code__.co_freevars)
    return default is None or getattr(default, "__module__", "") in ("collections", "copy")


def _outline(value: Any) -> Any:
    """Returns equal values for two lambdas with the same text."""
    code = getattr(value, "__code__", value)
    return (code.co_code, code.co_names, list(map(_outline, code.co_consts))) if hasattr(code, "co_code") else value


def _require_shallow(items: list[_Item]) -> None:
    """Refuses an argument that is nested too deeply. It needs no stack, so it tells that from a caller whose own stack is full."""
    for declared, argument, _ in items:
        level = [(declared, argument)]
        for _ in range(DEPTH_MAX + 1):
            inside = {(inner, id(item)): (inner, item) for t, value in level for inner, item, _ in _inside(_type_of(t, value), value)}
            level = list(inside.values())
        if level:
            raise TypeError(f"{declared.where} contains itself, or has more than {DEPTH_MAX} levels of nesting: refer to its parts by key") from None


def _require_sendable(items: list[_Item]) -> None:
    """Refuses an argument whose shared values would be copied for ever. It visits each of them once."""
    sizes: dict[tuple[Type, int], tuple[Any, int]] = {}  # It holds the values, so that their ids are not reused.

    def least_bytes(t: Type, value: Any) -> int:
        if type(value) in SCALARS:
            return 1 + (len(value) if isinstance(value, (str, bytes)) else 0)
        key = t, id(value)
        if key not in sizes:
            sizes[key] = value, 1  # The encoder refuses a cycle itself.
            sizes[key] = value, 1 + sum(least_bytes(inner, item) for inner, item, _ in _inside(_type_of(t, value), value))
        return sizes[key][1]

    for t, value, _ in items:
        with contextlib.suppress(RecursionError):  # The encoder refuses such a depth itself.
            if least_bytes(t, value) > COMMAND_BYTES_MAX:
                raise TooLarge(f"{t.where} exceeds 1 GiB, because a call has a copy for each reference to a value: refer to shared values by key")
