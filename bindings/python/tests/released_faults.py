"""A class that meets the faults of oarlock 0.3.0. It must run on that release, and behave as it did then. With a file
and a level as its arguments, it records its history there; internal/compat/testdata/README.md has the command."""

from __future__ import annotations

import collections
import datetime
import gzip
import io
import itertools
import json
import sys
import uuid
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Optional

import oarlock
from oarlock._msgpack import unpack
from oarlock.collections import Dict, Lock, Queue, Set


@dataclass
class Guest:
    visits: list[int] = field(default_factory=list)


@dataclass
class Member(Guest):
    points: int = 0


@oarlock.replicated
@dataclass
class Cinema:
    seats: list[int] = field(default_factory=list)
    rate: float = 0
    sold: dict[str, int] = field(default_factory=collections.Counter)
    credit: dict[str, int] = field(default_factory=lambda: collections.defaultdict(lambda: 5))
    guests: list[Guest] = field(default_factory=list)
    days: list[Any] = field(default_factory=list)
    opens: Optional[datetime.datetime] = None
    stock: Dict = oarlock.part(Dict)
    jobs: Queue = oarlock.part(Queue)
    locks: Lock = oarlock.part(Lock)

    def __post_init__(self):
        self.seats += [1, 2]
        self.capacity = len(self.seats)
        self.numbers = itertools.count(1)

    @oarlock.command
    def sell(self) -> str:
        self.sold.update({"day": 1})
        return repr((self.seats.pop(0), self.capacity, self.rate, self.sold["day"], next(self.numbers)))

    @oarlock.command
    def spend(self) -> int:
        return self.credit["ada"]

    @oarlock.command
    def close_day(self) -> str:
        self.stock["day"], self.stock["pair"] = len(self.days), (1, 2)
        self.days.append(self.stock.copy())
        return repr(self.days)

    @oarlock.command
    def lock(self) -> int:
        return self.locks.acquire("door", "ada", 0)

    @oarlock.command
    def draw(self) -> str:
        lots = Set()
        lots |= {8, 1, 2}  # The order of ints is the same in every process.
        return repr(list(lots))

    @oarlock.command
    def admit(self) -> str:
        self.guests += [Guest(list(range(60)))] * 2 + [Member()]
        self.jobs.put(uuid.UUID(int=1))
        self.jobs.put(["x" * 1100, tuple(range(40))] * 2)
        before, self.opens = self.opens, datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone(datetime.timedelta(hours=1), "CET"))
        return repr(before)


CALLS = [("sell",), ("spend",), ("close_day",), ("stock.replace", "pair", [1, 2], 3), ("lock",), ("draw",), ("admit",), ("jobs.get",), ("jobs.get",)]


def started(kind=Cinema, level=1):
    """Returns a replica of a new group. oarlock 0.3.0 has only level 1."""
    replica = oarlock.Replica(kind)
    replica.set_schema(None, True)
    if level > 1:
        replica._set_level(level)
    replica.set_schema(None, False)
    replica.change_schema(replica.schema())
    return replica


def execute(replica, index, name, *arguments):
    return unpack(replica.apply(oarlock.Entry(index, 1, index, replica.model.methods[name].encode_call(arguments, {}))))


def history(level):
    """Returns the schema, and the result, hash and snapshot after each call. The replica restarts before the third round."""
    replica, steps = started(level=level), []
    for index, call in enumerate(CALLS * 3, 1):
        result, snapshot = execute(replica, index, *call), io.BytesIO()
        replica.snapshot(snapshot)
        steps.append({"result": result, "hash": replica.state_hash(), "snapshot": snapshot.getvalue().hex()})
        if index == 2 * len(CALLS):
            replica = started(level=level)
            replica.restore(io.BytesIO(snapshot.getvalue()))
    return {"schema": replica.schema(), "steps": steps}


if __name__ == "__main__":
    import released_faults  # Snapshots name the module of Member, which must not be __main__.

    Path(sys.argv[1]).write_bytes(gzip.compress(json.dumps(released_faults.history(int(sys.argv[2]))).encode(), mtime=0))
