"""Classes of attrs work like dataclasses, and a new field that cannot get its default causes a warning.
test_replicated_released compares them with the last release that did not read their defaults."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import importlib
import functools
import io
import shutil
import sys
import uuid
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Optional

import attr
import attrs
import pydantic
import pytest
import test_replicated_outside
from conftest import SEED
from one_replica import OneReplica, holder, marked, snapshot_of, start, upgraded
from released_attrs import execute, releases_of, replica_of
from test_replicated_mistakes import desk

import oarlock
import oarlock.testing
from oarlock._running import following
from oarlock.collections import Set

load = test_replicated_outside.load


@contextlib.contextmanager
def recorded() -> Iterator[list[str]]:
    """Yields a list that grows with each warning."""
    texts: list[str] = []
    with warnings.catch_warnings():
        warnings.simplefilter("always")
        warnings.showwarning = lambda text, *_: texts.append(str(text))
        yield texts


def bank_of(account: Any, container: Any = dict) -> Any:
    def put(self: Any, given: Any) -> Any:
        self.accounts[given.name] = given
        return given

    put.__annotations__ = {"given": account, "return": account}
    fields = [("accounts", container[str, account], dataclasses.field(default_factory=container))]
    return oarlock.replicated(strict=True)(dataclasses.make_dataclass("Bank", fields, namespace={"put": oarlock.command(put)}))


def account_with(hint: Any = None, declared: Any = None, **body: Any) -> Any:
    """Returns a class with a name, and with the field ``added`` if that has a type."""
    hints = {"name": str} if hint is None else {"name": str, "added": hint}
    return attrs.define(type("Account", (), {"__annotations__": hints, **({} if hint is None else {"added": declared}), **body}))


def rolling_out(new: Any, old: Any = None, container: Any = dict) -> OneReplica:
    """Returns a server with a new class, under the schema of the old one. It has restored the account "ada"."""
    old = old or account_with()
    client = OneReplica(bank_of(old, container))
    with client.connect() as bank:
        bank.put(old(name="ada"))
    client.replica = start(oarlock.Replica(bank_of(new, container)), client.replica.schema(), source=client.replica)
    return client


def activate(client: OneReplica) -> Any:
    client.replica.change_schema(client.replica.schema())
    return client.replica.state.accounts["ada"]


@pytest.mark.seeded
@pytest.mark.parametrize("number", range(40 if SEED else 8))
def test_older_objects_equal_new_ones_if_the_schema_has_the_defaults_and_are_empty_otherwise(number: int) -> None:
    for has_items in (True, False):
        releases = releases_of(1000 * SEED + number)
        with recorded() as texts:
            old = replica_of(releases.first)
            execute(old, "create", Name="ada")
            data, items = snapshot_of(old), old.schema()
            replica = start(replica_of(releases.second), items)
            replica.restore(io.BytesIO(data))
            replica.change_schema([item for item in replica.schema() if has_items or " default=" not in item])
        expected, state = releases.account(name="ada"), replica.state
        for name, empty in releases.empty.items():
            wanted = getattr(expected, name) if has_items else empty
            assert [getattr(each, name) for each in (*state.accounts.values(), *state.other)] == [wanted] * 3
            assert any(f"Account.{name} is new" in text for text in texts) == (wanted != getattr(expected, name))
        assert replica._inspection()["notes"] == []
        assert not has_items or not [text for text in texts if " is new" in text]


@pytest.mark.parametrize("container", [dict, oarlock.Table])
@pytest.mark.parametrize(
    "hint, declared",
    [
        (bool, True), (int, attrs.field(default="5", converter=int)), (Optional[list[int]], attrs.Factory(list)), (Set, attrs.Factory(Set)),
        (collections.Counter[str], attrs.field(factory=collections.Counter, validator=attrs.validators.max_len(3))),
    ],
)  # fmt: skip
def test_a_new_field_gets_its_default_in_the_state_and_from_an_older_caller(container: Any, hint: Any, declared: Any) -> None:
    old, new = account_with(), account_with(hint, declared)
    with recorded() as texts:
        client = rolling_out(new, old, container)
        assert activate(client) == new("ada")
        with client.connect() as bank:
            bank.put(old("bob"))
    accounts = client.replica.state.accounts
    assert accounts["bob"] == new("bob") and texts == []
    assert hint in (bool, int) or accounts["bob"].added is not accounts["ada"].added


def test_a_row_from_an_older_caller_has_the_default_before_the_activation() -> None:
    old, new = account_with(), account_with(bool, True)
    with recorded() as texts:
        client = rolling_out(new, old, oarlock.Table)
        with client.connect() as bank:
            bank.put(old("bob"))
    assert (client.replica.state.accounts["bob"], client.replica._inspection()["notes"], texts) == (new("bob"), [], [])


@pytest.mark.parametrize("declare", [attrs.define, dataclasses.dataclass])
@pytest.mark.parametrize("added", [True, False])
def test_a_simulated_upgrade_omits_a_new_default_as_a_caller_does(declare: Any, added: bool) -> None:
    old = declare(type("Account", (), {"__annotations__": {"name": str}}))
    new = declare(type("Account", (), {"__annotations__": {"name": str, "added": bool}, "added": True}))
    report = oarlock.testing.simulate_calls(
        bank_of(new, oarlock.Table), lambda bank, rng: bank.put(new(rng.choice("abc"), added)), previous=bank_of(old, oarlock.Table), clusters=0, commands=20
    )
    assert any("rejected until the activation" in line for line in report.unchecked) == (not added)


def test_a_loose_field_gets_its_container() -> None:
    new = account_with(list, attrs.field(factory=list, validator=attrs.validators.max_len(3)))
    assert activate(rolling_out(new)) == new("ada")


def test_a_newer_caller_omits_a_default_and_gets_it_in_the_result() -> None:
    new, client = account_with(bool, True), OneReplica(bank_of(account_with()))
    with oarlock.connect(bank_of(new), client) as bank:
        assert bank.put(new("ada")) == new("ada")
        pytest.raises(oarlock.RejectedError, bank.put, new("ada", False))


def test_a_replay_takes_the_default_from_the_schema_and_not_from_a_later_program() -> None:
    items = oarlock.Replica(bank_of(account_with(int, 100))).schema()
    for later in (account_with(int, 200), account_with(int, attrs.field())):
        client = rolling_out(later)
        client.replica.change_schema(items)
        assert client.replica.state.accounts["ada"].added == 100


def test_a_default_that_comes_after_its_field_changes_no_object() -> None:
    with recorded() as texts:
        client = rolling_out(account_with(int, 100))
        client.replica.change_schema([item for item in client.replica.schema() if " default=" not in item])
        assert activate(client).added == 0
    assert ["Account.added is new, and older objects get 0" in text and "0.9.0" in text for text in texts] == [True]


def test_an_inactive_field_is_empty_and_warns_once_a_method_could_read_it() -> None:
    old = account_with()
    with recorded() as texts:
        client = rolling_out(account_with(bool, True), old)
        assert (client.replica.state.accounts["ada"].added, texts) == (False, [])
        with client.connect() as bank:
            bank.put(old("bob"))
    assert ["Account.added" in text and "not active yet" in text for text in texts] == [True]
    assert activate(client).added is True


def test_decoding_runs_no_converter_validator_or_factory() -> None:
    runs: list[Any] = []

    def convert(value: int) -> int:
        runs.append(value)
        return value + 1

    for container in (dict, oarlock.Table):
        account = account_with(int, attrs.field(factory=lambda: convert(0), converter=convert, validator=lambda *_: convert(0)))
        given = account("ada", 1)
        runs.clear()
        client = OneReplica(bank_of(account, container))
        with client.connect() as bank:
            assert bank.put(given) == given
        client.restart()
        assert (client.replica.state.accounts["ada"], runs) == (given, [])


class Ticket:
    def __init__(self, name: str) -> None:
        self.name = name


def ticket_with_an_id() -> Any:
    class Ticket:
        def __init__(self, name: str, required: int) -> None:
            self.name, self.given, self.next = name, required, required + 1
            self.added: uuid.UUID = uuid.uuid4()

    return Ticket


def model_with(**fields: Any) -> Any:
    return pydantic.create_model("Account", name=(str, ...), **fields)


def double(self: Any) -> None:
    self.added = 2 * len(self.name)


UNUSABLE: dict[str, Any] = {
    "a factory": (lambda: account_with(uuid.UUID, attrs.Factory(uuid.uuid4)), account_with, "may differ between servers"),
    "a factory with self": (lambda: account_with(int, attrs.Factory(lambda self: 1, takes_self=True)), account_with, "may differ between servers"),
    "a converter": (lambda: account_with(int, attrs.field(default=1, converter=lambda n: n + 1)), account_with, "run no converter"),
    "another type": (lambda: account_with(int, "many"), account_with, "does not have the type"),
    "post_init": (lambda: account_with(int, 1, __attrs_post_init__=double), account_with, "may differ between servers"),
    "an ordinary class": (ticket_with_an_id, lambda: Ticket, "may differ between servers"),
    "pydantic": (lambda: model_with(added=(uuid.UUID, pydantic.Field(default_factory=uuid.uuid4))), model_with, "may differ between servers"),
}


@pytest.mark.parametrize("case", UNUSABLE)
def test_a_release_waits_if_a_default_cannot_be_used(case: str) -> None:
    new, old, reason = UNUSABLE[case]
    with recorded() as texts:
        client = rolling_out(new(), old())
        blocker = client.replica._inspection()["schema_blocker"]
        assert ".added is new" in blocker and reason in blocker and '.added"]' in blocker
        assert activate(client).added in (0, uuid.UUID(int=0))  # As in the log of a release that did not wait.
    assert not texts


@pytest.mark.parametrize(
    ("statement", "unchecked", "waits"),
    [
        ("account.key = UUID(int=7)", [], False), ("self.accounts[name] = account.model_copy(update={'key': UUID(int=7)})", [], False),
        ("account.name = name", [], True), ("account.name = name", ["Account.key"], False),
    ],
)  # fmt: skip
def test_a_migration_that_fills_a_field_or_the_mark_ends_the_wait(load: Any, statement: str, unchecked: list[str], waits: bool) -> None:
    classes, fields = "from uuid import UUID, uuid4\nclass Account(pydantic.BaseModel):\n    name: str\n", "self.accounts: dict[str, Account] = {}"
    old = oarlock.Replica(load(desk(classes, fields)).Desk)
    members = f"@oarlock.migration(to=2)\n    def fill(self):\n        for name, account in list(self.accounts.items()): {statement}"
    classes += "    key: UUID = pydantic.Field(default_factory=uuid4)"
    new = start(oarlock.Replica(load(desk(classes, fields, options=f"version=2, unchecked={unchecked}", members=members)).Desk), old.schema())
    new.set_version(1)
    assert bool(new._inspection()["schema_blocker"]) == waits


def test_a_default_that_cannot_be_copied_stays_outside_the_schema() -> None:
    class Connection:
        def __deepcopy__(self, memo: object) -> Any:
            raise RuntimeError("it cannot be copied")

    assert not [item for item in oarlock.Replica(bank_of(account_with(Any, Connection()))).schema() if " default=" in item]


def test_a_factory_that_gives_the_empty_value_causes_no_warning() -> None:
    with recorded() as texts:
        assert not activate(rolling_out(model_with(added=(Set, pydantic.Field(default_factory=Set))), model_with())).added
    assert texts == []


def test_a_row_refuses_a_new_field_with_a_converter() -> None:
    with pytest.raises(RuntimeError, match="and so can a converter"):
        rolling_out(account_with(int, attrs.field(default=1, converter=lambda n: n + 1)), container=oarlock.Table)


def test_a_new_field_of_a_subclass_that_no_annotation_names_causes_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    account, data = account_with(), b""
    with recorded() as texts:
        for body in ({}, {"__annotations__": {"age": int}, "age": 5}):
            child = attrs.define(type("Child", (account,), {**body, "__module__": __name__}))
            monkeypatch.setitem(globals(), "Child", child)
            replica = oarlock.Replica(bank_of(account))
            replica.state.accounts["ada"] = child("ada")
            data = data or snapshot_of(replica)
            replica.restore(io.BytesIO(data))
    assert ["Child.age is new" in text and "no annotation names" in text for text in texts] == [True]


@attrs.frozen
class Seat:
    _row: int
    letter: str = "A"


def test_a_frozen_class_can_be_a_key() -> None:
    client = OneReplica(holder(dict[Seat, str], {}))
    with client.connect() as seats:
        assert seats.put({Seat(1): "ada"}) == {Seat(1): "ada"}
        client.restart()
        assert seats.get() == {Seat(1): "ada"}


@pytest.mark.parametrize("options", [{"unsafe_hash": True}, {"frozen": True, "eq": False}, {"frozen": True, "cache_hash": True}])
def test_a_class_whose_copy_would_not_find_its_entry_is_not_a_key(options: dict[str, bool]) -> None:
    key = attrs.define(type("Key", (), {"__annotations__": {"row": int}}), **options)
    with pytest.raises(TypeError, match="the keys of a dict must be"):
        holder(dict[key, str], {})


def test_a_property_with_such_keys_stays_outside_the_schema() -> None:
    class Plane:
        def __init__(self) -> None:
            self.notes = []  # A loose field allows all types that 0.9.0 supports in a property.

        @property
        @oarlock.query
        def seats(self) -> dict[Seat, str]:
            return {}

    assert not [item for item in oarlock.Replica(oarlock.replicated(Plane)).schema() if "seats" in item or "Seat" in item]


def test_an_attribute_that_is_not_a_field_is_refused_if_it_has_a_default() -> None:
    kind = holder(list[attr.make_class("Point", {"x": attr.ib(), "y": attr.ib(default=0)}, frozen=True)], [])
    assert [text.partition(",")[0] for text in marked(kind)] == ["Point.y has no annotation"]


@attrs.define
class Basket:
    prices: list[int]

    @functools.cached_property
    def total(self) -> int:
        return sum(self.prices)


@pytest.mark.parametrize("container", [dict, oarlock.Table])
def test_a_cached_property_in_a_slot_is_neither_computed_nor_stored(container: Any) -> None:
    class Shop:
        def __init__(self) -> None:
            self.baskets = container()

        @oarlock.command
        def add(self, price: int, pays: bool = False) -> Basket:
            basket = self.baskets.setdefault(1, Basket([]))
            basket.prices.append(price)
            if pays and basket.total > 10:
                raise ValueError(basket.total)
            return basket

    Shop.__annotations__ = {"baskets": container[int, Basket]}
    client = OneReplica(oarlock.replicated(atomic=True)(Shop), "level 3")
    with client.connect() as shop:
        shop.add(5)
        client.restart()
        pytest.raises(ValueError, shop.add, 6, True).match("11")
        pytest.raises(ValueError, shop.add, 7, True).match("12")
        assert shop.add(1, True) == Basket([5, 1])
    assert b"total" not in client.snapshot()


@pytest.mark.skipif("total" not in Basket.__annotations__, reason="attrs copies no annotation in this Python, so the property never was a field")
def test_a_group_that_has_a_cached_property_as_a_field_opens_with_the_mark_or_drops_it() -> None:
    client = OneReplica(holder(list[Basket], [], unchecked=["Basket.total"]), "level 3")
    assert "state.Value[] field=Total" in client.replica.schema()
    client.replica.state.value = [Basket([1])]
    client.restart()
    with pytest.raises(RuntimeError, match=r'(?s)dropped=\["Basket.total"\].*unchecked=\["Basket.total"\]'):
        upgraded(client, holder(list[Basket], []))
    with upgraded(client, holder(list[Basket], [], dropped=["Basket.total"])) as proxy:
        assert proxy.get() == [Basket([1])]


@pytest.mark.parametrize("slots", [True, False])
@pytest.mark.parametrize("rules", ["finalized", "level 3"])
def test_a_cached_hash_does_not_outlive_its_process(slots: bool, rules: str) -> None:
    seat = attrs.frozen(type("Seat", (), {"__annotations__": {"row": str}}), cache_hash=True, slots=slots)
    client = OneReplica(holder(list[seat], []), rules)
    client.replica.state.value = [seat("A")]
    object.__setattr__(client.replica.state.value[0], "_attrs_cached_hash", hash(seat("A")) ^ 1)  # As another process has computed it.
    with following(client.replica._group):
        snapshot = client.snapshot()
    assert (b"cached_hash" in snapshot) == (rules == "finalized")
    client.restart(snapshot)
    assert seat("A") in set(client.replica.state.value)
    if rules == "level 3":
        with client.connect() as proxy:
            assert set(proxy.put([seat("B")])) == {seat("B")} == set(client.replica.state.value)


def test_a_cached_hash_that_is_a_field_is_refused() -> None:
    seat = attrs.define(type("Seat", (), {"__annotations__": {"row": str}}), unsafe_hash=True, cache_hash=True)
    assert ["remove cache_hash" in text for text in marked(holder(list[seat], []))] == [True]


def test_a_copy_of_attrs_under_another_name_gives_the_same_schema(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def schema_with(library: Any) -> Any:
        body = {"__annotations__": {"name": str, "size": int, "tags": list[str]}, "size": 3, "tags": library.Factory(list)}
        return oarlock.Replica(bank_of(library.define(type("Account", (), body)))).schema()

    expected = schema_with(attr)
    assert "state.Accounts[].Size default=03" in expected
    shutil.copytree(Path(attr.__file__).parent, tmp_path / "bundled_attr")
    monkeypatch.syspath_prepend(tmp_path)
    bundled = importlib.import_module("bundled_attr")
    assert schema_with(bundled) == expected
    monkeypatch.delitem(sys.modules, "attr")
    assert schema_with(bundled) == expected
