"""ctypes wrappers for the completion queues of oarlock.h."""

from __future__ import annotations

from array import array
from ctypes import POINTER, addressof, byref, c_char, c_int, c_size_t, cast, sizeof
from typing import Any, Union

from ._abi import COMPLETION, FOREVER, CompletionStruct, check, library
from ._errors import Error, Failure, error_of
from ._status import Status

Completed = tuple[int, Union[bytes, Error], int]  # the tag, the result or the error, and the index


def lengths(bodies: list[bytes]) -> Any:
    """Returns the lengths of the requests in a batch as a C array."""
    return byref(c_size_t.from_buffer(array("Q", map(len, bodies))))


class Completions:
    """A buffer for reading a batch of completions from a queue."""

    MOST = 256

    def __init__(self, queue: int) -> None:
        self._queue, self._room, self._count = queue, (CompletionStruct * self.MOST)(), c_size_t()
        self._memory: Any = cast(self._room, POINTER(c_char))  # its slices copy four times as fast as string_at

    def next(self) -> list[Completed]:
        """Waits for completions."""
        return self._taken(library().queue_next, FOREVER)

    def ready(self) -> list[Completed]:
        """Returns the available completions without waiting."""
        return self._taken(library().queue_next_now, 0)

    def fd(self) -> int:
        """Returns a file descriptor that is readable whenever completions are available."""
        fd = c_int()
        check(library().queue_fd(self._queue, byref(fd)))
        return fd.value

    def _taken(self, function: Any, timeout: int) -> list[Completed]:
        size = sizeof(CompletionStruct)
        status = function(self._queue, timeout, self._room, size, self.MOST, byref(self._count))
        if status != Status.ERR_TIMEOUT:
            check(status)
        memory, base = self._memory, addressof(self._room)
        return [
            (tag, self._error(number) if failed else memory[(start := at - base) : start + length], index)
            for number, (failed, tag, at, length, index) in enumerate(COMPLETION.iter_unpack(memory[: self._count.value * size]))
        ]

    def _error(self, number: int) -> Error:
        c = self._room[number]
        text, address = ((raw or b"").decode("utf-8", "replace") for raw in (c.text, c.leader_address))
        return error_of(Failure(c.status, c.cause, c.class_bits, text, c.leader, address, c.system_error))
