"""A program without logging prints the error that stops its server or a shard, once, and nothing else."""

from __future__ import annotations

import textwrap

import pytest
from conftest import TIMEOUT, free_ports

PRELUDE = """
import asyncio, contextlib, dataclasses, logging, os, resource, shutil, sys, threading, time
import oarlock, oarlock.aio

os.chdir(sys.argv[1])
oarlock._server.LOG_JOIN_SECONDS = None  # Even on a busy machine, a close waits for the last event.

def options(server=1, servers=1):
    members = {i + 1: f"127.0.0.1:{int(sys.argv[2]) + i}" for i in range(servers)}
    return oarlock.NodeOptions(f"data/{server}", "stops", members=members)

class Fragile(oarlock.StateMachine):
    allows_empty_snapshots = True

    def apply(self, entry):
        if entry.command:
            raise OSError(bytes(entry.command).decode())
        return b""

    def query(self, request):
        return b""

    def snapshot(self, writer):
        pass

    def restore(self, reader):
        pass

KINDS = {"fragile": lambda shard: Fragile()}

def break_server(server):
    server.wait_leading()
    server.propose_future(b"no paper")
    assert server.stopped_future().exception()

def wait_for_stopped_groups(node, count):
    while sum(bool(group["fenced"]) for group in node.status()["groups"]) < count:
        time.sleep(0.01)
"""


@pytest.fixture
def start(script):
    return lambda program: script(PRELUDE + textwrap.dedent(program), str(free_ports(3)))


@pytest.fixture
def stderr_of(start):
    def run(program: str) -> str:
        process = start(program)
        out, err = process.communicate(timeout=TIMEOUT)
        assert (process.returncode, out) == (0, ""), err
        return err

    return run


def assert_one_report(err: str, cause: str) -> None:
    assert err.startswith("oarlock server "), err
    assert (err.count("oarlock server "), err.count(cause)) == (1, 1), err


@pytest.mark.parametrize(
    "server",
    [
        "oarlock.Server(options(), 1, Fragile()).start()",
        "(node := oarlock.Node(options(), 1, Fragile()).start()).server",
        "(node := oarlock.Node(oarlock.NodeOptions('data', 'stops', options().members[1]), 1, Fragile()).create()).server",
        "(node := asyncio.run(oarlock.aio.Node(options(), 1, Fragile()).start())).server",
    ],
    ids=["Server", "Node", "create", "aio.Node"],
)
def test_a_failed_command_is_printed_even_if_the_program_exits_at_once(stderr_of, server):
    assert_one_report(stderr_of(f"break_server({server})"), "OSError: no paper")


@pytest.mark.parametrize("serve", ["with oarlock.serve", "async with oarlock.aio.serve"])
def test_a_renamed_field_is_printed_while_the_program_waits(start, serve):
    process = start(f"""
        def release(field):
            return oarlock.replicated(dataclasses.make_dataclass("Till", [(field, int, 0)], namespace={{"open": open_till}}))

        @oarlock.command
        def open_till(self) -> None:
            pass

        with oarlock.serve(release("coins"), options(), 1, timeout=None) as till:
            while not oarlock.node_of(till).server.group_info().finalized:
                till.open()
            oarlock.node_of(till).server.snapshot()

        async def main():
            {serve}(release("cents"), options(), 1):
                await asyncio.sleep({TIMEOUT})
                os._exit(1)

        asyncio.run(main())
    """)
    line = process.stderr.readline()
    assert line.startswith("oarlock server 1 has stopped: "), line
    assert "coins" in line


@pytest.mark.parametrize("set_up", ["pass", "logging.basicConfig(level=logging.ERROR)"])
def test_a_lost_disk_is_printed_although_no_replica_has_failed(stderr_of, set_up):
    err = stderr_of(f"""
        {set_up}
        nodes = [oarlock.Node(options(i, 3), i, Fragile()).start() for i in (1, 2, 3)]
        for node in nodes:
            node.wait_ready()
        nodes[2].close()
        shutil.rmtree("data/3")
        with oarlock.Node(options(3, 3), 3, Fragile()) as node:
            assert node.stopped_future().exception()
    """)
    if set_up == "pass":
        assert_one_report(err, "replace_disk=True")
    else:
        assert err.count("the server cannot start") == 1 and "has stopped:" not in err


def test_a_failed_disk_is_printed_once_for_all_groups(stderr_of):
    err = stderr_of("""
        with oarlock.Node(options(), 1, Fragile(), kinds=KINDS) as node:
            node.create_shards("set", kind="fragile", count=4)
            resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0))
            node.propose_future(b"")
            assert node.stopped_future().exception()
    """)
    assert_one_report(err, "file too large")


def test_each_error_of_a_shard_is_printed_while_the_server_runs(stderr_of):
    err = stderr_of("""
        with oarlock.Node(options(), 1, Fragile(), kinds=KINDS) as node:
            shards = node.create_shards("set", kind="fragile", count=3)
            shards.shard(0).propose_future(b"no paper")
            shards.shard(1).propose_future(b"no ink")
            wait_for_stopped_groups(node, 2)
            shards.shard(2).propose(b"")
    """)
    assert [err.count(text) for text in ("oarlock server 1 has stopped group", "no paper", "no ink")] == [2, 1, 1], err


def test_a_stopped_shard_is_printed_although_its_event_was_dropped(start):
    process = start(f"""
        subscribe, resume = oarlock._events.subscribe, threading.Event()
        oarlock._events.subscribe = lambda server, levels: subscribe(server, levels, room=2)
        forward = oarlock._events.LogThread.run
        oarlock._events.LogThread.run = lambda self: resume.wait() and forward(self)
        with oarlock.Node(options(), 1, Fragile(), kinds=KINDS) as node:
            node.create_shards("set", kind="fragile", count=1).shard(0).propose_future(b"no paper")
            while not any("no paper" in problem for problem in node.problems()):
                time.sleep(0.01)
            resume.set()
            time.sleep({TIMEOUT})
    """)
    assert_one_report(process.stderr.readline(), "OSError: no paper")


@pytest.mark.parametrize("servers", [1, 3])
def test_servers_that_need_a_bootstrap_print_the_command(start, servers):
    process = start(f"""
        for i in range(1, {servers} + 1):
            local = options(i, {servers})
            named = {{n: address.replace("127.0.0.1", "LOCALHOST") for n, address in local.members.items()}}
            globals()[f"node{{i}}"] = oarlock.Node(dataclasses.replace(local, members=named, insecure=True), i, Fragile()).start()
        time.sleep({TIMEOUT})
    """)
    for _ in range(servers):
        line = process.stderr.readline()
        assert "mount" in line and "run `oarlock bootstrap LOCALHOST:" in line, line


def test_log_lines_deleted_shards_and_a_close_print_nothing(stderr_of):
    assert not stderr_of("""
        with oarlock.Node(options(), 1, Fragile(), kinds=KINDS, log="debug") as node:
            for name in ("kept", "deleted"):
                node.create_shards(name, kind="fragile", count=2)
            node.delete_shards("deleted")
            logging.getLogger("oarlock.server").error("an error that stops nothing")
        waiting = oarlock.Node(options(2, 3), 2, Fragile()).start()
    """)


@pytest.mark.parametrize(
    ("setup", "copies"),
    [
        ("logging.basicConfig()", 1),
        ("logging.basicConfig(filename='log')", 0),
        ("logging.getLogger('oarlock').addHandler(logging.NullHandler())", 0),
        ("logging.getLogger('oarlock').propagate = False", 0),
        ("logging.disable()", 0),
        ("levels = None", 0),
        ("logging.getLogger('uvicorn').addHandler(logging.StreamHandler())", 1),
    ],
)
def test_the_logging_of_the_program_decides(stderr_of, setup, copies):
    err = stderr_of(f"levels = 'info'\n{setup}\nbreak_server(oarlock.Server(options(), 1, Fragile(), log=levels).start())")
    assert err.count("OSError: no paper") == copies, err
