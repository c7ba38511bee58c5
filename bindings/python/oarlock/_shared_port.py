"""Connections through the application's port and dialer."""

from __future__ import annotations

import select
import socket
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from ._blocking import start_thread, to_nanoseconds
from ._ffi import _abi, _header
from ._status import Status
from ._worker import format_error_line

Dial = Callable[[str], socket.socket]

CLAIM_SECONDS = 2.0
# A socket stays readable after a peek, so the rest of an incomplete beginning cannot be awaited with poll.
PEEK_AGAIN_SECONDS = 0.005


def require_plain_socket(connection: socket.socket) -> None:
    """Raises TypeError unless the library can use the socket's file descriptor directly."""
    if not isinstance(connection, socket.socket) or hasattr(connection, "do_handshake"):
        raise TypeError(f"a connection must be a socket.socket without TLS, not {type(connection).__name__}: oarlock adds its own TLS")


def peek_owner(connection: socket.socket) -> int:
    """Returns the OWNER_ value of a readable connection, without consuming its bytes."""
    try:
        head = connection.recv(_header.HEAD_BYTES_MAX, socket.MSG_PEEK)
    except ConnectionError:
        head = b""
    if not head:
        return _header.OWNER_APPLICATION  # The peer is gone, which the application will notice.
    owner = _abi.new_uint32()
    _abi.check(_abi.library().recognize(head, len(head), _abi.byref(owner)))
    return int(owner.value)


def is_readable(connection: socket.socket, seconds: float) -> bool:
    """Waits until a socket is readable, and reports whether it is."""
    poll = select.poll()
    poll.register(connection, select.POLLIN)
    return bool(poll.poll(max(0.0, min(seconds, 86400)) * 1000))


def belongs_to_oarlock(connection: socket.socket, timeout: float) -> bool:
    """Waits for the first bytes of a connection, and reports whether it comes from a server or a client of oarlock."""
    require_plain_socket(connection)
    to_nanoseconds(timeout)  # This raises UsageError for an invalid timeout.
    deadline = time.monotonic() + timeout
    while is_readable(connection, deadline - time.monotonic()):
        owner = peek_owner(connection)
        if owner != _header.OWNER_UNDECIDED or time.monotonic() >= deadline:
            return owner == _header.OWNER_OARLOCK
        time.sleep(PEEK_AGAIN_SECONDS)
    return False


def new_dialer(dial: Dial) -> _header.Network:
    """Returns an oar_network that calls ``dial``. It must stay referenced until its server is freed."""
    if not callable(dial):
        raise TypeError(f"dial must be a function that takes an address, not {type(dial).__name__}")

    def connect(_: Any, address: bytes, cancel_fd: int, fd: Any) -> int:
        try:
            fd[0] = _dial_until_cancelled(dial, address.decode(), cancel_fd).detach()
            return Status.OK
        except BaseException as error:
            return int(_abi.library().fail(format_error_line(error).encode(errors="replace").replace(b"\0", b"?")))

    return _header.Network(connect=_header.Network.type_of("connect")(connect))


def _dial_until_cancelled(dial: Dial, address: str, cancel_fd: int) -> socket.socket:
    """Runs ``dial`` on another thread, because Python cannot interrupt it when the server closes."""

    def run() -> socket.socket:
        with done_writer:
            connection = dial(address)
            require_plain_socket(connection)
            return connection

    def discard(late: Future[socket.socket]) -> None:
        if late.exception() is None:
            late.result().close()

    done_reader, done_writer = socket.socketpair()
    with done_reader:
        future, poll = start_thread(run), select.poll()
        poll.register(done_reader, select.POLLIN)
        poll.register(cancel_fd, select.POLLIN)
        if cancel_fd in dict(poll.poll()):
            future.add_done_callback(discard)
            raise TimeoutError("dial has not returned in time")
        return future.result()
