"""Backups from a state machine, the application's own port and dialer, and names and tags."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import http.server
import random
import socket
import threading
from dataclasses import dataclass, field

import pytest
from conftest import TIMEOUT, Counter, wait_until
from test_durable import Ledger
from test_node import options  # noqa: F401

import oarlock
import oarlock.aio


@oarlock.replicated(application="stock", version=2)
@dataclass
class Stock:
    items: dict[str, int] = field(default_factory=dict)

    @oarlock.migration(to=2)
    def to_pairs(self) -> None:
        self.items = {name: 2 * count for name, count in self.items.items()}

    @oarlock.command
    def add(self, name: str) -> dict[str, int]:
        self.items[name] = self.items.get(name, 0) + 1
        return self.items


@pytest.mark.parametrize("version, factor", [(0, 1), (1, 2)])
def test_a_replicated_object_becomes_the_state_of_a_new_cluster(options, tmp_path, version, factor):  # noqa: F811
    rng, path = random.Random(version), tmp_path / "first.backup"
    items = {rng.randbytes(8).hex(): rng.randrange(1000) for _ in range(1000)}
    oarlock.backup_machine(path, Stock(dict(items)), version=version)
    first = oarlock.Node(options(1), 1, oarlock.Replica(Stock)).create_from_backup(path)
    with oarlock.serve(Stock, first, timeout=TIMEOUT) as stock:
        wait_until(lambda: first.server.group_info().version == 2)
        expected = {**{name: count * factor for name, count in items.items()}, "new": 1}
        assert stock.add("new") == expected
        with oarlock.Node(options(2), 2, oarlock.Replica(Stock)).join(options(1).address, TIMEOUT) as second:
            second.server.barrier(TIMEOUT)
            assert second.machine.state.items == expected
    with pytest.raises(oarlock.Error, match="stock"):
        oarlock.Node(options(3), 3, Counter(), application="counter").create_from_backup(path)


@pytest.mark.parametrize("start, ran", [("empty", 2), ("default", 2), ("level 1", 2), ("kept at level 1", 1), ("kept at level 0", 1)])
def test_an_inner_call_runs_the_active_version_from_level_2(options, tmp_path, start, ran):  # noqa: F811
    @oarlock.replicated(strict=True)
    class Orders:
        def __init__(self) -> None:
            self.count: int = 0

        @oarlock.command
        def add(self) -> int:
            return 1

        @oarlock.command(replaces="add", version=2)
        def add_anew(self) -> int:
            return 2

        @oarlock.command
        def add_inside(self) -> tuple[int, int]:
            return self.add(), self.count

    filled, imports = Orders(), start not in ("empty", "kept at level 0")
    filled.count = 7
    oarlock.backup_machine(tmp_path / "first.backup", filled, level=1 if start.endswith("level 1") else 0)
    own = options(
        1, address="", members={1: options(1).address}, settings={"testing.keep_level": start.startswith("kept")},
        **{"initial_backup": tmp_path / "first.backup"} if imports else {},
    )  # fmt: skip
    for _ in range(2):  # The restart replays the entries of lower levels.
        with oarlock.serve(Orders, own, 1, timeout=TIMEOUT) as orders:
            if start == "level 1":
                wait_until(lambda: oarlock.node_of(orders).upgrade(timeout=TIMEOUT).level == 4)
            assert orders.add_inside() == (ran, 7 * imports)


@pytest.mark.parametrize("durable", [False, True])
def test_a_state_machine_becomes_a_backup_with_its_index(options, tmp_path, durable):  # noqa: F811
    source, target = (Ledger(tmp_path / name) if durable else Counter() for name in ("source", "target"))
    source.value, path = 41, tmp_path / "first.backup"
    assert oarlock.backup_machine(path, source, index=9000, application="tally").last_index >= 9000
    pytest.raises(oarlock.Exists, oarlock.backup_machine, path, source)
    with oarlock.Node(options(1), 1, target, application="tally").create_from_backup(path) as node:
        result, index = node.propose_indexed(b"1", TIMEOUT)
        assert result == b"42" and index > 9000


@pytest.mark.parametrize("raised", [ZeroDivisionError("half done"), KeyboardInterrupt()])
def test_a_failed_backup_leaves_no_file(tmp_path, raised):
    class Fails(Counter):
        def prepare_snapshot(self):
            return None

        def write_snapshot(self, prepared, writer):
            writer.write(bytes(1 << 20))
            raise raised

    with pytest.raises((oarlock.Error, KeyboardInterrupt)) as failure:
        oarlock.backup_machine(tmp_path / "first.backup", Fails())
    assert raised in (failure.value, failure.value.__cause__)
    for wrong in Counter, Stock, {}:
        pytest.raises(TypeError, oarlock.backup_machine, tmp_path / "first.backup", wrong)
    assert list(tmp_path.iterdir()) == []


class Hello(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.server.node.profile(2).tags["api"].encode())

    def log_message(self, *_):
        pass


class SharingServer(http.server.ThreadingHTTPServer):
    def process_request_thread(self, request, address):
        if not self.node.claim(request, TIMEOUT):
            super().process_request_thread(request, address)


def get(address: str) -> str:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().read().decode()


def split(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def test_nodes_share_their_ports_with_http_and_tell_the_address_of_the_leader(options):  # noqa: F811
    nodes, dialed = {}, set()

    def dial(address: str) -> socket.socket:
        if address not in dialed:
            dialed.add(address)
            raise OSError("the first attempt fails")
        return socket.create_connection(split(address), TIMEOUT)

    with contextlib.ExitStack() as stack:
        for id in 1, 2, 3:
            own = options(id, name=f"shop-{id}", tags={"api": f"http://{id}/?a=é"})
            web = stack.enter_context(SharingServer(split(own.address), Hello))
            web.node = nodes[id] = oarlock.Node(own, id, Counter(), shared_port=True, dial=dial)
            threading.Thread(target=web.serve_forever, args=(0.01,)).start()
            stack.callback(web.shutdown)
            stack.enter_context(web.node.create() if id == 1 else web.node.join(options(1).address, TIMEOUT))
        assert dialed == {options(id).address for id in nodes}
        with oarlock.Client(servers=options(3).address) as client:
            assert client.propose(b"5", TIMEOUT) == b"5"
            wait_until(lambda: client.profile(2, TIMEOUT) == (2, "shop-2", {"api": "http://2/?a=é"}))
            pytest.raises(oarlock.NotFound, client.profile, 9, TIMEOUT)

        def all_name_the_leader() -> bool:
            with contextlib.suppress(oarlock.NoLeader):
                return all(node.profile().tags and node.profile().id == nodes[1].profile().id for node in nodes.values())
            return False

        wait_until(all_name_the_leader)
        assert get(options(2).address) == "http://2/?a=é"


def test_tags_stay_until_they_are_replaced(options):  # noqa: F811
    with oarlock.Node(options(1, name="one", tags={"zone": "a"}), 1, Counter()).create() as node:
        node.wait_ready()
        assert node.status()["zones"] == [{"zone": "a", "servers": [1], "stopped_groups": [1], "stopped_shards": 0}]
    for changes, expected in ({}, ("one", {"zone": "a"})), ({"tags": {}}, ("one", {})), ({"name": "uno"}, ("uno", {})):
        with oarlock.Node(options(1, **changes), 1, Counter()) as node:
            assert node.profile(1)[1:] == expected
    for tags in {"a=b": "c"}, {"a": 1}, {"a": "x" * 2000}, {"a b": ""}:
        with pytest.raises((oarlock.UsageError, oarlock.ConfigError, TypeError)):
            oarlock.Node(options(1, tags=tags), 1, Counter()).start()


def test_a_dial_that_hangs_does_not_delay_close(options):  # noqa: F811
    called, release = threading.Event(), threading.Event()
    late, peer = socket.socketpair()

    def dial(address: str) -> socket.socket:
        first = not called.is_set()
        called.set()
        release.wait()
        return late if first else None

    with peer:
        members = [oarlock.Member(id, options(id).address) for id in (1, 2)]
        with oarlock.Node(options(1), 1, Counter(), dial=dial).create(members):
            assert called.wait(TIMEOUT)
        release.set()
        peer.settimeout(TIMEOUT)
        assert peer.recv(1) == b"", "the late connection is closed"


@pytest.mark.parametrize("in_asyncio", [False, True])
def test_the_application_gets_every_other_connection_with_all_its_bytes(options, in_asyncio):  # noqa: F811
    node = oarlock.aio.Node(options(1), 1, Counter(), shared_port=True)

    def claim(connection: socket.socket, timeout: float) -> bool:
        return asyncio.run(node.claim(connection, timeout)) if in_asyncio else node.server.claim(connection, timeout)

    with contextlib.closing(node.server), socket.create_server(("127.0.0.1", 0)) as listener:
        # The beginnings are: decided, silent, undecided, closed, and oarlock's in two pieces.
        for first, timeout in (b"GET /", TIMEOUT), (b"", 0.02), (b"\x16\x03", 0.02), (None, TIMEOUT), (b"\x94", TIMEOUT):
            with socket.create_connection(listener.getsockname()) as sender, listener.accept()[0] as connection:
                sender.shutdown(socket.SHUT_WR) if first is None else sender.sendall(first)
                if first == b"\x94":
                    threading.Timer(0.02, sender.sendall, [b"\x00"]).start()
                    assert claim(connection, timeout) and connection.fileno() == -1
                    continue
                assert not claim(connection, timeout)
                sender.close()
                assert connection.recv(100) == (first or b"")
    with oarlock.Node(options(2), 2, Counter()).create() as unshared, socket.socket() as connection:
        with pytest.raises(oarlock.UsageError, match="shared_port=True"):
            unshared.server.accept(connection)
