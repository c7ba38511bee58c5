"""Converts the state of a replicated class to plain values and back, without changing it.

A value that has its declared type is written as in a call. Python does not enforce annotations, so any other value is
written as a Tagged list:

    is VALUE                      a scalar of another type than the declared one
    list, tuple, set, frozenset   followed by the items; deque has its maximum length first
    dict, Counter, OrderedDict    followed by keys and values in turn; defaultdict has the name of its factory first
    Decimal, date, ...            followed by the value in the form that VALUES gives
    object FIELDS ATTRIBUTES      a dataclass instance with attributes that are not fields
    at PATHS NAME VALUE           an instance of the dataclass or enum declared at one of PATHS, or else called NAME
    enum CLASS VALUE
    instance CLASS BASE ATTRIBUTES  another dataclass, or a subclass of a built-in type whose contents are BASE
    shared NUMBER                 a value with several references, which is in the table of shared values
    initial                       an attribute that still has its value from the initial state
    unset                         a field without a value

Reading calls no function that a snapshot names. It only creates instances of classes that are already imported.
"""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import itertools
import logging
import random
import sys
import uuid
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, Optional

from ._codecs import form_decoder, initial_value, type_mismatch
from ._failures import LOCAL_FAILURES
from ._forms import FORMS, member_names, write_exactly
from ._msgpack import DEPTH_MAX, Tagged, pack
from ._objects import Undo, attributes_of, set_attribute
from ._schema import lacks_field, lacks_member
from ._types import ANY, KEYS, SCALARS, Field, Type, go_name

log = logging.getLogger("oarlock")

# A state may nest this many levels deeper than a call, because it stores arguments inside its own containers.
EXTRA_DEPTH = 50
PACK_DEPTH = EXTRA_DEPTH + 10  # This leaves space for the framing, and for the tag of a value at the greatest depth.


def _new_random(state: list[Any]) -> random.Random:
    generator = random.Random(0)
    generator.setstate((state[0], tuple(state[1]), state[2]))
    return generator


def _datetime_text(value: datetime.datetime) -> Optional[str]:
    simple = not value.fold and (value.tzinfo is None or type(value.tzinfo) is datetime.timezone)
    return value.isoformat() if simple else None


# For each class, a function that returns a plain value (or None if it cannot), and its inverse.
VALUES: dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    bytearray: (bytes, lambda data: bytearray(memoryview(data))),
    complex: (lambda value: [value.real, value.imag], lambda parts: complex(*parts)),
    datetime.date: (datetime.date.isoformat, datetime.date.fromisoformat),
    datetime.datetime: (_datetime_text, datetime.datetime.fromisoformat),
    datetime.time: (lambda value: write_exactly(FORMS[datetime.time], value), FORMS[datetime.time].read),
    datetime.timedelta: (lambda value: [value.days, value.seconds, value.microseconds], lambda parts: datetime.timedelta(*parts)),
    decimal.Decimal: (str, decimal.Decimal),
    random.Random: (random.Random.getstate, _new_random),
    uuid.UUID: (str, uuid.UUID),
}
_SEQUENCES = (list, tuple, set, frozenset, collections.deque)
_MAPPINGS = (dict, collections.Counter, collections.OrderedDict, collections.defaultdict)
_CLASSES: dict[str, Any] = {cls.__name__: cls for cls in (*_SEQUENCES, *_MAPPINGS, *SCALARS, *VALUES)}
_BASES = (*_SEQUENCES, *_MAPPINGS, int, float, str, bytes)


class Unstorable(TypeError):
    """A snapshot cannot hold a value of the state."""


class Written(NamedTuple):
    """A state as plain values."""

    state: Any
    # Shared values are written as if declared as Any, because a later program may drop any field that refers to them.
    shared: dict[int, Any]


def classes_in(root: Type) -> dict[type, Type]:
    """Returns the first position of each dataclass and enum in a type."""
    return {t.cls: t for t in reversed(list(root.walk())) if t.kind == "object" or t.members}


def element_types(t: Type, mapping: bool, count: int) -> Iterable[Type]:
    """Returns the types for the items of a container that stands where ``t`` is declared."""
    if not t.children or (t.cls is dict) != mapping or (t.fixed and count != len(t.children)):
        return itertools.repeat(ANY)
    return t.children if t.fixed else itertools.repeat(t.children[0])


def _find_class(name: str) -> Any:
    module, _, qualified = name.partition(":")
    found: Any = sys.modules.get(module)
    for part in qualified.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) else None


def _base_of(cls: type) -> Any:
    return next((base for base in cls.__mro__ if base in _BASES), None)


class Writer:
    """Converts one state. ``initial`` is the result of ``initial_attributes``. With ``copying``, the result is only for
    a Reader in this process, and so may contain values that cannot be stored."""

    def __init__(self, root: Type, initial: dict[str, bytes], copying: bool = False) -> None:
        self._root, self._classes, self._initial, self._copying = root, classes_in(root), initial, copying
        self._paths = {cls: [t.path for t in root.walk() if t.cls is cls] for cls in self._classes}
        self._seen: dict[int, Any] = {}  # It holds the objects, so that their ids are not reused.
        self._numbers: dict[int, int] = {}  # The ids of values with several references.
        self._shared: dict[int, Any] = {}
        self._top: Any = None
        self.tagged = False  # The result contains a Tagged.
        self.recreated: set[str] = set()  # The attributes that were left to their constructors.

    def write(self, state: Any, t: Optional[Type] = None) -> Written:
        """Raises Unstorable, which names the field."""
        self._top, t = state if t is None else None, t or self._root
        while True:
            known = len(self._numbers)
            self._seen, self._shared = {}, {}
            plain = self._value(t, state, t.where, 0)
            if len(self._numbers) == known:  # Write again if a value has turned out to be shared after it was written.
                return Written(plain, self._shared)

    def _tag(self, *items: Any) -> Tagged:
        self.tagged = True
        return Tagged(items)

    def _value(self, t: Type, value: Any, where: str, depth: int) -> Any:
        cls = type(value)
        if depth >= DEPTH_MAX + EXTRA_DEPTH:
            return self._refuse(value, f"{where} has more than {depth - 1} levels of nesting")
        if cls in SCALARS:
            return value if cls is t.cls or t.kind == "any" or (value is None and t.optional) else self._tag("is", value)
        if cls is t.cls and t.form is not None and (plain := write_exactly(t.form, value)) is not None:
            return plain
        if cls is tuple:  # Write a shared tuple as a copy, because it cannot change.
            return self._contents(t, value, cls, where, depth)
        identity = id(value)
        if identity in self._seen:
            return self._tag("shared", self._numbers.setdefault(identity, len(self._numbers)))
        self._seen[identity] = value
        number = self._numbers.get(identity)
        if number is None:
            return self._contents(t, value, cls, where, depth)
        self._shared[number] = self._contents(ANY, value, cls, where, depth)
        return self._tag("shared", number)

    def _contents(self, t: Type, value: Any, cls: Any, where: str, depth: int) -> Any:
        if cls is t.cls and t.kind == "object":
            return self._object(t, value, where, depth)
        if cls in _SEQUENCES:
            return self._sequence(t, value, cls, where, depth)
        if cls in _MAPPINGS:
            return self._mapping(t, value, cls, where, depth)
        if cls in VALUES and (plain := VALUES[cls][0](value)) is not None:
            return self._tag(cls.__name__, plain)
        if (declared := self._classes.get(cls)) is not None:
            plain = write_exactly(declared.form, value) if declared.form else self._object(declared, value, where, depth + 1)
            if plain is not None:
                return self._tag("at", self._paths[cls], cls.__name__, plain)
        name, base = f"{cls.__module__}:{cls.__qualname__}", _base_of(cls)
        if _find_class(name) is cls:
            if isinstance(value, enum.Enum):
                return self._tag("enum", name, self._value(ANY, value.value, where, depth + 1))
            if base in SCALARS:
                return self._tag("instance", name, base.__getnewargs__(value)[0], self._attributes(value, where, depth))
            if base is not None or dataclasses.is_dataclass(cls):
                contents = None if base is None else self._contents(t, value, base, where, depth + 1)
                return self._tag("instance", name, contents, self._attributes(value, where, depth))
        if cls in (datetime.datetime, datetime.time):
            detail = "fold=1" if value.fold else f"a time zone of type {type(value.tzinfo).__name__}"
            return self._refuse(value, f"{where} holds a {cls.__name__} with {detail}", "convert it to datetime.timezone.utc, with fold=0")
        return self._refuse(value, f"{where} holds a value of type {cls.__name__}")

    def _refuse(self, value: Any, problem: str, advice: str = "replace it with a value of the declared type") -> Tagged:
        if self._copying:
            return self._tag("is", value)
        raise Unstorable(f"{problem}, which a snapshot cannot store: {advice}")

    def _sequence(self, t: Type, value: Any, cls: Any, where: str, depth: int) -> Any:
        declared = (cls is t.cls and (not t.fixed or len(value) == len(t.children))) or (cls is list and t.kind == "any")
        types = element_types(t, False, len(value))
        items = [
            item if type(item) is inner.cls and inner.cls in SCALARS else self._value(inner, item, where, depth + 1)
            for inner, item in zip(types, value)
        ]
        if declared:
            return items
        if cls in (set, frozenset) and not self._copying:
            items.sort(key=lambda item: pack(item, PACK_DEPTH, extended=True))
        return self._tag(cls.__name__, *([value.maxlen] if cls is collections.deque else []), *items)

    def _mapping(self, t: Type, value: Any, cls: Any, where: str, depth: int) -> Any:
        inner = t.children[0] if t.cls is dict else ANY
        keys = (t.key,) if t.cls is dict else KEYS if t.kind == "any" else None
        if cls is dict and t.key_type is not None:
            form = t.key_type.form
            written = [write_exactly(form, key) if form and type(key) is t.key else None for key in value]
            if None not in written:
                return {key: self._value(inner, item, where, depth + 1) for key, item in zip(written, value.values())}
        elif cls is dict and keys is not None and set(map(type, value)).issubset(keys):
            if inner.cls in SCALARS and set(map(type, value.values())) <= {inner.cls}:
                return dict(value)
            return {key: self._value(inner, item, where, depth + 1) for key, item in value.items()}
        plain = self._tag(cls.__name__)
        if cls is collections.defaultdict:
            factory = value.default_factory
            if factory is not None and _CLASSES.get(getattr(factory, "__name__", "")) is not factory:
                return self._refuse(value, f"{where} holds a defaultdict whose factory is not a built-in type")
            plain.append(factory and factory.__name__)
        for key, item in value.items():
            plain += self._value(ANY, key, where, depth + 1), self._value(inner, item, where, depth + 1)
        return plain

    def _object(self, t: Type, value: Any, where: str, depth: int) -> Any:
        own = attributes_of(value)
        others = own.keys() - t.inactive
        others.difference_update([field.name for field in t.fields])
        depth += 2 if others else 1
        fields: dict[str, Any] = {}
        for name, key, stored, inner, *_ in t.fields:
            item = getattr(value, name, fields)
            if type(item) is inner.cls and inner.cls in SCALARS:
                fields[stored] = item
            else:
                fields[stored] = self._tag("unset") if item is fields else self._value(inner, item, inner.where, depth)
            if stored != key:
                self.tagged = True
        attributes = {}
        for name in sorted(others):
            if not isinstance(getattr(t.cls, name, None), functools.cached_property):
                attributes.update(self._attribute(t, value is self._top, name, own[name], f"{where}.{name}", depth))
        return self._tag("object", fields, attributes) if attributes else fields

    def _attribute(self, t: Type, top: bool, name: str, value: Any, where: str, depth: int) -> dict[str, Any]:
        """Returns an attribute that is not a field, or nothing if the constructor has to create it again."""
        if top and self._initial.get(name):
            # Leave out the value if no command has changed it. It may be local to this server, such as a setting or a
            # path.
            probe = Writer(self._root, {})
            if probe.fingerprint(value) == self._initial[name] and probe._seen.keys().isdisjoint(self._seen):
                return {name: self._tag("initial")}
        if not t.constructed or (top and name not in self._initial):
            return {name: self._value(ANY, value, where, depth)}
        seen, shared, copying, self._copying = len(self._seen), len(self._shared), self._copying, False
        try:
            return {name: self._value(ANY, value, where, depth)}
        except Unstorable:
            for table, size in ((self._seen, seen), (self._shared, shared)):
                while len(table) > size:
                    table.popitem()
            self.recreated.add(where)
            return {}
        finally:
            self._copying = copying

    def _attributes(self, value: Any, where: str, depth: int) -> dict[str, Any]:
        own = attributes_of(value)
        return {name: self._value(ANY, own[name], f"{where}.{name}", depth + 2) for name in sorted(own)}

    def fingerprint(self, value: Any) -> bytes:
        """Returns bytes that change when a value does, or empty bytes if the value cannot be stored."""
        try:
            return pack(tuple(self.write(value, ANY)), PACK_DEPTH, extended=True)
        except Unstorable:
            return b""


def initial_attributes(root: Type, state: Any) -> dict[str, bytes]:
    """Returns a fingerprint of each attribute of a new state that is not a field."""
    fields = {field.name for field in root.fields}
    return {name: Writer(root, {}).fingerprint(value) for name, value in attributes_of(state).items() if name not in fields}


class Reader:
    """Builds one state. ``initial`` is a new state, which supplies what the snapshot lacks. A ``legacy`` snapshot is
    one that oarlock 0.2.0 could have written."""

    def __init__(self, root: Type, initial: Any, legacy: bool) -> None:
        self._root, self._initial, self._legacy = root, initial, legacy
        self._paths = {t.path: t for t in root.walk() if t.kind == "object" or t.members}
        self._names = {cls.__name__: t for cls, t in classes_in(root).items()}
        self._shared: dict[int, Any] = {}
        self._built: dict[int, Any] = {}
        self._unconstructed: list[tuple[Type, Any, dict[str, Any], list[Field]]] = []

    def read(self, written: Written) -> Any:
        """Raises TypeError, which names the field, if the values do not fit the program."""
        self._shared = written.shared
        state = self._value(self._root, written.state, self._initial)
        if type(state) is not self._root.cls:
            raise TypeError(f"the snapshot does not hold a {self._root.where}")
        if self._unconstructed:
            undo, failed = Undo([state]), {}
            for t, instance, values, missing in self._unconstructed:
                if (error := self._construct(t, instance, values, missing)) is not None:
                    failed[t.where] = error
            undo.run()
            for where, error in failed.items():
                log.warning("%s was restored although its constructor failed for the stored fields: %r", where, error)
        return state

    def _value(self, t: Type, plain: Any, initial: Any = None, number: Optional[int] = None) -> Any:
        cls = type(plain)
        if cls is Tagged:
            return self._tagged(t, plain[0], plain[1:], initial, number)
        if cls in SCALARS:
            if cls is t.cls or t.kind == "any" or (plain is None and t.optional):
                return plain
            if cls is int and t.cls is float:
                return float(plain)
            if t.form is not None and cls is t.form.plain:
                for name in member_names(t.kind, plain) if t.members else ():
                    if name not in t.members:
                        raise TypeError(lacks_member("the snapshot", t, name))
                return self._keep(form_decoder(t.where, t.form)(plain), number)
        elif cls is list and (t.cls is list or t.kind == "any"):
            return self._sequence(t, list, list, plain, number)
        elif cls is list and t.cls is tuple and (not t.fixed or len(plain) == len(t.children)):
            return self._sequence(t, tuple, tuple, plain, number)
        elif cls is dict and t.kind == "object":
            return self._object(t, plain, {}, initial, number)
        elif cls is dict and t.key_type is not None:
            mapping = self._keep({}, number)
            mapping.update([(self._value(t.key_type, key), self._value(t.children[0], item)) for key, item in plain.items()])
            return mapping
        elif cls is dict and (t.kind == "any" or (t.cls is dict and set(map(type, plain)) <= {t.key})):
            inner, mapping = t.children[0] if t.children else ANY, self._keep({}, number)
            if inner.cls in SCALARS and set(map(type, plain.values())) <= {inner.cls}:
                mapping.update(plain)
            else:
                mapping.update([(key, self._value(inner, item)) for key, item in plain.items()])
            return mapping
        raise TypeError(
            f"the type of {t.where} has changed: the snapshot has {type_mismatch(plain, t.kind)}; keep the old type, "
            "or add a field with a new name and fill it in a migration"
        )

    def _keep(self, value: Any, number: Optional[int]) -> Any:
        """Records a shared value. For a container this must happen before its items are read, which may refer to it."""
        if number is not None:
            self._built[number] = value
        return value

    def _tagged(self, t: Type, tag: str, items: list[Any], initial: Any, number: Optional[int]) -> Any:
        if tag == "is":
            return self._keep(items[0], number)
        if tag == "shared":
            if items[0] in self._built:
                return self._built[items[0]]
            return self._value(ANY, self._shared[items[0]], initial, items[0])
        if tag == "object" and t.kind == "object":
            return self._object(t, items[0], items[1], initial, number)
        if tag == "at":
            declared = next((self._paths[path] for path in items[0] if path in self._paths), self._names.get(items[1]))
            if declared is None:
                raise TypeError(f"the snapshot has an instance of {items[1]}: keep a field that declares this class")
            return self._value(declared, items[2], initial, number)
        if tag in ("enum", "instance"):
            return self._instance(t, tag, items, number)
        cls = _CLASSES.get(tag)
        if cls in VALUES:
            return self._keep(VALUES[cls][1](items[0]), number)
        if cls in _SEQUENCES or cls in _MAPPINGS:
            return self._container(t, cls, cls, items, number)
        raise TypeError(f"the snapshot has a value for {t.where} that this program cannot read ({tag!r:.20})")

    def _container(self, t: Type, cls: Any, base: Any, items: list[Any], number: Optional[int]) -> Any:
        if base in _SEQUENCES:
            return self._sequence(t, cls, base, items, number)
        mapping = self._keep(base.__new__(cls), number)
        if base is collections.defaultdict:
            mapping.default_factory, items = items[0] and _CLASSES[items[0]], items[1:]
        inner = t.children[0] if t.cls is dict else ANY
        for key, item in zip(items[0::2], items[1::2]):
            base.__setitem__(mapping, self._value(ANY, key), self._value(inner, item))
        return mapping

    def _sequence(self, t: Type, cls: Any, base: Any, items: list[Any], number: Optional[int]) -> Any:
        options: tuple[Any, ...] = ()
        if base is collections.deque:
            options, items = (items[0],), items[1:]
        sequence = None if base in (tuple, frozenset) else self._keep(base.__new__(cls), number)
        values = [
            item if type(item) is inner.cls and inner.cls in SCALARS else self._value(inner, item)
            for inner, item in zip(element_types(t, False, len(items)), items)
        ]
        if sequence is None:
            return self._keep(base.__new__(cls, values), number)
        base.__init__(sequence, values, *options)
        return sequence

    def _instance(self, t: Type, tag: str, items: list[Any], number: Optional[int]) -> Any:
        cls = _find_class(items[0])
        if cls is None:
            raise TypeError(f"the snapshot has a value of class {items[0]}: import that class before the server starts")
        if tag == "enum" and issubclass(cls, enum.Enum):
            return self._keep(cls(self._value(ANY, items[1])), number)
        base, contents = _base_of(cls), items[1]
        if base in SCALARS:
            instance = self._keep(base.__new__(cls, base.__getnewargs__(contents)[0]), number)
        elif base is not None:
            if type(contents) is dict:
                contents = list(itertools.chain.from_iterable(contents.items()))
            instance = self._container(t, cls, base, contents[1:] if type(contents) is Tagged else contents, number)
        elif hasattr(cls, "__dataclass_fields__"):
            instance = self._keep(object.__new__(cls), number)
        else:
            raise TypeError(f"the snapshot has a value of class {items[0]}, which is not a dataclass or a container")
        for name, item in items[2].items():
            set_attribute(instance, name, self._value(ANY, item))
        return instance

    def _object(self, t: Type, stored: dict[Any, Any], attributes: dict[str, Any], initial: Any, number: Optional[int]) -> Any:
        instance = self._keep(t.cls.__new__(t.cls), number)
        if type(initial) is not t.cls or (self._legacy and initial is not self._initial):
            initial = None
        values, missing, unknown = {}, [], stored.keys() - t.dropped
        for field in t.fields:
            key = field.key if self._legacy else field.stored
            unknown.discard(key)
            if key not in stored:
                if field.name not in attributes:
                    missing.append(field)
            elif type(item := stored[key]) is field.type.cls and type(item) in SCALARS:
                values[field.name] = item
            elif type(item) is not Tagged or item != ["unset"]:
                values[field.name] = self._value(field.type, item, getattr(initial, field.name, None))
        for key in sorted(unknown, key=str):
            # Restore an unknown field into the attribute of that name, which a newer program may have turned into a
            # field.
            name = next((name for name in sorted(t.attributes) if go_name(name) == key), None)
            if name is None:
                raise TypeError(lacks_field("the snapshot", t, str(key)))
            values[name] = self._value(ANY, stored[key])
        for name, item in attributes.items():
            if type(item) is not Tagged or item != ["initial"]:
                values[name] = self._value(ANY, item)
            elif hasattr(initial, name):
                values[name] = getattr(initial, name)
        if t.constructed:
            self._unconstructed.append((t, instance, values, missing))
        else:
            values.update((f.name, initial_value(f) if initial is None else getattr(initial, f.name)) for f in missing)
        for name, item in values.items():
            set_attribute(instance, name, item)
        return instance

    @staticmethod
    def _construct(t: Type, instance: Any, values: dict[str, Any], missing: list[Field]) -> Optional[Exception]:
        """Runs a constructor for the attributes and fields that the snapshot lacks. Returns its exception: commands may
        have given the fields values that the constructor refuses, and the snapshot must still open."""
        arguments = {field.name: values[field.name] for field in t.fields if field.init and field.name in values}
        arguments.update((field.name, initial_value(field)) for field in missing if field.init and field.default is None)
        failure = None
        try:
            instance.__init__(**arguments)
        except LOCAL_FAILURES:
            raise
        except Exception as error:
            failure = error
        for name, item in values.items():
            set_attribute(instance, name, item)
        for field in missing:
            if not hasattr(instance, field.name):
                set_attribute(instance, field.name, initial_value(field))
        return failure
