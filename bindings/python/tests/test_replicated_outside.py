"""A class is refused exactly if a restart loses data that it keeps outside its fields."""

from __future__ import annotations

import ast
import linecache
import re
import sys
import types
import warnings
from dataclasses import dataclass, field

import pydantic
import pytest
from conftest import HERE
from one_replica import OneReplica, marked, upgraded

import oarlock
import oarlock.testing

PROGRAM = """
import functools, itertools, logging, threading, pydantic, oarlock
from dataclasses import dataclass, field
from typing import ClassVar

total, numbers, table = 0, itertools.count(), {{}}

class Box:
    def __init__(self, held):
        self.held = held
    def draw(self):
        self.held += 1
        return self.held

class Numbered:
    last = 0
    def __init__(self):
        type(self).last += 1

class Visit(Numbered):
    def __init__(self):
        super().__init__()

@dataclass
class Stamp:
    number: int = field(default_factory=itertools.count().__next__)

@dataclass
class Seal:
    number: int = field(default_factory=lambda: next(numbers))

box = Box(0)

@oarlock.replicated(strict=True, local=["aid"])
{decorator}
class Desk:
    log: list[int] {default}
    count: ClassVar[int] = 0
    __ids = itertools.count()

    def {constructor}
        {setup}

    @classmethod
    def advance(cls):
        cls.count += 1

    @functools.cached_property
    def notes(self):
        return []

    @functools.cached_property
    def mirror(self):
        return list(self.log)

    {mark}
    def again(self):
        {setup}

    @oarlock.command
    def step(self, n: int) -> str:
        global total
        {step}
        self.log.append(n)
        return repr(({result}, self.log))
"""
STYLES = {
    "plain": {"decorator": "", "default": "", "constructor": "__init__(self):\n        self.log = []"},
    "dataclass": {"decorator": "@dataclass", "default": "= field(default_factory=list)", "constructor": "__post_init__(self):"},
}

# Each has a statement of the constructor, one of the command, the command's result, and the name in any refusal.
VARIABLES = [
    ("pass", "Desk.count += 1", "Desk.count", "Desk.count"),
    ("pass", "self.__class__.count += 1", "self.count", "Desk.count"),
    ("pass", "self.advance()", "self.count", "Desk.count"),
    ("pass", "self.count += 1", "self.count", None),
    ("pass", "pass", "next(self.__ids)", "__ids"),
    ("pass", "total += 1", "total", "desk.total"),
    ("pass", "total += 1", "0", None),
    ("pass", "pass", "next(numbers)", "desk.numbers"),
    ("pass", "numbers = iter([1])", "next(numbers)", None),
    ("pass", "table[n] = 1", "len(table)", "desk.table"),
    ("pass", "if n not in table: table[n] = n * n", "table[n]", None),
    ("pass", "pass", "box.draw()", "Box.held"),
    ("pass", "pass", "Box(0).draw()", None),
    ("pass", "Visit()", "Visit.last", "Visit.last"),
    ("pass", "pass", "Stamp()", "Stamp.number"),
    ("pass", "pass", "Seal()", "desk.numbers"),
    ("pass", "pass", "Stamp(n), Seal(number=n)", None),
    ("pass", "self.notes.append(n)", "self.notes", "Desk.notes"),
    ("pass", "self.mirror.append(n)", "self.mirror", None),
    ("self.aid = {}", "self.aid[n] = 1", "self.aid", "Desk.aid"),
    ("self.aid = []", "self.aid.append(n)", "0", None),
    ("self.aid = None", "if self.aid is None: self.aid = Box(1)", "self.aid.held", None),
    ("self.aid = Box(self)", "self.aid.held.log.append(n)", "0", None),
    ("self.aid = lambda: self.log", "pass", "self.aid()", None),
    ("self.aid = Box(logging.getLogger())", "pass", "0", None),
]
DERIVED = [
    ("self.aid = Box(self.log)", "self.aid.held.append(n)", "0"),
    ("self.aid = self.log.append", "self.aid(n)", "0"),
    ("self.aid = lambda log=self.log: log", "pass", "self.aid()"),
    ("self.aid = set(self.log)", "self.aid.add(n)", "self.aid"),
    ("self.aid = sum(self.log)", "self.aid += n", "self.aid"),
]


@pytest.fixture
def load(monkeypatch):
    def as_module(source):
        module = types.ModuleType("desk")
        monkeypatch.setitem(sys.modules, "desk", module)
        monkeypatch.setitem(linecache.cache, "desk.py", (0, None, source.splitlines(keepends=True), "desk.py"))
        exec(compile(source, "desk.py", "exec", dont_inherit=True), vars(module))
        return module

    return as_module


def require_refusal_if_lost(load, source, name):
    """Compares an ordinary object with a server that loads its program again, and restores a snapshot."""
    plain = load(source).Desk()
    first = load(source).Desk
    texts = marked(first)
    client = OneReplica(first)
    with client.connect() as desk:
        results = [desk.step(1)]
    second = load(source).Desk
    assert marked(second) == texts
    with upgraded(client, second) as desk:
        results.append(desk.step(2))
    assert (results != [plain.step(1), plain.step(2)]) == (name is not None)
    assert [name and name in text for text in texts] == [True] * (name is not None), texts


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize(("setup", "step", "result", "name"), VARIABLES)
def test_a_variable_is_refused_if_a_restart_loses_it(load, style, setup, step, result, name):
    require_refusal_if_lost(load, PROGRAM.format(**STYLES[style], setup=setup, step=step, result=result, mark=""), name)


@pytest.mark.parametrize(("style", "mark", "name"), [("plain", "", "Desk.aid"), ("plain", "@oarlock.after_restore", None), ("dataclass", "", None)])
@pytest.mark.parametrize(("setup", "step", "result"), DERIVED)
def test_a_derived_local_is_refused_unless_a_restore_rebuilds_it(load, style, mark, name, setup, step, result):
    require_refusal_if_lost(load, PROGRAM.format(**STYLES[style], setup=setup, step=step, result=result, mark=mark), name)


NESTED = """
import threading, pydantic, oarlock
from dataclasses import dataclass, field

{head}
        self.index()

    {mark}
    def index(self):
        self._view = [self.rows]

@oarlock.replicated(strict=True, local=["Tray._view"])
class Desk:
    def __init__(self):
        self.trays: dict[str, list[Tray]] = {{"in": [Tray()]}}

    @oarlock.command
    def step(self, n: int) -> str:
        self.trays["in"][0].rows.append(n)
        return repr(getattr(self.trays["in"][0], "_view", None))
"""
HEADS = {
    "dataclass": "@dataclass\nclass Tray:\n    rows: list[int] = field(default_factory=list, init=False)\n    def __post_init__(self):",
    "model": "class Tray(pydantic.BaseModel):\n    rows: list[int] = []\n    _view: list = []\n    def model_post_init(self, context):",
}


@pytest.mark.parametrize("head", HEADS)
@pytest.mark.parametrize(("mark", "name"), [("", "Tray._view"), ("@oarlock.after_restore", None)])
def test_every_kind_of_nested_class_can_rebuild_its_locals(load, head, mark, name):
    require_refusal_if_lost(load, NESTED.format(head=HEADS[head], mark=mark), name)


class Leaf(pydantic.BaseModel):
    size: int
    _double: int = 0

    @oarlock.after_restore
    def measure(self):
        self._double = 2 * self.size


@dataclass
class Twig:
    leaves: list[Leaf]

    @oarlock.after_restore
    def measure(self):
        self.sizes = [*getattr(self, "sizes", ()), sum(leaf._double for leaf in self.leaves)]

    def after_restore(self):
        raise AssertionError("only the mark selects a method")


@oarlock.replicated(strict=True, local=["Leaf._double", "Twig.sizes"])
@dataclass
class Tree:
    twigs: list[Twig] = field(default_factory=list)

    @oarlock.command
    def grow(self, twig: Twig) -> list[list[int]]:
        self.twigs += twig, twig
        return [twig.sizes for twig in self.twigs[::2]]


@pytest.mark.parametrize("rules", ["finalized", "level 1", "legacy"])
def test_a_marked_method_runs_once_for_each_rebuilt_object_and_inner_ones_first(rules):
    client = OneReplica(Tree, rules)
    with client.connect() as tree:
        tree.grow(Twig([Leaf(size=1)]))
        assert tree.grow(Twig([Leaf(size=2)])) == [[2], [4]]
        client.restart()
        assert tree.grow(Twig([])) == [[2], [4], [0]]


SHELF = """
import oarlock
from dataclasses import dataclass, field

@oarlock.replicated(strict=True, local=["weight"], unchecked=["weight"])
@dataclass
class Shelf:
    books: list[int] = field(default_factory=list)

    def __post_init__(self):
        self.weight = 0
        self.weigh()

    @oarlock.after_restore
    def weigh(self):
        self.weight {operator} sum(self.books)

    @oarlock.command
    def add(self, book: int) -> int:
        self.books.append(book)
        self.weight += book
        return self.weight
"""


def test_a_simulation_finds_a_marked_method_that_adds_to_what_the_constructor_has_built(load):
    def simulate(operator):
        oarlock.testing.simulate_calls(load(SHELF.format(operator=operator)).Shelf, lambda shelf, rng: shelf.add(1), clusters=1, commands=10)

    simulate("=")
    with pytest.raises(oarlock.testing.CheckFailed, match="a restored snapshot equals replay"):
        simulate("+=")


def test_a_marked_method_that_fails_ends_the_restore(monkeypatch):
    client = OneReplica(Tree)
    with client.connect() as tree:
        tree.grow(Twig([]))
    monkeypatch.setattr(Twig, "measure", oarlock.after_restore(lambda self: 1 / 0))
    with pytest.raises(ZeroDivisionError):
        client.restart()


@pytest.mark.parametrize("method", [lambda self, other: None, property(len), classmethod(len)])
def test_only_a_method_without_arguments_can_be_marked(method):
    with pytest.raises(TypeError, match="takes only self"):
        oarlock.after_restore(method)


def test_pydantic_is_not_searched_wherever_it_is_installed():
    assert not oarlock._classes._functions.is_own(pydantic.BaseModel.__setattr__, frozenset(["pydantic"]))


def example_programs():
    top = HERE.parents[2]
    yield from (file.read_text(encoding="utf-8") for file in top.glob("examples/*/*.py"))
    for page in [*top.glob("docs/*/*.md"), HERE.parent / "README.md"]:
        yield "".join(re.findall(r"```python\n(.*?)```", page.read_text(encoding="utf-8"), flags=re.S))


def test_the_examples_are_not_refused_and_get_no_warning(load, monkeypatch, caplog):
    monkeypatch.syspath_prepend(HERE.parents[2] / "examples" / "upgrade")
    replicas = []
    with warnings.catch_warnings(record=True) as caught:
        for source in (source for source in example_programs() if "@oarlock.replicated" in source):
            definitions = [node for node in ast.parse(source).body if not isinstance(node, (ast.Expr, ast.If, ast.With))]
            module = load("\n".join(map(ast.unparse, definitions)))
            replicas += [oarlock.Replica(value) for value in vars(module).values() if hasattr(value, "__oarlock_model__")]
    assert len(replicas) >= 10
    assert not [str(warning.message) for warning in caught] and not caplog.text
