"""Orders to a group: what servers and clients have in common of members and leadership."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Optional, TypeVar

from . import _abi, _abi_orders
from ._calls import Caller, OrderFuture, completer
from ._errors import Error, Failure, error_of
from ._members import Change, Member, Membership, MembershipPlan, Ordered, membership_of, ordered, plan_of
from ._status import CLASS_RETRYABLE, Status
from ._waiting import SLICE, nanoseconds, refuse_in_machine

T = TypeVar("T")


def _nothing(_: bytes) -> None:
    return None


class Governor(Caller):
    """Methods of servers and clients for members and leadership.

    A server tries once, and raises NotLeader if it is not leader. A client finds the leader, and retries if that is
    safe. After a timeout, a change that has begun continues: see ``maybe_committed``. You may repeat a call with the
    same change.
    """

    def change_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> Membership:
        """Makes all changes together or none of them, and returns the new membership when it is committed. New voters
        first catch up.

        ``expected`` is the ``index`` of the current membership, as ``members`` returns it: if it has changed,
        ChangeMoved is raised. ``forced`` makes the change even if the group could lose its majority; otherwise
        ChangeUnsafe is raised. ChangeGivenUp means that a new server did not catch up, and the group has its old
        members. Busy means that the leader cannot begin yet; a client waits until it can.
        """
        return self._order(self._change(changes, expected, forced), membership_of, timeout)

    def change_membership_future(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> OrderFuture:
        """Like ``change_membership``, but returns a future of a Membership."""
        return self._order_future(self._change(changes, expected, forced), membership_of, timeout)

    def cancel_membership_change(self, timeout: Optional[float] = None) -> Membership:
        """Cancels the current change while its new servers are catching up. If there is none, it does nothing."""
        return self._order(ordered(_abi_orders.ORDER_CHANGE, cancel=True), membership_of, timeout)

    def plan_membership(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> MembershipPlan:
        """Returns what ``change_membership`` would do now, without changing anything. If the leader would refuse it,
        the plan says why."""
        return self._order(self._change(changes, expected, forced, _abi_orders.ORDER_PLAN), plan_of, timeout)

    def plan_membership_future(
        self, changes: Iterable[Change], timeout: Optional[float] = None, *, expected: Optional[int] = None, forced: bool = False
    ) -> OrderFuture:
        """Like ``plan_membership``, but returns a future of a MembershipPlan."""
        return self._order_future(self._change(changes, expected, forced, _abi_orders.ORDER_PLAN), plan_of, timeout)

    def members(self, timeout: Optional[float] = None) -> Membership:
        """Returns the committed membership as of some moment after the call began."""
        return self._order(ordered(_abi_orders.ORDER_MEMBERS), membership_of, timeout)

    def members_future(self, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``members``, but returns a future of a Membership."""
        return self._order_future(ordered(_abi_orders.ORDER_MEMBERS), membership_of, timeout)

    def add_voter(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a server that votes when it has caught up. Prepare it with ``oarlock.format_joining`` and start it
        first."""
        return self.change_membership([Change.add_voter(member)], timeout)

    def add_learner(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Adds a server that receives the log and does not vote."""
        return self.change_membership([Change.add_learner(member)], timeout)

    def promote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Makes a learner a voter when it has caught up."""
        return self.change_membership([Change.promote(server_id)], timeout)

    def demote(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Makes a voter a learner."""
        return self.change_membership([Change.demote(server_id)], timeout)

    def remove(self, server_id: int, timeout: Optional[float] = None) -> Membership:
        """Removes a member. The server keeps running and reports its removal; close it."""
        return self.change_membership([Change.remove(server_id)], timeout)

    def replace(self, member: Member, timeout: Optional[float] = None) -> Membership:
        """Replaces the store of a server that has lost its disk."""
        return self.change_membership([Change.replace(member)], timeout)

    def set_address(self, server_id: int, address: str, timeout: Optional[float] = None) -> Membership:
        """Records a new address of a member."""
        return self.change_membership([Change.address(server_id, address)], timeout)

    def transfer_leadership(self, to: int = 0, timeout: Optional[float] = None) -> None:
        """Transfers leadership to a voter, or to the best other voter if ``to`` is 0, and returns when the old leader
        has stepped down. Proposals wait meanwhile, and are not lost. After TransferFailed, TransferTarget and
        TransferOpen, the old leader is still leader."""
        self._order(ordered(_abi_orders.ORDER_TRANSFER, to=to), _nothing, timeout)

    def transfer_leadership_future(self, to: int = 0, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``transfer_leadership``, but returns a future of None."""
        return self._order_future(ordered(_abi_orders.ORDER_TRANSFER, to=to), _nothing, timeout)

    def step_down(self, timeout: Optional[float] = None) -> None:
        """Makes the leader step down, even if no other server can take over."""
        self._order(ordered(_abi_orders.ORDER_STEP_DOWN), _nothing, timeout)

    def step_down_future(self, timeout: Optional[float] = None) -> OrderFuture:
        """Like ``step_down``, but returns a future of None."""
        return self._order_future(ordered(_abi_orders.ORDER_STEP_DOWN), _nothing, timeout)

    @staticmethod
    def _change(changes: Iterable[Change], expected: Optional[int], forced: bool, kind: int = _abi_orders.ORDER_CHANGE) -> Ordered:
        return ordered(kind, changes, expected=expected, forced=forced)

    def _order(self, what: Ordered, read: Callable[[bytes], T], timeout: Optional[float]) -> T:
        refuse_in_machine("giving orders to a group")
        what.order.timeout = max(0, nanoseconds(timeout))
        if timeout == 0:
            text = "a timeout of 0 leaves no time to send anything"
            raise error_of(Failure(Status.ERR_NOT_SENT, Status.ERR_TIMEOUT, CLASS_RETRYABLE, text))
        try:
            call = _abi.handle_from(self._functions.order_start, self._handle.number, _abi.byref(what.order))
            try:
                while True:
                    result = _abi.wait_call(call, SLICE)
                    if result is not None:
                        return read(result)
            finally:
                _abi.library().call_free(call)  # ends the waiting, if Ctrl-C came; the order goes on
        except Error as error:
            raise self._handle.plain(error)

    def _order_future(self, what: Ordered, read: Callable[[bytes], object], timeout: Optional[float]) -> OrderFuture:
        what.order.timeout = self._bound(timeout)
        future = OrderFuture()
        future.read = read
        try:
            completer().submit(self._functions.order_queued, self, (_abi.byref(what.order),), future)
        except Error as error:
            raise self._handle.plain(error)
        return future
