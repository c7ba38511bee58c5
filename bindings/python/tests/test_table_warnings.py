"""The refusal of one object under two keys, and the warning of a row that is also kept elsewhere."""

from __future__ import annotations

import collections
import contextlib
import copy
import functools
import gc
import logging
import logging.handlers
import random
import sys
import types
import warnings
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Optional

import pydantic
import pytest
from conftest import SEED
from one_replica import OneReplica
from test_table import Running, row_class

import oarlock
from oarlock import Table
from oarlock._tables import _held_rows

HELD = "a Table shares nothing after the command"


@pytest.fixture
def shown() -> Iterator[Callable[[], list[str]]]:
    """Returns the beginnings of the warnings of held rows. No garbage is collected meanwhile, so it keeps its rows."""
    gc.disable()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        yield lambda: [str(each.message).partition(", but")[0] for each in caught if HELD in str(each.message)]
    gc.enable()


@dataclass
class User:
    visits: int = 0

    @functools.cached_property
    def partner(self) -> Any:
        return None


@dataclass(frozen=True)
class Point:
    x: int = 0


@dataclass(frozen=True)
class Tagged:
    tags: tuple[list[str], ...] = ()


class Pair(NamedTuple):
    left: int
    point: Point


class Fixed(pydantic.BaseModel, frozen=True):
    n: int = 0


class Model(pydantic.BaseModel):
    n: int = 0


class Slotted:
    __slots__ = ("n",)

    def __init__(self) -> None:
        self.n: int = 0


def new_site() -> Any:
    """Returns a client of a new class, because each class warns once. ``run`` executes ``action``."""

    @oarlock.replicated(local=["action", "aside"], strict=True, atomic=False)
    class Site:
        def __init__(self) -> None:
            self.users: Table[int, User] = Table()
            self.mails: Table[int, User] = Table()
            self.teams: Table[int, list[User]] = Table()
            self.recent: list[User] = []
            self.action: Any = None
            self.aside: Any = None

        @oarlock.command
        def run(self) -> None:
            self.action(self)

        @oarlock.command
        def store(self, key: int, user: User) -> User:
            self.users[key] = user
            return self.users[key]

        @functools.lru_cache  # noqa: B019 - this mistake is tested
        def cached(self, key: int) -> User:
            return self.users[key]

    client = OneReplica(Site, "level 3")
    with client.connect() as site:
        for key in range(3):
            site.store(key, User())
    return client


def run(client: Any, *actions: Callable[[Any], Any]) -> None:
    """Runs each function as a command, and then a command that does nothing."""
    with client.connect() as proxy:
        for action in (*actions, lambda site: None):
            client.replica.state.action = action
            with contextlib.suppress(LookupError):
                proxy.run()


@pytest.mark.parametrize("default", ["small", None])
def test_a_row_may_have_a_field_with_the_name_of_the_settings_of_pydantic(default: Any) -> None:
    job = row_class(("model_config", Optional[str], default))
    assert Running(Table[int, job]).put(1, job(1, "large")).rows[1].model_config == "large"


def hold_and_raise(site: Any) -> None:
    site.recent.append(site.users[1])
    raise LookupError


MISTAKES: dict[str, tuple[Callable[[Any], Any], str]] = {
    "a field": (lambda s: s.recent.append(s.users[1]), "Site.recent keeps a row of Site.users"),
    "an exception": (hold_and_raise, "Site.recent keeps a row of Site.users"),
    "a loop": (lambda s: s.recent.append(list(s.users.values())[-1]), "Site.recent keeps a row of Site.users"),
    "an index of lists": (lambda s: s.teams.setdefault(1, []).append(s.users[1]), "a row of Site.teams keeps a row of Site.users"),
    "a local cache": (lambda s: setattr(s, "aside", types.SimpleNamespace(by={1: (s.users[1],)})), "Site.aside keeps a row of Site.users"),
    "a cached method": (lambda s: s.cached(1), "the cache of Site.cached keeps a row of Site.users"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_row_that_is_kept_twice_gives_one_warning(mistake: str, shown: Any) -> None:
    action, text = MISTAKES[mistake]
    client = new_site()
    run(client, action)
    assert shown() == [text]
    run(OneReplica(client.kind), lambda site: site.users.update({1: User()}), action)
    assert shown() == [text]


@pytest.mark.parametrize(
    "action, places",
    [
        (lambda site: site.mails.update({1: site.users[1]}), "Site.mails and Site.users"),
        (lambda site: site.users.update(dict.fromkeys([7, 8, 9], User())), "two keys of Site.users"),
    ],
)
def test_one_object_under_two_keys_fails_its_command(action: Any, places: str) -> None:
    pytest.raises(TypeError, run, new_site(), action).match(f"^the command has run, but {places} were given the same User, [^(]*$")


def keep_exception(site: Any) -> None:
    user = site.users[1]
    try:
        raise LookupError(user)
    except LookupError as error:
        site.aside = error, sys.exc_info(), sys._getframe()


def leave_cycle(site: Any) -> None:
    user = site.users[1]

    def again(depth: int) -> int:
        return again(depth - 1) if depth else user.visits

    again(2)


def raise_row(site: Any) -> None:
    user = site.users[1]
    raise LookupError(user)


def log_row(site: Any) -> None:
    site.aside = logging.Logger("site")
    site.aside.addHandler(logging.handlers.BufferingHandler(10))
    site.aside.warning("%s", site.users[1])


def link_locally(site: Any) -> None:
    site.users[1].partner, site.users[2].partner = site.users[2], site.users[1]


def swap(site: Any) -> None:
    site.users[1], site.users[2] = site.users[2], site.users[1]


def move(site: Any) -> None:
    site.mails[1] = site.users[1]
    del site.users[1]


def pass_to_thread(site: Any) -> None:
    with ThreadPoolExecutor(1) as pool:
        site.aside = pool.submit(repr, site.users[1])


DEFAULT = User()

HABITS: dict[str, Callable[[Any], Any]] = {
    **{action.__name__: action for action in (keep_exception, leave_cycle, raise_row, log_row, link_locally, swap, move, pass_to_thread)},
    "archive": lambda s: s.recent.append(s.users.pop(1)),
    "copy": lambda s: s.recent.append(copy.copy(s.users[1])),
    "constant": lambda s: s.users.update({1: DEFAULT}),
    "weak reference": lambda s: setattr(s, "aside", weakref.ref(s.users[1])),
}


@pytest.mark.parametrize("habit", HABITS)
def test_a_row_that_the_state_does_not_keep_gives_no_warning(habit: str, shown: Any) -> None:
    client = new_site()
    run(client, HABITS[habit])
    assert shown() == []
    run(client, lambda site: site.recent.append(site.users[0]))
    assert shown() == ["Site.recent keeps a row of Site.users"]


ROWS = [
    (Point, Point(), False), (Pair, Pair(1, Point()), False), (Fixed, Fixed(), False), (tuple[int, ...], (), False), (Optional[User], None, False),
    (Any, "text", False), (Tagged, Tagged(), False), (Tagged, Tagged(([],)), True), (tuple[int, User], (1, User()), True), (Any, {}, True),
    (Model, Model(), True), (Slotted, Slotted(), True), (bytearray, bytearray(), True), (collections.deque[int], collections.deque(), True),
]  # fmt: skip


@pytest.mark.parametrize("hint, row, can_change", ROWS)
def test_only_a_row_that_can_change_is_refused_or_gives_a_warning(hint: Any, row: Any, can_change: bool, shown: Any) -> None:
    for level in 2, 3:
        running, is_refused = Running(Table[int, hint], level=level, atomic=True), can_change and level == 3
        with pytest.raises(TypeError, match="was undone, because two keys") if is_refused else contextlib.nullcontext():
            running.write(lambda state: state.rows.update({1: row, 2: row}))
        assert len(running.rows) == (0 if is_refused else 2)
    running = Running(Table[int, hint]).put(1, row)
    running.write(lambda state: setattr(state, "other", {"last": state.rows[1]}))
    running.write(lambda state: None)
    assert len(shown()) == can_change


def test_a_large_state_and_a_long_loop_hide_no_held_row(shown: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_held_rows, "OBJECTS_MAX", 50)
    monkeypatch.setattr(_held_rows, "ROWS_MAX", 2)
    client = new_site()
    run(client, lambda site: site.recent.extend(User() for _ in range(100)), lambda site: setattr(site, "aside", [list(site.users.values())[-1]]))
    assert shown() == ["Site.aside keeps a row of Site.users"]


def test_searches_that_find_nothing_become_rare(shown: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    searched, objects_in = [], _held_rows._objects_in
    monkeypatch.setattr(_held_rows, "OBJECTS_MAX", 100)
    monkeypatch.setattr(_held_rows, "_objects_in", lambda state: searched.append(state) or objects_in(state))
    client = new_site()
    run(client, lambda site: site.recent.extend(User() for _ in range(50)), *[raise_row, swap] * 5)
    assert not searched
    run(client, *[leave_cycle] * 300)
    assert 2 <= len(searched) <= 4
    run(client, *[swap] * 200, hold_and_raise)
    assert len(shown()) == 1


def test_a_warning_that_cannot_be_shown_fails_no_command(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    running = Running(Table[int, User]).put(1, User())
    monkeypatch.setattr(warnings, "showwarning", lambda *_: 1 / 0)
    running.write(lambda state: setattr(state, "other", [state.rows[1]]))
    assert running.write(lambda state: "done") == "done"
    assert HELD in caplog.text


def random_command(seed: int, site: Any) -> None:
    """Moves, copies and shares users between all places. It ends with a habit that leaves a reference."""
    rng = random.Random(seed)
    user = User()
    for _ in range(rng.randrange(1, 5)):
        rows, key = rng.choice([site.users, site.mails]), rng.randrange(3)
        source = rng.choice(["new", "get", "pop", "copy", "same", "field", "team"])
        if source in ("get", "pop", "copy") and key in rows:
            user = rows.pop(key) if source == "pop" else rows[key] if source == "get" else copy.copy(rows[key])
        elif source == "field" and site.recent:
            user = site.recent.pop() if key else site.recent[-1]
        elif source == "team" and site.teams.get(key):
            user = site.teams[key].pop()
        elif source == "new":
            user = User()
        user.visits += 1
        rows, key = rng.choice([site.users, site.mails]), rng.randrange(3)
        target = rng.choice(["row", "row", "field", "team", "local", "nowhere", "clear"])
        if target == "row":
            rows[key] = user
        elif target in ("field", "team"):
            (site.recent if target == "field" else site.teams.setdefault(key, [])).append(user)
        elif target == "local":
            site.aside = {"user": user}
        elif target == "clear":
            rng.choice([rows, site.recent, site.teams]).clear()
    garbage: list[Any] = [user]
    garbage.append(garbage if rng.random() < 0.5 else None)
    if rng.random() < 0.2:
        raise LookupError(user)


@dataclass
class PlainSite:
    """The oracle. It has dicts, in which a shared row stays shared."""

    users: dict[int, User] = field(default_factory=lambda: {key: User() for key in range(3)})
    mails: dict[int, User] = field(default_factory=dict)
    teams: dict[int, list[User]] = field(default_factory=dict)
    recent: list[User] = field(default_factory=list)
    aside: Any = None

    def shares_a_row(self) -> bool:
        """Changes each row, and reports whether that shows in another place. Then it separates the rows, as a table does."""
        rows = [*self.users.values(), *self.mails.values()]
        others = [*self.recent, *(self.aside or {}).values(), *(user for team in self.teams.values() for user in team)]
        is_shared = False
        for row in rows:
            row.visits -= 1000
            is_shared |= sum(user.visits < 0 for user in rows + others) > 1
            row.visits += 1000
        self.teams = {key: list(map(copy.copy, team)) for key, team in self.teams.items()}
        return is_shared


@pytest.mark.seeded
def test_random_commands_fail_or_warn_exactly_if_a_dict_would_share_a_row(shown: Any) -> None:
    rng, outcomes = random.Random(SEED), collections.Counter[bool]()
    for _ in range(400 if SEED else 25):
        client, oracle, before = new_site(), PlainSite(), len(shown())
        for _ in range(10):
            command = functools.partial(random_command, rng.randrange(1 << 30))
            with contextlib.suppress(LookupError):
                command(oracle)
            rows = [*oracle.users.values(), *oracle.mails.values()]
            if len(set(map(id, rows))) < len(rows):
                pytest.raises(TypeError, run, client, command).match("were given the same User")
                outcomes[True] += 1
                break
            run(client, command)
            is_shared = oracle.shares_a_row()
            assert bool(shown()[before:]) == is_shared, command
            assert client.replica.state.users == oracle.users
            outcomes[is_shared] += 1
            if is_shared:
                break
    assert min(outcomes[True], outcomes[False]) >= 10
