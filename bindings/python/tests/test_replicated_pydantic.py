"""Models of pydantic in a replicated class. Replicas get their exact contents, and run none of their code."""

from __future__ import annotations

import dataclasses
import datetime
import enum
import functools
import subprocess
import sys
import threading
import uuid
from typing import Annotated, Generic, Literal, Optional, TypeVar, Union

import pydantic
import pytest
from one_replica import OneReplica, generated_values, holder, snapshot_of, start, upgraded
from pydantic import BaseModel, Field, PrivateAttr

import oarlock
from oarlock._classes._lint import _sent_values
from oarlock._values._schema import ProgramMismatch

T = TypeVar("T")
ran = []  # The names of the models' functions that have run.


def fresh_id():
    ran.append("factory")
    return uuid.uuid4()


class Line(BaseModel, frozen=True):
    kind: Literal["line"] = "line"
    counts: list[Annotated[int, Field(gt=0)]] = [1]


class Order(BaseModel, extra="allow", validate_assignment=True):
    id: uuid.UUID = Field(default_factory=fresh_id)
    customer: str = Field("", alias="who")
    due: Optional[pydantic.AwareDatetime] = None
    parts: list[Union[Line, Order]] = Field(default_factory=list)
    _token: uuid.UUID = PrivateAttr(default_factory=fresh_id)
    _later: int

    @pydantic.field_validator("customer")
    @classmethod
    def stamp(cls, value):
        ran.append("validator")
        return f"{value} {uuid.uuid4()}"

    def model_post_init(self, context):
        ran.append("post_init")

    @functools.cached_property
    def size(self):
        return len(self.parts)


class Page(BaseModel, Generic[T]):
    items: list[T]


class Numbers(pydantic.RootModel[list[int]]):
    pass


def exactly(model):
    return model, model.model_fields_set, model.model_dump(exclude_unset=True), repr(model)


@pytest.mark.parametrize("rules", ["finalized", "level 1", "legacy"])
def test_a_model_arrives_exactly_and_runs_no_code(rules):
    due = datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc)
    models = [Order(), Order(who="a", due=due, parts=[Line(), Order(who="b")], colour=["red"]), Page[Line](items=[Line()]), Numbers([1])]
    models[0]._later = 5
    ran.clear()
    client = OneReplica(holder(Union[Order, Page[Line], Numbers, None], None), rules)
    with client.connect() as proxy:
        for model in models:
            assert exactly(proxy.put(model)) == exactly(model)
            client.restart()
            assert exactly(proxy.get()) == exactly(client.replica.state.value) == exactly(model)
            assert exactly(oarlock.decode_call(client.kind, client.commands[-1]).arguments["value"]) == exactly(model)
    assert ran == []


def test_the_hash_covers_all_that_a_model_holds():
    replica, hashes = oarlock.Replica(holder(Optional[Order], None)), set()
    order = replica.state.value = Order()
    for name, value in [("due", None), ("colour", 1), ("_later", 1), ("_token", uuid.uuid4()), ("customer", "a")]:
        hashes.add(replica.state_hash())
        setattr(order, name, value)
    assert len(hashes | {replica.state_hash()}) == 6
    before = snapshot_of(replica)
    assert order.size == 0 and snapshot_of(replica) == before


def test_a_state_keeps_shared_and_cyclic_models():
    client, order = OneReplica(holder(list[Order], [])), Order()
    order.parts.append(order)
    client.replica.state.value = [order, order]
    client.restart()
    first, second = client.replica.state.value
    assert first is second is first.parts[0]


def test_undeclared_data_of_a_model_is_not_lost_in_silence():
    client, line = OneReplica(holder(Line, Line())), Line().model_copy(update={"colour": "red"})
    with client.connect() as proxy, pytest.raises(TypeError, match="Line has no colour"):
        proxy.put(line)
    client.replica.state.value = line
    with pytest.raises(TypeError, match="Holder.value has the attribute colour.* discards the present values"):
        client.snapshot()


class Before(BaseModel):
    name: str = ""


class After(Before):
    id: uuid.UUID = Field(default_factory=fresh_id)
    _token: uuid.UUID = PrivateAttr(default_factory=fresh_id)


class Noted(Before):
    notes: list[str] = ["none"]


def test_a_new_field_with_a_factory_has_one_value_on_all_replicas():
    client = OneReplica(holder(Before, Before()))
    with client.connect() as proxy:
        proxy.put(Before(name="a"))
    items, kind = client.replica.schema(), holder(After, After())
    replayed, restored = start(oarlock.Replica(kind), items), start(oarlock.Replica(kind), items, source=client.replica)
    replayed.apply(oarlock.Entry(1, 1, 0, client.commands[-1]))
    for replica in (replayed, restored):
        replica.change_schema(replica.schema())
        value = replica.state.value
        assert (value.name, value.id.int, value._token.int, value.model_fields_set) == ("a", 0, 0, {"name"})
        with pytest.raises(oarlock.RejectedError, match="needs Id"):
            replica.admit(client.commands[-1])


def test_a_new_field_is_gated_and_an_old_caller_leaves_it_unset():
    old = holder(Before, Before())
    client = OneReplica(old)
    with upgraded(client, holder(Noted, Noted())) as proxy:
        assert proxy.put(Noted(name="a")) == Noted(name="a") == proxy.get()
        assert client.replica._readable is None  # The query has needed no copy of the state.
        with pytest.raises(TypeError, match="has no Notes"):
            proxy.put(Noted(notes=[]))
        client.replica.state.value.notes = []
        client.replica.change_schema(client.replica.schema())
        assert exactly(proxy.get()) == exactly(Noted(name="a"))
        with oarlock.connect(old, client) as old_proxy:
            assert exactly(old_proxy.put(Before(name="b"))) == exactly(Before(name="b"))
        assert exactly(proxy.get()) == exactly(Noted(name="b"))


class Guarded(BaseModel):
    _lock: type(threading.Lock()) = PrivateAttr(default_factory=threading.Lock)


def test_a_local_private_attribute_comes_from_its_default():
    with pytest.raises(TypeError, match="Holder.value._lock is of type"):
        holder(Optional[Guarded], None)
    client = OneReplica(holder(Optional[Guarded], None, local=["Guarded._lock"]))
    with client.connect() as proxy:
        proxy.put(Guarded())
    client.restart()
    assert not client.replica.state.value._lock.locked()


@dataclasses.dataclass
class Wrapper:
    inner: Noted

    def __post_init__(self):
        self.inner.name += "!"
        self.inner.notes.append("wrapped")


def test_a_constructor_changes_a_model_only_once():
    client, wrapper = OneReplica(holder(Optional[Wrapper], None)), Wrapper(Noted())
    with client.connect() as proxy:
        assert proxy.put(wrapper) == wrapper
    client.restart()
    assert client.replica.state.value == wrapper


@pydantic.dataclasses.dataclass
class Validated:
    count: Annotated[int, Field(gt=0)]


def test_a_dataclass_of_pydantic_is_still_validated_by_the_replicas():
    client, value = OneReplica(holder(Optional[Validated], None)), Validated(1)
    assert "state.Value object" in client.replica.schema()
    value.count = 0
    with client.connect() as proxy, pytest.raises(oarlock.CommandError, match="ValidationError"):
        proxy.put(value)


class Colour(enum.Enum):
    RED = "red"


class Unfit(BaseModel, use_enum_values=True):
    site: pydantic.HttpUrl
    colour: Colour


def test_a_model_is_refused_with_the_types_to_use():
    with pytest.raises(TypeError, match=r"2 reasons:\n.*site .*use str\n.*colour .*use a Literal"):
        holder(Optional[Unfit], None)


def test_the_checks_generate_models():
    assert Order in map(type, generated_values(holder(Optional[Order], None)))


def test_oarlock_does_not_import_pydantic():
    subprocess.run([sys.executable, "-c", "import sys, oarlock.collections, oarlock.testing; sys.exit('pydantic' in sys.modules)"], check=True)


def basket(options=None, **fields):
    """Returns a model that allows extra fields, and a class that uses its ``count``."""
    item = pydantic.create_model("Item", __config__={"extra": "allow"}, **fields)

    def add(self, new):
        seen = repr((new.count, new.model_extra, new.model_dump()))
        new.count *= 2
        self.items.append(new)
        return seen

    add.__annotations__ = {"new": item, "return": str}
    state = [("items", list[item], dataclasses.field(default_factory=list))]
    return item, oarlock.replicated(**options or {})(dataclasses.make_dataclass("Basket", state, namespace={"add": oarlock.command(add)}))


def add_to(client, item):
    with client.connect() as proxy:
        proxy.add(item)


def test_an_extra_field_supplies_the_field_that_a_release_declares():
    (item, old), (_, new) = basket(), basket(count=(int, 0))
    client = OneReplica(old)
    replica = start(oarlock.Replica(new), client.replica.schema())
    add_to(client, item(count=5, note="a"))
    entry = oarlock.Entry(1, 1, 0, client.commands[0])
    assert replica.apply(entry) == OneReplica(old).replica.apply(entry)
    assert replica.state_hash() == client.replica.state_hash()
    restored = start(oarlock.Replica(new), client.replica.schema(), source=replica)
    assert snapshot_of(restored) == snapshot_of(client.replica)
    for client.replica in (replica, restored):
        assert client.replica.state.items[0].count == 10
        client.replica.change_schema(oarlock.Replica(new).schema())
        add_to(client, item(count=5, note="a"))
        stored = [(each.count, each.model_extra, each.model_fields_set) for each in client.replica.state.items]
        assert stored == [(10, {"note": "a"}, {"count", "note"})] * 2
        with pytest.raises(TypeError, match="str where int is needed"):
            add_to(client, item(count="five"))


def test_a_stored_extra_field_that_does_not_fit_stops_the_activation():
    item, old = basket()
    client = OneReplica(old)
    add_to(client, item(count="x"))
    replica = start(oarlock.Replica(basket(count=(int, 0))[1]), client.replica.schema(), source=client.replica)
    items = replica.schema()
    with pytest.raises(ProgramMismatch, match=r'pass renamed=\{"Item.count"'):
        replica.change_schema(items)
    advised = basket({"renamed": {"Item.count": "number"}}, number=(int, 0))[1]
    replica = start(oarlock.Replica(advised), client.replica.schema(), source=client.replica)
    replica.change_schema(items)
    assert replica.state.items[0].model_dump() == {"number": 0, "count": "xx"}


@pytest.mark.parametrize("rules", ["finalized", "level 1"])
@pytest.mark.parametrize("cls, text", [(datetime.datetime, "2031-05-06T07:08:09Z"), (datetime.time, "07:08-03:30")])
def test_a_parsed_time_survives_a_snapshot(cls, text, rules):
    client, parse = OneReplica(holder(dict[cls, cls], {}), rules), pydantic.TypeAdapter(cls).validate_python
    client.replica.state.value = {parse(text): parse(text)}
    stored = client.snapshot()
    client.restart()
    assert client.snapshot() == stored
    for value in client.replica.state.value.popitem():
        assert str(value) == str(parse(text)) and (value.tzname() == parse(text).tzname() or rules == "level 1")


class Scores(pydantic.RootModel[list[int]]):
    pass


class RankedScores(Scores):
    _rank: int = 3


@pytest.mark.parametrize("cls", [Scores, RankedScores])
def test_a_root_model_is_unchanged_by_the_constructor_around_it(cls):
    game = dataclasses.make_dataclass("Game", [("scores", cls)], namespace={"__post_init__": lambda self: None})
    client = OneReplica(holder(list[game], []))
    with client.connect() as remote:
        remote.put(remote.put([game(cls([1]))]))
    for _ in range(2):
        client.restart()
        assert vars(client.replica.state.value[0].scores) == vars(cls([1]))


def test_an_initial_value_with_a_parsed_time_is_converted_as_existing_logs_expect():
    class Tariff(BaseModel):
        since: datetime.datetime
        fee: float = 0

    tariff = OneReplica(holder(Tariff, Tariff(since="2020-01-01T00:00:00+02:00"))).replica.state.value
    assert f"{tariff.since:%Z} {tariff.fee}" == "UTC+02:00 0.0"


@pytest.mark.parametrize("text", ["2030-04-15T12:00:00Z", "2030-04-15T12:00:00-03:30"])
@pytest.mark.parametrize("rules", ["finalized", "level 3"])
def test_a_parsed_time_prints_alike_after_a_restore_from_level_3(text, rules):
    parsed = pydantic.TypeAdapter(datetime.datetime).validate_python(text)
    client = OneReplica(holder(dict[datetime.datetime, list], {}), rules)
    client.replica.state.value = value = {parsed: [parsed, parsed.timetz(), parsed.astimezone(datetime.timezone.utc)]}
    client.restart()
    assert client.replica.state.value == value
    assert (repr(client.replica.state.value) == repr(value)) == (rules == "level 3")


class Parcel(BaseModel):
    weights: list[int]


def test_an_ordinary_model_is_sent_without_a_search_for_lost_data(monkeypatch):
    searched = []
    monkeypatch.setattr(_sent_values, "_require_whole", lambda *arguments: searched.append(arguments))
    parcel = Parcel(weights=[1])
    with OneReplica(holder(Optional[Parcel], None), "level 3").connect() as held:
        assert held.put(parcel) == parcel
    assert searched == []
