"""The bytes of keys, which sort as the keys do. None begins another (docs/dev/internal-formats.md#tables-of-a-python-class)."""

from __future__ import annotations

import datetime
import uuid
from collections.abc import Callable
from typing import Any, NamedTuple

from .._running import running
from .._values._types import Type

INT_BYTES_MAX = 127
TEXT_END = b"\0\1"  # It follows each str and bytes.
_HEADS = [((0x80 + size) << 8 * size, size + 1) for bits in range(65) for size in [(bits + 7) >> 3]]  # By the bits of an int.
EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)
MICROSECOND = datetime.timedelta(microseconds=1)


class KeyCodec(NamedTuple):
    """``write`` raises TypeError or ValueError. It accepts subclasses, such as a StrEnum, because a dict would find those."""

    write: Callable[[Any], bytes]
    read: Callable[[bytes, int], tuple[Any, int]]  # It returns the key at an offset, and its end.


def _mismatch(key: Any, wanted: str) -> TypeError:
    return TypeError(f"a key has {type(key).__name__} where {wanted} is needed")


def _write_int(key: Any) -> bytes:
    if not isinstance(key, int):
        raise _mismatch(key, "int")
    if 0 <= key < 1 << 64:  # The usual case gets the same bytes sooner.
        head, length = _HEADS[key.bit_length()]
        return (key + head).to_bytes(length, "big")
    size = ((key if key >= 0 else -1 - key).bit_length() + 7) >> 3
    if size > INT_BYTES_MAX:
        raise ValueError(f"an int in a key has more than {INT_BYTES_MAX} bytes")
    return (key + ((0x80 + size if key >= 0 else 0x80 - size) << 8 * size)).to_bytes(size + 1, "big")


def _read_int(data: bytes, at: int) -> tuple[int, int]:
    if (code := data[at]) >= 0x80:
        end = at + code - 0x7F
        return int.from_bytes(data[at + 1 : end], "big"), end
    end = at + 0x80 - code
    return int.from_bytes(b"\xff" + data[at + 1 : end], "big", signed=True), end


def _write_bytes(key: Any) -> bytes:
    if not isinstance(key, bytes):
        raise _mismatch(key, "bytes")
    return key.replace(b"\0", b"\0\xff") + b"\0\1"


def _read_bytes(data: bytes, at: int) -> tuple[bytes, int]:
    end = data.index(b"\0\1", at)
    return data[at:end].replace(b"\0\xff", b"\0"), end + 2


def _write_str(key: Any) -> bytes:
    if not isinstance(key, str):
        raise _mismatch(key, "str")
    return key.encode("utf-8", "surrogatepass").replace(b"\0", b"\0\xff") + b"\0\1"


def _read_str(data: bytes, at: int) -> tuple[str, int]:
    text, end = _read_bytes(data, at)
    return text.decode("utf-8", "surrogatepass"), end


def _write_uuid(key: Any) -> bytes:
    if not isinstance(key, uuid.UUID):
        raise _mismatch(key, "UUID")
    return key.bytes


def _read_uuid(data: bytes, at: int) -> tuple[uuid.UUID, int]:
    return uuid.UUID(bytes=data[at : at + 16]), at + 16


def _write_datetime(key: Any) -> bytes:
    if not isinstance(key, datetime.datetime) or key.utcoffset() is None:
        raise _mismatch(key, "a datetime with a time zone")
    try:
        return _write_int((key.astimezone(datetime.timezone.utc) - EPOCH) // MICROSECOND)
    except OverflowError:
        raise ValueError("a datetime in a key is outside the years 1 to 9999 in UTC") from None


def _read_datetime(data: bytes, at: int) -> tuple[datetime.datetime, int]:
    microseconds, end = _read_int(data, at)
    return EPOCH + microseconds * MICROSECOND, end


def _write_date(key: Any) -> bytes:
    if not isinstance(key, datetime.date) or isinstance(key, datetime.datetime):
        raise _mismatch(key, "date")
    return key.toordinal().to_bytes(3, "big")


def _read_date(data: bytes, at: int) -> tuple[datetime.date, int]:
    return datetime.date.fromordinal(int.from_bytes(data[at : at + 3], "big")), at + 3


def _write_bool(key: Any) -> bytes:
    if not isinstance(key, bool):
        raise _mismatch(key, "bool")
    return b"\1" if key else b"\0"


def _read_bool(data: bytes, at: int) -> tuple[bool, int]:
    return data[at] == 1, at + 1


PARTS = {
    bool: KeyCodec(_write_bool, _read_bool),
    int: KeyCodec(_write_int, _read_int),
    str: KeyCodec(_write_str, _read_str),
    bytes: KeyCodec(_write_bytes, _read_bytes),
    uuid.UUID: KeyCodec(_write_uuid, _read_uuid),
    datetime.date: KeyCodec(_write_date, _read_date),
    datetime.datetime: KeyCodec(_write_datetime, _read_datetime),
}


def key_codec(t: Type, for_bounds: bool = False) -> KeyCodec:
    """Returns the codec of a key's type. The bound of a range may lack the last parts of a tuple."""
    if not t.fixed:
        return PARTS[t.cls]
    parts = [PARTS[inner.cls] for inner in t.children]
    shortest = 0 if for_bounds else len(parts)

    def write(key: Any) -> bytes:
        if not isinstance(key, tuple) or not shortest <= len(key) <= len(parts):
            if isinstance(key, tuple) and not running.keeps_old_texts:
                raise TypeError(f"a {'bound or prefix' if for_bounds else 'key'} has {len(key)} parts, but each key is a tuple of {len(parts)}")
            raise _mismatch(key, f"a tuple of {len(parts)}")
        return b"".join([part.write(item) for part, item in zip(parts, key)])

    def read(data: bytes, at: int) -> tuple[Any, int]:
        items = []
        for part in parts:
            item, at = part.read(data, at)
            items.append(item)
        return tuple(items), at

    return KeyCodec(write, read)
