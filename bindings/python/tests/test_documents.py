"""The program in the README behaves as the README describes."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import TIMEOUT, free_ports

import oarlock.testing

PACKAGE = Path(__file__).resolve().parents[1]


@pytest.fixture
def counter(tmp_path: Path):
    """Runs the README's program."""
    blocks = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), flags=re.S)
    assert "timeout=10" in blocks[0]  # The test replaces this timeout, which is too short for a busy test machine.
    port = free_ports(3)
    program = re.sub(r":710(\d)", lambda match: f":{port + int(match[1]) - 1}", blocks[0])
    (tmp_path / "counter.py").write_text(program.replace("timeout=10", f"timeout={TIMEOUT}"))
    assert len(blocks) == 1 and blocks[0].count("\n") <= 31
    environment = {**os.environ, "PYTHONPATH": str(PACKAGE)}
    servers = []

    def run(*arguments: str) -> str:
        command = [sys.executable, "counter.py", *arguments]
        if arguments[0].isdigit():
            servers.append(subprocess.Popen(command, cwd=tmp_path, env=environment))
            return ""
        return subprocess.run(command, cwd=tmp_path, env=environment, check=True, capture_output=True, text=True, timeout=TIMEOUT).stdout

    run.servers = servers
    yield run
    for server in servers:
        server.kill()
        server.wait()


def test_the_readme_counter_survives_killed_servers(counter):
    for server in ("1", "2", "3"):
        counter(server)
    assert counter("add", "1") == "1\n"
    counter.servers[0].kill()
    assert counter.servers[0].wait() == -signal.SIGKILL
    assert counter("add", "1") == "2\n"
    counter("1")  # Server 1 restarts, so that server 2 can be killed next.
    assert counter("add", "40") == "42\n"
    counter.servers[1].kill()
    assert counter("add", "1") == "43\n"
    counter.servers[2].send_signal(signal.SIGINT)
    assert counter.servers[2].wait(TIMEOUT) == -signal.SIGINT
    counter.servers[3].terminate()
    assert counter.servers[3].wait(TIMEOUT) == 0


def test_the_readme_counter_passes_the_state_machine_checks():
    blocks = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), flags=re.S)
    names: dict[str, object] = {}
    exec(blocks[0].split("if sys.argv")[0], names)
    # The last example is too long for int().
    examples = [b"%d" % number for number in range(100)] + [b"9" * 18, b"9" * 5000]
    oarlock.testing.simulate(names["Counter"], examples, clusters=3, snapshots_unchecked=True)
