"""Describes the types of a replicated class as trees, from which its codecs and its schema are derived."""

from __future__ import annotations

import dataclasses
import dis
import enum
import inspect
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Optional, Union

from ._forms import FORMS, Form, enum_form, enum_members

UNIONS = (Union, getattr(types, "UnionType", Union))
SCALARS = frozenset((int, float, str, bytes, bool, type(None)))
KEYS = (str, int, bytes)


class SentAsInt(int):
    """An int with more attributes, which a call accepts in place of an int."""


def go_name(name: str) -> str:
    """Converts the name of a field or an argument to Go style: max_count becomes MaxCount."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


class Field(NamedTuple):
    """A field of a dataclass, or an argument of a method."""

    name: str
    key: str  # The name in calls and results.
    stored: str  # The name in snapshots. It differs from key only if two fields, such as x and _x, share a key.
    type: Type
    default: Optional[Callable[[], Any]]
    constant: bool = True  # The default is known to be the same at each use.
    init: bool = True


@dataclasses.dataclass(frozen=True, eq=False)
class Type:
    """The declared type at one position in a state, a call or a result."""

    kind: str  # The name in a schema, such as "int", "dict[str]", "tuple[2]" or "object".
    path: str  # The position in a schema. It contains no class name, so classes can be renamed.
    where: str  # The position in messages.
    cls: Any = None  # The class of the values; None for Any and for the arguments of a method.
    optional: bool = False
    key: Any = None  # The class of a dict's keys.
    key_type: Optional[Type] = None  # The type of a dict's keys, if they have a form.
    form: Optional[Form] = None  # How the values are written, if the class is an enum or is in FORMS.
    members: frozenset[str] = frozenset()  # The names of an enum's members.
    children: tuple[Type, ...] = ()  # The elements of a container: one type for all, or one for each.
    fields: tuple[Field, ...] = ()
    dropped: frozenset[str] = frozenset()  # The keys of fields, or the members, that the program no longer has.
    attributes: frozenset[str] = frozenset()  # Attributes that the class declares without making them fields.
    inactive: frozenset[str] = frozenset()  # Fields and attributes that are outside the active schema.
    constructed: bool = False  # The constructor runs code of the application.

    @property
    def fixed(self) -> bool:
        """Whether this is a tuple with a fixed length."""
        return self.cls is tuple and self.kind != "tuple[...]"

    def walk(self) -> Iterator[Type]:
        """Yields this type and all types inside it."""
        yield self
        if self.key_type is not None:
            yield self.key_type
        for inner in (*self.children, *(field.type for field in self.fields)):
            yield from inner.walk()


ANY = Type("any", "", "")
_FORM_NAMES = ", ".join(["an Enum", *(cls.__name__ for cls in FORMS)])


def _has_form(hint: Any) -> bool:
    return isinstance(hint, enum.EnumMeta) or (type(hint) is type and hint in FORMS)


class Describer:
    """Builds the types of one replicated class. ``dropped`` and ``renamed`` are the arguments of ``replicated``."""

    def __init__(self, root: type, dropped: Iterable[str], renamed: Mapping[str, str]) -> None:
        self._root = root.__name__
        self._dropped: set[tuple[str, str]] = set()
        self._former: dict[tuple[str, str], str] = {}
        self._classes: dict[str, set[str]] = {}
        self._open: list[type] = []
        self.declare(root, dropped, renamed)

    def declare(self, cls: type, dropped: Iterable[str], renamed: Mapping[str, str]) -> None:
        """Adds the arguments of ``replicated`` for one class. Call it before ``describe``."""

        def split(name: str) -> tuple[str, str]:
            owner, _, field = name.rpartition(".")
            return owner or cls.__name__, field

        self._dropped.update(split(name) for name in dropped)
        self._former.update({(split(old)[0], split(new)[1]): split(old)[1] for old, new in renamed.items()})

    def first_name(self, cls: type, field: str) -> str:
        """Returns the name that a field had before it was renamed."""
        return self._former.get((cls.__name__, field), field)

    def describe(self, hint: Any, path: str, where: str) -> Type:
        """Accepts plain types, enums, FORMS, Any, Optional, list, dict, tuple, and dataclasses of these. Raises
        TypeError for other types, including sets, whose iteration order differs between processes."""
        origin, parameters = typing.get_origin(hint), typing.get_args(hint)
        if hint is Any:
            return Type("any", path, where)
        if hint is None or (isinstance(hint, type) and hint in SCALARS):
            cls = type(None) if hint is None else hint
            return Type(cls.__name__, path, where, cls)
        if _has_form(hint):
            return self._describe_form(hint, path, where)
        if dataclasses.is_dataclass(hint) and isinstance(hint, type):
            return self._describe_dataclass(hint, path, where)
        if origin in UNIONS and len(parameters) == 2 and type(None) in parameters:
            other = parameters[0] if parameters[1] is type(None) else parameters[1]
            return dataclasses.replace(self.describe(other, path, where), optional=True)
        if (origin is list and parameters) or (origin is tuple and parameters[1:] == (Ellipsis,)):
            kind = "list" if origin is list else "tuple[...]"
            return Type(kind, path, where, origin, children=(self.describe(parameters[0], path + "[]", where),))
        if origin is tuple and parameters:
            children = tuple(self.describe(inner, f"{path}[{i}]", where) for i, inner in enumerate(parameters))
            return Type(f"tuple[{len(children)}]", path, where, tuple, children=children)
        if origin is dict and parameters:
            key = parameters[0]
            key_type = self._describe_form(key, path + "[key]", where) if _has_form(key) else None
            if key not in KEYS and key_type is None:
                raise TypeError(f"{where}: the keys of a dict must be str, int, bytes, {_FORM_NAMES}")
            element = self.describe(parameters[1], path + "[]", where)
            kind = f"dict[{key.__name__ if key_type is None else key_type.kind}]"
            return Type(kind, path, where, dict, key=key, key_type=key_type, children=(element,))
        if hint in (set, frozenset) or origin in (set, frozenset):
            raise TypeError(
                f"{where}: the order of a set differs between servers: use dict[..., None], which preserves insertion order"
            )
        raise TypeError(
            f"{where} is of type {hint!r}: it must be int, float, str, bytes, bool, list[...], dict[...], tuple[...], "
            f"Optional[...], Any, {_FORM_NAMES}, or a dataclass of these"
        )

    def _describe_form(self, cls: type, path: str, where: str) -> Type:
        if not issubclass(cls, enum.Enum):
            return Type(cls.__name__, path, where, cls, form=FORMS[cls])
        members = frozenset(enum_members(cls))
        if not members or not all(name.isidentifier() for name in members):
            raise TypeError(f"{where}: {cls.__name__} needs at least one member, and each name must be an identifier")
        self._classes.setdefault(cls.__name__, set())
        dropped = frozenset(name for owner, name in self._dropped if owner == cls.__name__)
        kind = "flag" if issubclass(cls, enum.Flag) else "enum"
        return Type(kind, path, where, cls, form=enum_form(cls), members=members, dropped=dropped)

    def _describe_dataclass(self, cls: type, path: str, where: str) -> Type:
        if cls in self._open:
            raise TypeError(f"{where}: {cls.__name__} contains itself: keep its instances in a dict, and refer to them by key")
        self._open.append(cls)
        hints, declared = typing.get_type_hints(cls), dataclasses.fields(cls)
        names = self._classes[cls.__name__] = {field.name for field in declared}
        former = {field.name: self.first_name(cls, field.name) for field in declared}
        dropped = frozenset(go_name(name) for owner, name in self._dropped if owner == cls.__name__)
        fields = []
        for field in declared:
            key = go_name(former[field.name])
            rivals = [name for name in former if go_name(former[name]) == key]
            if key in dropped or (len(rivals) > 1 and former[field.name] != field.name):
                raise TypeError(f"{where}.{field.name}: the name of a dropped or renamed field cannot be used again")
            stored = key if field.name == min(rivals, key=lambda name: (len(name), name)) else "_" + field.name
            inner = self.describe(hints[field.name], f"{path}.{stored}", f"{where}.{field.name}")
            fields.append(Field(field.name, key, stored, inner, *_default_of(field), field.init))
        self._open.pop()
        attributes = {name for name in unannotated(cls) if not name.isupper()} | _set_by_post_init(cls)
        return Type(
            "object", path, where, cls, fields=tuple(fields), dropped=dropped,
            attributes=frozenset(attributes - names), constructed=_runs_own_code(cls),
        )  # fmt: skip

    def check_declarations(self) -> None:
        """Raises TypeError if ``dropped`` or ``renamed`` does not fit the classes that were described."""
        for owner, name in sorted(self._dropped):
            if owner not in self._classes:
                raise TypeError(f"{self._root}: dropped lists {owner}.{name}, but no class {owner} is in use")
        for owner, name in self._former:
            if name not in self._classes.get(owner, ()):
                raise TypeError(f"{self._root}: renamed gives the new name {owner}.{name}, but there is no such field")


def _default_of(field: dataclasses.Field[Any]) -> tuple[Optional[Callable[[], Any]], bool]:
    if field.default is not dataclasses.MISSING:
        return lambda: field.default, True
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory, field.default_factory in (list, dict, tuple)
    return None, True


def unannotated(cls: type) -> dict[str, Any]:
    """Returns the data attributes of a class that have no annotation, and so are neither fields nor ClassVars."""
    annotated = typing.get_type_hints(cls)
    found = {name: value for base in reversed(cls.__mro__) for name, value in vars(base).items()}
    return {
        name: value
        for name, value in found.items()
        if name not in annotated and not name.startswith(("__", "_abc_")) and not callable(value) and not hasattr(value, "__get__")
    }


def _set_by_post_init(cls: type) -> set[str]:
    function = getattr(cls, "__post_init__", None)
    if not inspect.isfunction(function):
        return set()
    return {step.argval for step in dis.get_instructions(function) if step.opname == "STORE_ATTR"}


def _runs_own_code(cls: Any) -> bool:
    # Recognize a generated __init__ by its file name: the module dataclasses compiles it from a string.
    generated = getattr(getattr(cls.__init__, "__code__", None), "co_filename", "") == "<string>"
    return hasattr(cls, "__post_init__") or not generated
