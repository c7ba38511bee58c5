"""An operator secures, grows, repairs and restores an unchanged program, with a settings file and commands with an address."""

from __future__ import annotations

import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from conftest import HERE, TIMEOUT, free_ports, wait_until

COMMAND = HERE.parents[2] / "build" / "bin" / "oarlock"

# Each SIGUSR1 is one write, whose result the program prints.
PROGRAM = """
import dataclasses, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR1})
import oarlock

@oarlock.replicated(application="visits", strict=True)
@dataclasses.dataclass
class Visits:
    count: int = 0

    @oarlock.command
    def add(self) -> int:
        self.count += 1
        return self.count

_, directory, own, *listed = sys.argv
os.chdir(directory)
members = oarlock.parse_members(" ".join(listed))
options = oarlock.NodeOptions(f"data/{own}", cluster="visits", members=members, settings_file="settings.toml")
with oarlock.serve(Visits, options, int(own), timeout=120) as visits:
    oarlock.node_of(visits).wait_ready(timeout=120)
    print("ready", flush=True)
    while signal.sigwait({signal.SIGUSR1}):
        print(visits.add(), flush=True)
"""

SECURED = """
[tls]
certificate = "tls/server-{id}.crt"
key = "tls/server-{id}.key"
authorities = "tls/ca.crt"
[rights]
read = ["dashboard"]
admin = ["operator"]
"""

NO_BOOTSTRAP = "[start]\nno_bootstrap = true\n"


class Operator:
    def __init__(self, directory: Path, script) -> None:
        self.directory = directory
        self.script = script
        self.port = free_ports(4)
        self.servers: dict[int, subprocess.Popen[str]] = {}
        self.acknowledged = 0

    def address(self, server: int) -> str:
        return f"127.0.0.1:{self.port + server - 1}"

    def members(self, *servers: int) -> list[str]:
        return [f"{server}@{self.address(server)}" for server in servers]

    def settings(self, text: str) -> None:
        (self.directory / "settings.toml").write_text(SECURED + text)

    def attempt(self, *arguments: str, client: str = "operator") -> subprocess.CompletedProcess[str]:
        files = {"CERTIFICATE": f"client-{client}.crt", "KEY": f"client-{client}.key", "AUTHORITIES": "ca.crt"}
        env = {f"OARLOCK_TLS_{name}": f"tls/{file}" for name, file in files.items()}
        return subprocess.run(
            [COMMAND, *arguments], cwd=self.directory, env=env, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )

    def run(self, *arguments: str) -> str:
        done = self.attempt(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def start(self, *servers: int, listed: tuple[int, ...] = (1, 2, 3)) -> None:
        for server in servers:
            self.servers[server] = self.script(PROGRAM, str(server), *self.members(*listed))

    def stop(self, *servers: int) -> None:
        for server in servers:
            self.servers[server].kill()
            self.servers.pop(server).wait()

    def destroy(self, *servers: int) -> None:
        self.stop(*servers)
        for server in servers:
            shutil.rmtree(self.directory / "data" / str(server))

    def check(self, *started: int) -> None:
        """Waits for the servers that were started, and then writes through every server."""
        for server in started:
            assert self.servers[server].stdout.readline() == "ready\n", self.servers[server].communicate(timeout=TIMEOUT)
        self.run("member", "wait", self.address(1), "--timeout", f"{TIMEOUT}s")
        for process in self.servers.values():
            process.send_signal(signal.SIGUSR1)
            self.acknowledged += 1
            assert process.stdout.readline() == f"{self.acknowledged}\n"


@pytest.mark.long
def test_an_operator_takes_an_unchanged_program_through_its_life(tmp_path: Path, script) -> None:
    o = Operator(tmp_path, script)
    certificates = ("certs", "tls", "--members", ",".join(o.members(1, 2, 3, 4)), "--client", "operator", "--client", "dashboard")
    o.run(*certificates, "--cluster", "visits")
    o.settings("")
    o.start(1, 2, 3)
    o.check(1, 2, 3)
    o.settings(NO_BOOTSTRAP)
    o.stop(1, 2, 3)
    o.start(1, 2, 3)
    o.check(1, 2, 3)
    assert "admin" in o.attempt("backup", o.address(1), "denied.backup", client="dashboard").stderr

    # A new machine takes the place of a dead one.
    o.destroy(3)
    o.start(4, listed=(4,))
    wait_until(lambda: "member add" in str(o.attempt("status", o.address(4))))
    o.run("member", "add", "-c", o.address(1), *o.members(4), "remove", "3")
    o.check(4)

    # A disk is lost.
    o.destroy(2)
    o.start(2)
    _, refusal = o.servers[2].communicate(timeout=TIMEOUT)
    line = re.search(r'replace_store = "[0-9a-f-]{36}"', refusal)
    assert line, refusal
    o.settings(f"{NO_BOOTSTRAP}[[member]]\nid = 2\n{line[0]}\n")
    o.start(2)
    o.check(2)

    # All disks are lost.
    o.run("backup", o.address(1), "last.backup")
    o.destroy(1, 2, 4)
    o.run(*certificates, "--cluster", "visits-2", "--renew")
    o.settings('[cluster]\nname = "visits-2"\n[start]\nfrom_backup = "last.backup"\n')
    o.start(1, 2, 3)
    o.check(1, 2, 3)
