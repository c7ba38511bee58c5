"""The results of upgrade requests and state checks."""

from __future__ import annotations

import enum
import json
from typing import NamedTuple

from ._errors import UsageError
from ._ffi import _abi, _header


class UpgradeAction(enum.IntEnum):
    """What ``Client.upgrade`` does. docs/operate/upgrades.md describes the procedures."""

    SHOW = 0
    """Changes nothing."""
    FINALIZE = 1
    """Raises a group from level 0 to level 1 of oarlock's rules, where it uses versions and schemas. Only a held group
    needs this: any other rises by itself."""
    FINALIZE_HELD = 2
    """FINALIZE and HOLD in one step."""
    HOLD = 3
    """Keeps the level, and stops the activation of new versions and schemas, so that servers can go back to the previous program."""
    RELEASE = 4
    """Ends a hold."""
    LEVEL_2 = 6
    """Like FINALIZE, but to level 2."""


class UpgradeBlocker(NamedTuple):
    """A member that prevents the next step of an upgrade."""

    server: int
    reason: str


class _UpgradeItems(NamedTuple):
    finalized: bool
    held: bool
    version: int
    """The active version."""
    version_min: int
    """With ``version_max``, the versions that the leader's state machine implements."""
    version_max: int
    can_finalize: bool
    """Whether the group is not finalized, and every member is ready for that."""
    blockers: tuple[UpgradeBlocker, ...]


class UpgradeStatus(_UpgradeItems):
    """The state of a group's upgrade, as the leader sees it. docs/build/shards.md says how several groups are combined. The
    levels are not items of the tuple, because programs may unpack it."""

    level: int = 0
    """The active level of rules."""
    level_max: int = 0
    """The highest level that the leader implements."""
    level_due: int = 0
    """A higher level to which the group will rise unless it is held, or 0."""


class ReplicaCheck(NamedTuple):
    """One replica's part in a ``CheckResult``."""

    server: int
    voter: bool
    outcome: str
    """One of "agrees", "differs", "not_compared" and "no_answer"."""
    reason: str
    """Why the replica was not compared or did not answer. With several groups, it names the group of the outcome."""
    quarantined: bool


class Difference(NamedTuple):
    """A difference between replicas."""

    kind: str
    """One of "state", "results" and "restore"."""
    servers: tuple[int, ...]
    """The servers that differ from ``others``. If no server stands out, it lists all, and ``others`` is empty."""
    others: tuple[int, ...]
    first: int
    """The difference arose in one of the entries from ``first`` to ``last``, both included."""
    last: int
    text: str
    """A description for the operator, with the next step."""


class CheckResult(NamedTuple):
    """The result of ``Client.verify``."""

    agrees: bool
    """Whether every member's state was compared and nothing differs. Without a state hash, that needs equal snapshots."""
    index: int  # type: ignore[assignment]  # The field deliberately hides tuple.index.
    """The entry after which the replicas were compared."""
    replicas: tuple[ReplicaCheck, ...]
    differences: tuple[Difference, ...]
    """All current differences, including those found earlier."""

    def __bool__(self) -> bool:
        """Returns ``agrees``. Otherwise, ``assert client.verify()`` could never fail."""
        return self.agrees


def upgrade(client: int, action: UpgradeAction, nanos: int) -> UpgradeStatus:
    """Calls oar_client_upgrade."""
    if not isinstance(action, UpgradeAction):
        raise UsageError(f"action is {action!r}: it must be an UpgradeAction, such as UpgradeAction.HOLD")
    i = _header.UpgradeInfo()
    report = json.loads(_abi.call_for_text(_abi.library().client_upgrade, client, action, nanos, _abi.byref(i)))
    blockers = tuple(UpgradeBlocker(b["server"], b["reason"]) for b in report["blockers"])
    finalized, held = bool(i.flags & _header.GROUP_FINALIZED), bool(i.flags & _header.GROUP_HELD)
    status = UpgradeStatus(finalized, held, i.version, i.version_min, i.version_max, bool(i.can_finalize), blockers)
    status.level, status.level_max, status.level_due = i.level, i.level_max, i.level_due
    return status


def verify(client: int, dismiss: bool, nanos: int) -> CheckResult:
    """Calls oar_client_verify."""
    verdict = _abi.new_uint32()
    flags = _header.VERIFY_DISMISS if dismiss else 0
    report = json.loads(_abi.call_for_text(_abi.library().client_verify, client, flags, nanos, _abi.byref(verdict)))
    replicas = tuple(ReplicaCheck(*(r[key] for key in ReplicaCheck._fields)) for r in report["replicas"])
    differences = tuple(
        Difference(d["kind"], tuple(d["servers"]), tuple(d["others"]), d["first"], d["last"], d["text"]) for d in report["differences"]
    )
    return CheckResult(verdict.value == _header.VERDICT_EQUAL, report["index"], replicas, differences)
