"""A type widens without changing a stored value or an old entry, and an activation looks at the stored values."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import datetime
import enum
import io
from decimal import Decimal
from typing import Any, Optional, Union

import pydantic
import pytest
from conftest import TIMEOUT, wait_until
from one_replica import OneReplica, announce, holder, is_schema_of, snapshot_of, start, upgraded

import oarlock
from oarlock.testing import Cluster, simulate_calls

DAY = datetime.date(2030, 1, 2)
Colour = enum.Enum("Colour", "RED BLUE")
RenamedCard = dataclasses.make_dataclass("Card", [("digits", int)])  # Only Voucher still has the field of Card.


@dataclasses.dataclass
class Card:
    number: int


@dataclasses.dataclass
class Voucher:
    number: int
    shop: str = ""


@dataclasses.dataclass
class Tree:
    kids: list[Tree]


@dataclasses.dataclass
class Tally:
    counts: dict[str, int] = dataclasses.field(default_factory=lambda: collections.defaultdict(lambda: 7))


class Line(pydantic.BaseModel):
    text: str


class OpenLine(pydantic.BaseModel, extra="allow"):
    text: str


def widened_holder(hint: Any, initial: Any, former: type | None) -> Any:
    names = ("value", "put(value)", "put", "get") if former else ()
    return holder(hint, initial, widened=dict.fromkeys(names, former))


@pytest.mark.parametrize(
    ("old", "new", "former", "value", "further"),
    [
        (int, Decimal, None, 2, Decimal("1.50")),
        (int, Union[Decimal, str], None, 2, "a"),
        (int, Union[float, str], None, 2, 0.5),
        (list[int], list[Union[int, str, None]], None, [2], [None]),
        (Card, Union[Tree, Card], Card, Card(1), Tree([])),
        (Card, Union[Voucher, Card], Card, Card(1), Voucher(1)),
        (Optional[Tree], Union[Tree, Card, None], Tree, Tree([Tree([])]), Card(1)),
        (list[Tally], list[Union[Tally, int]], None, [Tally()], [1]),
        (Line, Union[Line, Card], None, Line(text="a"), Card(1)),
        (dict[str, int], Union[dict[str, Decimal], str], None, {"a": 1}, "a"),
        (Colour, Union[Colour, datetime.date], Colour, Colour.RED, DAY),
    ],
)
def test_the_old_type_applies_until_the_activation(old: Any, new: Any, former: type | None, value: Any, further: Any) -> None:
    client, kind = OneReplica(holder(old, value)), widened_holder(new, value, former)
    older = client.replica
    with upgraded(client, kind) as proxy:
        assert snapshot_of(client.replica) == snapshot_of(older)
        assert proxy.put(value) == proxy.get() == value
        entry = oarlock.Entry(1, 1, 0, client.commands[0])
        assert client.replica.apply(entry) == older.apply(entry)
        assert client.replica.state_hash() == older.state_hash()
        assert oarlock.decode_call(kind, entry.command).arguments == {"value": value}
        with pytest.raises(oarlock.RejectedError):
            proxy.put(further)
        client.replica.change_schema(client.replica.schema())
        client.restart()
        assert repr(client.replica.state.value) == repr(older.state.value)
        assert proxy.put(value) == value  # The caller still has the old schema.
        assert proxy.put(further) == proxy.get() == further


def test_a_rollback_replays_the_entries_of_each_earlier_type() -> None:
    kinds = [holder(hint, 0) for hint in (int, Decimal)] + [widened_holder(Union[Decimal, Card], 0, Decimal)]
    clients, newest = list(map(OneReplica, kinds)), OneReplica(kinds[-1])
    announce(newest.replica, clients[0].replica.schema(), 2)
    newest.replica.restore(io.BytesIO(clients[0].snapshot()))
    previous: Any = 0
    for client, value in zip(clients, (1, Decimal("1.50"), Card(1))):
        newest.replica.change_schema(client.replica.schema())
        assert repr(newest.replica.state.value) == repr(previous)
        command = client.replica.model.methods["put"].encode_call((value,), {})
        assert newest.propose(command) == client.propose(command)
        assert newest.snapshot() == client.snapshot()
        previous = value


@pytest.mark.parametrize("has_table", [False, True])
def test_a_field_widens_beside_a_table(has_table: bool) -> None:
    def release(hint: Any, *tables: Any) -> oarlock.Replica:
        return oarlock.Replica(oarlock.replicated(strict=True, atomic=False)(dataclasses.make_dataclass("State", [("value", hint, 1), *tables])))

    def table() -> Any:
        return "rows", oarlock.Table[str, int], dataclasses.field(default_factory=oarlock.Table)

    old = release(int, table()) if has_table else release(int)
    new = start(release(Union[int, Card], table()), old.schema(), source=old)
    assert snapshot_of(new) == snapshot_of(old)
    assert not new._inspection()["schema_blocker"]
    new.change_schema(new.schema())
    assert start(release(Union[int, Card], table()), new.schema(), source=new).state.value == 1


def model_of(hint: Any) -> Any:
    return pydantic.create_model("Model", amount=(hint, ...))


@pytest.mark.parametrize(
    ("old", "new", "former", "text"),
    [
        (Card, Union[Card, Voucher], None, r'widened={"Holder.value": Card} or widened={"Holder.value": Voucher}'),
        (Card, Union[RenamedCard, Voucher], None, r'widened={"Holder.value": Card} or'),
        (Card, Union[RenamedCard, Voucher], RenamedCard, "no member"),
        (Colour, Union[Colour, int], None, r'widened={"Holder.value": Colour}'),
        (Card, Union[Card, Tree], Tree, "no member"),
        (str, Union[int, bytes], None, "no member"),
        (list[str], Union[list[str], datetime.date], None, "taken for another member"),
        (datetime.date, Union[datetime.date, str], datetime.date, "taken for another member"),
        (OpenLine, Union[OpenLine, int], None, "extra fields"),
        (model_of(int), model_of(Decimal), None, "pydantic model"),
        (dict[tuple[int, int], int], dict[tuple[int, Decimal], int], None, "or a key"),
        (dict[int, int], dict[Decimal, int], None, "has changed"),
        (Union[int, str], int, None, "has changed"),
    ],
)
def test_a_program_is_refused_unless_the_old_type_is_certain(old: Any, new: Any, former: type | None, text: str) -> None:
    with pytest.raises(RuntimeError, match=text):
        start(oarlock.Replica(widened_holder(list[new], [], former)), oarlock.Replica(holder(list[old], [])).schema())


def test_a_doubt_about_a_call_or_a_dropped_member_is_refused_at_the_start() -> None:
    items = oarlock.Replica(holder(Card, Card(1))).schema()
    with pytest.raises(RuntimeError, match=r'widened={"Holder.get": Card}'):
        start(oarlock.Replica(holder(Union[Card, Voucher], Card(1), widened={"value": Card})), items)
    with pytest.raises(RuntimeError, match="has become a union"):
        start(oarlock.Replica(holder(Union[Voucher, int], 1, dropped=["Union.Card"])), items)


def test_a_recursion_does_not_widen() -> None:
    old, new = (dataclasses.make_dataclass("Node", ["next"]) for _ in range(2))
    old.__annotations__["next"], new.__annotations__["next"] = Optional[old], Union[new, int, None]
    with pytest.raises(RuntimeError, match="has changed"):
        start(oarlock.Replica(holder(list[new], [])), oarlock.Replica(holder(list[old], [])).schema())


def test_no_type_widens_below_level_2() -> None:
    with pytest.raises(RuntimeError, match="has changed"):
        start(oarlock.Replica(holder(Decimal, 0)), oarlock.Replica(holder(int, 0)).schema(), 1)


@pytest.mark.parametrize("widened", [["value"], {"value": "Card"}, {"other": Card}, {"value": Tree}])
def test_the_decorator_refuses_a_wrong_declaration(widened: Any) -> None:
    with pytest.raises(TypeError, match="widened"):
        holder(Union[Card, int], 0, widened=widened)


def test_the_old_program_reads_a_none_that_was_stored_as_optional_during_the_rollout() -> None:
    old = oarlock.Replica(holder(int, 0))
    new = start(oarlock.Replica(holder(Optional[int], 0)), old.schema())
    new.state.value = None
    assert start(old, old.schema(), source=new).state.value is None


def program(methods: dict[str, Any], fields: dict[str, Any], **options: Any) -> Any:
    """Returns a replicated class whose fields begin as empty lists."""
    declared = [(name, hint, dataclasses.field(default_factory=list)) for name, hint in fields.items()]
    return oarlock.replicated(strict=True, **options)(dataclasses.make_dataclass("State", declared, namespace=methods))


def test_a_result_that_widens_without_a_field_has_its_new_type_at_once() -> None:
    def release(hint: type) -> Any:
        def price(self: Any) -> Any:
            return Decimal("1.5")

        price.__annotations__ = {"return": hint}
        return program({"price": oarlock.command(price)}, {})

    with upgraded(OneReplica(release(int)), release(Decimal)) as state:
        assert state.price() == Decimal("1.5")


class Payment:
    def __init__(self, cents: int) -> None:
        self.cents = cents


class Refund:
    def __init__(self, payment: Payment) -> None:
        self.payment = payment


@oarlock.command
def refund(self: Any) -> Refund:
    payment = Payment(5)
    self.lines += [payment, Refund(payment)]
    return Refund(payment)


@oarlock.command
def clear(self: Any) -> None:
    self.lines.clear()


@oarlock.migration(to=2)
def migrate(self: Any) -> None:
    self.lines.clear()


JOURNAL = {"refund": refund, "clear": clear}


def after_a_refund(old: Any, new: Any) -> oarlock.Replica:
    """Returns a replica of a new program, under the rules of a program whose lines have the type ``old``."""
    client = OneReplica(program(JOURNAL, {"lines": old}))
    with upgraded(client, new) as state:
        client.replica.set_version(1)
        state.refund()
    return client.replica


def test_an_annotation_that_does_not_fit_only_warns_if_a_migration_follows() -> None:
    replica = after_a_refund(list, program({**JOURNAL, "migrate": migrate}, {"lines": list[Payment]}, version=2))
    with pytest.warns(RuntimeWarning, match="unless the migration"):
        snapshot_of(replica)
    assert not replica._inspection()["schema_blocker"]
    assert "State.lines holds a value of type Refund" in replica._inspection()["notes"][0]


def test_the_trial_knows_the_classes_of_a_new_field_and_ignores_its_values() -> None:
    replica = after_a_refund(list, program(JOURNAL, {"lines": list[Payment], "refunds": list[Refund]}))
    replica.state.refunds.append(object())
    snapshot_of(replica)
    assert not replica._inspection()["schema_blocker"]


@pytest.mark.parametrize("fields", [{"lines": list[Union[Payment, Card]]}, {"lines": list[Union[Payment, Refund]], "new": list[int]}])
def test_a_failed_snapshot_is_not_excused_if_the_union_does_not_fit_or_a_field_is_reset(fields: dict[str, Any]) -> None:
    replica = after_a_refund(list[Payment], program(JOURNAL, fields, widened={"lines": Payment}))
    with pytest.raises(TypeError, match="Refund"):
        snapshot_of(replica)
    assert not replica._inspection()["needs_no_snapshot"]


def test_a_union_that_repairs_the_snapshots_keeps_the_references() -> None:
    replica = after_a_refund(list[Payment], program(JOURNAL, {"lines": list[Union[Payment, Refund]]}, widened={"lines": Payment}))
    replica.change_schema(replica.schema())
    replica.restore(io.BytesIO(snapshot_of(replica)))
    assert replica.state.lines[1].payment is replica.state.lines[0]


@pytest.mark.long
def test_an_annotation_waits_until_it_fits_and_widens_after_a_later_misfit() -> None:
    loose, narrow = (program(JOURNAL, {"lines": hint}) for hint in (list, list[Payment]))
    wide = program(JOURNAL, {"lines": list[Union[Payment, Refund]]}, widened={"lines": Payment})
    replicas = []

    def restart(kind: type) -> None:
        cluster.crash(1)
        replicas.append(oarlock.Replica(kind))
        cluster.set_machine(lambda: replicas[-1])
        cluster.start()
        cluster.settle(TIMEOUT)

    def is_active() -> bool:
        return is_schema_of(replicas[-1]._schema.items, replicas[-1].schema())

    cluster = Cluster(lambda: oarlock.Replica(loose), 1)  # As a context, it would raise the error of the failed snapshots.
    cluster.start()
    with contextlib.closing(cluster), oarlock.connect(loose, cluster.client(), timeout=TIMEOUT) as state:
        state.refund()
        restart(narrow)
        wait_until(lambda: "State.lines holds a value of type Refund" in str(cluster.server(1).problems()))
        cluster.server(1).snapshot(TIMEOUT)
        assert not is_active()
        state.clear()
        wait_until(is_active)
        state.refund()
        restart(wide)
        wait_until(is_active)
        cluster.server(1).snapshot(TIMEOUT)
        restart(wide)
        assert list(map(type, replicas[-1].state.lines)) == [Payment, Refund]


class Parcel:
    def __init__(self) -> None:
        self.weight = 1


class TrackedParcel:
    def __init__(self) -> None:
        self.weight = 1
        self.code = ""


def post_office(parcel: type) -> Any:
    def ship(self: Any) -> Any:
        self.parcels.append(parcel())
        self.parcels[-1].code = "a"
        return self.parcels[-1]

    ship.__annotations__ = {"return": parcel}
    return program({"ship": oarlock.command(ship)}, {"parcels": list[parcel]})


def test_a_field_with_the_name_of_a_stored_attribute_is_not_advised_and_is_refused() -> None:
    client = OneReplica(post_office(Parcel))
    with client.connect() as office, pytest.raises(TypeError, match="lose it: add a field with a new name"):
        office.ship()
    assert b"lose it: add `self.code = ...` to __init__" in client.propose(client.commands[0])
    with pytest.raises(TypeError, match="TrackedParcel.code is new .* in 2 of its objects"):
        upgraded(client, post_office(TrackedParcel))


@dataclasses.dataclass
class Stamp:
    number: int = 0
    code: str = ""


def test_a_simulation_fails_for_a_field_with_the_name_of_a_stored_attribute() -> None:
    def release(cls: type) -> Any:
        def add(self: Any) -> None:
            self.items.append(cls(1))
            self.items[-1].code = "a"

        return program({"add": oarlock.command(add)}, {"items": list[cls]})

    with pytest.raises(oarlock.testing.CheckFailed, match="Stamp.code is new"):
        simulate_calls(release(Stamp), previous=release(Card), clusters=0, commands=10)
