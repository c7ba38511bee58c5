"""What the application's code can learn about the replica that is running it."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple, Optional

from ._hosts import Host, hosts, has_open_call, level_on_other_thread
from ._levels import LEVEL_TABLE_ADVICE, RULES, LevelRules, wrapped_rules


class Group(NamedTuple):
    """The rules of a group."""

    rules: LevelRules
    versions: Mapping[tuple[str, str], int] = {}  # The active version for each kind and name of a method.
    announced_level: int = 0  # Unlike the rules, it tells level 4 from level 3.


class _Running(threading.local):
    """``now`` holds the cluster time, the log index and the active version while this thread executes a method."""

    now: Optional[tuple[int, int, int]] = None
    root: Optional[tuple[Any, Any]] = None  # The Model and the state, while this thread executes a method.
    group: Optional[Group] = None
    entered: tuple[tuple[int, str, str], ...] = ()  # The object's id, the kind and the name of each running method that has versions.
    mismatch: Optional[Exception] = None  # The error of an inner call whose active version this program lacks.
    # These three are for the classes inside an application's own state machine.
    host_level: Optional[int] = None  # The level of the group whose state machine this thread runs.
    is_import = False  # The state machine is being written to a new backup.
    pins_hash = False  # The state machine is being checked, and tests pin Report.final.
    manual_time: Optional[int] = None  # The nanoseconds of a test's ManualClock. It sets them in the class, for all threads.

    def end_method(self) -> None:
        """Raises ``mismatch`` even if the method has caught it, because other replicas have executed that call."""
        self.now = self.root = None
        if (error := self.mismatch) is not None:
            del self.mismatch  # A Replica only looks whether this thread's dict has it.
            raise error

    @property
    def keeps_old_texts(self) -> bool:
        """Whether an error of a table may become part of a replicated result from below LEVEL_TABLE_ADVICE."""
        if self.group is None:  # Another thread stays below that level while a state machine may wait for it.
            return has_open_call() if self.host_level is None else self.host_level < LEVEL_TABLE_ADVICE
        is_query = self.now is not None and self.now[1] == 0
        return self.group.announced_level < LEVEL_TABLE_ADVICE and not is_query

    def time_outside(self) -> float:
        """Returns what takes the place of cluster time outside a replica."""
        return time.monotonic() if self.manual_time is None else self.manual_time / 1e9

    @property
    def rules(self) -> LevelRules:
        """The rules for the code that this thread executes."""
        if self.group is not None:
            return self.group.rules
        return RULES[level_on_other_thread()] if self.host_level is None else wrapped_rules(self.host_level)


running = _Running()


@contextmanager
def following(group: Group) -> Iterator[None]:
    """Runs a block, such as a constructor, under the rules of a group."""
    outer, running.group = running.group, group
    try:
        yield
    finally:
        running.group = outer


@contextmanager
def hosting(level: int) -> Iterator[None]:
    """Runs a block that calls state machines without a server, as a group of that level."""
    host, outer = Host(), running.host_level
    host.call = 0, level
    try:
        running.host_level = level
        hosts.add(host)
        yield
    finally:
        hosts.discard(host)
        running.host_level = outer


def prefix_of(instance: object) -> Optional[str]:
    """Returns the prefix of an object's methods in calls, or None unless it is the running state or one of its parts."""
    if running.root is None:
        return None
    model, state = running.root
    # Bypass the classes, so that passing an inactive part does not count as reading it.
    return next((p.prefix for p in model.parts if functools.reduce(object.__getattribute__, p.attributes, state) is instance), None)
