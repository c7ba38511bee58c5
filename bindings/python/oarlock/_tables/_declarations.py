"""What a program declares of its tables, and how that relates to a group's schema (design/python.md#columns)."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Optional

from .._msgpack import DEPTH_MAX
from .._ranges import KEY_NAMES, Names
from .._table import RowField, Table
from .._timers import TimerRow, Timers
from .._values._after_restore import marked_names
from .._values._forms import Form
from .._values._generator import key_type, own_fields
from .._values._objects import attributes_of
from .._values._records import EXTRA, Obstacle
from .._values._schema import ProgramMismatch, Schema, items_of
from .._values._types import LOOSE, SCALARS, Field, Type
from ._index_order import EARLIER_NAMES, INDEXED_NAMES, LATER_CLASSES, can_be_indexed
from ._keys import PARTS
from ._row_codec import Read, Readers, Shape, Write, Writers

DEFAULT_BYTES_MAX = 256
_DUE = "oarlock:due"
_CONSTANT_FACTORIES = (*SCALARS, bytearray, collections.Counter, collections.OrderedDict, collections.deque)


def noun_of(cls: type) -> str:
    """Names a Table or Timers in a message."""
    return "a Timers object" if issubclass(cls, Timers) else "a Table"


def placeholder(find: Callable[[], RowField[Any]]) -> Form:
    """Returns the form that a table has in the snapshot of the other fields."""
    return Form(int, lambda table: 0, lambda zero: find(), None)


class Default(NamedTuple):
    """The constant default of a field, with the codec of the program's own shape."""

    data: bytes
    write: Write
    read: Read


class Declaration:
    """One table of a program, or one field with timers."""

    def __init__(self, field: Field) -> None:
        self.cls: Any = Timers if field.type.cls is Timers else Table
        if self.cls is Timers:
            field = field._replace(type=_table_of_timers(field.type))
        self.name, self.path, self.where = field.name, field.type.path, field.type.where
        self.key, self.row = key_type(field.type), field.type.children[0]
        self._key_parts = self.key.children if self.key.fixed else (self.key,)
        names = ",".join(part.kind for part in self._key_parts)
        self.kind = f"table[tuple[{names}]]" if self.key.fixed else f"table[{names}]"
        self.fields = {inner.type.path: inner for t in self.row.walk() for inner in t.fields}
        row_items = (item for item in items_of(self.row) if " attribute=" not in item and " default=" not in item)
        self._items = frozenset((f"{self.path} {self.kind}", *row_items))
        self.indexes: tuple[Names, ...] = ()  # Only a new state has them, so ``require_new_tables`` sets them.
        self.is_watched = False  # The class has a watch of it.

    def indexed_fields(self, names: Names, is_restricted: bool = False) -> list[Field]:
        """Raises TypeError unless the rows have these fields, with types that an index can order. For ``is_restricted``, see
        ``_needs_declared_index``."""
        fields = {field.name: field for field in self.row.fields if not self.row.optional}
        for name in names:
            if name not in fields:
                raise TypeError(f"{self.where} cannot have an index by {name!r:.100}: its rows must be of one class with a field of that name")
            if not can_be_indexed(fields[name].type.cls) or (is_restricted and self._needs_declared_index(name)):
                raise TypeError(f"{fields[name].type.where} cannot be in an index: use a field of type {EARLIER_NAMES if is_restricted else INDEXED_NAMES}")
        return [fields[name] for name in names]

    def _needs_declared_index(self, name: str) -> bool:
        """In oarlock 0.9.0, a loop by a Decimal or a timedelta ended a command, so it does below level 3. No program of
        that release declares an index with such a field."""
        is_later = any(field.name == name and field.type.cls in LATER_CLASSES for field in self.row.fields)
        return is_later and not any(name in names for names in self.indexes)

    def refusals(self) -> Iterator[str]:
        """Explains each type that a table cannot hold."""
        if self.key.optional or any(part.cls not in PARTS or part.optional for part in self._key_parts):
            yield f"{self.where}: the keys of a Table must be {KEY_NAMES}"
        for t in self.row.walk():
            if (advice := _advice_on(t)) is not None:
                yield f"{t.where} cannot be in a Table: {advice}"

    @functools.cached_property
    def defaults(self) -> dict[str, Default]:
        """The defaults that a new field can have, by path."""
        shape, found = Shape(self._items, dict.fromkeys(sorted(self.fields))), {}
        writers, readers = Writers(shape, lambda field, value: None), Readers(shape, lambda field: None)
        for path, field in self.fields.items():
            if (default := field.default or field.offered) is not None and _is_constant(field):
                write = writers.of(field.type)
                # The depth excludes an instance of an enclosing class, whose columns may have another order in the group.
                with contextlib.suppress(TypeError):
                    if len(data := write(default(), DEPTH_MAX)) <= DEFAULT_BYTES_MAX:
                        found[path] = Default(data, write, readers.of(field.type))
        return found

    def schema(self) -> set[str]:
        """Returns the table's items."""
        return {*self._items, *(f"{path} default={default.data.hex()}" for path, default in self.defaults.items())}

    def require(self, items: Iterable[str]) -> None:
        """Raises ProgramMismatch unless the program can read and write the rows of a table with these items."""
        stored = {item for item in items if " default=" not in item}
        if stored & self._items and (f"{self.path}[] field={_DUE}" in stored) != (self.cls is Timers) and stored - self._items:
            raise ProgramMismatch(f"{self.where} has changed between a Table and Timers: keep the old type, and add a field with a new name")
        if lacking := stored - self._items:
            raise ProgramMismatch(self._explain(min(lacking)))
        for t in self.row.walk():
            for field in t.fields if f"{t.path} {t.kind}" in stored else ():
                if f"{t.path} field={field.stored}" not in stored:
                    self._require_default(field)

    def _require_default(self, field: Field) -> None:
        if field.type.path not in self.defaults:
            raise ProgramMismatch(
                f"{field.type.where} was added to the rows of a Table, so all servers need the same value for the older rows: "
                f"give it a constant default of its type, with at most {DEFAULT_BYTES_MAX} bytes. A factory can only be a class such as list"
                + (", and so can a converter" if field.declared and field.declared.obstacle is Obstacle.CONVERTED else "")
            )

    def _explain(self, item: str) -> str:
        path, _, fact = item.partition(" ")
        if path == self.path:
            return (
                f"the type of {self.where} has changed: the group stores {fact} where this program has {self.kind}; "
                "keep the old type, and move its contents to a Table with a new name (docs/python/tables.md)"
            )
        where = next((t.where for t in self.row.walk() if t.path == path), self.where)
        if "=" not in fact:
            return f"the type of {where} has changed: the rows of the Table store it as {fact}; keep the old type, and add a field with a new name"
        return (
            f"the rows of a Table have the {fact.replace('=', ' ')}, which {where} lacks: if this is an older program, start the newer one. "
            "It cannot be dropped: keep it, declare it as renamed, or move the rows to a new Table (docs/python/tables.md)"
        )

    def extend(self, shape: Shape, schema: Schema) -> Shape:
        """Returns the shape after an activation. It is the same for all programs that pass ``require``."""
        if schema.kind(self.path) is None or not _is_agreed(self.row, schema):
            return Shape()
        defaults = dict(item.split(" default=") for item in schema.below(self.path) if " default=" in item)
        items, pending = {f"{self.path} {self.kind}"}, [self.row]
        added: dict[str, Optional[bytes]] = {}
        for t in pending:
            variants = [variant for variant in t.variants if _is_agreed(variant.type, schema)]
            facts = [t.kind, "optional", *(f"member={name}" for name in (*t.members, *(variant.name for variant in variants)))]
            pending += *_elements(t), *(variant.type for variant in variants)
            for field in t.fields:
                path, has_older_rows = field.type.path, shape.has(t, t.kind)
                if path not in shape.columns:
                    if not _is_agreed(field.type, schema) or (has_older_rows and path not in defaults):
                        self._require_default(field)
                        continue
                    added[path] = bytes.fromhex(defaults[path]) if has_older_rows else None
                elif shape.columns[path] is not None:  # A rollback to an older backup adds the field again.
                    self._require_default(field)
                facts.append(f"field={field.stored}")
                pending.append(field.type)
            items |= schema.items.intersection(f"{t.path} {fact}" for fact in facts)
        return Shape(shape.items | items, {**shape.columns, **dict(sorted(added.items()))})

    def common_fields(self, schema: Schema) -> set[str]:
        """Returns the paths of the fields that all members have, even if they disagree on a type or a default."""
        return {field.type.path for t in self.row.walk() for field in t.fields if f"{t.path} field={field.stored}" in schema.items}


def _table_of_timers(t: Type) -> Type:
    """Does not use a Describer, which would enter the class of the rows into the application's schema by its name."""
    due = Field("due", _DUE, _DUE, Type("int", f"{t.path}[].{_DUE}", t.where, int), None)
    row = Type("object", f"{t.path}[]", t.where, TimerRow, fields=(due,))
    return Type("Table[str]", t.path, t.where, dict, container=Table, key=str, children=(row,))


def _elements(t: Type) -> list[Type]:
    return t.inner if t.children else []


def _is_agreed(t: Type, schema: Schema) -> bool:
    """Reports whether all members have declared the same type at a position."""
    return schema.kind(t.path) is not None and all(_is_agreed(inner, schema) for inner in _elements(t))


def _is_constant(field: Field) -> bool:
    t = field.type
    if field.constant or field.default in _CONSTANT_FACTORIES:
        return True
    return field.default is t.cls and t.kind == "object" and t.layout is None and not t.constructed and all(map(_is_constant, t.fields))


def _advice_on(t: Type) -> Optional[str]:
    """Returns None if a row can have this type."""
    if t.kind == LOOSE:
        return "give it an annotation that names all its types, such as list[str]"
    if t.kind == "TypedDict":
        return "use a dataclass in place of a TypedDict"
    if t.container is collections.defaultdict:
        return "a row cannot store the factory of a defaultdict, so use dict or Counter"
    if t.key_type is not None and any(inner.has_fields for inner in t.key_type.walk()):
        return "use tuples in place of objects as the keys of this dict"
    if EXTRA in t.keys:
        return 'use a field of type dict[str, Any] in place of extra="allow"'
    if t.kind == "object" and t.cls.__new__ is not object.__new__:
        return "use a class without __new__ or a built-in base class"
    if t.has_fields and (marked_names(t.cls) or (t.local and t.layout is None)):
        return "reading a row runs none of its code, so use functools.cached_property in place of local and after_restore"
    for field in own_fields(t):
        if field.omissible:
            return f"give {field.name} a default"
        if field.stored != field.key:
            return f"rename {field.name}, because another field is also stored as {field.key}"
    return None


def split_tables(state: Type, refuse: Callable[[str], object]) -> tuple[Type, list[Declaration]]:
    """Returns the type of a state in which the tables have no contents, and the tables."""
    fields, tables = [], []
    for field in state.fields:
        if field.type.container is Table or field.type.cls is Timers:
            tables.append(table := Declaration(field))
            for text in table.refusals():
                refuse(text)
            if field.type.optional:
                refuse(f"{table.where} is {noun_of(table.cls)}, which cannot be None: remove Optional")
            field = field._replace(type=Type(table.kind, table.path, table.where, table.cls, form=placeholder(table.cls)))
        fields.append(field)
    if tables and any(t.target is state for t in state.walk()):
        refuse(f"{state.where} has a Table, so it cannot contain itself: use another class for the inner objects")
    return (dataclasses.replace(state, fields=tuple(fields)) if tables else state), tables


def require_declared_tables(root: Type, state: Any) -> None:
    """Raises TypeError if a new state has a Table that a replica would turn into a dict, or could not store."""
    declared = {id(getattr(state, field.name, None)) for field in root.fields if field.type.cls in (Table, Timers)}
    pending = [(root, state)]
    for t, instance in pending:
        types = {field.name: field.type for field in t.fields}
        for name, value in attributes_of(instance).items():
            if issubclass(type(value), RowField):
                cls, example = (Timers, "Timers") if isinstance(value, Timers) else (Table, "Table[str, User]")
                is_allowed = types[name].cls is cls if name in types else name in t.local or id(value) in declared
                if not is_allowed:
                    raise TypeError(
                        f"{t.where}.{name} holds {noun_of(cls)}, so it must be a field of the outermost class, with an annotation such as "
                        f"oarlock.{example}"
                    )
            elif name in types and types[name].has_fields:
                pending.append((types[name], value))


def require_new_tables(kind: type, tables: list[Declaration]) -> None:
    """Raises TypeError unless each new state has its own empty tables. Gives their indexes to the declarations."""
    states, seen = [kind(), kind()] if tables else [], set()
    for state in states:
        for table in tables:
            value, name = getattr(state, table.name), table.cls.__name__
            if (table.cls is Timers and type(value) is not Timers) or len(value) or id(value) in seen:
                raise TypeError(
                    f"{table.where} must begin as a new, empty {name}: assign oarlock.{name}() in __init__, or use "
                    f"field(default_factory=oarlock.{name}), and fill it in a command or a migration"
                )
            seen.add(id(value))
            table.indexes = value._indexes if isinstance(value, RowField) else ()
            for names in table.indexes:
                table.indexed_fields(names)
