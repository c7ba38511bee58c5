"""Servers and clients with a secret."""

from __future__ import annotations

from pathlib import Path

import pytest
from conftest import TIMEOUT, Counter, free_ports

import oarlock

SECRET = "oarlock-secret-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh-CGY9l"
TOKEN = "oarlock-token-shop-1-lcMB-lNTc0Fi428sUpTswekNhTxluRdEliLbYR7OdzjC856BN6CBIFnUtMiepjwXVRUdYa-kA5OTga5gtfbC4p_O1Tk"


def test_options_and_a_variable_that_is_set_late_supply_the_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    address = f"127.0.0.1:{free_ports(1)}"
    options = oarlock.NodeOptions(tmp_path / "1", "shop", members={1: address}, secret=SECRET, settings={"rights.read": "shop-1"})
    assert SECRET not in repr(options)
    with oarlock.Node(options, 1, Counter()) as node:
        assert node.propose(b"1", TIMEOUT) == b"1"
        config = oarlock.Config.load(tmp_path / "1" / "cluster.toml")
        for client in (oarlock.Client(servers=address, secret=TOKEN), oarlock.Client(config, secret=TOKEN)):
            with client:
                assert client.query(b"", timeout=TIMEOUT) == b"1"
                with pytest.raises(oarlock.Denied, match="shop-1"):
                    client.propose(b"1", timeout=TIMEOUT)
        monkeypatch.setenv("OARLOCK_SECRET", SECRET)  # The library is loaded by now.
        with oarlock.Client(servers=address) as client:
            assert client.propose(b"1", timeout=TIMEOUT) == b"2"


def test_a_password_and_a_token_start_no_server(tmp_path: Path) -> None:
    members = {1: f"127.0.0.1:{free_ports(1)}"}
    for secret, message in (("password", "cannot be a password"), (TOKEN, 'the token of "shop-1"')):
        options = oarlock.NodeOptions(tmp_path / "1", "shop", members=members, secret=secret)
        with pytest.raises(oarlock.ConfigError, match=message), oarlock.Node(options, 1, Counter()):
            pass
    with pytest.raises(oarlock.ConfigError, match="cannot be a password"):
        oarlock.Client(servers=members[1], secret="password")
