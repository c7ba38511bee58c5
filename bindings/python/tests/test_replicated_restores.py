"""A restore reads whatever a snapshot can write."""

from __future__ import annotations

import contextlib
import datetime
import decimal
import enum
import fractions
import ipaddress
import pathlib
import random
import uuid

import pytest
from conftest import SEED, TIMEOUT
from one_replica import OneReplica, holder

import oarlock
import oarlock.testing
from oarlock._msgpack import pack
from oarlock._values._forms import ALL_FORMS

Rights = enum.IntFlag("Rights", {"READ": 1, "LOOK": 1, "WRITE": 2, "ALL": 7})
NAMES = ["", ".", "..", "..a", "a.", ".a", "./a", "a/.", ".//a", "/", "//", "d/..a", "\udcff", "\0", " "]


def random_path(cls, rng):
    path = cls(*rng.choices(NAMES, k=2))
    for _ in range(rng.randrange(5)):
        with contextlib.suppress(ValueError):
            path = rng.choice([path.joinpath, path.with_name, path.with_stem])(rng.choice(NAMES))
            path = rng.choice([path, path.parent, path.with_suffix("")])
    return path


def random_address(cls, rng):
    bits = cls(0).max_prefixlen
    length = bits if "Address" in cls.__name__ else rng.randint(0, bits)
    number = rng.choice([0, rng.getrandbits(bits), 0xFFFF01020304 % 2**bits])
    if "Network" in cls.__name__:
        number -= number % 2 ** (bits - length)
    text = str(ipaddress.IPv4Address(number)) if bits == 32 else f"{ipaddress.IPv6Address(number)}{rng.choice(['', '%eth0', '%é :'])}"
    return cls(text if "Address" in cls.__name__ else f"{text}/{length}")


def random_value(cls, rng):
    if cls.__module__ == "ipaddress":
        return random_address(cls, rng)
    if issubclass(cls, pathlib.PurePath):
        return random_path(cls, rng)
    offset = datetime.timedelta(seconds=rng.choice([0, 1, -1, 3600, -86399]))
    zone = rng.choice([None, datetime.timezone(offset), datetime.timezone(offset, "named")])
    moment = rng.choice([datetime.datetime.min, datetime.datetime.max, datetime.datetime(999, 1, 2, microsecond=1000)]).replace(tzinfo=zone)
    number = rng.choice([-1, 1]) * rng.getrandbits(rng.choice([1, 64, 900]))
    values = {
        bytearray: [bytearray(rng.randbytes(2))],
        datetime.date: [moment.date()],
        datetime.time: [moment.timetz()],
        datetime.datetime: [moment],
        datetime.timedelta: [datetime.timedelta.min, datetime.timedelta.max, offset / 7],
        decimal.Decimal: [decimal.Decimal(text) for text in ("-0", "NaN7", "-Inf", f"{number}E{rng.choice('+-')}{10 ** rng.randrange(12)}")],
        fractions.Fraction: [fractions.Fraction(number, rng.randint(1, 99))],
        uuid.UUID: [uuid.UUID(int=number % 2**128)],
        Rights: [Rights(rng.randrange(16))],
    }
    return rng.choice(values[cls])


@pytest.mark.seeded
@pytest.mark.parametrize("rules", ["finalized", "level 1"])
@pytest.mark.parametrize("cls", [*ALL_FORMS, Rights])
def test_a_value_with_a_form_keeps_its_text_and_its_hash(cls, rules):
    rng, key = random.Random(SEED), bytes if cls is bytearray else cls
    client = OneReplica(holder(tuple[list[cls], dict[key, int], list], ([], {}, [])), rules)
    values = [random_value(cls, rng) for _ in range(150)]
    keys = {str(value): bytes(value) if cls is bytearray else value for value in values}
    client.replica.state.value = values, dict.fromkeys(keys.values(), 0), values[:50]
    text_of = repr if rules == "finalized" else str  # Level 1 does not store the name of a zone.
    before = [list(map(text_of, part)) for part in client.replica.state.value]
    client.restart()
    assert [list(map(text_of, part)) for part in client.replica.state.value] == before


@pytest.mark.parametrize("text", ["d/.", "/d/./e", "//."])
def test_every_python_restores_a_path_that_only_older_ones_create_and_calls_refuse_it(text):
    client = OneReplica(holder(pathlib.Path, pathlib.Path("usual")))
    snapshot = client.snapshot().replace(pack("usual"), pack(text))
    client.restart(snapshot)
    assert str(client.replica.state.value) == text and client.snapshot() == snapshot
    with pytest.raises(oarlock.RejectedError):
        client.replica.admit(pack({"Method": "put", "Args": {"Value": text}}))


class Seat:
    def __init__(self, hall):
        self.hall = hall


@oarlock.replicated(strict=True)
class Hall:
    def __init__(self):
        self.sold = 0
        self.seats: list[Seat] = [Seat(self)]

    @oarlock.command
    def sell(self) -> int:
        self.seats[0].hall.sold += 1
        return self.sold


def test_a_new_group_restores_its_empty_state_with_a_cycle():
    OneReplica(Hall, "legacy").restart()


def test_the_test_tools_accept_a_cycle_in_the_initial_state():
    with oarlock.testing.Cluster(lambda: oarlock.Replica(Hall), 1) as cluster:
        for sold in (1, 2):
            with oarlock.connect(Hall, cluster.client(), timeout=TIMEOUT) as hall:
                assert hall.sell() == sold
            cluster.crash(1)
            cluster.start()
    oarlock.testing.simulate_calls(Hall, clusters=1, commands=10)
