"""A call that fails reports its cause, and whether it had an effect."""

from __future__ import annotations

import datetime
import os
import pickle
import random
import uuid
from dataclasses import dataclass
from typing import Optional

import pytest
from conftest import TIMEOUT
from one_replica import OneReplica
from test_collections import SEEDS

import oarlock
from oarlock.collections import Empty, PriorityQueue, Queue

KEYS = ["a", "it's", "'a'", "", 1, None, b"a", ("a", 1), uuid.UUID(int=1)]
RESULTS = {
    "right": lambda: 1,
    "wrong type": lambda: 1.5,
    "exception": lambda: 1 // 0,
    "foreign exception": lambda: pickle.loads(b"?"),
    "stop": lambda: next(iter(())),
    "nanoseconds": lambda: datetime.datetime.fromtimestamp(1_700_000_000 * 10**9, datetime.timezone.utc),
}


@oarlock.replicated
@dataclass
class Faulty:
    calls: int = 0
    when: Optional[datetime.datetime] = None
    jobs: Queue = oarlock.part(Queue)
    urgent: PriorityQueue = oarlock.part(PriorityQueue)

    @oarlock.command
    def count(self, result: str) -> int:
        self.calls += 1
        return RESULTS[result]()

    @oarlock.command
    def submit(self, job: uuid.UUID) -> None:
        self.jobs.put(job)
        self.urgent.put([job], 1.0)

    @oarlock.command
    def read_file(self) -> None:
        os.stat("")

    @oarlock.query
    def look_up(self, number: int) -> None:
        raise KeyError(KEYS[number])


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("rules", ["finalized", "level 1", "legacy"])
def test_an_exception_has_applied_exactly_if_the_state_has_changed(rules, seed):
    rng, client = random.Random(seed), OneReplica(Faulty, rules)
    with client.connect() as faulty:
        calls = [
            lambda: faulty.count(rng.choice([*RESULTS, "unknown", 1.5, None])), faulty.count, faulty.jobs.clear,
            lambda: faulty.look_up(0), lambda: rng.choice([faulty.jobs, faulty.urgent]).get(timeout=0), faulty.jobs.get,
        ]  # fmt: skip
        for _ in range(150):
            faulty.submit(uuid.UUID(int=1))
            before = repr(client.replica.state)
            try:
                rng.choice(calls)()
            except Exception as error:
                assert getattr(error, "applied", False) == (repr(client.replica.state) != before), repr(error)


def test_an_overflow_is_a_result_but_another_system_error_stops_the_replica():
    replica = oarlock.Replica(Faulty)

    def apply(name, *arguments):
        return replica.apply(oarlock.Entry(1, 1, 0, replica.model.methods[name].encode_call(arguments, {})))

    assert b"OSError" in apply("count", "nanoseconds")
    with pytest.raises(FileNotFoundError):
        apply("read_file")


@pytest.mark.parametrize(("rules", "options"), [("finalized", {}), ("finalized", {"timeout": 0}), ("level 1", {"timeout": 0})])
def test_get_keeps_an_item_that_cannot_be_sent(rules, options):
    client = OneReplica(Faulty, rules)
    with client.connect() as faulty:
        faulty.submit(uuid.UUID(int=1))
        for jobs in (faulty.jobs, faulty.urgent):
            with pytest.raises(TypeError, match="stays in the queue.*UUID"):
                jobs.get(**options)
            assert len(jobs) == 1
    assert client.replica.state.jobs.get() == uuid.UUID(int=1)


def test_get_reports_a_cluster_that_fails_during_the_wait():
    client, queries = OneReplica(Queue), []

    def fail_from_the_wait(call):
        queries.append(call["Method"])
        if "_wait_for_item" in queries:
            raise oarlock.NotSentTimeout("no server answered")

    with client.connect() as jobs:
        with pytest.raises(Empty) as empty:
            jobs.get(timeout=0.01)
        client.before_query = fail_from_the_wait
        with pytest.raises(Empty) as down:
            jobs.get(timeout=TIMEOUT)
    assert isinstance(down.value, oarlock.TimeoutError) and not isinstance(empty.value, oarlock.TimeoutError)


@pytest.mark.parametrize("key", KEYS)
def test_a_key_error_reads_as_on_the_server(key):
    with OneReplica(Faulty).connect() as faulty, pytest.raises(KeyError) as raised:
        faulty.look_up(KEYS.index(key))
    assert str(raised.value) == repr(key) and (isinstance(key, uuid.UUID) or raised.value.args == (key,))


def test_the_refusal_of_a_time_zone_names_one_that_works():
    class Zone(datetime.tzinfo):
        pass

    client = OneReplica(Faulty)
    client.replica.state.when = datetime.datetime(2030, 1, 1, tzinfo=Zone())
    with pytest.raises(TypeError, match=r"Faulty\.when .* time zone of type Zone.*timezone\.utc"):
        client.snapshot()


@pytest.mark.parametrize("mark", [oarlock.command, oarlock.query])
def test_an_async_method_is_refused_unless_it_is_marked(mark):
    @dataclass
    class Eager:
        @mark
        async def fetch(self) -> None:
            pass

    with pytest.raises(TypeError, match=r'(?s)Eager.fetch is async.*unchecked=\["fetch"\]'):
        oarlock.replicated(Eager)
    oarlock.Replica(oarlock.replicated(unchecked=["fetch"])(Eager))


def test_get_takes_nothing_while_a_subclass_reports_no_items():
    @oarlock.replicated
    @dataclass
    class Paused(Queue):
        @oarlock.query
        def __len__(self) -> int:
            return 0

    with OneReplica(Paused).connect() as jobs:
        jobs.put(1)
        with pytest.raises(Empty):
            jobs.get(timeout=0)


@dataclass
class Discount:
    percent: int

    def __post_init__(self):
        if self.percent > 100:
            error = ValueError("the discount is too high")
            error.applied = self.percent
            raise error


def test_an_exception_of_the_application_keeps_its_own_applied():
    @oarlock.replicated
    @dataclass
    class Shop:
        @oarlock.command
        def offer(self) -> Discount:
            discount = Discount(0)
            discount.percent = 200
            return discount

    with OneReplica(Shop).connect() as shop, pytest.raises(ValueError) as raised:
        shop.offer()
    assert raised.value.applied == 200


@pytest.mark.parametrize("base", [Exception, AttributeError, oarlock.CommandError])
@pytest.mark.parametrize("text", [lambda self: None, lambda self: {}["missing"], lambda self: f"{self}"])
@pytest.mark.parametrize("declared", [False, True])
def test_an_exception_with_a_faulty_text_reaches_the_caller(base, text, declared):
    faulty = type("Faulty", (base,), {"__init__": lambda self: None, "__str__": text})

    @oarlock.replicated(errors=[faulty] * declared)
    @dataclass
    class Shop:
        @oarlock.command
        def buy(self) -> None:
            raise faulty()

    with OneReplica(Shop).connect() as shop, pytest.raises(faulty if declared else oarlock.CommandError) as raised:
        shop.buy()
    assert raised.value.applied and (declared or raised.value.payload == b"Faulty: <exception str() failed>")
