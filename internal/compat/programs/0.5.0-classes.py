"""This program notices if a restore hides the stored fields from a constructor, if a generic alias of a collection
stops working, and if a first start objects to the application's own folder kv-state."""

import os
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Optional, TypeVar

import oarlock
from oarlock.collections import Dict, Queue

T = TypeVar("T")
Groups = Dict[list[T]]
Line = Queue[T]

with warnings.catch_warnings(record=True) as shown:
    warnings.simplefilter("always")

    @oarlock.replicated(application="seats", strict=True, local=["by_guest"])
    class Seats:
        def __init__(self) -> None:
            self.guests: list[str] = getattr(self, "guests", [])
            self.by_guest = {guest: seat for seat, guest in enumerate(self.guests)}

        @oarlock.command
        def book(self, guest: str) -> int:
            if guest not in self.by_guest:
                self.by_guest[guest] = len(self.guests)
                self.guests.append(guest)
            return self.by_guest[guest]


assert not shown, [str(warning.message) for warning in shown]


@oarlock.replicated(strict=True)
@dataclass
class Aliased:
    teams: Groups[str] = oarlock.part(Dict)
    jobs: Line[int] = oarlock.part(Line[int])
    spare: Optional[Line[int]] = None


@oarlock.replicated(strict=True)
@dataclass
class WrittenOut:
    teams: Dict = oarlock.part(Dict)
    jobs: Queue = oarlock.part(Queue)
    spare: Optional[Queue] = None


assert oarlock.Replica(Aliased).schema() == oarlock.Replica(WrittenOut).schema()
assert type(Line[int]()) is Queue

Path("data/kv-state").mkdir(parents=True)
Path("data/kv-state/own").write_text("kept")
options = oarlock.NodeOptions("data", cluster="seats", members={1: f"127.0.0.1:{os.environ.get('PORT', '4672')}"})
for guests, expected in (["ada", "bob"], [0, 1]), (["bob", "eve"], [1, 2]):
    with oarlock.serve(Seats, options, 1, timeout=120) as seats:
        assert [seats.book(guest) for guest in guests] == expected
        oarlock.node_of(seats).server.snapshot(120)
assert Path("data/kv-state/own").read_text() == "kept"
