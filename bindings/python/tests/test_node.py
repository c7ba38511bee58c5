"""The Python side of nodes. bindings/parity tests the features that all languages share."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import gc
import inspect
import signal
import socket
import threading

import pytest
from conftest import STABLE_LEADER, TIMEOUT, Counter, free_ports, wait_until

import oarlock
import oarlock.aio
import oarlock.testing


@pytest.fixture
def options(tmp_path):
    """Returns a function that gives the NodeOptions of the servers 1 to 3."""
    port = free_ports(3)

    def options_of(server_id: int, **changes: object) -> oarlock.NodeOptions:
        address = f"127.0.0.1:{port + server_id - 1}"
        return dataclasses.replace(oarlock.NodeOptions(tmp_path / str(server_id), "shop", address), **changes)

    return options_of


def test_a_node_from_a_config_proposes_and_reads_on_every_member(make_config):
    config = make_config(3)
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(oarlock.Node(config, member, Counter())) for member in config.members]
        assert [node.propose(b"1", TIMEOUT) for node in nodes] == [b"1", b"2", b"3"]
        assert [node.propose_future(b"1", TIMEOUT).result(TIMEOUT) for node in nodes] == [b"4", b"5", b"6"]
        assert [node.query(b"", TIMEOUT) for node in nodes] == [b"6"] * 3
        with nodes[0].server.client() as client:
            assert client.propose(b"1", TIMEOUT) == b"7"


def test_a_node_starts_once_and_a_failed_start_closes_it(options):
    gc.collect()
    before = oarlock.debug_counts()
    node = oarlock.Node(options(1), 1, Counter())
    with pytest.raises(oarlock.UsageError, match="has not been started"):
        node.propose(b"1", TIMEOUT)
    with pytest.raises(oarlock.NotFormatted, match=r"call create\(\) or join\(\) once"):
        node.start()
    with pytest.raises(oarlock.Closed):
        node.propose(b"1", TIMEOUT)
    with oarlock.Node(options(1), 1, Counter()).create() as node:
        with pytest.raises(oarlock.UsageError, match="only once"):
            node.start()
        assert node.propose(b"1", TIMEOUT) == b"1"
    with oarlock.Node(oarlock.NodeOptions(options(1).data_dir), 1, Counter()) as node:
        assert node.propose(b"1", TIMEOUT) == b"2"
    with pytest.raises(oarlock.ConfigError, match="heartbeat_interval"):
        oarlock.Node(options(2, settings={"timing.heartbeat_intervall": "9ms"}), 2, Counter()).create()
    with pytest.raises(oarlock.UsageError, match="NodeOptions.address are required"):
        oarlock.Node(options(2, address=""), 2, Counter()).create()
    with pytest.raises(oarlock.UsageError, match="a timeout of -1"):
        oarlock.Node(options(2), 2, Counter()).join("127.0.0.1:1", -1)
    after = oarlock.debug_counts()
    assert (after.servers, after.clients) == (before.servers, before.clients)


def test_join_replaces_a_lost_disk_only_on_request(options, tmp_path):
    members = [oarlock.Member(i, options(i).address) for i in (1, 2, 3)]
    with contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(oarlock.Node(options(i), i, Counter()).create(members)) for i in (1, 2, 3)]
        assert nodes[2].propose(b"5", TIMEOUT) == b"5"
        nodes[2].close()
        new_disk, servers = options(3, data_dir=tmp_path / "new"), [options(1).address]
        with pytest.raises(oarlock.MemberExists, match="set replace_disk=True"):
            oarlock.Node(new_disk, 3, Counter()).join(servers, TIMEOUT)
        with oarlock.Node(new_disk, 3, Counter()).join(servers, TIMEOUT, replace_disk=True) as node:
            assert node.server.member(options(3).address) in node.members(TIMEOUT).voters
            wait_until(lambda: node.machine.value == 5)


def test_a_node_is_created_from_a_backup(options, tmp_path):
    with oarlock.Node(options(1), 1, Counter()).create() as node:
        node.propose(b"41", TIMEOUT)
        node.backup(tmp_path / "backup", TIMEOUT)
    with oarlock.Node(options(2, cluster="new shop"), 2, Counter()).create_from_backup(tmp_path / "backup") as node:
        assert node.propose(b"1", TIMEOUT) == b"42"


def test_a_node_is_created_from_the_archive_that_another_node_wrote(options, tmp_path):
    archive = tmp_path / "archive"

    def archived_index() -> int:
        return max((int(path.name.split("-")[2]) for path in archive.glob("[flt]*.zst")), default=0)

    settings = {"archive.directory": str(archive), "archive.interval": "50ms"}
    with oarlock.Node(options(1, settings=settings), 1, Counter()).create() as node:
        wait_until(lambda: any(archive.glob("full-*")))
        node.propose(b"41", TIMEOUT)
        committed = node.server.group_info().commit_index
        wait_until(lambda: archived_index() >= committed)
    with oarlock.Node(options(2, cluster="new shop"), 2, Counter()).create_from_backup(archive) as node:
        assert node.propose(b"1", TIMEOUT) == b"42"


JOINING = """
import sys, oarlock
from conftest import Counter
options = oarlock.NodeOptions(sys.argv[1] + "/data", cluster="shop", address=sys.argv[2])
try:
    oarlock.Node(options, 2, Counter()).join(sys.argv[3])
except KeyboardInterrupt:
    print("open servers:", oarlock.debug_counts().servers)
"""


def test_ctrl_c_interrupts_join_and_closes_the_node(script, options):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        process = script(JOINING, options(2).address, f"127.0.0.1:{silent.getsockname()[1]}")
        with silent.accept()[0]:
            process.send_signal(signal.SIGINT)
            assert process.communicate(timeout=TIMEOUT) == ("open servers: 0\n", "")


def test_ctrl_c_that_another_thread_receives_interrupts_join(script, options, tmp_path):
    interrupting = """
import os, signal, sys, threading, time
def interrupt():
    while not os.path.exists(sys.argv[1] + "/joining"):
        time.sleep(0.01)
    signal.pthread_kill(threading.get_ident(), signal.SIGINT)
threading.Thread(target=interrupt).start()
"""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        process = script(interrupting + JOINING, options(2).address, f"127.0.0.1:{silent.getsockname()[1]}")
        with silent.accept()[0]:
            (tmp_path / "joining").touch()
            assert process.communicate(timeout=TIMEOUT) == ("open servers: 0\n", "")


def test_a_proposal_is_executed_only_in_its_term(serve):
    server = serve(Counter())
    old = server.wait_leading(TIMEOUT)
    server.step_down(TIMEOUT)
    assert old.wait_ended(TIMEOUT)
    current = server.wait_leading(TIMEOUT)
    forms = (
        lambda term: server.propose(b"1", TIMEOUT, term=term),
        lambda term: server.propose_future(b"1", TIMEOUT, term=term).result(),
        lambda term: server.propose_indexed(b"1", TIMEOUT, term=term)[0],
    )
    for count, propose in enumerate(forms, 1):
        with pytest.raises(oarlock.NotLeader, match=f"in term {old.term}"):
            propose(old.term)
        with pytest.raises(TypeError, match="term"):
            propose(None)
        assert int(propose(current.term)) == count


def test_while_leader_ignores_only_library_errors_after_the_leadership_has_ended():
    config, terms = oarlock.Config(), []
    for key, value in STABLE_LEADER.items():
        config[key] = value

    def work(leadership):
        terms.append(leadership.term)
        assert not leadership.ended and not leadership.wait_ended(0.01)
        if len(terms) == 1:
            client.transfer_leadership(server.server_id % 2 + 1, TIMEOUT)
            assert leadership.wait_ended(TIMEOUT)
            client.transfer_leadership(server.server_id, TIMEOUT)
        raise oarlock.Busy(f"run {len(terms)}")

    with oarlock.testing.Cluster(Counter, 2, config=config) as cluster:
        server, client = cluster.leader(TIMEOUT), cluster.client()
        with pytest.raises(oarlock.Busy, match="run 2"):
            server.while_leader(work)
        assert terms[0] < terms[1]
        server.while_leader(lambda leadership: server.close())


@oarlock.replicated
@dataclasses.dataclass
class Names:
    """Has methods with the names that a proxy might want for itself."""

    @oarlock.command
    def server(self, fail: bool = False) -> str:
        if fail:
            raise MemoryError("the disk is on fire")
        return "server"

    @oarlock.query
    def _call(self) -> str:
        return "_call"

    @oarlock.query
    def _client(self) -> str:
        return "_client"


def test_node_of_does_not_clash_with_method_names_and_reports_the_stop(make_config):
    with oarlock.serve(Names, make_config(), 1, timeout=TIMEOUT) as names:
        assert (names.server(), names._call(), names._client()) == ("server", "_call", "_client")
        node, stopped = oarlock.node_of(names), threading.Event()
        assert node.server.group_info().role == oarlock.Role.LEADER and node.problems() == []
        future = node.stopped_future()
        future.add_done_callback(lambda _: (node.close(), stopped.set()))
        assert not future.done()
        with pytest.raises(oarlock.Error):
            names.server(fail=True)
        assert stopped.wait(TIMEOUT) and "on fire" in str(future.exception())
        for wait in (node.wait_stopped, lambda: node.while_leader(id)):
            with pytest.raises(oarlock.StateMachineError, match="on fire"):
                wait()
    with pytest.raises(TypeError, match="has no node"):
        oarlock.node_of(Names())


def test_serve_takes_a_node_that_was_created_or_joined_in_code(options):
    kind = oarlock.collections.Counter
    with oarlock.serve(kind, oarlock.Node(options(1), 1, oarlock.Replica(kind)).create(), timeout=TIMEOUT) as first:
        node = oarlock.Node(options(2), 2, oarlock.Replica(kind)).join(options(1).address, TIMEOUT)
        with pytest.raises(oarlock.UsageError, match=r"must be oarlock.Replica\(Names\)"):
            oarlock.serve(Names, node)
        with oarlock.serve(kind, node, timeout=TIMEOUT) as second:
            assert (first.add(), second.add()) == (1, 2)
            oarlock.node_of(second).leave(TIMEOUT)
        assert first.add() == 3 and len(oarlock.node_of(first).members(TIMEOUT).voters) == 1


def test_aio_node_has_every_method_of_node_as_a_coroutine():
    for name, method in inspect.getmembers(oarlock.Node, inspect.isfunction):
        if not name.startswith("_") and not name.endswith("_future"):
            other = getattr(oarlock.aio.Node, name)
            assert inspect.iscoroutinefunction(other) == (name != "feed"), name
            assert list(inspect.signature(other).parameters) == list(inspect.signature(method).parameters), name


def test_aio_work_is_cancelled_when_leadership_moves(options):
    async def run() -> None:
        events: asyncio.Queue[str] = asyncio.Queue()

        async def work(term: int) -> None:
            events.put_nowait("started")
            try:
                await asyncio.Event().wait()
            finally:
                events.put_nowait("cancelled")

        async def next_event() -> str:
            return await asyncio.wait_for(events.get(), TIMEOUT)

        first, second = (oarlock.aio.Node(options(i, settings=STABLE_LEADER), i, Counter()) for i in (1, 2))
        with pytest.raises(oarlock.UsageError, match="has not been started"):
            await second.propose(b"1")
        async with await first.create(), await second.join(options(1).address, TIMEOUT):
            await second.wait_ready(TIMEOUT)
            assert await second.propose(b"1", TIMEOUT) == b"1" and await second.problems() == []
            loop = asyncio.ensure_future(second.while_leader(work))
            for leader, expected in ((2, "started"), (1, "cancelled"), (2, "started")):
                await first.transfer_leadership(leader, TIMEOUT)
                assert await next_event() == expected
            with pytest.raises(oarlock.TimeoutError):
                await second.wait_stopped(0.01)
            await second.leave(TIMEOUT)
            assert await next_event() == "cancelled"
            await asyncio.wait_for(asyncio.gather(loop, second.wait_stopped()), TIMEOUT)

    asyncio.run(run())


def test_aio_while_leader_raises_the_failure_of_the_work(make_config):
    async def work(term: int) -> None:
        raise LookupError(term)

    async def run() -> None:
        async with oarlock.aio.Node(make_config(), 1, Counter()) as node:
            with pytest.raises(LookupError):
                await asyncio.wait_for(node.while_leader(work), TIMEOUT)

    asyncio.run(run())


def test_cancelling_an_aio_join_closes_the_node(options):
    async def run(silent: socket.socket) -> None:
        node = oarlock.aio.Node(options(2), 2, Counter())
        joining = asyncio.ensure_future(node.join(f"127.0.0.1:{silent.getsockname()[1]}"))
        with (await asyncio.to_thread(silent.accept))[0]:
            joining.cancel()
            with pytest.raises(asyncio.CancelledError):
                await joining
        with pytest.raises(oarlock.Closed):
            node.server.status()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(TIMEOUT)
        asyncio.run(run(silent))


def test_a_client_that_names_its_cluster_refuses_others(options):
    with oarlock.Node(options(1), 1, Counter()).create():
        servers = [options(1).address]
        with oarlock.Client(servers=servers, cluster="shop") as client:
            client.barrier(TIMEOUT)
        with oarlock.Client(servers=servers, cluster="bank") as client, pytest.raises(oarlock.Error, match="different cluster"):
            client.barrier(TIMEOUT)
