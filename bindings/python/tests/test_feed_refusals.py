"""The marks of refused calls in the feed."""

from __future__ import annotations

import contextlib
import itertools
import random
from dataclasses import dataclass
from typing import Any

import pytest
from conftest import SEED, TIMEOUT

import oarlock
import oarlock.testing


def purse(atomic: bool) -> Any:
    @oarlock.replicated(atomic=atomic)
    @dataclass
    class Purse:
        coins: int = 0

        @oarlock.command
        def add(self, coins: int) -> int:
            if self.coins + coins < 0:
                raise ValueError("too few coins")
            self.coins += coins
            return self.coins

    return Purse


class OwnApply(oarlock.Replica):
    def apply(self, entry: oarlock.Entry) -> bytes:
        return super().apply(entry)


@pytest.mark.seeded
@pytest.mark.parametrize(("atomic", "machine"), [(True, oarlock.Replica), (False, oarlock.Replica), (True, OwnApply)])
def test_the_feed_marks_refused_calls_and_skips_the_undone_ones(atomic: bool, machine: Any) -> None:
    rng, kind, coins = random.Random(SEED), purse(atomic), 0
    want: list[tuple[int, bool, bool]] = []
    with oarlock.testing.Cluster(lambda: machine(kind)) as cluster, oarlock.connect(kind, cluster.client(), timeout=TIMEOUT) as remote:
        for step, amount in enumerate([-1, *(rng.randint(-9, 6) for _ in range(30)), 1]):
            with contextlib.suppress(ValueError):
                remote.add(amount)
            is_marked = coins + amount < 0 and machine is oarlock.Replica
            want.append((amount, is_marked, is_marked and atomic))
            coins += amount if coins + amount >= 0 else 0
            if step == 20:
                cluster.crash(cluster.leader(TIMEOUT))
                cluster.start()
        cluster.settle(TIMEOUT)
        for source, undone in itertools.product([cluster.client(), *map(cluster.server, cluster.servers)], (False, True)):
            expected = [marks for marks in want if undone or not marks[2]]
            with source.feed(1, TIMEOUT, undone=undone) as items:
                calls = ((oarlock.decode_call(kind, item.command), item) for item in items)
                got = ((call.arguments["coins"], item.refused, item.undone) for call, item in calls if call is not None)
                assert list(itertools.islice(got, len(expected))) == expected
