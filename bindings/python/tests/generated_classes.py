"""Generates replicated classes, later programs with changed schemas, and values for their fields.

Every random choice of a command depends only on the command's seed and on the position in the state. Two programs
therefore do the same to the fields that both have, and each also changes its other fields.
"""

from __future__ import annotations

import collections
import collections.abc
import dataclasses
import datetime
import decimal
import enum
import itertools
import linecache
import random
import sys
import uuid
from typing import Any, NamedTuple, Optional, Union

import pydantic
from typing_extensions import TypedDict  # Before Python 3.12, pydantic refuses that of the module typing.

import oarlock


class Colour(enum.Enum):
    RED = 1
    PAIR = (1, "x")


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    rest: Any


class Label(str):
    pass


class Bag(list):
    pass


class Table(collections.OrderedDict):
    pass


@dataclasses.dataclass(frozen=True)
class Stranger:
    """No generated class declares this one."""

    value: Any


SCALARS = {
    int: [0, 1, -33, 255, 1 << 63, -(1 << 80)], float: [0.0, -0.0, 1.5, float("inf"), float("nan")], bool: [False, True],
    str: ["", "a", "shared", "é" * 40], bytes: [b"", b"\xc1", b"x" * 300],
    Colour: list(Colour), Access: [Access(0), Access.WRITE, Access.READ | Access.WRITE],
    datetime.date: [datetime.date.min, datetime.date(2024, 2, 29)],
    datetime.datetime: [datetime.datetime.max, datetime.datetime(1, 1, 2, tzinfo=datetime.timezone(-datetime.timedelta(seconds=3661)))],
    datetime.time: [datetime.time(0, 0, 0, 1), datetime.time(23, 59, tzinfo=datetime.timezone.utc)],
    datetime.timedelta: [datetime.timedelta.min, datetime.timedelta.max, datetime.timedelta(microseconds=-1)],
    decimal.Decimal: [decimal.Decimal(text) for text in ("-0", "1.50", "1E+40", "-Infinity", "0." + "3" * 50)],
    uuid.UUID: [uuid.UUID(int=0), uuid.UUID(int=2**128 - 1)],
}  # fmt: skip
PLAIN = [int, float, bool, str, bytes]
DOMAIN_HINTS = {
    "TypedDict": lambda item: TypedDict("Keys", {"key_0": item, "key_1": item}, total=False),
    "Sequence": lambda item: collections.abc.Sequence[item], "Mapping": lambda item: collections.abc.Mapping[str, item],
    "tuple keys": lambda item: dict[tuple[int, Colour], item],
}  # fmt: skip


def labelled(value, note):
    value.note = note
    return value


def cycle(inner):
    value = [inner]
    value.append({"back": value})
    return value


def long_cycle(inner):
    value = ([inner], *range(40))
    value[0].append(value)
    return [value, value]


# Each function wraps or ignores another value.
RARE = [
    lambda v: None, lambda v: 7, lambda v: True, lambda v: "\ud800", lambda v: (v,), lambda v: [v, v], cycle,
    lambda v: {3, "a", (1, 2)}, lambda v: frozenset({Colour.RED, Stranger(1)}), lambda v: {(1, 2): v, None: 0, 2.5: 1},
    lambda v: collections.deque([v, 1], 5), lambda v: collections.deque([v]), lambda v: collections.Counter("abb"),
    lambda v: collections.OrderedDict(b=v, a=1), lambda v: collections.defaultdict(list, a=v),
    lambda v: collections.defaultdict(None), lambda v: bytearray(b"ab"), lambda v: 1 - 2j, lambda v: datetime.date(2020, 2, 29),
    lambda v: datetime.datetime(2020, 1, 2, 3, 4, 5, 6), lambda v: datetime.datetime(1, 1, 2, tzinfo=datetime.timezone.utc),
    lambda v: datetime.timedelta(-1, 2, 3), lambda v: decimal.Decimal("-1.50"), lambda v: uuid.UUID(int=5),
    lambda v: random.Random(3), lambda v: Colour.PAIR, lambda v: Access.READ | Access.WRITE, lambda v: Point(1, v),
    lambda v: labelled(Label("x"), v), lambda v: labelled(Bag([v]), 1), lambda v: Table(k=v), Stranger,
    lambda v: ["x" * 1100, b"x" * 1100, (v, *range(40))] * 2, long_cycle,
]  # fmt: skip


@dataclasses.dataclass(eq=False)
class Member:
    """A field. The programs from ``added`` up to but excluding ``dropped`` have it."""

    first_name: str
    shape: Any  # A scalar class, Any, a Record, or a tuple of a container's name and its elements' shapes.
    added: int = 0
    renamed: int = 99
    dropped: int = 99

    def name(self, generation):
        return self.first_name + "_new" * (generation >= self.renamed)


@dataclasses.dataclass(eq=False)
class Record:
    """A dataclass in all programs."""

    name: str
    members: list[Member]
    options: dict[str, bool]
    doubles: bool  # The class has a __post_init__ that changes a field each time it runs.
    base: Optional[type] = None  # BaseModel or tuple, if it is not a dataclass.


def random_root(rng: random.Random, generations: int, domain: bool = False) -> Record:
    """With ``domain``, it also has the types that oarlock 0.4.0 refuses."""
    numbers = itertools.count()

    def domain_record(depth, added):
        base = rng.choice([None, pydantic.BaseModel, tuple])
        record = Record(f"Class{next(numbers)}", members(depth - 1, added), {}, base is None and rng.random() < 0.3, base)
        if base is None:
            record.members.append(Member(f"field{next(numbers)}", ("recursion", record), rng.choice([0, 0, 1])))
        return record

    def domain_shape(depth, added):
        kind = rng.choice(["record", "record", "union", "union", "TypedDict", "Sequence", "Mapping", "tuple keys"])
        if kind == "record":
            return domain_record(depth, added)
        if kind == "union":
            return kind, *rng.sample(list(SCALARS), 2), ("list", int), domain_record(depth, added), domain_record(1, added)
        return kind, shape(depth - 1, added)

    def shape(depth, added):
        if domain and depth and rng.random() < 0.5:
            return domain_shape(depth, added)
        kind = rng.choice(["record", "record", "list", "dict", "pair", "tuple", "optional", *[None] * 2]) if depth else None
        if kind == "record":
            options = rng.choice([{}, {}, {"frozen": True}, {"slots": True} if sys.version_info >= (3, 10) else {}])
            return Record(f"Class{next(numbers)}", members(depth - 1, added), options, rng.random() < 0.3)
        if kind is None:
            return rng.choice([*SCALARS, Any])
        first = rng.choice([str, int, bytes, rng.choice([t for t in SCALARS if t not in PLAIN])]) if kind == "dict" else shape(depth - 1, added)
        return (kind, first, shape(depth - 1, added)) if kind in ("dict", "pair") else (kind, first)

    def members(depth, since):
        found = []
        for _ in range(rng.randint(1, 3)):
            added, renamed, dropped = (rng.choice([never, rng.randrange(1, generations)]) for never in (0, 99, 99))
            dropped = dropped if dropped > max(added, since) else 99
            found.append(Member(f"field{next(numbers)}", shape(depth, max(added, since)), added, renamed, dropped))
        return found

    # The fields twin and pool only refer to values of main.
    main = shape(3, 0)
    twin = Member("twin", main, dropped=rng.choice([1, 2, 99]))
    return Record("State", [twin, Member("main", main), Member("pool", ("list", Any)), *members(3, 0)], {}, False)


def _define_without_dataclass(name, base, fields):
    defaults = {field: value.default_factory() if isinstance(value, dataclasses.Field) else value for field, _, value in fields}
    if base is pydantic.BaseModel:
        return pydantic.create_model(name, __config__={"arbitrary_types_allowed": True}, **{field: (hint, defaults[field]) for field, hint, _ in fields})
    cls = collections.namedtuple(name, defaults, defaults=defaults.values())
    cls.__annotations__ = {field: hint for field, hint, _ in fields}
    return cls


def _define_plain(name, fields):
    """Every third field is annotated in the body of the class, and the others in ``__init__``."""
    names, body, assignments = {"__name__": __name__}, [], ["self.weight = 1"]
    for number, (field, hint, default) in enumerate(fields[1:]):
        names.update({f"hint_{field}": hint, f"initial_{field}": default.default_factory})
        if number % 3 == 0:
            body.append(f"    {field}: hint_{field}\n")
        assignments.append(f"self.{field}{f': hint_{field}' if number % 3 else ''} = initial_{field}()")
    lines = [f"class {name}:\n", *body, "    def __init__(self):\n", *(f"        {line}\n" for line in assignments)]
    linecache.cache["generated.py"] = 0, None, lines, "generated.py"
    exec(compile("".join(lines), "generated.py", "exec", dont_inherit=True), names)
    return names[name]


def _define_ordinary(name, fields, options):
    """Returns the class and its globals, which still lack the types and the initial values. The fields get their types
    from a parameter and an assignment in turn."""
    names, body, parameters, assignments = {"__name__": __name__}, ["weight: int"], ["weight=1"], ["self.weight = weight"]
    for number, field in enumerate(fields):
        parameters.append(f"{field}: 'hint_{field}' = {field.upper()}" if number % 2 == 0 else f"{field}={field.upper()}")
        assignments.append(f"self.{field}: hint_{field} = {field}" if number % 2 else f"self.{field} = {field}")
        names.update({field.upper(): None, f"hint_{field}": None})
    body += [f"__slots__ = {['weight', *fields]}"] * ("slots" in options)
    body += ["def __eq__(self, other): return True", "def __len__(self): return 0"] * ("frozen" in options)
    body.append(f"def __init__(self, {', '.join(parameters)}): {'; '.join(assignments)}")
    lines, file = [f"class {name}:\n", *(f"    {line}\n" for line in body)], f"generated_{name}.py"
    linecache.cache[file] = 0, None, lines, file
    exec(compile("".join(lines), file, "exec", dont_inherit=True), names)
    return names[name], names


class Program:
    """One generation of a class. ``rare`` is the share of values that do not have their declared type. ``loose`` is the
    share of initial values that have another type, which a call would convert. With ``plain``, the outermost class is
    not a dataclass. With ``ordinary``, most nested dataclasses are ordinary classes instead."""

    def __init__(self, root: Record, generation: int, rare: float, loose: float = 0, plain: bool = False, ordinary: bool = False) -> None:
        self._plain, self._ordinary = plain, ordinary
        self.root, self.generation, self._rare, self._loose = root, generation, rare, loose
        self.classes: dict[Record, type] = {}
        self._dropped: list[str] = []
        self._renamed: dict[str, str] = {}
        kind = self._hint(root)

        def change(state, seed: int) -> None:
            self._change(root, state, str(seed))

        kind.change = oarlock.command(change)
        self.kind = oarlock.replicated(dropped=self._dropped, renamed=self._renamed)(kind)

    def members(self, record: Record) -> list[Member]:
        return [member for member in record.members if member.added <= self.generation < member.dropped]

    def _hint(self, shape):
        if isinstance(shape, Record):
            return self.classes.get(shape) or self._define(shape)
        if not isinstance(shape, tuple):
            return shape
        if shape[0] == "recursion":
            return Any  # The class does not exist yet.
        kind, *inner = shape[0], *map(self._hint, shape[1:])
        if kind == "union":
            renamed = [member for member in shape[-2:] if member.doubles and self.generation]
            self._renamed.update({f"Union.{member.name}v0": self.classes[member].__name__ for member in renamed})
            return Union[tuple(inner[self.generation :] + inner[: self.generation])]
        if kind in DOMAIN_HINTS:
            return DOMAIN_HINTS[kind](inner[0])
        if kind == "optional":
            return Optional[inner[0]]
        return {"list": list, "dict": dict}.get(kind, tuple)[(*inner, *[...] * (kind == "tuple"))]

    def _define(self, record: Record) -> type:
        name = f"{record.name}v{self.generation}" if record.doubles else record.name
        self._dropped += [f"{name}.{m.first_name}" for m in record.members if m.dropped <= self.generation]
        fields = [("weight", int, 1)]
        for member in self.members(record):
            if member.name(self.generation) != member.first_name:
                self._renamed[f"{name}.{member.first_name}"] = member.name(self.generation)
            default = dataclasses.field(default_factory=lambda member=member: self.initial(member))
            fields.append((member.name(self.generation), self._hint(member.shape), default))
        if record is self.root and self._plain:
            self.classes[record] = _define_plain(name, fields)
            return self.classes[record]
        if record.base is not None:
            self.classes[record] = _define_without_dataclass(name, record.base, fields)
            return self.classes[record]
        if self._ordinary and record is not self.root and not record.doubles:
            self.classes[record], names = _define_ordinary(name, [field for field, *_ in fields[1:]], record.options)
            for member, (field, hint, _) in zip(self.members(record), fields[1:]):
                names[f"hint_{field}"] = list[self.classes[record]] if member.shape == ("recursion", record) else hint
                names[field.upper()] = self.initial(member)
            return self.classes[record]
        namespace = {"__post_init__": lambda self: object.__setattr__(self, "weight", self.weight * 2)} if record.doubles else {}
        self.classes[record] = dataclasses.make_dataclass(name, fields, namespace=namespace, **record.options)
        if record.members[-1].shape == ("recursion", record) and record.members[-1] in self.members(record):
            self.classes[record].__annotations__[record.members[-1].first_name] = list[self.classes[record]]
        return self.classes[record]

    def initial(self, member: Member) -> Any:
        return self.value(member.shape, member.first_name, 0)

    def value(self, shape, key: str, rare: float) -> Any:
        value = self._exact_value(shape, key, rare)
        if not self._loose or random.Random(key + "~").random() >= self._loose:
            return value
        if shape in (float, decimal.Decimal):
            return 2
        if shape is Any and type(value) is list:
            return tuple(value)
        subclass = {"list": Bag, "dict": Table}.get(shape[0]) if isinstance(shape, tuple) else None
        return value if subclass is None else subclass(value)

    def _exact_value(self, shape, key: str, rare: float) -> Any:
        rng = random.Random(key)
        if rng.random() < rare:
            return rng.choice(RARE)(self.value(Any, key + "r", rare))
        if shape is Any:
            return self._exact_value(rng.choice([*PLAIN, ("list", Any), ("dict", str, Any)]), key + "a", rare)
        if isinstance(shape, Record):
            values = {m.name(self.generation): self.value(m.shape, key + m.first_name, rare) for m in self.members(shape)}
            return getattr(self.classes[shape], "model_construct", self.classes[shape])(**values)
        if not isinstance(shape, tuple):
            return rng.choice(SCALARS[shape])
        if shape[0] == "union":
            return self.value(rng.choice(shape[1:]), key + "|", rare)
        if shape[0] == "recursion":
            return [self.value(shape[1], f"{key}^{i}", rare) for i in range(rng.randrange(3) if key.count("^") < 2 else 0)]
        items = [self.value(shape[-1], f"{key}/{i}", rare) for i in range(rng.randrange(3))]
        if shape[0] in ("TypedDict", "Mapping", "tuple keys"):
            return dict(zip([(1, Colour.PAIR), (0, Colour.RED)] if shape[0] == "tuple keys" else ["key_1", "key_0"], items))
        if shape[0] == "dict":
            return dict(zip(rng.sample(SCALARS[shape[1]], 2), items))
        if shape[0] == "pair":
            return self.value(shape[1], key + "<", rare), self.value(shape[2], key + ">", rare)
        return {"list": items, "Sequence": items, "tuple": tuple(items), "optional": items[0] if items else None}[shape[0]]

    def _change(self, shape, value, key: str) -> None:
        rng = random.Random(key)
        if isinstance(shape, Record) and type(value) is self.classes[shape]:
            for member in self.members(shape):
                name, inner = member.name(self.generation), key + member.first_name
                if member.first_name == "twin":
                    setattr(value, name, value.main)
                elif member.first_name == "pool":
                    value.pool = [value.main, *value.pool][: random.Random(inner).randrange(3)] if self._rare else []
                elif random.Random(inner + "?").random() < 0.25 and shape.base is not tuple:
                    object.__setattr__(value, name, self.value(member.shape, inner, self._rare))
                else:
                    self._change(member.shape, getattr(value, name), inner)
            if rng.random() < self._rare and hasattr(value, "__dict__") and shape.base is None:
                object.__setattr__(value, "extra", self.value(Any, key + "x", self._rare))
        elif isinstance(shape, tuple) and shape[0] in ("optional", "union"):
            for member in shape[1:]:
                self._change(member, value, key)
        elif isinstance(shape, tuple) and type(value) in (list, dict, tuple):
            for i, item in enumerate(list(value.values() if type(value) is dict else value)):
                self._change(shape[min(i + 1, 2)] if shape[0] == "pair" else shape[-1], item, f"{key}/{i}")
            if shape[0] == "list" and type(value) is list:
                value[:] = [*value, *value[:1], self.value(shape[1], key + "+", self._rare)][-3:]
            elif shape[0] == "dict" and type(value) is dict and value:
                value.pop(next(iter(value)))

    def describe(self, state: Any, wanted=lambda member: True) -> Any:
        """Returns the exact types, values, order and sharing in a state, in a form that can be compared."""
        records, seen = {cls: record for record, cls in self.classes.items()}, {}

        def visit(value):
            cls = type(value)
            is_object = dataclasses.is_dataclass(cls) or (cls in records and records[cls].base is None)
            if is_object or isinstance(value, (list, dict, set, collections.deque, bytearray, pydantic.BaseModel)):
                if id(value) in seen:
                    return "again", seen[id(value)]
                seen[id(value)] = len(seen)
            if cls in records:
                members = [m for m in self.members(records[cls]) if wanted(m)]
                fields = {m.first_name: visit(getattr(value, m.name(self.generation))) for m in members}
                given = [m.first_name for m in members if m.name(self.generation) in getattr(value, "model_fields_set", ())]
                return records[cls].name, visit(value.weight), fields, visit(getattr(value, "extra", "none")), given
            if isinstance(value, dict):
                contents = [(visit(key), visit(item)) for key, item in value.items()]
            elif isinstance(value, (list, tuple, collections.deque)):
                contents = [visit(item) for item in value]
            elif isinstance(value, (set, frozenset)):
                contents = sorted(map(repr, value))
            else:
                contents = visit(value.value) if cls is Stranger else value.getstate() if cls is random.Random else repr(value)
            return cls, contents, [visit(getattr(value, name)) for name in ("note", "maxlen", "default_factory") if hasattr(value, name)]

        return visit(state)
