"""A node with a [pod] table. The Go tests of internal/node cover what a pod does with its volume."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
from conftest import HERE, TIMEOUT, free_ports

# The library reads the environment when it is loaded, so each pod is a process.
MEMBER = """
import sys, oarlock
from conftest import TIMEOUT, Counter
with oarlock.Node(sys.argv[1], 0, Counter()) as node:
    node.wait_ready(TIMEOUT)
    print(node.server.server_id, node.propose(b"1", TIMEOUT).decode(), flush=True)
    sys.stdin.read()
"""

WAITING = """
import logging, sys, threading, oarlock
from conftest import Counter
node = oarlock.Node(sys.argv[1], 0, Counter())

class CloseWhenWaiting(logging.Handler):
    def emit(self, record):
        if "the pod is waiting" in record.getMessage():
            threading.Thread(target=node.close).start()

logging.getLogger().addHandler(CloseWhenWaiting())
try:
    node.start()
except oarlock.Closed:
    print("closed")
"""


@pytest.fixture
def start_pod(tmp_path):
    """Returns a function that runs a program as pod 0 or 1."""
    port, processes = free_ports(2), []
    config = tmp_path / "cluster.toml"
    config.write_text(f'pod = {{volume = "unused", address = "127.0.0.1:1", join = "127.0.0.1:{port}"}}')
    for number in "01":
        (tmp_path / number).mkdir()

    def start(number: int, program: str) -> subprocess.Popen[str]:
        env = dict(
            os.environ, OARLOCK_NAME=f"shop-{number}", OARLOCK_VOLUME=str(tmp_path / str(number)),
            OARLOCK_ADDRESS=f"127.0.0.1:{port + number}", PYTHONPATH=os.pathsep.join([str(HERE), *sys.path]),
        )  # fmt: skip
        command = [sys.executable, "-c", program, str(config)]
        processes.append(subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        return processes[-1]

    yield start
    for process in processes:
        with process:
            process.kill()


def test_a_pod_with_an_empty_volume_joins_by_itself(start_pod, tmp_path):
    (tmp_path / "0" / "found").touch()
    assert start_pod(0, MEMBER).stdout.readline() == "1 1\n"
    assert start_pod(1, MEMBER).communicate(timeout=TIMEOUT)[0] == "2 2\n"


def test_close_ends_the_wait_of_a_pod(start_pod):
    assert start_pod(1, WAITING).communicate(timeout=TIMEOUT)[0] == "closed\n"
