"""A query gets a warning if it changes a field, and the advice in that warning works."""

from __future__ import annotations

import runpy
import warnings

import pytest
from one_replica import OneReplica, upgraded

PROGRAM = """
import copy, oarlock

@oarlock.replicated(strict=True, {options})
class Shelf:
    def __init__(self):
        self.titles: list[str] = ["b", "a"]
        self.{cache}: dict[str, int] = {{}}
        self.__reads = 0
        self.loans, self.queue = {{}}, []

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
    def shelf(statement, options="", cache="found"):
        path = tmp_path / f"{cache}.py"
        path.write_text(PROGRAM.format(statement=statement, options=options, cache=cache))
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
        ("self.titles[:].sort()", None),
        ("copy.deepcopy(self).counted", None),
        ("found = {}; found[self.titles[0]] = 1", None),
    ],
)
def test_a_query_gets_a_warning_if_it_changes_a_field(load, statement, field):
    with warnings.catch_warnings(record=True) as caught:
        client = OneReplica(load(statement))
    assert changes_state(client) == bool(field)
    assert [f"Shelf.look changes the field {field} " in str(warning.message) for warning in caught] == [True] * bool(field)


def test_a_cache_can_become_local(load):
    with pytest.warns(RuntimeWarning, match="give the cache a new name"):
        client = OneReplica(load("self.found['a'] = 1"))
    corrected = load("self.seen['a'] = 1", "local=['seen'], dropped=['found']", "seen")
    with warnings.catch_warnings(record=True) as caught, upgraded(client, corrected):
        assert not changes_state(client)
    assert not caught
