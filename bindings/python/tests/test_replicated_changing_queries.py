"""A query is refused if it changes a field, and the advice in that refusal works."""

from __future__ import annotations

import random
import runpy

import pytest
from conftest import SEED
from one_replica import OneReplica, marked, upgraded

PROGRAM = """
import contextlib, copy, dataclasses, heapq, oarlock, pydantic
from oarlock.collections import Queue

QUIET = contextlib.suppress(KeyError)

class Book:
    def __init__(self):
        self.pages: list[int] = [2, 1]
        self.notes = [2, 1]

    def content(self):
        return self.pages

@dataclasses.dataclass
class Job:
    steps: list[int]
    name: str = ""

@dataclasses.dataclass
class Tidy:
    parts: list[int]

    def __post_init__(self):
        self.parts = list(self.parts)

class Plan(pydantic.BaseModel):
    days: list[int] = [2, 1]
    name: str = ""

def same(value):
    return value

def shorten(items):
    items.pop()

@oarlock.replicated(local=["Book.notes", "{local}"], {options})
class Shelf:
    def __init__(self):
        self.titles: list[str] = ["b", "a"]
        self.{cache}: dict[str, int] = {{}}
        self.__reads = 0
        self.loans, self.queue = {{}}, []
        self.rows: dict[str, list[int]] = {{"a": [2, 1]}}
        self.books: list[Book] = [Book()]
        self.job: Job = Job([2, 1])
        self.tidy: Tidy = Tidy([2, 1])
        self.plan: Plan = Plan()
        self.loose, self.memo, self.jobs = {{"a": [[2, 1]]}}, [2, 1], Queue()

    @property
    def top(self):
        return self.titles

    def first_row(self):
        return self.rows["a"]

    def cut(self, items, really=True):
        if not really:
            return
        items.clear()

    @property
    def counted(self):
        self.__reads += 1

    def find(self, title, create=False):
        if create:
            self.titles.append(title)

    @oarlock.query
    def look(self) -> None:
        {statement}
"""


@pytest.fixture
def load(tmp_path):
    def shelf(statement, options="", cache="found", local="memo"):
        path = tmp_path / f"{cache}.py"
        path.write_text(PROGRAM.format(statement=statement, options=options, cache=cache, local=local))
        return runpy.run_path(str(path))["Shelf"]

    return shelf


def changes_state(client):
    before = client.replica.state_hash()
    with client.connect() as shelf:
        shelf.look()
    return client.replica.state_hash() != before


@pytest.mark.parametrize(
    ("statement", "field"),
    [
        ("if 'a' not in self.found: self.found['a'] = 1", "found"),
        ("self.found.setdefault('a', 1)", "found"),
        ("self.loans.setdefault('a', [])", "loans"),
        ("self.queue.append(1)", "queue"),
        ("self.loans.get('a')", None),
        ("self.titles.sort()", "titles"),
        ("del self.titles[0]", "titles"),
        ("self.counted", "_Shelf__reads"),
        ("self.find('c')", None),
        ("self.find('c', create=True)", "titles"),
        ("self.jobs.put(1)", "jobs"),
        ("self.jobs.qsize()", None),
        ("setattr(self.books[0], 'pages', [])", "books"),
        ("reads = self.__reads; reads += 1", None),
        ("self.titles[:].sort()", None),
        ("j = copy.copy(self.job); j.steps += [1]", "job"),
        ("j = copy.copy(self.job); j.name += 'a'; j.steps = []", None),
        ("copy.copy(self).titles.sort()", "titles"),
        ("copy.deepcopy(self).counted", None),
        ("found = {}; found[self.titles[0]] = 1", None),
        ("data = vars(self.job); data['name'] = '*'", "job"),
        ("self.books[0].__dict__.update(pages=[])", "books"),
        ("vars(self)['titles'] = []", "titles"),
        ("vars(self)['memo'] = []; vars(self.books[0])['notes'].sort()", None),
        ("data = dict(vars(self.job)); data['name'] = '*'", None),
        ("vars(copy.copy(self.job))['name'] = '*'", None),
    ],
)
def test_a_query_is_refused_if_it_changes_a_field(load, statement, field):
    kind = load(statement)
    reasons = marked(kind)
    assert changes_state(OneReplica(kind)) == bool(field)
    assert [f"Shelf.look changes the field {field} " in text for text in reasons] == [True] * bool(field)


# Each binds x to a list, and says whether the state holds that list.
ROUTES = {
    "x = self.titles": True, "x = self.rows['a']": True, "x = self.rows.get('a', [])": True, "x = self.loose['a'][0]": True,
    "x = self.books[0].pages": True, "x = self.first_row()": True, "x = self.top": True, "x = same(self.titles)": True,
    "x = dict(self.rows)['a']": True, "x = sorted(self.rows.values())[0]": True, "x = self.books[:1][0].pages": True,
    "x, y = self.titles, []": True, "x = next(row for row in self.rows.values())": True, "x = self.titles or []": True,
    "for _, x in self.rows.items(): pass": True, "for x, y in zip(self.rows.values(), [[]]): pass": True,
    "for _, book in enumerate(self.books): x = book.pages": True, "x = self.books[0].content()": True,
    "x = list(self.titles)": False, "x = self.titles[:]": False, "x = self.titles.copy()": False, "x = self.titles + []": False,
    "x = copy.copy(self.titles)": False, "x = copy.deepcopy(self.rows)['a']": False, "x = [t for t in self.titles]": False,
    "x = self.titles; x = sorted(x, reverse=True)": False, "y, x = self.titles, [2, 1]": False, "x = same([2, 1])": False,
    "x = {'all': self.titles, 'new': [2, 1]}['new']": False, "for y, x in zip(self.rows.values(), [[2, 1]]): pass": False,
    "x = Book().pages": False, "x = self.memo": False, "x = self.books[0].notes": False,
    "x = dataclasses.replace(self.job, name='a').steps": True, "j = copy.copy(self.job); x = same(j).steps": True,
    "x = self.plan.model_copy().days": True, "x = self.plan.model_copy(update={'name': 'a'}).days": True, "x = copy.copy(self.books[0]).pages": True,
    "x = dataclasses.replace(self.job, steps=[2, 1]).steps": False, "j = copy.copy(self.job); j.steps = j.steps[:]; x = j.steps": False,
    "x = self.plan.model_copy(deep=True).days": False, "x = self.plan.model_copy(update={'days': [2, 1]}).days": False,
    "x = dataclasses.replace(self.tidy).parts": False, "x = copy.deepcopy(self.job).steps": False,
    "x = vars(self.job)['steps']": True, "x = self.job.__dict__.copy()['steps']": True, "x = dataclasses.asdict(self.job)['steps']": False,
    "x = self.titles\n        if self.loans: x = []\n        else: x = x[:]": False, "x = self.titles\n        if self.loans: x = x[:]": True,
    "x = self.titles\n        if self.loans: return\n        else: x = x[:]": False,
    "x = self.titles\n        if self.loans: x = []\n        elif self.queue: x = x[:]": True,
    "x = self.titles\n        if self.loans: x = []\n        else: x = same(x)": True,
    "x = self.titles\n        try: x = self.loans['a'][:]\n        except KeyError: x = x[:]": False,
    "x = self.titles\n        try: x = self.loans['a'][:]\n        except KeyError: pass": True,
    "x = self.titles\n        with QUIET: x = self.loans['a'][:]": True,
}  # fmt: skip
WRITES = ["x.sort()", "x.reverse()", "x[0] = x[1]", "del x[0]", "x += [x[0]]", "heapq.heappop(x)", "shorten(x)", "shorten(items=x)", "self.cut(x)"]
READS = ["sorted(x)", "x = x + x", "x.count(1)", "n = len(x); n += 1", "shorten(x[:])", "self.cut(x, really=False)"]


@pytest.mark.seeded
@pytest.mark.parametrize("route", ROUTES)
def test_a_write_through_other_names_is_refused_if_it_reaches_the_state(load, route):
    rng = random.Random(f"{SEED} {route}")
    for number, use in enumerate([*rng.sample(WRITES, 2), rng.choice(READS)]):
        kind = load(f"{route}\n        {use}", cache=f"cache{number}")
        assert bool(marked(kind)) == changes_state(OneReplica(kind)) == (ROUTES[route] and use in WRITES), use


def test_a_cache_can_become_local(load):
    kind = load("self.found['a'] = 1")
    (text,) = marked(kind)
    assert "a cache in a new attribute" in text and "local=" not in text and text.endswith(f"found.py:{len(PROGRAM.splitlines())}, in Shelf.look")
    client = OneReplica(kind)
    with upgraded(client, load("self.seen['a'] = 1", "dropped=['found']", "seen", local="seen")):
        assert not changes_state(client)
