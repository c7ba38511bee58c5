"""Admin requests for membership and leadership, shared by servers and clients."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Optional, TypeVar

from ._blocking import INTERVAL_NANOS, forbid_on_machine_thread, to_nanoseconds
from ._calls import Caller, OrderFuture, completer
from ._errors import Error, Failure, error_from_failure
from ._ffi import _abi, _header
from ._members import (
    AdminRequest,
    Change,
    Member,
    Membership,
    MembershipPlan,
    admin_request,
    decode_membership,
    decode_plan,
)
from ._status import CLASS_RETRYABLE, Status

T = TypeVar("T")


def _decode_nothing(_: bytes) -> None:
    return None


class AdminCaller(Caller):
    """The membership and leadership methods of Server and Client.

    A Server makes one attempt, and raises NotLeader if it is not the leader. A Client finds the leader and retries when
    it is safe to do so. A timeout does not cancel a change that has already started: check the exception's
    ``maybe_committed``. It is safe to repeat a call with the same change.
    """

    def change_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> Membership:
        """Applies all the changes or none of them, and returns the new membership once it is committed. New servers
        catch up with the log before they become voters.

        To guard against concurrent changes, set ``expected`` to the ``index`` of the membership returned by
        ``members``. The call then raises ChangeMoved if the membership has changed since.

        Raises ChangeUnsafe if the group could lose its quorum, unless ``forced`` is set. Raises ChangeGivenUp if a new
        server does not catch up; the group then keeps its previous members. If the leader cannot start the change yet,
        the call raises Busy if made on a Server, and waits if made on a Client.
        """
        return self._request(admin_request(_header.ORDER_CHANGE, changes, expected=expected, forced=forced), decode_membership, timeout)

    def change_membership_future(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> OrderFuture:
        """Like ``change_membership``, but returns a future, whose result is a Membership."""
        return self._request_future(admin_request(_header.ORDER_CHANGE, changes, expected=expected, forced=forced), decode_membership, timeout)

    def cancel_membership_change(self, timeout: Optional[float] = None) -> Membership:
        """Cancels the membership change in progress. This is possible only while new servers are catching up. Does
        nothing if no change is in progress."""
        return self._request(admin_request(_header.ORDER_CHANGE, cancel=True), decode_membership, timeout)

    def plan_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> MembershipPlan:
        """Performs a dry run of ``change_membership`` and returns the plan. If the leader would refuse the change, the
        plan's ``refused`` attribute gives the reason."""
        return self._request(admin_request(_header.ORDER_PLAN, changes, expected=expected, forced=forced), decode_plan, timeout)

    def plan_membership_future(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> OrderFuture:
        """Like ``plan_membership``, but returns a future, whose result is a MembershipPlan."""
        return self._request_future(admin_request(_header.ORDER_PLAN, changes, expected=expected, forced=forced), decode_plan, timeout)

    def members(self, timeout: Optional[float] = None) -> Membership:
        """Returns the committed membership, using a linearizable read."""
        return self._request(admin_request(_header.ORDER_MEMBERS), decode_membership, timeout)

    def members_future(self, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``members``, but returns a future, whose result is a Membership."""
        return self._request_future(admin_request(_header.ORDER_MEMBERS), decode_membership, timeout)

    def add_voter(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a server, which becomes a voter once it has caught up. Start the server first. If it starts from a
        list of members, ``Member(id, address)`` is enough. Otherwise, prepare it with ``oarlock.format_joining``."""
        return self.change_membership([Change.add_voter(member)], timeout)

    def add_learner(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a learner: a server that receives the log but does not vote."""
        return self.change_membership([Change.add_learner(member)], timeout)

    def promote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Promotes a learner to voter once it has caught up."""
        return self.change_membership([Change.promote(server_id)], timeout)

    def demote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Demotes a voter to learner."""
        return self.change_membership([Change.demote(server_id)], timeout)

    def remove(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Removes a member. The removed server reports that it was removed, but keeps running until you close it."""
        return self.change_membership([Change.remove(server_id)], timeout)

    def replace(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Updates the membership with the new store of a server that has lost its disk."""
        return self.change_membership([Change.replace(member)], timeout)

    def set_address(self, server_id: int, address: str, timeout: Optional[float] = None) -> Membership:
        """Changes the address of a member."""
        return self.change_membership([Change.address(server_id, address)], timeout)

    def transfer_leadership(self, to: int = 0, timeout: Optional[float] = None) -> None:
        """Transfers leadership to the voter ``to``, or to the most suitable other voter if ``to`` is 0. Returns once
        the old leader has stepped down. Proposals made during the transfer are delayed, not lost. If the call raises
        TransferFailed, TransferTarget or TransferOpen, the leader has not changed."""
        self._request(admin_request(_header.ORDER_TRANSFER, to=to), _decode_nothing, timeout)

    def transfer_leadership_future(self, to: int = 0, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``transfer_leadership``, but returns a future, whose result is None."""
        return self._request_future(admin_request(_header.ORDER_TRANSFER, to=to), _decode_nothing, timeout)

    def step_down(self, timeout: Optional[float] = None) -> None:
        """Makes the leader step down, even if no other server can take over."""
        self._request(admin_request(_header.ORDER_STEP_DOWN), _decode_nothing, timeout)

    def step_down_future(self, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``step_down``, but returns a future, whose result is None."""
        return self._request_future(admin_request(_header.ORDER_STEP_DOWN), _decode_nothing, timeout)

    def _request(self, request: AdminRequest, decode: Callable[[bytes], T], timeout: Optional[float]) -> T:
        forbid_on_machine_thread("waiting for a membership or leadership request")
        request.struct.timeout = max(0, to_nanoseconds(timeout))
        if timeout == 0:
            text = "a timeout of 0 leaves no time to send anything"
            raise error_from_failure(Failure(Status.ERR_NOT_SENT, Status.ERR_TIMEOUT, CLASS_RETRYABLE, text))
        try:
            arguments = self._handle.number, _abi.byref(request.struct)
            return decode(_abi.start_and_wait(self._functions.order_start, arguments, INTERVAL_NANOS))
        except Error as error:
            raise self._handle.translate_error(error)

    def _request_future(self, request: AdminRequest, decode: Callable[[bytes], object], timeout: Optional[float]) -> OrderFuture:
        request.struct.timeout = self._async_timeout(timeout)
        future = OrderFuture()
        future.decode = decode
        try:
            completer().submit(self._functions.order_queued, self, (_abi.byref(request.struct),), future)
        except Error as error:
            raise self._handle.translate_error(error)
        return future
