"""How recent a query's answer must be."""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Optional

from ._errors import UsageError
from ._ffi._abi_types import checked_int
from ._status import Level


@dataclass(frozen=True)
class Consistency:
    """How recent a query's answer must be: ``Consistency.LINEARIZABLE``, which is the default, ``LEASE``,
    ``STALE`` or ``Consistency.bounded(...)``::

        client.query(b"x", consistency=Consistency.bounded(max_age=0.5))
    """

    LINEARIZABLE: ClassVar[Consistency]
    """The state includes every write that was acknowledged before the query began."""
    LEASE: ClassVar[Consistency]
    """Like LINEARIZABLE, but uses the leader's lease to avoid a round of messages. Safe only if the servers' clock
    rates differ by at most ``timing.clock_drift_ppm``. If that setting is 0, LEASE is the same as LINEARIZABLE."""
    STALE: ClassVar[Consistency]
    """Reads the answering server's local state, however old it is, without contacting other servers."""

    level: Level = Level.LINEARIZABLE
    max_age: Optional[float] = None
    """For BOUNDED: the maximum staleness, in seconds."""
    min_index: int = 0
    """For BOUNDED: a log index that the state must include, such as ``Client.seen`` of another client."""

    def __post_init__(self) -> None:
        if not isinstance(self.level, Level):
            raise UsageError(f"the level is {self.level!r}: it must be a Level, such as Level.STALE")
        has_bounds = self.max_age is not None or self.min_index != 0
        if self.level != Level.BOUNDED and has_bounds:
            raise UsageError(f"max_age and min_index are valid only with BOUNDED, not with {self.level.name}")
        if self.level == Level.BOUNDED and not has_bounds:
            raise UsageError("BOUNDED needs max_age or min_index, but neither is set; use STALE for a read without a limit")
        if self.max_age is not None and not self.max_age > 0:
            raise UsageError(f"max_age is {self.max_age} seconds: it must be greater than 0")
        checked_int(self.min_index, "min_index")

    @classmethod
    def bounded(cls, max_age: Optional[float] = None, min_index: int = 0) -> Consistency:
        """Returns a Consistency with bounded staleness. With ``max_age``, the state includes every write acknowledged
        more than that many seconds ago. With ``min_index``, it includes the log up to that index. Set one or both. A
        client's bounded query never reads a state older than one that the client has already seen."""
        return cls(Level.BOUNDED, max_age, min_index)


Consistency.LINEARIZABLE = Consistency()
Consistency.LEASE = Consistency(Level.LEASE)
Consistency.STALE = Consistency(Level.STALE)
