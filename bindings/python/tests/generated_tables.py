"""Generates releases of a class with tables, and an oracle that does the same to dicts of plain objects.

As in generated_classes, each random choice depends only on a command's seed and on the position in a row.
"""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime
import decimal
import functools
import itertools
import random
import sys
import types
import uuid
from collections.abc import Iterator
from typing import Any, Optional, Union

import attrs
import pydantic
import pytest
from constructor_shapes import SHAPES
from expected_ranges import expected_keys, ordered
from generated_classes import PLAIN, SCALARS, Access, Colour, Member, Record

import oarlock
from oarlock._tables import _index, _indexes, _records, _sections, _used_rows

GENERATIONS = 4
FIRST_SEEDS = 3  # Commands with a lower seed change only tables, so they can run before the first schema.
UTC = datetime.timezone.utc
VALUES: dict[Any, list[Any]] = {
    **SCALARS, int: [*SCALARS[int], -10, -11, 0xF5F6], str: [*SCALARS[str], "\ud800"], bytes: [*SCALARS[bytes], b"\xf5\2\xf6\xf5\1"],
    Any: [None, 1, "a", [1.5, {"k": b""}]],
}  # fmt: skip
KEYS: dict[type, list[Any]] = {
    int: [sign * (base + step) for sign in (1, -1) for base in (0, 244, 255, 65535, 1 << 70) for step in range(3)],
    str: ["".join(letters) for n in range(3) for letters in itertools.product("\0\1é\udfff\U00010000", repeat=n)],
    bytes: [bytes(codes) for n in range(3) for codes in itertools.product(b"\0\1\xf5\xf6\xff", repeat=n)],
    uuid.UUID: [uuid.UUID(int=n << shift) for n in (0, 1, 0xF5, 0xF6, 0xFF) for shift in (0, 64, 120)],
    bool: [False, True],
    datetime.date: [datetime.date.fromordinal(base + step) for base in (1, 244, 0xF5F5, 0x1FFFF, 3_652_057) for step in range(3)],
    datetime.datetime: [datetime.datetime(year, 1, 1, 0, 0, 0, part, UTC) for year in (1, 1969, 1970, 2030, 9999) for part in (0, 1, 246)],
}
DECLARED_ONLY = [decimal.Decimal, datetime.timedelta]  # Below level 3, a command can loop by these only if they are in a declared index.
INDEXED = [*PLAIN, Colour, Access, datetime.date, datetime.datetime, uuid.UUID, *DECLARED_ONLY]
CONTAINERS: dict[str, Any] = {"list": list, "tuple": tuple, "deque": collections.deque, "dict": dict, "OrderedDict": collections.OrderedDict}

Tables = list[tuple[Member, list[type]]]  # Each table has the shape of its rows, and the classes in its keys.


def choose_sizes(monkeypatch: pytest.MonkeyPatch, rng: random.Random) -> None:
    """Gives each threshold of the tables a random value, which a few rows usually exceed. None may change a result."""
    for module, name, least, bits in (_records, "PAGE_BYTES", 16, 11), (_sections, "FRAME_BYTES", 30, 14), (_used_rows, "LOOPS_PER_SWEEP", 1, 4):
        monkeypatch.setattr(module, name, least + rng.randrange(1 << rng.randint(0, bits)))
    monkeypatch.setattr(_used_rows, "COMPARED_ROWS_MAX", rng.choice([0, 0, 2, 200]))
    monkeypatch.setattr(_indexes, "PAGES_PER_STEP", rng.choice([1, 2, 512]))
    monkeypatch.setattr(_index, "SAMPLE_DISTANCE", rng.choice([1, 2, 3, 256]))


def random_tables(rng: random.Random) -> Tables:
    numbers = itertools.count()

    def later(never: int, lowest: int = 1) -> int:
        return rng.choice([never, rng.randint(lowest, GENERATIONS)])

    def record(depth: int) -> Record:
        members = [Member(f"{rng.choice('az')}{next(numbers)}", shape(depth - 1), later(0), later(99)) for _ in range(rng.choice([1, 2, 4, 4]))]
        members += [Member(f"m{next(numbers)}", int, later(0)) for _ in range(rng.choice([0, 0, 0, 15]))]
        options = rng.choice([{}, {"frozen": True}, {"slots": True} if sys.version_info >= (3, 10) else {}])
        for member in members:  # A new field needs a constant default.
            if isinstance(member.shape, Record) or (isinstance(member.shape, tuple) and member.shape[0] not in ("list", "dict", "tuple")):
                member.shape = ("optional", member.shape) if member.added else member.shape
        found = Record(f"Class{next(numbers)}", members, options, False, rng.choice([None, None, pydantic.BaseModel, tuple]))
        if found.base is None and rng.random() < 0.2:
            members.append(Member("kids", ("recursion", found), later(0)))
        return found

    def shape(depth: int) -> Any:
        kind = rng.choice([*CONTAINERS, "record", "record", "optional", "pair", "union", *[None] * 6]) if depth > 0 else None
        if kind is None or kind == "record":
            return record(depth) if kind else rng.choice([*VALUES, *PLAIN])
        if kind == "union":  # The first generation lacks the last member.
            return kind, *rng.sample(list(SCALARS), 2), record(depth)
        return (kind, rng.choice([str, int, uuid.UUID]), shape(depth - 1)) if kind in ("pair", "dict", "OrderedDict") else (kind, shape(depth - 1))

    tables = [Member("main", record(3), renamed=later(99))]
    for added in (0, later(0)):
        indexed = rng.choice(INDEXED)
        tables[0].shape.members.append(Member(f"i{next(numbers)}", rng.choice([indexed, ("optional", indexed)]), added, later(99)))
    for name in ("index", "other"):
        added = later(0) % GENERATIONS
        tables.append(Member(name, shape(2), added, later(99), later(99, max(added + 1, 2))))
    return [(table, rng.choices(list(KEYS), k=rng.choice([1, 1, 2]))) for table in tables]


def default_of(member: Member, generation: int) -> Any:
    """Each generation may have another default."""
    if isinstance(member.shape, tuple):
        return {"list": [], "recursion": [], "dict": {}, "tuple": ()}.get(member.shape[0])
    return random.Random(f"{member.first_name} {generation}").choice(VALUES[member.shape][:2])


def parts_of(shape: Any, value: Any) -> list[tuple[Any, Any]]:
    """Returns the shapes and the values inside a container that may hold objects."""
    if not isinstance(shape, tuple) or value is None or (shape[0] == "union" and type(value) in shape[1:-1]):
        return []
    items = [value] if shape[0] in ("optional", "union") else value[1:] if shape[0] == "pair" else value
    return [(shape[-1], item) for item in (items.values() if isinstance(items, dict) else items)]


def fields_of(shape: Any, generation: int, classes: list[Any]) -> list[Member]:
    """Returns the fields of a row that have one of some classes, or None."""
    members = shape.members if isinstance(shape, Record) else []
    plain = {member.first_name: member.shape[1] if isinstance(member.shape, tuple) and member.shape[0] == "optional" else member.shape for member in members}
    return [member for member in members if member.added <= generation and plain[member.first_name] in classes]


def indexes_of(shape: Any, generation: int) -> list[tuple[Member, ...]]:
    """Returns the indexes by which the programs loop, whether or not they declare them."""
    usable = fields_of(shape, generation, INDEXED)[-2:]
    return [(member,) for member in usable] + [tuple(usable)] * (len(usable) == 2)


class Oracle:
    """What the commands of one generation do. ``active`` is the generation of the group's schema."""

    def __init__(self, tables: Tables, generation: int, level: int = 3) -> None:
        self.generation, self.level = generation, level
        self.tables = {table.first_name: (table, key) for table, key in tables if table.added <= generation < table.dropped}

    def _name(self, member: Member) -> str:
        return member.first_name

    def _new(self, record: Record, values: dict[str, Any]) -> Any:
        return types.SimpleNamespace(**values)

    def _range(self, rows: Any, deleted: set[Any], start: Any = None, stop: Any = None, **options: Any) -> Iterator[tuple[Any, Any]]:
        by, prefix, reverse = options.get("by", ()), options.get("prefix", ()), options.get("reverse", False)

        def place(key: Any) -> Any:
            return (*(getattr(rows[key], name) for name in by), key)

        if by:
            keys = expected_keys(list(map(place, rows)), start, stop, prefix, reverse, self.level)
        else:
            inside = (key for key in rows if (start is None or start <= key) and (stop is None or key < stop))
            keys = sorted((key for key in inside if not prefix or key[: len(prefix)] == prefix), reverse=reverse)
        found = [(key, ordered(place(key), 2)) for key in keys]
        return ((key, rows[key]) for key, at in found if key not in deleted and (self.level >= 3 or ordered(place(key), 2) == at))

    def _refuse(self, rows: Any, key: Any, row: Any) -> None:
        """Stores a row under an unusable key."""
        raise TypeError

    def _random_range(self, rows: Any, shape: Any, keys: list[Any], rng: random.Random, active: int, deleted: set[Any]) -> Iterator[tuple[Any, Any]]:
        indexes, reverse = indexes_of(shape, active), rng.random() < 0.4
        if not indexes or rng.random() < 0.4:
            start, stop = (rng.choice([None, key, key[:1] if isinstance(key, tuple) else None]) for key in sorted(keys[:2]))
            prefix = keys[2][: rng.randrange(3)] if isinstance(keys[2], tuple) and rng.random() < 0.4 else ()
            return self._range(rows, deleted, start, stop, prefix=prefix, reverse=reverse)
        members = rng.choice(indexes)

        def bound() -> Any:
            parts = (*(self._value(member.shape, str(rng.random()), active) for member in members), rng.choice(keys))
            return parts[: rng.randint(1, len(parts))] if rng.random() < 0.25 else None

        return self._range_by(members, rows, deleted, bound(), bound(), prefix=bound() or (), reverse=reverse)

    def _range_by(self, members: tuple[Member, ...], *arguments: Any, **options: Any) -> Iterator[tuple[Any, Any]]:
        """Yields no row if the loop would compare times with and without a zone."""
        try:
            return self._range(*arguments, **options, by=tuple(map(self._name, members)))
        except TypeError as error:
            assert "time zone" in str(error) or "offset-naive" in str(error)
            return iter(())

    def _members(self, record: Record) -> list[Member]:
        return [member for member in record.members if member.added <= self.generation]

    def _value(self, shape: Any, seed: str, active: int) -> Any:
        rng = random.Random(seed)
        if isinstance(shape, Record):
            return self._new(shape, {self._name(m): self._value(m.shape, seed + m.first_name, active) for m in self._members(shape)})
        if not isinstance(shape, tuple):
            return copy.copy(rng.choice(VALUES[shape]))  # One list cannot be under two keys.
        kind = shape[0]
        if kind == "union":
            return self._value(rng.choice(shape[1:] if active else shape[1:-1]), seed + "|", active)
        if kind == "pair":
            return rng.choice(VALUES[shape[1]]), self._value(shape[2], seed + ">", active)
        count = 0 if seed.count("kids") > 1 else rng.choice([0, 1, 17 if shape[-1] in PLAIN else 2])
        items = [self._value(shape[-1], f"{seed}/{i}", active) for i in range(count)]
        if kind == "optional":
            return items[0] if items else None
        if kind == "deque":
            return collections.deque(items, rng.choice([None, 2]))
        return CONTAINERS.get(kind, list)(zip(rng.sample(VALUES[shape[1]], 2), items) if len(shape) == 3 else items)

    def _change(self, shape: Any, value: Any, seed: str, active: int) -> None:
        for member in self._members(shape) if isinstance(shape, Record) else ():
            inner = seed + member.first_name
            if shape.base is not tuple and random.Random(inner).random() < 0.3:
                object.__setattr__(value, self._name(member), self._value(member.shape, inner + "=", active))
            else:
                self._change(member.shape, getattr(value, self._name(member)), inner, active)
        for index, part in enumerate(parts_of(shape, value)):
            self._change(*part, f"{seed}/{index}", active)
        if isinstance(shape, tuple) and shape[0] in ("list", "deque") and len(value) < 3:
            value.append(self._value(shape[1], seed + "+", active))

    def _describe(self, shape: Any, value: Any, active: int) -> Any:
        if isinstance(shape, Record):
            return [self._describe(m.shape, getattr(value, self._name(m)), active) for m in shape.members if m.added <= active]
        if not (parts := [self._describe(*part, active) for part in parts_of(shape, value)]):
            return ascii(value)
        if shape[0] in ("optional", "union"):
            return parts
        return type(value).__name__, list(value) if isinstance(value, dict) else value[0] if shape[0] == "pair" else getattr(value, "maxlen", 0), parts

    def _fill(self, shape: Any, value: Any) -> None:
        for member in self._members(shape) if isinstance(shape, Record) else ():
            if not hasattr(value, member.first_name):
                setattr(value, member.first_name, default_of(member, self.generation))
            self._fill(member.shape, getattr(value, member.first_name))
        for part in parts_of(shape, value):
            self._fill(*part)

    def activated(self, state: Any) -> Any:
        """Returns the oracle's state with the tables and fields of this generation."""
        tables = {name: getattr(state, name, {}) for name in self.tables}
        for name, rows in tables.items():
            for row in rows.values():
                self._fill(self.tables[name][0].shape, row)
        return types.SimpleNamespace(**tables, journal=getattr(state, "journal", []))

    def show(self, state: Any) -> list[str]:
        lines = [repr(state.journal)]
        for name, (table, _) in self.tables.items():
            rows = getattr(state, self._name(table))
            lines.append(f"{name} has {len(rows)} rows")
            lines += (ascii((key, self._describe(table.shape, row, self.generation))) for key, row in self._range(rows, set()))
            for members in indexes_of(table.shape, self.generation):
                lines.append(ascii([key for key, _ in self._range_by(members, rows, set())]))
        return lines

    def run(self, state: Any, name: str, seed: int, active: int) -> str:
        """Changes one table, and returns all that it has seen. It may raise that as a LookupError instead."""
        (table, classes), rng = self.tables[name], random.Random(seed)
        rows, seen = getattr(state, self._name(table)), []
        keys = [rng.choice(KEYS[classes[0]]) if len(classes) == 1 else (rng.choice(KEYS[classes[0]][:4]), rng.choice(KEYS[classes[1]])) for _ in range(6)]
        deleted: set[Any] = set()
        if name == "main" and seed >= FIRST_SEEDS:
            state.journal[2:] = [seed]
            state.journal.reverse()

        def step() -> None:
            action, key, inner = rng.choice(["put", "put", "default", "change", "change", "delete", "move"]), rng.choice(keys), str(rng.random())
            if action == "put":
                rows[key] = row = self._value(table.shape, inner, active)
                self._change(table.shape, row, inner, active)
            elif action == "default":
                self._change(table.shape, rows.setdefault(key, self._value(table.shape, inner, active)), inner, active)
            elif key in rows and action == "change":
                self._change(table.shape, rows[key], inner, active)
            elif key in rows:
                row = rows.pop(key)
                deleted.add(key)
                self._change(table.shape, row, inner, active)
                if action == "move":
                    rows[rng.choice(keys)] = row
                elif rng.random() < 0.1:
                    try:
                        self._refuse(rows, key, row)
                    except TypeError:
                        raise LookupError(ascii(seen)) from None
            if rng.random() < 0.02:
                raise LookupError(ascii(seen))
            seen.append((len(rows), key in rows and self._describe(table.shape, rows[key], active)))

        for _ in range(rng.randrange(8)):
            step()
        for _ in range(rng.choice([0, 0, 1, 1, 2])):
            if rng.random() < 0.05:
                rows.clear()
                step()
            deleted.clear()
            for key, row in self._random_range(rows, table.shape, keys, rng, active, deleted):
                seen.append((key, self._describe(table.shape, row, active)))
                if rng.random() < 0.4:
                    self._change(table.shape, row, str(rng.random()), active)
                    step()
        if rng.random() < 0.15:
            raise LookupError(ascii(seen))
        return ascii(seen)


class Program(Oracle):
    """The same commands in the replicated class ``kind``. They also write to the fields that are not active. Each
    generation declares other indexes."""

    def __init__(self, tables: Tables, generation: int, atomic: bool = False) -> None:
        super().__init__(tables, generation)
        self._classes: dict[Record, Any] = {}
        self._renamed = {table.first_name: self._name(table) for table, _ in self.tables.values()}
        fields: list[Any] = [(f"other{n}", int, 0) for n in range(generation // 2 + 1)]
        rng = random.Random(f"{[member.first_name for member in tables[0][0].shape.members]} {generation}")
        constructor = rng.choice(SHAPES) if rng.random() < 0.7 else None
        # A restore would pass the journal to the constructor, which would then count it before after_restore does.
        fields.append(("journal", list[int], dataclasses.field(default_factory=list, init=constructor is None)))
        generic: Any = oarlock.Table
        for table, classes in self.tables.values():
            key = classes[0] if len(classes) == 1 else CONTAINERS["tuple"][tuple(classes)]
            indexes = [tuple(map(self._name, members)) for members in indexes_of(table.shape, generation)]
            declared = [names for names in indexes if random.Random(f"{names} {generation}").random() < 0.6]
            declared += [(self._name(member),) for member in fields_of(table.shape, generation, DECLARED_ONLY)]
            factory = functools.partial(oarlock.Table, indexes=declared)
            fields.append((self._name(table), generic[key, self._hint(table.shape)], dataclasses.field(default_factory=factory)))

        def run(state: Any, name: str, seed: int, active: int, spoils: bool = False) -> str:
            if generation % 2 and seed % 3 == 0:  # A release may read more rows than another.
                list(getattr(state, self._renamed["main"]).values())
            try:
                result = self.run(state, name, seed, active) if name in self.tables else ""
            finally:
                if constructor is not None:
                    state.tally.clear()
                    state.count()
            if spoils:
                self._spoil(state)
            return result

        def show(state: Any) -> list[str]:
            assert constructor is None or dict(state.tally) == collections.Counter(state.journal), constructor.__name__
            return self.show(state)

        def count(state: Any) -> None:
            for seed in state.journal:
                state.tally[seed] = state.tally.get(seed, 0) + 1

        namespace: dict[str, Any] = {"run": oarlock.command(run), "show": oarlock.query(show)}
        if constructor is not None:
            namespace.update(__post_init__=constructor, count=oarlock.after_restore(count))
        kind = dataclasses.make_dataclass("State", fields, namespace=namespace)
        renamed = {old: new for old, new in self._renamed.items() if old.rpartition(".")[2] != new}
        dropped = [t.first_name for t, _ in tables if t.dropped <= generation]
        local = ["tally"] if constructor else []  # Its method only fills it, so an undo must guess.
        self.kind: Any = oarlock.replicated(dropped=dropped, renamed=renamed, atomic=atomic, local=local, unchecked=local)(kind)

    def replica(self) -> oarlock.Replica:
        return oarlock.Replica(self.kind)

    def _name(self, member: Member) -> str:
        return str(member.name(self.generation))

    def _new(self, record: Record, values: dict[str, Any]) -> Any:
        return getattr(self._classes[record], "model_construct", self._classes[record])(**values)

    def _range(self, rows: Any, deleted: set[Any], start: Any = None, stop: Any = None, **options: Any) -> Iterator[tuple[Any, Any]]:
        return iter(rows.range(start, stop, **options))

    def _refuse(self, rows: Any, key: Any, row: Any) -> None:
        rows[key, 0.5] = row

    def _spoil(self, state: Any) -> None:
        """Makes a change that the table refuses only when the command has ended."""
        name, shape = self._renamed["main"], self.tables["main"][0].shape
        if shape.base is tuple or not getattr(state, name):
            setattr(state, name, {})
        else:
            object.__setattr__(next(iter(getattr(state, name).values())), self._name(indexes_of(shape, 0)[0][0]), object())

    def _hint(self, shape: Any) -> Any:
        if not isinstance(shape, tuple):
            return self._define(shape) if isinstance(shape, Record) else shape
        if shape[0] == "recursion":
            return Any  # The class does not exist yet.
        kind, inner = shape[0], [self._hint(part) for part in (shape[1:-1] if shape[0] == "union" and not self.generation else shape[1:])]
        if kind in ("union", "optional"):
            return Union[tuple(inner[:: (-1) ** self.generation])] if kind == "union" else Optional[inner[0]]
        return CONTAINERS.get(kind, tuple)[(*inner, *[...] * (kind == "tuple"))]

    def _define(self, record: Record) -> Any:
        members = self._members(record)
        random.Random(self.generation).shuffle(members)
        members.sort(key=lambda member: member.added > 0)
        self._renamed.update({f"{record.name}.{member.first_name}": self._name(member) for member in members})
        hints = {self._name(member): self._hint(member.shape) for member in members}
        defaults = {self._name(member): default_of(member, self.generation) for member in members if member.added}
        cls: Any
        if record.base is pydantic.BaseModel:
            fields: Any = {name: (hint, defaults.get(name, ...)) for name, hint in hints.items()}
            cls = pydantic.create_model(record.name, __config__={"arbitrary_types_allowed": True}, **fields)
        elif record.base is tuple:
            cls = collections.namedtuple(record.name, hints, defaults=defaults.values())
            cls.__annotations__ = hints
        elif random.Random(f"{sorted(hints)} {self.generation}").random() < 0.5:  # A release may turn a dataclass into a class of attrs.
            defaults.update({name: attrs.Factory(type(value)) for name, value in defaults.items() if type(value) in (list, dict)})
            cls = attrs.define(type(record.name, (), {"__annotations__": hints, **defaults}), **{"slots": False, **record.options})
            if "kids" in hints:
                cls.__annotations__["kids"] = list[cls]
        else:
            defaults.update({name: dataclasses.field(default_factory=type(value)) for name, value in defaults.items() if type(value) in (list, dict)})
            cls = dataclasses.make_dataclass(record.name, [(name, hint, defaults.get(name, dataclasses.field())) for name, hint in hints.items()], **record.options)
            if "kids" in hints:
                cls.__annotations__["kids"] = list[cls]
        self._classes[record] = cls
        return cls
