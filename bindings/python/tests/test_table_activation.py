"""What callers and timers meet between the last restart of a rollout and the activation of its new Table."""

from __future__ import annotations

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Optional

import pytest
from conftest import TIMEOUT, wait_until

import oarlock
from oarlock._msgpack import pack
from oarlock.testing import Cluster


@oarlock.replicated(application="shop", atomic=False)
class First:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, None] = oarlock.Table()
        self.is_due = False

    @oarlock.command
    def remind(self) -> None:
        self.is_due = True

    @oarlock.command
    def fire(self) -> None:
        self.is_due = False
        self.orders[0] = None


@oarlock.replicated(application="shop", atomic=False)  # An undo would leave its timer due.
class Second:
    def __init__(self) -> None:
        self.orders: oarlock.Table[int, None] = oarlock.Table()
        self.is_due = False
        self.notes: oarlock.Table[int, None] = oarlock.Table()

    @oarlock.command
    def remind(self, loudly: bool = False) -> None:
        self.is_due = True

    @oarlock.command
    def fire(self) -> None:
        self.is_due = False
        self.notes[0] = None
        self.orders[0] = None

    @oarlock.command
    def note(self, number: int) -> int:
        self.notes[number] = None
        return len(self.notes)


def test_only_a_new_method_waits_for_the_check_of_a_new_table() -> None:
    may_hash, has_seen_note = threading.Event(), threading.Event()

    class Leader(oarlock.Replica):
        def admit(self, command: bytes) -> None:
            if b"note" in command:
                has_seen_note.set()
            super().admit(command)

    class Slow(oarlock.Replica):
        def state_hash(self) -> int:
            assert may_hash.wait(TIMEOUT)
            return super().state_hash()

    with Cluster(lambda: oarlock.Replica(First)) as cluster, ThreadPoolExecutor(1) as caller:
        with oarlock.connect(Second, cluster.client(), timeout=TIMEOUT) as shop:
            shop.remind()
            cluster.set_machine(lambda: Leader(Second))
            for server in (1, 2):
                cluster.stop(server)
                cluster.start(server)
                cluster.settle(TIMEOUT)
            cluster.client().transfer_leadership(1, timeout=TIMEOUT)
            shop.remind()
            with pytest.raises(AttributeError, match="note is not active"):  # Server 3 still lacks it.
                shop.note(1)
            has_seen_note.clear()

            cluster.set_machine(lambda: Slow(Second))
            cluster.stop(3)
            cluster.start(3)
            wait_until(lambda: re.search("compar|not executed", str(cluster.server(1).status()["groups"][0]["upgrade"])))
            try:
                result = caller.submit(shop.note, 1)
                assert has_seen_note.wait(TIMEOUT)
                with pytest.raises(TypeError, match="no argument"):
                    shop.remind(loudly=True)
                with pytest.raises(oarlock.RejectedError, match="nose is not active"):
                    cluster.propose(pack({"Method": "nose", "Args": {}}))
                shop.remind()
                assert not result.done()
            finally:
                may_hash.set()
            assert result.result(TIMEOUT) == 1


class Timed(oarlock.Replica):
    """A class has no timers, but an application can add them to its Replica."""

    def next_due(self) -> Optional[int]:
        return 0 if self.state.is_due else None

    def expire(self, index: int, time: int) -> None:
        if self.state.is_due:
            self.apply(oarlock.Entry(index, 0, time, pack({"Method": "fire", "Args": {}})))


def test_a_timer_that_writes_to_an_inactive_table_does_its_work_after_going_back() -> None:
    def restart(cluster: Cluster[Any], release: type) -> None:
        cluster.set_machine(lambda: Timed(release))
        cluster.stop(1)
        cluster.start(1)
        cluster.settle(TIMEOUT)

    with Cluster(lambda: Timed(First), servers=1) as cluster:
        cluster.settle(TIMEOUT)
        cluster.client().upgrade(oarlock.UpgradeAction.HOLD, timeout=TIMEOUT)
        restart(cluster, Second)
        with oarlock.connect(First, cluster.client(), timeout=TIMEOUT) as shop:
            shop.remind()
        wait_until(lambda: "the work of a timer" in str(cluster.server(1).status()["troubles"]))
        assert "timer" in str(cluster.client().upgrade(oarlock.UpgradeAction.RELEASE, timeout=TIMEOUT).blockers)
        restart(cluster, First)
        assert list(cluster.machine(1).state.orders) == [0]


@pytest.mark.parametrize("atomic", [False, True])
def test_the_status_says_whether_commands_are_atomic(atomic: bool) -> None:
    @oarlock.replicated(atomic=atomic)
    class Counter:
        def __init__(self) -> None:
            self.count = 0

        @oarlock.command
        def add(self) -> None:
            self.count += 1

    with Cluster(lambda: oarlock.Replica(Counter), servers=1) as cluster:
        with oarlock.connect(Counter, cluster.client(), timeout=TIMEOUT) as counter:
            counter.add()
        assert cluster.server(1).status()["groups"][0]["upgrade"]["atomic"] == ("on" if atomic else "off")
