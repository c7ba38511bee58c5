"""The level of a Replica inside an application's own state machine (design/levels.md#wrapped-classes)."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Optional

from ._blocking import on_machine_thread
from ._classes._snapshots import encode_level
from ._classes._state_holder import StateHolder
from ._levels import LEVEL_RELOAD, RULES, LevelRules, wrapped_rules
from ._running import running
from ._values._schema import Schema


class Wrappable(StateHolder):
    """A base of Replica, which keeps these attributes up to date."""

    _has_server: bool
    _is_wrapped: bool
    _next_rules: LevelRules
    _time: int

    def _use_rules(self, rules: LevelRules, schema: Optional[Schema]) -> None:
        raise NotImplementedError

    def _recreate_state(self, before: LevelRules, rules: LevelRules) -> None:
        raise NotImplementedError

    def _switch_level(self, level: int) -> None:
        self._use_rules(RULES[level], self._schema)
        self._next_rules = RULES[max(level, 1)]

    def _become_wrapped(self) -> None:
        # Replicas first use a class at different entries, so all begin at level 1. An import has only one replica.
        self._is_wrapped, self._next_rules = True, wrapped_rules(running.host_level if running.is_import else 0)

    def _follow_wrapper(self) -> None:
        """Notices a state machine that passes on no schema."""
        if not self._has_server and not self._is_wrapped and on_machine_thread():
            self._become_wrapped()
            if self._next_rules is not self._group.rules:
                schema = self._schema
                self._use_rules(RULES[0], None)
                self._use_rules(self._next_rules, schema)

    def _follow_wrapper_at_entry(self) -> None:
        """Rises to the group's level. Only an entry may do that, because other calls come at different times on each replica."""
        if not self._is_wrapped:
            self._follow_wrapper()
        if not self._is_wrapped or running.host_level < LEVEL_RELOAD:
            return
        before, rules = self._group.rules, RULES[running.host_level]
        if not 0 < before.level < rules.level or not on_machine_thread():
            return
        # Judge by what a snapshot holds, because a replica may have restored even the initial state.
        is_new = self._time == 0 and not self._tables.has_rows(self.state) and self.model.initial.is_initial(self.state, before)
        if is_new and self.model.initial.depend_on_level:
            self._recreate_state(before, rules)
            self._switch_level(rules.level)
        else:
            self._reload(lambda: self._switch_level(rules.level))

    @contextlib.contextmanager
    def _level_of_snapshot(self, recorded: Optional[int]) -> Iterator[None]:
        """Gives a wrapped class the level of the snapshot that a block restores."""
        before = self._group.rules.level
        self._is_wrapped |= recorded is not None and not self._has_server
        if not self._is_wrapped or before == (level := recorded or min(before, 1)):
            yield
            return
        self._untouched = False  # The initial state of another level is not the one in the snapshot.
        self._switch_level(level)
        try:
            yield
        except BaseException:
            self._switch_level(before)
            raise

    def _recorded_level(self) -> bytes:
        self._follow_wrapper()
        return encode_level(self._group.rules.level) if self._is_wrapped else b""
