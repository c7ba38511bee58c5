"""Constructors that leave the local dict ``tally`` empty, each with other bytecode. ``count`` is marked with after_restore."""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Callable
from typing import Any

LIMIT = 3


def _new_tally() -> dict[Any, int]:
    return {}


def _prepare(state: Any) -> None:
    state.tally = {}


def simple(self: Any) -> None:
    self.tally = {}
    self.count()


def after_a_check(self: Any) -> None:
    if LIMIT < 1:
        raise ValueError("the limit must be positive")
    self.tally = {}
    self.count()


def after_an_assertion_and_without_a_call(self: Any) -> None:
    assert LIMIT
    self.tally = {}


def after_a_loop(self: Any) -> None:
    for _ in range(LIMIT):
        pass
    self.tally = collections.Counter()
    self.count()


def in_branches(self: Any) -> None:
    if LIMIT > 1:
        self.tally = collections.OrderedDict()
    else:
        self.tally = {"none": 0}
    self.count()


def in_a_handler(self: Any) -> None:
    try:
        self.tally = {"limit": int("none")}
    except ValueError:
        self.tally = {}
    self.count()


def in_a_block(self: Any) -> None:
    with contextlib.suppress(KeyError):
        self.tally = dict[Any, int]()
    type(self).count(self)


def from_a_function(self: Any) -> None:
    self.tally = _new_tally()
    self.count()


def by_a_function(self: Any) -> None:
    _prepare(self)
    self.count()


def from_a_comprehension(self: Any) -> None:
    self.tally = {number: 0 for number in range(LIMIT) if number > LIMIT}


def with_a_factory(self: Any) -> None:
    self.tally = collections.defaultdict(lambda: 0)
    self.count()


def through_a_variable(self: Any) -> None:
    tally, _ = {}, 0
    object.__setattr__(self, "tally", tally)
    self.count()


def emptied_again(self: Any) -> None:
    self.tally = {"first": 1}
    self.tally.clear()
    self.count()


SHAPES: list[Callable[[Any], None]] = [
    simple, after_a_check, after_an_assertion_and_without_a_call, after_a_loop, in_branches, in_a_handler, in_a_block, from_a_function,
    by_a_function, from_a_comprehension, with_a_factory, through_a_variable, emptied_again,
]  # fmt: skip
