"""The programs in the README and in docs/python behave as those pages describe."""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import runpy
import shutil
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from conftest import TIMEOUT, free_ports, wait_until

import oarlock.testing

PACKAGE = Path(__file__).resolve().parents[1]
PAGES = PACKAGE.parents[1] / "docs" / "python"
COMMAND = PACKAGE.parents[1] / "build" / "bin" / "oarlock"


@pytest.fixture
def counter(tmp_path: Path):
    """Runs the README's program."""
    blocks = re.findall(r"```python\n(.*?)```", (PACKAGE / "README.md").read_text(), flags=re.S)
    (tmp_path / "counter.py").write_text(adapted(blocks[0], free_ports(3)))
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


def adapted(program: str, port: int) -> str:
    """Gives a program free ports, and a timeout that is long enough for a busy test machine."""
    program = re.sub(r":710(\d)", lambda match: f":{port + int(match[1]) - 1}", program)
    return program.replace("timeout=10", f"timeout={TIMEOUT}")


def test_the_raw_counter_runs_and_passes_the_state_machine_checks(tmp_path: Path, monkeypatch, capsys):
    blocks = re.findall(r"```python\n(.*?)```", (PAGES / "state-machines.md").read_text(), flags=re.S)
    names: dict[str, object] = {}
    monkeypatch.chdir(tmp_path)
    exec(adapted(blocks[0], free_ports(1)), names)
    assert capsys.readouterr().out == "5\n"
    # The last example is too long for int().
    examples = [b"%d" % number for number in range(100)] + [b"9" * 18, b"9" * 5000]
    oarlock.testing.simulate(names["Counter"], examples, clusters=3, snapshots_unchecked=True)


def write_files(directory: Path, port: int) -> None:
    """Writes each block of the pages that begins with the name of its file."""
    for page in PAGES.glob("*.md"):
        for name, text in re.findall(r"```py(?:thon)?\n# (\w+\.py)\n(.*?)```", page.read_text(), flags=re.S):
            (directory / name).write_text(adapted(text, port))


@pytest.mark.long
def test_the_tests_of_the_manual_pass(tmp_path: Path, monkeypatch) -> None:
    write_files(tmp_path, free_ports(3))
    monkeypatch.syspath_prepend(tmp_path)
    runpy.run_path(str(tmp_path / "test_stock.py"))["test_no_count_is_negative"]()
    runpy.run_path(str(tmp_path / "test_cluster.py"))["test_nothing_is_lost"]()
    runpy.run_path(str(tmp_path / "test_locks.py"))["test_a_lease_runs_out"]()


def test_the_fastapi_routes_of_the_manual_run_on_a_cluster_in_memory(tmp_path: Path) -> None:
    write_files(tmp_path, free_ports(3))
    environment = {**os.environ, "PYTHONPATH": str(PACKAGE)}
    subprocess.run([sys.executable, "-m", "pytest", "test_shop.py"], cwd=tmp_path, env=environment, check=True, timeout=TIMEOUT)
    assert not (tmp_path / "data").exists()


def test_no_deposit_fails_while_the_bank_gains_a_field(monkeypatch) -> None:
    example = PACKAGE.parents[1] / "examples" / "upgrade"
    page = (PAGES / "types.md").read_text()
    section = page.partition("### Add a field without a failed call")[2].partition("\n### ")[0]
    command, caller = re.findall(r"```py\n(.*?)```", section, flags=re.S)
    assert all(block in (example / "v2.py").read_text() for block in (textwrap.indent(command, "    "), caller))
    monkeypatch.syspath_prepend(example)
    v1, v2 = map(importlib.import_module, ("v1", "v2"))
    with oarlock.testing.Cluster(lambda: oarlock.Replica(v1.Bank)) as cluster:
        client = cluster.client()
        with oarlock.connect(v2.Bank, client, timeout=TIMEOUT) as bank:
            wait_until(lambda: client.upgrade(timeout=TIMEOUT).level == 4)
            client.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT)
            cluster.set_machine(lambda: oarlock.Replica(v2.Bank))
            for server in (1, 2, 3):
                cluster.stop(server)
                cluster.start(server)
                assert (v2.deposit(bank, 1, "ada"), bank.show()) == (server, f"balance {server}")
                cluster.settle(TIMEOUT)
            client.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
            wait_until(lambda: bank.show() == "balance 300, savings 0")
            assert v2.deposit(bank, 1, "bob") == 400
            cluster.settle(TIMEOUT)
            assert cluster.machine(1).state.payer == "bob"


RESTORED_WITH_TLS = """
[cluster]
name = "shop-2"
[start]
from_backup = "shop.backup"
[tls]
certificate = "tls/server-{id}.crt"
key = "tls/server-{id}.key"
authorities = "tls/ca.crt"
"""


@pytest.mark.long
def test_the_service_of_the_guide_is_restored_with_tls_by_a_settings_file(tmp_path: Path, monkeypatch) -> None:
    port = free_ports(3)
    write_files(tmp_path, port)
    members = ",".join(f"{server}@127.0.0.1:{port + server - 1}" for server in (1, 2, 3))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(PACKAGE))

    def run(*command: str | Path) -> str:
        return subprocess.check_output(command, text=True, timeout=TIMEOUT)

    def start(server: str, *options: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "service.py", server, "--members", members, "--data", f"data/{server}", *options]
        process = stack.enter_context(subprocess.Popen(command))
        stack.callback(process.kill)
        return process

    with contextlib.ExitStack() as stack:
        servers = [start(server) for server in "123"]
        assert run(sys.executable, "client.py") == "3\n"
        run(COMMAND, "backup", "data/1/cluster.toml", "shop.backup")
        for process in servers:
            process.terminate()
            assert process.wait(TIMEOUT) == 0
        shutil.rmtree("data")

        run(COMMAND, "certs", "tls", "--cluster", "shop-2", "--members", members, "--client", "app")
        Path("settings.toml").write_text(RESTORED_WITH_TLS)
        for server in "123":
            start(server, "--settings", "settings.toml")
        wait_until(Path("data/1/cluster.toml").exists)
        shutil.copy("data/1/cluster.toml", "client.toml")
        assert run(sys.executable, "tls_client.py") == "6\n"
