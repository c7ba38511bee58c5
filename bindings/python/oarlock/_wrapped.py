"""The level of a Replica inside an application's own state machine (design/upgrades.md#wrapped-layers)."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Optional

from ._blocking import on_machine_thread
from ._classes._snapshots import encode_level
from ._classes._state_holder import StateHolder
from ._hosts import GroupFinder
from ._levels import LEVEL_MAX, LEVEL_RELOAD, RULES, LevelRules, wrapped_rules
from ._machine import Entry
from ._running import running
from ._values._schema import Schema


class Wrappable(StateHolder):
    """A base of Replica, which keeps these attributes up to date."""

    _has_server: bool
    _is_wrapped: bool
    _next_rules: LevelRules
    _time: int

    def __init__(self) -> None:
        StateHolder.__init__(self)
        self._finder = GroupFinder()

    def _use_rules(self, rules: LevelRules, schema: Optional[Schema]) -> None:
        raise NotImplementedError

    def _recreate_state(self, before: LevelRules, rules: LevelRules) -> None:
        raise NotImplementedError

    def _switch_level(self, level: int) -> None:
        self._use_rules(RULES[level], self._schema)
        self._next_rules = RULES[max(level, 1)]

    def _become_wrapped(self) -> None:
        # Replicas first use a class at different entries, so all begin at level 1. An import has only one replica.
        level = running.host_level if running.is_import else None
        self._is_wrapped, self._next_rules = True, wrapped_rules(level or 0)

    def _is_unattached(self) -> bool:
        """Reports whether only other threads than a state machine's have called this Replica. At the first call on a
        machine's thread, it notices a wrapper that passes on no schema."""
        if self._has_server or self._is_wrapped:
            return False
        if not on_machine_thread():
            return True
        self._become_wrapped()
        if self._next_rules is not self._group.rules:
            schema = self._schema
            self._use_rules(RULES[0], None)
            self._use_rules(self._next_rules, schema)
        return False

    def _follow_group(self, level: Optional[int], keeps_state: bool = True) -> None:
        """Gives an unattached Replica the level that its group has now. Its snapshots record none, so each call must do that."""
        before = self._group.rules.level
        if level is None or RULES[level].level == before:
            return
        is_used = not self._untouched or self._time != 0
        if keeps_state and is_used and before < LEVEL_RELOAD <= level:
            self._reload(lambda: self._switch_level(level))
        else:
            self._switch_level(level)

    def _follow_wrapper(self) -> None:
        """Precedes a call that only reads the state."""
        if not self._has_server and self._is_unattached():
            self._follow_group(self._finder.level_of_read())

    def _follow_wrapper_at_restore(self) -> None:
        if self._is_unattached():
            self._follow_group(self._finder.level_of_restore(), keeps_state=False)

    def _follow_wrapper_at_entry(self, entry: Entry) -> None:
        """Rises to the group's level. For a wrapped class, only an entry may do that, because other calls come at different
        times on each replica."""
        if self._is_unattached():
            if is_from_feed := hasattr(entry, "chain"):
                self._finder.leave_all_groups()
            self._follow_group(LEVEL_MAX if is_from_feed else self._finder.level_of_entry(entry.index, entry.time))
            return
        if not self._is_wrapped or running.host_level is None or running.host_level < LEVEL_RELOAD:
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
