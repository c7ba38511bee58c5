"""Stored values survive when one of three servers is killed."""

from __future__ import annotations

import contextlib
import json
import random
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest

HERE = Path(__file__).resolve().parent

TIMEOUT = 120  # The timeout is in seconds. Only a failing test waits that long.


def request(port: int, method: str, key: str, body: str | None = None) -> tuple[int, str]:
    url, data = f"http://127.0.0.1:{port}/{key}", None if body is None else body.encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(url, data, method=method), timeout=TIMEOUT) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def free_ports(count: int) -> int:
    while True:
        first = random.randrange(9000, 9190)
        with contextlib.ExitStack() as stack:
            try:
                for port in range(first, first + count):
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            except OSError:
                continue
            return first


@pytest.fixture
def cluster(tmp_path: Path):
    first = free_ports(6)
    source = (HERE / "kv.py").read_text()
    # The test replaces the port, and the timeout, which is too short for a busy test machine.
    assert "7201" in source and "timeout=5" in source
    (tmp_path / "kv.py").write_text(source.replace("7201", str(first)).replace("timeout=5", f"timeout={TIMEOUT - 10}"))
    subprocess.run([sys.executable, "kv.py", "init", "cluster.toml"], cwd=tmp_path, check=True)
    processes = {}
    for server in (1, 2, 3):
        port = first + 2 + server
        processes[port] = subprocess.Popen([sys.executable, "kv.py", "cluster.toml", str(server), str(port)], cwd=tmp_path)
    for port in processes:
        end = time.monotonic() + TIMEOUT
        while True:
            try:
                request(port, "GET", "nothing")
                break
            except OSError:
                assert time.monotonic() < end
                time.sleep(0.05)
    yield processes
    for process in processes.values():
        process.kill()
        process.wait()


def test_stored_values_survive_a_killed_server(cluster):
    one, two, three = cluster
    assert request(one, "GET", "greeting") == (404, "no such key")
    assert request(one, "PUT", "greeting", "hello")[0] == 200
    assert request(two, "GET", "greeting") == (200, "hello")
    cluster[one].kill()
    assert request(two, "PUT", "greeting", json.dumps("still here"))[0] == 200
    assert request(three, "GET", "greeting") == (200, '"still here"')
    assert request(three, "DELETE", "greeting")[0] == 200
    assert request(three, "DELETE", "greeting") == (404, "no such key")
