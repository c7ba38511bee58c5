"""Below level 3, and in a class with the mark, an undo empties the local attributes that the constructor has left empty."""

from __future__ import annotations

import collections
import contextlib
import decimal
import functools
import itertools
import random
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import pytest
from conftest import SEED
from constructor_shapes import SHAPES
from one_replica import OneReplica, start

import oarlock
from oarlock._running import running

Method = Callable[[Any], None]


def count_items(self: Any) -> None:
    for item in self.items:
        self.tally[item] = self.tally.get(item, 0) + 1


def tally_last(self: Any) -> None:
    self.tally[self.items[-1]] = self.tally.get(self.items[-1], 0) + 1


def store_of(constructor: Method, rebuild: Method = count_items, update: Method = tally_last, **options: Any) -> Any:
    """The command ``add`` appends an item, calls ``update``, and may then fail."""

    class Store:
        items: list[int]

        def __init__(self) -> None:
            self.items = []
            constructor(self)

        count = oarlock.after_restore(rebuild)

        @oarlock.command
        def add(self, item: int, fails: bool) -> None:
            self.items.append(item)
            update(self)
            if fails:
                raise ValueError("refused")

    return oarlock.replicated(**{"strict": True, "atomic": True, "local": ["tally"], "unchecked": ["tally"], **options})(Store)


def after_a_refusal(kind: Any) -> Any:
    """Returns an object that has accepted 1 and refused 2."""
    store = kind()
    store.add(1, False)
    pytest.raises(ValueError, store.add, 2, True)
    assert store.items == [1]
    return store


@pytest.fixture(autouse=True, params=[2, 3])
def level(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """The plain objects follow it."""
    monkeypatch.setattr(running, "host_level", request.param)


def nothing(self: Any) -> None:
    pass


@pytest.mark.seeded
@pytest.mark.parametrize("constructor", SHAPES)
def test_a_local_dict_equals_the_accepted_commands_whatever_the_shape_of_the_constructor(constructor: Method) -> None:
    rng, items = random.Random(f"{SEED} {constructor.__name__}"), list[int]()
    kind = store_of(constructor)
    client, plain = OneReplica(kind), kind()
    with client.connect() as store:
        for step in range(10):
            item, fails = rng.randrange(4), step == 0 or rng.random() < 0.5
            for each in (store, plain):
                with contextlib.suppress(ValueError):
                    each.add(item, fails)
            items += [] if fails else [item]
            if rng.random() < 0.1:
                client.restart()
            assert dict(client.replica.state.tally) == dict(plain.tally) == collections.Counter(items)


@pytest.mark.parametrize("empty", [list, collections.deque, bytearray, tuple, bytes, int, float, decimal.Decimal])
def test_each_kind_of_empty_value_is_rebuilt(empty: Any) -> None:
    def piece(item: int) -> Any:
        return empty(item if empty in (int, float, decimal.Decimal) else [item])

    def rebuild(self: Any) -> None:
        for item in self.items:
            self.tally += piece(item)

    def update(self: Any) -> None:
        self.tally += piece(self.items[-1])

    store = after_a_refusal(store_of(lambda self: setattr(self, "tally", empty()), rebuild, update))
    assert store.tally == piece(1)


def test_a_sum_of_decimals_that_begins_as_an_int_is_rebuilt() -> None:
    @oarlock.replicated(atomic=True, strict=True, local=["total"])
    class Till:
        def __init__(self) -> None:
            self.amounts: list[int] = [5]
            self.total: Any = 0
            self.count()

        @oarlock.after_restore
        def count(self) -> None:
            self.total += sum(map(decimal.Decimal, self.amounts))

        @oarlock.command
        def refuse(self) -> None:
            raise ValueError("refused")

    till = Till()
    pytest.raises(ValueError, till.refuse)
    assert till.total == 5


def tally_in_a_copy(self: Any) -> None:
    self.tally = dict(self.tally)
    tally_last(self)


@pytest.mark.parametrize("update", [tally_last, tally_in_a_copy])
@pytest.mark.parametrize("deleted", [1, 3, 300])
def test_the_counts_of_deleted_items_do_not_keep_a_refused_change(deleted: int, update: Method) -> None:
    store = store_of(SHAPES[1], update=update)()
    store.tally.update(dict.fromkeys(range(deleted), 0))
    pytest.raises(ValueError, store.add, 2, True)
    assert store.tally == dict.fromkeys(range(deleted), 0)


def test_a_program_that_is_not_atomic_replays_an_undo_alike() -> None:
    client = OneReplica(store_of(SHAPES[1], atomic=False))
    client.replica = start(oarlock.Replica(client.kind), oarlock.Replica(store_of(SHAPES[1])).schema())
    with client.connect() as store:
        store.add(1, False)
        pytest.raises(ValueError, store.add, 2, True)
    assert client.replica.state.tally == {1: 1}


def test_watching_the_constructor_leaves_the_class_as_it_is_and_adds_no_construction() -> None:
    without_local, with_local = itertools.count(), itertools.count()
    store_of(lambda self: next(without_local), nothing, local=[])
    kind = store_of(lambda self: (next(with_local), SHAPES[1](self)))
    assert vars(kind)["count"] is count_items and next(with_local) == next(without_local)


# ---- What an undo must not empty ----


def test_a_local_that_no_method_names_stays() -> None:
    store = after_a_refusal(store_of(SHAPES[1], nothing))
    assert store.tally == {1: 1, 2: 1}


def test_a_local_that_is_a_second_name_for_a_field_stays() -> None:
    def alias(self: Any) -> None:
        self.tally = self.items

    store = after_a_refusal(store_of(alias, alias, nothing))
    assert store.tally is store.items


@pytest.mark.parametrize("owner", ["local", "field"])
@pytest.mark.parametrize("empty", [dict, collections.OrderedDict, collections.Counter])
def test_a_container_that_the_method_fills_through_a_second_name_keeps_its_other_data(empty: Any, owner: str) -> None:
    def constructor(self: Any) -> None:
        self.seen = empty()
        self.tally = self.seen

    def mark(self: Any) -> None:
        self.tally.update(dict.fromkeys(self.items, 1))

    def note(self: Any) -> None:
        if self.items == [1]:
            self.seen.update({7: 1})  # No method could derive that again.

    store = after_a_refusal(store_of(constructor, mark, note, local=["tally", "seen"] if owner == "local" else ["tally"], strict=False))
    assert sorted(store.seen) == [1, 7], "the undo has emptied an attribute that no method names"


def test_a_container_of_the_module_stays() -> None:
    shared: dict[int, int] = {}
    kind = store_of(lambda self: setattr(self, "tally", shared), update=nothing)
    shared[7] = 1
    assert after_a_refusal(kind).tally[7] == 1


def test_a_container_of_the_module_that_the_method_fills_stays() -> None:
    shared: dict[int, int] = {}

    def constructor(self: Any) -> None:
        self.tally = shared
        self.count()

    kind = store_of(constructor, lambda self: self.tally.update({0: 1}), nothing)
    shared[7] = 1
    assert after_a_refusal(kind).tally == {0: 1, 7: 1}


def test_a_constant_that_the_method_assigns_stays() -> None:
    few, many = {"limit": 1}, {"limit": 9}

    def choose(self: Any) -> None:
        self.tally = many if len(self.items) > 1 else few

    store = after_a_refusal(store_of(SHAPES[1], choose, choose))
    assert (store.tally, few, many) == ({"limit": 1}, {"limit": 1}, {"limit": 9})


def test_a_local_that_the_constructor_fills_after_the_method_stays() -> None:
    def constructor(self: Any) -> None:
        SHAPES[1](self)
        self.tally[0] = 1

    def mark(self: Any) -> None:
        self.tally.update(dict.fromkeys(self.items, 1))

    assert after_a_refusal(store_of(constructor, mark, nothing)).tally == {0: 1, 1: 1}


@pytest.mark.parametrize("idle", [1, 30, 3000])
@pytest.mark.parametrize("last", [[], ["a letter"]])
def test_a_dict_that_the_method_only_reads_keeps_its_empty_values(idle: int, last: list[str]) -> None:
    store = store_of(SHAPES[1], lambda self: len(self.tally) and None, nothing)()
    inboxes = {**{number: list[str]() for number in range(idle)}, idle: list(last)}
    store.tally.update(inboxes)
    pytest.raises(ValueError, store.add, 2, True)
    assert list(map(id, store.tally.values())) == list(map(id, inboxes.values())) and store.tally[idle] == last


def test_a_container_that_refuses_changes_is_left_to_the_method_that_replaces_it() -> None:
    class Frozen(dict[int, int]):
        def clear(self) -> None:
            raise TypeError("it is frozen")

    def replace(self: Any) -> None:
        self.tally = Frozen(collections.Counter(self.items))

    store = after_a_refusal(store_of(replace, replace, replace))
    assert store.tally == {1: 1}


@pytest.mark.parametrize("names", [["ada"], ["ada", "bob"]])
def test_a_local_that_the_method_only_reads_keeps_what_the_constructor_has_derived(names: list[str]) -> None:
    @oarlock.replicated(atomic=True, strict=True, local=["positions", "last"])
    @dataclass
    class Club:
        names: list[str] = field(default_factory=list)

        def __post_init__(self) -> None:
            self.positions = {name: position for position, name in enumerate(self.names)}
            self.find_last()

        @oarlock.after_restore
        def find_last(self) -> None:
            self.last = self.positions[self.names[-1]] if self.names else None

        @oarlock.command
        def refuse(self) -> None:
            raise ValueError("refused")

    club = Club(list(names))
    pytest.raises(ValueError, club.refuse)
    assert (club.positions, club.last) == (dict(zip(names, itertools.count())), len(names) - 1)


# ---- Methods that need no guess ----


def prefilled(self: Any) -> None:
    self.tally = {0: 1}


def assigning(self: Any) -> None:
    self.tally = {0: 1}
    count_items(self)


def clearing(self: Any) -> None:
    self.tally.clear()
    self.tally[0] = 1
    count_items(self)


@pytest.mark.parametrize("rebuild", [assigning, clearing])
def test_a_method_that_begins_anew_rebuilds_a_value_that_was_never_empty(rebuild: Method) -> None:
    store = after_a_refusal(store_of(prefilled, rebuild))
    assert store.tally == {0: 1, 1: 1}


@pytest.mark.parametrize("constructor_reads_it", [False, True])
def test_a_cached_property_that_the_method_computes_is_computed_once(constructor_reads_it: bool) -> None:
    runs: list[int] = []

    @oarlock.replicated(atomic=True, strict=True, local=["total"])
    class Till:
        def __init__(self) -> None:
            self.amounts: list[int] = []
            if constructor_reads_it:
                assert self.total == 0

        @functools.cached_property
        def total(self) -> int:
            runs.append(1)
            return sum(self.amounts)

        @oarlock.after_restore
        def warm_up(self) -> None:
            assert self.total >= 0

        @oarlock.command
        def add(self, amount: int) -> None:
            vars(self).pop("total", None)
            self.amounts.append(amount)
            if amount < 0:
                raise ValueError("refused")

    till = Till()
    runs.clear()
    till.add(1)
    till.add(2)
    pytest.raises(ValueError, till.add, -1)
    assert (till.total, len(runs)) == (3, 1)


# ---- Costs ----


def test_the_status_names_a_slow_rebuild_while_it_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = {"now": 0.0, "step": 0.0}

    def rebuild(self: Any) -> None:
        self.tally = {}
        clock["now"] += clock["step"]

    for name in ("perf_counter", "thread_time"):
        monkeypatch.setattr(time, name, lambda: clock["now"])
    client = OneReplica(store_of(rebuild, rebuild))
    with client.connect() as store:
        for step, is_advised in ((0.2, False), (0.0, False), (0.2, False), (0.2, False), (0.2, True), (0.0, False)):
            clock["step"] = step
            pytest.raises(ValueError, store.add, 1, True)
            advice = client.replica._inspection()["advice"]
            assert ["after_restore (Store.count)" in text and "200 ms: return a result" in text for text in advice] == [True] * is_advised


@dataclass
class Item:
    count: int = 0


def test_the_status_names_a_small_dict_of_objects_that_each_command_copies() -> None:
    @oarlock.replicated(atomic=True, strict=True)
    class Stock:
        def __init__(self) -> None:
            self.numbers: list[int] = list(range(2000))
            self.items: dict[int, Item] = {}

        @oarlock.command
        def fill(self, count: int) -> None:
            self.items = {number: Item() for number in range(count)}

    client = OneReplica(Stock)
    with client.connect() as stock:
        for count, is_advised in ((100, False), (400, True), (0, False)):
            stock.fill(count)
            stock.fill(count)
            assert ["Stock.items: move the large fields into Tables" in text for text in client.replica._inspection()["advice"]] == [True] * is_advised
