"""Opens the stores that the releases wrote. As a program, it prints the state of one at the highest level, and kills itself.
Usage: released_stores.py KIND DIRECTORY PORT [dismiss]"""

import contextlib
import importlib
import json
import os
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import oarlock

DATA = Path(__file__).resolve().parents[3] / "internal" / "compat" / "testdata"
TIMEOUT = 120


def unpacked(archive: Path, directory: Path) -> Path:
    shutil.unpack_archive(archive, directory)
    for path in directory.rglob("*"):  # The server refuses a directory that other users can write to.
        path.chmod(0o700)
    return directory


@contextlib.contextmanager
def _serving_ledger(kind: type, directory: Path, port: int) -> Iterator[tuple[oarlock.Node, Any]]:
    cluster = json.loads((DATA / "0.2.0" / "ledger.json").read_text())["cluster"]
    options = oarlock.NodeOptions(directory / "data" / "1", cluster=cluster, members={1: f"127.0.0.1:{port}"})
    ledger: Any
    with oarlock.Node(options, 1, oarlock.Replica(kind)) as node, oarlock.connect(kind, node, timeout=TIMEOUT) as ledger:
        node.wait_ready(TIMEOUT)
        yield node, ledger


def serving_store(kind: str, directory: Path, port: int) -> contextlib.AbstractContextManager[tuple[oarlock.Node, Any]]:
    """Starts the last program that has written an unpacked store. Yields the node and the object for calls."""
    app = importlib.import_module(f"released_{kind}")
    return {
        "ledger": lambda: _serving_ledger(app.Ledger, directory, port),
        "shop": lambda: app.serving(directory / "data", port),
        "types": lambda: app.serving(directory, port, app.JournaledFlight()),
        "ordinary": lambda: app.serving(directory, port, app.JournaledLibrary()),
        "loose": lambda: app.serving(directory, port, app.JournaledDepot(corrected=False)),
        "tables": lambda: app.serving(directory, port, app.JournaledReplica(app.program(second=True))),
        "atomic": lambda: app.serving(directory, port, app.JournaledReplica(app.program(atomic=True))),
    }[kind]()


def await_highest_level(node: oarlock.Node) -> None:
    deadline = time.monotonic() + TIMEOUT
    while (status := node.upgrade(timeout=TIMEOUT)).level < status.level_max:
        assert time.monotonic() < deadline, node.status()
        time.sleep(0.02)
    assert status.level >= 3


if __name__ == "__main__":
    with serving_store(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])) as (server, state):
        if sys.argv[4:] == ["dismiss"]:
            server.verify(TIMEOUT, dismiss=True)
        await_highest_level(server)
        print(json.dumps(state.show()), flush=True)
        os.kill(os.getpid(), signal.SIGKILL)
