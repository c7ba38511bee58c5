"""The Python program in the README of the project."""

from __future__ import annotations

import os
import re
import select
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from conftest import TIMEOUT, free_ports

import oarlock

PACKAGE = Path(__file__).resolve().parents[1]


def count(server: subprocess.Popen[bytes]) -> bytes:
    assert server.stdin is not None
    assert server.stdout is not None
    server.stdin.write(b"oar\n")
    assert select.select([server.stdout], [], [], TIMEOUT)[0], "the server does not answer"
    return server.stdout.readline()


def test_three_servers_count_together_and_survive_the_loss_of_one(tmp_path: Path) -> None:
    page = (PACKAGE.parents[1] / "README.md").read_text(encoding="utf-8")
    [program] = re.findall(r"```python\n(.*?)```", page, flags=re.DOTALL)
    port = free_ports(3)
    (tmp_path / "words.py").write_text(re.sub(r":710(\d)", lambda match: f":{port + int(match[1]) - 1}", program))
    (tmp_path / "settings.toml").write_text('[cluster]\nname = "from-the-file"\n')
    with ExitStack() as stack:
        servers = []
        for server_id in ("1", "2", "3"):
            server = subprocess.Popen(
                [sys.executable, "-u", "words.py", server_id, "--settings", "settings.toml"],
                cwd=tmp_path,
                env={**os.environ, "PYTHONPATH": str(PACKAGE)},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                bufsize=0,
            )
            servers.append(stack.enter_context(server))
            stack.callback(server.kill)
        assert [count(server) for server in servers] == [b"1\n", b"2\n", b"3\n"]
        with oarlock.Client(servers=[f"127.0.0.1:{port}"], cluster="from-the-file") as client:
            assert len(client.members(timeout=TIMEOUT).voters) == 3
        servers[0].kill()
        assert count(servers[1]) == b"4\n"
