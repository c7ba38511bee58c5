"""A write to a value that is not active is reported, and a read of an unchanged one is cheap."""

from __future__ import annotations

import io
import random
import re
import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from typing import NamedTuple, Optional

import pytest
from conftest import TIMEOUT, wait_until
from one_replica import snapshot_of, start

import oarlock
from oarlock._classes import _inactive
from oarlock._classes._pages import PAGE_BYTES_MAX, with_page_size
from oarlock._classes._replicated import decode_answer
from oarlock._msgpack import pack
from oarlock.testing import Cluster


@dataclass
class OldItem:
    name: str = ""


class OldPlace(NamedTuple):
    row: int = 0


@oarlock.replicated(application="shop")
@dataclass
class OldShop:
    items: list[OldItem] = field(default_factory=list)
    place: OldPlace = OldPlace()

    @oarlock.command
    def run(self, verb: str) -> None:
        self.items.append(OldItem(verb))

    @oarlock.query
    def show(self) -> str:
        return ""


@dataclass
class Label:
    text: str = field(default="", compare=False)


@dataclass
class Item:
    name: str = ""
    sales: Counter[str] = field(default_factory=Counter)
    label: Label = field(default_factory=Label)

    def __post_init__(self):
        self.seen, self.lock = {self.name}, threading.Lock()


class Place(NamedTuple):
    row: int = 0
    shelf: int = 0


WRITES = {
    "Shop.members": lambda shop: shop.members.append("ada"),
    "Shop.prices": lambda shop: shop.prices.update(a=1),
    "Shop.visits": lambda shop: shop.visits.add(1),
    "Shop.items.sales": lambda shop: shop.items[-1].sales.update("a"),
    "Shop.items.label": lambda shop: setattr(shop.items[-1].label, "text", "new"),
    "Shop.items.seen": lambda shop: shop.items[-1].seen.add("ada"),
    "Shop.place.shelf": lambda shop: setattr(shop, "place", Place(0, 1)),
}


def shop_class(place, **options):
    default = place()

    @dataclass
    class Shop:
        items: list[Item] = field(default_factory=list)
        place: Place = default
        members: list[str] = field(default_factory=list)
        prices: dict[str, int] = field(default_factory=lambda: defaultdict(lambda: 7))

        def __post_init__(self):
            self.visits, self.started = set(), time.monotonic_ns()

        @oarlock.command
        def run(self, verb: str) -> None:
            self.items.append(Item(verb))
            if verb in WRITES:
                WRITES[verb](self)

        @oarlock.query
        def show(self) -> str:
            return repr([(item.sales, item.label.text) for item in self.items])

    Shop.__annotations__["place"] = place.__name__
    return oarlock.replicated(application="shop", **options)(Shop)


Shop = shop_class(Place)


def call(method, **arguments):
    return pack({"Method": method, "Args": arguments})


def in_rollout(kind, verb):
    replica = start(oarlock.Replica(kind), oarlock.Replica(OldShop).schema())
    for index, sent in enumerate(["nothing", verb], 1):
        decode_answer(replica.apply(oarlock.Entry(index, 1, 0, call("run", Verb=sent))))
    return replica


def noted(replica, pattern):
    found = replica._inspection()
    assert not found["problems"]
    return [re.fullmatch(pattern, note)[1] for note in found["notes"]]


WRITTEN, DISCARDED = r"commands have written to (\S+), which is not active.*", r".* wrote to (\S+) before it was active were discarded.*"


@pytest.mark.parametrize("verb", [*WRITES, "nothing"])
def test_notes_name_exactly_the_written_value(verb):
    replica, expected = in_rollout(Shop, verb), [verb] * (verb in WRITES)
    replica.state_hash()
    assert noted(replica, WRITTEN) == ([] if verb == "Shop.items.seen" else expected)
    replica.change_schema(replica.schema())
    assert noted(replica, DISCARDED) == expected


def test_restore_notes_the_discarded_values():
    replica = in_rollout(Shop, "Shop.members")
    replica.restore(io.BytesIO(snapshot_of(replica)))
    assert noted(replica, DISCARDED) == ["Shop.members"]


@pytest.mark.parametrize("verb", ["nothing", "Shop.items.sales", "Shop.items.label"])
def test_query_copies_the_state_only_to_hide_a_value(verb):
    replica = in_rollout(shop_class(OldPlace), verb)
    assert decode_answer(replica.query(call("show"))) == repr([(Counter(), "")] * 2)
    assert (replica._readable is not None) == (verb in WRITES)


def test_a_class_that_shows_inactive_fields_differs_only_in_its_queries():
    hiding, showing = (in_rollout(shop_class(Place, show_inactive_fields=shows), "Shop.items.sales") for shows in (False, True))
    for _ in range(2):  # The second query runs generated code.
        answer = showing.query(with_page_size(call("show"), PAGE_BYTES_MAX))
        assert decode_answer(answer) == repr([(Counter(), ""), (Counter("a"), "")])
    assert showing._readable is None and showing._usual_queries
    assert (showing.schema(), showing.state_hash(), snapshot_of(showing)) == (hiding.schema(), hiding.state_hash(), snapshot_of(hiding))
    assert noted(showing, WRITTEN) == ["Shop.items.sales"]
    showing.change_schema(showing.schema())
    assert decode_answer(showing.query(call("show"))) == repr([(Counter(), "")] * 2)


def names_the_option(replica):
    return any(re.search(r"Shop\.items\.sales.*show_inactive_fields=True", note) for note in replica._inspection()["advice"])


def test_repeated_slow_copies_cause_a_note_until_the_activation(monkeypatch):
    replica, found = in_rollout(Shop, "nothing"), []
    for index, is_slow in enumerate([True, True, False, True, True, True, False], 3):
        monkeypatch.setattr(_inactive, "COPY_SECONDS_MAX", -1 if is_slow else float("inf"))
        replica.apply(oarlock.Entry(index, 1, 0, call("run", Verb="nothing")))
        replica.query(call("show"))
        found.append(names_the_option(replica))
    assert found == [False] * 5 + [True] * 2
    replica.change_schema(replica.schema())
    assert not names_the_option(replica)


@pytest.mark.parametrize("shows", [False, True])
def test_a_query_that_watches_many_objects_causes_a_note(shows):
    replica = in_rollout(shop_class(OldPlace, show_inactive_fields=shows), "nothing")
    replica.query(call("show"))
    assert not names_the_option(replica)
    replica.state.items *= _inactive.WATCHED_READS_MAX // 2
    replica.query(call("show"))
    assert names_the_option(replica) != shows and replica._readable is None


@dataclass
class Limits:
    left: list[int] = field(default_factory=lambda: [9])

    def __post_init__(self):
        self.lock = threading.Lock()


def purse_classes(atomic):
    """Returns a program, and a release that behaves like it only while it sees the initial values of its new fields."""

    @dataclass
    class Before:
        total: int = 0
        lent: dict[int, bool] = field(default_factory=dict)

        @oarlock.command
        def add(self, n: int) -> int:
            if n == 3:
                raise ValueError("too much")
            self.total += n
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr((self.total, self.lent, {}, Limits(), 0, set()))

    @dataclass
    class After:
        total: int = 0
        lent: dict[int, bool] = field(default_factory=dict)
        seen: dict[int, bool] = field(default_factory=dict)
        limits: Limits = field(default_factory=Limits)
        calls: int = 0

        def __post_init__(self):
            self.marks, self.spare = set(), []

        @oarlock.command
        def add(self, n: int) -> int:
            is_fresh = not (self.seen or self.calls or self.marks) and self.limits.left == [9]
            if n == 0:
                self.lent = self.seen  # This must not let a later command write to the active field.
                return self.total
            self.seen[n], self.calls, self.limits.left[0] = True, self.calls + 1, n
            self.marks.add(n)
            if n == 3:
                raise ValueError("too much")
            self.total += n * is_fresh
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr((self.total, self.lent, self.seen, self.limits, self.calls, self.marks))

    return [oarlock.replicated(application="purse", atomic=atomic, show_inactive_fields=True)(kind) for kind in (Before, After)]


@pytest.mark.parametrize("atomic", [False, True])
def test_no_command_or_query_sees_an_early_write_to_an_outer_field(atomic):
    before, after = purse_classes(atomic)
    items, rng = oarlock.Replica(before).schema(), random.Random(1)
    old, new = (start(oarlock.Replica(kind), items, 3) for kind in (before, after))
    for index in range(1, 200):
        if index < 150 and rng.random() < 0.1:
            new = start(oarlock.Replica(after), items, 3, rng.choice([old, new]))
        entry = oarlock.Entry(index, 1, 0, call("add", N=rng.randrange(4)))
        assert new.apply(entry) == old.apply(entry)
        assert new.query(call("show")) == old.query(call("show"))
        assert new.state_hash() == old.state_hash()
    assert noted(new, DISCARDED) == ["After.calls", "After.limits", "After.marks", "After.seen"]


@oarlock.replicated(application="tally")
@dataclass
class Tally:
    votes: list[int] = field(default_factory=list)

    @oarlock.command
    def vote(self, n: int) -> int:
        self.votes.append(n)
        return len(self.votes)


def assert_runs_like_tally(release):
    items = oarlock.Replica(Tally).schema()
    old, new = (start(oarlock.Replica(kind), items, 3) for kind in (Tally, release))
    for index in range(1, 7):
        if index == 4:
            new = start(oarlock.Replica(release), items, 3, old)
        entry = oarlock.Entry(index, 1, 0, call("vote", N=index))
        assert new.apply(entry) == old.apply(entry)
        assert new.state_hash() == old.state_hash()


class DottedDict(dict):
    __getattr__ = dict.__getitem__  # So deepcopy raises KeyError.


class Delegate:
    def __init__(self):
        self.target = {}

    def __getattr__(self, name):  # So deepcopy raises RecursionError.
        return getattr(self.target, name)


@pytest.mark.parametrize("make", [DottedDict, Delegate])
def test_a_new_attribute_that_cannot_be_copied_fails_no_command(make):
    @oarlock.replicated
    @dataclass
    class Release(Tally):
        def __post_init__(self):
            self.options = make()

    assert_runs_like_tally(Release)


def test_a_command_reaches_an_active_field_through_a_new_attribute():
    @oarlock.replicated
    @dataclass
    class Release(Tally):
        def __post_init__(self):
            self.boxes = {"main": self.votes}

        @oarlock.after_restore
        def link(self):
            self.boxes = {"main": self.votes}

        @oarlock.command
        def vote(self, n: int) -> int:
            self.boxes["main"].append(n)
            return len(self.votes)

    assert_runs_like_tally(Release)


def test_a_command_reaches_a_part_of_an_active_field_through_a_new_attribute():
    @oarlock.replicated(application="urns")
    @dataclass
    class Before:
        urns: dict[str, list[int]] = field(default_factory=lambda: {"main": []})

        @oarlock.command
        def vote(self, n: int) -> int:
            self.urns["main"].append(n)
            return len(self.urns["main"])

    @oarlock.replicated
    @dataclass
    class After(Before):
        def __post_init__(self):
            self.open = [self.urns["main"]]

        @oarlock.after_restore
        def link(self):
            self.open = [self.urns["main"]]

        @oarlock.command
        def vote(self, n: int) -> int:
            self.open[0].append(n)
            return len(self.urns["main"])

    items = oarlock.Replica(Before).schema()
    old, new = (start(oarlock.Replica(kind), items, 3) for kind in (Before, After))
    for index in range(1, 7):
        if index == 4:
            new = start(oarlock.Replica(After), items, 3, old)
        entry = oarlock.Entry(index, 1, 0, call("vote", N=index))
        assert new.apply(entry) == old.apply(entry)
        assert new.state_hash() == old.state_hash()


def test_below_level_3_a_command_sees_an_early_write():
    before, after = purse_classes(atomic=False)
    replica = start(oarlock.Replica(after), oarlock.Replica(before).schema(), 2)
    assert [decode_answer(replica.apply(oarlock.Entry(index, 1, 0, call("add", N=1)))) for index in (1, 2)] == [1, 1]


def test_status_has_the_note(monkeypatch):
    monkeypatch.setattr(_inactive, "WATCHED_READS_MAX", -1)
    with Cluster(lambda: oarlock.Replica(OldShop), 1) as cluster:
        client = cluster.client()
        wait_until(lambda: client.upgrade(timeout=TIMEOUT).level == 4)
        client.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)
        cluster.stop(1)
        cluster.set_machine(lambda: oarlock.Replica(Shop))
        cluster.start(1)
        cluster.settle(TIMEOUT)
        client.propose(call("run", Verb="Shop.members"), TIMEOUT)
        client.query(call("show"), TIMEOUT)
        cluster.server(1).snapshot(TIMEOUT)
        for note in ("wrote to Shop.members", "show_inactive_fields=True"):
            wait_until(lambda note=note: note in str(cluster.server(1).status()))
        assert not cluster.server(1).problems()


@oarlock.replicated
@dataclass
class Till:
    @oarlock.command
    def add(self, amounts: dict[Decimal, list[Optional[Decimal]]]) -> int:
        return len(amounts)

    @oarlock.query
    def count(self, amounts: dict[Decimal, list[Optional[Decimal]]]) -> int:
        return len(amounts)


@pytest.mark.parametrize("text", ["1E+10001", "-1.5e-10001", "1e999999999"])
def test_only_in_a_log_entry_can_a_decimal_have_any_exponent(text):
    replica, amounts = oarlock.Replica(Till), {text: [None, text]}
    with pytest.raises(oarlock.RejectedError, match="exponent"):
        replica.admit(call("add", Amounts=amounts))
    with pytest.raises(OverflowError, match="exponent"):
        decode_answer(replica.query(call("count", Amounts=amounts)))
    assert decode_answer(replica.apply(oarlock.Entry(1, 1, 0, call("add", Amounts=amounts)))) == 1
