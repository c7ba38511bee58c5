"""Server events and log messages."""

from __future__ import annotations

import logging
import threading
from typing import Any, NamedTuple, Optional, Union

from ._blocking import forbid_on_machine_thread, wait_in_intervals
from ._errors import Closed, Error
from ._ffi import _abi, _header
from ._lifecycle import Handle, pickling_error
from ._status import EventKind, Role, Status, member_or_number
from ._stops import StopPrinter


class Event(NamedTuple):
    """A server event. Attributes that do not apply to its ``kind`` are 0 or empty."""

    kind: Union[EventKind, int]
    """The kind of event. A newer library may add kinds, which appear as plain integers; ignore those events."""
    group: int
    term: int
    index: int  # type: ignore[assignment]  # The field deliberately hides tuple.index.
    """The log index of a membership, a membership change, a snapshot, a compaction or a slow command."""
    server: int
    """The id of the server that the event concerns. It depends on ``kind``:

    - ROLE, LEADER: the leader, or 0 if there is none.
    - DROPPED_MESSAGE, SNAPSHOT_FETCH: the server that sent the message or the snapshot.
    - CHANGE_GIVEN_UP: the new server that caused the membership change to fail, or 0.
    - TRANSFER_ENDED: the target of the leadership transfer.
    - REMOVED: this server.
    """
    role: Optional[Role]
    """For ROLE: the server's new role."""
    dropped: int
    """For DROPPED_EVENTS: the number of lost events."""
    elapsed: float
    """For SLOW_APPLY: the execution time in seconds. If ``text`` is set, execution has not finished and this is the
    time so far."""
    text: str
    """A description of the failure or of the action to take. For LOG: the log message."""
    component: str
    """For LOG: the component that logged the message, such as "server", "raft" or "tcp"."""
    level: int
    """For LOG: the severity, as a level of the ``logging`` module."""


def decode_event(e: Any) -> Event:
    """Copies an event out of the C struct, which is reused for the next event."""
    role = Role(e.role) if e.kind == EventKind.ROLE and e.role <= Role.LEADER else None
    text, component = ((raw or b"").decode("utf-8", "replace") for raw in (e.text, e.component))
    level = 20 + e.level * 10 // 4 if e.kind == EventKind.LOG else 0
    return Event(member_or_number(EventKind, e.kind), e.group, e.term, e.index, e.server, role, e.dropped, e.elapsed / 1e9, text, component, level)


def subscribe(server: int, log_levels: Optional[str], room: int = 0) -> int:
    """Opens a subscription."""
    levels = None if log_levels is None else _abi.checked_text(log_levels, "log_levels")
    options = _header.EventsOptions(room=room, log_levels=levels)
    return _abi.call_for_handle(_abi.library().events_open, server, _abi.byref(options))


class Events:
    """A subscription to server events. Iterating over it waits for each event, and stops when the server is closed.

    If too many events are queued, some are dropped, and a DROPPED_EVENTS event reports how many. Use a subscription
    from only one thread at a time.
    """

    def __init__(self, server: int, log_levels: Optional[str], room: int) -> None:
        self._handle = Handle(subscribe(server, log_levels, room), "subscription")
        self._struct = _header.Event()

    def next(self, timeout: Optional[float] = None) -> Event:
        """Waits for the next event. Raises TimeoutError if the timeout expires, or Closed if the subscription has
        ended."""
        forbid_on_machine_thread("waiting for an event")
        lib, pointer = _abi.library(), _abi.byref(self._struct)
        try:
            _abi.check(wait_in_intervals(lambda interval: int(lib.events_next(self._handle.number, interval, pointer)), timeout))
        except Error as error:
            raise self._handle.translate_error(error)
        return decode_event(self._struct)

    def __iter__(self) -> Events:
        return self

    def __next__(self) -> Event:
        try:
            return self.next()
        except Closed:
            raise StopIteration from None

    def close(self) -> None:
        """Ends the subscription."""
        if not self._handle.closed:
            number, self._handle.closed = self._handle.number, True
            _abi.library().events_free(number)

    def __enter__(self) -> Events:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_handle"):
            try:
                self.close()
            except (Error, TypeError):  # TypeError occurs at exit, once the interpreter has cleared its modules.
                pass

    def __reduce__(self) -> Any:
        raise pickling_error(self)


class LogThread(threading.Thread):
    """Forwards a server's log messages to the "oarlock" logger and its children, until the server is closed."""

    def __init__(self, server: int, log_levels: str, name: str, stops: StopPrinter) -> None:
        super().__init__(name=name, daemon=True)
        self._stops = stops
        self._events = subscribe(server, log_levels)

    def run(self) -> None:
        lib, event = _abi.library(), _header.Event()
        pointer = _abi.byref(event)
        while (status := lib.events_next(self._events, _header.FOREVER, pointer)) in (Status.OK, Status.ERR_TIMEOUT):
            if status == Status.ERR_TIMEOUT:
                continue
            try:
                self._forward(decode_event(event))
            except BaseException:  # A failing log handler must not stop the forwarding of later messages.
                logging.getLogger("oarlock").exception("a log handler failed")
        self.free_subscription()

    def _forward(self, event: Event) -> None:
        if event.kind == EventKind.LOG:
            logging.getLogger(f"oarlock.{event.component}" if event.component else "oarlock").log(event.level, "%s", event.text)
        elif event.kind == EventKind.DROPPED_EVENTS:
            logging.getLogger("oarlock").warning("%d log lines and events were dropped: the log handler is slow", event.dropped)
            self._stops.events_dropped()
        elif event.kind == EventKind.FENCED:
            self._stops.group_stopped(event.group, event.text)
        elif event.kind == EventKind.PROBLEM and event.group == 0:  # Each of many shards could cost a status.
            self._stops.problem_found()

    def free_subscription(self) -> None:
        """Frees the subscription. This also works if the thread was never started."""
        _abi.library().events_free(self._events)
