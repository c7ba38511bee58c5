"""A constructor may test whether its object already has fields. Restarts must then change no result."""

from __future__ import annotations

import functools
import random

import pytest
from one_replica import OneReplica

import oarlock


class Returns:
    """It sets its local attributes only on a new object."""

    def __init__(self) -> None:
        if hasattr(self, "names"):
            return
        self.names: list[str] = []
        self.index = self.find

    def sizes(self):
        return {"index": len(self.names)}  # This string tests for nothing.

    def find(self, name):
        return name in self.names

    def has(self, name):
        return self.index(name)

    @oarlock.command
    def add(self, name: str) -> list[str]:
        if not self.has(name):
            self.names.append(name)
        return self.names


class Raises(Returns):
    def __init__(self) -> None:
        if "names" in vars(self):
            raise RuntimeError("initialized twice")
        super().__init__()


class Asks(Returns):
    """It builds a missing index later, so an empty one would be wrong."""

    def __init__(self) -> None:
        if not hasattr(self, "names"):
            self.names: list[str] = []
            self.index = set()

    @property
    def taken(self):
        if not hasattr(self, "index"):
            self.index = set(self.names)
        return self.index

    def has(self, name):
        found = name in self.taken
        self.taken.add(name)
        return found


class Catches(Returns):
    __init__, has = Asks.__init__, Asks.has

    @property
    def taken(self):
        try:
            return self.index
        except AttributeError:
            self.index = set(self.names)
            return self.index


def taken_of(names):
    return vars(names).setdefault("index", set(names.names))


class Delegates(Returns):
    __init__, has = Asks.__init__, Asks.has
    taken = property(lambda self: taken_of(self))


def building(attribute):
    def decorate(method):
        @functools.wraps(method)
        def wrapper(self):
            vars(self).setdefault(attribute, set(self.names))
            return method(self)

        return wrapper

    return decorate


class Decorates(Returns):
    __init__, has = Asks.__init__, Asks.has

    @property
    @building("index")
    def taken(self):
        return self.index


@pytest.mark.filterwarnings("ignore::RuntimeWarning")
@pytest.mark.parametrize("base", [Returns, Raises, Asks, Catches, Delegates, Decorates])
@pytest.mark.parametrize("seed", range(3))
def test_random_restarts_leave_the_results_of_the_plain_class(base, seed, caplog):
    @oarlock.replicated(strict=True, local=["index"])
    class Names(base):
        pass

    chance, plain, client = random.Random(seed), base(), OneReplica(Names)
    with client.connect() as names:
        for name in chance.choices("abcdefgh", k=30):
            assert names.add(name) == plain.add(name)
            if chance.random() < 0.3:
                client.restart()
    assert ("initialized twice" in caplog.text) == (base is Raises)
