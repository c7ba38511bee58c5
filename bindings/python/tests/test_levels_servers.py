"""Classes inside an application's own state machine follow the level of a real group."""

from __future__ import annotations

import json
import subprocess

import pytest
from conftest import HERE, TIMEOUT, wait_until
from test_node import options  # noqa: F401

import oarlock
import oarlock.testing
from oarlock import _machine
from oarlock._ffi import _inputs
from oarlock._msgpack import unpack
from oarlock.collections import Dict

COMMAND = HERE.parents[2] / "build" / "bin" / "oarlock"


@oarlock.replicated
class Tariff:
    def __init__(self):
        self.calls: int = 0

    @oarlock.command
    def price(self) -> int:
        return 1

    @oarlock.command(replaces="price", version=2)
    def new_price(self) -> int:
        return 3

    @oarlock.command
    def ask(self) -> int:
        self.calls += 1
        return self.price()

    @oarlock.query
    def peek(self) -> int:
        return self.price()


def bare_level():
    words = Dict()
    return 1 if words.copy() is words.entries else 3


class Wrapper(oarlock.StateMachine):
    """Each answer has the level that the Replica follows, and that of an object without a Replica. It builds its own entries."""

    def __init__(self):
        self.replica, self.due, self.fired = oarlock.Replica(Tariff), None, None

    def _call(self, name):
        data = self.replica.model.methods[name].encode_call((), {})
        answer = self.replica.query(data) if name == "peek" else self.replica.apply(oarlock.Entry(0, 0, 0, data))
        return [unpack(answer)[1], bare_level()]

    def apply(self, entry):
        if entry.command == b"timer":
            self.due, self.fired = entry.time + 1, None
            return None
        return json.dumps(self._call("ask")).encode()

    def next_due(self):
        return self.due

    def expire(self, index, time):
        self.due, self.fired = None, self._call("ask")

    def query(self, request):
        return json.dumps(self.fired if request == b"fired" else self._call("peek")).encode()

    def state_hash(self):
        return self.replica.state_hash()

    def snapshot(self, writer):
        writer.write(json.dumps([self.due, self.fired]).encode() + b"\n")
        self.replica.snapshot(writer)

    def restore(self, reader):
        due, fired = json.loads(reader.readline())
        self.replica.restore(reader)
        self.due, self.fired = due, fired


class TypedWrapper(Wrapper, oarlock.Typed):
    def schema(self):
        return self.replica.schema()

    def set_schema(self, items, legacy):
        self.replica.set_schema(items, legacy)

    def change_schema(self, items):
        self.replica.change_schema(items)


def ask(node):
    return json.loads(node.propose(b"ask", TIMEOUT))


def peek(node):
    return json.loads(node.query(b"", TIMEOUT))


def fire(node):
    node.propose(b"timer", TIMEOUT)
    wait_until(lambda: node.query(b"fired", TIMEOUT) != b"null")
    return json.loads(node.query(b"fired", TIMEOUT))


def await_level(node, level):
    wait_until(lambda: node.upgrade(timeout=TIMEOUT).level == level)


@pytest.mark.parametrize("machine, first_call", [(Wrapper, ask), (Wrapper, fire), (TypedWrapper, ask)])
def test_a_wrapped_class_rises_at_its_first_entry_of_level_3(make_config, tmp_path, machine, first_call):
    config = make_config(kind="segments", testing_keep_level=True)
    with oarlock.Node(config, 1, machine()) as node:
        node.upgrade(oarlock.UpgradeAction.LEVEL_2, TIMEOUT)
        assert ask(node) == fire(node) == peek(node) == [1, 1]
        node.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)
        node.backup(tmp_path / "old.backup", timeout=TIMEOUT)
    config["testing.keep_level"] = False
    config.write(tmp_path / "cluster.toml")
    with oarlock.Node(config, 1, machine()) as node:
        assert fire(node) == [1, 1]
        node.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
        await_level(node, 4)
        assert peek(node) == [1, 3]
        assert first_call(node) == peek(node) == [3, 3]
        node.server.snapshot(timeout=TIMEOUT)
    with oarlock.Node(config, 1, machine()) as node:
        assert peek(node) == fire(node) == [3, 3]
        subprocess.run([COMMAND, "rollback", "old.backup", "--confirm", config["cluster.id"]], cwd=tmp_path, check=True, timeout=TIMEOUT)
        assert peek(node) == [1, 3] and ask(node) == [3, 3] and node.machine.replica.state.calls == 3


@pytest.mark.parametrize("machine", [Wrapper, TypedWrapper])
def test_the_import_of_a_wrapped_class_begins_at_level_3(options, tmp_path, machine):  # noqa: F811
    source = machine()
    source.replica.state.calls = 7
    oarlock.backup_machine(tmp_path / "first.backup", source)
    with oarlock.Node(options(1), 1, machine()).create_from_backup(tmp_path / "first.backup") as node:
        assert peek(node) == [3, 3] and node.machine.replica.state.calls == 7


def test_the_package_0_10_0_keeps_a_machine_without_a_schema_at_level_2(options, monkeypatch):  # noqa: F811
    monkeypatch.setattr(_machine.Declaration, "pointer", lambda self: _inputs.declaration_pointer(*self, level_max=0))
    with oarlock.Node(options(1), 1, Wrapper()).create() as node:
        await_level(node, 2)
        assert node.upgrade(timeout=TIMEOUT).level_max == 2 and ask(node) == [1, 1]


def test_the_package_0_11_0_keeps_its_group_at_level_3(options, monkeypatch):  # noqa: F811
    monkeypatch.setattr(_machine, "LEVEL_MAX", 3)
    with oarlock.Node(options(1), 1, Wrapper()).create() as node:
        await_level(node, 3)
        assert node.upgrade(timeout=TIMEOUT).level_max == 3 and ask(node) == [3, 3]


@pytest.mark.parametrize("machine", [Wrapper, TypedWrapper])
def test_a_wrapper_passes_the_checks_at_level_3(machine):
    made = []
    oarlock.testing.check_state_machine(lambda: made.append(machine()) or made[-1], [b"ask", b"timer"], [b"", b"fired"], commands=20, snapshots_unchecked=True)
    assert {tuple(each.fired) for each in made if each.fired} == {(3, 3)}
