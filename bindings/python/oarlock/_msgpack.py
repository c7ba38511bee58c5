"""The subset of MessagePack that replicated classes need. Go's oarlock.Model uses the same encoding."""

from __future__ import annotations

import struct
from typing import Any, Optional

_TYPE_CODES = {"bytes": (0xC4, 0xC5, 0xC6), "str": (0xD9, 0xDA, 0xDB), "list": (None, 0xDC, 0xDD), "dict": (None, 0xDE, 0xDF)}
_BIG_INT = 0xC9
_TAGGED = 0xC1  # MessagePack leaves this code unused.
DEPTH_MAX = 100
# This text can be part of a replicated result: do not reword it.
TOO_DEEP = f"a value with more than {DEPTH_MAX} levels of nesting"


class Tagged(list[Any]):
    """A list whose first item says how to read the others. Only the extended encoding has it."""


class _Extended(bytearray):
    """Output in the extended encoding, which snapshots use. It adds Tagged, and strings with lone surrogates. A
    bytearray stands for a value that is packed already."""


def pack(value: Any, extra_depth: int = 0, extended: bool = False) -> bytes:
    """Encodes None, bool, int, float, str, bytes, list, tuple or dict, and raises TypeError for any other type.
    MessagePack has no integers wider than 64 bits, so these are encoded big-endian as extension type 0. ``extra_depth``
    is the number of nesting levels allowed beyond DEPTH_MAX."""
    if type(value) is int:
        return _int_bytes(value)
    if value is None:
        return b"\xc0"
    if type(value) is str and not extended and len(data := value.encode()) < 32:
        return _ONE_BYTE[0xA0 | len(data)] + data
    out = _Extended() if extended else bytearray()
    _pack(value, out, -extra_depth)
    return bytes(out)


def _pack_header(kind: str, length: int, out: bytearray, fix_code: int = 0, fix_length_max: int = -1) -> None:
    one, two, four = _TYPE_CODES[kind]
    if length <= fix_length_max:
        out.append(fix_code | length)
    elif one is not None and length < 1 << 8:
        out += bytes((one, length))
    elif length < 1 << 16:
        out += struct.pack(">BH", two, length)
    elif length < 1 << 32:
        out += struct.pack(">BI", four, length)
    else:
        raise OverflowError(f"cannot encode {kind} of length {length}: the maximum is 2^32-1")


_ONE_BYTE = [bytes((code,)) for code in range(256)]
_UINT8, _UINT16, _UINT32, _UINT64 = (struct.Struct(">B" + form).pack for form in "BHIQ")


def _int_bytes(value: int) -> bytes:
    if -32 <= value < 128:
        return _ONE_BYTE[value]
    if value > 0:
        if value < 1 << 16:
            return _UINT8(0xCC, value) if value < 1 << 8 else _UINT16(0xCD, value)
        if value < 1 << 64:
            return _UINT32(0xCE, value) if value < 1 << 32 else _UINT64(0xCF, value)
    else:
        for code, size, end in ((b"\xd0", 1, 1 << 7), (b"\xd1", 2, 1 << 15), (b"\xd2", 4, 1 << 31), (b"\xd3", 8, 1 << 63)):
            if value >= -end:
                return code + value.to_bytes(size, "big", signed=True)
    data = value.to_bytes(value.bit_length() // 8 + 1, "big", signed=True)
    return struct.pack(">BIb", _BIG_INT, len(data), 0) + data


def _pack(value: Any, out: bytearray, depth: int) -> None:
    kind = type(value)
    if depth > DEPTH_MAX:
        raise TypeError(TOO_DEEP)
    if value is None:
        out.append(0xC0)
    elif kind is bool:
        out.append(0xC3 if value else 0xC2)
    elif kind is int:
        out += _int_bytes(value)
    elif kind is bytearray and type(out) is _Extended:
        out += value
    elif kind is float:
        out += struct.pack(">Bd", 0xCB, value)
    elif kind is str:
        data = value.encode("utf-8", "surrogatepass" if type(out) is _Extended else "strict")
        _pack_header("str", len(data), out, 0xA0, 31)
        out += data
    elif kind is bytes:
        _pack_header("bytes", len(value), out)
        out += value
    elif kind is list or kind is tuple:
        _pack_header("list", len(value), out, 0x90, 15)
        for item in value:
            _pack(item, out, depth + 1)
    elif kind is dict:
        _pack_header("dict", len(value), out, 0x80, 15)
        for key, item in value.items():
            if type(item) is bytearray and type(key) is int and type(out) is _Extended:  # Shared values can be many.
                out += _int_bytes(key)
                out += item
            else:
                _pack(key, out, depth + 1)
                _pack(item, out, depth + 1)
    elif kind is Tagged and type(out) is _Extended:
        out.append(_TAGGED)
        _pack(list(value), out, depth)
    else:
        raise TypeError(f"cannot encode a value of type {kind.__name__}: {value!r}")


_NUMBER_FORMATS = {
    0xCA: ">f", 0xCB: ">d", 0xCC: ">B", 0xCD: ">H", 0xCE: ">I", 0xCF: ">Q", 0xD0: ">b", 0xD1: ">h", 0xD2: ">i", 0xD3: ">q",
}  # fmt: skip
_CONSTANTS = {0xC0: None, 0xC2: False, 0xC3: True}
_LENGTH_FORMATS = {
    code: (kind, (">B", ">H", ">I")[i]) for kind, codes in _TYPE_CODES.items() for i, code in enumerate(codes) if code is not None
}  # fmt: skip


class Reader:
    """Decodes values one after another. It allocates nothing for a length that the data only claims, so its memory is
    proportional to the size of the data."""

    def __init__(self, data: bytes, extended: bool = False) -> None:
        self.data, self.offset, self.extended = data, 0, extended
        self._errors = "surrogatepass" if extended else "strict"

    def read_bytes(self, count: int) -> bytes:
        chunk = self.data[self.offset : self.offset + count]
        if len(chunk) < count:
            raise ValueError("MessagePack data is truncated")
        self.offset += count
        return chunk

    def read_number(self, form: str) -> Any:
        return struct.unpack(form, self.read_bytes(struct.calcsize(form)))[0]

    def read_value(self, depth: int = 0) -> Any:
        try:
            code = self.data[self.offset]
        except IndexError:
            raise ValueError("MessagePack data is truncated") from None
        self.offset += 1
        if depth > DEPTH_MAX:
            raise ValueError(f"MessagePack data has more than {DEPTH_MAX} levels of nesting")
        if code < 0x80 or code >= 0xE0:
            return code - 256 if code >= 0xE0 else code
        if code < 0x90:
            return self.read_sized("dict", code & 15, depth)
        if code < 0xA0:
            return self.read_sized("list", code & 15, depth)
        if code < 0xC0:
            return self.read_bytes(code & 31).decode("utf-8", self._errors)
        if code in _CONSTANTS:
            return _CONSTANTS[code]
        if code in _NUMBER_FORMATS:
            return self.read_number(_NUMBER_FORMATS[code])
        if code == _BIG_INT:
            length, kind = self.read_number(">I"), self.read_number(">b")
            if kind != 0:
                raise ValueError(f"unsupported MessagePack extension type {kind}")
            return int.from_bytes(self.read_bytes(length), "big", signed=True)
        if code == _TAGGED and self.extended:
            return Tagged(self.read_sized("list", self.read_length("list"), depth))
        if code not in _LENGTH_FORMATS:
            raise ValueError(f"unsupported MessagePack type code: {code:#x}")
        kind, form = _LENGTH_FORMATS[code]
        return self.read_sized(kind, self.read_number(form), depth)

    def read_length(self, kind: str) -> int:
        """Reads only the header of a "list" or a "dict", and returns the number of items that follow."""
        code = self.read_bytes(1)[0]
        if code >> 4 == (9 if kind == "list" else 8):
            return code & 15
        found, form = _LENGTH_FORMATS.get(code, ("", ""))
        if found != kind:
            raise ValueError(f"MessagePack type code {code:#x} where a {kind} is needed")
        return int(self.read_number(form))

    def read_sized(self, kind: str, length: int, depth: int) -> Any:
        if kind == "bytes":
            return self.read_bytes(length)
        if kind == "str":
            return self.read_bytes(length).decode("utf-8", self._errors)
        if length > len(self.data) - self.offset:
            raise ValueError("MessagePack data is truncated")
        if kind == "list":
            return [self.read_value(depth + 1) for _ in range(length)]
        mapping = {}
        for _ in range(length):
            key = self.read_value(depth + 1)
            if isinstance(key, (list, dict)):
                raise ValueError(f"a {type(key).__name__} cannot be used as a dict key")
            mapping[key] = self.read_value(depth + 1)
        return mapping

    def finish(self) -> None:
        """Raises ValueError if unread bytes remain."""
        if self.offset != len(self.data):
            raise ValueError(f"{len(self.data) - self.offset} unexpected bytes after the MessagePack value")


_NUMBERS = {code: struct.Struct(form) for code, form in _NUMBER_FORMATS.items()}
NUMBERS_BY_CLASS = {int: {code: _NUMBERS[code] for code in range(0xCC, 0xD4)}, float: {code: _NUMBERS[code] for code in (0xCA, 0xCB)}}


def unpack_at(data: bytes, offset: int, depth: int) -> tuple[Any, int]:
    """Decodes one value that has ``depth`` containers around it, and returns it and its end. For short scalars this is
    several times as fast as a Reader."""
    left = len(data) - offset - 1
    if left >= 0:
        code = data[offset]
        if code < 0x80:
            return code, offset + 1
        if 0xA0 <= code < 0xC0 and code - 0xA0 <= left:
            end = offset + code - 0x9F
            return data[offset + 1 : end].decode(), end
        if code in _NUMBERS and (number := _NUMBERS[code]).size <= left:
            return number.unpack_from(data, offset + 1)[0], offset + 1 + number.size
        if code in _CONSTANTS:
            return _CONSTANTS[code], offset + 1
    reader = Reader(data)
    reader.offset = offset
    return reader.read_value(depth), reader.offset


def length_at(data: bytes, offset: int, kind: str) -> Optional[tuple[int, int]]:
    """Decodes the long header of a "list" or a "dict", and returns its length and its end, or None for any other code."""
    found, form = _LENGTH_FORMATS.get(data[offset], ("", ""))
    return (struct.unpack_from(form, data, offset + 1)[0], offset + 1 + struct.calcsize(form)) if found == kind else None


def unpack(data: bytes, extra_depth: int = 0, extended: bool = False) -> Any:
    """Decodes a value. Raises ValueError if the bytes are not a valid encoding."""
    reader = Reader(data, extended)
    value = reader.read_value(-extra_depth)
    reader.finish()
    return value


def pack_header(kind: str, length: int) -> bytes:
    """Encodes the header of a "list" or a "dict" whose items the caller encodes."""
    out = bytearray()
    _pack_header(kind, length, out, 0x90 if kind == "list" else 0x80, 15)
    return bytes(out)
