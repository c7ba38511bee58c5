"""A class with a table is atomic from level 3, and a result above the limit undoes its command."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import enum
import logging
import random
from decimal import Decimal
from typing import Any, NamedTuple, Optional, Union

import pytest
from conftest import SEED, TIMEOUT
from one_replica import OneReplica, announce, start

import oarlock
from oarlock import Table
from oarlock._running import running
from oarlock._values._schema import ProgramMismatch

LIMIT = 2000


def ledger(has_table: bool = True, **options: Any) -> Any:
    @oarlock.replicated(**options)
    class Ledger:
        def __init__(self) -> None:
            if has_table:
                self.rows: Table[int, int] = Table()
            self.count: int = 0

        @oarlock.command
        def add(self, key: int, ending: str = "returns", size: int = 0) -> bytes:
            self.count += 1
            self.rows[key] = self.count
            if ending == "raises":
                raise LookupError("x" * size)
            result: Any = object() if ending == "has no type" else b"x" * size
            return result

        @oarlock.query
        def show(self) -> tuple[int, dict[int, int]]:
            return self.count, dict(self.rows)

    return Ledger


def is_undone(target: Any) -> bool:
    before = target.show()
    pytest.raises(LookupError, target.add, 1, "raises")
    return bool(target.show() == before)


@pytest.mark.parametrize("options, by_level", [({}, [False, True]), ({"atomic": True}, [True, True]), ({"atomic": False}, [False, False])])
def test_the_default_begins_at_the_rise_and_an_option_holds_at_each_level(options: Any, by_level: list[bool], monkeypatch: Any) -> None:
    client = OneReplica(ledger(**options))
    plain = client.kind()
    with client.connect() as served:
        for level, expected in zip((2, 3), by_level):
            announce(client.replica, client.replica.schema(), level)
            monkeypatch.setattr(running, "host_level", level)  # An application's own state machine may hold the plain object.
            assert is_undone(served) == is_undone(plain) == expected


class Point(NamedTuple):
    x: int = 0


@dataclasses.dataclass(frozen=True)
class Frozen:
    tags: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Tagged:
    tags: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Total:
    cents: int = 0


Stage = enum.Enum("Stage", "OPEN")
UNCHANGING = [
    (Optional[int], None), (Union[int, str], 0), (Decimal, Decimal(0)), (datetime.date, datetime.date.min), (Stage, Stage.OPEN),
    (tuple[int, str], (0, "")), (Point, Point()), (Frozen, Frozen()),
]  # fmt: skip
MUTABLE = [(list[int], []), (dict[str, int], {}), (bytearray, bytearray()), (Total, Total()), (Tagged, Tagged()), (Any, 0), (tuple[list[int]], ([],))]


def beside_a_table(hint: Any = int, value: Any = 0, attribute: Any = 0) -> Any:
    def set_attribute(self: Any) -> None:
        self.extra = attribute

    fields = [("rows", Table[int, int], dataclasses.field(default_factory=Table)), ("other", hint, dataclasses.field(default_factory=lambda: value))]
    return dataclasses.make_dataclass("State", fields, namespace={"__post_init__": set_attribute})


@pytest.mark.parametrize("hint, value", UNCHANGING)
def test_a_value_that_cannot_change_needs_no_option(hint: Any, value: Any) -> None:
    kind = oarlock.replicated(beside_a_table(hint, value, logging.getLogger("shop")))
    assert "state atomic=from-level-3" in oarlock.Replica(kind).schema()


@pytest.mark.parametrize(
    "arguments, options, name",
    [*((each, {}, "State.other") for each in MUTABLE), ((int, 0, []), {}, "State.extra"), ((), {"local": ["extra"]}, "the local State.extra")],
)
def test_anything_mutable_beside_a_table_needs_a_choice(arguments: Any, options: Any, name: str) -> None:
    refusal = pytest.raises(TypeError, oarlock.replicated(**options), beside_a_table(*arguments))
    refusal.match(f"but {name} can change.*atomic=True.*atomic=False")
    for choice in True, False:
        assert oarlock.replicated(atomic=choice, **options)(beside_a_table(*arguments))


@pytest.mark.parametrize("before", [{}, {"atomic": True}])
def test_a_release_that_would_end_atomicity_must_say_so(before: Any) -> None:
    items = oarlock.Replica(ledger(**before)).schema()
    silent, explicit = (oarlock.Replica(ledger(False, dropped=["rows"], **options)) for options in ({}, {"atomic": False}))
    pytest.raises(ProgramMismatch, start, silent, items, 3).match("atomic=True.*atomic=False")
    assert start(explicit, items, 3)._inspection()["schema_blocker"] == ""


def test_a_running_replica_that_meets_an_atomic_schema_does_not_stop_but_blocks_the_activation() -> None:
    client = OneReplica(ledger(False, dropped=["rows"]), "level 3")
    with client.connect() as served:
        pytest.raises(AttributeError, served.add, 1)
    announce(client.replica, oarlock.Replica(ledger()).schema(), 3)
    assert "atomic=False" in client.replica._inspection()["schema_blocker"]


def test_a_release_without_the_option_becomes_active_only_at_level_3() -> None:
    items = oarlock.Replica(ledger(atomic=True)).schema()
    blockers = [start(oarlock.Replica(ledger()), items, level)._inspection()["schema_blocker"] for level in (2, 3)]
    assert "only from level 3" in blockers[0] and not blockers[1]


@pytest.mark.parametrize("rules, options", [("finalized", {"atomic": True}), ("level 3", {"atomic": False})])
def test_a_large_result_stays_below_level_3_and_in_a_class_that_is_not_atomic(rules: str, options: Any) -> None:
    client = OneReplica(ledger(**options), rules)
    client.replica._limit_results(LIMIT)
    with client.connect() as served:
        assert len(served.add(1, size=LIMIT)) == LIMIT and served.show() == (1, {1: 1})


@pytest.mark.seeded
def test_a_server_has_the_state_of_only_the_commands_that_have_succeeded(make_config: Any) -> None:
    rng, kind, config = random.Random(SEED), ledger(), make_config(kind="segments", **{"limits.result_bytes_max": LIMIT})
    reference, largest = OneReplica(kind, "level 3"), LIMIT - 5  # An answer has so many bytes beside its value.
    for _ in range(2):
        with oarlock.serve(kind, config, 1, timeout=TIMEOUT) as served, reference.connect() as expected:
            calls = [(ending, size) for ending in ("returns", "raises", "has no type") for size in (0, largest, largest + 1, 9 * LIMIT)]
            for ending, size in rng.sample(calls, len(calls)):
                key, is_large = rng.randrange(4), size > largest or (size and ending == "raises")
                refusal = contextlib.nullcontext() if ending == "returns" else pytest.raises((LookupError, TypeError))
                if is_large and ending != "has no type":
                    refusal = pytest.raises(ValueError, match=rf"was undone, .* more than {LIMIT} bytes \(limits.result_bytes_max\)")
                with refusal:
                    served.add(key, ending, size)
                    expected.add(key)
                assert served.show() == expected.show()
            assert oarlock.node_of(served).server.status()["groups"][0]["upgrade"]["atomic"] == "on"
