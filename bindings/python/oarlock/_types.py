"""Describes the types of a replicated class as trees, from which its codecs and its schema are derived."""

from __future__ import annotations

import collections
import dataclasses
import dis
import enum
import functools
import inspect
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, NamedTuple, Optional, Union

from ._forms import FORMS, Form, enum_form, enum_members

UNIONS = (Union, getattr(types, "UnionType", Union))
SCALARS = frozenset((int, float, str, bytes, bool, type(None)))
KEYS = (str, int, bytes)
MAPPINGS = (dict, collections.Counter, collections.defaultdict)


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
    container: Any = None  # Counter, defaultdict or deque. They are sent like ``cls``, which is then dict or list.
    choices: tuple[Any, ...] = ()  # The values of a Literal. They are not in the schema, so only callers check them.
    key: Any = None  # The class of a dict's keys.
    key_choices: tuple[Any, ...] = ()
    key_type: Optional[Type] = None  # The type of a dict's keys, if they have a form.
    form: Optional[Form] = None  # How the values are written, if the class is an enum or is in FORMS.
    members: frozenset[str] = frozenset()  # The names of an enum's members.
    children: tuple[Type, ...] = ()  # The elements of a container: one type for all, or one for each.
    fields: tuple[Field, ...] = ()
    dropped: frozenset[str] = frozenset()  # The keys of fields, or the members, that the program no longer has.
    attributes: frozenset[str] = frozenset()  # Attributes that the class declares without making them fields.
    local: frozenset[str] = frozenset()  # Attributes that are not part of the state.
    discarded: frozenset[str] = frozenset()  # The dropped names, which a restore also removes from the attributes.
    renamed: Mapping[str, str] = dataclasses.field(default_factory=dict)  # The first names, by present name.
    inactive: frozenset[str] = frozenset()  # Fields and attributes that are outside the active schema.
    moved: Mapping[str, set[str]] = dataclasses.field(default_factory=dict)  # The inactive names that each subclass keeps.
    constructed: bool = False  # The constructor runs code of the application.

    @property
    def fixed(self) -> bool:
        """Whether this is a tuple with a fixed length."""
        return self.cls is tuple and self.kind != "tuple[...]"

    def first_name(self, name: str) -> str:
        """Returns the name under which schemas and snapshots have an attribute."""
        return self.renamed.get(name, name)

    def present_name(self, first: str) -> str:
        """The inverse of ``first_name``."""
        return next((name for name, old in self.renamed.items() if old == first), first)

    def option_name(self, name: str) -> str:
        """Returns how the arguments of ``replicated`` refer to a field or an attribute."""
        return name if self.path == "state" else f"{self.cls.__name__}.{name}"

    def map(self, change: Callable[[Type], Type]) -> Type:
        """Returns the result of changing this type, and those of all elements and fields inside it."""
        fields = tuple(field._replace(type=field.type.map(change)) for field in self.fields)
        return change(dataclasses.replace(self, children=tuple(child.map(change) for child in self.children), fields=fields))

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
    """Builds the types of one replicated class. ``dropped``, ``renamed`` and ``local`` are arguments of ``replicated``."""

    def __init__(self, root: type, dropped: Iterable[str], renamed: Mapping[str, str], local: Iterable[str] = ()) -> None:
        self._root = root.__name__
        self._assigned = assigned_names(root) - {field.name for field in dataclasses.fields(root)}  # Maybe on nested objects.
        self._dropped: set[tuple[str, str]] = set()
        self._local: set[tuple[str, str]] = set()
        self._former: dict[tuple[str, str], str] = {}
        self._classes: dict[str, set[str]] = {}
        self._open: list[type] = []
        self.declare(root, dropped, renamed, local)

    def declare(self, cls: type, dropped: Iterable[str], renamed: Mapping[str, str], local: Iterable[str]) -> None:
        """Adds the arguments of ``replicated`` for one class. Call it before ``describe``."""

        def split(name: str) -> tuple[str, str]:
            owner, _, field = name.rpartition(".")
            return owner or cls.__name__, field

        self._dropped.update(split(name) for name in dropped)
        self._local.update(split(name) for name in local)
        self._former.update({(split(old)[0], split(new)[1]): split(old)[1] for old, new in renamed.items()})

    def first_name(self, cls: type, field: str) -> str:
        """Returns the name that a field had before it was renamed."""
        return self._former.get((cls.__name__, field), field)

    def describe(self, hint: Any, path: str, where: str) -> Type:
        """Raises TypeError for a type that cannot be replicated, such as a set, whose order differs between processes."""
        origin, parameters = typing.get_origin(hint), typing.get_args(hint)
        if hint is Any:
            return Type("any", path, where)
        if hasattr(hint, "__supertype__"):  # It is a NewType.
            return self.describe(hint.__supertype__, path, where)
        if origin is typing.Literal:
            classes = {type(choice) for choice in parameters if choice is not None}
            if len(classes) != 1:
                raise TypeError(f"{where}: the values of a Literal must have one type, apart from None")
            return dataclasses.replace(self.describe(classes.pop(), path, where), choices=parameters, optional=None in parameters)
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
        if origin is collections.deque and parameters:
            return Type("deque", path, where, list, container=origin, children=(self.describe(parameters[0], path + "[]", where),))
        if origin in MAPPINGS and parameters:
            return self._describe_mapping(origin, parameters[0], int if origin is collections.Counter else parameters[1], path, where)
        if hint in (set, frozenset) or origin in (set, frozenset):
            raise TypeError(
                f"{where}: the order of a set differs between servers: use oarlock.collections.Set for strings, or "
                "dict[..., None], which both keep the order of insertion"
            )
        raise TypeError(
            f"{where} is of type {hint!r}: it must be int, float, str, bytes, bool, list[...], dict[...], tuple[...], deque[...], "
            f"Counter[...], defaultdict[...], Optional[...], Literal[...], Any, {_FORM_NAMES}, or a dataclass or NewType of these"
        )

    def _describe_mapping(self, cls: Any, key_hint: Any, value_hint: Any, path: str, where: str) -> Type:
        key = self.describe(key_hint, path + "[key]", where)
        if key.optional or (key.cls not in KEYS and key.form is None):
            raise TypeError(f"{where}: the keys of a dict must be str, int, bytes, {_FORM_NAMES}")
        return Type(
            f"{cls.__name__}[{key.kind}]", path, where, dict, container=None if cls is dict else cls, key=key.cls,
            key_choices=key.choices, key_type=key if key.form else None, children=(self.describe(value_hint, path + "[]", where),),
        )  # fmt: skip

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
            fields.append(Field(field.name, key, stored, inner, *default_of(field), field.init))
        self._open.pop()
        return self._with_attributes(Type("object", path, where, cls, fields=tuple(fields), dropped=dropped, constructed=_runs_own_code(cls)))

    def _with_attributes(self, t: Type) -> Type:
        owner, fields = t.cls.__name__, {field.name for field in t.fields}
        local, dropped = (frozenset(name for cls, name in names if cls == owner) for names in (self._local, self._dropped))
        renamed = {name: first for (cls, name), first in self._former.items() if cls == owner}
        declared = frozenset({name for name in unannotated(t.cls) if not name.isupper()} | set_by_post_init(t.cls)) - fields
        used = declared | (assigned_names(t.cls) - fields) if dropped or renamed else declared
        self._classes[owner] = fields | used | self._assigned
        if local & fields:
            raise TypeError(f"{t.where}.{min(local & fields)} is a field, so it cannot be local: remove its annotation")
        for name in renamed.keys() & used:
            if renamed[name] in declared:
                raise TypeError(f"{t.where}.{renamed[name]}: the name of a renamed attribute cannot be used again")
        renamed = {name: first for name, first in renamed.items() if first not in declared}
        return dataclasses.replace(t, attributes=declared - local, local=local, discarded=dropped - used, renamed=renamed)

    def check_declarations(self) -> None:
        """Raises TypeError if ``dropped``, ``renamed`` or ``local`` does not fit the classes that were described."""
        for option, names in (("dropped", self._dropped), ("local", self._local)):
            for owner, name in sorted(names):
                if owner not in self._classes:
                    raise TypeError(f"{self._root}: {option} lists {owner}.{name}, but no class {owner} is in use")
        for owner, name in self._former:
            if name not in self._classes.get(owner, ()):
                raise TypeError(f"{self._root}: renamed gives the new name {owner}.{name}, but there is no such field or attribute")


def default_of(field: dataclasses.Field[Any]) -> tuple[Optional[Callable[[], Any]], bool]:
    """Returns the ``default`` and ``constant`` of a Field."""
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


def set_by_post_init(cls: type) -> set[str]:
    """Returns the names of the attributes that ``__post_init__`` assigns."""
    function = getattr(cls, "__post_init__", None)
    if not inspect.isfunction(function):
        return set()
    return {step.argval for step in dis.get_instructions(function) if step.opname == "STORE_ATTR"}


def _code_of(cls: type) -> list[Any]:
    """Returns the code objects of the methods of a class, and of the functions inside them."""
    members = (inspect.unwrap(member) for base in cls.__mro__ for member in vars(base).values() if inspect.isfunction(member))
    codes = [member.__code__ for member in members if inspect.isfunction(member)]
    for code in codes:
        codes += filter(inspect.iscode, code.co_consts)
    return codes


def mentions(cls: type, name: str) -> bool:
    """Reports whether any method of a class has a name, also as a string."""
    return any(name in code.co_names or name in code.co_consts for code in _code_of(cls))


@functools.lru_cache(maxsize=1024)
def assigned_names(cls: type) -> frozenset[str]:
    """Returns the names of the attributes that any method of a class may assign, on any object."""
    names: set[str] = set()
    for code in _code_of(cls):
        names.update(step.argval for step in dis.get_instructions(code) if step.opname == "STORE_ATTR")
        if "setattr" in code.co_names or "__setattr__" in code.co_names:
            names.update(constant for constant in code.co_consts if isinstance(constant, str))
    return frozenset(names)


def _runs_own_code(cls: Any) -> bool:
    # Recognize a generated __init__ by its file name: the module dataclasses compiles it from a string.
    generated = getattr(getattr(cls.__init__, "__code__", None), "co_filename", "") == "<string>"
    return hasattr(cls, "__post_init__") or not generated
