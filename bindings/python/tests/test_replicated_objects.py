"""At level 2, a replicated object behaves on a server as it does in a unit test, and what it cannot keep is reported."""

from __future__ import annotations

import copy
import datetime
import functools
import io
import itertools
import logging
import operator
import threading
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from typing import Any, Literal, NewType

import pytest
from conftest import TIMEOUT, wait_until
from one_replica import OneReplica, snapshot_of, start
from released_faults import execute

import oarlock
from oarlock._worker import format_traceback
from oarlock.collections import Dict, List, Lock, Set
from oarlock.testing import simulate_calls

Name = NewType("Name", str)


def with_constructor(post_init, fields=(), **options):
    return oarlock.replicated(**options)(make_dataclass("Shop", fields, namespace={"__post_init__": post_init}))


def restored(source, kind=None, level=2):
    return start(oarlock.Replica(kind or source.model.kind), source.schema(), level, source)


# ---- Types ----


@dataclass
class Basket:
    recent: deque[int] = field(default_factory=lambda: deque(maxlen=2))
    prices: defaultdict[str, int] = field(default_factory=lambda: defaultdict(lambda: 9))


@oarlock.replicated(strict=True)
@dataclass
class Sales:
    sold: Counter[Name] = field(default_factory=Counter)
    baskets: defaultdict[Name, Basket] = field(default_factory=lambda: defaultdict(Basket))
    sizes: defaultdict[Literal["S", "L"], defaultdict[str, int]] = field(default_factory=lambda: defaultdict(functools.partial(defaultdict, int)))

    @oarlock.command
    def give(self, name: Name, basket: Basket) -> None:
        self.baskets[name] = basket

    @oarlock.command
    def sell(self, items: Counter[Name], size: Literal["S", "L", None] = None) -> tuple[Counter[Name], deque[int], int]:
        self.sold.update(items)
        basket = self.baskets[max(items, default="")]
        basket.recent.append(basket.prices[str(len(basket.prices))])
        self.sizes[size or "S"]["all"] += 1
        return self.sold, basket.recent, self.sizes["L"]["all"]


@pytest.mark.parametrize("rules", ["finalized", "level 1", "legacy"])
def test_declared_containers_keep_their_types(rules):
    client, plain = OneReplica(Sales, rules), Sales()
    client.restart()
    with client.connect() as sales:
        for target in (sales, plain):
            target.give("b", Basket())
        for items in ("a", "ab") * 3:
            got = sales.sell(Counter(items), "L")
            assert got == plain.sell(Counter(items), "L") and list(map(type, got)) == [Counter, deque, int]
            client.restart()
        with pytest.raises(TypeError, match="one of 'S', 'L', None"):
            sales.sell(Counter(), "M")


def test_declared_containers_pass_the_checks():
    simulate_calls(Sales, clusters=0, commands=20)


def test_a_query_leaves_a_key_only_in_a_local_attribute():
    @oarlock.replicated(local=["cache"])
    @dataclass
    class Index:
        def __post_init__(self):
            self.words, self.cache = defaultdict(list), defaultdict(list)

        @oarlock.query
        def find(self, word: str) -> list[int]:
            return self.cache[word] or self.words[word]

    client = OneReplica(Index)
    with client.connect() as index:
        assert index.find("a") == []
    assert vars(client.replica.state) == {"words": {}, "cache": {"a": []}}


def test_the_checks_find_a_query_that_leaves_a_key_inside_a_container():
    @oarlock.replicated(unchecked=["cell:rows"])
    @dataclass
    class Table:
        rows: list[defaultdict[int, int]] = field(default_factory=lambda: [defaultdict(int)])

        @oarlock.command
        def clear(self) -> None:
            self.rows[0].clear()

        @oarlock.query
        def cell(self, column: int) -> int:
            return self.rows[0][column]

    with pytest.raises(oarlock.testing.CheckFailed, match="quer"):
        simulate_calls(Table, clusters=0, commands=20, seed=1)


def test_a_factory_that_depends_on_a_command_is_not_taken_for_the_initial_one():
    def table(value):
        return defaultdict(lambda: value)

    replica = oarlock.Replica(with_constructor(lambda self: None, [("prices", dict[str, int], field(default_factory=lambda: table(1)))]))
    assert restored(replica).state.prices["a"] == 1
    replica.state.prices = table(2)
    with pytest.raises(TypeError, match=r"Shop\.prices holds a defaultdict"):
        snapshot_of(replica)


def test_a_snapshot_keeps_the_name_of_a_zone():
    when = datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone(datetime.timedelta(hours=1), "CET"))
    replica = oarlock.Replica(with_constructor(lambda self: None, [("times", dict[datetime.datetime, datetime.time], field(default_factory=dict))]))
    replica.state.times[when] = when.timetz()
    assert repr(restored(replica).state) == repr(replica.state)


# ---- The initial state ----


@pytest.mark.parametrize("level", [1, 2])
def test_what_a_program_puts_into_a_replica_survives_the_start(level):
    replica = oarlock.Replica(with_constructor(lambda self: None, [("rate", float, 0), ("count", int, 0)]))
    replica.state.count, replica.state.notify = 5, print
    start(replica, replica.schema(), level)
    assert (repr(replica.state.rate), replica.state.count, replica.state.notify) == ("0" if level == 2 else "0.0", 5, print)


def test_a_new_group_keeps_the_object_of_its_replica(serve):
    replica = oarlock.Replica(Dict)
    state = replica.state
    serve(replica).propose(replica.model.methods["setdefault"].encode_call(("a", 1), {}), TIMEOUT)
    assert state.entries == {"a": 1}


# ---- Inner calls and collections ----


@oarlock.replicated
@dataclass
class Till:
    locks: Lock = oarlock.part(Lock)

    @oarlock.command
    def price(self, count: int, each: int = 2) -> int:
        return count * each

    @oarlock.command
    def order(self) -> int:
        return self.price(3)

    @oarlock.command
    def open(self, owner: str) -> int:
        return self.locks.acquire("till", owner, 0)


@oarlock.replicated
@dataclass
class TaxedTill(Till):
    @oarlock.command(replaces="price", version=2)
    def taxed_price(self, each: int, count: int, tax: int = 100) -> int:
        return self.price(count, each) + super().price(1, tax) + each


def test_an_inner_call_runs_the_active_version_except_from_its_replacement():
    client = OneReplica(TaxedTill)
    with client.connect() as till:
        assert till.order() == till.price(3) == TaxedTill().order() == TaxedTill().price(3) == 108
        client.replica.set_schema(oarlock.Replica(Till).schema(), False)
        assert till.order() == till.price(3) == Till().order() == 6
    with pytest.raises(TypeError, match=r"price\(\) missing"):
        TaxedTill().price()
    older = restored(oarlock.Replica(TaxedTill), Till)
    with pytest.raises(RuntimeError, match="version 2 of price"):
        execute(older, 1, "order")


def test_an_inner_acquire_gives_a_new_token_after_a_rollback():
    client = OneReplica(Till)
    with client.connect() as till:
        empty, first = client.snapshot(), till.open("ada")
        client.restart(empty)
        assert till.open("bob") > first


def test_a_set_sorts_every_builtin_set_that_it_receives():
    letters = "abcdefghijklmnop"
    operators = [getattr(operator, name) for name in "or_ and_ sub xor ior iand isub ixor".split()]
    for kind, own in itertools.product((set, frozenset), ("", letters)):
        results = [function(Set(kind(own)), kind(letters)) for function in (*operators, Set.union, Set.symmetric_difference)]
        results += [function(kind(letters), Set(kind(own))) for function in operators]
        assert {"".join(result) for result in results} == {"", letters}


def test_replace_matches_a_stored_tuple():
    client = OneReplica(Dict)
    client.replica.state["a"] = {"b": (1, (2,))}
    with client.connect() as words:
        assert not words.replace("a", {"b": (1, (3,))}, 0) and words.replace("a", words["a"], 0)


# ---- Attributes ----


def make_resources(self):
    self.numbers, self.log, self.lock, self.seen = itertools.count(), logging.getLogger(), threading.Lock(), set()


def test_an_attribute_that_a_restore_resets_is_listed_refused_or_local(serve):
    with pytest.raises(oarlock.Error, match=r'Shop\.numbers.*local=\["numbers"\].*unchecked=\["numbers"\]'):
        serve(oarlock.Replica(with_constructor(make_resources)))
    server = serve(oarlock.Replica(with_constructor(make_resources, unchecked=["numbers"])))
    wait_until(lambda: 'local=["numbers"]' in "".join(server.problems()))
    assert "Shop.lo" not in "".join(server.problems())
    with_commands = with_constructor(make_resources, [("words", Dict, oarlock.part(Dict))])
    assert "Shop.numbers" in "".join(simulate_calls(with_commands, clusters=0, commands=5).unchecked)
    with pytest.raises(TypeError, match=r"Shop\.numbers"):
        oarlock.Replica(with_constructor(make_resources, strict=True))
    replica = oarlock.Replica(with_constructor(make_resources, strict=True, local=["numbers", "seen"]))
    replica.state.seen.add(1)
    assert restored(replica).state.seen == set() and not replica._inspection()["problems"]


def test_only_the_hash_of_attributes_covers_an_attribute():
    replica, hashes = oarlock.Replica(with_constructor(make_resources)), []
    for number in range(3):
        hashes.append((replica.state_hash(), replica._inspection()["attribute_hash"]))
        replica.state.seen.add(number)
    assert [len(set(column)) for column in zip(*hashes)] == [1, 3]


def test_a_strict_class_must_declare_a_renamed_attribute():
    def first(self):
        self._used = []

    def second(self):
        self.used = []

    old = oarlock.Replica(with_constructor(first))
    old.state._used.append(1)
    for arguments in ([second], [lambda self: None, [("used", list[int], field(default_factory=list))]]):
        with pytest.raises(RuntimeError, match='renamed={"_used": "used"}'):
            restored(old, with_constructor(*arguments, strict=True))
        assert "Shop._used" in restored(old, with_constructor(*arguments), 1)._inspection()["problems"][0]
        new = restored(old, with_constructor(*arguments, renamed={"_used": "used"}))
        assert vars(start(oarlock.Replica(old.model.kind), old.schema(), 2, new).state) == {"_used": [1]}
        new.change_schema(new.schema())
        assert vars(restored(new).state) == {"used": [1]}
    dropping = restored(old, with_constructor(second, dropped=["_used"]))
    assert vars(dropping.state) == {"used": []} and dropping._inspection()["dropped"] == ["Shop._used"]


def test_a_starting_replica_refuses_an_undeclared_rename_in_a_group_that_is_not_strict():
    def first(self):
        self.used = []

    def second(self):
        self.taken = []

    old = oarlock.Replica(with_constructor(first))
    old.state.used.append(1)
    with pytest.raises(RuntimeError, match=r'renamed={"used": "taken"}.*dropped='):
        restored(old, with_constructor(second))
    assert restored(old, with_constructor(second, renamed={"used": "taken"})).state.taken == [1]
    assert restored(old, with_constructor(second, dropped=["used"])).state.taken == []


@pytest.mark.parametrize(("owner", "key"), [("self", "last"), ("self.basket", "Basket.last")])
def test_a_renamed_attribute_that_only_a_command_sets_is_listed(owner, key):
    def release(body, **options):
        namespace = {}
        exec(f"def sell(self): {body}", {}, namespace)
        return oarlock.replicated(**options)(make_dataclass("Shop", [("basket", Basket, field(default_factory=Basket))], namespace=namespace))

    def problems(body, **options):
        return restored(old, release(body, **options))._inspection()["problems"]

    old, edited = oarlock.Replica(release(f"{owner}.last = 7")), f"{owner}.latest = 0"
    old.state.sell()
    assert f'renamed={{"{key}": "latest"}}' in problems(edited)[0]
    assert not problems("pass") + problems(f"{owner}.latest = {owner}.last") + problems(edited, dropped=[key])
    new = restored(old, release(edited, renamed={key: "latest"}))
    assert eval(owner, {"self": new.state}).latest == 7 and not new._inspection()["problems"]


@pytest.mark.parametrize(("local", "text"), [("seen", "lists of names"), (["count"], "is a field"), (["Other.seen"], "no class Other")])
def test_a_wrong_list_of_local_attributes_is_refused(local, text):
    with pytest.raises(TypeError, match=text):
        with_constructor(make_resources, [("count", int, 0)], local=local)


# ---- Snapshots, hashes and reads ----


@dataclass(eq=False)
class Friend:
    name: str
    friends: Any = None

    def __hash__(self):
        return hash(self.name)


def test_a_snapshot_that_could_not_be_restored_fails():
    replica, friend, output = oarlock.Replica(List), Friend("ada"), io.BytesIO()
    friend.friends = {friend}  # A restore would need its hash before it has a name.
    replica.state.append(friend)
    with pytest.raises(TypeError, match=r"Friend\.friends .* cannot be restored"):
        replica.snapshot(output)
    assert not output.getvalue() and replica._inspection()["problems"]
    friend.friends = [friend]
    assert restored(replica).state[0].name == "ada" and not replica._inspection()["problems"]


def test_a_refusal_has_no_traceback():
    replica = oarlock.Replica(List)
    for refused in (lambda: restored(replica, Dict), lambda: oarlock.Replica(Dict).restore(io.BytesIO(snapshot_of(replica)))):
        with pytest.raises((RuntimeError, TypeError), match="has the field items") as caught:
            refused()
        assert format_traceback(caught.value) == str(caught.value)


@pytest.mark.parametrize("pair", [lambda v: [v, v], lambda v: (v, v), lambda v: {"a": v, "b": v}, lambda v: Friend(v, v)])
def test_shared_values_are_hashed_and_stored_once(pair):
    replica = oarlock.Replica(List)
    replica.state += [functools.reduce(lambda value, _: pair(value), range(45), 0), *["x" * 10_000] * 100]
    assert len(snapshot_of(replica)) < 15_000 and restored(replica).state_hash() == replica.state_hash()


def test_the_hash_does_not_depend_on_sharing():
    shared, copied, value = oarlock.Replica(List), oarlock.Replica(List), [list(range(100)), "x" * 2000]
    shared.state += [value] * 3
    copied.state += [copy.deepcopy(value) for _ in range(3)]
    assert shared.state_hash() == copied.state_hash()
    copied.state[2][0][50] = 0
    assert shared.state_hash() != copied.state_hash()


def test_only_a_query_that_reads_an_inactive_field_copies_the_state():
    @oarlock.replicated
    @dataclass
    class Counted(Dict):
        writes: int = 0

        @oarlock.query
        def __len__(self) -> int:
            return self.writes

    client = OneReplica(Counted)
    client.replica.set_schema(oarlock.Replica(Dict).schema(), False)
    with client.connect() as words:
        assert len(words) == 0
        client.replica.state.writes = 7
        assert words.get("a") is None and client.replica._readable is None
        assert len(words) == 0 and client.replica.state.writes == 7
    assert "__getattribute__" not in vars(Counted)
