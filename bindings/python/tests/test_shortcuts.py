"""The shortcuts for frequent calls have the same outcomes as the general code."""

from __future__ import annotations

import os
import itertools
import random
import warnings
from collections import defaultdict
from dataclasses import dataclass, field, is_dataclass, make_dataclass
from decimal import Decimal
from typing import Any, Optional

import pydantic
import pytest
from conftest import SEED, TIMEOUT, wait_until
from generated_calls import OTHERS, Calls, as_query, changed, damaged, edged, execute, outcome, without_argument
from one_replica import OneReplica, holder, is_schema_of, upgraded
from test_msgpack import random_value

import oarlock
from oarlock import _worker
from oarlock._classes._lint._sent_values import checking_calls
from oarlock._classes._replicated import decode_answer, get_model
from oarlock._ffi import _header
from oarlock._msgpack import Reader, pack, unpack, unpack_at
from oarlock._values._codecs import encoder
from oarlock._values._schema import Schema, items_of, may_hold_default
from oarlock.testing import Cluster

SEEDS = range(int(os.environ.get("OARLOCK_PYTHON_SEEDS", "6")))


@dataclass
class Line:
    item: str
    price: float


@dataclass
class Order:
    line: Line
    number: Optional[int] = None


@oarlock.replicated
@dataclass
class Recorder:
    calls: list[str] = field(default_factory=list)

    @oarlock.command
    def none(self) -> int:
        return len(self.calls)

    @oarlock.command
    def scalars(self, count: int, share: float = 0.5, *, name: Optional[str] = None, on: bool = False) -> str:
        self.calls.append(repr((count, share, name, on)))
        if on:
            raise KeyError(count)
        return self.calls[-1]

    @oarlock.command
    def anything(self, key: bytes, value: Any) -> Any:
        self.calls.append(repr((key, value)))
        return value

    @oarlock.command
    def converted(self, pair: tuple[int, int]) -> int:
        self.calls.append(repr(pair))
        return pair[0]

    @oarlock.command
    def nested(self, order: Order) -> Line:
        self.calls.append(repr((order, oarlock.log_index(), oarlock.cluster_time())))
        return order.line

    @oarlock.command
    def checked(self, amount: Decimal) -> Decimal:
        return amount

    @oarlock.command
    def lists(self, lines: list[Line], rows: Optional[list[tuple[int, ...]]]) -> int:
        self.calls.append(repr((lines, rows)))
        return len(lines)


USUAL = {
    "none": {}, "scalars": {"Count": 300, "Share": 1.5, "Name": "a", "On": False}, "anything": {"Key": b"k", "Value": [1]},
    "converted": {"Pair": [1, 2]}, "nested": {"Order": {"Line": {"Item": "bolt", "Price": 0.5}, "Number": 70000}},
    "checked": {"Amount": "1.50"}, "lists": {"Lines": [{"Item": "nut", "Price": 0.5}] * 2, "Rows": [[1], [2, 3]]},
}  # fmt: skip


def random_command(rng: random.Random) -> bytes:
    name = rng.choice(sorted(USUAL))
    command = pack({"Method": name, "Args": changed(rng, USUAL[name])})
    return damaged(rng, command) if rng.random() < 0.3 else command


def without_readers(replica):
    """Makes a replica use only the general code."""

    class Empty(dict):
        def get(self, key):
            return None

    replica._usual = replica._usual_queries = Empty()
    return replica


def is_usual(replica, command):
    return any(usual.read(command) is not None for usual in replica._usual.values())


@pytest.mark.parametrize(
    "inactive", ["nothing", ".Name optional", "scalars/1 field=On", "anything/1.Value any", ".Order field=Number", "nested/1 field=Price"]
)
def test_a_replica_admits_and_executes_batches_the_same_with_and_without_its_readers(inactive):
    rng, quick, general, usual = random.Random(1), oarlock.Replica(Recorder), oarlock.Replica(Recorder), 0
    for batch in range(800):
        if batch % 400 == 0:
            for replica in (quick, general):
                replica.change_schema([item for item in replica.schema() if not (batch and item.endswith(inactive))])
            without_readers(general)
        commands = [command for _ in range(3) for command in [random_command(rng)] * rng.randint(1, 2)]
        usual += sum(is_usual(quick, command) for command in commands)
        for command in commands[:: batch % 3 + 1]:
            assert outcome(quick.admit, command) == outcome(general.admit, command), command
        entries = [oarlock.Entry(10 * batch + k + 1, 1, 10 * batch + k, command) for k, command in enumerate(commands)]
        results = []
        while len(results) < len(entries):
            results += _worker.apply_partially(quick, entries[len(results) :])
        assert results == list(map(general.apply, entries)), commands
        assert quick.state.calls[-6:] == general.state.calls[-6:] and quick._time == general._time
    assert 1000 < usual < 3000


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.usefixtures("recwarn")  # Some values lose an attribute.
def test_readers_agree_with_the_general_code_on_generated_types(seed):
    calls = Calls(seed, domain=seed % 2 == 1, ordinary=seed % 3 == 2)
    read_calls = read_queries = read_answers = 0
    quick, general = calls.replica(2), without_readers(calls.replica(2))
    for index, (method, _, command) in enumerate(calls.generate(150), 1):
        if command is None:
            continue
        read_calls += is_usual(quick, command)
        read_queries += any(usual.read(as_query(command)) for usual in quick._usual_queries.values())
        observed = execute(quick, index, command)
        assert observed == execute(general, index, command), command
        if observed[1] != "RecursionError":
            answer = general.apply(oarlock.Entry(index, 1, index, command))
            for tried in (answer, damaged(calls.rng, answer), pack(changed(calls.rng, unpack(answer)))):
                if (read := outcome(method.read_answer, tried)) != "None" and not read.startswith("("):
                    assert read == outcome(method.decode_result, decode_answer(tried))
                elif (result := method.read_answer(tried)) is not None:
                    assert calls.program.describe(result[0]) == calls.program.describe(method.decode_result(decode_answer(tried)))
                    read_answers += 1
    assert read_calls > 20 and read_queries > 5 and read_answers > 20


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.usefixtures("recwarn")  # Some values lose an attribute.
def test_writers_agree_with_the_converters_on_generated_types(seed, monkeypatch):
    monkeypatch.setattr(oarlock._classes._lint._sent_values, "_require_whole", lambda *_: None)  # It runs after either of them.
    def general(method, value):
        return pack({"Method": method.name, "Args": {"Value": encoder(method.arguments["value"].type, True)(value), "Count": 1}})

    def general_answer(method, value):
        return pack(["", encoder(method.result)(value)])

    calls = Calls(seed, domain=seed % 2 == 1, ordinary=seed % 3 == 2)
    for step in range(60):
        number = step % len(calls.shapes)
        method = get_model(calls.kind).methods[f"put{number}"]
        value = edged(calls.rng, calls.program, calls.program.value(calls.shapes[number], str(step), 0))
        assert without_argument(outcome(method.encode_call, (value,), {})) == without_argument(outcome(general, method, value))
        assert outcome(method.write_answer, value) == outcome(general_answer, method, value)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.usefixtures("recwarn")  # Some values lose an attribute.
def test_a_call_that_holds_no_default_is_the_same_under_every_schema(seed):
    calls, outcomes = Calls(seed, domain=seed % 2 == 1, ordinary=seed % 3 == 2), set()
    for step in range(60):
        number = step % len(calls.shapes)
        method = get_model(calls.kind).methods[f"put{number}"]
        call = method.encode_call((calls.program.value(calls.shapes[number], str(step), 0), step % 5), {})
        sent, shortened = unpack(call)["Args"], unpack(call)["Args"]
        Schema(item for item in items_of(method.call) if " field=" not in item).omit_defaults(method.call, shortened, method.call.path)
        outcomes.add(may_hold := may_hold_default(method.call, sent))
        assert may_hold or pack(shortened) == pack(sent), call
    assert outcomes == {False, True}


def test_a_rejected_call_asks_for_the_schema_only_if_it_can_omit_a_default():
    old, new = make_dataclass("Point", [("x", int)]), make_dataclass("Point", [("x", int), ("y", int, 0)])
    client, queries = OneReplica(holder(list[old], [])), []
    with upgraded(client, holder(list[new], [])) as held:
        client.before_query = queries.append
        with pytest.raises(oarlock.RejectedError, match="Y"):
            held.put([new(1, 2)])
        assert not queries
        assert held.put([new(1)]) == [new(1)]
        assert len(queries) == 1


@pytest.mark.parametrize("wrap", [lambda hint: Optional[list[hint]], lambda hint: dict[int, hint]])
def test_types_nest_more_deeply_than_pythons_blocks(wrap):
    hint, value = int, 1
    for _ in range(25):
        hint = wrap(hint)
        value = {1: value} if hint.__origin__ is dict else [value]
    with OneReplica(holder(hint, value)).connect() as held:
        assert [held.put(value), held.put(value), held.get(), held.get()] == [value] * 4


def test_repeated_queries_leave_no_keys_in_a_defaultdict():
    @oarlock.replicated
    @dataclass
    class Counts:
        counts: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))

        @oarlock.query
        def size(self, key: str) -> int:
            return self.counts[key] + len(self.counts)

    with OneReplica(Counts).connect() as counts:
        assert [counts.size(key) for key in "abc"] == [1, 1, 1]


def spoil(rng, program, value):
    """Gives some objects an attribute that is not a field, and makes some lists hold their first item twice."""
    records = {cls: record for record, cls in program.classes.items()}
    record = records.get(type(value))
    if record is not None:
        inner = [getattr(value, member.name(0)) for member in program.members(record)]
    else:
        inner = list(value.values() if type(value) is dict else value if type(value) in (list, tuple) else ())
    for item in inner:
        spoil(rng, program, item)
    if rng.random() < 0.15 and is_dataclass(value) and hasattr(value, "__dict__"):
        vars(value)["extra"] = rng.choice([None, 0, [], "a"])
    if rng.random() < 0.3 and type(value) is list and value and type(value[0]).__hash__ in (None, object.__hash__):
        value.append(value[0])


@pytest.mark.parametrize("seed", SEEDS)
def test_a_generated_argument_is_refused_or_gets_a_warning_exactly_if_it_would_arrive_changed(seed, monkeypatch):
    calls = Calls(seed, domain=seed % 2 == 1)
    program, methods, outcomes = calls.program, get_model(calls.kind).methods, set()
    for step in range(80):
        number = step % len(calls.shapes)
        method, value = methods[f"put{number}"], program.value(calls.shapes[number], str(step), 0)
        spoil(calls.rng, program, value)
        with warnings.catch_warnings(record=True):
            is_refused = "would lose" in outcome(method.encode_call, (value,), {})
        with monkeypatch.context() as patch, warnings.catch_warnings(record=True) as caught:
            patch.setattr(oarlock._classes._lint._sent_values, "_require_whole", lambda *_: None)
            # Add a new check, because each shows a warning only once.
            call = checking_calls(method.encode_call, method.arguments, True)((value,), {})
        is_changed = program.describe(method.decode_arguments(unpack(call)["Args"])["value"]) != program.describe(value)
        assert (is_refused or bool(caught)) == is_changed, value
        outcomes.add(is_changed)
    assert seed > 5 or outcomes == {False, True}


class Sparse(pydantic.BaseModel):
    size: int = 0
    name: str = ""
    is_new: bool = False


def test_the_readers_of_calls_and_answers_keep_each_choice_of_set_fields():
    given = {"size": 1, "name": "a", "is_new": True}
    choices = [set(names) for count in range(4) for names in itertools.combinations(given, count)]
    random.Random(SEED).shuffle(choices)
    client = OneReplica(holder(list[Sparse], []), "level 3")
    with client.connect() as proxy:
        returned = proxy.put([Sparse(**{name: given[name] for name in names}) for names in choices])
    assert is_usual(client.replica, client.commands[-1])
    assert [each.model_fields_set for each in client.replica.state.value] == [each.model_fields_set for each in returned] == choices


def test_a_batch_of_usual_calls_ends_at_its_limits():
    replica = oarlock.Replica(Recorder)
    replica._set_level(3)  # Only a server passes batches.
    replica.change_schema(replica.schema())
    entries = [oarlock.Entry(1, 1, 1, pack({"Method": "anything", "Args": {"Key": b"", "Value": bytes(_header.PARTIAL_RESULT_BYTES // 2)}}))] * 3
    replica.apply(entries[0])
    assert len(replica._apply_usual(entries, float("inf"))) == 2
    assert len(replica._apply_usual(entries, 0)) == 1


def test_a_batch_counts_the_calls_and_the_refusals_of_each_method():
    @oarlock.replicated
    @dataclass
    class Divider:
        @oarlock.command
        def divide(self, by: int) -> int:
            return 6 // by

        @oarlock.command
        def modulo(self, by: int) -> int:
            return 6 % by

    replica, rng = oarlock.Replica(Divider), random.Random(SEED)
    replica._set_level(3)
    replica.change_schema(replica.schema())
    calls = [("divide", 1), ("modulo", 1), *((rng.choice(["divide", "modulo"]), rng.randrange(3)) for _ in range(50))]
    entries = [oarlock.Entry(1, 1, 1, replica.model.methods[name].encode_call((by,), {})) for name, by in calls]
    for entry in entries[:2]:
        replica.apply(entry)
    assert len(replica._apply_usual(entries[2:], float("inf"))) == 50
    counted = {usage["name"]: (usage["executed"], usage["refused"]) for usage in replica._usage_report()["commands"]}
    assert counted == {name: (calls.count((name, 1)) + calls.count((name, 2)), calls.count((name, 0))) for name in ("divide", "modulo")}


def test_names_enter_generated_code_only_as_data():
    def put(self, item):
        return item

    item = make_dataclass("Item'\n", [("data", int), ("at", str), ("v1", int), ("pack", int)])
    put.__annotations__ = {"item": item, "return": item}
    name = "put'\"\n)"
    replica, value = oarlock.Replica(oarlock.replicated(make_dataclass("Shelf", [], namespace={name: oarlock.command(put)}))), item(1, "a", 2, 3)
    method = replica.model.methods[name]
    for index in (1, 2):  # The second call has a reader.
        assert method.read_answer(replica.apply(oarlock.Entry(index, 1, 1, method.encode_call((value,), {})))) == (value,)


@pytest.fixture
def asked(monkeypatch):
    """The commands that the library has asked a Replica to admit."""
    commands, admit = [], oarlock.Replica._admit_alike
    monkeypatch.setattr(oarlock.Replica, "_admit_alike", lambda self, command: commands.append(command) or admit(self, command))
    return commands


def finalized_client(cluster):
    client = cluster.client()
    wait_until(lambda: client.upgrade(timeout=TIMEOUT).level == 4)
    return client


def test_the_library_admits_by_shape_only_what_the_general_code_admits(asked):
    rng, general = random.Random(1), without_readers(oarlock.Replica(Recorder))
    with Cluster(lambda: oarlock.Replica(Recorder)) as cluster:
        client = finalized_client(cluster)
        commands = [random_command(rng) for _ in range(600)]
        for command in [*commands, pack({"Method": "checked", "Args": {"Amount": "no number"}})]:
            assert outcome(client.propose, command, TIMEOUT).startswith("RejectedError") == (outcome(general.admit, command) != "None"), command
        assert 300 < len(asked) < 550
        for length in (1, 40):
            asked.clear()
            client.propose(pack({"Method": "lists", "Args": {"Lines": [], "Rows": [[1] * length] * length}}), TIMEOUT)
        assert not asked


def test_the_library_asks_again_after_the_schema_has_changed(asked):
    def program(*fields):
        def add(self, count: int) -> int:
            return count

        kind = oarlock.replicated(make_dataclass("Sum", fields, namespace={"add": oarlock.command(add)}))
        return lambda: oarlock.Replica(kind)

    def is_asked(client):
        asked.clear()
        client.propose(pack({"Method": "add", "Args": {"Count": 1}}), TIMEOUT)
        return bool(asked)

    with Cluster(program()) as cluster:
        client, newer = finalized_client(cluster), program(("total", int, 0))
        client.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)
        cluster.set_machine(newer)
        for server in (1, 2, 3):
            cluster.stop(server)
            cluster.start(server)
            cluster.settle(TIMEOUT)
        wait_until(lambda: not is_asked(client))
        client.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
        wait_until(lambda: is_schema_of(decode_answer(client.query(pack({"Method": "", "Schema": True}), TIMEOUT))["Schema"], newer().schema()))
        assert is_asked(client)


def test_a_subclass_of_replica_sees_every_command():
    admitted, applied = [], []

    class Watching(oarlock.Replica):
        def admit(self, command):
            admitted.append(command)
            return super().admit(command)

        def apply(self, entry):
            applied.append(entry.command)
            return super().apply(entry)

    commands = [pack({"Method": "scalars", "Args": {**USUAL["scalars"], "Count": count}}) for count in range(5)]
    with Cluster(lambda: Watching(Recorder)) as cluster:
        client = finalized_client(cluster)
        for command in commands:
            client.propose(command, TIMEOUT)
    assert set(admitted) == set(applied) == set(commands)


def test_equal_admitted_commands_do_not_share_their_arguments():
    @oarlock.replicated
    @dataclass
    class Grower:
        @oarlock.command
        def grow(self, lists: list[Any]) -> int:
            lists[0].append(0)
            return len(lists[0])

    replica, command = oarlock.Replica(Grower), pack({"Method": "grow", "Args": {"Lists": [[]]}})
    replica.admit(command)
    replica.admit(command)
    assert [decode_answer(replica.apply(oarlock.Entry(index, 1, index, command))) for index in (1, 2)] == [1, 1]


def test_admission_does_not_change_the_call_that_it_keeps():
    def program(*fields):
        item = make_dataclass("Item", [("count", int), *fields])

        def put(self, items, label=""):
            return len(items)

        put.__annotations__ = {"items": list[item], "label": str, "return": int}
        return oarlock.Replica(oarlock.replicated(make_dataclass("Shelf", [], namespace={"put": oarlock.command(put)})))

    # The check adds the default of a missing label, and removes the size that this program lacks.
    replica, rng = program(), random.Random(1)
    replica.change_schema(program(("size", int, 0)).schema())
    for _ in range(50):
        items = [{"Count": rng.randrange(9), **rng.choice([{}, {"Size": 0}])} for _ in range(rng.randrange(3))]
        sent = {"Items": items, **rng.choice([{}, {"Label": "a"}])}
        command = pack({"Method": "put", "Args": sent})
        replica.admit(command)
        assert replica._admitted.take(command) == ("put", sent)


def test_a_call_is_bound_and_encoded_as_by_the_signature():
    method, rng, valid = get_model(Recorder).methods["scalars"], random.Random(1), 0
    values = {"count": 7, "share": 0.25, "name": "n", "on": True, "other": 1}
    for _ in range(1000):
        arguments = tuple(values.values())[: rng.randrange(4)]
        named = dict(rng.sample(sorted(values.items()), rng.randrange(4)))
        try:
            bound = method.signature.bind(None, *arguments, **named)
        except TypeError as error:
            assert outcome(method.encode_call, arguments, named) == f"TypeError: scalars: {error}"
            continue
        bound.apply_defaults()
        sent = {name.title(): value for name, value in bound.arguments.items() if name != "self"}
        assert method.encode_call(arguments, named) == pack({"Method": "scalars", "Args": sent})
        valid += 1
    assert valid > 100


def test_single_values_are_encoded_and_decoded_as_inside_a_list():
    def read(data: bytes) -> tuple[Any, int]:
        reader = Reader(data)
        reader.offset = 1
        return reader.read_value(1), reader.offset

    rng = random.Random(1)
    for value in [*OTHERS, "x" * 31, "x" * 32, *(random_value(rng, 3) for _ in range(500))]:
        data = pack([value])
        assert b"\x91" + pack(value) == data
        for tried in (data, data[:-1], damaged(rng, data)):
            assert outcome(unpack_at, tried, 1, 1) == outcome(read, tried)
        assert decode_answer(pack(["", value])) == value
        with pytest.raises(ValueError):
            decode_answer(pack(["", value]) + b"\0")


def test_an_integer_has_its_shortest_encoding():
    ranges = [(1, -32, 127), (2, -(2**7), 2**8 - 1), (3, -(2**15), 2**16 - 1), (5, -(2**31), 2**32 - 1), (9, -(2**63), 2**64 - 1)]
    for size, lowest, highest in ranges:
        for inside, outside in ((lowest, lowest - 1), (highest, highest + 1)):
            assert len(pack(inside)) == size < len(pack(outside))
            assert (unpack(pack(inside)), unpack(pack(outside))) == (inside, outside)
