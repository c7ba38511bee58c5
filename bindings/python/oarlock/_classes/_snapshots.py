"""The two snapshot formats of a replicated class. Both are one MessagePack list.

    [2, [STATE, SHARED], TIME]      in a finalized group; the module _state describes STATE and SHARED
    [STATE, ACTIVE, HAS, TIME]      before that; oarlock 0.2.0 reads and writes this format

From level 3, a class inside an application's own state machine writes LEVEL_MARK and one byte with its level before all
else, also before its tables. Neither MessagePack nor a snapshot with tables can begin with that mark.

From level 2, SHARED can have the key -1. It maps the names of subclasses to those of their own fields and attributes.

The older format has only values of the declared types. If it would change the state, the map ACTIVE begins with a
duplicate of its first key, whose value is [STATE, SHARED] as bytes. oarlock 0.2.0 keeps the later value of a key, and so
discards that one. A new group counts as not finalized until its first entry, so an initial state that the older format
cannot hold at all gets the newer one.
"""

from __future__ import annotations

from typing import Any, BinaryIO, NamedTuple, Optional

from .._levels import LEVEL_LAST_CHANGE, LEVEL_RELOAD
from .._msgpack import Reader, pack, pack_header, unpack
from .._values._codecs import encoder
from .._values._generated_reader import unpack_state
from .._values._state import EXTRA_DEPTH, PACK_DEPTH, Unstorable, Written
from .._values._types import Type
from ._replicated import Model

FORMAT = 2
LEVEL_MARK = b"\xc1L"
_SUBCLASSES = -1
_ENCODING_ERRORS = (TypeError, ValueError, AttributeError, OverflowError, RecursionError)


class Snapshot(NamedTuple):
    """The contents of a snapshot."""

    written: Written
    legacy: bool  # The state is in the older format.
    active: dict[str, int]
    has: dict[int, dict[str, int]]
    time: int

    @property
    def subclasses(self) -> dict[str, list[str]]:
        """The ``own_names`` of the program that has written the snapshot."""
        return dict(self.written.shared.get(_SUBCLASSES, {}))


def encode_level(level: int) -> bytes:
    """Returns the start of the snapshot of a wrapped class."""
    return LEVEL_MARK + bytes([level]) if level >= LEVEL_RELOAD else b""


def read_level(reader: BinaryIO) -> tuple[Optional[int], bytes]:
    """Returns the level that a snapshot records, if any, and the bytes that were read beyond it."""
    start = reader.read(len(LEVEL_MARK))
    if start != LEVEL_MARK:
        return None, start
    level = int.from_bytes(reader.read(1), "big")
    if level < LEVEL_RELOAD:
        raise ValueError("the level in the snapshot is damaged")
    if level > LEVEL_LAST_CHANGE:
        raise ValueError(f"the snapshot needs level {level} of oarlock's rules, but a class of this package has at most level {LEVEL_LAST_CHANGE}: upgrade oarlock")
    return level, b""


def encode_snapshot(written: Written, time: int, subclasses: dict[str, list[str]]) -> bytes:
    """Encodes the snapshot of a finalized group."""
    shared = {**written.shared, _SUBCLASSES: subclasses} if subclasses else written.shared
    return pack([FORMAT, (written.state, shared), time], PACK_DEPTH, extended=True)


def encode_legacy_snapshot(
    model: Model, state: Any, written: Optional[Written], tagged: bool, active: dict[str, int], has: dict[int, Any], time: int
) -> bytes:
    """Encodes the snapshot of a group that is not finalized. ``written`` is None if a Writer could not convert the
    state, and ``tagged`` is false if the older format can hold it as it is."""
    try:
        fields = pack(model.encode_state(state) if written is None or tagged else written.state, EXTRA_DEPTH - 1)
    except _ENCODING_ERRORS as error:
        if written is not None and not active and not has:
            return encode_snapshot(written, time, {})
        raise _unstorable(model, state, written, error) from None
    entries = list(active.items())
    # Add the exact state, unless no command is active: the state is then still the initial one.
    if written is not None and tagged and entries:
        exact: Any = pack(tuple(written), PACK_DEPTH, extended=True)
        entries.insert(0, (entries[0][0], exact))
    table = b"".join(pack(part) for entry in entries for part in entry)
    return b"".join((pack_header("list", 4), fields, pack_header("dict", len(entries)), table, pack(has), pack(time)))


def require_legacy_types(model: Model, state: Any, written: Optional[Written]) -> None:
    """Raises Unstorable if a value has a type that the older format cannot hold at its position."""
    try:
        model.encode_state(state)
    except _ENCODING_ERRORS as error:
        raise _unstorable(model, state, written, error) from None


def _unstorable(model: Model, state: Any, written: Optional[Written], error: Exception) -> Unstorable:
    advice = "replace the value" if written is None else "replace the value, or let the group leave level 0 (see `oarlock upgrade status`)"
    return Unstorable(f"{_find_culprit(model.state, state)} cannot be stored in a snapshot ({error}): {advice}")


def _find_culprit(t: Type, value: Any) -> str:
    """Returns the innermost field of a value that the older format cannot hold."""
    parts: list[tuple[Type, Any]] = []
    if t.kind == "object" and type(value) is t.cls:
        parts = [(field.type, getattr(value, field.name, ...)) for field in t.fields]
    elif t.children and isinstance(value, t.cls) and any(inner.kind == "object" for inner in t.walk()):
        items = value.values() if t.cls is dict else value
        parts = list(zip(t.children, items)) if t.fixed else [(t.children[0], item) for item in items]
    encoders = {inner: encoder(inner) for inner in {inner for inner, _ in parts}}
    for inner, item in parts:
        try:
            pack(encoders[inner](item), EXTRA_DEPTH - 2)
        except _ENCODING_ERRORS:
            return _find_culprit(inner, item)
    return t.where


def decode_snapshot(data: bytes, active: Optional[Type] = None) -> Snapshot:
    """Decodes either format. Raises ValueError if the data is damaged. With the ``active`` type, only a GeneratedReader
    can read the state of the newer format."""
    reader = Reader(data, extended=True)
    length, first = reader.read_length("list"), reader.read_value(-PACK_DEPTH)
    if length == 3 and first == FORMAT:
        parts = reader.read_value(-PACK_DEPTH) if active is None else unpack_state(reader, active)
        snapshot = Snapshot(_as_written(parts), False, {}, {}, reader.read_value())
    elif length == 4 and type(first) is dict:
        entries = [(reader.read_value(), reader.read_value()) for _ in range(reader.read_length("dict"))]
        exact = entries.pop(0)[1] if entries and type(entries[0][1]) is bytes else None
        if not all(type(name) is str and type(version) is int for name, version in entries):
            raise ValueError("the method versions in the snapshot are damaged")
        written = Written(first, {}) if exact is None else _as_written(unpack(exact, PACK_DEPTH, extended=True))
        snapshot = Snapshot(written, exact is None, dict(entries), reader.read_value(), reader.read_value())
    else:
        raise ValueError("this is not a snapshot of a replicated class, or a newer version of oarlock has written it")
    reader.finish()
    if type(snapshot.time) is not int or type(snapshot.has) is not dict:
        raise ValueError("the end of the snapshot is damaged")
    return snapshot


def _as_written(value: Any) -> Written:
    if type(value) is not list or len(value) != 2 or type(value[1]) is not dict:
        raise ValueError("the state in the snapshot is damaged")
    return Written(*value)
