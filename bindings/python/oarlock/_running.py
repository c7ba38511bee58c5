"""What the application's code can learn about the replica that is running it."""

from __future__ import annotations

import functools
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, NamedTuple, Optional

from ._blocking import on_machine_thread

LEVEL_MAX = 2  # The highest level of rules that this package implements (design/upgrades.md#levels).


class Group(NamedTuple):
    """The rules of a group."""

    level: int
    versions: Mapping[tuple[str, str], int] = {}  # The active version for each kind and name of a method.


class _Running(threading.local):
    """``now`` holds the cluster time, the log index and the active version while this thread executes a method."""

    now: Optional[tuple[int, int, int]] = None
    root: Optional[tuple[Any, Any]] = None  # The Model and the state, while this thread executes a method.
    group: Optional[Group] = None
    entered: tuple[tuple[int, str, str], ...] = ()  # The object's id, the kind and the name of each running method that has versions.
    mismatch: Optional[Exception] = None  # The error of an inner call whose active version this program lacks.

    def end_method(self) -> None:
        """Raises ``mismatch`` even if the method has caught it, because other replicas have executed that call."""
        self.now = self.root = None
        if (error := self.mismatch) is not None:
            self.mismatch = None
            raise error

    @property
    def level(self) -> int:
        """The level of rules for this thread. Any state machine but a Replica learns no level, so it keeps level 1."""
        if self.group is not None:
            return self.group.level
        return 1 if on_machine_thread() else LEVEL_MAX


running = _Running()


@contextmanager
def following(group: Group) -> Iterator[None]:
    """Runs a block, such as a constructor, under the rules of a group."""
    outer, running.group = running.group, group
    try:
        yield
    finally:
        running.group = outer


def prefix_of(instance: object) -> Optional[str]:
    """Returns the prefix of an object's methods in calls, or None unless it is the running state or one of its parts."""
    if running.root is None:
        return None
    model, state = running.root
    # Bypass the classes, so that passing an inactive part does not count as reading it.
    return next((p.prefix for p in model.parts if functools.reduce(object.__getattribute__, p.attributes, state) is instance), None)
