"""Ids that never repeat."""

from __future__ import annotations

from dataclasses import dataclass

from ._classes._replicated import log_index


@dataclass
class Serial:
    """A field of a ``replicated`` class that creates ids. They never repeat within a group, even after a rollback or a
    restore, and they sort in the order of their creation::

        self.ids: oarlock.Serial = oarlock.Serial()
        self.orders[self.ids.next()] = order  # a Table[tuple[int, int], Order]

    Unlike ``log_index``, it gives one command several ids, and also works in an object without a server.
    """

    index: int = 0
    """The log index of the command that has created the latest id."""
    n: int = 0
    """Counts the ids of that command."""

    def next(self) -> tuple[int, int]:
        """Returns a new id. Call it only in a command, a timer or a migration."""
        index = log_index()
        self.index, self.n = index, self.n + 1 if index == self.index else 0
        return self.index, self.n
