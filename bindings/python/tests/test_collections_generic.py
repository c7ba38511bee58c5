"""A collection takes a type parameter in an alias and in a subclass too."""

from dataclasses import dataclass, field
from typing import Generic, Optional, TypeVar, get_args

import pytest
from one_replica import OneReplica

import oarlock
from oarlock.collections import Dict, List, PriorityQueue, Queue

T = TypeVar("T")
Groups = Dict[list[T]]
Line = Queue[T]


@pytest.mark.parametrize("collection", [Dict, List, Queue, PriorityQueue])
def test_a_generic_subclass_keeps_its_parameter(collection: type) -> None:
    class Own(collection, Generic[T]):
        pass

    class Reversed(Generic[T], collection[T]):
        pass

    assert get_args(Own[bytes]) == get_args(Reversed[bytes]) == get_args(collection[T][bytes]) == (bytes,)
    assert list[Own[T]][str] == list[Own[str]]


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


def test_a_generic_alias_has_the_schema_of_its_collection() -> None:
    assert oarlock.Replica(Aliased).schema() == oarlock.Replica(WrittenOut).schema()
    assert type(Line[int]()) is Queue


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


def test_a_generic_subclass_can_be_a_part_and_a_value() -> None:
    with OneReplica(Office).connect() as office:
        for count in (1, 2):
            office.letters.put("letter")
            assert office.deliver("front") == count
