"""Ready-made replicated classes, for ``oarlock.serve`` and ``oarlock.connect``::

    with oarlock.serve(oarlock.collections.Dict, "cluster.toml", 1) as words:
        words["greeting"] = "hello"

Keys are strings. Values can be None, bool, int, float, str, bytes, or lists and dicts of these. Methods return copies.
To use several collections together, define your own ``replicated`` class.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Optional

from ._replicated import after_finalizing, cluster_time, command, log_index, query, replicated


@replicated
@dataclass
class Dict:
    """A replicated dict with string keys."""

    entries: dict[str, Any] = field(default_factory=dict)

    @command
    def __setitem__(self, key: str, value: Any) -> None:
        self.entries[key] = value

    @command
    def __delitem__(self, key: str) -> None:
        del self.entries[key]

    @command
    def update(self, other: dict[str, Any]) -> None:
        """Sets several keys at once."""
        self.entries.update(other)

    @command
    def setdefault(self, key: str, default: Any = None) -> Any:
        """Sets a key if it does not exist. Returns its value."""
        return self.entries.setdefault(key, default)

    @command
    def pop(self, key: str, default: Any = None) -> Any:
        """Removes a key and returns its value."""
        return self.entries.pop(key, default)

    @command
    def replace(self, key: str, expected: Any, value: Any) -> bool:
        """Sets ``key`` to ``value`` if its current value equals ``expected``, and returns True if it was set. A missing
        key is treated as having the value None."""
        same: bool = self.entries.get(key) == expected
        if same:
            self.entries[key] = value
        return same

    @command
    def clear(self) -> None:
        """Removes all keys."""
        self.entries.clear()

    @query
    def __getitem__(self, key: str) -> Any:
        return self.entries[key]

    @query
    def __contains__(self, key: str) -> bool:
        return key in self.entries

    @query
    def __len__(self) -> int:
        return len(self.entries)

    @query
    def get(self, key: str, default: Any = None) -> Any:
        """Returns the value of a key, or ``default`` if the key does not exist."""
        return self.entries.get(key, default)

    @query
    def copy(self) -> dict[str, Any]:
        """Returns a dict with all keys and values."""
        return self.entries


@replicated
@dataclass
class Set:
    """A set of strings, in the order in which they were added."""

    members: dict[str, None] = field(default_factory=dict)

    @command
    def add(self, member: str) -> bool:
        """Adds ``member`` to the set. Returns False if it was already there."""
        new = member not in self.members
        self.members[member] = None
        return new

    @command
    def discard(self, member: str) -> bool:
        """Removes ``member`` from the set. Returns False if it was not there."""
        there = member in self.members
        self.members.pop(member, None)
        return there

    @command
    def clear(self) -> None:
        """Empties the set."""
        self.members.clear()

    @query
    def __contains__(self, member: str) -> bool:
        return member in self.members

    @query
    def __len__(self) -> int:
        return len(self.members)

    @query
    def copy(self) -> list[str]:
        """Returns the contents of the set as a list."""
        return list(self.members)


@replicated
@dataclass
class Queue:
    """A first-in, first-out queue. ``get`` removes the item immediately, so it is lost if the consumer then crashes."""

    # The items are keyed by sequence number, so removing the first one does not shift the others.
    items: dict[int, Any] = field(default_factory=dict)
    last: int = 0

    @command
    def put(self, item: Any) -> int:
        """Adds an item, and returns the new length of the queue."""
        self.last += 1
        self.items[self.last] = item
        return len(self.items)

    @command
    def get(self) -> Any:
        """Removes and returns the first item. Raises IndexError if the queue is empty."""
        if not self.items:
            raise IndexError("the queue is empty")
        return self.items.pop(next(iter(self.items)))

    @query
    def peek(self) -> Any:
        """Returns the first item, or None."""
        return next(iter(self.items.values()), None)

    @query
    def __len__(self) -> int:
        return len(self.items)


@replicated
@dataclass
class Counter:
    """A replicated integer counter."""

    number: int = 0

    @command
    def add(self, count: int = 1) -> int:
        """Adds ``count`` to the counter and returns the new value."""
        if abs(self.number + count) >= 1 << 63:
            # This text can be part of a replicated result: do not reword it.
            raise OverflowError("the number would not fit into 64 bits")
        self.number += count
        return self.number

    @query
    def value(self) -> int:
        """Returns the current value."""
        return self.number


@replicated
@dataclass
class Lock:
    """Named locks that expire. Expiry is measured in cluster time, which pauses while the group has no leader.

    A slow owner may not notice that its lock has expired. To guard against this, pass the fencing token returned by
    ``acquire`` to the protected resource. The resource must reject any token lower than one it has already seen.
    In a finalized group, tokens keep increasing after a rollback or a restore from a backup.
    """

    # Each value holds the owner, the expiry time and the fencing token.
    held: dict[str, tuple[str, float, int]] = field(default_factory=dict)
    last: int = 0

    @command
    def acquire(self, name: str, owner: str, seconds: float) -> int:
        """Acquires a lock, or extends it if ``owner`` already holds it.

        Returns a fencing token, a number that increases with each new owner. Returns 0 if a different owner holds the
        lock.
        """
        return self._acquire(name, owner, seconds, self.last + 1)

    @after_finalizing
    @command(replaces="acquire", version=2)
    def _acquire_with_index(self, name: str, owner: str, seconds: float) -> int:
        # A rollback takes ``last`` back to its value in the backup, but the log index keeps increasing.
        return self._acquire(name, owner, seconds, max(self.last + 1, log_index()))

    def _acquire(self, name: str, owner: str, seconds: float, token: int) -> int:
        now, holder = cluster_time(), self.held.get(name)
        if holder is not None and holder[1] > now and holder[0] != owner:
            return 0
        if holder is None or holder[1] <= now:
            number = self.last = token
        else:
            number = holder[2]
        self.held[name] = (owner, now + seconds, number)
        return number

    @command
    def release(self, name: str, owner: str) -> bool:
        """Releases a lock. Returns whether ``owner`` still held it."""
        holder = self.held.get(name)
        if holder is None or holder[0] != owner:
            return False
        del self.held[name]
        return holder[1] > cluster_time()

    @query
    def owner(self, name: str) -> Optional[str]:
        """Returns the lock's owner as of the most recent command, or None if the lock was free."""
        holder = self.held.get(name)
        return holder[0] if holder is not None and holder[1] > cluster_time() else None
