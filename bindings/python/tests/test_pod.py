"""A node with a [pod] table. The Go tests of internal/node cover what a pod does with its volume."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import TIMEOUT, Counter, free_ports, wait_until

import oarlock


@pytest.fixture
def new_pod(tmp_path, monkeypatch):
    """Returns a function that makes the node of pod 0 or 1."""
    port = free_ports(2)

    def node_of(number: int) -> oarlock.Node:
        (tmp_path / str(number)).mkdir(exist_ok=True)
        monkeypatch.setenv("OARLOCK_NAME", f"shop-{number}")
        text = f'pod = {{volume = "{number}", address = "127.0.0.1:{port + number}", join = "127.0.0.1:{port}"}}'
        return oarlock.Node(oarlock.Config.parse(text, tmp_path / "cluster.toml"), 0, Counter())

    return node_of


def test_a_pod_with_an_empty_volume_joins_by_itself(new_pod, tmp_path):
    first = new_pod(0)
    (tmp_path / "0" / "found").touch()
    with first:
        assert first.propose(b"1", TIMEOUT) == b"1"
        with new_pod(1) as second:
            second.wait_ready(TIMEOUT)
            assert second.server.server_id == 2
            assert second.server.query(b"", TIMEOUT) == b"1"


def test_close_ends_the_wait_of_a_pod(new_pod, caplog):
    node = new_pod(1)
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(node.start)
        try:
            wait_until(lambda: "the pod is waiting" in caplog.text)
        finally:
            node.close()
        with pytest.raises(oarlock.Closed):
            starting.result(TIMEOUT)
