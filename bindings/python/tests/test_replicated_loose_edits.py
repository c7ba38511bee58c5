"""An edit that no schema shows gets a warning if it would change what the stored values mean."""

from __future__ import annotations

import enum
import http
import itertools
import warnings

import pytest
import test_replicated_outside
from one_replica import OneReplica, start, upgraded
from test_replicated_loose import program
from test_replicated_mistakes import desk

import oarlock
import oarlock.testing

load = test_replicated_outside.load


class Counted(enum.Enum):
    NEW = 10
    PAID = enum.auto()


class Bits(enum.Flag):
    READ = enum.auto()


class Written(enum.Enum):
    NEW = 1
    PAID = 2


Listed = enum.Enum("Listed", "NEW PAID")
Named = enum.Enum("Named", {"NEW": "new"})


@pytest.mark.parametrize("is_declared", [False, True])
@pytest.mark.parametrize(
    ("member", "can_shift"),
    [(Counted.PAID, True), (Bits.READ, True), (Listed.PAID, True), (Written.PAID, False), (Named.NEW, False), (http.HTTPStatus.OK, False)],
)
def test_an_enum_gets_a_warning_if_a_snapshot_stores_its_position(member, can_shift, is_declared):
    def add(self):
        self.items.append({"a": member})

    client = OneReplica(program(add, items=(list, list), others=(list[type(member) if is_declared else int], list)))
    with warnings.catch_warnings(record=True) as caught, client.connect() as state:
        state.add()
        client.restart()
    expected = f"State.items holds a {type(member).__name__}, but no annotation names that enum"
    assert [expected in str(warning.message) for warning in caught] == [True] * (can_shift and not is_declared)


MAPPINGS = ["{}", "collections.defaultdict(list)", "collections.Counter()"]
SEQUENCES = ["[]", "collections.deque()"]


def restored(old, new):
    """Returns the warnings of a release that restores a snapshot."""
    client = OneReplica(old)
    with warnings.catch_warnings(record=True) as caught:
        with client.connect() as proxy:
            proxy.step(1)
        with upgraded(client, new):
            return [str(warning.message) for warning in caught]


@pytest.mark.parametrize("is_inner", [False, True])
@pytest.mark.parametrize(("old", "new"), [*itertools.product(MAPPINGS, repeat=2), *itertools.product(SEQUENCES, repeat=2)])
def test_a_field_gets_a_warning_if_a_release_changes_its_container(load, old, new, is_inner):
    def release(initial):
        if is_inner:
            return load(desk(f"class Tray:\n    def __init__(self): self.notes = {initial}", "self.tray = Tray()")).Desk
        return load(desk("", f"self.notes = {initial}", step=f"self.notes = {initial}")).Desk

    assert [".notes starts as a" in text for text in restored(release(old), release(new))] == [True] * (old != new)


@pytest.mark.parametrize("later", ["[n]", "sorted(self.__notes)", "[*self.__notes] + [n]"])
def test_a_container_that_a_command_has_replaced_gets_no_warning(load, later):
    kind = load(desk("", "self.__notes = collections.deque()", step=f"self.__notes = {later}")).Desk
    assert not restored(kind, kind)


@pytest.mark.parametrize(("statement", "count"), [("self.notes = collections.Counter(self.notes)", 0), ("pass", 1)])
def test_the_warning_for_a_container_waits_for_a_migration(load, statement, count):
    old = oarlock.Replica(load(desk("", "self.notes = {}")).Desk)
    members = f"@oarlock.migration(to=2)\n    def convert(self): {statement}"
    new = oarlock.Replica(load(desk("", "self.notes = collections.Counter()", options="version=2", members=members)).Desk)
    with warnings.catch_warnings(record=True) as caught:
        new.set_version(1)
        start(new, old.schema(), source=old)
        assert not caught
        new.migrate(2, oarlock.Entry(1, 1, 0, b""))
    assert len(caught) == count


@pytest.mark.filterwarnings("ignore:Desk.notes starts as")
@pytest.mark.parametrize("initial", MAPPINGS[:2])
def test_a_simulated_upgrade_lists_a_changed_container(load, initial):
    old, new = (load(desk("", f"self.notes = {value}")).Desk for value in ("{}", initial))
    report = oarlock.testing.simulate_calls(new, previous=old, clusters=0, commands=10)
    assert sum("Desk.notes starts as a defaultdict" in text for text in report.unchecked) == (initial != "{}")
