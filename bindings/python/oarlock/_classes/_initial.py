"""Creates the initial state of a replicated class."""

from __future__ import annotations

import dataclasses
import datetime
import functools
import logging
import sys
import weakref
from typing import Any, Optional

from .._levels import RULES, LevelRules
from .._running import Group, following
from .._values._codecs import Rules, decoder, encoder
from .._values._factories import Factories
from .._values._objects import attributes_of, set_attribute
from .._values._state import Writer, fingerprints
from .._values._state_reader import Reader
from .._values._types import Field, Type
from . import _lower_levels

log = logging.getLogger("oarlock")


class _StandardZoneWriter(Writer):
    """Refuses the times that pydantic has parsed. Existing logs start from an initial state in which those are converted."""

    def _contents(self, t: Type, value: Any, cls: Any, where: str, depth: int) -> Any:
        if cls in (datetime.datetime, datetime.time) and value.tzinfo is not None and type(value.tzinfo) is not datetime.timezone:
            return self._refuse(value, f"{where} holds the time zone of a library")
        return super()._contents(t, value, cls, where, depth)


class InitialStates:
    """The initial states of one class."""

    def __init__(self, root: Type, strict: bool) -> None:
        self._root, self._strict, self.factories = root, strict, Factories(root)

    def create(self, rules: LevelRules) -> Any:
        """Returns a new state."""
        if rules.converts_initial_state:
            return _lower_levels.initial_state(self._root)
        with following(Group(rules)):
            state = self.without_constants(self._root.cls(), rules)
            for field in self.converted_fields:
                set_attribute(state, field.name, decoder(field.type, Rules.CALL)(encoder(field.type)(getattr(state, field.name))))
        return state

    @functools.cached_property
    def converted_fields(self) -> list[Field]:
        """The fields whose initial values a snapshot can store only as level 1 converts them, such as a time with a ZoneInfo."""
        state, fields = self._root.cls(), []
        for field in () if self._strict else self._root.fields:
            if not self._stored(getattr(state, field.name)) and self._stored(getattr(self.create(RULES[1]), field.name)):
                log.warning("a snapshot cannot store the initial value of %s, so a replica converts it like an argument", field.type.where)
                fields.append(field)
        return fields

    def _stored(self, value: Any) -> bytes:
        """Returns a fingerprint that also covers the values which only level 2 can store."""
        return _StandardZoneWriter(self._root, {}, RULES[2], self.factories).fingerprint(value)

    def without_constants(self, state: Any, rules: LevelRules, root: Optional[Type] = None) -> Any:
        """Returns a state, or a copy of it if the defaults of its fields refer to mutable constants of the program. A
        replica passes a ``root`` that leads to its tables."""
        if not self._holds_constants:
            return state
        return Reader(root or self._root, state, rules, self.factories).read(self._copier(state, rules).write(state))

    def _copier(self, state: Any, rules: LevelRules) -> Writer:
        return Writer(self._root, fingerprints(self._root, state), rules, self.factories, copying=True)

    @functools.cached_property
    def _holds_constants(self) -> bool:
        """Whether two new states share a mutable object, through which one replica would change another."""
        first, second = (self._copier(state, RULES[2]).mutable_values(state) for state in (self._root.cls(), self._root.cls()))
        return not first.keys().isdisjoint(second)

    @functools.cached_property
    def depend_on_level(self) -> bool:
        """Whether the state below level 2 may differ from that at level 2."""
        # Write two states together and without forms, so that a shared constant, such as a date, counts as a difference.
        root = self._root.map(lambda t: t if t.members else dataclasses.replace(t, form=None, key=None, key_type=None))
        old, new = (Writer(root, {}, RULES[2]).fingerprint([self.create(rules), self.create(rules)]) for rules in RULES[1:3])
        return not old or old != new

    def recreate(self, before: LevelRules, rules: LevelRules, state: Any, initial: dict[str, bytes]) -> tuple[Any, dict[str, bytes]]:
        """Returns a new state and its fingerprints. It keeps what the program has put into ``state`` before starting
        the server; ``initial`` holds the fingerprints from before that."""

        def outline(value: Any) -> Any:
            return self._stored(value) or getattr(value, "__code__", type(value))

        unchanged, new = attributes_of(self.create(before)), self.create(rules)
        result = fingerprints(self._root, new)
        for name, fingerprint in fingerprints(self._root, state).items():
            value = attributes_of(state)[name]
            if fingerprint != initial.get(name) or (not fingerprint and outline(value) != outline(unchanged.get(name))):
                set_attribute(new, name, value)
        # Use the new object if anything depends on its identity, such as an attribute that holds a bound method.
        unshared = object()
        if sys.getrefcount(new) > sys.getrefcount(unshared) or weakref.getweakrefcount(new) or hasattr(new, "__del__"):
            return new, result
        for name, value in attributes_of(new).items():  # Keep the object, because the program may refer to it.
            set_attribute(state, name, value)
        return state, result

    def is_initial(self, state: Any, rules: LevelRules) -> bool:
        """Reports whether all fields of a state, apart from its tables, have their initial values."""
        present, initial = (fingerprints(self._root, each) for each in (state, self.create(rules)))
        names = [field.name for field in self._root.fields if not field.type.kind.startswith("table[")]
        return all(initial.get(name) and present.get(name) == initial[name] for name in names)

    def stable_fingerprints(self, rules: LevelRules) -> dict[str, bytes]:
        """Returns the fingerprints that all new states have in common, unlike that of a start time."""
        first, second = (fingerprints(self._root, self.create(rules)) for _ in range(2))
        return dict(first.items() & second.items())
