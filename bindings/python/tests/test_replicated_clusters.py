"""Replicated classes in real clusters that are upgraded, rolled back and compared with the oarlock command."""

from __future__ import annotations

import contextlib
import subprocess
import zlib
from dataclasses import dataclass, field
from typing import Any

import pytest
from conftest import HERE, TIMEOUT, wait_until

import oarlock

COMMAND = HERE.parents[2] / "build" / "bin" / "oarlock"


@oarlock.replicated(application="stock")
@dataclass
class First:
    items: dict[str, int] = field(default_factory=dict)

    @oarlock.command
    def add(self, item: str, count: int = 1) -> int:
        self.items[item] = self.items.get(item, 0) + count
        return self.items[item]

    @oarlock.command
    def assign(self, item: str, kind: str) -> None:
        self.items[item] = {"number": 1, "none": None, "function": lambda: 1}[kind]

    @oarlock.query
    def get(self, name: str) -> Any:
        return getattr(self, name)


@oarlock.replicated(version=2)
@dataclass
class Second(First):
    total: int = 1000

    @oarlock.migration(to=2)
    def count_total(self) -> None:
        self.total += sum(self.items.values())

    @oarlock.command
    def add(self, item: str, count: int = 1, double: bool = False) -> int:
        self.total += count * (1 + double)
        return super().add(item, count * (1 + double))

    @oarlock.command
    def version(self) -> int:
        return oarlock.active_version(self)


@oarlock.replicated(version=2, dropped=["total"])
@dataclass
class Third(First):
    @oarlock.migration(to=2)
    def keep(self) -> None:
        pass


class Members:
    """The servers of one cluster. Each class counts as a build of its own, although all run in this process."""

    def __init__(self, config, directory, monkeypatch):
        self.config, self.directory, self._monkeypatch = config, directory, monkeypatch
        self.calls, self._stacks = {}, {}
        config.write(directory / "cluster.toml")

    def start(self, kind, *ids):
        """Starts or restarts servers."""
        self._monkeypatch.setattr("oarlock._server.build_hash", lambda: zlib.crc32(kind.__name__.encode()))
        for i in ids:
            self.stop(i)
            stack = contextlib.ExitStack()
            self.calls[i] = stack.enter_context(oarlock.serve(kind, self.config, i, timeout=TIMEOUT))
            self._stacks[i] = stack

    def stop(self, *ids):
        for i in ids or list(self._stacks):
            if i in self._stacks:
                self._stacks.pop(i).close()
                del self.calls[i]

    def node(self, i):
        return oarlock.node_of(self.calls[i])

    def run(self, *arguments):
        return subprocess.run([COMMAND, *arguments], cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT)

    def must_run(self, *arguments):
        done = self.run(*arguments)
        assert done.returncode == 0, done.stdout + done.stderr

    def verify(self):
        """Waits until all members can be compared, and requires that they agree."""
        done = []
        wait_until(lambda: done.append(self.run("verify")) or done[-1].returncode != 5)
        assert done[-1].returncode == 0, done[-1].stdout + done[-1].stderr

    def roll_back(self, backup, *flags):
        self.must_run("rollback", backup, "--confirm", self.config["cluster.id"], *flags)


@pytest.fixture
def cluster_of(make_config, tmp_path, monkeypatch):
    with contextlib.ExitStack() as stack:

        def make(count, **settings):
            members = Members(make_config(count, "segments", **settings), tmp_path, monkeypatch)
            stack.callback(members.stop)
            return members

        yield make


def succeeds(call):
    try:
        call()
    except AttributeError:
        return False
    return True


def test_a_rolling_upgrade_activates_everything_with_the_last_member(cluster_of):
    members = cluster_of(3)
    members.start(First, 1, 2, 3)
    members.verify()
    assert members.calls[1].add("bolt", 5) == 5
    for i in (1, 2):
        members.start(Second, i)
        assert members.calls[i].add("bolt") == 4 + 2 * i and members.calls[3].add("bolt") == 5 + 2 * i
        with pytest.raises(TypeError, match="no argument Double"):
            members.calls[i].add("bolt", double=True)
        with pytest.raises(AttributeError, match="version is not active"):
            members.calls[i].version()
        members.verify()
    members.node(3).server.snapshot(TIMEOUT)
    members.start(Second, 3)
    wait_until(lambda: succeeds(members.calls[3].version))
    assert members.calls[1].version() == 2 and members.calls[1].get("total") == 1009
    assert members.calls[1].add("nut", double=True) == 2
    members.verify()
    members.stop()
    members.start(Second, 1, 2, 3)
    assert members.calls[2].get("total") == 1011
    members.verify()


def test_dropping_a_field_is_not_reported_as_a_difference(cluster_of):
    members = cluster_of(3)
    members.start(Second, 1, 2, 3)
    members.verify()
    for i in (1, 2):
        members.start(Third, i)
        members.calls[3].add("bolt")
        members.node(i).wait_ready(TIMEOUT)
        done = members.run("verify")
        assert done.returncode == 5, done.stdout + done.stderr  # Nothing differs, but not all can be compared.
    members.start(Third, 3)
    assert members.calls[3].add("bolt") == 3
    members.verify()
    assert [members.node(i).machine.state for i in (1, 2, 3)] == [Third({"bolt": 3})] * 3


@pytest.mark.parametrize("legacy", [False, True])
def test_a_rollback_migrates_the_state_of_an_older_backup(cluster_of, legacy):
    members = cluster_of(2, testing_keep_level=legacy)
    members.start(First, 1, 2)
    members.calls[1].add("bolt", 5)
    members.node(1).backup(members.directory / "old.backup", TIMEOUT)
    members.must_run("upgrade", "finalize", "--confirm", members.config["cluster.id"])
    members.start(Second, 1, 2)
    wait_until(lambda: succeeds(members.calls[1].version) and members.calls[1].version() == 2)
    assert members.calls[1].add("bolt", 10) == 15 and members.calls[1].get("total") == 1015
    members.roll_back("old.backup")
    assert members.calls[2].get("total") == 1005 and members.calls[2].add("bolt", double=True) == 7
    members.verify()
    members.start(Second, 1, 2)
    assert members.calls[1].get("total") == 1007 and members.calls[1].version() == 2
    members.verify()


@pytest.mark.parametrize("legacy", [False, True])
def test_a_server_executes_the_entries_of_a_backup_for_a_rollback(cluster_of, legacy):
    members = cluster_of(2, testing_keep_level=legacy)
    members.start(Second if not legacy else First, 1, 2)
    members.calls[1].add("bolt", 5)
    members.must_run("backup", "history.backup", "--history")
    assert members.calls[1].add("bolt", 10) == 15
    members.roll_back("history.backup")
    assert members.calls[2].add("bolt") == 6
    assert legacy or members.calls[2].get("total") == 1006
    members.verify()


@pytest.mark.parametrize("legacy", [False, True])
def test_removing_the_last_old_member_activates_a_method(cluster_of, legacy):
    members = cluster_of(3, testing_keep_level=legacy)
    members.start(First, 1, 2, 3)
    members.verify()
    members.calls[3].add("bolt")
    members.start(Second, 1, 2)
    assert not succeeds(members.calls[1].version)
    members.node(1).remove(3, TIMEOUT)
    wait_until(lambda: succeeds(members.calls[1].version))
    assert members.calls[2].version() == (1 if legacy else 2)


def test_a_store_refuses_a_class_with_another_application_name(cluster_of):
    members = cluster_of(1)
    members.start(First, 1)
    members.calls[1].add("bolt")
    wait_until(lambda: any(members.directory.rglob("application-*.record")))  # The name is recorded in the background.
    other = oarlock.replicated(application="shop")(dataclass(type("Other", (First,), {})))
    with pytest.raises(oarlock.Error, match=r'(?s)"stock".*"shop"|"shop".*"stock"'):
        members.start(other, 1)
    with oarlock.serve(other, oarlock.Node(members.config, 1, oarlock.Replica(other), former_names=["stock"]), timeout=TIMEOUT) as calls:
        assert calls.add("bolt") == 2


@pytest.mark.parametrize(("legacy", "kind"), [(False, "function"), (True, "function"), (True, "none")])
def test_a_value_that_cannot_be_stored_is_reported_before_any_snapshot(cluster_of, caplog, legacy, kind):
    members = cluster_of(2, testing_keep_level=legacy, checks_interval="50ms")
    members.start(First, 1, 2)
    stock, node, backup = members.calls[1], members.node(1), members.directory / "b.backup"
    stock.assign("bolt", kind)
    wait_until(lambda: "StateHash fails" in "".join(node.problems()))
    wait_until(lambda: any("StateHash fails" in text and "First.items" in text for text in caplog.messages))
    with pytest.raises(oarlock.Error, match="First.items"):
        node.backup(backup, TIMEOUT)
    stock.assign("bolt", "number" if legacy else "none")
    wait_until(lambda: "StateHash fails" not in "".join(node.problems()))
    node.backup(backup, TIMEOUT)
