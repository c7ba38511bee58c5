"""A release that writes to a new Table in an existing command ends with every acknowledged order (design/tables.md#early-writes).

With OARLOCK_SEED, the test runs more and other rollouts.
"""

from __future__ import annotations

import random
from typing import Any

import pytest
from conftest import SEED, TIMEOUT, wait_until

import oarlock
from oarlock.testing import Cluster


@oarlock.replicated(application="shop")
class WithoutIndex:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, bool] = oarlock.Table()

    @oarlock.command
    def place(self, number: int, is_indexed: bool) -> None:
        self.orders[number] = is_indexed


@oarlock.replicated(application="shop")
class WithEarlyIndex:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, bool] = oarlock.Table()
        self.index: oarlock.Table[int, None] = oarlock.Table()

    @oarlock.command
    def place(self, number: int, is_indexed: bool) -> None:
        if is_indexed:
            self.index[number] = None
        self.orders[number] = is_indexed


@oarlock.replicated(application="shop", version=2)
class WithVersionedIndex:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, bool] = oarlock.Table()
        self.index: oarlock.Table[int, None] = oarlock.Table()

    @oarlock.command
    def place(self, number: int, is_indexed: bool) -> None:
        self.orders[number] = is_indexed

    @oarlock.command(replaces="place", version=2)
    def place_with_index(self, number: int, is_indexed: bool) -> None:
        if is_indexed:
            self.index[number] = None
        self.orders[number] = is_indexed

    @oarlock.migration(to=2)
    def fill_index(self) -> None:
        for number, is_indexed in self.orders.items():
            if is_indexed:
                self.index[number] = None


class Rollout:
    """Its oracle is the dict of acknowledged orders."""

    def __init__(self, cluster: Cluster[Any], rng: random.Random, writes_early: bool) -> None:
        self.cluster, self.rng, self.writes_early = cluster, rng, writes_early
        self.acknowledged: dict[int, bool] = {}
        self.refused: dict[int, bool] = {}
        wait_until(lambda: self.active_items() > 0)
        self.items_without_index = self.active_items()

    def place(self) -> None:
        number = len(self.acknowledged) + len(self.refused)
        with oarlock.connect(WithoutIndex, self.cluster.client(), timeout=TIMEOUT) as shop:
            try:
                shop.place(number, self.writes_early)
            except TypeError as error:
                if "is not active" not in str(error):
                    raise
                self.refused[number] = self.writes_early
            else:
                self.acknowledged[number] = self.writes_early

    def deploy(self, release: type, with_orders: bool = True) -> None:
        """Restarts or kills the servers in a random order, whatever they report."""
        self.cluster.set_machine(lambda: oarlock.Replica(release))
        order = self.rng.sample(self.cluster.servers, len(self.cluster.servers))
        for server in order:
            if with_orders:
                self.place()
            if server == order[-1]:
                self.await_comparisons()
            self.rng.choice([self.cluster.stop, self.cluster.crash])(server)
            self.cluster.start(server)

    def await_comparisons(self) -> None:
        """An order that only the last server of a release has executed is in the tail (design/upgrades.md#limits)."""
        last = max(group["commit"] for group in self.groups())
        wait_until(lambda: all(group["applied"] >= last and not group["checks"]["replay_pending"] for group in self.groups()))

    def groups(self) -> list[dict[str, Any]]:
        return [status["groups"][0] for status in self.statuses()]

    def statuses(self) -> list[dict[str, Any]]:
        return [self.cluster.server(server).status() for server in self.cluster.servers]

    def is_stopped(self) -> bool:
        """Reports whether `oarlock member wait` would fail, with the advice to go back."""
        return any("start the previous program" in group["checks"].get("replay_differs", "") for group in self.groups())

    def active_items(self) -> int:
        return min(int(group["upgrade"]["schema_items"]) for group in self.groups())

    def is_index_active(self) -> bool:
        """Asks the servers, because all tables of a machine look active until its server has restored it."""
        return self.active_items() > self.items_without_index

    def require_whole(self) -> None:
        wait_until(lambda: self.cluster.client().verify(TIMEOUT).agrees)
        self.cluster.settle(TIMEOUT)
        assert not self.is_stopped()
        for server in self.cluster.servers:
            assert dict(self.cluster.machine(server).state.orders.items()) == self.acknowledged

    def run(self) -> None:
        is_held = self.rng.random() < 0.4
        if is_held:
            self.cluster.client().upgrade(oarlock.UpgradeAction.HOLD, timeout=TIMEOUT)
        self.deploy(WithEarlyIndex)
        if is_held:
            self.cluster.client().upgrade(oarlock.UpgradeAction.RELEASE, timeout=TIMEOUT)
        wait_until(lambda: self.is_index_active() or self.is_stopped())
        if self.is_index_active():
            self.require_whole()
            assert self.writes_early or not any(status["troubles"] for status in self.statuses())
            return
        assert self.writes_early
        wait_until(lambda: any("start the previous program" in str(status["troubles"]) for status in self.statuses()))
        self.deploy(WithoutIndex, with_orders=False)
        self.acknowledged.update(self.refused)  # Going back executes them.
        self.refused.clear()
        self.require_whole()
        self.deploy(WithVersionedIndex)
        wait_until(self.is_index_active)
        self.require_whole()
        assert all(list(self.cluster.machine(server).state.index) == sorted(self.acknowledged) for server in self.cluster.servers)


@pytest.mark.seeded
@pytest.mark.parametrize("number", range(20 if SEED else 5))
def test_generated_programs_lose_no_order_to_an_inactive_table(number: int) -> None:
    with Cluster(lambda: oarlock.Replica(WithoutIndex), servers=(3, 1)[number % 2]) as cluster:
        Rollout(cluster, random.Random(f"{SEED} {number}"), writes_early=number % 5 != 4).run()
