"""The classes with named fields that are not dataclasses: pydantic's BaseModel, NamedTuple and TypedDict.

Their instances are taken apart and built without any code of the application, such as a validator or a default factory,
because that code may read a clock. This module never imports pydantic.
"""

from __future__ import annotations

import copy
import enum
import functools
import sys
import typing
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar, NamedTuple, Optional

from ._forms import FORMS
from ._hints import qualifiers

Keys = Mapping[str, str]  # The keys of the fields in calls, by name. Inactive fields may be absent.


class Obstacle(enum.Enum):
    """Why a new field does not get its default. _empty_fields.py explains each."""

    NOT_ACTIVE = enum.auto()
    NOT_IN_SCHEMA = enum.auto()
    NOT_CONSTANT = enum.auto()
    CONVERTED = enum.auto()
    WRONG_TYPE = enum.auto()
    UNDECLARED_CLASS = enum.auto()


class DeclaredDefault(NamedTuple):
    """A default that a new field does not simply get (design/python.md#attrs)."""

    owner: type
    obstacle: Obstacle
    make: Optional[Callable[[], Any]] = None  # It is set for a constant of attrs, which a schema can make usable.
    factory: Any = None  # What the class calls without arguments, if that is known.


class Declared(NamedTuple):
    """A field as its class declares it."""

    name: str
    hint: Any
    default: Optional[Callable[[], Any]] = None  # It returns an equal value on every server.
    omissible: bool = False  # An instance may lack the field.
    suffix: str = ""  # It follows the key, which otherwise has no underscore.
    declared: Optional[DeclaredDefault] = None  # It is set only without a ``default``.


class Record:
    """How one class is taken apart and built."""

    kind: ClassVar[str]  # The name in a schema.
    built_in: ClassVar[Optional[type]] = None  # The class of the values, if it is not the declared one.

    def __init__(self, cls: Any) -> None:
        self.cls = cls

    def fields(self) -> list[Declared]:
        """Returns the declared fields in their order."""
        raise NotImplementedError

    def values(self, instance: Any, keys: Keys) -> dict[str, Any]:
        """Returns the values of those fields among ``keys`` that an instance has."""
        raise NotImplementedError

    def chosen(self, instance: Any, keys: Keys) -> dict[str, Any]:
        """Returns the ``values`` that are known not to come from a default factory."""
        return self.values(instance, keys)

    def names(self, instance: Any) -> Iterable[Any]:
        """Returns names under which an instance holds data. They include all that are not fields."""
        return [name for name in getattr(instance, "__dict__", ()) if not isinstance(getattr(self.cls, name, None), functools.cached_property)]

    def blank(self) -> Any:
        """Returns an instance for ``build`` to fill, or None if the class is immutable."""
        return None

    def build(self, blank: Any, given: dict[str, Any], defaults: dict[str, Any], keys: Keys) -> Any:
        """Returns an instance. ``defaults`` has the initial values of the fields that were not sent or stored."""
        raise NotImplementedError


class NamedTupleRecord(Record):
    """A NamedTuple is sent by field name, so that fields can be added."""

    kind = "NamedTuple"

    def fields(self) -> list[Declared]:
        hints, defaults = typing.get_type_hints(self.cls), self.cls._field_defaults
        return [Declared(name, hints.get(name, object), _copier(defaults[name]) if name in defaults else None) for name in self.cls._fields]

    def values(self, instance: Any, keys: Keys) -> dict[str, Any]:
        return {name: item for name, item in zip(self.cls._fields, instance) if name in keys}

    def build(self, blank: Any, given: dict[str, Any], defaults: dict[str, Any], keys: Keys) -> Any:
        return tuple.__new__(self.cls, map({**defaults, **given}.get, self.cls._fields))


class TypedDictRecord(Record):
    """A TypedDict keeps exactly the keys that were sent, in their order.

    In the state it is a dict of Any, because it has no class to recognize. Only calls and results check its keys: resetting
    an inactive one could erase an older program's data. A key cannot be dropped, because only replaying replicas would lose it.
    """

    kind = "TypedDict"
    built_in = dict

    def fields(self) -> list[Declared]:
        found = []
        for name, hint in typing.get_type_hints(self.cls, include_extras=True).items():
            marks = qualifiers(hint)  # The class itself overlooks them in an annotation that is a string.
            omissible = "NotRequired" in marks or (name in self.cls.__optional_keys__ and "Required" not in marks)
            found.append(Declared(name, hint, omissible=omissible))
        return found

    def values(self, instance: Any, keys: Keys) -> dict[str, Any]:
        return {name: item for name, item in instance.items() if name in keys}

    def names(self, instance: Any) -> Iterable[Any]:
        return list(instance)

    def build(self, blank: Any, given: dict[str, Any], defaults: dict[str, Any], keys: Keys) -> Any:
        return given


FIELDS_SET, EXTRA, _PRIVATE = MODEL_SLOTS = "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__"

watched_fields: dict[type, frozenset[str]] = {}  # The inactive fields of each class whose reads are being watched.


class ModelRecord(Record):
    """A model of pydantic 2. Its private attributes, its extra fields and ``model_fields_set`` count as fields, because
    comparisons and ``model_dump`` depend on them. The last is a list of keys, and of extra fields after a dot."""

    kind = "BaseModel"

    def fields(self) -> list[Declared]:
        self.cls.model_rebuild(raise_errors=False)  # It resolves the names of classes that were defined later.
        found = [Declared(name, info.annotation, _constant_default(info), declared=self._factory(info)) for name, info in self.cls.model_fields.items()]
        hints = typing.get_type_hints(self.cls) if self.cls.__private_attributes__ else {}
        for name, info in self.cls.__private_attributes__.items():
            default = _constant_default(info)
            found.append(Declared(name, hints.get(name, Any), default, default is None and info.default_factory is None, "_", self._factory(info)))
        if self.cls.model_config.get("extra") == "allow":
            found.append(Declared(EXTRA, dict[str, Any], dict, suffix="__"))
        return [*found, Declared(FIELDS_SET, list[str], omissible=True, suffix="__")]

    def _factory(self, info: Any) -> Optional[DeclaredDefault]:
        is_unusable = info.default_factory is not None and _constant_default(info) is None
        return DeclaredDefault(self.cls, Obstacle.NOT_CONSTANT, factory=info.default_factory) if is_unusable else None

    def values(self, instance: Any, keys: Keys) -> dict[str, Any]:
        # A watcher must notice this read only if the values tell whether one of its fields is set.
        bypasses = (watched := watched_fields.get(self.cls)) is not None and watched.isdisjoint(keys)
        fields_set = object.__getattribute__(instance, FIELDS_SET) if bypasses else instance.__pydantic_fields_set__
        extra = instance.__pydantic_extra__
        listed = [keys[name] for name in fields_set if name in keys]
        if extra and EXTRA in keys:
            listed += [f".{name}" for name in fields_set if name in extra]
        if extra and (assigned := extra.keys() & vars(instance).keys() - keys.keys()):
            extra = {**extra, **{name: vars(instance)[name] for name in assigned}}  # An older program assigns to the extra field.
        own = {**vars(instance), **(instance.__pydantic_private__ or {}), EXTRA: extra, FIELDS_SET: sorted(listed)}
        return {name: own[name] for name in keys if name in own}

    def chosen(self, instance: Any, keys: Keys) -> dict[str, Any]:
        return {name: item for name, item in self.values(instance, keys).items() if name in instance.__pydantic_fields_set__}

    def names(self, instance: Any) -> Iterable[Any]:
        allowed = self.cls.model_config.get("extra") == "allow"  # One validation can override the configuration.
        own = (name for name in super().names(instance) if name not in MODEL_SLOTS)  # A RootModel can have them in its dict.
        return [*own, *(() if allowed else instance.__pydantic_extra__ or ())]

    def has_defaults(self, instance: Any, names: Iterable[str], may_be_set: bool) -> bool:
        """Reports whether fields are known to be unchanged, and unset unless ``may_be_set``. It bypasses ``__getattribute__``."""
        own, fields_set = (object.__getattribute__(instance, slot) for slot in ("__dict__", FIELDS_SET))
        for name in names:
            default = _constant_default(self.cls.model_fields[name]) if name in own else None
            if default is None:
                return False
            if name in fields_set:
                if not may_be_set or name in (object.__getattribute__(instance, EXTRA) or ()) or not _is_same(own[name], default()):
                    return False
            elif repr(own[name]) != repr(default()):
                return False
        return True

    def blank(self) -> Any:
        return object.__new__(self.cls)

    def build(self, blank: Any, given: dict[str, Any], defaults: dict[str, Any], keys: Keys) -> Any:
        values, public, attributes = {**defaults, **given}, self.cls.model_fields, self.cls.__private_attributes__
        fields_set = given.keys() & public.keys()
        if (listed := given.get(FIELDS_SET)) is not None:
            fields_set = {name for name in fields_set if keys[name] in listed} | {key[1:] for key in listed if key[:1] == "."}
        private = {name: values[name] for name in attributes if name in values}
        for name, info in attributes.items():
            if name not in keys and (info.default_factory or _constant_default(info)):  # It is local to this server.
                private[name] = info.get_default() if info.default_factory is None else info.default_factory()
        extra = values.get(EXTRA) or ()  # The default of an inactive field must not hide an extra field.
        object.__setattr__(blank, "__dict__", {name: values[name] for name in public if name in given or (name in values and name not in extra)})
        object.__setattr__(blank, FIELDS_SET, fields_set)
        if not self.cls.__pydantic_root_model__:
            object.__setattr__(blank, EXTRA, values.get(EXTRA))
        if self.cls.__pydantic_post_init__ or not self.cls.__pydantic_root_model__:
            object.__setattr__(blank, _PRIVATE, private if attributes else None)
        return blank


RECORD_KINDS = frozenset(record.kind for record in (ModelRecord, NamedTupleRecord, TypedDictRecord))


def copied(value: Any) -> Any:
    """Returns a deep copy, or the value itself if it refuses to be copied."""
    try:
        return copy.deepcopy(value)
    except (AttributeError, TypeError):  # A lock does so, and an immutable class with slots.
        return value


def _copier(value: Any) -> Callable[[], Any]:
    return functools.partial(copy.deepcopy, value)


def _is_same(first: Any, second: Any) -> bool:
    """Reports whether two values are known to behave alike. Equal models need not, because other fields may be set."""
    cls = type(first)
    if cls is not type(second):
        return False
    if cls is dict:
        return _is_same(list(first.items()), list(second.items()))
    if cls in (list, tuple):
        return len(first) == len(second) and all(map(_is_same, first, second))
    if cls is float or cls in FORMS:
        return repr(first) == repr(second)
    return bool(first == second) if cls in (int, str, bytes) else first is second


def _constant_default(info: Any) -> Optional[Callable[[], Any]]:
    if info.default_factory is not None:
        return info.default_factory if info.default_factory in (list, dict, tuple) else None
    return None if info.default is sys.modules["pydantic_core"].PydanticUndefined else _copier(info.default)


def is_model(cls: type) -> bool:
    """Reports whether a class is a model of pydantic 2."""
    return hasattr(cls, "__pydantic_root_model__")


def record_of(hint: Any) -> Optional[Record]:
    """Returns None unless a type is one of the classes of this module."""
    if typing.get_origin(hint) is not None or not isinstance(hint, type):
        return None
    if is_model(hint):
        return ModelRecord(hint)
    if issubclass(hint, tuple) and hasattr(hint, "_fields"):
        return NamedTupleRecord(hint)
    if issubclass(hint, dict) and hasattr(hint, "__optional_keys__"):
        return TypedDictRecord(hint)
    return None
