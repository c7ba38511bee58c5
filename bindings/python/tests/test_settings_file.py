"""A settings file changes what a program with fixed options does."""

from __future__ import annotations

import contextlib
import http.client
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until
from test_tls import create_authority, sign

import oarlock

CLUSTER = "0d6f4c1a-52be-4b7e-a1c3-9e07d2f8b644"


def program(directory: Path, servers: int) -> Callable[[int, str], oarlock.NodeOptions]:
    """Returns a function that writes the settings file, and gives the options of a server."""
    port = free_ports(servers)
    members = {i + 1: f"127.0.0.1:{port + i}" for i in range(servers)}
    file = directory / "settings.toml"

    def options(server: int, settings: str) -> oarlock.NodeOptions:
        file.write_text(settings)
        return oarlock.NodeOptions(directory / str(server), "shop", members=members, settings_file=file)

    return options


@pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificates")
def test_the_file_turns_on_tls_rights_and_metrics(tmp_path: Path) -> None:
    create_authority(tmp_path, "ca")
    sign(tmp_path, "ca", "server", f"subjectAltName=IP:127.0.0.1,URI:oarlock://{CLUSTER}/server")
    sign(tmp_path, "ca", "reader", "extendedKeyUsage=clientAuth")
    options, port = program(tmp_path, 2), free_ports(1)
    settings = f"""
        cluster.id = "{CLUSTER}"
        tls = {{ certificate = "server.crt", key = "server.key", authorities = "ca.crt" }}
        rights.read = ["reader"]
    """
    with (
        oarlock.Node(options(1, f"{settings}metrics.listen = '{port}'"), 1, Counter()) as first,
        oarlock.Node(options(2, settings), 2, Counter()) as second,
    ):
        assert [node.propose(b"1", TIMEOUT) for node in (first, second)] == [b"1", b"2"]
        first.wait_ready(TIMEOUT)
        config = oarlock.Config.load(tmp_path / "1" / "cluster.toml")
        config["tls.certificate"], config["tls.key"] = str(tmp_path / "reader.crt"), str(tmp_path / "reader.key")
        with oarlock.Client(config) as client:
            assert client.query(b"", timeout=TIMEOUT) == b"2"
            with pytest.raises(oarlock.Denied):
                client.propose(b"1", timeout=TIMEOUT)
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/metrics")
            assert b"oarlock_" in connection.getresponse().read()


def test_the_file_restores_a_backup_and_replaces_a_disk(tmp_path: Path) -> None:
    filled = Counter()
    filled.value = 40
    oarlock.backup_machine(tmp_path / "backup", filled)
    options = program(tmp_path, 3)
    with oarlock.Node(options(1, "start.no_bootstrap = true"), 1, Counter()) as waiting:
        wait_until(lambda: "start.no_bootstrap" in " ".join(waiting.problems()))
    with contextlib.ExitStack() as stack:
        restoring = "start.from_backup = 'backup'"
        nodes = [stack.enter_context(oarlock.Node(options(i, restoring), i, Counter())) for i in (1, 2, 3)]
        for node in nodes:
            node.wait_ready(TIMEOUT)
        nodes[2].close()
        shutil.rmtree(tmp_path / "3")
        with oarlock.Node(options(3, ""), 3, Counter()) as node, pytest.raises(oarlock.MemberExists) as refusal:
            node.wait_ready(TIMEOUT)
        (line,) = re.findall(r'replace_store = ".*?"', str(refusal.value))
        with oarlock.Server(options(3, f"[[member]]\nid = 3\n{line}"), 3, machine := Counter()) as server:
            server.wait_ready(TIMEOUT)
            assert machine.value == 40


def test_serve_reads_the_file_and_needs_it_from_then_on(tmp_path: Path) -> None:
    options = program(tmp_path, 1)(1, "archive.directory = 'archive'")
    with oarlock.serve(oarlock.collections.Counter, options, 1, timeout=TIMEOUT) as counter:
        assert counter.add() == 1
        wait_until(lambda: any(tmp_path.glob("archive/*")))
    forgetful = oarlock.NodeOptions(options.data_dir, "shop", members=options.members)
    serving = oarlock.serve(oarlock.collections.Counter, forgetful, 1, timeout=TIMEOUT)
    with pytest.raises(oarlock.ConfigError, match=r"NodeOptions\.settings_file"), serving:
        pass
    with pytest.raises(oarlock.UsageError, match="requires members"):
        oarlock.NodeOptions(options.data_dir, settings_file=options.settings_file)
