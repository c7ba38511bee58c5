"""Finds the level on a thread to which a state machine has handed a call (design/upgrades.md#code-without-a-level)."""

from __future__ import annotations

import os
from collections.abc import Sequence
from typing import NamedTuple, Optional

from ._levels import LEVEL_MAX, LEVEL_RELOAD, LEVEL_UNKNOWN

_OLD_LEVEL = 2  # Up to 0.10.0, other threads had these rules in every group.


class Host:
    """A thread that runs state machines, one call at a time."""

    def __init__(self) -> None:
        self.call: Optional[tuple[int, int]] = None  # The group and its level, while the thread is in a call that has one.
        self.entries: Sequence[tuple[int, int, int, bytes]] = ()  # Those that the call executes.


hosts: set[Host] = set()
os.register_at_fork(after_in_child=hosts.clear)


class _Call(NamedTuple):
    """A call of a state machine that has not returned yet."""

    group: tuple[Host, int]
    level: int  # That of other threads.

    def executes(self, index: int, time: int) -> bool:
        return any(entry[0] == index and entry[2] == time for entry in self.group[0].entries)


def _open_calls() -> list[_Call]:
    calls = [(host, host.call) for host in tuple(hosts)]
    return [_Call((host, call[0]), _OLD_LEVEL if call[1] < LEVEL_RELOAD else LEVEL_UNKNOWN) for host, call in calls if call]


def has_open_call() -> bool:
    return bool(_open_calls())


def _level_of(calls: list[_Call]) -> int:
    """If the calls differ, the highest level wins, so that no entry of level 3 ever gets older rules."""
    return max((call.level for call in calls), default=LEVEL_UNKNOWN)


def level_on_other_thread() -> int:
    """Returns the level for an object that has none of its own."""
    return _level_of(_open_calls()) if hosts else LEVEL_MAX


class GroupFinder:
    """Finds the group of one Replica that only other threads call. That group has an open call whenever the state changes."""

    def __init__(self) -> None:
        self._groups: Optional[set[tuple[Host, int]]] = None  # Those that the Replica may belong to, or None for any.
        self._is_certain = False  # A restore proves nothing, because a constructor may make one while another group has a call.

    def leave_all_groups(self) -> None:
        """Notes that the Replica is a copy which no group of this process executes."""
        self._groups, self._is_certain = set(), True

    def _candidates(self, calls: list[_Call]) -> list[_Call]:
        return self._own(calls) if self._is_certain else calls

    def _own(self, calls: list[_Call]) -> list[_Call]:
        return [call for call in calls if self._groups is None or call.group in self._groups]

    def level_of_entry(self, index: int, time: int) -> int:
        """Returns the level for a command or a migration."""
        if not hosts:
            return LEVEL_MAX
        calls = _open_calls()
        own = self._candidates(calls)
        if len(own) != 1:
            own = [call for call in calls if call.executes(index, time)] or own
        self._groups, self._is_certain = {call.group for call in own}, True
        return _level_of(own)

    def level_of_restore(self) -> Optional[int]:
        """Returns None if the level stays."""
        if not (own := self._candidates(_open_calls())):
            return None
        self._groups = {call.group for call in own}
        return _level_of(own)

    def level_of_read(self) -> Optional[int]:
        """Returns None if the level stays. The program may read at any time, so a read shows nothing about the group."""
        levels = {call.level for call in self._own(_open_calls())}
        return levels.pop() if len(levels) == 1 else None
