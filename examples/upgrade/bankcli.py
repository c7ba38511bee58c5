"""The command line that both versions of the bank share: node ID | show | load | deposit | transfer."""

import logging
import os
import signal
import sys
import time
from collections.abc import Callable
from typing import Any

import oarlock

CLUSTER_FILE = "cluster.toml"  # It takes the place of the list of members, if it exists.


def members() -> dict[int, str]:
    listed = os.environ.get("BANK_MEMBERS") or "1@127.0.0.1:4501,2@127.0.0.1:4502,3@127.0.0.1:4503"
    return oarlock.parse_members(listed)


def node_options(server: int) -> "oarlock.NodeOptions | str":
    if os.path.exists(CLUSTER_FILE):
        return CLUSTER_FILE
    settings = os.environ.get("BANK_SETTINGS") or None
    return oarlock.NodeOptions(f"data/{server}", cluster="bank", members=members(), settings_file=settings)


def new_client() -> oarlock.Client:
    if os.path.exists(CLUSTER_FILE):
        return oarlock.Client(CLUSTER_FILE)
    return oarlock.Client(servers=members().values())


def main(kind: type, deposit: Callable[[Any], int] = lambda bank: bank.deposit()) -> None:
    stopped = []
    signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
    if sys.argv[1] == "node":
        logging.basicConfig(level=logging.INFO)
        server = int(sys.argv[2])
        with oarlock.serve(kind, node_options(server), server):
            while not stopped:
                time.sleep(0.05)
        return
    with new_client() as client, oarlock.connect(kind, client, timeout=120) as bank:
        if sys.argv[1] != "load":
            print(deposit(bank) if sys.argv[1] == "deposit" else getattr(bank, sys.argv[1])())
            return
        done = 0
        while not os.path.exists("stop"):
            deposit(bank)
            done += 1
        print(done)
