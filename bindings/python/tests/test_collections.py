"""The collections behave like Python's own. OARLOCK_PYTHON_SEEDS sets the number of seeds for a longer run."""

from __future__ import annotations

import copy
import heapq
import itertools
import operator
import os
import random
from collections import abc, deque
from dataclasses import dataclass

import pytest
from conftest import TIMEOUT
from one_replica import OneReplica

import oarlock
from oarlock._msgpack import pack, unpack
from oarlock.collections import Counter, Dict, List, Lock, PriorityQueue, Queue, Set
from oarlock.testing import Cluster, simulate_calls

SEEDS = range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "3")))


def key(rng):
    return rng.choice("abcdefgh")


def any_key(rng):
    return rng.choice([key(rng), 1, None, b"a", ("a",), ["a"]])


def keys(rng):
    return [key(rng) for _ in range(rng.randrange(6))]


def value(rng):
    return rng.choice([None, 1, 2, 2.5, "x" * 90, b"y", [1, {"a": None}]])


def number(rng):
    return rng.randrange(-7, 8)


def some_slice(rng):
    return slice(*(rng.choice([None, number(rng)]) for _ in range(2)), rng.choice([None, None, 2, -1, 0]))


def method(name, **named):
    return lambda target, *arguments: getattr(target, name)(*arguments, **named)


def without_result(name):
    return lambda target, *arguments: [getattr(target, name)(*arguments), None][1]


def in_place(operation):
    return lambda target, other: operation(target, other) is target


def mapping(rng):
    return {name: value(rng) for name in keys(rng)}


def members(rng):
    return set(keys(rng))


def items(rng):
    return [item(rng) for _ in range(rng.randrange(5))]


def item(rng):
    return number(rng) if rng.random() < 0.97 else "x" * 300


def either(rng):
    return rng.choice([number, some_slice])(rng)


def set_slice(target, index, values):
    target[index] = iter(values)


def sort(target, reverse):
    if type(target) is list:
        sorted(target)  # A List stays as it is if the sort fails.
    target.sort(reverse=reverse > 0)


def pop_member(target):
    member = target.pop()
    assert member not in target
    target.add(member)  # Which member it is, is not specified.


def equal(target, other):
    """Compares with a built-in collection. Only a connected Dict or Set does that by itself."""
    if type(target) in (Dict, Set):
        target = type(other)(target)
    assert (target != other) is not (target == other)
    return target == other


# Each operation is a function, followed by the functions that make its arguments.
OPERATIONS = {
    dict: [
        *[(operator.setitem, key, value)] * 4, (operator.delitem, key), (operator.getitem, key), (operator.contains, key),
        (len,), (bool,), (list,), (dict,), (lambda d: list(reversed(d)),), (lambda d: list(d.keys()),),
        (lambda d: list(d.values()),), (lambda d: list(d.items()),), (lambda d, other: d.keys() & other, members),
        (method("get"), key), (method("pop"), key, value), (method("setdefault"), key, value), (method("popitem"),),
        (method("update"), mapping), (method("update", b=1), lambda rng: list(mapping(rng).items())), (method("update", a=2),),
        (operator.or_, mapping), (lambda d, other: other | d, mapping), (in_place(operator.ior), mapping),
        (operator.contains, any_key), (method("get"), any_key), (method("get"), any_key, value),
        (equal, mapping), (lambda d: equal(d, d.copy()) and d == d,), (method("clear"),),
    ],
    set: [
        *[(without_result("add"), key)] * 3, (without_result("discard"), key), (method("remove"), key), (pop_member,),
        (operator.contains, key), (len,), (sorted,), (method("clear"),), (lambda s: equal(s, set(s)) and s <= s,),
        (operator.contains, any_key), (equal, members), *[(getattr(operator, name), members) for name in "le lt ge gt".split()],
        *[(lambda s, other, name=name: set(getattr(operator, name)(s, other)), members) for name in "and_ or_ sub xor".split()],
        *[(lambda s, other, name=name: set(getattr(operator, name)(other, s)), members) for name in "and_ or_ sub xor".split()],
        *[(in_place(getattr(operator, name)), members) for name in "iand ior isub ixor".split()],
        *[(method(name), keys) for name in "isdisjoint issubset issuperset symmetric_difference symmetric_difference_update".split()],
        *[(method(name + end), keys, keys) for name in ("intersection", "difference") for end in ("", "_update")],
        (method("union"), keys, keys), *[(method("update"), keys, keys)] * 3,
    ],
    list: [
        (method("append"), item), *[(method("extend"), items)] * 2, (method("insert"), number, item), (method("pop"),),
        (method("pop"), number), (method("remove"), item), (method("reverse"),), (sort, number), (method("count"), item),
        (method("index"), item), (method("index"), item, number, number), (operator.getitem, either), (operator.delitem, either),
        (operator.setitem, number, item), (set_slice, some_slice, items), (operator.contains, item), (len,), (list,),
        (lambda s: list(reversed(s)),), (operator.add, items), (in_place(operator.iadd), items), (operator.eq, items),
        (lambda s: s == s.copy() and s != tuple(s),), (lambda s: s.clear() if len(s) > 12 else None,),
    ],
}  # fmt: skip


def outcome(function, target, arguments):
    try:
        result = function(target, *copy.deepcopy(arguments))
        return set(result) if type(result) is Set else result
    except (LookupError, ValueError, TypeError) as error:
        return (KeyError, error.args) if type(error) is KeyError and arguments else type(error)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("kind", "builtin"), [(Dict, dict), (Set, set), (List, list)])
def test_a_collection_behaves_like_the_builtin_type(kind, builtin, seed):
    rng, expected, local, client = random.Random(seed), builtin(), kind(), OneReplica(kind, answer_bytes_max=400)
    with client.connect() as remote:
        protocol = {dict: abc.MutableMapping, set: abc.MutableSet, list: abc.MutableSequence}[builtin]
        assert isinstance(remote, protocol) and isinstance(local, protocol)
        for step in range(300):
            function, *makers = rng.choice(OPERATIONS[builtin])
            arguments = [make(rng) for make in makers]
            wanted = outcome(function, expected, arguments)
            assert [outcome(function, target, arguments) for target in (remote, local)] == [wanted] * 2, (step, arguments)
            assert builtin(remote.copy()) == builtin(local.copy()) == expected, step
            if rng.random() < 0.1:
                client.restart()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("kind", "rules"), [(Queue, "finalized"), (Queue, "legacy"), (PriorityQueue, "finalized"), (PriorityQueue, "legacy")])
def test_a_queue_behaves_like_deque_or_heapq(kind, rules, seed):
    rng, client, numbers = random.Random(seed), OneReplica(kind, rules), itertools.count()
    expected, local = deque() if kind is Queue else [], kind()
    with client.connect() as remote:
        for _ in range(300):
            first = expected[0][-1] if expected else None
            assert remote.peek() == local.peek() == first and remote.empty() == (not expected) and remote.qsize() == len(expected)
            action = rng.random()
            if action < 0.5:
                entry = (rng.randrange(4) if kind is PriorityQueue else 0, next(numbers), value(rng))
                expected.append(entry) if kind is Queue else heapq.heappush(expected, entry)
                arguments = (entry[2],) if kind is Queue else (entry[2], entry[0])
                assert remote.put(*arguments) == local.put(*arguments) == len(expected)
            elif action < 0.85:
                options = rng.choice([{}, {"timeout": 0}])
                missing = oarlock.collections.Empty if options else IndexError
                wanted = (expected.popleft() if kind is Queue else heapq.heappop(expected))[-1] if expected else missing
                assert [outcome(method("get", **options), target, ()) for target in (remote, local)] == [wanted] * 2
            elif action < 0.9:
                client.restart()
            elif rules == "finalized":
                # Callers that have stopped waiting return their items in any order.
                taken = [remote._take_entry() for _ in range(rng.randint(0, len(expected)))]
                for entry in rng.sample(taken, len(taken)):
                    remote._put_back(entry)
                assert list(remote) == list(local) == [entry[-1] for entry in sorted(expected)]


@pytest.mark.parametrize("kind", [Queue, PriorityQueue])
def test_an_item_that_is_put_back_after_a_rollback_replaces_no_other(kind):
    client, priority = OneReplica(kind), [1] * (kind is PriorityQueue)
    with client.connect() as jobs:
        empty = client.snapshot()
        for name in "ab":
            jobs.put({name: 1}, *priority)
        first, second = jobs._take_entry(), jobs._take_entry()
        client.restart(empty)
        jobs._put_back(second)
        jobs._put_back(first)
        jobs.put({"c": 1}, *priority)
        assert list(jobs) == [{"b": 1}, {"a": 1}, {"c": 1}]


def test_a_queue_skips_few_empty_slots_to_find_its_first_item():
    class Counting(dict):
        empty_slots = rebuilt_items = 0

        def pop(self, key):
            self.empty_slots += 1
            return super().pop(key)

        def clear(self):
            self.empty_slots, self.rebuilt_items = 0, self.rebuilt_items + len(self)
            super().clear()

    items, count = Counting(), 10_000
    jobs = Queue(items)
    for job in range(count):
        jobs.put(job)
    for job in range(count):
        assert jobs.peek() == job == jobs.get() and items.empty_slots < count / 10
    assert jobs.items is items and items.rebuilt_items < 20 * count


@pytest.mark.parametrize("seed", SEEDS)
def test_a_queue_keeps_its_order_if_a_subclass_removes_or_moves_items(seed):
    rng, jobs = random.Random(seed), Queue()
    for job in range(5000):
        action = rng.random()
        if action < 0.55 or not jobs.items:
            jobs.put(job)
        elif action < 0.65:
            moved = rng.choice(list(jobs.items))
            jobs.items[moved] = jobs.items.pop(moved)
        elif action < 0.75:
            del jobs.items[rng.choice(list(jobs.items))]
        elif action < 0.78:
            jobs.items.clear()
            jobs.last = 0
        else:
            assert next(iter(jobs.items.values())) == jobs.get()


# The commands of the collections in oarlock 0.2.0.
RELEASED = {
    "Dict": "__setitem__ __delitem__ update setdefault pop replace clear",
    "Set": "add discard clear",
    "Queue": "put get",
    "Counter": "add",
    "Lock": "acquire release",
}


@pytest.mark.parametrize("name", RELEASED)
def test_a_group_that_is_not_finalized_activates_only_the_commands_of_the_release(name):
    model = oarlock.Replica(getattr(oarlock.collections, name)).model
    assert model.newest == dict.fromkeys(RELEASED[name].split(), 1)


def test_new_methods_work_at_level_0_or_name_the_way_out():
    with OneReplica(Dict, "legacy").connect() as words:
        words.update([("a", 1)], b=2)
        assert list(words) == ["a", "b"] and list(words.items()) == [("a", 1), ("b", 2)]
        with pytest.raises(AttributeError, match="popitem is not active.*oarlock upgrade status"):
            words.popitem()
    with OneReplica(Set, "legacy").connect() as names:
        names.add("a")
        assert names | {"b"} == {"a", "b"} and names.remove("a") is None and not names


def test_a_subclass_keeps_its_own_methods():
    @oarlock.replicated
    @dataclass
    class Loud(Queue):
        @oarlock.query
        def empty(self) -> str:
            return "mine"

        @oarlock.command(replaces="get", version=2)
        def get_loudly(self) -> str:
            return Queue.get(self).upper()

    client = OneReplica(Loud)
    with client.connect() as jobs:
        with pytest.raises(oarlock.collections.Empty):
            jobs.get(timeout=0.01)
        assert jobs.put("a") == 1 and jobs.put("b") == 2 and jobs.empty() == "mine"
        assert jobs.get() == "A" and jobs.get(timeout=0) == "B"


def test_values_without_an_order_are_refused():
    nan = float("nan")
    with OneReplica(List).connect() as numbers, OneReplica(PriorityQueue).connect() as jobs:
        numbers.extend([[2], [nan], [1]])
        for refused in (numbers.sort, lambda: jobs.put("a", nan)):
            with pytest.raises(ValueError, match="NaN"):
                refused()
        assert numbers[0] == [2] and len(jobs) == 0


@pytest.mark.parametrize("seed", SEEDS)
def test_an_iteration_sees_one_state_while_others_write_and_servers_restart(seed):
    rng, client = random.Random(seed), OneReplica(Dict, answer_bytes_max=400)
    with client.connect() as words, client.connect() as other:
        words.update({f"key {n}": n for n in range(200)})
        states, restarts = [], []

        def disturb(call):
            if "Answer" not in call:
                states.append(list(client.replica.state.entries.items()))
                return
            name = f"key {rng.randrange(300)}"
            other.pop(name) if rng.random() < 0.5 else other.update({name: -1})
            if rng.random() < 0.1 and len(restarts) < 5:
                restarts.append(client.restart())

        client.before_query = disturb
        for _ in range(5):
            assert list(words.items()) == states[-1]
            assert list(words.keys()) == [name for name, _ in states[-1]]
        assert restarts and not client.replica._answers._held
        client.before_query = lambda call: "Answer" in call and client.restart()
        with pytest.raises(oarlock.Busy, match="dropped 10 times"):
            words.copy()


def test_a_replica_frees_answers_that_nobody_reads(monkeypatch):
    now, replica = [0.0], oarlock.Replica(List)
    monkeypatch.setattr("oarlock._classes._pages.time.monotonic", lambda: now[0])
    monkeypatch.setattr("oarlock._classes._pages.HELD_BYTES_MAX", 2500)
    digests = []
    for letter in "abc":
        replica.state.items = [letter * 1000]
        digests.append(unpack(replica.query(pack({"Method": "copy", "Args": {}, "Page": 256})))[0])
        now[0] += 25
    assert list(replica._answers._held) == digests[1:]
    now[0] += 15
    replica.query(pack({"Method": "__len__", "Args": {}}))
    assert list(replica._answers._held) == digests[2:]
    with pytest.raises(ValueError, match="offset -1"):
        replica.query(pack({"Method": "", "Answer": digests[2], "Offset": -1, "Page": 256}))


def test_a_dict_beyond_the_limit_of_an_answer_can_be_listed_in_a_cluster():
    expected = {str(n): bytes([n]) * 500_000 for n in range(6)}
    with Cluster(lambda: oarlock.Replica(Dict)) as cluster, oarlock.connect(Dict, cluster.client(), timeout=TIMEOUT) as words:
        for name, data in expected.items():
            words[name] = data
        assert list(words) == list(expected) and words == expected
        for name in words:
            del words[name]
        assert not words


@pytest.mark.parametrize("kind", [Dict, Set, List, Queue, PriorityQueue, Counter, Lock])
def test_a_collection_passes_the_state_machine_checks(kind):
    simulate_calls(kind, clusters=1, commands=100)


def test_commands_compare_a_dict_and_a_set_as_in_the_release():
    assert Dict({"a": 1}) == Dict({"a": 1})
    assert Dict({"a": 1}) != {"a": 1}
    assert Set({"a": None}) != {"a"}


def test_a_caller_sends_a_builtin_set_in_sorted_order():
    with OneReplica(Set).connect() as names:
        names |= set("hgfedcba")
        names ^= frozenset("ponmlkji")
        names.update("zy")
        assert "".join(names) == "abcdefghijklmnopzy"


def test_a_subclass_of_set_keeps_its_own_order():
    class Descending(set):
        def __iter__(self):
            return iter(sorted(super().__iter__(), reverse=True))

    with OneReplica(Set).connect() as names:
        names.update(Descending("abc"))
        assert "".join(names) == "cba"


def test_a_repr_makes_no_request():
    client, queries = OneReplica(Dict), []
    client.before_query = queries.append
    with client.connect() as words:
        assert "ReplicatedDict" in repr(words) and "copy()" in repr(words) and not queries
