"""What the callers and the tests of an existing service do keeps working when the service is replicated."""

from __future__ import annotations

import asyncio
import collections.abc
import enum
import itertools
import uuid
from dataclasses import dataclass
from typing import Literal, Optional, Union

import pydantic
import pytest
from conftest import TIMEOUT
from one_replica import OneReplica, holder, start

import oarlock
import oarlock.aio
from oarlock._classes._replicated import get_model
from oarlock._msgpack import pack, unpack
from oarlock.collections import Set


class Species(str, enum.Enum):
    CAT = "cat"


class Rank(enum.IntEnum):
    FIRST = 1


class Colour(enum.Enum):
    RED = "red"


@pytest.mark.parametrize(
    ("hint", "value", "arrives"),
    [
        (Species, "cat", Species.CAT), (list[Rank], [1], [Rank.FIRST]), (dict[Species, int], {"cat": 1}, {Species.CAT: 1}),
        (Literal[Species.CAT], "cat", Species.CAT), (Union[Species, int], "cat", Species.CAT), (Union[Species, str], "cat", "cat"),
    ],
)  # fmt: skip
def test_a_caller_converts_a_value_that_equals_a_member(hint, value, arrives):
    with OneReplica(holder(Optional[hint], None)).connect() as proxy:
        assert repr(proxy.put(value)) == repr(arrives)


@pytest.mark.parametrize(("hint", "value"), [(Species, "CAT"), (Rank, 2), (Rank, True), (Rank, 1.0), (Colour, "red")])
def test_a_caller_refuses_other_values_for_an_enum(hint, value):
    with OneReplica(holder(Optional[hint], None)).connect() as proxy, pytest.raises(TypeError, match=f"where {hint.__name__} is needed"):
        proxy.put(value)


class Tags(Set):
    __eq__ = collections.abc.Set.__eq__


class Pet(pydantic.BaseModel):
    name: str = pydantic.Field(min_length=1)
    weights: list[int] = []
    vaccines: Set = pydantic.Field(default_factory=Set)
    tags: Tags = Tags()

    @pydantic.field_validator("weights")
    @classmethod
    def few(cls, weights):
        if len(weights) > 1:
            raise ValueError("only {one} weight")
        return weights


def clinic_with(errors):
    numbers = itertools.count(1)

    @oarlock.replicated(strict=True, errors=errors)
    class Clinic:
        def __init__(self) -> None:
            self.pets: dict[int, Pet] = {}

        @oarlock.command
        def register(self, name: str, number: int = oarlock.from_caller(numbers.__next__)) -> int:
            self.pets[number] = Pet(name=name)
            return number

        @oarlock.command
        def register_stray(self) -> int:
            return self.register("stray")

        @oarlock.query
        def check(self, name: str, weights: list[str], *, key: uuid.UUID = oarlock.from_caller(uuid.uuid4)) -> uuid.UUID:
            Pet(name=name, weights=weights)
            return key

        @property
        @oarlock.query
        def count(self) -> int:
            return len(self.pets)

        @oarlock.query
        @property
        def first(self) -> str:
            if not self.pets:
                raise AttributeError("no pet yet")
            return self.pets[1].name

        @property
        def unmarked(self) -> int:
            return 0

    return Clinic


@pytest.mark.parametrize("arguments", [("", ["x"]), ("Rex", ["1", "2"])])
def test_a_listed_validation_error_arrives_as_its_class(arguments):
    def summary(clinic):
        with pytest.raises(pydantic.ValidationError) as caught:
            clinic.check(*arguments)
        return caught.value.title, [(error["type"], error["loc"], error["msg"]) for error in caught.value.errors()]

    kind = clinic_with([pydantic.ValidationError])
    with OneReplica(kind).connect() as clinic:
        assert summary(clinic) == summary(kind())
        with pytest.raises(pydantic.ValidationError) as caught:
            clinic.register("")
        assert caught.value.applied


@pytest.mark.parametrize("active", [0, 1])
def test_listing_a_validation_error_keeps_the_replicas_equal(active):
    replicas = [oarlock.Replica(clinic_with(errors)) for errors in ([], [pydantic.ValidationError])]
    items, entry = replicas[active].schema(), oarlock.Entry(1, 1, 0, pack({"Method": "register", "Args": {"Name": "", "Number": 1}}))
    old, new = (start(replica, items).apply(entry) for replica in replicas)
    assert old == new and (unpack(new)[1] is not None) == active


def test_a_marked_property_is_a_query():
    with OneReplica(clinic_with([])).connect() as clinic:
        with pytest.raises(AttributeError, match="no pet yet"):
            clinic.first
        clinic.register("Rex")
        assert (clinic.count, clinic.first) == (1, "Rex")
        with pytest.raises(AttributeError, match="only read"):
            clinic.count = 2
        with pytest.raises(AttributeError, match="@property and @oarlock.query"):
            clinic.unmarked


def test_an_asyncio_caller_awaits_a_property(make_config):
    async def calls():
        async with oarlock.aio.serve(clinic_with([]), make_config(), 1, timeout=TIMEOUT) as clinic:
            return await clinic.register("Rex"), await clinic.count, await clinic.first

    assert asyncio.run(calls()) == (1, 1, "Rex")


@pytest.mark.parametrize(("hints", "text"), [({}, "needs a return type"), ({"return": set}, "order of a set"), ({"return": "Later"}, "Later")])
def test_an_unsupported_property_leaves_its_class_as_in_0_4_0(hints, text):
    def tags(self):
        return set()

    tags.__annotations__ = hints
    without, kind = (oarlock.replicated(dataclass(type("Shop", (), members))) for members in ({}, {"tags": property(oarlock.query(tags))}))
    assert get_model(kind).items == get_model(without).items
    with OneReplica(kind).connect() as shop, pytest.raises(AttributeError, match=text):
        shop.tags


@pytest.mark.parametrize("hint", [set[str], Set[str]])
def test_the_advice_for_a_set_works_in_a_model(hint):
    with pytest.raises(TypeError, match=r"Set without \[str\], and change the default"):
        holder(Optional[pydantic.create_model("Tagged", tags=(hint, None))], None)
    client = OneReplica(holder(Optional[Pet], None))
    with client.connect() as proxy:
        assert proxy.put(Pet(name="Rex")).tags == set()
        proxy.put(Pet(name="Rex", vaccines=Set(dict.fromkeys(["rabies"])), tags=Tags(dict.fromkeys("ba"))))
        client.restart()
        assert list(proxy.get().vaccines) == ["rabies"] and proxy.get().tags == {"a", "b"}


@pytest.mark.parametrize("rules", ["no cluster", "finalized", "legacy"])
def test_each_call_evaluates_a_default_from_the_caller_once(rules):
    kind = clinic_with([])
    with OneReplica(kind, rules).connect() as proxy:
        clinic = kind() if rules == "no cluster" else proxy
        assert [clinic.register("a"), clinic.register("b", 7), clinic.register("c", number=8), clinic.register(name="d")] == [1, 7, 8, 2]
        assert clinic.check("a", []) != clinic.check("a", [])


def test_a_server_never_evaluates_a_default_from_the_caller():
    client = OneReplica(clinic_with([]))
    assert not [item for item in client.replica.schema() if "Number default" in item]
    with client.connect() as clinic:
        with pytest.raises(TypeError, match="must pass the argument number"):
            clinic.register_stray()
        assert clinic.register("Rex") == 1


def test_a_default_from_the_caller_and_the_versions_of_a_command():
    @dataclass
    class Till:
        @oarlock.command
        def ring(self, number: int = oarlock.from_caller(lambda: 1)) -> int:
            return number

    @oarlock.replicated(strict=True)
    class Newer(Till):
        @oarlock.command(replaces="ring", version=2)
        def ring_twice(self, number: int) -> int:
            return 2 * number

    class Wider(Till):
        @oarlock.command(replaces="ring", version=2)
        def ring_for(self, number: int, key: uuid.UUID = oarlock.from_caller(uuid.uuid4)) -> int:
            return number

    assert Newer().ring() == 2
    with pytest.raises(TypeError, match="must accept every call"):
        oarlock.replicated(Wider)


def test_from_caller_refuses_a_value():
    with pytest.raises(TypeError, match="needs a function"):
        oarlock.from_caller(uuid.uuid4())
