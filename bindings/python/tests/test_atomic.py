"""What atomic commands undo, refuse and report. test_table_transactions compares them with dicts."""

from __future__ import annotations

import contextlib
import copy
import functools
import time
import warnings
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pydantic
import pytest
from one_replica import OneReplica, announce, upgraded
from test_table import Running, User

import oarlock
from oarlock import Table
from oarlock._msgpack import pack
from oarlock._values._schema import ProgramMismatch


@oarlock.replicated(atomic=True)
@dataclass
class Bank:
    accounts: Table[str, User] = field(default_factory=lambda: Table(indexes=["visits"]))
    jobs: oarlock.collections.Queue = oarlock.part(oarlock.collections.Queue)

    @oarlock.command
    def open(self, name: str) -> None:
        self.accounts[name] = User(500)

    @oarlock.command
    def rename(self, old: str, new: str) -> None:
        self.accounts[new] = self.accounts.pop(old)

    @oarlock.command
    def take(self, name: str, cents: float) -> None:
        self.jobs.put(name)
        self.accounts[name].visits -= int(cents) if cents == int(cents) else cents
        if self.accounts[name].visits < 0:
            raise ValueError("too little")

    @oarlock.command
    def try_to_take(self, name: str, cents: float, again: bool) -> None:
        try:
            self.take(name, cents)
        except ValueError:
            if again:
                raise

    @oarlock.command
    def close(self, name: str) -> int:
        return self.accounts.pop(name)

    @oarlock.query
    def show(self, name: str) -> tuple[int, int]:
        return self.accounts[name].visits, len(self.jobs)

    @oarlock.query
    def account(self, name: str) -> User:
        return self.accounts[name]


@pytest.fixture(params=["plain", "served"])
def bank(request: pytest.FixtureRequest) -> Iterator[Any]:
    with contextlib.nullcontext(Bank()) if request.param == "plain" else OneReplica(Bank).connect() as opened:
        opened.open("ada")
        yield opened


def test_a_row_survives_a_move_to_a_refused_key(bank: Any) -> None:
    pytest.raises(ValueError, bank.rename, "ada", "x" * 5000)
    assert bank.show("ada") == (500, 0)


def test_only_an_exception_that_reaches_the_caller_undoes_a_command(bank: Any) -> None:
    pytest.raises(ValueError, bank.take, "ada", 501)
    pytest.raises(ValueError, bank.try_to_take, "ada", 501, True)
    pytest.raises(TypeError, bank.take, "ada", 0.5).match(r"^the command was undone, because its change to Bank.accounts\['ada'\]")
    assert bank.show("ada") == (500, 0)
    bank.try_to_take("ada", 501, False)
    assert bank.show("ada") == (-1, 1)


def test_a_query_gets_a_copy(bank: Any) -> None:
    bank.account("ada").visits = 0
    assert bank.show("ada") == (500, 0)


def test_a_result_that_cannot_be_sent_undoes_its_command() -> None:
    with OneReplica(Bank).connect() as bank:
        bank.open("ada")
        pytest.raises(TypeError, bank.close, "ada")
        assert bank.show("ada") == (500, 0)


def test_a_program_can_fill_a_plain_object_between_its_commands(tmp_path: Path) -> None:
    bank = Bank({"ada": User(500)})
    bank.take("ada", 1)
    bank.accounts["ada"].visits = 7
    with ThreadPoolExecutor(1) as pool:
        pool.submit(bank.accounts.update, bob=User(1)).result()
    pytest.raises(ValueError, bank.take, "ada", 8)
    oarlock.backup_machine(tmp_path / "backup", bank)
    for name, _ in bank.accounts.range(by="visits", reverse=True):  # Each command moves a row ahead of the loop.
        bank.try_to_take(name, 10, False)
    assert (bank.show("ada"), bank.show("bob")) == ((-3, 3), (-9, 3))
    twin, bank.accounts = copy.deepcopy(bank), Table({"cy": User(2)})
    pytest.raises(ValueError, bank.take, "cy", 3)
    assert (dict(bank.accounts), list(twin.accounts)) == ({"cy": User(2)}, ["ada", "bob"])


def test_threads_take_turns_with_a_plain_object() -> None:
    bank = Bank()
    bank.open("ada")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda _: bank.take("ada", 1), range(200)))
    assert bank.show("ada") == (300, 200)


def tally(**options: Any) -> Any:
    """Returns a class without tables, whose constructor runs a command."""

    @oarlock.replicated(**options)
    class Tally:
        def __init__(self) -> None:
            self.counts: list[int] = []
            self.add(0)

        @oarlock.command
        def add(self, count: int) -> list[int]:
            self.counts.append(count)
            if count < 0:
                raise ValueError("negative")
            return self.counts

    return Tally


@pytest.mark.parametrize("was_atomic", [False, True])
def test_the_schema_decides_and_not_the_program(was_atomic: bool) -> None:
    client = OneReplica(tally(atomic=was_atomic))
    with upgraded(client, tally(atomic=not was_atomic)) as served:
        pytest.raises(ValueError, served.add, -1)
        client.replica.change_schema(client.replica.schema())
        pytest.raises(ValueError, served.add, -2)
        assert served.add(1) == [0, -2 if was_atomic else -1, 1]


def test_an_atomic_program_admits_no_command_before_the_first_schema() -> None:
    announce(replica := oarlock.Replica(tally(atomic=True)), None, 0)
    pytest.raises(oarlock.RejectedError, replica.admit, pack({"Method": "add", "Args": {"Count": 1}})).match("is atomic.*upgrade status")


def test_only_the_plain_objects_of_an_atomic_subclass_are_undone() -> None:
    base = tally()

    @oarlock.replicated(atomic=True)
    class Newer(base):
        @oarlock.command(replaces="add", version=2)
        def add_twice(self, count: int) -> list[int]:
            self.counts.append(count)
            return self.add(count)

    for plain, expected in ((base(), [0, -1, 1]), (Newer(), [0, 0, 1, 1])):
        pytest.raises(ValueError, plain.add, -1)
        assert plain.add(1) == expected


class Bag(list):
    pass


class Slotted:
    __slots__ = ("n", "rest")

    def __init__(self) -> None:
        self.n: int = 0


@dataclass(unsafe_hash=True)
class Label:
    text: str

    @functools.cached_property
    def length(self) -> int:
        return len(self.text)


def test_an_undo_keeps_the_objects_and_what_they_share() -> None:
    label, bag, slotted, root = Label("a"), Bag([1]), Slotted(), pydantic.RootModel[list[int]]([1])
    bag.owner = label
    values = [label, bag, slotted, {label: bag}, {1, 2}, root]
    values.append(values)

    def change(state: Any) -> None:
        del values[3][label], slotted.n
        label.text, slotted.rest, bag.owner, root.root = "bb", label.length, None, [2]
        bag.clear()
        values[4].add(3)
        values.reverse()
        state.other, state.added = None, 1
        raise LookupError

    running = Running(Slotted, factory=Slotted, atomic=True)
    running.write(lambda state: setattr(state, "other", values))
    pytest.raises(LookupError, running.write, change)
    assert running.replica.state.other is values is values[6] and not hasattr(running.replica.state, "added")
    assert values[:6] == [label, [1], slotted, {Label("a"): [1]}, {1, 2}, root] and values[3][label] is bag and bag.owner is label
    assert (vars(label), slotted.n, hasattr(slotted, "rest"), root.root) == ({"text": "a"}, 0, False, [1])


def test_a_failed_move_leaves_the_rows_in_the_dict_without_a_warning() -> None:
    def move(state: Any) -> None:
        state.rows.update((key, state.other.pop(key)) for key in list(state.other))
        state.rows[2].visits = "many"

    running = Running(Table[int, User], atomic=True)
    running.write(lambda state: setattr(state, "other", {1: User(1), 2: User(2)}))
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        for _ in range(2):
            pytest.raises(TypeError, running.write, move)
        assert (len(running.rows), running.replica.state.other, caught) == (0, {1: User(1), 2: User(2)}, [])
        running.write(lambda state: state.rows.update(state.other))
        running.write(lambda state: None)
    assert ["State.other keeps a row of State.rows" in str(each.message) for each in caught] == [True]


def test_the_status_advises_a_table_for_many_copied_values() -> None:
    running = Running(Table[int, int], atomic=True)
    for count, is_advised in ((9000, False), (11_000, True), (0, False)):
        running.write(lambda state, count=count: setattr(state, "other", [0] * count))
        running.put(1, 1)
        assert ("move the large fields into Tables" in str(running.replica._inspection()["advice"])) == is_advised


class Draft(pydantic.BaseModel):
    _edits: int = 0
    _views: int = 0

    @oarlock.after_restore
    def _keep_views(self) -> None:
        """They do not depend on the state."""


def cached() -> Any:
    @oarlock.replicated(atomic=True, local=["calls", "is_broken", "Draft._views"], unchecked=["calls"])
    class Cached:
        def __init__(self) -> None:
            self.draft: Draft = Draft()
            self.calls: list[str] = ["created"]  # An undo would empty a list that starts empty.
            self.is_broken = False

        @oarlock.after_restore
        def rebuild(self) -> None:
            self.calls.append("rebuilt" if not self.is_broken else {}["key"])

        @oarlock.command
        def fail(self, edits: int) -> None:
            self.calls.append("failed")
            self.draft._edits += edits
            self.draft._views += 1
            raise ValueError

    return OneReplica(Cached)


def test_local_attributes_are_rebuilt_and_not_undone() -> None:
    client = cached()
    state = client.replica.state
    state.calls.clear()
    with client.connect() as served:
        for edits in (0, 1):
            pytest.raises(ValueError, served.fail, edits)
    assert (state.calls, state.draft._edits, state.draft._views) == (["failed", "rebuilt"] * 2, 0, 2)


def test_a_replica_stops_if_it_cannot_rebuild_its_local_attributes() -> None:
    client = cached()
    client.replica.state.is_broken = True
    pytest.raises(ProgramMismatch, client.propose, pack({"Method": "fail", "Args": {"Edits": 1}})).match("after_restore.*KeyError")


@oarlock.replicated(atomic=True)
@dataclass
class Clock:
    at: float = 0.0

    @oarlock.command
    def set(self) -> None:
        self.at = time.time()


def test_an_atomic_part_needs_an_atomic_class() -> None:
    @dataclass
    class Tower:
        clock: Clock = oarlock.part(Clock)

    pytest.raises(TypeError, oarlock.replicated, Tower).match("Tower needs atomic=True too")


def test_the_search_for_clocks_follows_an_atomic_command() -> None:
    with pytest.raises(TypeError, match="Clock.set calls time"):
        oarlock.Replica(Clock)
