"""Group membership and membership changes."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Any, NamedTuple, Optional, Union

from ._errors import Error, Failure, UsageError, error_from_failure
from ._ffi import _abi, _header, _inputs
from ._status import Status


class Member(NamedTuple):
    """A server in a membership."""

    id: int
    address: str = ""
    """The address at which other servers reach this server."""
    store: bytes = b""
    """The 16-byte id of the server's store; ``store.hex()`` gives its text form. To get the store id of a running
    server, call ``Server.member``. Leave it empty to add a server that has started from a list, and waits."""


class Profile(NamedTuple):
    """The name and the tags of a member. Both are empty if it has none, or if they have not arrived from it yet."""

    id: int
    name: str
    tags: dict[str, str]


def call_for_profile(function: Any, *arguments: Any) -> Profile:
    """Calls a C function that outputs an oar_profile, and returns the profile."""
    address = _abi.call_for_handle(function, *arguments)
    try:
        p = _header.Profile.from_address(address)
        pairs = (tag.partition("=") for tag in _abi.decode_schema(p.tags, p.tag_count) or [])
        return Profile(p.id, p.name.decode(), {key: value for key, _, value in pairs})
    finally:
        _abi.library().free(address)


class Membership(NamedTuple):
    """The members of a group. During a change, ``wanted_voters`` and ``wanted_learners`` describe the target
    membership."""

    index: int  # type: ignore[assignment]  # The field deliberately hides tuple.index.
    """The log index of this membership, or 0 for the initial membership. Pass it as ``expected`` when making a
    change."""
    voters: tuple[Member, ...]
    learners: tuple[Member, ...]
    outgoing: tuple[Member, ...]
    """The old voters during joint consensus. Until the change completes, decisions also need a majority of them."""
    wanted_voters: tuple[Member, ...]
    wanted_learners: tuple[Member, ...]
    changing: bool
    """Whether a membership change is in progress."""


class PlanMember(NamedTuple):
    """A server's current and future role in a MembershipPlan, and its health as seen by the leader."""

    member: Member
    votes: bool
    learns: bool
    will_vote: bool
    will_learn: bool
    heard: bool
    """Whether the server has responded within the last election timeout."""
    silent: Optional[float]
    """Seconds since the server last responded, or None if it has not responded yet."""
    behind: int
    """The number of entries that the server is missing, or 0 if unknown."""


class MembershipPlan(NamedTuple):
    """The result of a dry run of a membership change."""

    current: Membership
    committed: bool
    """Whether the current membership is committed."""
    stages: tuple[Membership, ...]
    """The membership after each step of the change. Empty if the change has already been made."""
    members: tuple[PlanMember, ...]
    before: int
    """Fault tolerance before the change: how many of the reachable voters can fail without the group losing its quorum.
    A negative value tells how many voters the group is short of a quorum."""
    during: int
    """Fault tolerance at the most vulnerable step of the change; see ``before``."""
    after: int
    """Fault tolerance after the change; see ``before``."""
    refused: Optional[Error]
    """Why the leader would refuse the change now, or None."""


class ChangeKind(enum.IntEnum):
    """The kind of a ``Change``."""

    ADD_VOTER = 1
    ADD_LEARNER = 2
    PROMOTE = 3
    DEMOTE = 4
    REMOVE = 5
    REPLACE = 6
    ADDRESS = 7


class Change(NamedTuple):
    """A change to one member. Create it with ``Change.add_voter`` or one of the other static methods."""

    kind: ChangeKind
    member: Member

    @staticmethod
    def add_voter(member: Member) -> Change:
        """Adds a server as a voter, or promotes a learner. The server starts voting once it has caught up."""
        return Change(ChangeKind.ADD_VOTER, member)

    @staticmethod
    def add_learner(member: Member) -> Change:
        """Adds a learner: a server that receives the log but does not vote."""
        return Change(ChangeKind.ADD_LEARNER, member)

    @staticmethod
    def promote(server_id: int) -> Change:
        """Promotes a learner to voter."""
        return Change(ChangeKind.PROMOTE, Member(server_id))

    @staticmethod
    def demote(server_id: int) -> Change:
        """Demotes a voter to learner."""
        return Change(ChangeKind.DEMOTE, Member(server_id))

    @staticmethod
    def remove(server_id: int) -> Change:
        """Removes a member."""
        return Change(ChangeKind.REMOVE, Member(server_id))

    @staticmethod
    def replace(member: Member) -> Change:
        """Updates the membership with the new store of a server that has lost its disk. If ``member.address`` is empty,
        the server keeps its current address."""
        return Change(ChangeKind.REPLACE, member)

    @staticmethod
    def address(server_id: int, address: str) -> Change:
        """Changes the address of a member."""
        return Change(ChangeKind.ADDRESS, Member(server_id, address))


ADDITIONS = (ChangeKind.ADD_VOTER, ChangeKind.ADD_LEARNER)


def _encode_change(change: Change) -> tuple[int, int, bytes, Optional[bytes]]:
    member = change.member
    if len(member.store) not in ((16,) if change.kind in ADDITIONS and not member.address else (0, 16)):
        raise UsageError(f"the store id of server {member.id} is {len(member.store)} bytes long: it must be 16 bytes")
    return int(change.kind), _abi.checked_int(member.id, "a server's id"), member.store or bytes(16), member.address.encode() if member.address else None


class AdminRequest(NamedTuple):
    """The C struct for an admin request, together with a reference that keeps the memory it points to alive."""

    struct: _header.Order
    keep_alive: object


def admin_request(
    kind: int, changes: Iterable[Change] = (), *, expected: Optional[int] = None, forced: bool = False, cancel: bool = False, to: int = 0
) -> AdminRequest:
    """Builds the C struct for an admin request."""
    encoded = [_encode_change(change) for change in changes]
    array = _inputs.change_array(encoded)
    flags = forced * _header.ORDER_FORCED | cancel * _header.ORDER_CANCEL
    # In C, 0 means that any membership is accepted, so the initial membership has a special value.
    start = 0 if expected is None else _abi.checked_int(expected, "expected") or _header.FROM_BOOTSTRAP
    struct = _header.Order(kind=kind, change_count=len(encoded), flags=flags, to=to, **{"from": start})
    if encoded:
        struct.changes = array
    return AdminRequest(struct, array)


def decode_membership(data: bytes) -> Membership:
    """Decodes a Membership from the library's response."""
    lib, m = _abi.library(), _header.Membership()
    _abi.check(lib.membership_read(data, len(data), _abi.byref(m)))
    roles = (
        _header.MEMBER_VOTER, _header.MEMBER_LEARNER, _header.MEMBER_OUTGOING, _header.MEMBER_WANTED_VOTER,
        _header.MEMBER_WANTED_LEARNER,
    )  # fmt: skip
    lists: list[list[Member]] = [[] for _ in roles]
    for item in _abi.decode_items(lib.member_read, data, m.members, _header.Member):
        for role, members in zip(roles, lists):
            if item.roles & role:
                members.append(_decode_member(item))
    voters, learners, outgoing, wanted_voters, wanted_learners = (tuple(members) for members in lists)
    changing = bool(m.flags & _header.MEMBERSHIP_CHANGING)
    return Membership(m.index, voters, learners, outgoing, wanted_voters, wanted_learners, changing)


def _decode_member(item: Union[_header.Member, _header.PlanMember]) -> Member:
    return Member(item.id, (item.address or b"").decode("utf-8", "replace"), bytes(item.store))


def decode_plan(data: bytes) -> MembershipPlan:
    """Decodes a MembershipPlan from the library's response."""
    lib, p = _abi.library(), _header.Plan()
    _abi.check(lib.plan_read(data, len(data), _abi.byref(p)))
    members = tuple(
        PlanMember(
            _decode_member(item),
            bool(item.flags & _header.PLAN_VOTES),
            bool(item.flags & _header.PLAN_LEARNS),
            bool(item.flags & _header.PLAN_WILL_VOTE),
            bool(item.flags & _header.PLAN_WILL_LEARN),
            bool(item.flags & _header.PLAN_REACHABLE),
            None if item.silent < 0 else item.silent / 1e9,
            item.behind,
        )
        for item in _abi.decode_items(lib.plan_member_read, data, p.members, _header.PlanMember)
    )
    current, *stages = [decode_membership(stage) for stage in _abi.decode_stages(lib.plan_stage, data, p.stages + 1)]
    refused = None
    if p.refused != Status.OK:
        text = (p.refused_text or b"").decode("utf-8", "replace")
        refused = error_from_failure(Failure(p.refused, p.refused, lib.status_class(p.refused), text))
    return MembershipPlan(current, bool(p.committed), tuple(stages), members, p.before, p.during, p.after, refused)
