"""Creates the initial state of a replicated class."""

from __future__ import annotations

import dataclasses
import functools
from typing import Any

from . import _lower_levels
from ._factories import Factories
from ._objects import attributes_of, set_attribute
from ._running import LEVEL_MAX, Group, following
from ._state import Reader, Writer, fingerprints
from ._types import Type


class InitialStates:
    """The initial states of one class."""

    def __init__(self, root: Type) -> None:
        self._root, self.factories = root, Factories(root)

    def create(self, level: int) -> Any:
        """Returns a new state."""
        if level < 2:
            return _lower_levels.initial_state(self._root)
        with following(Group(level)):
            return self.without_constants(self._root.cls())

    def without_constants(self, state: Any) -> Any:
        """Returns a state, or a copy of it if the defaults of its fields refer to mutable constants of the program."""
        if not self._holds_constants:
            return state
        return Reader(self._root, state, LEVEL_MAX, self.factories).read(self._copier(state).write(state))

    def _copier(self, state: Any) -> Writer:
        return Writer(self._root, fingerprints(self._root, state), LEVEL_MAX, self.factories, copying=True)

    @functools.cached_property
    def _holds_constants(self) -> bool:
        """Whether two new states share a mutable object, through which one replica would change another."""
        first, second = (self._copier(state).mutable_values(state) for state in (self._root.cls(), self._root.cls()))
        return not first.keys().isdisjoint(second)

    @functools.cached_property
    def depend_on_level(self) -> bool:
        """Whether the state below level 2 may differ from that at level 2."""
        # Write two states together and without forms, so that a shared constant, such as a date, counts as a difference.
        root = self._root.map(lambda t: t if t.members else dataclasses.replace(t, form=None, key=None, key_type=None))
        old, new = (Writer(root, {}, LEVEL_MAX).fingerprint([self.create(level), self.create(level)]) for level in (1, 2))
        return not old or old != new

    def recreate(self, level: int, state: Any, initial: dict[str, bytes]) -> tuple[Any, dict[str, bytes]]:
        """Returns a new state and its fingerprints. It keeps what the program has put into ``state`` before starting
        the server; ``initial`` holds the fingerprints from before that."""
        new = self.create(level)
        result = fingerprints(self._root, new)
        for name, fingerprint in fingerprints(self._root, state).items():
            if fingerprint != initial.get(name):
                set_attribute(new, name, attributes_of(state)[name])
        if self._root.constructed:  # Its attributes may refer to the new object.
            return new, result
        for name, value in attributes_of(new).items():  # Keep the object, because the program may refer to it.
            set_attribute(state, name, value)
        return state, result

    def stable_fingerprints(self, level: int) -> dict[str, bytes]:
        """Returns the fingerprints that all new states have in common, unlike that of a start time."""
        first, second = (fingerprints(self._root, self.create(level)) for _ in range(2))
        return dict(first.items() & second.items())
