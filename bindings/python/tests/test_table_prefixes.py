"""Ranges with ``starts_with``, and the errors that name a cure from level 4."""

from __future__ import annotations

import dataclasses
import functools
import itertools
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, Optional

import pytest
from conftest import SEED
from test_table import Running

from oarlock import Table

TEXTS = ["".join(letters) for length in range(3) for letters in itertools.product("\0\1aé\U0010ffff", repeat=length)]
BYTES = [bytes(values) for length in range(3) for values in itertools.product(b"\0\1\xf5\xf6\xff", repeat=length)]


@dataclasses.dataclass
class Row:
    name: Optional[str] = None


@dataclasses.dataclass(frozen=True)
class FrozenRow:
    name: str = ""


def matches(place: tuple[Any, ...], prefix: tuple[Any, ...], text: Any) -> bool:
    return place[: len(prefix)] == prefix and place[len(prefix)] is not None and place[len(prefix)].startswith(text)


def listed(state: Any, reverse: bool, **options: Any) -> str:
    return ascii(([key for key, _ in state.rows.range(reverse=reverse, **options)], state.rows.count(**options)))


@pytest.mark.seeded
@pytest.mark.parametrize("key_type", [str, bytes, tuple[str, str]])
def test_starts_with_selects_what_pythons_startswith_does(key_type: Any) -> None:
    rng, texts = random.Random(f"{SEED} {key_type}"), BYTES if key_type is bytes else TEXTS
    is_pair = key_type not in (str, bytes)
    keys = list(itertools.product(TEXTS[:3], TEXTS)) if is_pair else texts
    plain = Table({key: Row(rng.choice([None, *TEXTS[:9]])) for key in rng.sample(keys, 25)})
    served = Running(Table[key_type, Row], factory=functools.partial(Table, indexes=["name"]), level=3)
    served.write(lambda state: state.rows.update(plain))
    selected = 0
    for _ in range(100):
        by = rng.choice([None, "name"])
        places = {key: (plain[key].name, key) if by else key if is_pair else (key,) for key in plain}
        prefix = rng.choice(list(places.values()))[: rng.randrange(2) if bool(by) != is_pair else 0]
        text, reverse = rng.choice((TEXTS if by and not prefix else texts)[: rng.choice([6, 99])]), rng.random() < 0.5
        start = None if by else rng.choice([None, *plain])
        wanted = [key for key in plain.range_keys(start, by=by, reverse=reverse) if matches(places[key], prefix, text)]
        selected += len(wanted)

        found = functools.partial(listed, start=start, reverse=reverse, prefix=prefix, starts_with=text, by=by)
        assert found(SimpleNamespace(rows=plain)) == served.read(found) == served.write(found) == ascii((wanted, len(wanted)))
    assert selected > 50


@pytest.mark.parametrize("options", [{"starts_with": 1}, {"starts_with": b"a"}, {"starts_with": "a", "prefix": ("a",)}, {"starts_with": "a", "prefix": ("a", 1)}])
def test_starts_with_needs_a_part_of_its_own_type(options: dict[str, Any]) -> None:
    plain, served = Table({("a", 1): 1}), Running(Table[tuple[str, int], int], level=3)
    pytest.raises(TypeError, plain.count, **options)
    pytest.raises(TypeError, served.read, lambda state: state.rows.count(**options))


def share(rows: Any) -> None:
    rows["a"] = rows["b"] = Row()


@pytest.mark.parametrize(
    ("key_type", "mistake", "old", "new"),
    [
        (str, lambda rows: rows.range(prefix="k"), r"such as \(user,\), and not str$", "pass it as starts_with$"),
        (str, lambda rows: rows.range(prefix=("k",)), "a key has tuple where str is needed$", "pass it as starts_with$"),
        (tuple[str, str], lambda rows: rows.range(prefix=("a", "b", "c")), "a key has tuple where a tuple of 2 is needed$", "prefix has 3 parts"),
        (str, share, "its key in the other, or store a copy$", "store a copy, or .* frozen=True"),
    ],
)
def test_an_error_names_its_cure_except_in_a_command_below_level_4(key_type: Any, mistake: Callable[[Any], object], old: str, new: str) -> None:
    for level, text in (3, old), (4, new):
        served = Running(Table[key_type, Row], level=level)
        pytest.raises(TypeError, served.write, lambda state: mistake(state.rows)).match(text)
        if mistake is not share:
            pytest.raises(TypeError, served.read, lambda state: mistake(state.rows)).match(new)


def test_a_table_without_a_server_names_starts_with_too() -> None:
    for prefix in "k", ("k",):
        pytest.raises(TypeError, Table({"k1": 1}).count, prefix=prefix).match("pass it as starts_with$")


def test_a_frozen_row_may_be_under_two_keys() -> None:
    served = Running(Table[str, FrozenRow], level=4)
    served.write(lambda state: state.rows.update(dict.fromkeys("ab", FrozenRow())))
    assert served.read(lambda state: list(state.rows)) == ["a", "b"]
