"""Value types, parts, options, waiting, asyncio, decoded calls and simulation of replicated classes."""

from __future__ import annotations

import asyncio
import datetime
import enum
import itertools
import linecache
import random
import re
import sys
import types
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, Optional
from uuid import UUID

import pytest
from conftest import HERE, STABLE_LEADER, TIMEOUT, wait_until
from one_replica import OneReplica

import oarlock
import oarlock.aio
from oarlock import Consistency
from oarlock._msgpack import pack, unpack
from oarlock._values._codecs import Rules, decoder, encoder
from oarlock._values._describer import Describer
from oarlock.collections import Counter, Dict, Queue, Set
from oarlock.testing import CheckFailed, Cluster, simulate_calls


class State(enum.Enum):
    OPEN = enum.auto()
    PAID = enum.auto()


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2
    ALL = 3


@dataclass
class Invoice:
    amount: Decimal
    due: datetime.datetime
    state: State = State.OPEN


@oarlock.replicated
@dataclass
class Ledger:
    invoices: dict[UUID, Invoice] = field(default_factory=dict)

    @oarlock.command
    def put(self, number: UUID, invoice: Invoice) -> Decimal:
        self.invoices[number] = invoice
        oarlock.changed(str(number))
        return sum(invoice.amount for invoice in self.invoices.values())

    @oarlock.command
    def mark(self, number: UUID, state: State = State.PAID) -> None:
        self.invoices[number].state = state
        oarlock.changed(str(number))

    @oarlock.command
    def first(self) -> UUID:
        return next(iter(self.invoices))

    @oarlock.query
    def paid(self, number: UUID) -> Invoice:
        if number not in self.invoices or self.invoices[number].state is not State.PAID:
            raise oarlock.NotYet(str(number))
        return self.invoices[number]


@oarlock.replicated
@dataclass
class Branch:
    ledger: Ledger = oarlock.part(Ledger)
    visits: Counter = oarlock.part(Counter)


@oarlock.replicated
@dataclass
class Firm:
    branch: Branch = oarlock.part(Branch)
    visits: Counter = oarlock.part(Counter)
    tags: Set = oarlock.part(Set)
    notes: Dict = oarlock.part(Dict)
    hidden: Queue = field(default_factory=Queue)

    @oarlock.command
    def visit(self) -> int:
        return self.visits.add() + self.branch.visits.add()


ONE, UTC = UUID(int=1), datetime.timezone.utc
INVOICE = Invoice(Decimal("19.90"), datetime.datetime(2030, 1, 2, 3, 4, 5, 6, UTC))


# ---- Value types ----


def codec(cls):
    t = Describer(Ledger, (), {}).describe(cls, "command x/1.X", "x")
    return encoder(t), decoder(t, Rules.CALL)


@pytest.mark.parametrize(("value", "written"), [
    (State.PAID, "PAID"), (Rights.ALL, "READ|WRITE"), (Rights(0), ""), (INVOICE.due, "2030-01-02T03:04:05.000006+00:00"),
    (datetime.datetime(1, 1, 1), "0001-01-01T00:00:00"), (datetime.date(2024, 2, 29), "2024-02-29"), (datetime.time(7, 5), "07:05:00"),
    (datetime.timedelta(seconds=-1.5), -1_500_000_000), (Decimal("1.50"), "1.50"), (Decimal("-1e30"), "-1E+30"),
    (ONE, "00000000-0000-0000-0000-000000000001"),
])  # fmt: skip
def test_the_written_form_of_a_value_is_fixed(value, written):
    encode, decode = codec(type(value))
    assert encode(value) == written and repr(decode(written)) == repr(value)


def test_the_times_of_a_go_program_are_accepted():
    assert codec(datetime.datetime)[1]("2030-01-02T03:04:05.000006999Z") == INVOICE.due


def test_random_times_keep_their_value_and_offset():
    rng, (encode, decode) = random.Random(1), codec(datetime.datetime)
    for _ in range(500):
        zone = rng.choice([None, datetime.timezone(datetime.timedelta(seconds=rng.randrange(-86399, 86400)))])
        value = (datetime.datetime.min + datetime.timedelta(microseconds=rng.randrange(10 ** rng.randrange(18)))).replace(tzinfo=zone)
        assert repr(decode(encode(value))) == repr(value)


@pytest.mark.parametrize(("cls", "written"), [
    (State, "LATE"), (State, 1), (State, ""), (Rights, "READ|"), (datetime.date, "20240229"), (datetime.date, "2023-02-29"),
    (datetime.datetime, "2030-01-02"), (datetime.datetime, "2030-01-02 03:04:05"), (datetime.time, "24:00:00"),
    (datetime.time, "01:00:00+24:00"), (datetime.timedelta, 1 << 90), (datetime.timedelta, True), (Decimal, "NaN"), (Decimal, "1_0"),
    (Decimal, "1\n"), (Decimal, "١"), (Decimal, 1.5), (Decimal, "1E9999999999999999999"), (UUID, "0" * 32), (dict[State, int], {"LATE": 1}),
])  # fmt: skip
def test_a_malformed_value_is_rejected_and_would_stop_no_replica(cls, written):
    def take(self, value): ...

    take.__annotations__ = {"value": cls, "return": None}
    kind = oarlock.replicated(make_dataclass("Taker", [], namespace={"take": oarlock.command(take)}))
    command = pack({"Method": "take", "Args": {"Value": written}})
    with pytest.raises(oarlock.RejectedError, match="TypeError"):
        oarlock.Replica(kind).admit(command)
    assert unpack(oarlock.Replica(kind).apply(oarlock.Entry(1, 1, 0, command)))[0].startswith("TypeError")
    with pytest.raises(TypeError):
        codec(cls)[1](written)


@pytest.mark.parametrize(("cls", "value"), [(datetime.date, INVOICE.due), (Decimal, 0.1), (Decimal, Decimal("NaN")), (State, "OPEN"), (Rights, Rights(4))])
def test_a_value_that_would_change_is_not_sent(cls, value):
    with pytest.raises(TypeError):
        codec(cls)[0](value)


@pytest.mark.parametrize("rules", ["finalized", "legacy"])
def test_values_pass_through_arguments_state_snapshots_and_results(rules):
    client = OneReplica(Ledger, rules)
    with client.connect() as ledger:
        assert repr(ledger.put(ONE, INVOICE)) == "Decimal('19.90')"
        before = client.replica.state_hash()
        ledger.mark(ONE)
        assert client.replica.state_hash() != before
        client.restart()
        assert ledger.paid(ONE) == Invoice(INVOICE.amount, INVOICE.due, State.PAID) and ledger.first() == ONE


def painter(colours, **options):
    colour = enum.Enum("Colour", colours)

    def paint(self, new):
        self.counts[new] = self.counts.get(new, 0) + 1
        self.anything = new

    paint.__annotations__ = {"new": colour, "return": None}
    fields = [("counts", dict[colour, int], field(default_factory=dict)), ("anything", Any, None)]
    return oarlock.replicated(**options)(make_dataclass("Painter", fields, namespace={"paint": oarlock.command(paint)})), colour


def test_a_member_of_an_enum_is_added_and_removed_like_a_field():
    (old, old_colour), (new, new_colour) = painter("RED"), painter("BLUE RED")  # The value of RED changes.
    first, second = OneReplica(old), OneReplica(new)
    with first.connect() as calls:
        calls.paint(old_colour.RED)
    second.restart(first.snapshot())
    second.replica.set_schema(first.replica.schema(), legacy=False)
    assert second.replica.state.anything is new_colour.RED and second.replica.state_hash() == first.replica.state_hash()
    with second.connect() as calls:
        with pytest.raises(TypeError, match="Colour has no member 'BLUE' in this cluster"):
            calls.paint(new_colour.BLUE)
        second.replica.change_schema(second.replica.schema())
        calls.paint(new_colour.BLUE)
    with pytest.raises(RuntimeError, match=r'dropped=\["Colour.BLUE"\]'):
        first.replica.set_schema(second.replica.schema(), legacy=False)
    third = OneReplica(painter("RED", dropped=["Colour.BLUE"])[0])
    third.replica.set_schema(second.replica.schema(), legacy=False)
    with pytest.raises(RuntimeError, match="the call has the member Colour.BLUE"):
        third.replica.apply(oarlock.Entry(1, 1, 0, second.commands[-1]))
    with pytest.raises(TypeError, match="the snapshot has the member Colour.BLUE"):
        third.restart(second.snapshot())


# ---- Parts ----


@pytest.mark.parametrize("rules", ["finalized", "legacy"])
def test_parts_have_separate_states_and_a_command_changes_several(rules):
    client = OneReplica(Firm, rules)
    with client.connect() as firm:
        assert firm.visits.add(10) == 10 and firm.visit() == 12
        firm.branch.ledger.put(ONE, INVOICE)
        client.restart()
        assert (firm.visits.value(), firm.branch.visits.value(), firm.branch.ledger.first()) == (11, 1, ONE)
        firm.notes |= {"a": 1}
        assert firm.notes == {"a": 1} and not hasattr(firm, "hidden")
        with pytest.raises(AttributeError, match="cannot be replaced"):
            firm.notes = {}


def test_a_part_can_be_added_and_renamed_in_an_upgrade():
    @oarlock.replicated(renamed={"visits": "guests"})
    @dataclass
    class Newer:
        ledger: Ledger = oarlock.part(Ledger)
        guests: Counter = oarlock.part(Counter)
        jobs: Queue = oarlock.part(Queue)

    old, new = OneReplica(Branch), OneReplica(Newer)
    new.replica.set_schema(old.replica.schema(), legacy=False)
    with old.connect() as before, new.connect() as after:
        assert before.visits.add() == after.guests.add() == 1 and old.commands == new.commands
        assert oarlock.decode_call(Newer, old.commands[0]).method == "guests.add"
        with pytest.raises(AttributeError, match=r"jobs\.put is not active.*the class Newer"):
            after.jobs.put(1)
        new.replica.change_schema(new.replica.schema())
        assert after.jobs.put(1) == 1 and after.guests.value() == 1


def test_an_invalid_part_is_refused():
    with pytest.raises(TypeError, match="not a class with"):
        oarlock.part(Invoice)
    with pytest.raises(TypeError, match="cannot be a part"):
        oarlock.part(oarlock.replicated(version=2)(make_dataclass("Versioned", [])))
    with pytest.raises(TypeError, match="must be annotated as Queue"):
        oarlock.replicated(make_dataclass("Outer", [("jobs", Optional[Queue], oarlock.part(Queue))]))


# ---- Options and waiting ----


def test_stop_iteration_reaches_the_caller():
    with OneReplica(Ledger).connect() as ledger, pytest.raises(StopIteration):
        ledger.first()


def test_a_query_waits_until_a_command_marks_its_topic():
    with Cluster(lambda: oarlock.Replica(Branch)) as cluster, oarlock.connect(Branch, cluster.client(), timeout=TIMEOUT) as branch:
        branch.ledger.put(ONE, INVOICE)
        with ThreadPoolExecutor() as threads:
            paid = threads.submit(branch.ledger.paid, ONE)
            with pytest.raises(oarlock.TimeoutError):
                oarlock.using(branch, timeout=0.05).ledger.paid(ONE)
            branch.ledger.mark(ONE)
            assert paid.result(TIMEOUT).state is State.PAID


def test_a_member_without_a_leader_answers_only_stale_local_queries(make_config):
    config = make_config(2)
    with oarlock.serve(Counter, config, 1, timeout=TIMEOUT) as counter:
        local = oarlock.using(counter, local=True)
        with oarlock.serve(Counter, config, 2, timeout=TIMEOUT) as other:
            assert local.value() == 0  # It waits for the election.
            assert other.add(5) == 5 and local.value() == 5
            for total in range(6, 12):
                assert counter.add() == oarlock.using(local, consistency=Consistency.bounded(max_age=3600)).value() == total
        assert oarlock.using(local, consistency=Consistency.STALE).value() == 11
        for unavailable in (oarlock.using(local, timeout=0.05).value, oarlock.using(counter, timeout=0.05).add):
            with pytest.raises(oarlock.TimeoutError):
                unavailable()


def test_using_refuses_invalid_options():
    with OneReplica(Counter).connect() as counter:
        for options in ({"local": True}, {"timeout": -1}, {"consistency": "stale"}):
            with pytest.raises(oarlock.UsageError):
                oarlock.using(counter, **options)
    with pytest.raises(TypeError, match="not in a cluster"):
        oarlock.using(Counter(), timeout=1)


def test_asyncio_has_the_same_methods_as_coroutines(make_config):
    config = make_config(**STABLE_LEADER)

    async def main():
        async with oarlock.aio.serve(Firm, config, 1, timeout=TIMEOUT) as served, oarlock.aio.connect(Firm, config, timeout=TIMEOUT) as firm:
            await oarlock.aio.node_of(served).wait_ready(TIMEOUT)
            assert sorted(await asyncio.gather(*(firm.visits.add() for _ in range(20)))) == list(range(1, 21))
            paid = asyncio.ensure_future(oarlock.using(served, local=True).branch.ledger.paid(ONE))
            with pytest.raises(KeyError):
                await firm.branch.ledger.mark(ONE)
            await firm.branch.ledger.put(ONE, INVOICE)
            await firm.branch.ledger.mark(ONE)
            assert (await paid).amount == INVOICE.amount
            notes = firm.notes
            await notes.setitem("a", 1)
            assert (await notes["a"], await notes.len(), await notes.contains("b"), [key async for key in notes]) == (1, 1, False, ["a"])
            for statement in ("notes['b'] = 2", "del notes['a']", "'a' in notes", "len(notes)", "list(notes)", "notes |= {}"):
                with pytest.raises(TypeError, match="cannot await"):
                    exec(statement, {"notes": notes})

    asyncio.run(main())


def test_asyncio_serves_a_node_of_a_group_that_is_not_finalized(make_config):
    async def main():
        node = oarlock.aio.Node(make_config(testing_keep_level=True), 1, oarlock.Replica(Counter))
        async with oarlock.aio.serve(Counter, node, timeout=TIMEOUT) as counter:
            assert await counter.add() == 1 and oarlock.aio.node_of(counter) is node
            await asyncio.to_thread(wait_until, lambda: 1 in node._client.machine.has)
        with pytest.raises(oarlock.Closed):
            await counter.add()

    asyncio.run(main())


# ---- Decoded calls and simulation ----


def test_logged_commands_are_decoded_into_calls():
    client = OneReplica(Firm, "legacy")
    with client.connect() as firm:
        firm.branch.ledger.put(ONE, INVOICE)
        firm.notes.update(a=1)
    put = ("branch.ledger.put", {"number": ONE, "invoice": INVOICE})
    assert [oarlock.decode_call(Firm, command) for command in client.commands[1:]] == [None, put, ("notes.update", {"other": {"a": 1}})]
    assert oarlock.decode_call(Firm, b"") is None
    assert str(oarlock.decode_call(Counter, pack({"Method": "add", "Args": {"Newer": 1}}))) == "add(count=1)"
    for name, sent, text in (("gone", {}, "no command 'gone'"), ("mark", {}, "lacks the argument number"), ("mark", {"Number": 1}, "UUID")):
        with pytest.raises(TypeError, match=text):
            oarlock.decode_call(Ledger, pack({"Method": name, "Args": sent}))


def test_the_calls_in_a_feed_rebuild_the_object():
    rng, rebuilt = random.Random(1), Ledger()
    with Cluster(lambda: oarlock.Replica(Ledger)) as cluster, oarlock.connect(Ledger, cluster.client(), timeout=TIMEOUT) as ledger:
        for count in range(10):
            number = UUID(int=rng.randrange(4))
            ledger.put(number, Invoice(Decimal(count) / 8, INVOICE.due))
            ledger.mark(number, rng.choice(list(State)))
        cluster.settle(TIMEOUT)
        with cluster.client().feed(1, TIMEOUT) as items:
            for call in itertools.islice(filter(None, (oarlock.decode_call(Ledger, item.command) for item in items)), 20):
                getattr(rebuilt, call.method)(**call.arguments)
        assert repr(rebuilt) == repr(cluster.machine(1).state)


def test_random_calls_of_every_type_pass_the_checks():
    seen = set()
    report = simulate_calls(Branch, invariant=lambda branch: seen.update(branch.ledger.invoices), clusters=0, commands=60)
    assert report.commands == 60 and seen


def test_simulation_reports_a_broken_invariant_as_calls():
    with pytest.raises(CheckFailed, match=r"(?s)invariant does not hold.*as calls:.*visits\.add\(count=-3\)"):
        simulate_calls(Branch, lambda branch, rng: branch.visits.add(-3), invariant=lambda branch: branch.visits.number >= 0, clusters=0)
    with pytest.raises(TypeError, match="called value, which is a query"):
        simulate_calls(Counter, lambda counter, rng: counter.value(), clusters=0)
    with pytest.raises(TypeError, match="must call a command"):
        simulate_calls(Counter, lambda counter, rng: None, clusters=0)


def test_simulation_finds_a_clock_and_an_upgrade_that_changes_results():
    @oarlock.replicated(unchecked=["now"])
    @dataclass
    class Clocked(Counter):
        @oarlock.command
        def now(self) -> datetime.datetime:
            return datetime.datetime.now()

    @oarlock.replicated
    @dataclass
    class Doubled(Counter):
        @oarlock.command
        def add(self, count: int = 1) -> int:
            return super().add(2 * count)

    for kind, previous in ((Clocked, None), (Doubled, Counter)):
        with pytest.raises(CheckFailed):
            simulate_calls(kind, previous=previous, clusters=0, commands=30)


# ---- The guides ----


def examples_of(page, monkeypatch):
    module = types.ModuleType("guide")
    monkeypatch.setitem(sys.modules, "guide", module)
    source = "".join(re.findall(r"```python\n(.*?)```", (HERE.parents[2] / "docs" / page).read_text(), flags=re.S))
    monkeypatch.setitem(linecache.cache, page, (0, None, source.splitlines(keepends=True), page))  # A plain class needs it.
    exec(compile(source, page, "exec"), vars(module))
    return module


def test_the_examples_of_the_guides_work(monkeypatch):
    examples = examples_of("python/types.md", monkeypatch)
    with OneReplica(examples.Mailer).connect() as mailer:
        mailer.jobs.put("a")
        examples.work(mailer)
        assert mailer.sent["a"] > 0
        mailer.resend("a")
        assert "a" not in mailer.sent and mailer.jobs.get(timeout=5) == "a"


def test_mistakes_with_a_proxy_fail_and_name_the_way_out():
    with OneReplica(Ledger).connect() as ledger:
        with pytest.raises(AttributeError, match="change it with a command"):
            ledger.invoices = {}
        with pytest.raises(AttributeError, match="read it with a query"):
            len(ledger.invoices)
        with pytest.raises(TypeError, match=r"paid: .*timeout.*oarlock\.using"):
            ledger.paid(UUID(int=1), timeout=1)
        ledger.note = "not a field"
        assert ledger.note == "not a field" and not hasattr(ledger, "other")

    @oarlock.replicated
    @dataclass
    class Backlog(Queue):
        def unmarked(self) -> None: ...

    with OneReplica(Backlog).connect() as backlog:
        with pytest.raises(AttributeError, match=r"marked with @oarlock\.command"):
            backlog.unmarked()
        for call in (lambda: backlog.get(True, 1), lambda: backlog.get(block=False)):
            with pytest.raises(TypeError, match="only the keyword argument timeout"):
                call()
