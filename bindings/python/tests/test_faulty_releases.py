"""A class that is known to have a wrong state serves nothing, and a correct release notices nothing (design/upgrades.md#seals)."""

from __future__ import annotations

import uuid
from dataclasses import dataclass, field
from typing import Any

import pytest
from conftest import STABLE_LEADER, TIMEOUT, wait_until

import oarlock
from oarlock.testing import Cluster


@oarlock.replicated(application="bank")
@dataclass
class Bank:
    cents: int = 0

    @oarlock.command
    def deposit(self, cents: int) -> int:
        self.cents += cents - 1
        return self.cents

    @oarlock.query
    def balance(self) -> int:
        return self.cents


@oarlock.replicated(application="bank")
@dataclass
class HigherFee(Bank):
    @oarlock.command
    def deposit(self, cents: int) -> int:
        self.cents += cents - 5
        return self.cents


@oarlock.replicated(application="bank")
class EarlyAudit:
    def __init__(self) -> None:
        self.cents: int = 0
        self.audit: oarlock.Table[int, int] = oarlock.Table()

    @oarlock.command
    def deposit(self, cents: int) -> int:
        self.audit[self.cents] = cents
        self.cents += cents - 1
        return self.cents

    @oarlock.query
    def balance(self) -> int:
        return self.cents


def checks(cluster: Cluster[Any], server: int) -> Any:
    return cluster.server(server).status()["groups"][0]["checks"]


def crash_into(cluster: Cluster[Any], server: int, release: type) -> None:
    cluster.crash(server)
    cluster.set_machine(lambda: oarlock.Replica(release))
    cluster.start(server)


def require_stopped(cluster: Cluster[Any], server: int) -> None:
    wait_until(lambda: checks(cluster, server)["quarantined"])
    with pytest.raises(oarlock.Error, match="start the previous program"):
        cluster.server(server).barrier(timeout=TIMEOUT)


@pytest.mark.parametrize("servers", [1, 3])
def test_a_changed_command_serves_nothing_until_the_previous_program_is_back(servers: int) -> None:
    with Cluster(lambda: oarlock.Replica(Bank), servers=servers) as cluster, oarlock.connect(Bank, cluster.client(), timeout=TIMEOUT) as bank:
        assert bank.deposit(100) == 99
        assert cluster.client().verify(TIMEOUT).agrees
        for server in cluster.servers:
            crash_into(cluster, server, HigherFee)
            require_stopped(cluster, server)
        for server in cluster.servers:
            crash_into(cluster, server, Bank)
        assert bank.deposit(100) == 198
        wait_until(lambda: cluster.client().verify(TIMEOUT).agrees)


@pytest.mark.parametrize("release", [HigherFee, EarlyAudit])
def test_a_release_stops_at_the_first_command_that_the_previous_program_executes_differently(release: type) -> None:
    with Cluster(lambda: oarlock.Replica(Bank)) as cluster, oarlock.connect(Bank, cluster.client(), timeout=TIMEOUT) as bank:
        assert bank.deposit(100) == 99
        cluster.settle(TIMEOUT)
        cluster.stop(1)
        assert bank.deposit(100) == 198
        cluster.set_machine(lambda: oarlock.Replica(release))
        cluster.start(1)
        require_stopped(cluster, 1)
        assert bank.deposit(100) == 297
        crash_into(cluster, 1, Bank)
        wait_until(lambda: cluster.client().verify(TIMEOUT).agrees)
        assert cluster.machine(1).state.cents == 297


@oarlock.replicated(application="bank")
@dataclass
class Account(Bank):
    @oarlock.command
    def withdraw(self, cents: int) -> None:
        if cents > self.cents:
            raise ValueError("the balance is too low")
        self.cents -= cents


@oarlock.replicated(application="bank")
@dataclass
class Overdraft(Account):
    @oarlock.command
    def withdraw(self, cents: int) -> None:
        self.cents -= cents


def test_a_new_leader_acknowledges_no_command_that_the_previous_program_refuses() -> None:
    config = oarlock.Config()
    for key, value in STABLE_LEADER.items():  # A server that is two election timeouts behind confirms nothing.
        config[key] = value
    with (
        Cluster(lambda: oarlock.Replica(Account), config=config) as cluster,
        oarlock.connect(Account, cluster.client(), timeout=TIMEOUT) as account,
    ):
        account.deposit(101)
        assert cluster.client().verify(TIMEOUT).agrees
        crash_into(cluster, 1, Overdraft)
        wait_until(lambda: cluster.client().verify(TIMEOUT).agrees and not checks(cluster, 1).get("replay_pending"))
        cluster.client().transfer_leadership(1, TIMEOUT)
        account.withdraw(30)
        with pytest.raises(ValueError, match="too low"):
            account.withdraw(500)
        require_stopped(cluster, 1)
        crash_into(cluster, 1, Account)
        wait_until(lambda: cluster.client().verify(TIMEOUT).agrees)
        assert account.balance() == 70


def test_a_group_without_a_majority_for_one_state_rejects_commands() -> None:
    with Cluster(lambda: oarlock.Replica(Bank)) as cluster, oarlock.connect(Bank, cluster.client(), timeout=TIMEOUT) as bank:
        bank.deposit(100)
        cluster.settle(TIMEOUT)
        for server in cluster.servers:
            cluster.machine(server).state.cents = server
        assert not cluster.client().verify(TIMEOUT).agrees
        with pytest.raises(oarlock.Error, match="oarlock state replace ID --force"):
            bank.deposit(100)
        for server in cluster.servers:
            cluster.machine(server).state.cents = 99
        assert cluster.client().verify(TIMEOUT).agrees
        assert bank.deposit(100) == 198


@oarlock.replicated(application="shop", unchecked=["order"])
@dataclass
class Shop:
    orders: list[str] = field(default_factory=list)

    @oarlock.command
    def order(self) -> str:
        self.orders.append(uuid.uuid4().hex)  # as a library would, whose source no search reads
        return self.orders[-1]


def test_a_random_id_in_a_result_fails_at_the_first_call() -> None:
    config = oarlock.Config()
    for key, value in STABLE_LEADER.items():
        config[key] = value
    with Cluster(lambda: oarlock.Replica(Shop), config=config) as cluster, oarlock.connect(Shop, cluster.client(), timeout=TIMEOUT) as shop:
        assert cluster.client().verify(TIMEOUT).agrees
        with pytest.raises(oarlock.Error, match=r"`order` was executed, but gave another result on another server"):
            shop.order()
        for server in cluster.servers:  # The cluster compares its replicas when it closes.
            cluster.machine(server).state.orders.clear()
        cluster.client().verify(TIMEOUT, dismiss=True)


@dataclass
class Item:
    name: str = ""


@dataclass
class Gift(Item):
    wishes: list[str] = field(default_factory=list)


@oarlock.replicated
@dataclass
class Basket:
    items: list[Item] = field(default_factory=list)

    @oarlock.command
    def clear(self) -> None:
        self.items.clear()


@pytest.mark.parametrize("item", [Item, Gift])
def test_a_subclass_outside_the_schema_makes_a_hash_no_proof(item: type) -> None:
    replica = oarlock.Replica(Basket)
    replica.state.items.append(item())
    state_hash = replica.state_hash()
    assert replica._inspection()["plain_hash"] == (state_hash if item is Item else 0)
