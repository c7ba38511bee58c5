"""Shared test helpers: a state machine, and fixtures for servers and processes that end with the test."""

from __future__ import annotations

import collections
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

# Tests wait this many seconds for events that should happen soon. Only a failing test waits that long.
TIMEOUT = 120

# The seed of the tests that are marked `seeded`. `make long RUN=bindings` tries new ones.
SEED = int(os.environ.get("OARLOCK_SEED", "0"))

# With these timeouts, a leader stays leader even if a busy test machine pauses briefly.
STABLE_LEADER = {"timing.election_timeout_min": "1500ms", "timing.election_timeout_max": "2s"}

# A port looks free until its server starts, so each pytest worker has its own range. The C and Go tests use ports from
# 10000 up.
WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
PORTS = range(5000, 9000)[WORKER % 8 * 500 :][:500]
NEXT_PORTS = itertools.islice(itertools.cycle(PORTS), random.randrange(len(PORTS)), None)

# Servers compare results after a restart only if the program is a file, and a worker is started with `python -c`.
vars(sys.modules["__main__"]).setdefault("__file__", __file__)

# A shell starts background jobs with SIGINT ignored, and child processes would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Starts the longest tests first, so that all workers finish at about the same time."""
    items.sort(key=lambda item: item.get_closest_marker("long") is None)


def processor_seconds() -> float:
    """Returns the processor time of this process, and of the children that it has waited for."""
    used = os.times()
    return used.user + used.system + used.children_user + used.children_system


@pytest.fixture(autouse=True)
def record_cost(request: pytest.FixtureRequest):
    before = processor_seconds()
    yield
    request.node.user_properties.append(("cost", processor_seconds() - before))


def pytest_terminal_summary(terminalreporter) -> None:
    """Prints the lines that scripts/phases.sh collects."""
    seconds = collections.Counter()  # of each test function, with its fixtures and all its parameters
    costs = collections.Counter()  # of each file
    for report in itertools.chain(*terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport):
            seconds[f"{report.location[0]}::{report.location[2].partition('[')[0]}"] += report.duration
            costs[report.location[0]] += dict(report.user_properties).get("cost", 0)
    for test, took in seconds.most_common(10):
        if took >= 1:
            terminalreporter.write_line(f"slow: {took:.0f}s {test}")
    for file, cost in costs.most_common():
        if cost >= 1:
            terminalreporter.write_line(f"cost: {cost:.1f}s {file}")
    for report in terminalreporter.stats.get("skipped", []):
        terminalreporter.write_line(f"skipped: Python, {report.location[0]}: {report.longrepr[2].removeprefix('Skipped: ')}")
    for report in (*terminalreporter.stats.get("failed", []), *terminalreporter.stats.get("error", [])):
        _, separator, test = report.nodeid.partition("[")[0].partition("::")
        terminalreporter.write_line(f"repeat: {report.location[0]}{separator}{test}")


class Counter(oarlock.StateMachine):
    """A counter. Each command is a number to add."""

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


def wait_until(condition):
    end = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


def free_ports(count: int) -> int:
    """Returns the first of `count` consecutive free ports. The search continues where the previous call ended, because
    those ports may not be bound yet."""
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
    """Formats a new cluster and returns its configuration. In the name of a setting, the first _ stands for a dot."""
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
    """Starts a single-server cluster and waits until it is ready."""
    with contextlib.ExitStack() as stack:

        def start(machine: oarlock.StateMachine, **settings: object) -> oarlock.Server:
            server = oarlock.Server(make_config(**settings), 1, machine)
            stack.callback(server.close)
            server.start().wait_ready(timeout=TIMEOUT)
            return server

        yield start


@pytest.fixture
def script(tmp_path: Path):
    """Starts a Python program in a new process, which can import the package and the test modules."""
    running: list[subprocess.Popen[str]] = []

    def start(text: str, *arguments: str) -> subprocess.Popen[str]:
        path = tmp_path / f"script{len(running)}.py"
        path.write_text(text)
        python_path = os.pathsep.join([str(HERE), str(HERE.parent)])
        process = subprocess.Popen(
            [sys.executable, "-X", "faulthandler", str(path), str(tmp_path), *arguments],
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": python_path},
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
