"""Watches, as callers see them (design/tables.md#watches)."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TYPE_CHECKING, Any, Generic, Optional, TypeVar

from ._classes._replicated import Method, query
from ._classes._watches import TABLE
from ._connection import Options, Target
from ._consistency import Consistency
from ._errors import TimeoutError
from ._links import run

if TYPE_CHECKING:
    from typing_extensions import ParamSpec  # Python 3.9 lacks it, and type checkers need no installed package.

    P = ParamSpec("P")

K = TypeVar("K")
V = TypeVar("V")

RENEWAL_SECONDS = 5.0  # A reader waits for so long before it renews its position.


@dataclasses.dataclass(frozen=True)
class RowChange(Generic[K, V]):
    """A row of a listing, or what one entry has done to one row. Changes are sorted by entry, and then by key."""

    index: int
    """The log index of the entry, or 0 in a listing."""
    key: K
    row: V
    """None if ``deleted`` is true."""
    deleted: bool
    old: Optional[V]
    """The replaced or deleted row, if ``has_old`` is true."""
    has_old: bool
    """False for a new key, and without ``old=True``."""


@dataclasses.dataclass(frozen=True)
class Changes(Generic[K, V]):
    """A batch of a watch. To keep a copy of the range, discard your rows if ``reset`` is true, and then apply ``rows``."""

    reset: bool
    """A listing begins: in the first batch without a position, after a rollback, a restore, an upgrade or ``clear``, and if
    the position is too old or belongs to another range."""
    rows: list[RowChange[K, V]]
    """It may be empty."""
    exact: bool
    """You have exactly the rows that the range had after the entry ``index``. That is false until the listing is complete,
    and in the middle of an entry that needs several batches."""
    index: int
    position: str
    """Continues after this batch, as the argument ``after``. It is valid on every server, and can hold keys of the range."""


class Watch(Generic[K, V]):
    """What a caller gets from a method that is marked with ``watch``. A loop over it yields the selected rows, and then each
    of their changes once. With ``oarlock.aio``, use ``async for``.

    The first batch includes every write that was acknowledged before the loop. Only that batch has the caller's timeout: the
    loop then continues through elections and outages. While nothing changes, an empty batch comes about every 5 seconds.
    """

    def __init__(self, target: Target, method: Method, arguments: tuple[Any, ...], named: dict[str, Any], after: str = "", old: bool = False) -> None:
        self._target, self._method, self._arguments, self._named, self._after, self._old = target, method, arguments, named, after, old

    def using(self, *, after: Optional[str] = None, old: Optional[bool] = None) -> Watch[K, V]:
        """Returns the same watch with other options. ``after`` is the position of the last batch that you have applied.
        With ``old``, changes also have the rows that they have replaced."""
        if after is not None and not isinstance(after, str):
            raise TypeError(f"after must be the position of a batch, and not {type(after).__name__}: pass after=batch.position")
        options = self._after if after is None else after, self._old if old is None else old
        return Watch(self._target, self._method, self._arguments, self._named, *options)

    def __iter__(self) -> Iterator[Changes[K, V]]:
        if self._target.link.is_async:
            raise TypeError("this watch is for asyncio: use `async for`")
        batch = None
        while True:
            yield (batch := run(self._follow(batch)))

    async def __aiter__(self) -> AsyncIterator[Changes[K, V]]:
        if not self._target.link.is_async:
            raise TypeError("this watch would block the event loop: use `for`, or connect with oarlock.aio")
        batch = None
        while True:
            yield (batch := await self._follow(batch))

    async def _follow(self, last: Optional[Changes[K, V]]) -> Changes[K, V]:
        local = self._target.options.local
        if last is None:
            return await self._ask(self._after, False, Options(self._target.timeout, local=local))
        with contextlib.suppress(TimeoutError):  # Any later state will do, so this needs no round of heartbeats.
            return await self._ask(last.position, True, Options(RENEWAL_SECONDS, Consistency.bounded(min_index=max(last.index, 1)), local))
        # The renewal is linearizable, because a server that is cut off would report no change for ever.
        return await self._ask(last.position, False, Options(None, local=local))

    async def _ask(self, after: str, waits: bool, options: Options) -> Changes[K, V]:
        arguments = (after, waits, self._old), *self._arguments
        reset, exact, last, position, changes = await self._target.connection.call(self._method, arguments, self._named, options)
        rows = [RowChange(index, key, new[0] if new else None, not new, old[0] if old else None, bool(old)) for index, key, old, new in changes]
        return Changes(reset, rows, exact, last, position)


def watch(table: str) -> Callable[[Callable[P, Iterator[tuple[K, V]]]], Callable[P, Watch[K, V]]]:
    """Marks a method of a ``replicated`` class that selects rows of a Table, so that callers can follow them::

        @oarlock.watch("orders")
        def orders_of(self, customer: str) -> Iterator[tuple[tuple[str, int], Order]]:
            return self.orders.range(prefix=(customer,))

        for batch in shop.orders_of("ada"): ...

    ``table`` is the name of the field. The method follows the rules of a query, and must return a ``range`` of that table,
    without ``by`` and ``reverse``. Callers get a ``Watch``. An object without a server just returns the range.
    """
    if not isinstance(table, str):
        raise TypeError('watch needs the name of a Table, as in @oarlock.watch("orders")')

    def mark(method: Any) -> Any:
        marked = query(method)
        vars(marked)[TABLE] = table
        return marked

    return mark
