"""Every way to start a server takes NodeOptions with a list of members."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import shutil
import threading

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until

import oarlock
import oarlock.aio


@pytest.fixture
def options(tmp_path):
    """Returns a function that gives the NodeOptions of the servers 1 to 3."""
    port = free_ports(3)
    members = {i: f"127.0.0.1:{port + i - 1}" for i in (1, 2, 3)}
    return lambda i, cluster="shop", **more: oarlock.NodeOptions(tmp_path / cluster / str(i), cluster, members=members, **more)


@contextlib.contextmanager
def three_nodes(options, **more):
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(oarlock.Node(options(i, **more), i, Counter())) for i in (1, 2, 3)]


def test_a_lost_disk_is_replaced_only_on_request(options):
    with three_nodes(options) as nodes:
        assert nodes[0].propose(b"5", TIMEOUT) == b"5"
        nodes[2].wait_ready(TIMEOUT)
        nodes[2].close()
        shutil.rmtree(options(3).data_dir)
        with oarlock.Node(options(3), 3, Counter()) as node:
            for wait in (node.wait_ready, node.wait_stopped):
                with pytest.raises(oarlock.MemberExists, match="replace_disk=True"):
                    wait(TIMEOUT)
        with oarlock.Server(options(3, replace_disk=True), 3, machine := Counter()) as server:
            server.wait_ready(TIMEOUT)
            assert machine.value == 5


def test_three_nodes_start_from_one_backup_and_ignore_it_later(options, tmp_path):
    filled = Counter()
    filled.value = 40
    oarlock.backup_machine(tmp_path / "backup", filled)
    for expected in ([b"41", b"42", b"43"], [b"44", b"45", b"46"]):
        with three_nodes(options, initial_backup=tmp_path / "backup") as nodes:
            assert [node.propose(b"1", TIMEOUT) for node in nodes] == expected


def test_nodes_with_host_names_wait_for_one_bootstrap(options):
    # LOCALHOST reaches the loopback interface, but is a host name like any other.
    members = {i: address.replace("127.0.0.1", "LOCALHOST") for i, address in options(1).members.items()}
    with three_nodes(lambda i: dataclasses.replace(options(i), members=members, insecure=True)) as nodes:
        wait_until(lambda: "oarlock bootstrap" in " ".join(nodes[0].problems()))
        assert not options(1).data_dir.exists()
        nodes[1].bootstrap(TIMEOUT)
        assert nodes[0].propose(b"1", TIMEOUT) == b"1"
        with pytest.raises(oarlock.MemberExists, match="already exists"):
            nodes[2].bootstrap(TIMEOUT)


def test_no_bootstrap_keeps_empty_servers_waiting(options):
    with three_nodes(options, no_bootstrap=True) as nodes:
        wait_until(lambda: "NodeOptions.no_bootstrap" in " ".join(nodes[0].problems()))
        with pytest.raises(oarlock.TimeoutError):
            nodes[0].propose(b"1", 0.05)
    assert not (options(1).data_dir / "log").exists()


def test_a_node_adds_servers_that_wait(options):
    members = {i: oarlock.Member(i, address) for i, address in options(1).members.items()}

    def alone(i: int, no_bootstrap: bool = True) -> oarlock.Node:
        own = oarlock.NodeOptions(options(i).data_dir, "shop", members={i: members[i].address}, no_bootstrap=no_bootstrap)
        return oarlock.Node(own, i, Counter())

    with alone(2) as second, alone(3):
        with alone(1, no_bootstrap=False) as first:
            assert first.propose(b"5", TIMEOUT) == b"5"
            with pytest.raises(oarlock.Error, match="no_bootstrap"):
                first.add_voter(members[2], TIMEOUT)
        with alone(1) as first:
            assert first.plan_membership([oarlock.Change.add_voter(members[2])], TIMEOUT).refused is None
            assert [m.id for m in first.add_voter(members[2], TIMEOUT).voters] == [1, 2]
            assert [m.id for m in first.server.add_learner(members[3], TIMEOUT).learners] == [3]
            assert second.propose(b"1", TIMEOUT) == b"6"


def test_serve_creates_a_cluster_and_aio_serve_restarts_it(options):
    kind = oarlock.collections.Counter
    with contextlib.ExitStack() as stack:
        counters = [stack.enter_context(oarlock.serve(kind, options(i), i, timeout=TIMEOUT)) for i in (3, 2, 1)]
        assert counters[0].value() == 0  # The query waits for the cluster.
        assert [counter.add() for counter in counters] == [1, 2, 3]

    async def restart() -> list[int]:
        async with contextlib.AsyncExitStack() as stack:
            counters = [await stack.enter_async_context(oarlock.aio.serve(kind, options(i), i, timeout=TIMEOUT)) for i in (1, 2, 3)]
            return [await counter.add() for counter in counters]

    assert asyncio.run(restart()) == [4, 5, 6]


def test_a_witness_executes_nothing_until_it_starts_as_a_full_member(options):
    with contextlib.ExitStack() as stack:
        witness = [stack.enter_context(oarlock.Node(options(i), i, Counter(), witness=i == 3)) for i in (1, 2, 3)][2]
        assert witness.propose(b"5", TIMEOUT) == b"5"
        witness.wait_ready(TIMEOUT)
        with pytest.raises(oarlock.Behind, match="witness"):
            witness.server.barrier(TIMEOUT)
        assert witness.machine.value == 0
    with three_nodes(options) as nodes:
        nodes[2].wait_ready(TIMEOUT)
        assert nodes[2].machine.value == 5


def test_serve_and_aio_serve_can_be_witnesses(options):
    kind = oarlock.collections.Counter

    async def add_through_a_witness() -> int:
        async with oarlock.aio.serve(kind, options(3), 3, timeout=TIMEOUT, witness=True) as counter:
            assert oarlock.aio.node_of(counter).server.witness
            return await counter.add()

    with oarlock.serve(kind, options(1), 1, timeout=TIMEOUT), oarlock.serve(kind, options(2), 2, timeout=TIMEOUT):
        assert asyncio.run(add_through_a_witness()) == 1
        with oarlock.serve(kind, options(3), 3, timeout=TIMEOUT, witness=True) as counter:
            assert (counter.add(), counter.value()) == (2, 2)
            with pytest.raises(oarlock.Behind, match="witness"):
                oarlock.using(counter, local=True).value()
            assert "oarlock versions 3" not in [thread.name for thread in threading.enumerate()]


def test_options_that_would_be_ignored_are_refused(options, tmp_path):
    for option in ({"no_bootstrap": True}, {"replace_disk": True}, {"initial_backup": "backup"}):
        with pytest.raises(oarlock.UsageError, match="require members"):
            oarlock.NodeOptions(tmp_path, "shop", **option)
    with pytest.raises(TypeError, match="map ids to addresses"):
        oarlock.NodeOptions(tmp_path, "shop", members=["127.0.0.1:7101"])
    for start in (oarlock.Node.create, lambda node: node.create_from_backup("backup"), lambda node: node.join("127.0.0.1:1", 0)):
        with pytest.raises(oarlock.UsageError, match=r"call start\(\)"):
            start(oarlock.Node(options(1), 1, Counter()))
    with pytest.raises(oarlock.ConfigError, match="server 4"):
        oarlock.Node(options(4), 4, Counter()).start()
    assert not any(tmp_path.iterdir())
