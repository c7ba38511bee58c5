"""What tests share: machines, and clusters that are gone when the test is over."""

from __future__ import annotations

import contextlib
import itertools
import os
import random
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

import oarlock

HERE = Path(__file__).resolve().parent

# How many seconds are waited for what should happen soon; they are spent only by a test that fails.
PATIENCE = 120

# Timings with which who leads goes on leading although the machine stands still for a moment.
CALM = {"timing.election_timeout_min": "1500ms", "timing.election_timeout_max": "2s"}

# A port stays free until its server starts, so each worker has its own. The tests of C and Go use ports from 10000 on.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
PORTS = range(5000, 9000)[WORKER % 8 * 500 :][:500]
NEXT_PORTS = itertools.islice(itertools.cycle(PORTS), random.randrange(len(PORTS)), None)

# Servers compare results after a restart only if the program is a file, and a worker is started with `python -c`.
vars(sys.modules["__main__"]).setdefault("__file__", __file__)

# Whoever runs the tests in the background of a shell has them ignore Ctrl-C, and their child processes inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """The longest tests begin first, so that the workers end together."""
    items.sort(key=lambda item: item.get_closest_marker("long") is None)


class Counter(oarlock.StateMachine):
    """Adds numbers up."""

    def __init__(self):
        self.value = 0

    def apply(self, entry):
        self.value += int(entry.command)
        return str(self.value).encode()

    def query(self, request):
        return str(self.value).encode()

    def snapshot(self, writer):
        writer.write(str(self.value).encode())

    def restore(self, reader):
        self.value = int(reader.read())


def until(condition):
    end = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


def free_ports(count: int) -> int:
    """The first of `count` consecutive free ports. Ports are used in turn: those of the last call may not be bound yet."""
    while True:
        first, *_ = itertools.islice(NEXT_PORTS, count)
        if first + count > PORTS.stop:
            continue
        with contextlib.ExitStack() as stack:
            try:
                for port in range(first, first + count):
                    s = stack.enter_context(socket.socket())
                    s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                    s.bind(("127.0.0.1", port))
            except OSError:
                continue
            return first


def new_config(directory: Path, members: int = 1, kind: str = "memory", **settings: object) -> oarlock.Config:
    """The configuration of a cluster that is formatted. Settings may have _ for the first dot."""
    config = oarlock.Config.generate(members, directory / "data", free_ports(members))
    config["log.kind"] = kind
    for key, value in settings.items():
        config[key if "." in key else key.replace("_", ".", 1)] = value
    for member in config.members:
        oarlock.format(config, member)
    return config


@pytest.fixture
def make_config(tmp_path: Path):
    return lambda members=1, kind="memory", **settings: new_config(tmp_path, members, kind, **settings)


@pytest.fixture
def serve(make_config):
    """Starts a server that is a cluster of its own, and waits until it is ready."""
    with contextlib.ExitStack() as stack:

        def start(machine: oarlock.StateMachine, **settings: object) -> oarlock.Server:
            server = oarlock.Server(make_config(**settings), 1, machine)
            stack.callback(server.close)
            server.start().wait_ready(timeout=PATIENCE)
            return server

        yield start


@pytest.fixture
def script(tmp_path: Path):
    """Starts a Python program in a process of its own, which finds the package and this folder."""
    running: list[subprocess.Popen[str]] = []

    def start(text: str, *arguments: str) -> subprocess.Popen[str]:
        path = tmp_path / f"script{len(running)}.py"
        path.write_text(text)
        where = os.pathsep.join([str(HERE), str(HERE.parent)])
        process = subprocess.Popen(
            [sys.executable, "-X", "faulthandler", str(path), str(tmp_path), *arguments],
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": where},
            bufsize=0,
        )  # fmt: skip
        # communicate() reads the pipe directly, and would miss whatever an earlier readline() has read ahead.
        process.stdout._CHUNK_SIZE = 1
        running.append(process)
        return process

    yield start
    for process in running:
        process.kill()
        process.communicate()
