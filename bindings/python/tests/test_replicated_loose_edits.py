"""An edit that no schema shows is refused if it would change what the stored values mean."""

from __future__ import annotations

import contextlib
import io
import itertools
import warnings

import pytest
import test_replicated_outside
from one_replica import OneReplica, start, upgraded
from test_replicated_mistakes import desk

import oarlock
import oarlock.testing

load = test_replicated_outside.load


@pytest.mark.parametrize("base", ["Enum", "IntEnum", "Flag"])
@pytest.mark.parametrize(("rules", "name"), [("level 3", "PAID"), ("finalized", "HELD")])
def test_a_member_of_an_undeclared_enum_keeps_its_name_from_level_3(load, base, rules, name):
    def release(names):
        return load(desk(f"Stage = enum.{base}('Stage', '{names}')", "self.stages = []", "self.stages.append({'a': Stage.PAID})")).Desk

    client = OneReplica(release("NEW PAID"), rules)
    with client.connect() as proxy:
        proxy.step(1)
    before, snapshot = client.replica.state_hash(), client.snapshot()
    client.kind = release("NEW HELD PAID")
    client.restart(snapshot)
    assert (client.replica.state.stages[0]["a"].name, client.replica.state_hash()) == (name, before)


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
def test_a_start_is_refused_or_warned_if_a_release_changes_its_container(load, old, new, is_inner):
    def release(initial):
        if is_inner:
            return load(desk(f"class Tray:\n    def __init__(self): self.notes = {initial}", "self.tray = Tray()")).Desk
        return load(desk("", f"self.notes = {initial}", step=f"self.notes = {initial}")).Desk

    if is_inner and old != new:  # No command can have put the other container there.
        with pytest.raises(TypeError, match=r'(?s).notes starts as a.*unchecked=\["Tray.notes"\]'):
            restored(release(old), release(new))
    else:
        assert [".notes starts as a" in text for text in restored(release(old), release(new))] == [True] * (old != new)


def test_the_mark_opens_a_store_with_another_container(load):
    assert not restored(load(desk("", "self.notes = {}")).Desk, load(desk("", "self.notes = collections.Counter()", options="unchecked=['notes']")).Desk)


ATTRIBUTE = "@dataclass\nclass User:\n    name: str\n"


@pytest.mark.parametrize("unchecked", [[], ["User.email"]])
def test_a_new_field_may_not_discard_the_attribute_of_its_name(load, unchecked):
    fields, step = "self.users: list[User] = []", "self.users.append(User('ada')); self.users[-1].email = 'a'"
    client = OneReplica(load(desk(ATTRIBUTE, fields, step)).Desk)
    with client.connect() as proxy:
        proxy.step(1)
    snapshot, items = client.snapshot(), client.replica.schema()
    kind = load(desk(f"{ATTRIBUTE}    email: str = ''", fields, step, options=f"unchecked={unchecked}")).Desk
    starting, running = (start(oarlock.Replica(kind), items) for _ in range(2))
    with contextlib.nullcontext() if unchecked else pytest.raises(TypeError, match=r'(?s)User.email is new.*unchecked=\["User.email"\]'):
        starting.restore(io.BytesIO(snapshot))
    running.apply(oarlock.Entry(1, 1, 0, client.commands[0]))
    running.restore(io.BytesIO(snapshot))  # As in a rollback, which must not stop all servers.
    assert ("User.email is new" in running._inspection()["schema_blocker"]) == (not unchecked)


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


@pytest.mark.parametrize("initial", MAPPINGS[:2])
def test_a_simulated_upgrade_lists_a_changed_container(load, initial):
    old, new = (load(desk("", f"self.notes = {value}", options="unchecked=['notes']")).Desk for value in ("{}", initial))
    report = oarlock.testing.simulate_calls(new, previous=old, clusters=0, commands=10)
    assert sum("Desk.notes starts as a defaultdict" in text for text in report.unchecked) == (initial != "{}")
