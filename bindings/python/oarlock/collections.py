"""Ready-made replicated classes, for ``oarlock.serve``, ``oarlock.connect`` and ``oarlock.part``::

    with oarlock.serve(oarlock.collections.Dict, "cluster.toml", 1) as words:
        words["greeting"] = "hello"

Keys are strings. Values can be None, bool, int, float, str, bytes, or lists and dicts of these. In a cluster, each method
is atomic and returns copies, and an iteration runs over a copy of the collection from the moment when it began.

Dict, List and the queues take the type of their values, as in ``Queue[str]``. Only type checkers use it.
"""

# The fields hold Any, so that a constructor's argument does not narrow the type of a collection without a parameter.
# mypy: warn-return-any=False

from __future__ import annotations

import functools
import heapq
import itertools
import math
import operator
import sys
import types
import typing
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, MutableSequence, MutableSet
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Generic, Optional, TypeVar, Union, overload

from . import _collection_calls
from ._classes._collection_values import equal_as_sent, require_sendable, sorted_if_set
from ._classes._replicated import after_finalizing, cluster_time, command, log_index, query, replicated, sent_as, topic_of
from ._collection_calls import NO_WAIT, Empty
from ._errors import UsageError
from ._hold import Hold, LocalCalls, LockLost, Token
from ._running import running
from ._topics import NotYet, changed

__all__ = ["Counter", "Dict", "Empty", "List", "Lock", "LockLost", "PriorityQueue", "Queue", "Set", "Token"]

_F = TypeVar("_F", bound=Callable[..., Any])
_Bounds = tuple[Optional[int], Optional[int], Optional[int]]

if TYPE_CHECKING:
    import typing_extensions  # Type checkers provide this module, so it need not be installed.

    _V = typing_extensions.TypeVar("_V", bound=Union[None, int, float, str, bytes, list[Any], Mapping[Any, Any]], default=Any)

    class _Holds(Generic[_V]): ...

else:
    _V = Any  # The schemas of the collections have this type.

    class _Alias(typing._GenericAlias, _root=True):
        def __mro_entries__(self, bases):
            # In `class Jobs(Generic[T], Queue[T])`, typing drops Generic: it expects the later base to inherit from it.
            dropped = any(typing.get_origin(base) is Generic for base in bases[: bases.index(self)])
            return (self.__origin__, Generic) if dropped else (self.__origin__,)

    class _Holds:
        """Accepts and ignores a parameter, so that ``Queue[str]`` is the same replicated class as ``Queue``. Type
        variables stay, and so do the parameters of a subclass that declares its own."""

        def __class_getitem__(cls, parameters):
            if getattr(cls, "__parameters__", ()):
                return super().__class_getitem__(parameters)
            alias = types.GenericAlias(cls, parameters)
            # get_type_hints rebuilds a types.GenericAlias through this method, and fails if it gets a class.
            return _Alias(cls, alias.__args__) if alias.__parameters__ else cls


# The fields of Dict, Set, Queue, Counter and Lock are what oarlock 0.2.0 reads from a snapshot, so they must not change.
# For the same reason each new command of these classes needs after_finalizing. Inside a command they compare as
# dataclasses, because a subclass's old entries must keep their results.


def _update_dict(self: Any, other: dict[str, Any]) -> None:
    self.entries.update(other)


@replicated
@dataclass
class Dict(_Holds[_V], MutableMapping[str, _V]):
    """A replicated dict with string keys."""

    entries: dict[str, Any] = field(default_factory=dict)
    __oarlock_remote__ = _collection_calls.DICT

    @command
    def __setitem__(self, key: str, value: _V) -> None:
        self.entries[key] = value

    @command
    def __delitem__(self, key: str) -> None:
        del self.entries[key]

    @sent_as(_update_dict)
    @command
    def update(self, other: Union[Mapping[str, _V], Iterable[tuple[str, _V]]] = (), **more: _V) -> None:  # type: ignore[override]
        """Sets several keys at once."""
        self.entries.update(other, **more)

    @command
    def setdefault(self, key: str, default: Any = None) -> _V:
        """Sets a key if it does not exist. Returns its value."""
        return self.entries.setdefault(key, default)

    @command
    def pop(self, key: str, default: Any = None) -> Union[_V, Any]:
        """Removes a key and returns its value. Unlike a dict, returns None for a missing key without a default."""
        return self.entries.pop(key, default)

    @after_finalizing
    @command
    def popitem(self) -> tuple[str, _V]:
        """Removes and returns the key that was added last, and its value."""
        return self.entries.popitem()

    @command
    def replace(self, key: str, expected: Any, value: _V) -> bool:
        """Sets ``key`` to ``value`` if its current value equals ``expected``, and returns True if it was set. A missing
        key is treated as having the value None, and a tuple equals a list with the same items."""
        current = self.entries.get(key)
        same: bool = current == expected or (not running.rules.has_simple_collections and equal_as_sent(current, expected))
        if same:
            self.entries[key] = value
        return same

    @command
    def clear(self) -> None:
        """Removes all keys."""
        self.entries.clear()

    @query
    def __getitem__(self, key: str) -> _V:
        return self.entries[key]

    @query
    def __contains__(self, key: str) -> bool:  # type: ignore[override]
        return key in self.entries

    @query
    def __len__(self) -> int:
        return len(self.entries)

    @query
    def get(self, key: str, default: Any = None) -> Union[_V, Any]:
        """Returns the value of a key, or ``default`` if the key does not exist."""
        return self.entries.get(key, default)

    @query
    def copy(self) -> dict[str, _V]:
        """Returns a dict with all keys and values."""
        return self.entries if running.rules.has_simple_collections else self.entries.copy()

    @query
    def _list_keys(self) -> list[str]:
        return list(self.entries)

    def __iter__(self) -> Iterator[str]:
        return iter(self.entries)

    def __reversed__(self) -> Iterator[str]:
        return reversed(self.entries)

    def __or__(self, other: Mapping[str, Any]) -> dict[str, Any]:
        return {**self.entries, **other}

    def __ror__(self, other: Mapping[str, Any]) -> dict[str, Any]:
        return {**other, **self.entries}

    def __ior__(self, other: Mapping[str, Any]) -> Dict[_V]:
        self.update(other)
        return self


def _sent_as_members(method: _F) -> _F:
    """Makes a command of a method that takes iterables of members."""

    def with_list(self: Any, members: list[str]) -> None:
        method(self, members)

    return sent_as(with_list)(after_finalizing(command(method)))


def _ordering(name: str) -> Callable[[Any, Any], Any]:
    """Returns an inherited operator of Set that sorts a built-in set first."""
    return lambda self, other: getattr(super(Set, self), name)(sorted_if_set(other))


@replicated
@dataclass
class Set(MutableSet[str]):
    """A set of strings, in the order in which they were added. It adds a built-in set in sorted order."""

    members: dict[str, None] = field(default_factory=dict)
    __oarlock_remote__ = _collection_calls.SET

    __or__, __ror__, __ior__ = _ordering("__or__"), _ordering("__ror__"), _ordering("__ior__")
    __and__, __rand__ = _ordering("__and__"), _ordering("__rand__")
    __rsub__, __ixor__ = _ordering("__rsub__"), _ordering("__ixor__")  # The inherited ^ uses - and |.

    def __setattr__(self, name: str, value: Any) -> None:
        ordered = sorted_if_set(value) if name == "members" else value  # This covers Set({"a", "b"}).
        super().__setattr__(name, value if ordered is value else dict.fromkeys(ordered))

    @command
    def add(self, member: str) -> bool:  # type: ignore[override]
        """Adds ``member`` to the set. Returns False if it was already there."""
        new = member not in self.members
        self.members[member] = None
        return new

    @command
    def discard(self, member: str) -> bool:  # type: ignore[override]
        """Removes ``member`` from the set. Returns False if it was not there."""
        there = member in self.members
        self.members.pop(member, None)
        return there

    @after_finalizing
    @command
    def pop(self) -> str:
        """Removes and returns the member that was added last."""
        if not self.members:
            raise KeyError("the set is empty")
        return self.members.popitem()[0]

    @_sent_as_members
    def update(self, *others: Iterable[str]) -> None:
        """Adds the members of the others."""
        self.members.update(dict.fromkeys(itertools.chain(*map(sorted_if_set, others))))

    @_sent_as_members
    def difference_update(self, *others: Iterable[str]) -> None:
        """Removes the members of the others."""
        for member in list(itertools.chain(*others)):
            self.members.pop(member, None)

    @_sent_as_members
    def intersection_update(self, other: Iterable[str], *others: Iterable[str]) -> None:
        """Keeps only the members that all the others have too."""
        self.difference_update(self.members.keys() - set(other).intersection(*others))

    @_sent_as_members
    def symmetric_difference_update(self, other: Iterable[str]) -> None:
        """Removes the members that ``other`` has too, and adds its remaining ones."""
        for member in dict.fromkeys(sorted_if_set(other)):
            if not self.discard(member):
                self.add(member)

    @command
    def clear(self) -> None:
        """Empties the set."""
        self.members.clear()

    @query
    def __contains__(self, member: str) -> bool:  # type: ignore[override]
        return member in self.members

    @query
    def __len__(self) -> int:
        return len(self.members)

    @query
    def copy(self) -> list[str]:
        """Returns the contents of the set as a list."""
        return list(self.members)

    def __iter__(self) -> Iterator[str]:
        return iter(self.members)

    @classmethod
    def _from_iterable(cls, members: Iterable[Any]) -> Any:
        return Set(dict.fromkeys(members))  # A command could not rely on the order of a built-in set.

    def issubset(self, other: Iterable[str]) -> bool:
        """Reports whether ``other`` has every member."""
        return self.members.keys() <= set(other)

    def issuperset(self, other: Iterable[str]) -> bool:
        """Reports whether every item of ``other`` is a member."""
        return self.members.keys() >= set(other)

    def union(self, *others: Iterable[str]) -> MutableSet[str]:
        """Returns a new set with the members of this one and of the others."""
        return self._changed_copy(Set.update, others)

    def intersection(self, *others: Iterable[str]) -> MutableSet[str]:
        """Returns a new set with the members that all the others have too."""
        return self._changed_copy(Set.intersection_update, (self, *others))

    def difference(self, *others: Iterable[str]) -> MutableSet[str]:
        """Returns a new set with the members that the others lack."""
        return self._changed_copy(Set.difference_update, others)

    def symmetric_difference(self, other: Iterable[str]) -> MutableSet[str]:
        """Returns a new set with the members that are in exactly one of the two."""
        return self._changed_copy(Set.symmetric_difference_update, (other,))

    def _changed_copy(self, change: Callable[..., None], others: tuple[Iterable[str], ...]) -> Set:
        result = Set(dict(self.members))
        change(result, *others)
        return result


def _get_item(self: Any, index: int) -> Any:
    return self.items[index]


def _set_item(self: Any, index: int, value: Any) -> None:
    self.items[index] = value


def _delete_item(self: Any, index: int) -> None:
    del self.items[index]


def _extend(self: Any, values: list[Any]) -> None:
    self.items.extend(values)


def _contains_nan(value: Any) -> bool:
    return any(map(_contains_nan, value)) if isinstance(value, (list, tuple)) else isinstance(value, float) and math.isnan(value)


@replicated
@dataclass(eq=False)
class List(_Holds[_V], MutableSequence[_V]):
    """A replicated list."""

    items: list[Any] = field(default_factory=list)
    __oarlock_remote__ = _collection_calls.LIST

    @overload
    def __setitem__(self, index: int, value: _V) -> None: ...
    @overload
    def __setitem__(self, index: slice, value: Iterable[_V]) -> None: ...
    @sent_as(_set_item)
    @command
    def __setitem__(self, index: Union[int, slice], value: Any) -> None:
        self.items[index] = value

    @sent_as(_delete_item)
    @command
    def __delitem__(self, index: Union[int, slice]) -> None:
        del self.items[index]

    @command
    def _set_slice(self, bounds: _Bounds, values: list[Any]) -> None:
        self.items[slice(*bounds)] = values

    @command
    def _delete_slice(self, bounds: _Bounds) -> None:
        del self.items[slice(*bounds)]

    @command
    def append(self, value: _V) -> None:
        """Adds an item at the end."""
        self.items.append(value)

    @sent_as(_extend)
    @command
    def extend(self, values: Iterable[_V]) -> None:
        """Adds several items at the end."""
        self.items.extend(list(values))

    @command
    def insert(self, index: int, value: _V) -> None:
        """Inserts an item before ``index``."""
        self.items.insert(index, value)

    @command
    def pop(self, index: int = -1) -> _V:
        """Removes and returns an item."""
        return self.items.pop(index)

    @command
    def remove(self, value: Any) -> None:
        """Removes the first item that equals ``value``."""
        self.items.remove(value)

    @command
    def reverse(self) -> None:
        """Reverses the order of the items."""
        self.items.reverse()

    @command
    def sort(self, *, reverse: bool = False) -> None:
        """Sorts the items. If they cannot be compared, the list stays as it is."""
        # Refuse NaN, and sort a copy. The place of a NaN and the order after a failed sort depend on the version of
        # Python.
        if _contains_nan(self.items):
            raise ValueError("a list that contains NaN has no order")
        self.items[:] = sorted(self.items, reverse=reverse)

    @command
    def clear(self) -> None:
        """Removes all items."""
        self.items.clear()

    @overload
    def __getitem__(self, index: int) -> _V: ...
    @overload
    def __getitem__(self, index: slice) -> Union[list[_V], Any]: ...
    @sent_as(_get_item)
    @query
    def __getitem__(self, index: Union[int, slice]) -> Any:
        return self.items[index]

    @query
    def _get_slice(self, bounds: _Bounds) -> list[Any]:
        return self.items[slice(*bounds)]

    @query
    def __contains__(self, value: Any) -> bool:
        return value in self.items

    @query
    def __len__(self) -> int:
        return len(self.items)

    @query
    def index(self, value: Any, start: int = 0, stop: int = sys.maxsize) -> int:
        """Returns the position of the first item that equals ``value``."""
        return self.items.index(value, start, stop)

    @query
    def count(self, value: Any) -> int:
        """Returns the number of items that equal ``value``."""
        return self.items.count(value)

    @query
    def copy(self) -> list[_V]:
        """Returns a list with all items."""
        return list(self.items)

    def __iter__(self) -> Iterator[_V]:
        return iter(self.items)

    def __eq__(self, other: object) -> bool:
        return self.items == list(other) if isinstance(other, (list, List)) else NotImplemented

    def __add__(self, other: Iterable[Any]) -> list[Any]:
        return [*self.items, *other]


def _get_first(self: Any) -> Any:
    return _item_of(self._take_entry())


def _item_of(entry: Optional[tuple[Any, ...]]) -> Any:
    if entry is None:
        # This text can be part of a replicated result: do not reword it.
        raise IndexError("the queue is empty")
    return entry[-1]


class _QueueMethods(_Holds[_V]):
    """What Queue and PriorityQueue share. An entry is a tuple of an item's position and the item."""

    __oarlock_remote__ = _collection_calls.QUEUE

    @sent_as(_get_first)
    @command
    def get(self, *, timeout: Optional[float] = NO_WAIT) -> _V:
        """Removes and returns the first item. Without ``timeout``, raises IndexError if the queue is empty.

        With ``timeout``, waits for an item for that many seconds, or forever if it is None, and then raises Empty.
        Outside a cluster, and inside a command, ``get`` never waits.

        If a call times out or is cancelled just as it takes an item, the item is put back.
        """
        if timeout is not NO_WAIT and len(self) == 0:
            raise Empty("the queue is empty")
        return _item_of(self._remove_entry())

    @query
    def _wait_for_item(self) -> bool:
        if len(self) == 0:
            raise NotYet(topic_of(self, "items"))
        return True

    def _remove_entry(self) -> Optional[tuple[Any, ...]]:
        raise NotImplementedError

    def __len__(self) -> int:
        raise NotImplementedError

    def copy(self) -> list[_V]:
        raise NotImplementedError

    def empty(self) -> bool:
        """Reports whether the queue has no items."""
        return len(self) == 0

    def qsize(self) -> int:
        """Returns the number of items."""
        return len(self)

    def __iter__(self) -> Iterator[_V]:
        return iter(self.copy())


@replicated
@dataclass
class Queue(_QueueMethods[_V]):
    """A first-in, first-out queue. ``get`` removes the item immediately, so it is lost if the consumer then crashes."""

    # The items are keyed by sequence number, so removing the first one does not shift the others.
    items: dict[int, Any] = field(default_factory=dict)
    last: int = 0

    @functools.cached_property
    def _empty_slots(self) -> int:
        """The number of items that were taken since the dict was rebuilt. Snapshots omit a cached property."""
        return 0

    @command
    def put(self, item: _V) -> int:
        """Adds an item, and returns the new length of the queue."""
        self.last += 1
        self.items[self.last] = item
        changed(topic_of(self, "items"))
        return len(self.items)

    @after_finalizing
    @command
    def _take_entry(self) -> Optional[tuple[int, Any]]:
        require_sendable(Queue.peek(self))
        return self._remove_entry()

    def _remove_entry(self) -> Optional[tuple[int, Any]]:
        if not self.items:
            return None
        # The order of the dict decides, and not that of the numbers: a subclass may have moved items.
        number = next(iter(self.items))
        item = self.items.pop(number)
        # An iterator has to skip the slots of removed items. This limit balances that cost against that of rebuilding.
        self._empty_slots += 1
        if self._empty_slots**2 > 64 * (len(self.items) + 64):
            kept, self._empty_slots = dict(self.items), 0
            self.items.clear()
            self.items.update(kept)
        return number, item

    @after_finalizing
    @command
    def _put_back(self, entry: tuple[int, Any]) -> None:
        # Add the item as a new one if a rollback has made its number invalid.
        if entry[0] in self.items or entry[0] > self.last:
            self.put(entry[1])
        else:
            self.items = dict(sorted([entry, *self.items.items()], key=operator.itemgetter(0)))
            changed(topic_of(self, "items"))

    @after_finalizing
    @command
    def clear(self) -> None:
        """Removes all items."""
        self.items.clear()

    @query
    def peek(self) -> Union[_V, Any]:
        """Returns the first item, or None."""
        return next(iter(self.items.values()), None)

    @query
    def __len__(self) -> int:
        return len(self.items)

    @query
    def copy(self) -> list[_V]:
        """Returns a list with all items, in the order in which ``get`` would return them."""
        return list(self.items.values())


@replicated
@dataclass
class PriorityQueue(_QueueMethods[_V]):
    """A queue whose first item is the one with the lowest priority. Items with equal priorities keep their order."""

    heap: list[tuple[float, int, Any]] = field(default_factory=list)  # The priority, a sequence number and the item.
    last: int = 0

    @command
    def put(self, item: _V, priority: float) -> int:
        """Adds an item, and returns the new length of the queue."""
        self._push((priority, self.last + 1, item))
        self.last += 1
        return len(self.heap)

    def _push(self, entry: tuple[float, int, Any]) -> None:
        if math.isnan(entry[0]):
            raise ValueError("a priority cannot be NaN")
        heapq.heappush(self.heap, entry)
        changed(topic_of(self, "items"))

    @command
    def _take_entry(self) -> Optional[tuple[float, int, Any]]:
        require_sendable(PriorityQueue.peek(self))
        return self._remove_entry()

    def _remove_entry(self) -> Optional[tuple[float, int, Any]]:
        return heapq.heappop(self.heap) if self.heap else None

    @command
    def _put_back(self, entry: tuple[float, int, Any]) -> None:
        # Add the item as a new one if a rollback has made its number invalid.
        if entry[1] > self.last or any(other[1] == entry[1] for other in self.heap):
            self.put(entry[2], entry[0])
        else:
            self._push(entry)

    @command
    def clear(self) -> None:
        """Removes all items."""
        self.heap.clear()

    @query
    def peek(self) -> Union[_V, Any]:
        """Returns the first item, or None."""
        return self.heap[0][2] if self.heap else None

    @query
    def __len__(self) -> int:
        return len(self.heap)

    @query
    def copy(self) -> list[_V]:
        """Returns a list with all items, in the order in which ``get`` would return them."""
        return [entry[2] for entry in sorted(self.heap)]


@replicated
@dataclass
class Counter:
    """A replicated integer counter."""

    number: int = 0

    @command
    def add(self, count: int = 1) -> int:
        """Adds ``count`` to the counter and returns the new value."""
        if abs(self.number + count) >= 1 << 63:
            # This text can be part of a replicated result: do not reword it.
            raise OverflowError("the number would not fit into 64 bits")
        self.number += count
        return self.number

    @query
    def value(self) -> int:
        """Returns the current value."""
        return self.number


@replicated
@dataclass
class Lock:
    """Named locks that expire. Expiry is measured in cluster time, which pauses while the group has no leader.

    A slow owner may not notice that its lock has expired. To guard against this, pass the fencing token returned by
    ``acquire`` to the protected resource. The resource must reject any token lower than one it has already seen.
    Tokens keep increasing after a rollback or a restore from a backup.
    """

    # Each value holds the owner, the expiry time and the fencing token.
    held: dict[str, tuple[str, float, int]] = field(default_factory=dict)
    last: int = 0
    __oarlock_remote__ = _collection_calls.LOCK

    def hold(self, name: str, seconds: float = 10, *, timeout: Optional[float] = None) -> Hold:
        """Waits for a lock, and holds it during a ``with`` or ``async with`` block::

            with locks.hold("report") as token:
                storage.write(report, fence=token)

        ``seconds`` is the lease, which is renewed in the background: if this process dies, the lock is free after that
        time. ``timeout`` limits the wait for another owner; then ``oarlock.TimeoutError`` is raised. The lock is not
        reentrant, and waiters get it in no particular order.

        If the lock is lost, the Token reports it, asyncio cancels the block, and the end of the block raises LockLost.
        """
        if running.now is not None:
            raise UsageError("a method of a replicated class cannot wait for a lock: call acquire instead of hold")
        return Hold(LocalCalls(self), name, seconds, timeout)

    @command
    def acquire(self, name: str, owner: str, seconds: float) -> int:
        """Acquires a lock, or extends it if ``owner`` already holds it.

        Returns a fencing token, a number that increases with each new owner. Returns 0 if a different owner holds the
        lock.
        """
        return self._acquire(name, owner, seconds, self.last + 1)

    @after_finalizing
    @command(replaces="acquire", version=2)
    def _acquire_with_index(self, name: str, owner: str, seconds: float) -> int:
        # Make the token at least the log index, which keeps increasing when a rollback lowers ``last``.
        return self._acquire(name, owner, seconds, max(self.last + 1, log_index()))

    def _acquire(self, name: str, owner: str, seconds: float, token: int) -> int:
        now, holder = cluster_time(), self.held.get(name)
        if holder is not None and holder[1] > now and holder[0] != owner:
            return 0
        if holder is None or holder[1] <= now:
            number = self.last = token
        else:
            number = holder[2]
        self.held[name] = (owner, now + seconds, number)
        changed(topic_of(self, f"lock {name}"))
        return number

    @command
    def release(self, name: str, owner: str) -> bool:
        """Releases a lock. Returns whether ``owner`` still held it."""
        holder = self.held.get(name)
        if holder is None or holder[0] != owner:
            return False
        del self.held[name]
        changed(topic_of(self, f"lock {name}"))
        return holder[1] > cluster_time()

    @query
    def owner(self, name: str) -> Optional[str]:
        """Returns the lock's owner as of the most recent command, or None if the lock was free."""
        holder = self.held.get(name)
        return holder[0] if holder is not None and holder[1] > cluster_time() else None

    @query
    def _watch_lease(self, name: str, expiry: Optional[float]) -> Optional[tuple[float, float]]:
        """Waits while the lease ends at ``expiry``. Returns its end and the time left, or None if the lock is free."""
        holder = self.held.get(name)
        if holder is None or not holder[1] > cluster_time():
            return None
        if holder[1] == expiry:
            raise NotYet(topic_of(self, f"lock {name}"))
        return holder[1], holder[1] - cluster_time()
