"""The manual's web services: FastAPI under uvicorn, and web workers under gunicorn."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from conftest import TIMEOUT, free_ports

PACKAGE = Path(__file__).resolve().parents[1]


@pytest.fixture
def start(tmp_path: Path):
    """Writes the files of the recipe, and starts Python processes beside them."""
    page = (PACKAGE.parents[1] / "docs/python/services-and-tests.md").read_text()
    files = re.findall(r"```python\n# (\w+\.py)\n(.*?)```", page, flags=re.S)
    assert [name for name, _ in files] == ["shop.py", "node.py", "web.py"]
    port = free_ports(1)
    for name, text in files:  # The recipe's timeout is too short for a busy test machine.
        (tmp_path / name).write_text(text.replace("timeout=10", f"timeout={TIMEOUT}").replace(":7101", f":{port}"))
    with contextlib.ExitStack() as stack:

        def run(*arguments: str, **options) -> subprocess.Popen:
            environment = {**os.environ, "PYTHONPATH": str(PACKAGE), "MEMBER": "1"}
            process = stack.enter_context(subprocess.Popen([sys.executable, *arguments], cwd=tmp_path, env=environment, **options))
            stack.callback(process.terminate)
            return process

        yield run


def start_gunicorn(start, *options: str) -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        start("-m", "gunicorn", "--preload", f"--bind=fd://{fd}", f"--timeout={TIMEOUT}", *options, "web:app", pass_fds=[fd])
        return listener.getsockname()[1]


def get(port: int) -> tuple[int, str]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        return response.status, response.read().decode()


def test_each_request_counts_once_while_workers_are_replaced(start):
    start("node.py", "1")
    port = start_gunicorn(start, "--workers=2", "--max-requests=8")
    with ThreadPoolExecutor(4) as pool:
        answers = list(pool.map(get, [port] * 30))
    assert sorted((status, int(body)) for status, body in answers) == [(200, number) for number in range(1, 31)]


def test_a_client_that_is_opened_before_the_fork_is_an_error_with_advice(start, tmp_path: Path):
    with open(tmp_path / "web.py", "a") as file:
        file.write("visits()\n")
    status, body = get(start_gunicorn(start))
    assert status == 503 and "after the fork" in body


def start_uvicorn(start) -> tuple[subprocess.Popen, int]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        fd = listener.fileno()
        return start("-m", "uvicorn", f"--fd={fd}", "shop:app", pass_fds=[fd], stderr=subprocess.PIPE, text=True), listener.getsockname()[1]


def book(port: int, kind: str, count: int) -> tuple[int, object]:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("POST", "/items/bolt", json.dumps({"kind": kind, "count": count}), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def test_the_fastapi_service_answers_409_and_continues_after_sigterm(start):
    for left in (2, 4):
        service, port = start_uvicorn(start)
        assert book(port, "delivery", 3) == (200, left + 1)
        assert book(port, "sale", 1) == (200, left)
        assert book(port, "sale", 10) == (409, {"missing": 10 - left})
        assert book(port, "sale", -1)[0] == 422
        service.terminate()
        log = service.communicate(timeout=TIMEOUT)[1]
        assert "Application shutdown complete" in log and "Traceback" not in log
        assert service.returncode == -signal.SIGTERM  # uvicorn raises the signal again after its shutdown.
