"""The interface of an application: the state machine."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, BinaryIO, ClassVar, NamedTuple, Optional, Union

from . import _abi


class Entry(NamedTuple):
    """A committed command."""

    index: int  # type: ignore[assignment]  # it hides a method of tuples, which nobody wants here
    """The position in the log. It increases, but not always by 1."""
    term: int
    """The term of the leader that received the command."""
    time: int
    """Cluster time in nanoseconds, which never decreases. It is the only clock that a state machine may use."""
    command: bytes


class CommandError(Exception):
    """Raise it in ``StateMachine.apply`` to refuse a command, before you change the state.

    The caller receives ``payload`` as the result of the command. Nothing else marks it as a refusal, so your bytes must
    say so.
    """

    def __init__(self, payload: Union[bytes, str]) -> None:
        super().__init__(payload)
        self.payload = payload.encode() if isinstance(payload, str) else bytes(payload)


class _Written(io.BytesIO):
    """Takes a snapshot in memory. Closing it, as whatever wraps it does when it is collected, ends the writing and
    keeps what was written."""

    def close(self) -> None:
        self.write = _refuse  # type: ignore[method-assign]


def _refuse(_: Any) -> int:
    raise ValueError("write to a snapshot that was closed")


class StateMachine:
    """The application. Write a subclass with ``apply`` (or ``apply_batch``) and ``query``, and with the optional
    methods that you need.

    All servers must get the same state and the same results from the same commands. So the state must depend only on
    the commands: use no clock except ``Entry.time``, no random numbers, no ``hash()`` of a string, no order of a set,
    and no I/O that could give a different result on another server.

    All methods except ``write_snapshot`` are called one at a time, on one thread. They must not wait for the library:
    such calls raise WouldDeadlock. If ``apply``, ``restore`` or ``expire`` raises an exception, the replica stops, and
    waiting callers receive the traceback.
    """

    results_vary: ClassVar[bool] = False
    """Set this if a command may have a different result when the same program executes it again. Results are then not
    compared after a restart."""

    result_bytes_max: ClassVar[Optional[int]] = None
    """The length of the longest result that a command can have, including in earlier versions of the program. If it is
    small, ``apply_batch`` gets hundreds of commands at once, not 16, from a client that sends them without waiting for
    results. A longer result stops the replica. It has no effect on a ``Durable``."""

    def apply(self, entry: Entry) -> Optional[bytes]:
        """Executes a command and returns its result. None is an empty result."""
        raise NotImplementedError(f"{type(self).__name__} has neither apply nor apply_batch")

    def apply_batch(self, entries: list[Entry]) -> list[Optional[bytes]]:
        """Executes several commands in order, and returns a result for each. Override it if your state machine executes
        many commands faster together. By default it calls ``apply``."""
        results: list[Optional[bytes]] = []
        apply = self.apply
        for entry in entries:
            try:
                results.append(apply(entry))
            except CommandError as refusal:
                results.append(refusal.payload)
        return results

    def query(self, request: bytes) -> Optional[bytes]:
        """Reads from the state, and must not change it. The caller receives an exception as QueryError. If you raise a
        QueryError yourself, the caller receives only its text."""
        raise NotImplementedError(f"{type(self).__name__} has no query")

    def snapshot(self, writer: BinaryIO) -> None:
        """Writes the whole state. Commands wait until it returns. If the state is too large for that, write
        ``prepare_snapshot`` and ``write_snapshot`` instead. Without snapshots, the log grows forever, and a restart
        executes all of it again."""
        raise NotImplementedError

    def restore(self, reader: BinaryIO) -> None:
        """Replaces the state with the state in a snapshot. Read the snapshot to its end: if a part is left, the restore
        has failed.

        If it raises an exception, the replica stops, and the state machine is not used any more. If an exception leaves
        only part of a state, ``snapshot`` or ``prepare_snapshot`` must raise from then on. It is simplest to read into
        new objects, and to assign them to ``self`` at the end.
        """
        raise NotImplementedError(f"{type(self).__name__} has no restore")

    def prepare_snapshot(self) -> Any:
        """Captures the current state and returns it, for example as a copy. Commands wait until it returns, so it must
        be quick."""
        written = _Written()
        self.snapshot(written)
        return written.getbuffer()

    def write_snapshot(self, prepared: Any, writer: BinaryIO) -> None:
        """Writes what ``prepare_snapshot`` has returned. It runs on another thread while commands are executed. If it
        fails, the server tries again later."""
        writer.write(prepared)

    def state_hash(self) -> int:
        """Optional. Returns a 64-bit hash of the state. Servers that have executed the same entries must return the
        same hash. Do not use ``hash()`` of a string, which differs between processes."""
        raise NotImplementedError

    def next_due(self) -> Optional[int]:
        """Optional, with ``expire``. Returns the cluster time of the next timer, or None. It must depend only on the
        state."""
        raise NotImplementedError

    def expire(self, index: int, time: int) -> None:
        """Executes what is due at a cluster time. If ``next_due`` does not return a later time afterwards, the replica
        stops."""
        raise NotImplementedError


class Durable(StateMachine):
    """A state machine with its own storage, such as SQLite or a file. After a restart it continues with the stored
    state.

    The library has a few records that must be stored in the same transaction as the state, so that both always have the
    same index. ``commit`` ends the transaction with all changes of ``apply``, ``expire`` and ``restore`` before it::

        def load(self):
            index, = self.db.execute("select coalesce(max(value), 0) from applied").fetchone()
            return index, self.db.execute("select key, value from records")

    ``oarlock.testing.check_state_machine`` and ``simulate`` call neither ``load`` nor ``commit``.
    """

    def load(self) -> tuple[int, Iterable[tuple[bytes, bytes]]]:
        """Returns the index of the last stored ``commit`` (0 for new storage), and all stored records in any order. It
        is the first call after a start."""
        raise NotImplementedError

    def commit(self, index: int, records: list[tuple[bytes, Optional[bytes]]], replace: bool) -> None:
        """Stores ``index``, the records and all changes since the last ``commit`` in one transaction. A record with the
        value None deletes its key. If ``replace`` is true, which it is after ``restore``, delete all records that are
        not in the list. After a crash the storage may have the state of an earlier ``commit``, but never a part of one.
        An exception stops the replica."""
        raise NotImplementedError


def machine_of(make: Callable[[], StateMachine]) -> StateMachine:
    """Returns a new state machine from a test's factory. Raises TypeError if the factory returns something else."""
    if not callable(make):
        kind = type(make).__name__
        way_out = f"give the class {kind} itself, or a function" if isinstance(make, StateMachine) else "give a class or a function"
        raise TypeError(f"machine must be a callable that returns a new state machine, not {kind}: {way_out}")
    machine = make()
    if not isinstance(machine, StateMachine):
        raise TypeError(f"the factory returned {type(machine).__name__}: the machine must be an oarlock.StateMachine")
    return machine


def pull_flags(machine: StateMachine) -> int:
    """Returns the flags for the optional methods of a state machine. Raises TypeError if it cannot work."""
    if not isinstance(machine, StateMachine):
        raise TypeError(f"the machine must be an oarlock.StateMachine, not {type(machine).__name__}")
    kind = type(machine)

    def has(*names: str) -> bool:
        return any(getattr(kind, name) is not getattr(StateMachine, name) for name in names)

    missing = [
        what
        for what, is_missing in (
            ("apply or apply_batch", not has("apply", "apply_batch")),
            ("query", not has("query")),
            ("restore, which belongs to its snapshots", has("snapshot", "prepare_snapshot") and not has("restore")),
            ("snapshot, which belongs to restore", has("restore") and not has("snapshot", "prepare_snapshot")),
            ("write_snapshot, for what prepare_snapshot returns", has("prepare_snapshot") and not has("write_snapshot")),
            ("prepare_snapshot, for write_snapshot", has("write_snapshot") and not has("prepare_snapshot")),
            ("expire, which belongs to next_due", has("next_due") and not has("expire")),
            ("next_due, which belongs to expire", has("expire") and not has("next_due")),
        )
        if is_missing
    ]
    if missing:
        raise TypeError(f"{kind.__name__} lacks {', and '.join(missing)}")
    if isinstance(machine, Durable) and any(getattr(kind, name) is getattr(Durable, name) for name in ("load", "commit")):
        raise TypeError(f"{kind.__name__} lacks load or commit: a Durable needs both")
    flags = 0 if has("restore") else _abi.PULL_NO_SNAPSHOTS
    if isinstance(machine, Durable):
        flags |= _abi.PULL_DURABLE
    elif not machine.results_vary:
        flags |= _abi.PULL_RESULTS_REPEAT
    if has("state_hash"):
        flags |= _abi.PULL_STATE_HASH
    if has("next_due"):
        flags |= _abi.PULL_SCHEDULED
    return flags


if TYPE_CHECKING:
    from typing_extensions import TypeVar  # type checkers have it built in

    # Covariant, and with a default: an annotation that is just Cluster takes a cluster of any machine.
    Machine = TypeVar("Machine", bound=StateMachine, covariant=True, default=StateMachine)
else:
    from typing import TypeVar

    Machine = TypeVar("Machine", bound=StateMachine, covariant=True)
