"""Generates classes that oarlock 0.6.0 accepts, with types that it refuses in places where it skips an annotation or
needs none. It also runs with the package of that release."""

import collections
import dataclasses
import fractions
import io
import ipaddress
import pathlib
import random
from collections.abc import Iterable
from typing import Any, Generic, Optional, TypeVar

from generated_calls import outcome
from typing_extensions import Self

import oarlock
from oarlock._msgpack import pack

T = TypeVar("T")
Pair = collections.namedtuple("Pair", "left right")


@dataclasses.dataclass(frozen=True)
class Seat:
    row: int


@dataclasses.dataclass
class Box(Generic[T]):
    item: T


class SeatBox(Box[Seat]):
    pass


@dataclasses.dataclass
class Bag:
    items: list


VALUES = [
    (int, 1), (Seat, Seat(1)), (Any, (1, 2)), (list, [1]), (object, Seat(2)), (T, 1), (Optional[Self], None), (Box[Seat], Box(Seat(3))),
    (SeatBox, SeatBox(Seat(4))), (Bag, Bag([])), (Pair, Pair(1, 2)), (Iterable[Seat], []), (pathlib.Path, pathlib.Path("a")),
    (ipaddress.IPv4Address, ipaddress.IPv4Address(1)), (fractions.Fraction, fractions.Fraction(1, 2)), (bytearray, bytearray(1)),
    (collections.OrderedDict[str, Seat], collections.OrderedDict()), (dict[float, Seat], {0.5: Seat(5)}), (dict[Seat, int], {Seat(6): 1}),
    (dict[tuple[int, float], Seat], {}),
]  # fmt: skip


def _random_value(rng):
    hint, value = rng.choice(VALUES)
    return rng.choice([(hint, value), (list[hint], [value]), (tuple[hint, Seat], (value, Seat(0)))])


def _replica(rng):
    (result_hint, result), (detail_hint, detail), (_, attribute), (_, stored) = (_random_value(rng) for _ in range(4))
    error = type("Refused", (Exception,), {"__annotations__": {"detail": detail_hint}})

    def read(self):
        return result

    def refuse(self) -> None:
        raise error(detail)

    def store(self) -> Any:
        self.anything = stored
        return stored

    def __post_init__(self):
        self.attribute = attribute

    read.__annotations__ = {"return": result_hint} if rng.random() < 0.9 else {}
    members = {"read": property(oarlock.query(read)), "refuse": oarlock.command(refuse), "store": oarlock.command(store), "__post_init__": __post_init__}
    return oarlock.Replica(oarlock.replicated(errors=[error])(dataclasses.make_dataclass("State", [("anything", Any, None)], namespace=members)))


def print_history(first, count):
    for seed in range(first, first + count):
        replica = _replica(random.Random(seed))
        print(seed, replica.schema(), outcome(replica.query, pack({"Method": "read", "Args": {}})))
        for name in ("refuse", "store"):
            print(outcome(replica.apply, oarlock.Entry(1, 1, 1, pack({"Method": name, "Args": {}}))), outcome(replica.state_hash))
            print(outcome(replica.snapshot, data := io.BytesIO()), data.getvalue(), replica._inspection()["attribute_hash"])
