"""The MessagePack codec round-trips values, matches the specification, and rejects invalid data."""

from __future__ import annotations

import random

import pytest

from oarlock._msgpack import DEPTH_MAX, pack, unpack


def random_value(rng: random.Random, depth: int = 0) -> object:
    kind = rng.randrange(9 if depth < 4 else 6)
    if kind < 2:
        return rng.choice([None, True, False, rng.random(), -0.0])
    if kind == 2:
        return rng.choice([1, -1]) * rng.getrandbits(rng.randrange(1, 90))
    if kind in (3, 4):
        return "".join(chr(rng.randrange(32, 0x2000)) for _ in range(rng.choice([3, 31, 40, 300])))
    if kind == 5:
        return rng.randbytes(rng.choice([0, 3, 255, 256, 70000 if depth == 0 else 1]))
    if kind == 6:
        return [random_value(rng, depth + 1) for _ in range(rng.choice([0, 2, 15, 16]))]
    return {rng.choice([rng.randrange(-99, 99), str(rng.random()), b"x"]): random_value(rng, depth + 1) for _ in range(rng.choice([1, 20]))}


def test_values_round_trip_and_damaged_data_raises_only_value_error():
    for seed in range(300):
        rng = random.Random(seed)
        value = random_value(rng)
        data = bytearray(pack(value))
        assert unpack(bytes(data)) == value, seed
        assert type(unpack(bytes(data))) is type(value)
        data[rng.randrange(len(data))] ^= rng.randrange(1, 256)
        for damaged in (data, data[:-1], data + b"\0"):
            try:
                unpack(bytes(damaged))
            except ValueError:
                pass  # Any other exception fails the test.


def test_the_encoding_matches_the_messagepack_specification():
    value = {"a": [1, -1, 200, -200, 70000, 1 << 40, None, True, 1.5, b"\1", "ä"]}
    known = "81a1619b01ffccc8d1ff38ce00011170cf0000010000000000c0c3cb3ff8000000000000c40101a2c3a4"
    assert pack(value).hex() == known and unpack(bytes.fromhex(known)) == value


def test_unsupported_values_raise_type_error():
    deep: list[object] = []
    for _ in range(DEPTH_MAX + 1):
        deep = [deep]
    for value in (object(), {1, 2}, deep, 1j):
        with pytest.raises(TypeError):
            pack(value)
    with pytest.raises(ValueError, match="levels of nesting"):
        unpack(b"\x91" * (DEPTH_MAX + 2) + b"\0")
