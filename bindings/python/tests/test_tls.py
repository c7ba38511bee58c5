"""Servers and clients with certificates that are renewed while they run."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from pathlib import Path

import pytest
from conftest import STABLE_LEADER, TIMEOUT, Counter, free_ports, new_config

import oarlock

pytestmark = pytest.mark.skipif(shutil.which("openssl") is None, reason="openssl makes the certificates")


def openssl(directory: Path, *words: str) -> None:
    subprocess.run(["openssl", *words], cwd=directory, check=True, capture_output=True)


def create_authority(directory: Path, name: str) -> None:
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key")
    openssl(directory, "req", "-x509", *key, "-days", "9", "-subj", f"/CN={name}", "-out", f"{name}.crt")


def sign(directory: Path, by: str, name: str, extensions: str) -> None:
    """Replaces NAME.crt and NAME.key."""
    (directory / "extensions").write_text(extensions)
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key")
    openssl(directory, "req", "-new", *key, "-subj", f"/CN={name}", "-out", "request")
    signer = ("-CA", f"{by}.crt", "-CAkey", f"{by}.key", "-CAcreateserial", "-extfile", "extensions")
    openssl(directory, "x509", "-req", "-in", "request", *signer, "-days", "9", "-out", f"{name}.crt")


def test_a_client_reconnects_with_renewed_certificates_and_a_new_authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = new_config(tmp_path, kind="segments", **STABLE_LEADER)
    port = free_ports(2)
    config["member.1.address"], config["member.1.client_address"] = f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"
    server_names = f"subjectAltName=IP:127.0.0.1,URI:oarlock://{config['cluster.id']}/server"

    def renew(by: str) -> None:
        sign(tmp_path, by, "server", server_names)
        sign(tmp_path, by, "client", "extendedKeyUsage=clientAuth")
        shutil.copy(tmp_path / f"{by}.crt", tmp_path / "authorities.crt")

    def use_certificate(name: str) -> None:
        config["tls.certificate"], config["tls.key"] = str(tmp_path / f"{name}.crt"), str(tmp_path / f"{name}.key")
        config["tls.authorities"] = str(tmp_path / "authorities.crt")

    create_authority(tmp_path, "old")
    create_authority(tmp_path, "new")
    renew("old")
    use_certificate("server")
    server = oarlock.Server(config, 1, Counter()).start()
    server.wait_ready(timeout=TIMEOUT)
    monkeypatch.chdir(tmp_path)
    config["tls.certificate"], config["tls.key"], config["tls.authorities"] = "client.crt", "client.key", "authorities.crt"
    with oarlock.Client(config) as client:
        monkeypatch.chdir("/")  # The client still finds its files.
        assert client.propose(b"1", timeout=TIMEOUT) == b"1"
        server.close()
        renew("new")  # The authority changes too, so no cached certificate can still work.
        use_certificate("server")
        with oarlock.Server(config, 1, Counter()) as restarted:
            restarted.wait_ready(timeout=TIMEOUT)
            assert client.query(b"", timeout=TIMEOUT) == b"1"


def test_serve_uses_the_certificate_of_each_member(tmp_path: Path) -> None:
    config = new_config(tmp_path, 2)
    create_authority(tmp_path, "ca")
    for member in config.members:
        names = f"subjectAltName=IP:127.0.0.1,URI:oarlock://{config['cluster.id']}/server"
        sign(tmp_path, "ca", f"server-{member}", names)
        config[f"member.{member}.client_address"] = f"127.0.0.1:{free_ports(1)}"
    config["tls.certificate"], config["tls.key"] = str(tmp_path / "server-{id}.crt"), str(tmp_path / "server-{id}.key")
    config["tls.authorities"] = str(tmp_path / "ca.crt")
    with contextlib.ExitStack() as stack:
        members = (oarlock.serve(oarlock.collections.Counter, config, i, timeout=TIMEOUT) for i in config.members)
        assert [counter.add() for counter in [stack.enter_context(member) for member in members]] == [1, 2]
