"""0.5.0 gave the collections a type parameter, advised declaring exceptions, and generated the code that executes entries."""

import traceback
from dataclasses import dataclass
from typing import Generic, TypeVar, get_args

import oarlock
import oarlock.testing
from oarlock.collections import Dict, List, PriorityQueue, Queue

T = TypeVar("T")

for collection in (Dict, List, Queue, PriorityQueue):

    class Own(collection, Generic[T]):
        pass

    assert get_args(Own[bytes]) == (bytes,)
    assert list[Own[T]][str] == list[Own[str]]
assert get_args(List[T][int]) == (int,)


class FullError(Exception):
    pass


@oarlock.replicated
@dataclass
class Lift:
    kilos: int = 0

    @oarlock.command
    def enter(self, kilos: int) -> None:
        if self.kilos + kilos > 200:
            raise FullError(self.kilos)
        self.kilos += kilos


shown, mirror = [], oarlock.Replica(Lift)
with oarlock.testing.Cluster(lambda: oarlock.Replica(Lift), 1) as cluster:
    with oarlock.connect(Lift, cluster.client(), timeout=120) as lift, cluster.client().feed(1) as feed:
        for kilos in (90, 80, 70, 20):
            try:
                lift.enter(kilos)
            except oarlock.CommandError as error:
                shown += traceback.format_exception_only(type(error), error)
            mirror.apply(next(feed))
assert mirror.state.kilos == 190
assert len(shown) == 1 and shown[0].endswith("CommandError: FullError: 170\n"), shown
