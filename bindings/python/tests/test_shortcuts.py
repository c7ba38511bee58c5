"""The shortcuts for frequent calls have the same outcomes as the general code."""

from __future__ import annotations

import random
from dataclasses import dataclass, field, make_dataclass
from typing import Any, Optional

import pytest
from test_msgpack import random_value

import oarlock
from oarlock._msgpack import Reader, pack, unpack, unpack_at
from oarlock._replicated import decode_answer, get_model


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


USUAL = {
    "none": {}, "scalars": {"Count": 300, "Share": 1.5, "Name": "a", "On": False}, "anything": {"Key": b"k", "Value": [1]},
    "converted": {"Pair": [1, 2]},
}  # fmt: skip
OTHERS = [None, True, 0, -40, 1 << 40, 1 << 70, 2.0, "", "ä" * 20, b"", [1, 2], {"a": None}]


def outcome(function, *arguments):
    try:
        return repr(function(*arguments))
    except Exception as error:
        return type(error), str(error)


def damaged(rng: random.Random, data: bytes) -> bytes:
    at = rng.randrange(len(data))
    return rng.choice([data[:at], data + b"\0", data[:at] + rng.randbytes(1) + data[at + 1 :]])


def random_command(rng: random.Random) -> bytes:
    name = rng.choice(sorted(USUAL))
    sent = [(key, rng.choice(OTHERS) if rng.random() < 0.2 else value) for key, value in USUAL[name].items() if rng.random() < 0.95]
    if rng.random() < 0.1:
        rng.shuffle(sent)
    if rng.random() < 0.05:
        sent.append(("Other", 1))
    command = pack({"Method": name, "Args": dict(sent)})
    return damaged(rng, command) if rng.random() < 0.3 else command


@pytest.mark.parametrize("inactive", ["nothing", ".Name optional", "scalars/1 field=On", "anything/1.Value any"])
def test_a_replica_admits_and_executes_the_same_with_and_without_its_shortcut(inactive):
    rng, quick, general, shortened = random.Random(1), oarlock.Replica(Recorder), oarlock.Replica(Recorder), 0
    for index in range(1, 4000):
        if index == 1000:
            for replica in (quick, general):
                replica.change_schema([item for item in replica.schema() if not item.endswith(inactive)])
        command = random_command(rng)
        shortened += any(plain.parse(command) is not None for plain in quick._plain.values())
        general._plain.clear()
        assert outcome(quick.admit, command) == outcome(general.admit, command), command
        general._plain.clear()
        general._admitted.take(command)
        entry = oarlock.Entry(index, 1, index, command)
        assert outcome(quick.apply, entry) == outcome(general.apply, entry), command
        assert quick.state.calls[-1:] == general.state.calls[-1:] and quick._time == general._time
    assert 500 < shortened < 3000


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
            assert outcome(method.encode_call, arguments, named) == (TypeError, f"scalars: {error}")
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
