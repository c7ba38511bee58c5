"""How the collections treat values that only a command can give them, such as tuples and built-in sets."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from .._msgpack import pack
from .._running import running
from .._values._codecs import encoder
from .._values._types import ANY

# This text can be part of a replicated result: do not reword it.
ITEM_STAYS = "the first item stays in the queue, because it cannot be sent ({}): add a command that removes it with get(), or discard all items with clear()"


def equal_as_sent(first: Any, second: Any) -> bool:
    """Compares two values as a caller sees them, for whom every tuple is a list."""
    if type(first) in (list, tuple) and type(second) in (list, tuple):
        return len(first) == len(second) and all(map(equal_as_sent, first, second))
    if type(first) is dict and type(second) is dict:
        return first.keys() == second.keys() and all(equal_as_sent(item, second[key]) for key, item in first.items())
    return bool(first == second)


def in_order(members: Iterable[str]) -> list[str]:
    """Sorts a built-in set, whose order differs between processes. Other iterables keep their order."""
    return sorted(members, key=str) if type(members) in (set, frozenset) else list(members)


def sorted_if_set(members: Any) -> Any:
    """Replaces a built-in set, whose order differs between servers, with a sorted one."""
    if type(members) in (set, frozenset) and not running.rules.has_simple_collections:
        return dict.fromkeys(in_order(members)).keys()
    return members


def require_sendable(item: Any) -> None:
    """Raises TypeError if an item of a queue could not reach its caller."""
    if not running.rules.has_simple_collections:
        try:
            pack(encoder(ANY)(item), -2)
        except (TypeError, ValueError) as error:
            raise TypeError(ITEM_STAYS.format(error)) from None
