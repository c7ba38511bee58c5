"""A local attribute equals what the state gives it, after each undo and each restore, or its class is refused."""

from __future__ import annotations

import collections
import contextlib
import dataclasses
import random
import runpy
from pathlib import Path
from typing import Any

import pytest
from conftest import SEED
from one_replica import OneReplica

import oarlock

PROGRAM = """
import dataclasses, oarlock

def enter(shop, item):
    shop.tally[item] = shop.tally.get(item, 0) + 1

def begin(shop):
    shop.tally = {{}}

@oarlock.replicated(local=["tally"], **OPTIONS)
@dataclasses.dataclass
class Shop:
    items: list[int] = dataclasses.field(default_factory=lambda: {initial})

    def __post_init__(self):
        self.tally = {{}}
        self.count()

    def reset(self):
        self.tally = {{}}

    @oarlock.after_restore
    def count(self):
        {beginning}
        {filling}

    @oarlock.command
    def change(self, item: int, fails: bool) -> None:
        if item:
            self.items.append(item)
            enter(self, item)
        else:
            self.items, self.tally = [], {{}}
        if fails:
            raise ValueError

    @oarlock.query
    def show(self) -> dict[int, int]:
        return self.tally
"""
ANEW = [
    "self.tally = {}", "self.tally.clear()", "self.reset()", "begin(self)", "setattr(self, 'tally', {})", "self.tally, other = {}, 0",
    "if self.items:\n    self.tally = {}\nelse:\n    self.reset()", "try:\n    self.tally = {}\nexcept KeyError:\n    raise",
]  # fmt: skip
NOT_ANEW = [
    "pass", "if self.items:\n    self.tally = {}", "if not self.items:\n    return\nself.tally = {}", "self.tally = dict(self.tally)",
    "for _ in self.items:\n    self.reset()", "if not self.tally:\n    self.tally = {}",
]  # fmt: skip
FILLINGS = [
    "for item in self.items:\n    enter(self, item)", "for item in self.items:\n    self.tally[item] = self.items.count(item)",
    "tally = self.tally\nfor item in self.items:\n    tally[item] = tally.get(item, 0) + 1",
    "for item in self.items:\n    self.tally.setdefault(item, 0)\n    self.tally[item] += 1",
]  # fmt: skip


def shop(path: Path, beginning: str, filling: str, initial: str = "[]", **options: Any) -> Any:
    beginning, filling = (lines.replace("\n", "\n        ") for lines in (beginning, filling))
    path.write_text(PROGRAM.format(initial=initial, beginning=beginning, filling=filling))
    return runpy.run_path(str(path), {"OPTIONS": options}, run_name=__name__)["Shop"]


@pytest.mark.seeded
@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_class_that_starts_has_the_right_local_value_after_undos_and_restores(is_atomic: bool, tmp_path: Path) -> None:
    rng, refused = random.Random(SEED), set[str]()
    for number, beginning in enumerate((*ANEW, *NOT_ANEW)):
        initial = rng.choice([[], [2]])
        kind = shop(tmp_path / f"shop{number}.py", beginning, rng.choice(FILLINGS), repr(initial), atomic=is_atomic)
        try:
            client, items = OneReplica(kind, "level 3"), initial
        except TypeError as refusal:
            assert "Shop.tally" in str(refusal) and 'unchecked=["tally"]' in str(refusal)
            refused.add(beginning)
            continue
        with client.connect() as served:
            for _ in range(12):
                item, fails = rng.randrange(4), is_atomic and rng.random() < 0.5
                with contextlib.suppress(ValueError):
                    served.change(item, fails)
                    items = [*items, item] if item else []
                if rng.random() < 0.2:
                    client.restart()
                assert served.show() == collections.Counter(items), beginning
    assert refused and refused <= set(NOT_ANEW)
    assert refused == set(NOT_ANEW) or not is_atomic


def test_a_marked_class_starts_and_its_undo_empties_what_the_method_fills(tmp_path: Path) -> None:
    with OneReplica(shop(tmp_path / "shop.py", "pass", FILLINGS[0], atomic=True, unchecked=["tally"]), "level 3").connect() as served:
        served.change(1, False)
        pytest.raises(ValueError, served.change, 2, True)
        assert served.show() == {1: 1}


@pytest.mark.parametrize("is_certain", [False, True])
def test_an_undo_never_empties_a_field_through_a_local(is_certain: bool) -> None:
    class Diary:
        def __init__(self) -> None:
            self.pages: list[list[int]] = [[]]
            self.page: list[int] = []
            self.open()

        def open(self) -> None:
            self.page = self.pages[-1]

        def open_if_any(self) -> None:
            if self.pages:
                self.page = self.pages[-1]

        oarlock.after_restore(open if is_certain else open_if_any)

        @oarlock.command
        def write(self, word: int) -> None:
            self.page.append(word)
            if word < 0:
                raise ValueError

    client = OneReplica(oarlock.replicated(atomic=True, local=["page"], unchecked=[] if is_certain else ["page"])(Diary), "level 3")
    with client.connect() as served:
        for diary, state in (served, client.replica.state), (plain := Diary(), plain):
            diary.write(1)
            pytest.raises(ValueError, diary.write, -1)
            assert state.pages == [[1]] and state.page is state.pages[0]


class Shelf:
    def __init__(self) -> None:
        self.items: list[int] = []
        self.counts: dict[int, int] = {}


def test_settings_metrics_and_inner_values_that_an_outer_method_sets_are_not_refused() -> None:
    @oarlock.replicated(atomic=True, local=["limit", "prices", "calls", "Shelf.counts"])
    class Store:
        def __init__(self) -> None:
            self.shelves: list[Shelf] = [Shelf()]
            self.limit, self.prices = 3, {1: 10}
            self.calls: list[int] = []

        @oarlock.after_restore
        def count(self) -> None:
            for shelf in self.shelves:
                shelf.counts = {}
                for item in shelf.items[: self.limit]:
                    shelf.counts[item] = self.prices[1]

        @oarlock.command
        def add(self, item: int) -> int:
            self.calls.append(item)
            self.shelves[0].items.append(item)
            self.count()
            return min(self.limit, len(self.shelves[0].counts), self.prices[item])

    with OneReplica(Store, "level 3").connect() as store:
        pytest.raises(KeyError, store.add, 2)
        assert store.add(1) == 1


@pytest.mark.parametrize("is_atomic", [False, True])
def test_an_atomic_command_cannot_change_a_local_that_only_the_constructor_derives(is_atomic: bool) -> None:
    @oarlock.replicated(atomic=is_atomic, local=["known"])
    @dataclasses.dataclass
    class Club:
        names: list[str] = dataclasses.field(default_factory=list)

        def __post_init__(self) -> None:
            self.known = dict.fromkeys(self.names)

        @oarlock.command
        def join(self, name: str) -> None:
            if name not in self.known:
                self.known[name] = None
                self.names.append(name)

    with pytest.raises(TypeError, match="Club.join changes the local attribute Club.known") if is_atomic else contextlib.nullcontext():
        assert oarlock.Replica(Club).state.known == {}
