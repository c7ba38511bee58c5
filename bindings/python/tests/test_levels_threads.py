"""Code that a state machine runs on another thread has the level of the call that waits for it."""

from __future__ import annotations

import contextlib
import datetime
import io
import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Optional

import pytest
from conftest import SEED
from one_replica import announce, snapshot_of, start

import oarlock
from oarlock import _hosts
from oarlock._hosts import Host, hosts
from oarlock._msgpack import unpack
from oarlock._running import running


@dataclass
class Loan:
    due: Optional[int]


@oarlock.replicated
@dataclass
class Library:
    loans: oarlock.Table[int, Loan] = field(default_factory=lambda: oarlock.Table(indexes=["due"]))
    fee: float = 0  # Level 1 would convert it.
    first: Optional[datetime.date] = None
    last: Optional[datetime.date] = None

    @oarlock.command
    def lend(self, number: int) -> str:
        self.loans[number] = Loan(number if number % 2 else None)
        if number > 5:
            raise ValueError("only level 3 undoes this")
        return repr((self.fee, self.late()))

    @oarlock.command
    def close(self, number: int) -> None:
        """A snapshot separates the two dates, so the reload at the rise must do that too."""
        self.first = self.last = datetime.date(2030, 1, number + 1)

    @oarlock.command
    def is_shared(self, number: int) -> bool:
        return self.first is self.last

    @oarlock.query
    def late(self) -> list[int]:
        return [key for key, _ in self.loans.range(by="due", start=3)]


@pytest.fixture(autouse=True)
def no_other_hosts():
    """A server that an earlier test has left open must not count."""
    others = set(hosts)
    hosts.clear()
    yield
    hosts.update(others)


@contextlib.contextmanager
def open_call(host, level, group=1, entries=()):
    """The thread of a server is in a call. The test's thread stands for the one that it waits for."""
    hosts.add(host)
    host.call, host.entries = (group, level), entries
    try:
        yield
    finally:
        host.call, host.entries = None, ()


def encoded(name, *arguments):
    return Library.__oarlock_model__.methods[name].encode_call(arguments, {})


def entry_of(index, name="lend", number=6):
    return oarlock.Entry(index, 1, index, encoded(name, number))


def restored(host, level, snapshot):
    replica = oarlock.Replica(Library)
    with open_call(host, level):
        replica.restore(io.BytesIO(snapshot))
    return replica


def run_history(rng):
    """The oracle is a Replica that its server calls directly. Below level 3, other threads always had level 2."""
    level, host, other = rng.choice([0, 1, 2, 3]), Host(), Host()
    oracle = oarlock.Replica(Library)
    start(oracle, oracle.schema(), max(level, 2))
    replicas, backup = [oarlock.Replica(Library), oarlock.Replica(Library)], None

    def rise():
        oracle.change_schema(oracle.schema())
        announce(oracle, oracle.schema(), 3)

    for index in range(1, 30):
        action = rng.random()
        if action < 0.1 and level < 3:
            level = 3
            rise()
        elif action < 0.2:
            with open_call(host, level):
                snapshot = snapshot_of(rng.choice(replicas))
            assert snapshot == snapshot_of(oracle)
            replicas[1], backup = restored(host, level, snapshot), backup or (level, snapshot)
        elif action < 0.27 and backup:
            announce(oracle, oracle.schema(), max(backup[0], 2))
            with open_call(host, backup[0]):
                for replica in (oracle, *replicas):
                    replica.restore(io.BytesIO(backup[1]))
            if backup[0] < 3 <= level:
                rise()
        elif action < 0.4:  # The program reads while its server works for another group.
            with open_call(host, rng.choice([2, 3]), group=2):
                rng.choice(replicas).query(encoded("late"))
        elif action < 0.55:
            with open_call(host, level):
                replica = rng.choice(replicas)
                assert (replica.query(encoded("late")), replica.state_hash()) == (oracle.query(encoded("late")), oracle.state_hash())
        else:
            entry = entry_of(index, rng.choice(["lend", "lend", "close" if level < 3 else "is_shared"]), rng.randrange(8))
            with open_call(host, level, entries=[entry]), open_call(other, rng.choice([2, 3])):
                assert [replica.apply(entry) for replica in replicas] == [oracle.apply(entry)] * 2, "the results differ"


@pytest.mark.seeded
def test_a_class_on_another_thread_equals_one_that_its_server_calls_directly():
    for seed in range(SEED, SEED + 6):
        run_history(random.Random(seed))


def keeps_refused_row(replica, entry):
    assert unpack(replica.apply(entry))[0].startswith("ValueError")
    return 6 in replica.state.loans


def test_a_class_needs_no_field_of_the_entry_if_only_one_call_is_open():
    with open_call(Host(), 2, entries=[entry_of(7)]):
        assert keeps_refused_row(oarlock.Replica(Library), entry_of(0))


def test_a_class_that_belongs_to_no_group_keeps_the_newest_level_beside_an_old_group():
    host, tested, copy = Host(), oarlock.Replica(Library), oarlock.Replica(Library)
    hosts.add(host)
    assert not keeps_refused_row(tested, entry_of(1))
    with open_call(host, 2, entries=[entry_of(7)]):
        assert not keeps_refused_row(tested, entry_of(2))
        assert not keeps_refused_row(copy, oarlock.FeedItem(*entry_of(7)))


def test_a_restore_beside_an_old_group_does_not_bind_a_class_to_that_group():
    old, own, entry = Host(), Host(), entry_of(1)
    replica = restored(old, 2, snapshot_of(oarlock.Replica(Library)))
    with open_call(old, 2), open_call(own, 3, entries=[entry]):
        assert not keeps_refused_row(replica, entry)


def test_a_copy_from_the_feed_keeps_its_level_in_a_read_beside_an_old_group():
    copy = oarlock.Replica(Library)
    copy.apply(oarlock.FeedItem(*entry_of(1, number=2)))
    answer = copy.query(encoded("late"))
    with open_call(Host(), 2):
        assert copy.query(encoded("late")) == answer


def test_a_plain_object_has_old_rules_only_if_all_open_calls_have_them():
    def keeps_row():
        library = Library()
        pytest.raises(ValueError, library.lend, 6)
        return 6 in library.loans

    with open_call(Host(), 1):
        assert keeps_row() and running.rules.level == 2
        with open_call(Host(), 3):
            assert not keeps_row()
    assert not keeps_row()


@pytest.mark.parametrize("level", [2, 3, 4])
def test_an_error_on_another_thread_keeps_its_released_text_while_a_call_may_return_it(level):
    table = oarlock.Table({"k1": 1})
    with open_call(Host(), level):
        pytest.raises(TypeError, lambda: list(table.range(prefix="k"))).match("and not str$")
    pytest.raises(TypeError, lambda: list(table.range(prefix="k"))).match("pass it as starts_with$")


def test_another_thread_stays_at_level_3_in_a_server_whatever_level_is_the_newest(monkeypatch):
    def levels():
        return _hosts.level_on_other_thread(), _hosts.GroupFinder().level_of_entry(1, 1)

    monkeypatch.setattr(_hosts, "LEVEL_MAX", 9)
    assert levels() == (9, 9)
    with open_call(Host(), 9):
        assert levels() == (3, 3)
    assert levels() == (3, 3)


class Probe(oarlock.StateMachine):
    def __init__(self):
        self.levels = []

    def apply(self, entry):
        return b""

    def query(self, request):
        return b""

    def snapshot(self, writer):
        with ThreadPoolExecutor(1) as pool:
            self.levels.append(pool.submit(lambda: running.rules.level).result())
        writer.write(b"state")

    def restore(self, reader):
        reader.read()


def test_another_thread_has_the_level_of_an_import(tmp_path):
    probe = Probe()
    for level in (1, 2, 3):
        oarlock.backup_machine(tmp_path / f"{level}.backup", probe, level=level)
    assert probe.levels == [2, 2, 3] and not hosts
