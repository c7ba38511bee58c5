"""The package is a guest in its process: it survives chdir, forks and interrupts, and inherits no context."""

from __future__ import annotations

import contextvars
import decimal
import itertools
import os
import signal
import sys
import threading
import types

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until
from test_interrupts import interrupt_at

import oarlock
from oarlock._blocking import start_thread
from oarlock._locks import Mutex


@pytest.mark.parametrize("kind", ["segments", "pebble"])
def test_a_server_keeps_its_files_after_chdir(tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    config = oarlock.Config.generate(1, "data", free_ports(1))
    config["log.kind"], config["log.segment_bytes"], config["log.memtable_bytes"] = kind, "1MiB", "4MiB"
    config.write("cluster.toml")
    oarlock.format("cluster.toml", 1)
    with oarlock.Node("cluster.toml", 1, Counter()) as node:
        os.mkdir("other")
        os.chdir("other")
        for _ in range(16):
            node.propose(b"1" + b" " * 500_000, TIMEOUT)
        node.server.snapshot(TIMEOUT)
        assert node.problems() == []
    assert os.listdir() == []


PRIVATE_PARENT = """
import os, sys, tempfile
import oarlock
from conftest import TIMEOUT, Counter, free_ports

NOBODY = 65534
os.chdir(sys.argv[1])
config = oarlock.Config.generate(1, "data", free_ports(1))
config["log.segment_bytes"] = "1MiB"

def start():
    config.write("cluster.toml")
    oarlock.format("cluster.toml", 1)
    return oarlock.Node("cluster.toml", 1, Counter())

with start() as node:  # Load all modules, because another user may be unable to.
    node.propose(b"1", TIMEOUT)
    node.server.snapshot(TIMEOUT)
    node.problems()
os.seteuid(os.geteuid() or NOBODY)  # Root may search every directory.
with tempfile.TemporaryDirectory(dir="/tmp") as parent:
    os.chdir(tempfile.mkdtemp(dir=parent))
    with start() as node:
        os.chmod(parent, 0)
        for _ in range(12):
            node.propose(b"1" + b" " * 500_000, TIMEOUT)
        node.server.snapshot(TIMEOUT)
        print(node.problems())
    os.chmod(parent, 0o700)
"""


def test_a_server_keeps_its_files_if_it_may_no_longer_search_their_parent(script):
    assert script(PRIVATE_PARENT).communicate(timeout=2 * TIMEOUT) == ("[]\n", "")


FORKS = """
import contextlib, os, socket, sys, threading, warnings
from pathlib import Path
import oarlock
from conftest import TIMEOUT, Counter, free_ports, new_config

warnings.simplefilter("ignore", DeprecationWarning)  # Python warns of a fork in a process with threads.

def sockets_and_locks():
    found = set()
    for fd in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):
            if (name := os.readlink(f"/proc/self/fd/{fd}")).startswith("socket:") or name.endswith("/LOCK"):
                found.add(int(fd))
    return found

def fork_and_expect(own):
    if (child := os.fork()) == 0:
        if (found := sockets_and_locks()) != own:
            print(f"the child has {found}, not {own}", file=sys.stderr, flush=True)
        os._exit(found != own)
    assert os.waitpid(child, 0)[1] == 0

def reconnect():
    while not done:
        with oarlock.Client(config) as client:
            client.propose(b"1", TIMEOUT)

inherited, done = sockets_and_locks(), False
config = new_config(Path(sys.argv[1]), kind="segments", metrics_listen=f"127.0.0.1:{free_ports(1)}")
with oarlock.Node(config, 1, Counter()) as node:
    node.wait_ready(TIMEOUT)
    threads = [threading.Thread(target=reconnect, daemon=True) for _ in range(3)]
    for thread in threads:
        thread.start()
    for _ in range(100):
        with socket.socket() as own:  # Its number has often been that of a connection.
            fork_and_expect(inherited | {own.fileno()})
    done = True
    for thread in threads:
        thread.join()
reusing = [socket.socket() for _ in range(50)]
inherited |= {own.fileno() for own in reusing}
fork_and_expect(inherited)

with oarlock.Server(config, 1, Counter(), shared_port=True) as server, socket.create_server(("127.0.0.1", 0)) as listener:
    with socket.create_connection(listener.getsockname()) as peer, listener.accept()[0] as kept:
        server.accept(kept.dup())
        fork_and_expect(inherited | {listener.fileno(), peer.fileno(), kept.fileno()})
print("ok")
"""


def test_a_forked_child_has_all_sockets_of_the_host_and_none_of_the_library(script):
    output, errors = script(FORKS).communicate(timeout=TIMEOUT)
    assert output == "ok\n", errors


class Thirds(Counter):
    def query(self, request):
        return str(decimal.Decimal(1) / 3).encode()


@pytest.fixture
def inheriting_threads(monkeypatch):
    start = threading.Thread.start

    def start_with_context(thread):  # Python 3.14 without the GIL does this by itself.
        run, context = thread.run, contextvars.copy_context()
        thread.run = lambda: context.run(run)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_with_context)


def test_a_state_machine_does_not_inherit_a_context_variable(serve, inheriting_threads):
    tenant = contextvars.ContextVar("tenant", default=b"nobody")

    class Tenants(Counter):
        def query(self, request):
            return tenant.get()

    def start():
        tenant.set(b"ada")
        return serve(Tenants()).query(b"", TIMEOUT)

    assert contextvars.Context().run(start) == b"nobody"


@pytest.mark.parametrize("precision", [4, 28])
def test_a_state_machine_does_not_inherit_the_decimal_context(serve, inheriting_threads, caplog, precision):
    with decimal.localcontext() as context:
        context.prec = precision
        assert serve(Thirds()).query(b"", TIMEOUT) == b"0." + b"3" * 28
    assert caplog.text.count("ignores the decimal context") == (precision != 28)


def is_free(mutex: Mutex) -> bool:
    return start_thread(lambda: mutex.acquire(blocking=False)).result(TIMEOUT)


@pytest.mark.skipif(sys.version_info < (3, 10), reason="Python 3.9 handles signals between a with block and its __exit__")
def test_a_signal_does_not_leave_a_mutex_locked():
    def interrupt(number, frame):
        if frame.f_code.co_name in ("lock_for_ever", "__enter__"):  # Python would discard an interrupt in a finalizer.
            signal.setitimer(signal.ITIMER_REAL, 0)
            raise KeyboardInterrupt

    def lock_for_ever(mutex):
        signal.setitimer(signal.ITIMER_REAL, 0.001, 0.05)
        while True:
            with mutex:
                pass

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        for _ in range(200):
            mutex = Mutex()
            pytest.raises(KeyboardInterrupt, lock_for_ever, mutex)
            assert is_free(mutex)
    finally:
        signal.signal(signal.SIGALRM, previous)


def test_a_server_can_be_closed_by_another_thread_after_an_interrupted_close(make_config):
    config = make_config()
    for point in itertools.count():
        server = oarlock.Server(config, 1, Counter())
        interrupted = interrupt_at(point, server.close)
        start_thread(server.close).result(TIMEOUT)
        if not interrupted or point == 30:  # The later points are inside the standard library.
            break
    assert point > 10


def test_a_thread_completes_its_future_after_the_waiter_was_interrupted():
    for point in itertools.count():
        release = threading.Event()
        future = start_thread(release.wait)
        interrupted = interrupt_at(point, future.done)
        release.set()
        wait_until(future.done)
        if not interrupted:
            break


def test_gevent_gets_an_error_instead_of_a_hang(make_config, monkeypatch):
    with oarlock.Node(config := make_config(), 1, Counter()):
        monkeypatch.setitem(sys.modules, "gevent.monkey", types.SimpleNamespace(is_module_patched="threading".__eq__))
        monkeypatch.setattr(oarlock._calls, "_completer", None)
        with oarlock.Client(config) as client:
            assert client.propose(b"1", TIMEOUT) == b"1"
            with pytest.raises(oarlock.UsageError, match="a future needs .* gevent"):
                client.propose_future(b"1")
    with pytest.raises(oarlock.UsageError, match="a server needs .* gevent"):
        oarlock.Node(config, 1, Counter()).start()
