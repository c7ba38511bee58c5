"""A class that is not strict gets a warning if level 2 gives it other results than level 1, which is 0.3.0's."""

from __future__ import annotations

import itertools
import re
import sys
import textwrap
import types
import warnings
import weakref
from dataclasses import dataclass, field

import pytest
from one_replica import start
from released_faults import execute

import oarlock
from oarlock._classes._changed_results import ITEMS_MAX

HEAD = """
import collections, datetime, decimal, threading, uuid
from dataclasses import dataclass, field
from typing import Any, Optional
from oarlock import command, part, replicated
from oarlock.collections import Lock, Queue, Set

@dataclass
class Parcel:
    kilos: float = 1

@dataclass
class Tariff:
    paid: int = 0

    @command
    def add(self, cents: int) -> int:
        self.paid += cents
        return self.paid

    @command(replaces="add", version=2)
    def add_with_tax(self, cents: int) -> int:
        return self.add(2 * cents)

@replicated
@dataclass
class Meter(Tariff):
    pass
"""


@pytest.fixture
def load(monkeypatch):
    """Returns a function that defines the class Depot. It returns the warnings before any server runs, and whether the
    command ``run`` has different results at levels 1 and 2."""

    def define(body, base="", after="", strict=False):
        module = types.ModuleType("depot")
        monkeypatch.setitem(sys.modules, "depot", module)
        body = textwrap.indent(textwrap.dedent(body), "    ")
        source = f"{HEAD}\n@replicated(strict={strict})\n@dataclass\nclass Depot({base}):\n{body}\n{after}"
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            exec(compile(source, "depot.py", "exec", dont_inherit=True), vars(module))
            replicas = [oarlock.Replica(module.Depot) for _ in range(2)]
        assert all(warning.filename in ("depot.py", __file__) for warning in caught)
        old, new = (execute(start(replica, replica.schema(), level), 1, "run") for level, replica in enumerate(replicas, 1))
        assert not old[0] and not new[0]
        return [str(warning.message) for warning in caught], old != new

    return define


def running(expression, members=""):
    return f"{members}\n@command\ndef run(self) -> str: return repr({expression})"


def post_init(statement):
    return f"\ndef __post_init__(self): {statement}"


# Each has the members of a class, an expression that reads them, and the pattern of the warning.
INITIAL_VALUES = {
    "an int as a float": ("toll: float = 3", "self.toll", r"Depot\.toll starts with 3 .* write 3\.0 "),
    "an int as a Decimal": ("toll: Optional[decimal.Decimal] = 3", "self.toll", r"Depot\.toll .* write Decimal\('3'\) "),
    "a nested default": ("box: Parcel = field(default_factory=Parcel)", "self.box", r"Depot\.box\.kilos .* write 1\.0 "),
    "an object in containers": (
        "rows: dict[str, list[Parcel]] = field(default_factory=lambda: {'a': [Parcel(0.5), Parcel()]})", "self.rows", r"Depot\.rows\.kilos ",
    ),
    "an item of a tuple": ("size: tuple[int, float] = (1, 2)", "self.size", r"Depot\.size starts with 2 "),
    "a key": (
        "tolls: dict[decimal.Decimal, int] = field(default_factory=lambda: {1: 2})", "self.tolls", r"Depot\.tolls .* write Decimal",
    ),
    "a tuple as Any": ("note: Any = (1, 2)", "self.note", r"Depot\.note starts with a tuple .* write a list "),
    "a Counter as a dict": ("sold: dict[str, int] = field(default_factory=collections.Counter)", "self.sold", r"Depot\.sold .* write a dict "),
    "shared rows": (
        "grid: list[list[int]] = field(default_factory=lambda: [[0]] * 2)", "self.grid[0] is self.grid[1]", r"Depot\.grid .* its own object",
    ),
    "the name of a zone": (
        "opens: datetime.time = datetime.time(9, tzinfo=datetime.timezone(datetime.timedelta(hours=1), 'CET'))", "self.opens", r"Depot\.opens ",
    ),
    "a large container": ("tolls: list[float] = field(default_factory=lambda: [1] * 1000)", "self.tolls", r"Depot\.tolls starts with 1 "),
    "a value that every level converts": ("opens: datetime.time = datetime.time(9, fold=1)", "self.opens", None),
    "a counter": ("id: int = field(default_factory=iter(range(99)).__next__)", "0", None),
    "declared types": ("toll: float = 3.0\nbox: Parcel = field(default_factory=lambda: Parcel(1.0))", "self", None),
    "a nested default that only commands use": ("boxes: list[Parcel] = field(default_factory=list)", "Parcel()", None),
    "a declared Counter": ("sold: collections.Counter[str] = field(default_factory=collections.Counter)", "self.sold", None),
    "a constructor that assigns": ("bays: int = 1" + post_init("self.bays, self.free, self.lock = 2, {1}, threading.Lock()"), "self.bays", None),
    "a constructor that shares": ("a: list[int] = field(default_factory=list)" + post_init("self.b = self.a"), "self.a is self.b", None),
    "a shared date": ("days: tuple[datetime.date, ...] = (datetime.date.min,) * 2", "self.days", None),
    "values that are never the same": ("id: uuid.UUID = field(default_factory=uuid.uuid4)" + post_init("self.key = uuid.uuid4().hex"), "0", None),
}  # fmt: skip


def require_warning(texts, differ, pattern):
    assert differ == (pattern is not None)
    assert len(texts) == differ, texts
    for text in texts:
        assert re.match(pattern, text), text
        assert "strict=True" in text and "On an existing cluster, an edit that changes a result needs a new version" in text


@pytest.mark.parametrize("name", INITIAL_VALUES)
def test_an_initial_value_gets_a_warning_if_it_has_changed(load, name):
    members, expression, pattern = INITIAL_VALUES[name]
    require_warning(*load(running(expression, members)), pattern)
    if pattern:
        assert load(running(expression, members), strict=True) == ([], True)


def test_an_inherited_field_gets_a_warning(load):
    require_warning(*load(running("self.kilos"), base="Parcel"), r"Depot\.kilos ")


def test_the_default_of_an_argument_gets_no_warning(load):
    assert load("@command\ndef run(self, kilos: float = 1) -> str: return repr(kilos)") == ([], False)


VERSION_3 = "@command(replaces='add', version=3)\ndef add_with_tip(self, cents: int) -> int: return "

# Each has the members of a subclass of Tariff, an expression, the code after the class, and the function that calls ``add``.
INNER_CALLS = {
    "a command": ("", "self.add(1)", "", "Depot.run"),
    "a plain method": ("def top_up(self): return self.add(1)", "self.top_up()", "", "Depot.top_up"),
    "a property": ("@property\ndef more(self): return self.add(1)", "self.more", "", "Depot.more"),
    "a comprehension": ("", "[self.add(n) for n in (1, 2)]", "", "Depot.run"),
    "a bound method": ("", "list(map(self.add, [1]))", "", "Depot.run"),
    "a variable": ("def top_up(self):\n    me = self\n    return me.add(1)", "self.top_up()", "", "Depot.top_up"),
    "getattr": ("", "getattr(self, 'add')(1)", "", "Depot.run"),
    "super": ("", "super().add(1)", "", "Depot.run"),
    "the name of the base class": ("", "Tariff.add(self, 1)", "", "Depot.run"),
    "a later function": ("", "top_up(self)", "def top_up(tariff): return tariff.add(1)", "top_up"),
    "a class outside the state": ("", "Clerk().serve(self)", "class Clerk:\n    def serve(self, tariff): return tariff.add(1)", "serve"),
    "a constructor": (post_init("self.paid = 0; self.add(1)"), "self.paid", "", "Depot.__post_init__"),
    "a part": ("gate: Meter = part(Meter)", "self.gate.add(1)", "", "Depot.run"),
    "an object in a container": ("gates: list[Meter] = field(default_factory=lambda: [Meter()])", "self.gates[0].add(1)", "", "Depot.run"),
    "no call but that from the new version": ("", "self.paid", "", None),
    "the newest version": ("", "self.add_with_tax(1)", "", None),
    "a method that only a new version calls": (f"def top_up(self): return self.add(1)\n{VERSION_3}self.top_up()", "self.add_with_tip(1)", "", None),
    "a set": (post_init("self.seen = set()"), "(self.seen.add(1), set().add(1))", "", None),
    "a part with the same name of a command": ("tags: Set = part(Set)", "self.tags.add('a')", "", None),
    "a replaced command": (
        "@command\ndef fine(self) -> int: return self.add(1)\n@command(replaces='fine', version=2)\ndef waive(self) -> int: return 0", "0", "", None,
    ),
    "an override of the old version": ("@command\ndef add(self, cents: int) -> int: return 7", "self.add(1)", "", None),
}  # fmt: skip


@pytest.mark.parametrize("name", INNER_CALLS)
def test_an_inner_call_gets_a_warning_if_it_runs_another_version(load, name):
    members, expression, after, caller = INNER_CALLS[name]
    pattern = caller and rf"{re.escape(caller)} calls add, which runs add_with_tax .* move the body of add "
    require_warning(*load(running(expression, members), "Tariff", after), pattern)
    if pattern:
        assert load(running(expression, members), "Tariff", after, strict=True) == ([], True)


def test_a_call_of_a_version_in_the_middle_gets_a_warning(load):
    texts, differ = load(running("self.add_with_tax(1)", VERSION_3 + "9"), "Tariff")
    require_warning(texts, differ, r"Depot\.run calls add_with_tax, which runs add_with_tip ")


def test_the_edit_that_a_warning_names_keeps_the_result_and_ends_the_warning(load):
    body = """
        def _fee(self): return 1
        @command
        def fee(self) -> int: return self._fee()
        @command(replaces="fee", version=2)
        def higher_fee(self) -> int: return self.fee() + 1
        @command
        def run(self) -> int: return self._fee()
    """
    assert load(body) == ([], False)


def test_the_corrected_token_of_a_lock_gets_no_warning(load):
    assert not load(running("self.locks.acquire('gate', 'ada', 1)", "locks: Lock = part(Lock)"))[0]


def test_a_filter_does_not_turn_the_warning_into_a_refusal():
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("error")

        @oarlock.replicated
        @dataclass
        class Depot:
            toll: float = 3

    assert [(warning.filename, str(warning.message).split()[0]) for warning in caught] == [(__file__, "Depot.toll")]
    assert repr(oarlock.Replica(Depot).state.toll) == "3"


@pytest.mark.parametrize("strict", [False, True])
def test_a_definition_constructs_as_often_as_with_0_4_0_and_one_instance_at_a_time(strict):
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


def test_only_the_start_of_a_large_container_is_compared(load):
    members = f"tolls: list[float] = field(default_factory=lambda: [1.0] * {ITEMS_MAX} + [1])"
    assert load(running("self.tolls", members)) == ([], True)


def test_a_failure_of_the_comparison_does_not_refuse_the_class(caplog):
    @oarlock.replicated
    @dataclass
    class Depot:
        bays: list[int] = field(default_factory=Unmeasured)

    assert "cannot compare the results of Depot" in caplog.text and "no length" in caplog.text


class Unmeasured(list):
    def __len__(self):
        raise OSError("no length")


def test_the_search_for_inner_calls_evaluates_no_lazy_object():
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
