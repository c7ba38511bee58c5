"""MessagePack: what is written is read, is what others write, and whatever else comes is refused."""

from __future__ import annotations

import random

import pytest

from oarlock._msgpack import DEPTH_MAX, pack, unpack


def any_value(chance: random.Random, depth: int = 0) -> object:
    kind = chance.randrange(9 if depth < 4 else 6)
    if kind < 2:
        return chance.choice([None, True, False, chance.random(), -0.0])
    if kind == 2:
        return chance.choice([1, -1]) * chance.getrandbits(chance.randrange(1, 90))
    if kind in (3, 4):
        return "".join(chr(chance.randrange(32, 0x2000)) for _ in range(chance.choice([3, 31, 40, 300])))
    if kind == 5:
        return chance.randbytes(chance.choice([0, 3, 255, 256, 70000 if depth == 0 else 1]))
    if kind == 6:
        return [any_value(chance, depth + 1) for _ in range(chance.choice([0, 2, 15, 16]))]
    return {chance.choice([chance.randrange(-99, 99), str(chance.random()), b"x"]): any_value(chance, depth + 1) for _ in range(chance.choice([1, 20]))}


def test_every_value_comes_back_and_no_damage_does_harm():
    for seed in range(300):
        chance = random.Random(seed)
        value = any_value(chance)
        data = bytearray(pack(value))
        assert unpack(bytes(data)) == value, seed
        assert type(unpack(bytes(data))) is type(value)
        data[chance.randrange(len(data))] ^= chance.randrange(1, 256)
        for damaged in (data, data[:-1], data + b"\0"):
            try:
                unpack(bytes(damaged))
            except ValueError:
                pass  # and nothing else


def test_it_is_what_the_specification_says():
    value = {"a": [1, -1, 200, -200, 70000, 1 << 40, None, True, 1.5, b"\1", "ä"]}
    known = "81a1619b01ffccc8d1ff38ce00011170cf0000010000000000c0c3cb3ff8000000000000c40101a2c3a4"
    assert pack(value).hex() == known and unpack(bytes.fromhex(known)) == value


def test_what_cannot_be_sent_is_a_type_error():
    deep: list[object] = []
    for _ in range(DEPTH_MAX + 1):
        deep = [deep]
    for value in (object(), {1, 2}, deep, 1j):
        with pytest.raises(TypeError):
            pack(value)
    with pytest.raises(ValueError, match="levels of nesting"):
        unpack(b"\x91" * (DEPTH_MAX + 2) + b"\0")
