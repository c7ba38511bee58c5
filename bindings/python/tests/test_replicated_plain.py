"""A service that was written without oarlock: a plain class, and commands that read clocks or random numbers."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import datetime
import functools
import itertools
import logging
import random
import secrets
import threading
import time
import uuid
from decimal import Decimal
from typing import ClassVar, Optional

import pydantic
import pytest
from conftest import TIMEOUT, Counter
from one_replica import OneReplica, marked, upgraded

import oarlock
from oarlock.testing import CheckFailed, Cluster


class Base:
    def __init__(self) -> None:
        self.__notes: list[str] = []


@oarlock.replicated(strict=True, local=["cache"])
class Ledger(Base):
    KIND: ClassVar[str] = "ledger"
    limit: int = 9
    owner: Optional[str]

    def __init__(this, fee: str = "0.5") -> None:
        super().__init__()
        this.sums: collections.defaultdict[str, Decimal] = collections.defaultdict(lambda: Decimal(1))
        this.fee, this.count, this.owner = Decimal(fee), 0, None
        this.cache: dict[str, object] = {}
        this.lock, this.log = threading.Lock(), logging.getLogger("ledger")

    @oarlock.command
    def book(self, name: str) -> Decimal:
        with self.lock:
            self.count, self.limit, self.cache[name] = self.count + 1, self.limit - 1, object()
            self.sums[name] += self.fee
            return self.sums[name]


def fields_of(kind):
    return {field.name: field.type.kind for field in oarlock.Replica(kind).model.state.fields}


def test_the_attributes_of_a_plain_class_are_its_fields():
    assert fields_of(Ledger) == {
        "limit": "int", "owner": "str", "_Base__notes": "list", "sums": "defaultdict[str]", "fee": "Decimal", "count": "int",
    }  # fmt: skip
    assert Ledger("2").book("a") == 3 and len({Ledger(), Ledger()}) == 2


def test_a_plain_class_survives_a_restore():
    client = OneReplica(Ledger)
    with client.connect() as ledger:
        assert ledger.book("a") == Decimal("1.5")
        client.restart()
        assert (client.replica.state.count, client.replica.state.limit, client.replica.state.cache) == (1, 8, {})
        assert (ledger.book("a"), ledger.book("b")) == (2, Decimal("1.5"))


def test_a_subclass_adds_fields_unless_it_inherits_from_a_dataclass():
    @oarlock.replicated
    class Audited(Ledger):
        def __init__(self) -> None:
            super().__init__()
            self.audits = 0

    @dataclasses.dataclass
    class Data:
        size: int = 0

    @oarlock.replicated
    class Released(Data):
        def __init__(self, size: int = 0) -> None:
            self.size, self.audits = size, 0

    assert fields_of(Audited).keys() - fields_of(Ledger).keys() == {"audits"}
    assert fields_of(Released) == {"size": "int"}


def test_a_new_field_of_a_plain_part_keeps_its_initial_value_until_it_is_active():
    def release(new):
        @oarlock.replicated
        class Meter:
            def __init__(self) -> None:
                self.count = 0
                if new:
                    self.left = 1

            @oarlock.command
            def use(self) -> None:
                if new:
                    self.left -= 1

            @oarlock.query
            def read(self) -> int:
                return self.left

        return oarlock.replicated(dataclasses.make_dataclass("House", [("meter", Meter, oarlock.part(Meter))]))

    with upgraded(OneReplica(release(False)), release(True)) as house:
        house.meter.use()
        assert house.meter.read() == 1


def test_one_error_names_each_attribute_and_the_line_to_add():
    with pytest.raises(TypeError, match="for 6 reasons") as raised:

        @oarlock.replicated
        class Shop:
            shared: list[int] = []
            unset: int

            def __init__(self) -> None:
                self.items, self.last, self.clock = {}, None, time.time
                self.later: Undefined = None  # noqa: F821
                self.tags: set[str] = set()
                self.groups = collections.defaultdict(set)

    for text in (
        "Shop.shared needs an initial value for each instance: add `self.shared = ...`", "add `self.unset = ...`",
        'local=["clock"]',
        "Shop.later: cannot evaluate `Undefined`", "Shop.tags: the order of a set", "Shop.groups: the order of a set",
    ):  # fmt: skip
        assert text in str(raised.value)


@pytest.mark.parametrize(
    "source, message",
    [
        ("class Shop:\n def __init__(self): self.count: float = 0", "source of __init__ is not available: add the line `count: "),
        ("class Shop:\n def __init__(self, size): pass", "without arguments.*a default.*with a command"),
        ("class Shop(dict):\n count: int = 0", "inherits data"),
        ("class Shop(pydantic.BaseModel):\n count: int = 0", "inherits data"),
        ("class Shop:\n items: list[int] = dataclasses.field(default_factory=list)", "@dataclass below"),
        ("class Shop:\n count: int = 0\n def __post_init__(self): pass", "@dataclass below"),
    ],
)
def test_other_classes_are_refused(source, message):
    names = dict(globals())
    exec(source, names)
    with pytest.raises(TypeError, match=message):
        oarlock.replicated(names["Shop"])


def test_annotations_of_the_class_need_no_source():
    names = dict(globals())
    exec("class Shop:\n __slots__ = ['count']\n count: float\n def __init__(self): self.count = 0", names)
    assert fields_of(oarlock.replicated(names["Shop"])) == {"count": "float"}


class Order(pydantic.BaseModel):
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    created: datetime.datetime = pydantic.Field(default_factory=lambda: datetime.datetime.now(datetime.timezone.utc), alias="at")
    lines: list[str] = pydantic.Field(default_factory=list)

    @classmethod
    def create(cls):
        return cls(id=uuid.UUID(int=1))

    def touch(self):
        self.created = datetime.datetime.now()


@dataclasses.dataclass
class Ticket:
    number: int = dataclasses.field(default_factory=functools.partial(random.randrange, 9))


def token(depth):
    return token(depth - 1) if depth else secrets.token_hex()


ONE = uuid.UUID(int=1)
newest_uuid = getattr(uuid, "uuid7", uuid.uuid4)

# Each has the body of a command, and the start of each reason after the command's name.
BODIES = {
    "both factories": (
        lambda self: Order(),
        ["takes Order.id from a default factory that calls uuid4()", "takes Order.created from a default factory that calls datetime.now()"],
    ),
    "a class method": (
        lambda self: Order.create(), ["takes Order.created "],
    ),
    "a method of a model": (
        lambda self: self.orders[0].touch(), ["calls datetime.now()"],
    ),
    "a dataclass": (
        lambda self: Ticket(), ["takes Ticket.number "],
    ),
    "a function": (
        lambda self: token(2), ["calls token_hex()"],
    ),
    "a method of the state": (
        lambda self: self.age(), ["calls time()"],
    ),
    "values that a dict may lack": (
        lambda self: (Ticket(**{}), Order.model_validate({})), ["takes Ticket.number ", "takes Order.id ", "takes Order.created "],
    ),
    "functions that vary without an argument": (
        lambda self: (time.localtime(), time.strftime("%Y"), random.Random()), ["calls localtime()", "calls strftime()", "calls Random()"],
    ),
    "other clocks and generators": (
        lambda self: (time.perf_counter_ns(), secrets.choice("ab"), newest_uuid()), ["calls perf_counter_ns()", "calls Random.choice()", "calls uuid"],
    ),
    "a given time": (
        lambda self: time.strftime("%Y", time.gmtime(0)), [],
    ),
    "given values": (
        lambda self: (Order(id=ONE, at=None), Ticket(1), Order(id=ONE, at=None, **{}), isinstance(self, Order)), [],
    ),
    "a default that the caller evaluates": (
        lambda self, now=oarlock.from_caller(lambda: time.time()): now, [],
    ),
    "a seeded generator and the cluster time": (
        lambda self: (random.Random(1).random(), oarlock.cluster_time()), [],
    ),
    "a variable with the name of a module": (
        lambda self: (time := self.orders) and time.time(), [],
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", BODIES)
def test_the_replica_is_refused_for_values_that_differ_between_servers(name):
    body, expected = BODIES[name]

    @oarlock.replicated
    class Shop:
        def __init__(self) -> None:
            self.orders: list[Order] = []

        @oarlock.command
        def run(self) -> None:
            self.body()

        @oarlock.query
        def age(self) -> float:
            return time.time()

    Shop.body = body
    reasons = marked(Shop)
    assert len(reasons) == len(expected)
    for reason, text in zip(reasons, expected):
        assert reason.startswith(f"the command Shop.run {text}") and "oarlock.from_caller(" in reason


@pytest.mark.parametrize("step", [0, 1])
def test_a_closing_cluster_names_the_fields_that_differ(step):
    numbers = itertools.count(1, step)

    @oarlock.replicated(unchecked=["numbers"])
    class Shop:
        def __init__(self) -> None:
            self.count, self.last = 0, 0

        @oarlock.command
        def run(self) -> None:
            self.count, self.last = self.count + 1, next(numbers)

    raising = pytest.raises(CheckFailed, match="^servers 1, 2, 3 of the test cluster differ in Shop.last, first")
    with raising if step else contextlib.nullcontext():
        with Cluster(lambda: oarlock.Replica(Shop)) as cluster, oarlock.connect(Shop, cluster.client(), timeout=TIMEOUT) as shop:
            shop.run()
    cluster.close()


def test_a_closing_cluster_reports_different_results_and_ignores_a_failing_hash():
    class Careless(Counter):
        def apply(self, entry):
            return b"%d" % id(self)

        def state_hash(self):
            raise ValueError("no hash")

    with pytest.raises(CheckFailed, match="differ in their results"), Cluster(Careless) as cluster:
        cluster.propose(b"1")
    with pytest.raises(KeyError), Cluster(Careless) as cluster:  # The test's own failure comes first.
        cluster.propose(b"1")
        raise KeyError
