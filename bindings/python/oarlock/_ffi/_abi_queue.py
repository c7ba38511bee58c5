"""ctypes wrappers for the completion queues of oarlock.h."""

from __future__ import annotations

from array import array
from ctypes import POINTER, addressof, byref, c_char, c_size_t, cast, sizeof
from typing import Any, Union

from .._errors import Error, Failure, error_from_failure
from .._status import Status
from . import _header
from ._abi import COMPLETION, call_for_fd, check, library

Completion = tuple[int, Union[bytes, Error], int]  # A Completion holds the tag, the result or error, and the log index.


def length_array(bodies: list[bytes]) -> Any:
    """Returns the lengths of the requests in a batch as a C array."""
    return byref(c_size_t.from_buffer(array("Q", map(len, bodies))))


class CompletionReader:
    """A buffer for reading a batch of completions from a queue."""

    BATCH_MAX = 256

    def __init__(self, queue: int) -> None:
        self._queue, self._buffer, self._count = queue, (_header.Completion * self.BATCH_MAX)(), c_size_t()
        # Slicing a char pointer copies four times as fast as string_at.
        self._memory: Any = cast(self._buffer, POINTER(c_char))

    def wait(self) -> list[Completion]:
        """Waits for completions."""
        return self._read_batch(library().queue_next, _header.FOREVER)

    def poll(self) -> list[Completion]:
        """Returns the available completions without waiting."""
        return self._read_batch(library().queue_next_now, 0)

    def fd(self) -> int:
        """Returns a file descriptor that is readable whenever completions are available."""
        return call_for_fd(library().queue_fd, self._queue)

    def _read_batch(self, function: Any, timeout: int) -> list[Completion]:
        size = sizeof(_header.Completion)
        status = function(self._queue, timeout, self._buffer, size, self.BATCH_MAX, byref(self._count))
        if status and status != Status.ERR_TIMEOUT:
            check(status)
        memory, base = self._memory, addressof(self._buffer)
        return [
            (tag, self._error_at(number) if failed else memory[(start := pointer - base) : start + length], index)
            for number, (failed, tag, pointer, length, index) in enumerate(COMPLETION.iter_unpack(memory[: self._count.value * size]))
        ]

    def _error_at(self, number: int) -> Error:
        c = self._buffer[number]
        text, address = ((raw or b"").decode("utf-8", "replace") for raw in (c.text, c.leader_address))
        return error_from_failure(Failure(c.status, c.cause, c.class_bits, text, c.leader, address, c.system_error))
