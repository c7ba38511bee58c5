"""The generated code for a state has the results of the general code. OARLOCK_PYTHON_SEEDS sets the number of seeds."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import enum
import io
import os
import random
import sys
import uuid
from typing import Any, Optional

import pydantic
import pytest
import random_objects
from generated_calls import EDGES
from generated_classes import RARE, SCALARS, Colour, Member, Program, Record, random_root
from one_replica import snapshot_of, start

import oarlock
from oarlock._msgpack import pack
from oarlock._values import _constructors, _objects, _state, _state_hash, _state_reader

SEEDS = range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "3")))

UNSTORABLE = [object(), datetime.datetime(2030, 1, 1, fold=1)]


class General(oarlock.Replica):
    _generates = False


def outcome(work, *arguments):
    try:
        return work(*arguments)
    except Exception as error:
        return type(error), str(error)


def observed(replica):
    return outcome(replica.state_hash), replica._inspection(), outcome(snapshot_of, replica)


def places_in(program, state):
    """Returns the lists, dicts and objects of a state with each of their keys and values."""
    places, pending, seen = [], [state], set()
    for owner in pending:
        if id(owner) not in seen:
            seen.add(id(owner))
            items = enumerate(owner) if type(owner) is list else owner.items() if type(owner) is dict else ()
            if type(owner) in program.classes.values():
                items = [pair for pair in _objects.attributes_of(owner).items() if not pair[0].startswith("__")]
            for key, value in items:
                places.append((owner, key, value))
                pending.append(value)
    return places


def disturb(rng, program, state):
    """Shares a value, closes a cycle, makes a container long, or stores an unusual value."""
    places = places_in(program, state)
    (owner, key, old), values = rng.choice(places), [value for _, _, value in places]
    choices = [value for value in rng.choice([EDGES, values]) if type(value) is type(old)] or [old]
    if type(old) is list:
        choices = [rng.choice(choices), (old * 300)[: rng.choice([16, 256, 257])], collections.deque(old)]
    if type(old) is tuple:
        edged = tuple(rng.choice([edge for edge in EDGES if type(edge) is type(item)] or [item]) for item in old)
        choices = [rng.choice(choices), edged, edged, (old * 33)[: rng.choice([1, 15, 16, 32, 33])], (*old[:-1], rng.choice([2, *values]))]
    if type(old) is dict and old:
        long = {rng.choice([n, str(n)]) if n == 0 else n: rng.choice(list(old.values())) for n in range(rng.choice([16, 257]))}
        choices = [rng.choice(choices), long, collections.defaultdict(list, old), collections.OrderedDict(old)]
    if rng.random() < 0.1:
        choices = [rng.choice(RARE)(old), rng.choice(values), rng.choice(UNSTORABLE), owner, 2, None]
    if type(owner) in (list, dict):
        owner[key] = rng.choice(choices)
    elif rng.random() < 0.02 and owner is not state:
        object.__delattr__(owner, key)
    else:
        object.__setattr__(owner, key, rng.choice(choices))


def damaged(rng, data):
    at = rng.randrange(len(data))
    byte = bytes([rng.choice([data[at] ^ 1 << rng.randrange(8), rng.choice(data), *b"\xc0\xc1\x90\x809"])])
    return data[:at] + rng.choice([b"", data[at + 1 :], byte + data[at:], *[byte + data[at + 1 :]] * 5])


def program_pair(rng):
    root, rare, plain = random_root(rng, 2, domain=rng.random() < 0.5), rng.choice([0, 0, 0.05]), rng.random() < 0.5
    shapes = [*SCALARS, Any, ("list", str), ("list", decimal.Decimal), ("optional", int), ("dict", uuid.UUID, float)]
    members = [Member(f"cell{n}", shape, added=int(n == 2)) for n, shape in enumerate(rng.sample(shapes, 5))]
    flat = rng.sample([*SCALARS, ("optional", int)], 3)
    members += Member("pair", ("pair", *flat[:2])), Member("several", ("tuple", flat[2]))
    row = Record("Row", members, {}, False, rng.choice([None, pydantic.BaseModel]))
    root.members += Member("rows", ("dict", int, row)), Member("index", ("dict", str, ("list", row))), Member("order", ("list", row))
    return [Program(root, generation, rare, plain=plain, ordinary=plain) for generation in range(2)]


@pytest.mark.parametrize("seed", SEEDS)
def test_generated_and_general_code_agree_on_states_and_on_damaged_snapshots(seed):
    rng = random.Random(seed)
    old, program = program_pair(rng)
    items = oarlock.Replica(rng.choice([old, program]).kind).schema()
    generated, general, *restored = (start(kind(program.kind), items) for kind in (oarlock.Replica, General) * 2)

    def described(replica):
        return outcome(program.describe, replica.state), observed(replica)

    def require_same_restore(data):
        first, second = (outcome(replica.restore, io.BytesIO(data)) or described(replica) for replica in restored)
        assert first == second

    general.state = state = generated.state
    for step in range(8):
        for _ in range(3):
            if step < 2:
                state.change(rng.randrange(1 << 30))
            else:
                disturb(rng, program, state)
        *_, data = expected = observed(general)
        assert observed(generated) == expected
        if type(data) is bytes:
            for variant in (data, damaged(rng, data), damaged(rng, data)):
                require_same_restore(variant)
    first, second = (outcome(replica.change_schema, replica.schema()) or described(replica) for replica in (generated, general))
    assert first == second


@pytest.mark.parametrize("seed", range(2 * len(SEEDS)))
def test_generated_and_general_code_agree_on_subclasses_attributes_and_class_defaults(seed):
    assert list(random_objects.history(seed)) == list(random_objects.history(seed, General))


RARE_EVENTS = {
    "a class without a global name": lambda program: program.hidden(),
    "a class that a restore cannot create": lambda program: program.Failure(),
    "a member of an enum": lambda program: Offer.FREE,
    "a default with an attribute": lambda program: program.Drag(unit=None),
}


@pytest.mark.parametrize("name", RARE_EVENTS)
def test_generated_and_general_code_agree_on_a_rare_subclass(name):
    _, program = random_objects.programs(random.Random(0))
    general, replica = General(program.State), oarlock.Replica(program.State)
    general.state.events = replica.state.events = [RARE_EVENTS[name](program)]
    assert observed(replica) == observed(general)


def general_calls(monkeypatch):
    """Returns a list that grows whenever the general code sees a value."""
    calls = []
    for owner, method in ((_state.Writer, "_value"), (_state_reader.Reader, "_value"), (_state_hash.Hasher, "normalize")):
        original = getattr(owner, method)
        monkeypatch.setattr(owner, method, lambda *arguments, original=original: calls.append(1) or original(*arguments))
    return calls


@dataclasses.dataclass
class Sale:
    name: str


@dataclasses.dataclass
class Refund(Sale):
    reason: Any = "broken"
    total: decimal.Decimal = decimal.Decimal("1.50")


@dataclasses.dataclass
class Labelled(Sale):
    def __post_init__(self):
        self.label = self.name.upper()


@dataclasses.dataclass
class Price:
    cents: int


class Offer(Price, enum.Enum):
    FREE = 0


class Task:
    done: bool = False

    def __init__(self, name: str):
        self.name = name


class Chore(Task):
    room: str = "hall"


@pytest.mark.parametrize(("declared", "cls"), [(Sale, Refund), (Sale, Labelled), (Labelled, Labelled), (Task, Task), (Task, Chore)])
def test_the_general_code_neither_writes_nor_hashes_subclasses_attributes_and_class_defaults(declared, cls, monkeypatch):
    general, replica = (kind(shop_of(declared)) for kind in (General, oarlock.Replica))
    orders = {n: cls(str(n)) for n in range(300)}
    for state in (general.state, replica.state):
        state.orders, state.index = orders, {"odd": list(orders.values())[1::2]}
    expected, calls = observed(general), general_calls(monkeypatch)
    assert observed(replica) == expected and type(expected[-1]) is bytes
    assert len(calls) < 100


def test_the_hash_does_not_follow_every_path_through_shared_instances_of_a_subclass(monkeypatch):
    replica, refund = oarlock.Replica(shop_of(Sale)), None
    for _ in range(14):
        refund = Refund("x" * 256, refund, refund)
    replica.state.orders[0], calls = refund, general_calls(monkeypatch)
    replica.state_hash()
    assert len(calls) < 1000


def test_an_attribute_is_hashed_as_in_the_general_code_while_two_classes_become_one():
    def kind_of(first, second):
        def touch(self) -> None: ...

        fields = [(name, list[cls], dataclasses.field(default_factory=list)) for name, cls in (("first", first), ("second", second))]
        return oarlock.replicated(dataclasses.make_dataclass("Shop", fields, namespace={"touch": oarlock.command(touch)}))

    wide = dataclasses.make_dataclass("Wide", [("size", int, 0)], bases=(Labelled,))
    items = oarlock.Replica(kind_of(Labelled, wide)).schema()
    general, replica = (start(kind(kind_of(wide, wide)), items) for kind in (General, oarlock.Replica))
    general.state.second = replica.state.second = [wide("ada", 3)]
    assert observed(replica) == observed(general)


FIELDS = {
    "name": (str, "ada"), "total": (decimal.Decimal, decimal.Decimal("1.50")), "colour": (Colour, Colour.RED),
    "at": (Optional[datetime.datetime], datetime.datetime(2030, 1, 1)),
    "place": (tuple[float, Colour], (1.5, Colour.RED)), "tags": (Optional[tuple[str, ...]], ("new", "gift")),
}  # fmt: skip


def dataclass_of(fields, **options):
    return dataclasses.make_dataclass("Order", [(name, *field) for name, field in fields.items()], **options)


def ordinary_class_of(fields):
    def __init__(self, name):
        self.name = name
        for other in list(fields)[1:]:
            setattr(self, other, fields[other][1])

    body = {name: default for name, (_, default) in fields.items()}
    return type("Order", (), {**body, "__annotations__": {name: hint for name, (hint, _) in fields.items()}, "__init__": __init__})


CLASSES = {
    "ordinary": ordinary_class_of,
    "dataclass": dataclass_of,
    "frozen": lambda fields: dataclass_of(fields, frozen=True, **({"slots": True} if sys.version_info >= (3, 10) else {})),
    "constructed": lambda fields: dataclass_of(fields, namespace={"__post_init__": lambda self: None}),
    "model": lambda fields: pydantic.create_model("Order", **fields),
}


def shop_of(order):
    class Shop:
        def __init__(self):
            self.orders, self.index = {}, {}

        @oarlock.command
        def add(self, count: int) -> None:
            for n in range(count):
                self.orders[n] = order(name=str(n))
                self.index.setdefault(str(n % 50), []).extend([self.orders[n]] * (n % 3))

    Shop.__annotations__ = {"orders": dict[int, order], "index": dict[str, list[order]]}
    return oarlock.replicated(Shop)


@pytest.mark.parametrize("name", CLASSES)
def test_the_general_code_sees_no_usual_object_even_during_an_upgrade(name, monkeypatch):
    old, new = (shop_of(CLASSES[name](fields)) for fields in (FIELDS, {**FIELDS, "note": (str, "none")}))
    general, replica = (start(kind(new), oarlock.Replica(old).schema()) for kind in (General, oarlock.Replica))
    general.state.add(300)
    before = observed(general)
    general.change_schema(general.schema())
    after, calls = observed(general), general_calls(monkeypatch)
    replica.restore(io.BytesIO(before[-1]))
    assert observed(replica) == before
    replica.change_schema(replica.schema())
    assert observed(replica) == after
    assert len(calls) < 100


@pytest.mark.parametrize("value", UNSTORABLE)
def test_the_hash_finds_one_unstorable_value_among_many_objects(value):
    replica = oarlock.Replica(shop_of(dataclass_of(FIELDS)))
    replica.state.add(300)
    replica.state.orders[297].at = value
    with pytest.raises(TypeError, match=r"Shop\.orders\.at holds"):
        replica.state_hash()


def test_an_object_without_one_of_its_fields_is_restored_so():
    replica = oarlock.Replica(shop_of(dataclass_of(FIELDS)))
    replica.state.add(2)
    del replica.state.orders[0].total, replica.state.orders[1].total, type(replica.state.orders[0]).total
    replica.restore(io.BytesIO(snapshot_of(replica).replace(b"2030", b"2031")))
    assert [(order.at.year, hasattr(order, "total")) for order in replica.state.orders.values()] == [(2031, False)] * 2


def test_a_restart_neither_copies_nor_probes_a_large_state(monkeypatch):
    source = oarlock.Replica(kind := shop_of(dataclass_of(FIELDS)))
    source.state.add(2000)
    visited = []
    monkeypatch.setattr(_constructors, "Undo", lambda values, ordinary: visited.extend(values) or _objects.Undo(values, ordinary))
    monkeypatch.setattr(oarlock.Replica, "_probe_snapshot", visited.append)
    monkeypatch.setattr("time.monotonic", lambda: 1.0)
    replica = start(oarlock.Replica(kind), source.schema(), source=source)
    replica.apply(oarlock.Entry(1, 1, 5, pack({"Method": "add", "Args": {"Count": 1}})))
    assert len(replica.state.orders) == 2000 and not visited


class Seeded:
    def __init__(self):
        self.__dict__.setdefault("names", []).append("seed")


def seed(owner):
    Seeded.__init__(owner)
    return len(owner.names)


def by_function(self):
    self.count = seed(self)


def by_closure(self):
    self.count = (lambda: seed(self))()


def by_locals(self):
    self.count = seed(locals()["self"])


def by_alias(self):
    other = self
    self.count = seed(other)


def by_arguments(*arguments):
    arguments[0].count = seed(arguments[0])


def by_attribute(self):
    try:
        self.names.append("seed")
    except AttributeError:
        self.names = ["seed"]
    self.count = len(self.names)


@pytest.mark.parametrize("constructor", [by_function, by_closure, by_locals, by_alias, by_arguments, by_attribute, None])
def test_a_constructor_sees_the_stored_fields_and_cannot_change_them(constructor):
    class Roll(Seeded):
        names: list[str]

        def __init__(self):
            super().__init__()

        @oarlock.command
        def add(self, name: str) -> None:
            self.names.append(name)

    Roll.__init__ = constructor or Roll.__init__
    source = oarlock.Replica(kind := oarlock.replicated(local=["count"] if constructor else [])(Roll))
    source.state.add("ada")
    replica = oarlock.Replica(kind)
    replica.restore(io.BytesIO(snapshot_of(source)))
    assert replica.state.names == ["seed", "ada"]
    assert constructor is None or replica.state.count == 3
