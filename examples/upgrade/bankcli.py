"""The command line that both versions of the bank share: node ID | show | load | deposit | transfer."""

import logging
import os
import signal
import sys
import time

import oarlock


def main(kind: type) -> None:
    stopped = []
    signal.signal(signal.SIGTERM, lambda *_: stopped.append(True))
    if sys.argv[1] == "node":
        logging.basicConfig(level=logging.INFO)
        with oarlock.serve(kind, "cluster.toml", int(sys.argv[2])):
            while not stopped:
                time.sleep(0.05)
        return
    with oarlock.connect(kind, "cluster.toml", timeout=120) as bank:
        if sys.argv[1] != "load":
            print(getattr(bank, sys.argv[1])())
            return
        done = 0
        while not os.path.exists("stop"):
            bank.deposit()
            done += 1
        print(done)
