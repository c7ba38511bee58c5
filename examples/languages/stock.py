"""The inventory example in Python. Reads a script from standard input and prints the transcript."""

from __future__ import annotations

import re
import sys
from typing import BinaryIO

import oarlock
from oarlock.testing import Cluster


class Stock(oarlock.StateMachine):
    """Counts items by name. A command is a name and a number to add. A name must fit on one line of the snapshot."""

    def __init__(self) -> None:
        self.things: dict[bytes, int] = {}

    def add(self, command: bytes) -> bytes:
        parts = re.fullmatch(rb"([^ \n]+) (-?[0-9]{1,9})", command)
        if parts is None:
            return b"invalid"
        self.things[parts[1]] = self.things.get(parts[1], 0) + int(parts[2])
        return b"%d" % self.things[parts[1]]

    def apply(self, entry: oarlock.Entry) -> bytes:
        return self.add(entry.command)

    def query(self, request: bytes) -> bytes:
        if not request:
            return self.text(b" ")
        if request not in self.things:
            raise oarlock.CommandError(b"no such item: " + request)
        return b"%d" % self.things[request]

    def text(self, end: bytes) -> bytes:
        """Lists all items sorted by name, so that all servers write the same snapshot."""
        return b"".join(b"%s %d%s" % (name, n, end) for name, n in sorted(self.things.items())) + b"."

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(self.text(b"\n"))

    def restore(self, reader: BinaryIO) -> None:
        text = reader.read()
        if not text.endswith(b"."):
            raise ValueError("the snapshot is truncated")
        self.things = {}
        for line in text.split(b"\n")[:-1]:
            name, n = line.split(b" ")
            self.things[name] = int(n)


def play(cluster: Cluster[Stock], line: str) -> str:
    """Executes one line of a script."""
    what, _, rest = line.partition(" ")
    if what == "add":
        return cluster.propose(rest.encode()).decode()
    if what == "show":
        try:
            return cluster.query(rest.encode()).decode()
        except oarlock.QueryError:
            return "refused"
    if what == "start":
        cluster.start()
    elif what == "heal":
        cluster.heal()
    elif what == "settle":
        cluster.settle()
    elif what == "crash":
        cluster.crash(None if rest == "all" else cluster.leader())
    elif what == "stop":
        cluster.stop(cluster.leader())
    elif what == "split":
        cluster.split(cluster.leader())
    elif what == "snapshot":
        for server in cluster.servers:
            cluster.server(server).snapshot()
    else:
        return "unknown"
    return "done"


if __name__ == "__main__":
    with Cluster(Stock, application="stock") as cluster:
        for line in sys.stdin.read().splitlines():
            if line and line[0] != "#":
                print(f"{line}: {play(cluster, line)}")
