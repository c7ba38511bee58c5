"""Classes with missing or incomplete annotations, and releases that correct a type."""

import collections
import dataclasses
import datetime
import fractions
import ipaddress
import pathlib
import random
import typing
from collections.abc import Generator, Iterable
from typing import Any, Generic, Optional, TypeVar, Union

import pydantic
import pytest
from conftest import SEED
from generated_calls import changed, damaged
from one_replica import OneReplica, generated_values, holder, snapshot_of, start, upgraded
from typing_extensions import Self

import oarlock
from oarlock._msgpack import pack, unpack
from oarlock._values._loose import marked

T = TypeVar("T")
DAY = datetime.date(2030, 1, 2)
RULES = ["finalized", "level 1", "legacy"]



@dataclasses.dataclass(frozen=True)
class Seat:
    row: int
    price: float = 1.5


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


class DayBox(Box[datetime.date]):
    pass


class Guest:
    def __init__(self, name):
        self.name = name
        self.visits = []
        self.table = None


class Stranger:
    pass


@oarlock.replicated(unchecked=["copy"])
class Hotel:
    def __init__(self):
        self.guests = {}
        self.nights = collections.defaultdict(lambda: 1)
        self.last = None

    @oarlock.command
    def arrive(self, name, /, *visits, table=None, **wishes):
        guest = self.guests[name] = Guest(name)
        guest.visits += [*visits, wishes]
        guest.table = table
        self.nights[name] += 1
        return guest

    @oarlock.command
    def remember(self, value):
        self.last = value
        return {"set": {1}, "stranger": [Stranger()], "self": self}.get(value) if type(value) is str else value

    @oarlock.command
    def copy(self) -> Self:
        return self

    @oarlock.command
    def stamp(self, day=oarlock.from_caller(lambda: DAY), /):  # noqa: B008
        return day

    @oarlock.query
    def each(self) -> Generator[Guest, None, None]:
        yield from self.guests.values()

    @oarlock.query
    def names(self) -> Iterable[str]:
        return self.guests.keys()

    @oarlock.query
    def views(self, wanted):
        return self.guests.keys() & wanted, self.nights.items(), self.nights

    @property
    @oarlock.query
    def count(self):
        return len(self.guests)


@pytest.mark.parametrize("rules", RULES)
def test_a_class_without_annotations_behaves_like_a_plain_object(rules):
    client, plain = OneReplica(Hotel, rules), Hotel()
    with client.connect() as hotel:
        for name in "ab":
            found, expected = (vars(each.arrive(name, DAY, (1,), table=2, name=b"x")) for each in (hotel, plain))
            assert found == expected
            client.restart()
        assert vars(next(hotel.each())) == vars(next(plain.each())) and hotel.names() == ["a", "b"]
        assert hotel.views({"a", "c"}) == plain.views({"a", "c"})
        assert hotel.count == hotel.copy().count == 2 and hotel.stamp() == plain.stamp() == DAY
    assert oarlock.decode_call(Hotel, client.commands[-1]).arguments == {"day": DAY}


@pytest.mark.parametrize("rules", RULES)
@pytest.mark.parametrize(
    "hint, value",
    [
        (list, [(1,), [2.0]]), (typing.Dict, {1.5: DAY}), (tuple, ((), [])), (object, collections.deque([1], 2)), (T, 1j),
        (Union[dict, Seat], {Seat(1): Seat(2)}), (dict[tuple, list], {(1, DAY): [b""]}), (Box, Box((DAY,))), (DayBox, DayBox(DAY)),
        (Box[Box[Optional[Seat]]], Box(Box(Seat(1)))), (pathlib.Path, pathlib.Path("/a/b")), (pathlib.PurePath, pathlib.PurePath("..")),
        (ipaddress.IPv4Interface, ipaddress.ip_interface("10.0.0.1/8")), (ipaddress.IPv6Address, ipaddress.ip_address("fe80::1")),
        (ipaddress.IPv6Interface, ipaddress.ip_interface("::ffff:1.2.3.4/64")), (fractions.Fraction, fractions.Fraction(-(7**99), 3)),
        (bytearray, bytearray(b"a")), (collections.OrderedDict[str, int], collections.OrderedDict(b=1, a=2)),
        (dict[float, int], {0.5: 1}), (dict[Seat, int], {Seat(1): 1}), (dict[pathlib.Path, int], {pathlib.Path("a"): 1}),
    ],
)  # fmt: skip
def test_a_value_keeps_its_type_in_calls_and_snapshots(hint, value, rules):
    client = OneReplica(kind := holder(hint, value), rules)
    client.restart()
    with client.connect() as proxy:
        assert repr(proxy.get()) == repr(proxy.put(value)) == repr(value)
    client.restart()
    assert repr(client.replica.state.value) == repr(value)
    assert len(list(generated_values(kind))) == 15


def test_an_ipv6_address_keeps_its_scope():
    client, address = OneReplica(holder(Optional[ipaddress.IPv6Address], None)), ipaddress.ip_address("fe80::1%eth0")
    with client.connect() as proxy:
        proxy.put(address)
        client.restart()
        assert proxy.get().scope_id == "eth0"


def nested(depth):
    return [nested(depth - 1)] if depth else []


def test_an_argument_that_would_not_arrive_stays_out_of_the_log():
    client, circle, doubling = OneReplica(Hotel), Guest("a"), [b"x" * 1000]
    circle.table = circle
    for _ in range(60):
        doubling = [doubling, doubling]
    refusals = [
        ([Stranger()], r"Hotel.remember\(value\): .* such as `: Stranger`"), ({1}, "order of a set"), (len, "is not data"),
        (iter([]), r"use list\("), (pathlib.Path(), "`: Path`"), (collections.defaultdict(lambda: 1), "factory"),
        (circle, "contains itself"), (nested(120), "levels of nesting"),
    ]  # fmt: skip
    with client.connect() as hotel:
        for value, text in refusals:
            with pytest.raises(TypeError, match=text):
                hotel.remember(value)
        with pytest.raises(oarlock.TooLarge):
            hotel.remember(doubling)
        assert client.commands == []
        assert hotel.remember(nested(90)) == nested(90)


@pytest.mark.parametrize("result, advice", [("set", "sorted"), ("stranger", "`-> Stranger`"), ("self", "`-> Self`")])
def test_the_error_for_a_result_says_that_the_command_has_run(result, advice):
    client = OneReplica(Hotel)
    with client.connect() as hotel, pytest.raises(TypeError, match=f"the command has run.*{advice}") as raised:
        hotel.remember(result)
    assert raised.value.applied and client.replica.state.last == result


@pytest.mark.parametrize(
    "plain",
    [["set", 1], ["iterator"], [], [[]], ["dict", 1], ["dict", ["list"], 1], ["date", 1], ["deque", -1], ["defaultdict", "exit"],
     {"antigravity:fly": {}}, {"Guest": {"Other": 1}}, {}],
)  # fmt: skip
def test_a_leader_refuses_a_malformed_loose_value(plain):
    with pytest.raises(oarlock.RejectedError, match="TypeError"):
        oarlock.Replica(Hotel).admit(pack({"Method": "remember", "Args": {"Value": marked(plain)}}))


@pytest.mark.seeded
def test_a_damaged_call_stops_no_replica_and_no_snapshot():
    rng, client = random.Random(SEED), OneReplica(Hotel)
    value = [Guest((DAY, 2j)), {1: collections.deque([bytearray(1)], 2)}, collections.defaultdict(list, a=collections.Counter("a"))]
    command, accepted = client.replica.model.methods["remember"].encode_call((value,), {}), 0
    for _ in range(400):
        sent = rng.choice([damaged(rng, command), pack(changed(rng, unpack(command)))])
        try:
            client.replica.admit(sent)
        except oarlock.RejectedError:
            assert unpack(client.replica.apply(oarlock.Entry(1, 1, 0, sent)))[0]
        else:
            client.propose(sent)
            accepted += 1
            client.restart()
    assert accepted


def program(*methods, **fields):
    """Returns a replicated class with these commands. Each field is a type and its initial value."""
    declared = [(name, hint, dataclasses.field(default_factory=make)) for name, (hint, make) in fields.items()]
    marks = {method.__name__: method if hasattr(method, "__oarlock__") else oarlock.command(method) for method in methods}
    return oarlock.replicated(strict=True)(dataclasses.make_dataclass("State", declared, namespace=marks))


def activate(client):
    snapshot_of(client.replica)  # The leader's trial.
    client.replica.change_schema(client.replica.schema())


def test_an_undeclared_class_in_the_state_is_named_and_its_annotation_repairs_the_snapshots():
    def add(self):
        self.guests.append(Guest("a"))

    client = OneReplica(program(add, guests=(list, list)))
    with client.connect() as state, pytest.warns(RuntimeWarning, match=r"State.guests holds a value of type Guest.*list\[Guest\]"):
        state.add()
    client.kind = program(add, guests=(list[Guest], list))
    client.replica = start(oarlock.Replica(client.kind), client.replica.schema())
    client.propose(client.commands[0])
    activate(client)
    client.restart()
    assert client.replica.state.guests[0].name == "a"


@pytest.mark.parametrize("hint, value", [(datetime.date, DAY), (Any, 1), (Seat, None), (dict[str, int], {})])
def test_an_older_caller_is_refused_once_an_annotation_is_active(hint, value):
    client = OneReplica(holder(Optional[hint], value))
    with client.connect() as proxy:
        proxy.put(value)  # Generated code reads the later calls.
    with oarlock.connect(holder(object, None), client) as older, pytest.raises(oarlock.RejectedError):
        older.put("2030-01-02")
    assert len(client.commands) == 1


@pytest.mark.parametrize("old, new, value", [(object, datetime.date, DAY), (int, float, 2)])
def test_a_caller_with_the_correction_works_before_and_after_its_activation(old, new, value):
    client = OneReplica(holder(old, value))
    with upgraded(client, holder(new, value)) as proxy:
        assert proxy.put(value) == proxy.get() == value and type(client.replica.state.value) is type(value)
        activate(client)  # The caller still has the old schema.
        assert proxy.put(value) == proxy.get() == value


def test_a_float_argument_waits_for_the_activation():
    client = OneReplica(holder(int, 0))
    with upgraded(client, holder(float, 0)) as proxy:
        with pytest.raises(oarlock.RejectedError, match="float where int"):
            proxy.put(0.5)
        activate(client)
        assert proxy.put(0.5) == 0.5


@pytest.mark.parametrize("old, new, level", [(float, int, 2), (int, object, 2), (int, float, 1)])
def test_other_changes_of_a_type_stop_the_replica(old, new, level):
    with pytest.raises(RuntimeError, match="the type of Holder.value has changed"):
        start(oarlock.Replica(holder(new, 0)), oarlock.Replica(holder(old, 0)).schema(), level)


@pytest.mark.parametrize("new", [dict, dict[str, int]])
def test_a_bare_list_cannot_become_a_dict(new):
    with pytest.raises(RuntimeError, match="stores list where this program has dict"):
        start(oarlock.Replica(holder(new, {})), oarlock.Replica(holder(list, [])).schema())


@pytest.mark.parametrize("hints", [(int, float), (list, list[str])])
def test_no_type_inside_a_model_can_be_corrected_because_a_replay_would_validate_with_it(hints):
    old, new = (oarlock.Replica(holder(list[pydantic.create_model("Line", amount=(hint, ...))], [])) for hint in hints)
    with pytest.raises(RuntimeError, match="the type of Holder.value.amount has changed"):
        start(new, old.schema())


def test_any_cannot_replace_the_last_loose_field_that_may_hold_a_declared_class():
    def add(self, guest: Guest): ...

    items = oarlock.Replica(program(add, guests=(list, list))).schema()
    start(oarlock.Replica(program(add, guests=(list[object], list))), items)
    with pytest.raises(RuntimeError, match="State.guests may hold a Guest.*write object"):
        start(oarlock.Replica(program(add, guests=(list[Any], list))), items)


@pytest.mark.parametrize("value, text", [({1}, "a set, whose order"), (Seat(1), r"a Seat, but no annotation.*list\[Seat\]")])
def test_a_loose_field_gets_a_warning_for_what_an_annotation_would_refuse_or_track(value, text):
    def add(self):
        self.items.append({"a": value})

    with OneReplica(program(add, items=(list, list))).connect() as state, pytest.warns(RuntimeWarning, match=f"State.items holds {text}"):
        state.add()


def test_an_old_entry_fills_a_parameter_that_was_in_its_kwargs():
    def paint(self, **options):
        return options["colour"]

    client = OneReplica(program(paint))
    with client.connect() as state:
        state.paint(colour="red")

    def paint(self, colour="", **options):
        return colour

    upgraded(client, program(paint))
    assert unpack(client.propose(client.commands[0])) == ["", marked("red")]


def test_an_inner_call_passes_every_kind_of_argument_to_the_active_version():
    def add(self, first, /, *rest, **named): ...

    @oarlock.command(replaces="add", version=2)
    def newer(self, first, /, *rest, **named):
        return first, rest, named

    def outer(self):
        return self.add(1, 2, other=3)

    with OneReplica(program(add, newer, outer)).connect() as state:
        assert state.outer() == state.add(1, 2, other=3) == (1, (2,), {"other": 3})


def test_the_decorator_refuses_methods_that_could_never_work():
    def lazy(self):
        yield 1

    def wrapper(*arguments, **named): ...
    def add(self, item): ...
    @oarlock.command(replaces="add", version=2)
    def newer(self, item: str): ...

    for methods, text in ([lazy], "is a generator"), ([wrapper], "functools.wraps"), ([add, newer], r"State.add\(item\) needs the same"):
        with pytest.raises(TypeError, match=text):
            program(*methods)


def test_a_shared_generic_object_is_never_read_with_other_parameters():
    fields = {"days": (list[Box[datetime.date]], list), "texts": (list[Box[str]], list), "both": (list[Any], list)}
    old = oarlock.Replica(program(**fields))
    old.state.both = [Box(DAY)] * 2
    assert start(oarlock.Replica(old.model.kind), old.schema(), source=old).state.both == old.state.both
    del fields["days"]
    with pytest.raises(TypeError, match="keep a field that declares this class"):
        start(oarlock.Replica(oarlock.replicated(dropped=["days"])(program(**fields))), old.schema(), source=old)
