"""Describes the types of a replicated class as trees, from which its codecs and its schema are derived."""

from __future__ import annotations

import collections
import dataclasses
import dis
import enum
import functools
import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Optional

from . import _attrs
from ._forms import DECLARED_FORMS, FORMS, Form
from ._hints import annotations_of
from ._records import Declared, DeclaredDefault, Record

SCALARS = frozenset((int, float, str, bytes, bool, type(None)))
KEYS = (str, int, bytes)
MAPPINGS = (dict, collections.Counter, collections.defaultdict, collections.OrderedDict)
LOOSE = "loose"  # The kind of a loose value, and the path of the union of all declared classes.
RECURSIVE = "recursive:"  # The kind continues with the path that leads from the repeated type to this position.
DROP_MARK = "-"  # With the key of a dropped field, it forms a key in an answer, whose value is None.
UNION = "Union"  # In ``dropped`` and ``renamed``, this class stands for all unions.


class SentAsInt(int):
    """An int with more attributes, which a call accepts in place of an int."""


def go_name(name: str) -> str:
    """Converts the name of a field or an argument to Go style: max_count becomes MaxCount."""
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


class Field(NamedTuple):
    """A field of a class, or an argument of a method."""

    name: str
    key: str  # The name in calls and results.
    stored: str  # The name in snapshots. It differs from key only if two fields, such as x and _x, share a key.
    type: Type
    default: Optional[Callable[[], Any]]
    constant: bool = True  # The default is known to be the same at each use.
    init: bool = True
    omissible: bool = False  # A value may lack the field, and then gets no default.
    declared: Optional[DeclaredDefault] = None  # What the class declares, if there is no ``default``.
    agreed: Optional[Callable[[], Any]] = None  # The default that the active schema has for such a field.

    @property
    def offered(self) -> Optional[Callable[[], Any]]:
        """The default of attrs that the program's schema has an item for."""
        return None if self.declared is None else self.declared.make


class Layout(NamedTuple):
    """The attributes of an ordinary class: one that is neither a dataclass nor a Record."""

    cls: type
    fields: list[Declared]
    local: dict[str, Optional[Callable[[], Any]]]  # Each has a function that creates its value, if that is a constant.
    refusals: list[str]
    of_subclass: Callable[[type], Optional[Layout]]
    has_source: bool  # Otherwise fields may be missing.

    def blank(self) -> Any:
        """Returns an instance without fields. It runs no code of the class."""
        instance: Any = object.__new__(self.cls)
        for name, make in self.local.items():
            if make is not None:
                object.__setattr__(instance, name, make())
        if _attrs.caches_of(self.cls) and _attrs.is_cache(self.cls, _attrs.CACHED_HASH):
            object.__setattr__(instance, _attrs.CACHED_HASH, None)
        return instance


class Variant(NamedTuple):
    """A member of a union."""

    name: str  # The name in schemas, calls and snapshots.
    cls: type  # The class of its values.
    type: Type


@dataclasses.dataclass(frozen=True, eq=False)
class _Position:
    """What every type has."""

    kind: str  # The name in a schema, such as "int", "dict[str]", "tuple[2]" or "object".
    path: str  # The position in a schema. It names only the classes in unions, so others can be renamed.
    where: str  # The position in messages.
    cls: Any = None  # The class of the values; None for Any, unions, recursion and the arguments of a method.
    optional: bool = False


@dataclasses.dataclass(frozen=True, eq=False)
class _Scalar(_Position):
    """The values of a Literal, of an enum, or of another class that is written as one scalar."""

    choices: tuple[Any, ...] = ()  # The values of a Literal. They are not in the schema, so only callers check them.
    form: Optional[Form] = None  # How the values are written, if the class is an enum or is in ALL_FORMS.
    members: frozenset[str] = frozenset()  # The names of an enum's members.


@dataclasses.dataclass(frozen=True, eq=False)
class _Container(_Position):
    """The keys and the elements of a container."""

    container: Any = None  # Such as Counter or deque. It is sent like ``cls``, which is then dict or list.
    abstract: bool = False  # It is declared as a Sequence or a Mapping.
    children: tuple[Type, ...] = ()  # The elements of a container: one type for all, or one for each.
    key: Any = None  # The class of a dict's keys.
    key_choices: tuple[Any, ...] = ()
    key_type: Optional[Type] = None  # The type of a dict's keys, unless they are in KEYS.

    @property
    def paired(self) -> bool:
        """Whether this is a dict whose keys MessagePack cannot hold, so that it is sent as a list of pairs."""
        return self.key_type is not None and self.key_type.form is None

    @property
    def fixed(self) -> bool:
        """Whether this is a tuple with a fixed length."""
        return self.cls is tuple and self.kind != "tuple[...]"


@dataclasses.dataclass(frozen=True, eq=False)
class _Object(_Position):
    """The fields of a class or the arguments of a method, and how an instance is built."""

    fields: tuple[Field, ...] = ()
    constructed: bool = False  # The constructor runs code of the application.
    record: Optional[Record] = None  # How the fields are read and set, if the class is not a dataclass.
    layout: Optional[Layout] = None  # It is set for an ordinary class, whose kind is "object" too.
    parameters: tuple[Any, ...] = ()  # The int of Box[int], if the class is generic.

    @property
    def has_fields(self) -> bool:
        """Whether the values are sent as a map of fields."""
        return self.kind == "object" or self.record is not None

    @property
    def is_frozen(self) -> bool:
        """Whether the class of a type with fields refuses assignments to them."""
        is_frozen_dataclass = getattr(inspect.getattr_static(self.cls, "__dataclass_params__", None), "frozen", False)
        config = inspect.getattr_static(self.cls, "model_config", None)  # Outside pydantic, that can be any field or method.
        is_frozen_model = isinstance(config, dict) and config.get("frozen")
        return bool(is_frozen_dataclass or is_frozen_model) or issubclass(self.cls, tuple) or _attrs.is_frozen(self.cls)

    @property
    def is_validated(self) -> bool:
        """Whether pydantic converts and checks the fields with the program's own annotations, also in a replay."""
        return self.has_fields and hasattr(self.cls, "__pydantic_validator__")

    @functools.cached_property
    def keys(self) -> dict[str, str]:
        """The keys of the fields, by name."""
        return {field.name: field.key for field in self.fields}


@dataclasses.dataclass(frozen=True, eq=False)
class _Names(_Position):
    """The names that a class has besides its fields, and those that it had in earlier programs."""

    attributes: frozenset[str] = frozenset()  # Attributes that the class declares without making them fields.
    local: frozenset[str] = frozenset()  # Attributes that are not part of the state.
    dropped: frozenset[str] = frozenset()  # The keys of fields, or the members, that the program no longer has.
    discarded: frozenset[str] = frozenset()  # The dropped names, which a restore also removes from the attributes.
    renamed: Mapping[str, str] = dataclasses.field(default_factory=dict)  # The first names, by present name.

    @functools.cached_property
    def drop_marks(self) -> dict[str, None]:
        """The entries that tell an older caller which fields the program has dropped, and has not renamed."""
        return dict.fromkeys(DROP_MARK + key for key in sorted(self.dropped))

    def first_name(self, name: str) -> str:
        """Returns the name under which schemas and snapshots have an attribute."""
        return self.renamed.get(name, name)

    def present_name(self, first: str) -> str:
        """The inverse of ``first_name``."""
        return next((name for name, old in self.renamed.items() if old == first), first)

    def option_name(self, name: str) -> str:
        """Returns how the arguments of ``replicated`` refer to a field or an attribute."""
        return name if self.path == "state" else f"{self.cls.__name__}.{name}"


@dataclasses.dataclass(frozen=True, eq=False)
class _Activation(_Position):
    """How the program differs from the active schema."""

    inactive: frozenset[str] = frozenset()  # Fields and attributes that are outside the active schema.
    inactive_defaults: Mapping[str, Any] = dataclasses.field(default_factory=dict)  # Their constant ``default``, by name.
    awaited: frozenset[str] = frozenset()  # Inactive fields of a model, in a type that still lists them.
    moved: Mapping[str, set[str]] = dataclasses.field(default_factory=dict)  # The inactive names that each subclass keeps.
    explains_names: bool = False  # The values are sent with their drop marks, and with a field that replaces an active one.


@dataclasses.dataclass(frozen=True, eq=False)
class _Union(_Position):
    """The members of a union, and the type that it was widened from."""

    variants: tuple[Variant, ...] = ()  # The members of a union, sorted by name.
    annotated: str = ""  # How ``widened`` refers to the field, the argument or the result that has this union.
    widened_from: Optional[type] = None  # The class that ``widened`` gives for it.

    @functools.cached_property
    def by_class(self) -> dict[type, Variant]:
        """The members of a union, by the class of their values."""
        return {variant.cls: variant for variant in self.variants}

    @functools.cached_property
    def by_name(self) -> dict[str, Type]:
        """The types of the members of a union."""
        return {variant.name: variant.type for variant in self.variants}


@dataclasses.dataclass(frozen=True, eq=False)
class _Indirection(_Position):
    """Where a recursion or a loose value finds its types."""

    indirect: bool = False  # A state stores the values under another type: this is loose, a union, a TypedDict or a recursion.
    target: Optional[Type] = dataclasses.field(default=None, repr=False)  # The enclosing type that this one repeats.
    classes: Optional[LooseClasses] = dataclasses.field(default=None, repr=False)  # It is set for a loose value.
    family: str = ""  # "list" or "dict", for a loose value that is declared as a container.
    held: tuple[Type, ...] = ()  # For a whole state, the declared classes that its loose values can hold.

    @property
    def is_any(self) -> bool:
        """Whether the values are written like Any. Loose values are, but only in a state."""
        return self.kind == "any" or (self.kind == LOOSE and self.path.startswith(("state", LOOSE)))


@dataclasses.dataclass(frozen=True, eq=False)
class Type(_Indirection, _Union, _Activation, _Names, _Object, _Container, _Scalar):
    """The declared type at one position in a state, a call or a result, as a node of a tree.

    Each base has one job. They are not separate objects, because the codecs would then pay for another lookup with each value.
    """

    @property
    def declares_class(self) -> bool:
        """Whether values of this class are known only through an annotation."""
        return self.cls is not None and (self.has_fields or bool(self.members) or (self.form is not None and self.cls in DECLARED_FORMS))

    @functools.cached_property
    def holds_loose_values(self) -> bool:
        """Whether this type, or one inside it, is loose."""
        return any(t.kind == LOOSE for t in self.walk())

    @functools.cached_property
    def generated(self) -> dict[Any, Any]:
        """The cache of the generator."""
        return {}

    @functools.cached_property
    def ordinary_classes(self) -> tuple[type, ...]:
        """The ordinary classes that a value can hold."""
        outer = (t.target for t in self.walk() if t.target is not None and len(t.target.path) < len(self.path))
        held = (member for t in self.walk() if t.classes is not None for member in t.classes.union.inner)
        return tuple({t.cls for t in (*self.walk(), *held) if t.layout is not None}.union(*(t.ordinary_classes for t in outer)))

    @functools.cached_property
    def inner_classes(self) -> frozenset[type]:
        """The classes with fields at the positions inside this type."""
        return frozenset((t.target or t).cls for t in self.walk() if (t.target or t).has_fields and t is not self)

    @functools.cached_property
    def inner(self) -> list[Type]:
        """The types directly inside this one."""
        found = [*self.children, *[part.type for part in self.fields], *[part.type for part in self.variants], *self.held]
        return found if self.key_type is None else [self.key_type, *found]

    def with_inner(self, change: Callable[[Type], Type]) -> Type:
        """Returns a copy in which the types directly inside this one are changed."""
        return dataclasses.replace(
            self,
            key_type=self.key_type and change(self.key_type),
            children=tuple(map(change, self.children)),
            fields=tuple(field._replace(type=change(field.type)) for field in self.fields),
            variants=tuple(variant._replace(type=change(variant.type)) for variant in self.variants),
            held=tuple(map(change, self.held)),
        )

    def with_held(self, held: Iterable[Type]) -> Type:
        """Returns the type of a state whose loose values can hold these classes."""
        held = tuple(held)
        return dataclasses.replace(self, held=held).map(lambda same: same) if held or self.held else self

    def map(self, change: Callable[[Type], Type]) -> Type:
        """Returns the result of changing this type and all types inside it. Recursions lead to the changed types."""

        def changed(t: Type) -> Type:
            return change(t.with_inner(changed))

        return changed(self).linked()

    def linked(self) -> Type:
        """Sets the target of each recursion in a tree that shares none with another tree."""
        paths = {t.path: t for t in self.walk()}
        for t in paths.values():
            if t.kind.startswith(RECURSIVE):
                object.__setattr__(t, "target", paths.get(repeated_path(t.path, t.kind), t.target))
        return self

    def walk(self) -> Iterator[Type]:
        """Yields this type and all types inside it. It does not follow a recursion."""
        yield self
        for inner in self.inner:
            yield from inner.walk()


ANY = Type("any", "", "")


class LooseClasses:
    """The declared classes that loose values can hold. They are found at their first use, when all types exist."""

    def __init__(self, find: Callable[[], Type], restrict: Callable[[Type], Type] = lambda same: same) -> None:
        self._find, self._restrict = find, restrict
        self.converters: dict[Any, Callable[[Any], Any]] = {}  # The cache of the codecs.

    @functools.cached_property
    def union(self) -> Type:
        """A union with one member for each class."""
        return self._find()

    @functools.cached_property
    def active(self) -> Type:
        """The part of ``union`` that a result may have."""
        return self._restrict(self.union)


def family_of(cls: type) -> str:
    """Returns the same name for classes that the same code could use."""
    if cls is object:
        return ""
    if issubclass(cls, Mapping):
        return "dict"
    return "list" if issubclass(cls, Sequence) and cls not in SCALARS else cls.__name__


def loose_type(path: str, where: str, classes: LooseClasses, family: str) -> Type:
    """Returns the type of a position whose annotation is missing, or does not name all its types."""
    return Type(LOOSE, path, where, optional=True, indirect=True, classes=classes, family=family)


def repeated_path(path: str, kind: str) -> str:
    """Returns the position of the type that a recursion repeats."""
    return path.removesuffix(kind.removeprefix(RECURSIVE))


def has_form(hint: Any) -> bool:
    """Reports whether a type is an enum or is in FORMS."""
    return isinstance(hint, enum.EnumMeta) or (type(hint) is type and hint in FORMS)


def untyped_fields(cls: type, layout: Optional[Layout]) -> list[Field]:
    """Returns the fields of a dataclass or an ordinary class, without their keys and types."""
    if layout is not None:
        return [Field(field.name, "", "", ANY, field.default, declared=field.declared) for field in layout.fields]
    return [Field(field.name, "", "", ANY, *default_of(field), field.init) for field in dataclasses.fields(cls)]


def default_of(field: dataclasses.Field[Any]) -> tuple[Optional[Callable[[], Any]], bool]:
    """Returns the ``default`` and ``constant`` of a Field."""
    if field.default is not dataclasses.MISSING:
        return lambda: field.default, True
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory, field.default_factory in (list, dict, tuple)
    return None, True


def unannotated(cls: type) -> dict[str, Any]:
    """Returns the data attributes of a class that have no annotation, and so are neither fields nor ClassVars."""
    annotated = {name for base in cls.__mro__ for name in annotations_of(base)}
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
