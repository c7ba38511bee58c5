"""0.6.0 lets a generic subclass of a collection keep its parameter, and a server follow its renamed folder. This program
uses such a subclass as a class, and changes its working directory."""

import io
import os
from dataclasses import dataclass, field
from typing import Generic, TypeVar, get_args

import oarlock
from oarlock.collections import Queue

T = TypeVar("T")


@oarlock.replicated
@dataclass
class Inbox(Queue[T], Generic[T]):
    pass


@oarlock.replicated(strict=True)
@dataclass
class Office:
    letters: Inbox[str] = oarlock.part(Inbox[str])
    desks: dict[str, Inbox[str]] = field(default_factory=dict)

    @oarlock.command
    def deliver(self, desk: str) -> int:
        self.desks.setdefault(desk, Inbox[str]()).put(self.letters.get())
        return len(self.desks[desk])


class Outbox(Generic[T], Queue[T]):
    pass


assert get_args(Outbox[int]) == (int,)
assert Queue[str] is Queue
oarlock.Replica(Inbox[int]).snapshot(io.BytesIO())

config = oarlock.Config.generate(1, "data", int(os.environ.get("PORT", "4671")))
config["log.segment_bytes"] = "1MiB"
config.write("cluster.toml")
oarlock.format("cluster.toml", 1)
with oarlock.serve(Office, "cluster.toml", 1, timeout=120) as office:
    os.mkdir("elsewhere")
    os.chdir("elsewhere")
    for count in range(1, 9):
        office.letters.put("x" * 500_000)
        assert office.deliver("front") == count
    oarlock.node_of(office).server.snapshot(120)
assert not os.listdir()
