"""The exceptions of this package."""

from __future__ import annotations

import builtins
import re
from typing import Any, ClassVar, NamedTuple, Optional

from ._status import (
    CLASS_APPLIED,
    CLASS_BITS,
    CLASS_FATAL,
    CLASS_MAYBE_COMMITTED,
    CLASS_RETRYABLE,
    Status,
    member_or_number,
)


class Failure(NamedTuple):
    """The details of a failure, as reported by the library."""

    status: int
    cause: int
    class_bits: int
    text: str
    leader: int = 0
    leader_address: str = ""
    system_error: int = 0


class Error(Exception):
    """The base class of the exceptions that report a failure of the library or the cluster.

    After a failed proposal, check ``maybe_committed`` first. If it is true, the command may have been executed or may
    be executed later, so proposing it again without a session could execute it twice. If both ``maybe_committed`` and
    ``applied`` are false, the command was not executed and never will be.
    """

    status: ClassVar[int] = Status.ERR_INTERNAL

    code: int
    """The status, an oarlock.Status."""
    cause: int
    """The underlying reason for an unknown outcome or a timeout. Otherwise the same as ``code``."""
    class_bits: int
    leader: int
    """The id of the leader, if a different server is known to be the leader; otherwise 0."""
    leader_address: str
    """The leader's client address, or an empty string."""
    system_error: int
    """The errno of the operating system, or 0."""

    def __init__(self, text: str = "", failure: Optional[Failure] = None) -> None:
        if failure is None:
            failure = Failure(self.status, self.status, CLASS_BITS.get(Status(self.status), 0), text)
        super().__init__(text)
        self.code = member_or_number(Status, failure.status)
        self.cause = member_or_number(Status, failure.cause)
        self.class_bits = failure.class_bits
        self.leader = failure.leader
        self.leader_address = failure.leader_address
        self.system_error = failure.system_error

    @property
    def name(self) -> str:
        """The name of this error's status code in the C header."""
        return f"OAR_{self.code.name}" if isinstance(self.code, Status) else f"status {self.code}"

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later or on a different server."""
        return bool(self.class_bits & CLASS_RETRYABLE)

    @property
    def maybe_committed(self) -> bool:
        """Whether the command may have been executed, or may still be executed later."""
        return bool(self.class_bits & CLASS_MAYBE_COMMITTED)

    @property
    def applied(self) -> bool:
        """Whether the command was executed despite the error."""
        return bool(self.class_bits & CLASS_APPLIED)

    @property
    def fatal(self) -> bool:
        """Whether the server is unusable until an operator intervenes. The error message explains what to do."""
        return bool(self.class_bits & CLASS_FATAL)

    def __str__(self) -> str:
        return str(self.args[0]) if self.args and self.args[0] else self.name

    def __reduce__(self) -> Any:
        return _rebuild, (type(self), self.args, self.__dict__)


def _rebuild(kind: type[Error], args: tuple[Any, ...], state: dict[str, Any]) -> Error:
    error = kind(*args)
    error.__dict__.update(state)
    return error


class UsageError(Error, ValueError):
    """An argument is invalid, or the call is not allowed in the current state."""

    status = Status.ERR_ARGUMENT


class WouldDeadlock(UsageError):
    """A state machine or a future's callback made a call that would wait forever."""

    status = Status.ERR_WOULD_DEADLOCK


class ConfigError(Error, ValueError):
    """The configuration is invalid."""

    status = Status.ERR_CONFIG


class ForkedError(Error):
    """The library cannot be used in a forked child process. Use the "spawn" start method of multiprocessing."""

    status = Status.ERR_FORKED


class AbiError(Error):
    """liboarlock was not found or is incompatible with this package."""

    status = Status.ERR_ABI


class OutOfMemory(Error, MemoryError):
    """Out of memory. Nothing was changed."""

    status = Status.ERR_NO_MEMORY


class TooLarge(Error):
    """A size limit was exceeded."""

    status = Status.ERR_TOO_LARGE


class ResultTooLarge(TooLarge):
    """The command was executed, but its result exceeded the size limit and was discarded."""

    status = Status.ERR_RESULT_TOO_LARGE


class AnswerTooLarge(TooLarge):
    """The answer to the query exceeds the size limit."""

    status = Status.ERR_ANSWER_TOO_LARGE


class Unsupported(Error):
    """This version of the library, or the state machine, does not support the operation."""

    status = Status.ERR_UNSUPPORTED


class NotFound(Error):
    """No such file or member."""

    status = Status.ERR_NOT_FOUND


class Exists(Error):
    """The file already exists."""

    status = Status.ERR_EXISTS


class TimeoutError(Error, builtins.TimeoutError):
    """The timeout expired. For a proposal, the exception is also an UnknownOutcome or a NotSent."""

    status = Status.ERR_TIMEOUT


class Pending(TimeoutError):
    """The timeout expired, but the operation continues."""

    status = Status.ERR_PENDING


class UnknownOutcome(Error):
    """The command or change may have been executed, or may be executed later. ``cause`` tells why this is unknown."""

    status = Status.ERR_UNKNOWN


class ProposalTimeout(UnknownOutcome, TimeoutError):
    """The timeout expired after the command was sent. The command may have been executed, or may be executed later."""

    status = Status.ERR_UNKNOWN


class NotSent(Error):
    """The call ended without effect: it was never sent, was rejected, or was only a read."""

    status = Status.ERR_NOT_SENT


class NotSentTimeout(NotSent, TimeoutError):
    """The timeout expired, and the call had no effect: it was never sent, was rejected, or was only a read."""

    status = Status.ERR_NOT_SENT


class Busy(Error):
    """A queue is full, or the leader cannot start a membership change yet (for example, just after an election). Try
    again shortly."""

    status = Status.ERR_BUSY


class TooManyWaiters(Error):
    """The query would have to wait, but too many queries are already waiting on this server or connection."""

    status = Status.ERR_TOO_MANY_WAITERS


class Closed(Error):
    """The server, client or other object was closed."""

    status = Status.ERR_CLOSED


class Cancelled(Error):
    """The caller cancelled the call."""

    status = Status.ERR_CANCELLED


class Interrupted(Error):
    """A signal interrupted the call."""

    status = Status.ERR_INTERRUPTED


class NotLeader(Error):
    """Another server is leader: see ``leader`` and ``leader_address``."""

    status = Status.ERR_NOT_LEADER


class NoLeader(Error):
    """There is no leader at the moment."""

    status = Status.ERR_NO_LEADER


class NotReady(Error):
    """The server is not ready yet."""

    status = Status.ERR_NOT_READY


class NoGroup(Error):
    """This server does not host the requested group."""

    status = Status.ERR_NO_GROUP


class SessionError(Error):
    """The session is unknown or has expired, or ``sequence`` is below the session's ``floor`` or too far above it."""

    status = Status.ERR_SESSION_EXPIRED


class Incompatible(Error):
    """The server belongs to a different cluster, or there is no protocol version that both sides support. For a
    replicated class, it also reports a result in which one of the two programs has renamed a field."""

    status = Status.ERR_VERSION


class Refused(Error):
    """The other servers reject this server because it has an unrecognized store, was removed, or has lost data."""

    status = Status.ERR_REFUSED


class Behind(Error):
    """This server is too far behind to answer the query. Try another one."""

    status = Status.ERR_BEHIND


class DiskFull(Error):
    """The command was not executed because fewer than a majority of the servers have enough disk space. Queries still
    work. ``oarlock status`` shows how much space to free, and where."""

    status = Status.ERR_DISK_FULL


class Denied(Error):
    """The client's certificate lacks a required access right, which the message names. Nothing was executed."""

    status = Status.ERR_DENIED


class MemberExists(Error):
    """``Node.join`` found a member with this id but a different store. Check that the disk is mounted.
    ``bootstrap`` and ``Node.create`` raise it if the cluster already exists."""

    status = Status.ERR_MEMBER_EXISTS


class UpgradeError(Error):
    """The group is not ready for this step of an upgrade. Nothing was changed, and the message gives the reason."""

    status = Status.ERR_UPGRADE


class FeedGone(Error):
    """The log no longer has the feed's next index. Start at ``first``, or pass ``snapshots=True``."""

    status = Status.ERR_FEED_GONE

    first: int = 0
    """The lowest index at which a feed can start."""


class FeedAhead(Error):
    """The feed's start is beyond the group's next entry."""

    status = Status.ERR_FEED_AHEAD


class FeedHistoryLost(Error):
    """The feed's position belongs to entries that the group does not have: it has lost them, or is another group."""

    status = Status.ERR_FEED_HISTORY


class NoShards(Error):
    """The cluster has no shard set with this name, or the set was deleted."""

    status = Status.ERR_NO_SHARDS


class ShardsExist(Error):
    """A shard set with this name has another kind, count or number of replicas."""

    status = Status.ERR_SHARDS_EXIST


class PlacementError(Error):
    """The servers cannot hold the shards as requested. Nothing was changed, and the message gives the reason."""

    status = Status.ERR_PLACEMENT


class ChangeError(Error):
    """A membership change was not made. The subclass indicates the reason."""

    status = Status.ERR_CHANGE_IMPOSSIBLE


class ChangeImpossible(ChangeError):
    """The change cannot be applied to the current membership."""

    status = Status.ERR_CHANGE_IMPOSSIBLE


class ChangeOpen(ChangeError):
    """Another membership change is in progress. Wait for it, or cancel it."""

    status = Status.ERR_CHANGE_OPEN


class ChangeMoved(ChangeError):
    """The membership has changed: its index differs from ``expected``. Call ``members`` again before you retry."""

    status = Status.ERR_CHANGE_MOVED


class ChangeUnsafe(ChangeError):
    """The change could leave the group without a quorum. Start the missing servers, or pass ``forced=True``."""

    status = Status.ERR_CHANGE_UNSAFE


class ChangeGivenUp(ChangeError):
    """The membership change was cancelled, or a new server did not catch up. The group keeps its previous members."""

    status = Status.ERR_CHANGE_GIVEN_UP


class TransferError(Error):
    """Leadership was not transferred. The subclass indicates the reason."""

    status = Status.ERR_TRANSFER_FAILED


class TransferTarget(TransferError):
    """The target server cannot become leader now, or there is no eligible target."""

    status = Status.ERR_TRANSFER_TARGET


class TransferOpen(TransferError):
    """Another leadership transfer is in progress."""

    status = Status.ERR_TRANSFER_OPEN


class TransferFailed(TransferError):
    """The target server did not take over in time. The current leader remains leader."""

    status = Status.ERR_TRANSFER_FAILED


class AddressError(Error):
    """Cannot listen on the address."""

    status = Status.ERR_ADDRESS


class IOFailure(Error):
    """A file or network operation failed. ``system_error`` contains the errno."""

    status = Status.ERR_IO


class StorageError(Error):
    """The log or its disk failed."""

    status = Status.ERR_STORAGE


class NotFormatted(StorageError):
    """The data directory contains no store. If it used to contain one, check that the disk is mounted."""

    status = Status.ERR_NOT_FORMATTED


class AlreadyFormatted(StorageError):
    """There is already a store in the data directory."""

    status = Status.ERR_FORMATTED


class InUse(StorageError):
    """Another process has the store open."""

    status = Status.ERR_IN_USE


class Damaged(StorageError):
    """The store is damaged."""

    status = Status.ERR_DAMAGED


class Fenced(Error):
    """The replica has stopped after a failure. The error message gives the reason."""

    status = Status.ERR_FENCED


class StateMachineError(Fenced):
    """The state machine failed, so its replica stopped. The message has the cause or the traceback."""

    status = Status.ERR_STATE_MACHINE


class QueryError(Error):
    """The state machine returned an error for the query. Raise this in ``StateMachine.query`` to send the caller just
    your message, without an exception type or source location."""

    status = Status.ERR_QUERY


class RejectedError(Error):
    """The leader rejected the command before it entered the log, so it was not executed. Raise this in
    ``Admitter.admit`` to send the caller just your message, without an exception type or source location."""

    status = Status.ERR_REJECTED


class SnapshotError(Error):
    """The state machine failed to take a snapshot. The replica keeps running. The message has the cause or the traceback."""

    status = Status.ERR_SNAPSHOT


class InternalError(Error):
    """A bug in the library. Please report it and include the error message."""

    status = Status.ERR_INTERNAL


BY_STATUS: dict[int, type[Error]] = {
    Status.ERR_HANDLE: UsageError,
    Status.ERR_STRUCT_SIZE: UsageError,
    Status.ERR_FLAGS: UsageError,
    Status.ERR_ORDER: UsageError,
    Status.ERR_MALFORMED: UsageError,
    Status.ERR_SEQUENCE: SessionError,
    Status.ERR_CLUSTER: Incompatible,
    Status.ERR_NOT_YET: QueryError,
    Status.ERR_FORMAT_VERSION: StorageError,
    **{
        kind.status: kind
        for kind in (
            UsageError, WouldDeadlock, ConfigError, ForkedError, AbiError, OutOfMemory, TooLarge, ResultTooLarge, AnswerTooLarge,
            Unsupported, NotFound, Exists, TimeoutError, Pending, UnknownOutcome, NotSent, Busy, Closed, Cancelled, Interrupted,
            NotLeader, NoLeader, NotReady, NoGroup, SessionError, Incompatible, Refused, AddressError, IOFailure, StorageError,
            NotFormatted, AlreadyFormatted, InUse, Damaged, Fenced, StateMachineError, QueryError,
            SnapshotError, InternalError, Behind, ChangeImpossible, ChangeOpen, ChangeMoved, ChangeUnsafe, ChangeGivenUp,
            TransferTarget, TransferOpen, TransferFailed, DiskFull, Denied, MemberExists, RejectedError, UpgradeError,
            TooManyWaiters, FeedGone, FeedAhead, FeedHistoryLost, NoShards, ShardsExist, PlacementError,
        )
    },
}  # fmt: skip

# These combinations of status and cause have a more specific exception class.
BY_CAUSE: dict[tuple[int, int], type[Error]] = {
    (Status.ERR_UNKNOWN, Status.ERR_TIMEOUT): ProposalTimeout,
    (Status.ERR_NOT_SENT, Status.ERR_TIMEOUT): NotSentTimeout,
    (Status.ERR_FENCED, Status.ERR_STATE_MACHINE): StateMachineError,
}


FORK_ADVICE = (
    "create the first Config, Client or Node after the fork, or start the process with exec or multiprocessing's "
    "'spawn' method"
)

# The library's messages give advice in terms of C. Each pattern is replaced with the Python equivalent.
_PYTHON_ADVICE = {
    r"and name the group( \(oar_[^)]*\))?": "and open a client with group=N to name the group",
    r"\boar_node_options\b": "NodeOptions",
    r"\bcall oar_server_run\b": "set NodeOptions.members",
    r"\bOAR_NODE_NO_BOOTSTRAP\b": "NodeOptions.no_bootstrap",
    r"\boar_server_(create|create_from_backup|join|start|wait_ready)\b": r"\1()",
    r"\boar_server_(format|format_joining|restore)\b": r"oarlock.\1()",
    r"\boar_server_register_kind\b": "the argument kinds",
    r"\bOAR_JOIN_REPLACE_DISK\b": "replace_disk=True",
    r"\bOAR_FEED_WITH_SNAPSHOTS\b": "snapshots=True",
    r"\bOAR_SERVER_SHARED_PORT\b": "shared_port=True",
    r"use exec or posix_spawn": FORK_ADVICE,
}


def translate_advice(text: str) -> str:
    """Returns a message of the library with advice that a Python programmer can follow."""
    if "oar_" in text.lower() or "name the group" in text or "posix_spawn" in text:  # Most messages need no change.
        for pattern, replacement in _PYTHON_ADVICE.items():
            text = re.sub(pattern, replacement, text)
    return text


def error_from_failure(failure: Failure) -> Error:
    """Returns the exception for a failure reported by the library."""
    kind = BY_CAUSE.get((failure.status, failure.cause)) or BY_STATUS.get(failure.status, Error)
    text = failure.text.partition(" (the timeout was ")[0]  # The package waits in intervals, so that length is not the caller's.
    return kind(translate_advice(text), failure)
