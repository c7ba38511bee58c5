"""After an undo, what a class with the mark derives from its state equals what a restore gives it."""

from __future__ import annotations

import collections
import contextlib
import functools
import random
from typing import Any

import pytest
from conftest import SEED
from one_replica import OneReplica

import oarlock


class Shelf:
    def __init__(self) -> None:
        self.items: list[int] = []
        self.counts: dict[int, int] = {}

    @oarlock.after_restore
    def count(self) -> None:
        for item in self.items:
            self.counts[item] = self.counts.get(item, 0) + 1


# Release 0.9.0 runs this module too, and lacks the option.
MARK: Any = {"unchecked": ["positions", "seen", "total", "Shelf.counts"]} if "unchecked" in str(oarlock.replicated.__doc__) else {}


@oarlock.replicated(atomic=True, local=["positions", "seen", "total", "prices", "log", "Shelf.counts"], **MARK)
class Store:
    """Its methods with after_restore fill what the constructor has left empty."""

    def __init__(self) -> None:
        self.items: list[int] = []
        self.shelf: Shelf = Shelf()
        self.positions: dict[int, list[int]] = collections.defaultdict(list)
        self.seen: set[int] = set()
        self.total = 0
        self.prices: dict[int, int] = {}
        self.prices.update({0: 1, 1: 10})  # A restore does not leave this one empty.
        self.log: list[int] = []

    def _enter(self, position: int, item: int) -> None:
        if position in self.seen:
            raise KeyError(position)
        self.seen.add(position)
        self.positions[item].append(position)
        self.total += self.prices[item % 2]

    @oarlock.after_restore
    def _enter_all(self) -> None:
        for position, item in enumerate(self.items):
            self._enter(position, item)

    @functools.lru_cache  # noqa: B019 - applications do this
    def _sum(self) -> int:
        return sum(self.items)

    @functools.cached_property
    def _length(self) -> int:
        return len(self.items)

    @oarlock.command
    def add(self, item: int, steps: int) -> None:
        """Fails after the given number of steps, unless there are fewer."""
        self.log.append(item)
        for step in (self._store, self._shelve, self._refresh):
            if not steps:
                raise ValueError("refused")
            steps -= 1
            step(item)
        if not steps:
            raise ValueError("refused")

    def _store(self, item: int) -> None:
        self._enter(len(self.items), item)
        self.items.append(item)

    def _shelve(self, item: int) -> None:
        self.shelf.items.append(item)
        self.shelf.counts[item] = self.shelf.counts.get(item, 0) + 1

    def _refresh(self, item: int) -> None:
        self._sum.cache_clear()
        with contextlib.suppress(AttributeError):
            del self._length
        assert self._sum() >= item and self._length


def derived(store: Any) -> list[Any]:
    return [dict(store.positions), store.total, store.shelf.counts, store._sum(), store._length]


@pytest.mark.seeded
@pytest.mark.parametrize("number", range(5))
def test_derived_values_equal_those_of_the_commands_that_have_succeeded(number: int) -> None:
    rng, client, items = random.Random(f"{SEED} {number}"), OneReplica(Store, "level 3" if number % 2 else "finalized"), list[int]()
    with client.connect() as store:
        for _ in range(40):
            item, steps = rng.randrange(4), rng.randrange(6)
            with contextlib.suppress(ValueError):
                store.add(item, steps)
                items.append(item)
            if rng.random() < 0.1:
                client.restart()
            positions = {each: [i for i, other in enumerate(items) if other == each] for each in items}
            expected = [positions, sum(10 ** (each % 2) for each in items), collections.Counter(items), sum(items), len(items)]
            assert derived(client.replica.state) == expected


def print_history(seed: int) -> None:
    """test_replicated_released compares this between releases."""
    rng, client = random.Random(seed), OneReplica(Store)
    with client.connect() as store:
        for _ in range(40):
            with contextlib.suppress(ValueError):
                store.add(rng.randrange(4), rng.randrange(6))
            state = client.replica.state
            print(derived(state), sorted(state.seen), state.prices, state.log, client.replica.state_hash())


def test_an_undo_keeps_a_local_attribute_that_after_restore_does_not_use() -> None:
    store = Store()
    pytest.raises(ValueError, store.add, 3, 1)
    assert (store.items, store.log) == ([], [3])
