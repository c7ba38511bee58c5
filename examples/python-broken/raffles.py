"""A correct raffle state machine, and variants that each contain one bug typical of Python programs."""

from __future__ import annotations

import collections
import json
import random
import time
from typing import Any, BinaryIO

import oarlock


class Raffle(oarlock.StateMachine):
    """The correct raffle. The command "join NAME" returns a ticket number, and "draw" returns the name of the winner.
    A query takes a name and returns its ticket."""

    def __init__(self) -> None:
        self.tickets: dict[str, int] = {}
        self.next = 0
        self.winners: list[str] = []

    def apply(self, entry: oarlock.Entry) -> bytes:
        word, _, name = entry.command.decode(errors="replace").partition(" ")
        if word == "join":
            return self.join(name)
        if word == "draw" and self.tickets:
            # The winner must be derived from the entry, because only the entry is the same on all servers.
            return self.award(sorted(self.tickets)[entry.index * 2654435761 % len(self.tickets)])
        raise oarlock.CommandError("no")  # The caller receives this refusal as an ordinary result.

    def join(self, name: str) -> bytes:
        self.next += 1
        self.tickets[name] = self.next
        return str(self.next).encode()

    def award(self, name: str) -> bytes:
        del self.tickets[name]
        self.winners.append(name)
        return name.encode()

    def query(self, request: bytes) -> bytes:
        return str(self.tickets.get(request.decode(errors="replace"), "not in it")).encode()

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(json.dumps([self.tickets, self.next, self.winners], sort_keys=True).encode())

    def restore(self, reader: BinaryIO) -> None:
        self.tickets, self.next, self.winners = json.loads(reader.read())


class Clock(Raffle):
    """Takes ticket numbers from the wall clock, which differs between servers."""

    def join(self, name: str) -> bytes:
        self.next = time.time_ns()
        return super().join(name)


class Dice(Raffle):
    """Uses random numbers, which differ between servers."""

    def apply(self, entry: oarlock.Entry) -> bytes:
        if entry.command == b"draw" and self.tickets:
            return self.award(random.choice(sorted(self.tickets)))
        return super().apply(entry)


class Shared(Raffle):
    """Keeps state in a class attribute, which is shared within a process but not between servers."""

    drawn: list[str] = []

    def award(self, name: str) -> bytes:
        self.drawn.append(name)
        return super().award(name) + b" of %d" % len(self.drawn)


class Trusting(Raffle):
    """Assumes that every command is well-formed. A client can send any bytes, and the resulting exception stops every
    server."""

    def apply(self, entry: oarlock.Entry) -> bytes:
        if not entry.command.decode().startswith(("join ", "draw")):
            raise NotImplementedError(entry.command)
        return super().apply(entry)


class LiveSnapshot(Raffle):
    """Captures the state without copying it, so later commands change the snapshot while it is written."""

    def prepare_snapshot(self) -> Any:
        return self.tickets, self.next, self.winners

    def write_snapshot(self, prepared: Any, writer: BinaryIO) -> None:
        writer.write(json.dumps(prepared, sort_keys=True).encode())


class Forgetful(Raffle):
    """Restarts ticket numbering after a restore, because restore omits a field that was added later."""

    def restore(self, reader: BinaryIO) -> None:
        super().restore(reader)
        self.next = len(self.tickets)


class WritingQuery(Raffle):
    """Looks up a name in a defaultdict, which inserts the name only on the server that answers the query."""

    def __init__(self) -> None:
        super().__init__()
        self.tickets = collections.defaultdict(int)

    def query(self, request: bytes) -> bytes:
        return str(self.tickets[request.decode(errors="replace")]).encode()

    def restore(self, reader: BinaryIO) -> None:
        super().restore(reader)
        self.tickets = collections.defaultdict(int, self.tickets)


class SetOrder(Raffle):
    """Awards prizes in the iteration order of a set of strings. That order depends on hash(), whose seed differs
    between processes. All machines in one process agree, but real servers do not."""

    prizes = {"a ham", "a kite", "a lamp", "a book", "a radio", "a bicycle", "a weekend", "an umbrella"}

    def award(self, name: str) -> bytes:
        prize = list(self.prizes)[len(self.winners) % len(self.prizes)]
        won = super().award(name) + b" wins " + prize.encode()
        self.winners[-1] = won.decode()
        return won


def command(rng: random.Random) -> bytes:
    """Generates a command, using ``rng`` as the only source of randomness."""
    return b"draw" if rng.random() < 0.2 else b"join %c" % rng.choice(b"abcdefgh")
