"""Shard sets, as a client sees them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, Union

from . import _lifecycle
from ._blocking import BytesLike
from ._ffi import _abi

T = TypeVar("T", covariant=True)
U = TypeVar("U")
Key = Union[str, BytesLike]


def shard_of(key: Key, count: int) -> int:
    """Returns the number of the shard that has a key, in a set of ``count`` shards. It is the same in every language. A
    str is the same key as its UTF-8 encoding."""
    if not isinstance(key, (str, bytes, bytearray, memoryview)):
        raise TypeError(f"a key must be a str or bytes, not {type(key).__name__}; to select a shard by its number, call shard(number)")
    data = key.encode() if isinstance(key, str) else bytes(key)
    number = _abi.new_uint32()
    _abi.check(_abi.library().shard_of(data, len(data), _abi.checked_int(count, "count", 1, 2**32 - 1), _abi.byref(number)))
    return int(number.value)


@dataclass(frozen=True)
class ShardSetInfo:
    """Describes a shard set."""

    name: str
    kind: str
    count: int
    replicas: int


class Shards(Generic[T]):
    """Routes keys to the shards of one set::

        users = client.create_shards("users", kind="kv", count=32)
        users["ada"].propose(command, timeout=10)
        total = sum(int(shard.query(b"count", timeout=10)) for shard in users)

    Each shard is a client, or a proxy if the set comes from ``connect``. It stays valid while the shard moves, shares
    the connections of the set's client, and is closed with it. Any thread may use the set.
    """

    def __init__(self, info: ShardSetInfo, open_shard: Callable[[int], T]) -> None:
        self.info = info
        """The name, kind, count and number of replicas of the set."""
        self._open_shard = open_shard
        self._opened: dict[int, T] = {}

    def __getitem__(self, key: Key) -> T:
        """Returns the shard that has a key."""
        return self.shard(shard_of(key, self.info.count))

    def shard(self, number: int) -> T:
        """Returns the shard with a number from 0 to ``len(self)`` - 1."""
        found = self._opened.get(number)
        if found is None:
            found = self._opened.setdefault(number, self._open_shard(_abi.checked_int(number, "number", 0, self.info.count - 1)))
        return found

    def __iter__(self) -> Iterator[T]:
        """Yields the shards in the order of their numbers."""
        return map(self.shard, range(self.info.count))

    def __len__(self) -> int:
        return self.info.count

    # Without this, `key in shards` would compare the key with each shard, and always be false.
    __contains__ = None

    def _wrapped(self, wrap: Callable[[T], U]) -> Shards[U]:
        """Returns the same set with another object for each shard."""
        return Shards(self.info, lambda number: wrap(self.shard(number)))

    def __repr__(self) -> str:
        return f"<oarlock.Shards {self.info.name!r}, {self.info.count} of the kind {self.info.kind!r}>"

    def __reduce__(self) -> Any:
        raise _lifecycle.pickling_error(self)
