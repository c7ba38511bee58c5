"""The framing of a snapshot with tables (docs/dev/internal-formats.md#tables-of-a-python-class)."""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import BinaryIO, NamedTuple

MAGIC = b"\xc1T\1"
FRAME_BYTES = 1 << 20
_FRAME_HEAD = struct.Struct(">II")


class Capture(NamedTuple):
    """A snapshot that any thread can write. Each section is a list of pieces, whose bounds do not change the bytes."""

    sections: list[list[bytes]]
    prefix: bytes = b""

    def write(self, writer: BinaryIO) -> None:
        writer.write(self.prefix + MAGIC)
        for pieces in self.sections:
            for frame in _frames(pieces):
                writer.write(_FRAME_HEAD.pack(len(frame), zlib.crc32(frame)) + frame)


def _frames(pieces: list[bytes]) -> Iterator[bytearray]:
    pending = bytearray()
    for piece in pieces:
        pending += piece
        while len(pending) >= FRAME_BYTES:
            yield pending[:FRAME_BYTES]
            del pending[:FRAME_BYTES]
    if pending:
        yield pending
    yield bytearray()


def read_section(reader: BinaryIO) -> Iterator[bytes]:
    """Yields the frames of one section. Raises ValueError if it is damaged."""
    while True:
        head = reader.read(_FRAME_HEAD.size)
        if len(head) < _FRAME_HEAD.size:
            raise ValueError("it is truncated")
        length, checksum = _FRAME_HEAD.unpack(head)
        frame = reader.read(min(length, FRAME_BYTES))
        if len(frame) != length or zlib.crc32(frame) != checksum:
            raise ValueError("a length or a checksum is wrong")
        if not frame:
            return
        yield frame
