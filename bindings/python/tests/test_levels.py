"""A class rises to level 3, on its own or inside another state machine, whichever replicas have restarted."""

from __future__ import annotations

import contextlib
import datetime
import functools
import io
import random
import threading
from dataclasses import dataclass, field

import pydantic
import pytest
from conftest import SEED
from one_replica import announce, snapshot_of

import oarlock
from oarlock._blocking import machine_threads
from oarlock._classes._state_holder import StateHolder
from oarlock._levels import NEWEST, RULES
from oarlock._msgpack import unpack
from oarlock._running import hosting, running
from oarlock.collections import Dict

# The classes have these faults on purpose.
pytestmark = pytest.mark.filterwarnings("ignore:.*(holds a set|holds a value of type (Box|Member)):RuntimeWarning")

HOUSE_RULES = ["quiet"]
parsed_time = functools.partial(pydantic.TypeAdapter(datetime.datetime).validate_python, "2030-01-01T12:00:00+02:00")
MARK = b"\xc1L\3"


@dataclass
class Guest:
    name: str
    nights: int = 0


@dataclass
class Wing:
    rooms: int = 0

    def __post_init__(self):
        self.bell = None

    @oarlock.after_restore
    def rebuild_nothing(self):
        """An atomic class with local attributes needs such a method."""


@oarlock.replicated(atomic=True, local=["by_name", "listeners", "label", "Wing.bell"], unchecked=["look"])
@dataclass
class Hotel:
    guests: list[Guest] = field(default_factory=list)
    favourites: list[Guest] = field(default_factory=list)
    wing: Wing = field(default_factory=Wing)
    bills: oarlock.Table[int, int] = field(default_factory=oarlock.Table)
    words: Dict = oarlock.part(Dict)
    # A snapshot of level 2 changes something about each of these.
    opens: list[datetime.datetime] = field(default_factory=list)
    days: list[datetime.date] = field(default_factory=list)
    rules: list[str] = field(default_factory=list)
    keys: object = None

    def __post_init__(self):
        self.listeners, self.label = [], ""
        self.index()

    @oarlock.after_restore
    def index(self):
        self.by_name = {guest.name: guest for guest in self.guests}

    @oarlock.command
    def stay(self, number: int) -> tuple[int, int, int]:
        name = str(number % 4)
        if name not in self.by_name:
            self.guests.append(Guest(name))
            self.favourites += self.guests[-1:] * (number % 2)
            self.index()
        self.by_name[name].nights += 1
        self.bills[number] = self.bills.get(number, 0) + 1
        self.words[name] = number
        if number == 7:
            raise ValueError("undone")
        for listener in self.listeners:
            listener(number)
        return sum(guest.nights for guest in self.guests), sum(guest.nights for guest in self.favourites), sum(self.bills.values())

    @oarlock.command
    def blur(self, number: int, with_zone: bool) -> None:
        self.opens += [parsed_time()] * with_zone
        self.days = [datetime.date(2030, 1, number + 1)] * 2
        self.rules = HOUSE_RULES
        self.keys = {8 * (number + 2), 8, 0}

    @oarlock.command
    def look(self) -> str:
        return repr((self.opens, len(set(map(id, self.days))), self.rules is HOUSE_RULES, list(self.keys or ())))

    @oarlock.query
    def has_copies(self) -> bool:
        return self.words.copy() is not self.words.entries


@contextlib.contextmanager
def machine_thread(level):
    """Makes this thread look like the one on which a server runs the state machine of a group."""
    machine_threads.add(threading.get_ident())
    try:
        with hosting(level):
            yield
    finally:
        machine_threads.discard(threading.get_ident())


class Member:
    """One replica, with the calls that it gets from a server, or from a wrapper that passes on no schema."""

    def __init__(self, kind, is_wrapped, level, snapshot=None):
        self.kind, self.is_wrapped, self.level = kind, is_wrapped, level
        self.restart(snapshot)

    def restart(self, snapshot):
        self.replica = oarlock.Replica(self.kind)
        if not self.is_wrapped:
            announce(self.replica, None, 0)
            announce(self.replica, self.replica.schema(), self.level)
        if snapshot is not None:
            self.restore(snapshot, self.level)

    def restore(self, snapshot, level):
        self.level = level
        if not self.is_wrapped:
            announce(self.replica, self.replica.schema(), level)
        with machine_thread(level):
            self.replica.restore(io.BytesIO(snapshot))

    def rise(self):
        if not self.is_wrapped:
            if self.level == 2:
                self.replica.change_schema(self.replica.schema())
            announce(self.replica, self.replica.schema(), self.level + 1)
        self.level += 1

    def call(self, name, *arguments, time=1):
        method = self.replica.model.methods[name]
        data = method.encode_call(arguments, {})
        with machine_thread(self.level):
            if method.kind == "query":
                return unpack(self.replica.query(data))
            self.replica.admit(data)
            return unpack(self.replica.apply(oarlock.Entry(1, 1, time, data)))

    def snapshot(self):
        with machine_thread(self.level):
            return snapshot_of(self.replica)

    def state_hash(self):
        with machine_thread(self.level):
            return self.replica.state_hash()


both_kinds = pytest.mark.parametrize("is_wrapped", [False, True], ids=["plain", "wrapped"])


def expected_stay(stays, number):
    """Returns the answer of ``stay``, from the numbers of all earlier calls that have succeeded."""
    if number == 7:
        return ["ValueError: undone", None]
    stays.append(number)
    return ["", [len(stays), sum(each % 2 for each in stays), len(stays)]]


def run_history(rng, is_wrapped):
    """The first member never restarts. ``blur`` runs only below level 3, and ``look`` only at it."""
    members, stays = [Member(Hotel, is_wrapped, rng.choice([1, 2]))], []
    members += [Member(Hotel, is_wrapped, members[0].level) for _ in range(2)]
    backup = None
    for time in range(1, 40):
        level, number, action = members[0].level, rng.randrange(8), rng.random()
        if action < 0.1 and level < 3:
            for member in members:
                member.rise()
        elif action < 0.3:
            member = rng.choice(members[1:])
            before = member.state_hash()
            member.restart(rng.choice(members).snapshot())
            assert member.state_hash() == before
        elif action < 0.35:
            backup = members[0].snapshot(), level, stays.copy()
        elif action < 0.4 and backup:
            stays = backup[2].copy()
            for member in members:
                member.restore(*backup[:2])
                while member.level < level:
                    member.rise()
        elif action < 0.5:
            member = rng.choice(members)  # A query must not raise the level of a wrapped class.
            has_level_1 = not member.snapshot().startswith(MARK) if is_wrapped else level == 1
            assert member.call("has_copies") == ["", not has_level_1]
        elif action < 0.75:
            assert [member.call("stay", number, time=time) for member in members] == [expected_stay(stays, number)] * 3
        else:
            # Only a snapshot of level 1 loses the name of a zone, and nothing reloads a class at the rise to level 2.
            call = ("blur", number, is_wrapped or level == 2) if level < 3 else ("look",)
            first, *others = (member.call(*call, time=time) for member in members)
            assert first[0] == "" and others == [first] * 2
        if rng.random() < 0.3:
            assert len({member.state_hash() for member in members}) == 1
            snapshots = {member.snapshot() for member in members}
            assert len({each.startswith(MARK) for each in snapshots}) == 1
            if members[0].replica._group.rules is NEWEST:
                assert len(snapshots) == 1 and snapshots.pop().startswith(MARK) == is_wrapped


@pytest.mark.seeded
@both_kinds
def test_replicas_that_restart_at_random_equal_one_that_never_does(is_wrapped):
    for seed in range(SEED, SEED + 8):
        run_history(random.Random(seed), is_wrapped)


@both_kinds
def test_the_random_histories_notice_a_missing_reload(is_wrapped, monkeypatch):
    monkeypatch.setattr(StateHolder, "_reload", lambda self, switch_rules: switch_rules())
    with pytest.raises(AssertionError):
        for seed in range(8):
            run_history(random.Random(seed), is_wrapped)


def test_no_rule_of_a_lower_level_holds_at_the_highest():
    assert [name for name, value in vars(NEWEST).items() if value] == ["level"]
    assert oarlock.Replica(Hotel)._group.rules is running.rules is NEWEST is RULES[3]


@both_kinds
def test_the_reload_keeps_the_object_and_what_the_program_has_attached(is_wrapped, caplog):
    member, heard = Member(Hotel, is_wrapped, 2), []
    member.call("stay", 1)
    state, bills, bell = member.replica.state, member.replica.state.bills, threading.Event()
    old_guest, listeners = state.guests[0], state.listeners
    listeners.append(lambda number: heard.append((number, state.label)))
    state.label, state.wing.bell, state.owner = "north", bell, member
    member.rise()
    assert member.call("stay", 5) == ["", [2, 2, 2]]
    assert member.replica.state is state and state.bills is bills and state.guests[0] is not old_guest
    assert state.by_name["1"] is state.guests[0] is state.favourites[0]
    assert heard == [(5, "north")] and state.listeners is listeners and state.wing.bell is bell and state.owner is member
    assert "keeps its objects" not in caplog.text


@oarlock.replicated(local=["handlers", "total", "_text", "by_size"], unchecked=["by_size"])
class Ledger:
    def __init__(self):
        self.amounts: list[list[int]] = []
        self.times: list[datetime.datetime] = []
        self.handlers, self.total, self._text, self.by_size = {"sum": self.sum}, 0, None, {}

    @oarlock.after_restore
    def count(self):
        self.total += sum(map(sum, self.amounts))  # It relies on the constructor's 0.
        self._text = None

    def sum(self):
        return self.total

    @functools.cached_property
    def first(self):
        return self.amounts[0]

    @oarlock.command
    def add(self, amount: int) -> tuple[int, str, bool]:
        self.amounts.append([amount])
        self.times = self.times or [parsed_time()]
        self.total += amount
        self._text = self._text or repr(self.times)
        return self.handlers["sum"](), self._text, self.by_size.setdefault(1, self.amounts[0]) is self.first is self.amounts[0]


@both_kinds
@pytest.mark.parametrize("has_cycle", [False, True])
def test_the_reload_fills_nothing_twice_and_keeps_nothing_that_is_derived_from_the_old_objects(is_wrapped, has_cycle):
    member = Member(Ledger, is_wrapped, 2)
    assert member.call("add", 3) == ["", [3, repr([parsed_time()]), True]]
    state = member.replica.state
    if has_cycle:
        state.parent = state
    member.rise()
    assert member.call("add", 4) == ["", [7, repr(member.replica.state.times), True]]
    assert type(member.replica.state.times[0].tzinfo) is datetime.timezone
    assert (member.replica.state is state) != has_cycle


class Box:
    """A snapshot cannot store it."""

    def __init__(self, items):
        self.items = items


@oarlock.replicated
@dataclass
class Attic:
    items: list[int] = field(default_factory=list)
    thing: object = None

    @oarlock.after_restore
    def check(self):
        if self.thing == "refusal":
            raise OSError("no restore")

    @oarlock.command
    def spoil(self, how: str) -> None:
        setattr(self, "box" if how == "attribute" else "thing", how if how == "refusal" else Box(self.items))

    @oarlock.command
    def add(self) -> int:
        self.items.append(1)
        return len(getattr(self.__dict__.get("box", self.thing), "items", self.items))


@both_kinds
@pytest.mark.parametrize("how", ["field", "attribute", "refusal"])
def test_a_reload_that_fails_keeps_the_state_and_the_replica(is_wrapped, how, caplog):
    member = Member(Attic, is_wrapped, 2)
    member.call("spoil", how)
    items = member.replica.state.items
    member.rise()
    assert member.call("add") == ["", 1] and member.replica.state.items is items
    assert member.replica._group.rules is NEWEST and "Attic keeps its objects" in caplog.text


def test_the_reload_resets_an_inactive_field_and_calls_no_snapshot_of_the_application():
    @oarlock.replicated
    @dataclass
    class Old:
        count: int = 0

        @oarlock.command
        def add(self) -> None:
            self.count += 1

    @oarlock.replicated
    @dataclass
    class New:
        count: int = 0
        extra: int = 0

        @oarlock.command
        def add(self) -> None:
            self.count += 1
            self.extra += 1

    class Guarded(oarlock.Replica):
        snapshot = restore = None

    replica, items = Guarded(New), oarlock.Replica(Old).schema()
    announce(replica, items, 2)
    replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["add"].encode_call((), {})))
    replica.change_schema(items)
    assert replica.state == New(1, 0) and "were discarded" in replica._inspection()["notes"][0]


@oarlock.replicated
@dataclass
class Show:
    seats: list[int] = field(default_factory=list)
    price: float = 0

    def __post_init__(self):
        self.seats.append(1)

    @oarlock.command
    def describe(self) -> str:
        return repr((self.seats, self.price))


@pytest.mark.parametrize("was_used, text", [(False, "([1], 0)"), (True, "([1, 1], 0.0)")])
def test_only_an_unused_wrapped_class_gets_the_initial_state_of_level_3(was_used, text):
    members = [Member(Show, True, 2) for _ in range(3)]
    for member in members if was_used else ():
        assert member.call("describe") == ["", "([1, 1], 0.0)"]
    members[1].restart(members[0].snapshot())
    for member in members:
        member.rise()
        assert member.call("describe") == ["", text]
    assert len({member.snapshot() for member in members}) == 1


def test_a_wrapped_class_takes_its_level_from_each_snapshot_that_it_can_restore():
    member = Member(Hotel, True, 2)
    member.call("stay", 1)
    old, plain = member.snapshot(), Member(Hotel, False, 1)
    plain.call("stay", 1)
    assert old == plain.snapshot()
    member.rise()
    assert member.snapshot() == old
    member.call("stay", 1)
    new = member.snapshot()
    for damaged, text in ((old[:-3], "damaged"), (b"\xc1L", "damaged"), (b"\xc1L\4" + new[3:], "needs level 4")):
        with pytest.raises(ValueError, match=text):
            member.restore(damaged, 3)
        assert member.snapshot() == new
    member.restore(old, 3)
    assert member.snapshot() == old
    # A Durable may load its class before the server starts.
    member.restart(None)
    member.replica.restore(io.BytesIO(new))
    assert member.snapshot() == new
    plain.restore(new, 3)
    assert plain.snapshot() == new[3:] and plain.state_hash() == member.state_hash()
