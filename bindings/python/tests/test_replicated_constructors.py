"""A constructor may test whether its object already has fields. Restarts must then change no result."""

from __future__ import annotations

import functools
import itertools
import random
import sys
import textwrap
import types
import weakref
from dataclasses import dataclass, field

import pytest
from conftest import SEED
from one_replica import OneReplica

import oarlock
from oarlock._values._optional_attributes import may_test_for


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


class CatchesOthers(Returns):
    def has(self, name):
        try:
            return self.index(name)
        except (KeyError, ValueError):
            return False
        finally:
            self.names.sort()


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
@pytest.mark.parametrize("base", [Returns, Raises, Asks, Catches, Delegates, Decorates, CatchesOthers])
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


OTHER_TYPES = ["KeyError", "(OSError, ValueError)", "LookupError as error"]
FITTING_TYPES = ["AttributeError", "Exception", "ALIAS", "(ALIAS, KeyError)", "(KeyError, ALIAS)", "EOFError", "(ALIAS if self else KeyError)"]
BODIES = ["pass", "return 1", "raise ValueError", "; ".join(["str(self)"] * 90)]


def random_try(chance, depth):
    if not depth:
        return chance.choice(["self.index", "[self.index for _ in 'a']", "return {x: {self.index for _ in x} for x in 'a'}"])
    types = chance.choices(OTHER_TYPES * 9 + FITTING_TYPES, k=chance.randrange(3)) + [""] * (chance.random() < 0.1)
    clauses = [f"except {each}: {chance.choice(BODIES)}" for each in types]
    if not clauses or chance.random() < 0.3:
        clauses.append("finally:" + chance.choice(["str(self)", "self and str(self)", "\n for _ in 'a': pass", "return"]))
    return "\n".join(["try:", textwrap.indent(random_try(chance, depth - 1), " "), *clauses])


@pytest.mark.seeded
@pytest.mark.filterwarnings("ignore::SyntaxWarning")
def test_a_handler_counts_as_a_test_if_it_stops_an_attribute_error():
    chance = random.Random(SEED)
    for _ in range(150):
        body = textwrap.indent(random_try(chance, chance.randint(1, 2)), "  ")
        names = {"ALIAS": AttributeError, "EOFError": AttributeError}
        source = f"class Names:\n index: set\n def fields(self): return vars(self)\n def read(self):\n{body}"
        exec(compile(source, "names.py", "exec", dont_inherit=True), names)
        stops = True
        try:
            names["Names"]().read()
        except (AttributeError, ValueError) as error:
            stops = isinstance(error, ValueError)
        is_hidden = sys.version_info < (3, 12) and "self.index for" in source
        assert may_test_for(names["Names"], "index") == (stops and not is_hidden), source


@pytest.mark.parametrize("strict", [False, True])
def test_a_definition_constructs_twice_and_one_instance_at_a_time(strict):
    """A constructor with a counter would give old logs another initial state if it ran more or less often."""
    numbers, alive, others = itertools.count(1), weakref.WeakValueDictionary(), []

    @oarlock.replicated(strict=strict)
    @dataclass
    class Depot:
        number: int = field(default_factory=numbers.__next__)
        toll: float = 3

        def __post_init__(self):
            others.append(len(alive))
            alive[id(self)] = self

    assert others == [0, 0] and next(numbers) == 2


def test_the_search_of_the_code_evaluates_no_lazy_object():
    lookups = []

    def lazy(base):
        def look_up(self, name):
            lookups.append(name)
            return base.__getattribute__(self, name)

        return type("Lazy", (base,), {"__getattribute__": look_up, "__eq__": lambda self, other: look_up(self, "__eq__")})

    settings, module, holder = lazy(object)(), lazy(types.ModuleType)("lazy"), lazy(type)("Holder", (), {"settings": lazy(object)()})

    def helper():
        return settings

    helper.__wrapped__ = settings
    lookups.clear()

    @oarlock.replicated
    @dataclass
    class Depot:
        @oarlock.command
        def fee(self) -> int:
            return 0

        @oarlock.command(replaces="fee", version=2)
        def higher_fee(self) -> int:
            return settings.fee + module.fee + holder.settings.fee + helper().fee

    oarlock.Replica(Depot)
    assert not lookups
