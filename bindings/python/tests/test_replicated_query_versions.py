"""A new version of a query runs once its release is active, for callers and for other methods."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from conftest import TIMEOUT, wait_until
from one_replica import OneReplica, start, upgraded

import oarlock
from oarlock._values._schema import ProgramMismatch
from oarlock.testing import Cluster, simulate_calls


def first_release():
    @oarlock.replicated(application="bank")
    @dataclass
    class Bank:
        euros: int = 0

        @oarlock.command
        def deposit(self, euros: int) -> float:
            self.euros += euros
            return self.balance()

        @oarlock.query
        def balance(self) -> float:
            return self.euros

        @oarlock.query
        def statement(self) -> str:
            return f"{self.balance():.2f}"

    return Bank


def second_release():
    @oarlock.replicated(version=2)
    @dataclass
    class Bank(first_release()):
        cents: int = 0

        @oarlock.migration(to=2)
        def to_cents(self) -> None:
            self.euros, self.cents = 0, self.euros * 100

        @oarlock.query(replaces="balance", version=2)
        def balance_with_cents(self, fee: int = 0) -> float:
            return self.balance() + (self.cents - fee) / 100

    return Bank


def test_a_query_switches_together_with_its_migration():
    old, new = first_release(), second_release()
    with Cluster(lambda: oarlock.Replica(old), 1) as cluster:
        client = cluster.client()
        with oarlock.connect(old, client, timeout=TIMEOUT) as old_bank, oarlock.connect(new, client, timeout=TIMEOUT) as bank:
            old_bank.deposit(500)
            client.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)
            cluster.stop(1)
            cluster.set_machine(lambda: oarlock.Replica(new))
            cluster.start(1)
            assert old_bank.balance() == bank.balance() == bank.balance_with_cents() == 500
            with pytest.raises(TypeError, match="balance has version 1 in this cluster, which has no argument Fee"):
                bank.balance_with_cents(fee=50)
            client.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
            wait_until(lambda: old_bank.balance() != 500 or client.upgrade(timeout=TIMEOUT).version == 2)
            assert (old_bank.balance(), bank.statement(), bank.balance_with_cents(fee=50)) == (500, "500.00", 499.5)
            assert bank.deposit(1) == 501


def test_other_methods_call_the_active_version():
    client = OneReplica(first_release())
    with upgraded(client, second_release()) as bank:
        client.replica.state.cents = 50
        assert (bank.deposit(1), bank.statement()) == (1, "1.00")
        client.replica.change_schema(client.replica.schema())
        client.replica.state.cents = 50
        assert (bank.deposit(1), bank.statement()) == (2.5, "2.50")
    assert second_release()(1, 50).balance() == 1.5


def test_a_part_has_versions_of_its_queries():
    @oarlock.replicated
    @dataclass
    class Till:
        @oarlock.query
        def show(self) -> str:
            return "old"

    @oarlock.replicated
    class NewTill(Till):
        @oarlock.query(replaces="show", version=2)
        def show_more(self) -> str:
            return self.show() + " and new"

    def shop(till):
        return oarlock.replicated(dataclass(type("Shop", (), {"__annotations__": {"till": till}, "till": oarlock.part(till)})))

    client = OneReplica(shop(Till))
    with upgraded(client, shop(NewTill)) as proxy:
        assert proxy.till.show() == "old"
        client.replica.change_schema(client.replica.schema())
        assert proxy.till.show() == "old and new"


def test_an_older_program_never_answers_with_its_own_version():
    client, items = OneReplica(first_release()), oarlock.Replica(second_release()).schema()
    client.replica = start(oarlock.Replica(client.kind), [item for item in items if "Cents" not in item])
    with client.connect() as bank:
        for call in (bank.balance, bank.statement, lambda: bank.deposit(1)):
            with pytest.raises(ProgramMismatch, match="version 2 of balance"):
                call()


def test_the_old_version_can_be_removed():
    @oarlock.replicated
    @dataclass
    class Bank:
        @oarlock.query(replaces="balance", version=2)
        def only(self) -> float:
            return 7

    with oarlock.connect(first_release(), OneReplica(Bank)) as bank:
        assert bank.balance() == 7


def test_without_a_schema_only_a_new_group_runs_the_new_version():
    client = OneReplica(second_release(), "legacy")
    client.replica.state.cents = 50
    with client.connect() as bank:
        assert bank.balance() == 0.5
        assert bank.deposit(1) == bank.balance() == 1


def test_wrong_versions_are_refused():
    def needs_fee(self, fee: int) -> float: ...
    def method(self) -> float: ...
    def other(self) -> float: ...
    def getter(self) -> float: ...

    second = oarlock.query(replaces="balance", version=2)
    for members, reason in [
        ({"a": second(needs_fee)}, "must accept every call of version 1"),
        ({"a": second(method), "b": second(other)}, "two methods marked as version 2 of balance"),
        ({"a": second(property(other))}, "Bank.a is a property"),
        ({"a": second(method), "balance": oarlock.query(property(getter))}, "Bank.balance is a property"),
    ]:
        with pytest.raises(TypeError, match=reason):
            oarlock.replicated(type("Bank", (first_release(),), members))
    with pytest.raises(TypeError, match="version must be 2 or more"):
        oarlock.query(replaces="balance")


def test_the_check_of_an_upgrade_lists_only_what_callers_would_notice():
    @oarlock.replicated
    @dataclass
    class WithQuery(first_release()):
        @oarlock.query
        def is_empty(self) -> bool:
            return self.euros == 0

    @oarlock.replicated
    @dataclass
    class WithOtherAnswer(first_release()):
        @oarlock.query
        def statement(self) -> str:
            return "none"

    @oarlock.replicated
    @dataclass
    class WithCommand(first_release()):
        @oarlock.command
        def close(self) -> None:
            self.euros = 0

    def unchecked(kind):
        return simulate_calls(kind, previous=first_release(), clusters=0, commands=30).unchecked

    assert unchecked(WithQuery) == []
    assert ["get different answers" in line for line in unchecked(WithOtherAnswer)] == [True]
    assert ["rejected until the activation" in line for line in unchecked(WithCommand)] == [True]
