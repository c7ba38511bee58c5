"""Sends the answer of a query in pages, if it is longer than the caller accepts at once.

    {"Method": NAME, "Args": ..., "Page": BYTES}                    a query
    {"Method": "", "Answer": DIGEST, "Offset": N, "Page": BYTES}    the request for a further page
    [DIGEST, LENGTH, DATA]                                          a page

The query runs once, so all pages come from one state. A server that does not hold the answer replies with a list of
two items, and the caller starts again.
"""

from __future__ import annotations

import hashlib
import time
from dataclasses import dataclass
from typing import Any, NamedTuple, Optional

from .._msgpack import pack, unpack

PAGE_BYTES_MAX = 1 << 20  # This is half the default limit of a result.
PAGE_BYTES_MIN = 256
HELD_BYTES_MAX = 256 << 20  # The newest answer is held even if it is larger.
HELD_SECONDS = 60.0  # An answer is dropped if no page of it has been requested for this long.

_PAGE_KEY = pack("Page")
USUAL_PAGE = {"Page": PAGE_BYTES_MAX}
USUAL_TAIL = _PAGE_KEY + pack(PAGE_BYTES_MAX)  # The usual query ends with these bytes.


def with_page_size(call: bytes, size: int) -> bytes:
    """Adds an item to a call, whose first byte counts its items."""
    return b"%c%b%b" % (call[0] + 1, call[1:], USUAL_TAIL if size == PAGE_BYTES_MAX else _PAGE_KEY + pack(size))


class Page(NamedTuple):
    """A part of an answer."""

    digest: bytes
    length: int  # The length of the whole answer.
    data: bytes


def as_page(answer: bytes) -> Optional[Page]:
    """Returns None if the answer is not a page."""
    return Page(*unpack(answer)) if answer[:1] == b"\x93" else None


@dataclass
class _Held:
    data: bytes
    readers: int = 0
    used: float = 0.0


class HeldAnswers:
    """The answers of one replica that callers are still reading. They are not part of the state."""

    def __init__(self) -> None:
        self._held: dict[bytes, _Held] = {}  # The least recently used one is first.

    def first_page(self, answer: bytes, call: dict[str, Any]) -> bytes:
        """Returns the answer itself if it is short, or if the caller does not ask for pages."""
        self.drop_abandoned()
        size = call.get("Page")
        if type(size) is not int or not PAGE_BYTES_MIN <= size < len(answer):
            return answer
        digest = hashlib.sha256(answer).digest()
        self._held.setdefault(digest, _Held(answer)).readers += 1
        page = self._page(digest, 0, size)
        total = sum(len(held.data) for held in self._held.values())
        while total > HELD_BYTES_MAX and len(self._held) > 1:
            total -= len(self._held.pop(next(iter(self._held))).data)
        return page

    def next_page(self, call: dict[str, Any]) -> bytes:
        """Answers the request for a further page."""
        digest, offset, size = call["Answer"], call["Offset"], call["Page"]
        if type(offset) is not int or type(size) is not int or offset < 0 or size < PAGE_BYTES_MIN:
            raise ValueError(f"the request for a page has the offset {offset!r:.20} and the size {size!r:.20}")
        return self._page(digest, offset, size) if digest in self._held else pack(["", None])

    def _page(self, digest: bytes, offset: int, size: int) -> bytes:
        held = self._held.pop(digest)
        held.used = time.monotonic()
        held.readers -= offset + size >= len(held.data)
        if held.readers:
            self._held[digest] = held
        return pack([digest, len(held.data), held.data[offset : offset + size]])

    def drop_abandoned(self) -> None:
        """Frees the answers whose callers have stopped reading."""
        while self._held:
            digest, held = next(iter(self._held.items()))
            if time.monotonic() < held.used + HELD_SECONDS:
                return
            del self._held[digest]
