"""The types of an existing domain model: unions, NamedTuple, TypedDict, aliases, abstract containers and recursion."""

from __future__ import annotations

import collections
import dataclasses
import enum
import io
import pathlib
import sys
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple, NewType, Optional, TypedDict, Union

import pytest
from one_replica import OneReplica, generated_values, holder, snapshot_of, start, upgraded

import oarlock
import oarlock.collections
from oarlock._msgpack import pack, unpack
from oarlock._values._codecs import encoder
from oarlock._values._schema import Schema


@dataclass(frozen=True)
class Card:
    digits: int = 0


@dataclass(frozen=True)
class Cash:
    digits: int = 0


@dataclass(frozen=True)
class Cheque:
    digits: int = 0


class Size(str, enum.Enum):
    SMALL = "s"


class Rank(enum.IntEnum):
    FIRST = 1


class Point(NamedTuple):
    x: int
    y: Decimal = Decimal(0)


class Name(TypedDict):
    first_name: str


class Person(Name, total=False):
    pays: Union[Card, Cash]
    friends: list[Person]


@dataclass
class Node:
    value: int = 0
    next: Optional[Node] = None
    children: list[Node] = field(default_factory=list)


@dataclass
class Sum:
    left: Expression
    right: Expression


@dataclass
class Negation:
    operand: Expression


@dataclass
class Limits:
    most: Final[int] = 3
    tags: Sequence[str] = ()


Expression = Union[int, Sum, Negation]
UserId = NewType("UserId", int)

VALUES = {
    "classes": (Union[Card, Cash, None], [Card(1), Cash(1), None]),
    "scalars": (Union[int, str, bool, float, bytes], [1, "1", True, 1.0, b"1", "long" * 300]),
    "forms": (Union[str, Size, Decimal], ["SMALL", Size.SMALL, "1", Decimal(1)]),
    "containers": (Union[list[str], tuple[str, int], dict[str, int], Point], [["list", "x"], ("x", 1), {"X": 1}, Point(1)]),
    "literals": (Union[Literal["a"], Literal["b"], UserId, int], ["a", "b", 1]),
    "NamedTuple": (list[Point], [[Point(1, Decimal(2))] * 2, []]),
    "TypedDict": (Person, [{"first_name": "a"}, {"pays": Cash(2), "first_name": "b", "friends": [{"first_name": "c"}]}]),
    "TypedDict in a union": (Union[Name, int], [{"first_name": "a"}, 1]),
    "Sequence": (Sequence[Card], [[Card(1)], []]),
    "Mapping": (Mapping[str, Sequence[int]], [{"a": [1]}, {}]),
    "Final": (Limits, [Limits(4, ["a"])]),
    "tuple keys": (dict[tuple[int, tuple[Size, ...], Optional[str]], int], [{(2, (), None): 1, (1, (Size.SMALL,), "a"): 2}, {}]),
    "NamedTuple keys": (collections.Counter[Point], [collections.Counter([Point(2), Point(1), Point(2)])]),
    "recursion": (Node, [Node(), Node(1, Node(2, Node(3)), [Node(4, None, [Node(5)])])]),
    "recursion through a union": (Expression, [1, Sum(Negation(Sum(1, 2)), Negation(3))]),
    "recursion that starts in a member": (Sum, [Sum(Negation(Negation(Sum(1, 2))), 3)]),
}


@pytest.mark.parametrize("rules", ["finalized", "level 1", "legacy"])
@pytest.mark.parametrize("name", VALUES)
def test_a_value_passes_through_calls_snapshots_and_the_feed(name, rules):
    hint, values = VALUES[name]
    client, hashes = OneReplica(holder(hint, values[-1]), rules), set()
    client.restart()
    assert repr(client.replica.state.value) == repr(values[-1])
    with client.connect() as proxy:
        for value in values:
            assert repr(proxy.put(value)) == repr(value)
            client.restart()
            assert repr(proxy.get()) == repr(client.replica.state.value) == repr(value)
            assert repr(oarlock.decode_call(client.kind, client.commands[-1]).arguments["value"]) == repr(value)
            hashes.add(client.replica.state_hash())
    assert len(hashes) == len(values)


def test_the_checks_generate_calls_with_every_type():
    kind = holder(tuple[tuple(hint for hint, _ in VALUES.values())], tuple(values[0] for _, values in VALUES.values()))
    assert {type(value[0]) for value in generated_values(kind)} == {Card, Cash, type(None)}


def test_the_forms_in_calls_and_schemas_are_pinned():
    hint = tuple[Union[Card, int], Union[Card, int], Point, Name, dict[tuple[int], int], Negation]
    kind = holder(Optional[hint], None)
    client = OneReplica(kind)
    with client.connect() as proxy:
        proxy.put((Card(1), 2, Point(3), {"first_name": "a"}, {(4,): 5}, Negation(Negation(6))))
    assert unpack(client.commands[-1])["Args"]["Value"] == [
        ["Card", {"Digits": 1}], 2, {"X": 3, "Y": "0"}, {"FirstName": "a"}, [[[4], 5]], {"Operand": ["Negation", {"Operand": 6}]},
    ]  # fmt: skip
    assert set(client.replica.schema()) >= {
        "state.Value[0] union", "state.Value[0] member=Card", "state.Value[0]|Card object", "state.Value[0]|int int",
        "state.Value[2] NamedTuple", "state.Value[3] TypedDict", "state.Value[4] dict[tuple[1]]",
        "state.Value[5].Operand|Negation recursive:.Operand|Negation", "state.Value[5].Operand|Sum.Left recursive:|Sum.Left",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("hint", "value", "arrives"),
    [
        (Union[float, str], 1, 1.0), (Union[int, str], Size.SMALL, "s"), (Union[Size, str], Size.SMALL, Size.SMALL),
        (Sequence[int], range(2), [0, 1]), (Mapping[str, int], types.MappingProxyType({"a": 1}), {"a": 1}),
        (str, Size.SMALL, "s"), (dict[str, Card], {Size.SMALL: Card(Rank.FIRST)}, {"s": Card(1)}), (Literal[1], Rank.FIRST, 1),
    ],
)  # fmt: skip
def test_a_caller_converts_an_argument(hint, value, arrives):
    with OneReplica(holder(Optional[hint], None)).connect() as proxy:
        assert repr(proxy.put(value)) == repr(arrives)


@pytest.mark.parametrize(
    ("hint", "value", "text"),
    [
        (Union[Card, Cash], Cheque(), r"Cheque is not a member of the union Card \| Cash"), (Union[int, str], True, "bool is not"),
        (Union[Literal["a"], int], "b", "one of 'a'"), (Sequence[str], "ab", "str where a list"), (Point, (1, 2), "tuple where Point"),
        (Name, {}, "needs first_name"), (Name, {"first_name": "a", "age": 1}, "has no age"), (Any, Size.SMALL, "a plain value"),
        (Any, Point(1), "a plain value"), (int, Size.SMALL, "Size where int"),
    ],
)  # fmt: skip
def test_a_caller_refuses_an_argument(hint, value, text):
    client = OneReplica(holder(Optional[hint], None))
    with client.connect() as proxy, pytest.raises(TypeError, match=text):
        proxy.put(value)
    assert not client.commands


def test_an_enum_is_converted_neither_in_a_result_nor_in_the_schema():
    @oarlock.replicated
    @dataclass
    class Sizes:
        @oarlock.command
        def smallest(self, size: str = Size.SMALL) -> str:
            return Size.SMALL

    client = OneReplica(Sizes)
    assert "command smallest/1.Size default=own" in client.replica.schema()
    with client.connect() as proxy, pytest.raises(TypeError, match="Size where str is needed") as caught:
        proxy.smallest()
    assert caught.value.applied


@pytest.mark.parametrize("plain", [["Card"], ["Cheque", {}], [1, {}], {"Digits": 1}, ["Card", 1], ["int", "1"], None, 1.0, [[], []]])
def test_a_leader_refuses_a_malformed_member_of_a_union(plain):
    with pytest.raises(oarlock.RejectedError, match="TypeError"):
        oarlock.Replica(holder(Union[Card, int], 0)).admit(pack({"Method": "put", "Args": {"Value": plain}}))


@pytest.mark.skipif(sys.version_info < (3, 12), reason="needs the type statement")
def test_an_alias_stands_for_its_value():
    names = {}
    exec("type Pair[A, B] = tuple[B, A]\ntype Json = int | None | list[Json] | dict[str, Json]\ntype Deep = list[Deep | None]", names)
    aliased, plain = (oarlock.Replica(holder(Optional[hint], None)) for hint in (names["Pair"][int, str], tuple[str, int]))
    assert aliased.schema() == plain.schema()
    client = OneReplica(holder(names["Json"], None))
    with client.connect() as proxy:
        proxy.put({"a": [1, None, {"b": []}]})
        client.restart()
        assert proxy.get() == {"a": [1, None, {"b": []}]}
    with pytest.raises(TypeError, match="alias that contains itself"):
        holder(names["Deep"], [])


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs NotRequired")
def test_a_typed_dict_has_marks_in_string_annotations():
    with OneReplica(holder(TypedDict("Marked", {"a": "typing.NotRequired[int]", "b-c": "int"}), {"b-c": 0})).connect() as proxy:
        assert proxy.put({"b-c": 1}) == {"b-c": 1}
    assert typing.NotRequired  # The annotation needs the import.


# ---- Upgrades ----


def test_a_new_member_waits_for_the_activation():
    client = OneReplica(holder(Union[Card, float], Card(1)))
    old, before = client.replica, client.replica.state_hash()
    with upgraded(client, holder(Union[Cash, int, float, Card], Card(1))) as proxy:
        assert client.replica.state_hash() == before
        with pytest.raises(TypeError, match=r"Cash is not a member of the union Card \| float"):
            proxy.put(Cash())
        for value in (Cash(2), 3):  # Both programs store, hash and return a value that is not a member in the same way.
            old.state.value = client.replica.state.value = value
            assert len({(snapshot_of(r), r.state_hash(), r.query(pack({"Method": "get", "Args": {}}))) for r in (old, client.replica)}) == 1
        client.replica.change_schema(client.replica.schema())
        assert repr([proxy.get(), proxy.put(Cash(2))]) == repr([3, Cash(2)])


def test_the_order_of_members_has_no_meaning():
    # The module typing would return the first union again if both had the same parameters.
    first, second = (oarlock.Replica(holder(hint, 0)) for hint in (Union[Card, Cash, int], Union[UserId, Cash, Card]))
    assert first.schema() == second.schema()


def test_a_renamed_or_removed_member_must_be_declared():
    client, credit = OneReplica(holder(Union[Card, Cash, int], 0)), dataclasses.make_dataclass("Credit", [("digits", int, 0)])
    with client.connect() as proxy:
        proxy.put(Card(7))
    items, entry = client.replica.schema(), oarlock.Entry(1, 1, 1, client.commands[-1])
    with pytest.raises(RuntimeError, match=r'lacks.*renamed=\{"Union.Card": "NewName"\}'):
        start(oarlock.Replica(holder(Union[credit, Cash, int], 0)), items)
    dropping = start(oarlock.Replica(holder(Union[credit, Cash, int], 0, dropped=["Union.Card"])), items)
    with pytest.raises(RuntimeError, match="the call has the member Union.Card"):
        dropping.apply(entry)
    with pytest.raises(TypeError, match="the snapshot has the member Union.Card"):
        dropping.restore(io.BytesIO(client.snapshot()))
    with upgraded(client, holder(Union[credit, Cash, int], 0, renamed={"Union.Card": "Credit"})) as proxy:
        assert client.replica.schema() == items and proxy.get() == credit(7)


def test_a_new_field_is_inactive_at_every_depth_of_a_recursion():
    wider = dataclasses.make_dataclass("Node", [("colour", str, "")], bases=(Node,))
    wider.__annotations__.update(next=Optional[wider], children=list[wider])
    client = OneReplica(holder(Node, Node()))
    with upgraded(client, holder(wider, wider())) as proxy:
        assert proxy.put(wider(1, wider(2, wider(3)))).next.next == wider(3)
        with pytest.raises(TypeError, match="has no Colour"):
            proxy.put(wider(1, wider(2, wider(3, colour="red"))))
        before, client.replica.state.value.next.next.colour = client.replica.state_hash(), "red"
        assert client.replica.state_hash() == before
        client.replica.change_schema(client.replica.schema())
        assert proxy.get().next.next == wider(3)


def test_a_part_of_a_recursion_is_restricted_as_a_whole():
    wider = dataclasses.make_dataclass("Node", [("colour", str, "")], bases=(Node,))
    wider.__annotations__.update(next=Optional[wider], children=list[wider])
    schema, state = Schema(oarlock.Replica(holder(Node, Node())).schema()), oarlock.Replica(holder(wider, wider())).model.state
    children = state.fields[0].type.fields[2].type
    assert encoder(schema.restrict(children))([wider(colour="red")]) == [{"Value": 0, "Next": None, "Children": []}]


def test_a_collection_keeps_declared_classes_that_a_command_gives_it():
    client = OneReplica(holder(tuple[oarlock.collections.Dict, Optional[Point]], (oarlock.collections.Dict(), None)))
    client.replica.state.value[0]["a"] = Point(1)
    client.restart()
    assert repr(client.replica.state.value[0]["a"]) == repr(Point(1))
    with OneReplica(oarlock.collections.Dict).connect() as sizes:
        sizes[Size.SMALL] = 1
        assert repr(sizes.copy()) == repr({"s": 1})


def test_a_query_sees_neither_an_inactive_field_of_a_named_tuple_nor_its_own_keys():
    @dataclass
    class Counts:
        seen: collections.defaultdict[str, int] = field(default_factory=lambda: collections.defaultdict(int))

    def program(point):
        kind = holder(tuple[point], (point(0),))

        def show(self) -> str:
            return f"{tuple(self.value[0])} {self.counts.seen['a']}"

        fields = [("counts", Union[Counts, int], field(default_factory=Counts))]
        return oarlock.replicated(dataclasses.make_dataclass("Shown", fields, bases=(kind,), namespace={"show": oarlock.query(show)}))

    client = OneReplica(program(NamedTuple("Point", [("x", int)])))
    with client.connect() as proxy:
        assert proxy.show() == "(0,) 0" and not client.replica.state.counts.seen
    with upgraded(client, program(Point)) as proxy:
        client.replica.state.value = (Point(1, Decimal(5)),)
        assert proxy.show() == "(1, Decimal('0')) 0"


def test_a_key_of_a_typed_dict_can_be_added_but_not_dropped():
    client = OneReplica(holder(Name, {"first_name": "a"}))
    with upgraded(client, holder(Person, {"first_name": "a"})) as proxy:
        assert proxy.put({"first_name": "b"}) == {"first_name": "b"}
        with pytest.raises(TypeError, match="has no Pays"):
            proxy.put({"first_name": "b", "pays": Card()})
    with pytest.raises(RuntimeError, match="has the key friends.*NotRequired"):
        start(oarlock.Replica(holder(Name, {"first_name": "a"})), client.replica.schema())
    with pytest.raises(TypeError, match="cannot be dropped"):
        holder(Name, {"first_name": "a"}, dropped=["Name.pays"])


# ---- Deep and cyclic values ----


def chain(length):
    node = None
    for _ in range(length):
        node = Node(0, node)
    return node


def ring():
    node = Node()
    node.children = [Node(1, node), node]
    return node


@pytest.mark.parametrize("make", [lambda: chain(5000), ring])
def test_a_deep_or_cyclic_value_is_an_error_and_stops_no_replica(make, monkeypatch):
    client = OneReplica(holder(Node, Node()))
    with client.connect() as proxy:
        assert proxy.put(chain(95)) == chain(95)
        client.restart()
        monkeypatch.setattr("oarlock._values._codecs.CONTAINERS_PER_CHECK", 1)  # Any call may be the one whose size is checked.
        with pytest.raises(TypeError, match="contains itself, or has more than 100 levels"):
            proxy.put(make())
        client.replica.state.value = make()
        with pytest.raises(TypeError, match="contains itself, or has more than 100 levels"):
            proxy.get()


def test_a_state_keeps_a_cycle_and_names_a_field_that_is_too_deep():
    client = OneReplica(holder(Node, Node()))
    client.replica.state.value = ring()
    client.restart()
    node = client.replica.state.value
    assert node.children[0].next is node is node.children[1]
    node.next = chain(140)
    client.restart()
    client.replica.state.value = chain(5000)
    for action in (client.snapshot, client.replica.state_hash):
        with pytest.raises(TypeError, match="Holder.value.next has more than 149 levels"):
            action()


def test_a_cycle_through_a_named_tuple_is_restored():
    box = NamedTuple("Box", [("items", list[Any])])
    client = OneReplica(holder(box, box([])))
    client.replica.state.value.items.append(client.replica.state.value)
    client.restart()
    assert client.replica.state.value.items[0].items is client.replica.state.value.items


# ---- Refusals ----


@dataclass
class Untidy:
    tags: set[str]
    file: pathlib.Path


class Plain(Exception):
    pass


def test_all_refusals_come_at_once_with_the_types_to_use():
    @dataclass
    class Shop:
        first: Untidy
        again: list[Untidy]
        prices: dict[bool, Plain]
        either: Union[list[int], Sequence[str]]
        loose: Union[int, Any]

        @oarlock.command
        def add(self, items: Iterable[int], count, hook: Callable[[], None]): ...

    with pytest.raises(TypeError) as caught:
        oarlock.replicated(dropped=["Gone.x"])(Shop)
    head, *lines = str(caught.value).split("\n- ")
    expected = [
        ("Shop.first.tags", "use oarlock.collections.Set"), ("Shop.prices", "keys of a dict must be"),
        ("Shop.prices", "use a class of your own"), ("Shop.either", "use classes"), ("Shop.loose", "use Any alone"),
        ("Shop.add(items)", "use list"), ("Shop.add(hook)", "use an Enum"), ("Shop", "no class Gone"),
    ]  # fmt: skip
    assert head == f"Shop cannot be replicated, for {len(expected)} reasons:"
    assert [(line, advice) for line, (where, advice) in zip(lines, expected) if not line.startswith(where) or advice not in line] == []


def test_classes_that_all_contain_each_other_are_refused_in_time(monkeypatch):
    monkeypatch.setattr(oarlock._values._describer, "POSITIONS_MAX", 100)
    classes = [dataclasses.make_dataclass(f"Class{i}", [(f"to{j}", Any, None) for j in range(20)]) for i in range(20)]
    for cls in classes:
        cls.__annotations__.update({f"to{j}": Optional[other] for j, other in enumerate(classes)})
    with pytest.raises(TypeError, match="too many classes that contain each other"):
        holder(classes[0], None)
