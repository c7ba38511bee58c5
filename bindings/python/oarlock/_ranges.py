"""The arguments of a loop over a table, and the order of its rows (design/python.md#indexes)."""

from __future__ import annotations

import datetime
import decimal
import enum
import math
import uuid
from collections.abc import Callable, Container
from typing import Any, NamedTuple, Union

KEY_NAMES = "int, str, bytes, bool, UUID, date, datetime with a time zone, or a tuple of these"
STARTS_WITH_ADVICE = "to select the strings that begin with a text, pass it as starts_with"

Names = tuple[str, ...]  # The fields of an index.
Place = tuple[Any, ...]  # A row's values of those fields, and then its key. A bound may lack the last parts.
Rank = tuple[Any, ...]  # It sorts as one value does in an index, and begins with one of these numbers:
NAIVE_TIME, ORDINARY, NAN, NONE = range(4)


class Span(NamedTuple):
    """The arguments of ``Table.range``. With ``by``, each bound is None or a tuple."""

    start: Any = None
    stop: Any = None
    prefix: tuple[Any, ...] = ()
    reverse: bool = False
    by: Names = ()
    starts_with: Union[str, bytes, None] = None


def listed(by: Names) -> str:
    """Returns an index as a program writes it."""
    return repr(by[0] if len(by) == 1 else by)


def _checked_part(part: Any) -> Any:
    if isinstance(part, datetime.datetime) and part.utcoffset() is not None:
        return part.astimezone(datetime.timezone.utc)
    if isinstance(part, datetime.datetime) or not isinstance(part, (int, str, bytes, uuid.UUID, datetime.date)):
        raise TypeError(f"{part!r:.100} cannot be in a key of a Table: use {KEY_NAMES}")
    return part


def checked_key(key: Any) -> Any:
    """Returns a key as a replica would, or raises TypeError."""
    return tuple(map(_checked_part, key)) if isinstance(key, tuple) else _checked_part(key)


def stored_name(member: Any, active: Container[str]) -> str:
    """Returns the least active name of a member of an enum. A Flag has those of its bits."""
    members = type(member).__members__

    def name_of(one: Any) -> str:
        aliases: list[str] = [name for name, other in members.items() if other is one]
        return min(aliases, key=lambda name: (name not in active, name), default="")

    if not isinstance(member, enum.Flag):
        return name_of(member)
    bits = (bit for bit in members.values() if bit.value & member.value and not bit.value & (bit.value - 1))
    return "|".join(sorted(set(map(name_of, bits))))


def is_nan(value: Any) -> bool:
    return math.isnan(value) if isinstance(value, float) else isinstance(value, decimal.Decimal) and value.is_nan()


def mixed_times(name: str) -> TypeError:
    # This text is part of replicated results: do not reword it.
    return TypeError(
        f"cannot compare times with and without a time zone in the field {name!r}: give each bound a zone, "
        "and correct the rows in a loop by their keys"
    )


def simple_rank(value: Any) -> Rank:
    """Like ``rank``, but every enum sorts by name."""
    if value is None:
        return (NONE,)
    if isinstance(value, enum.Enum):
        return ORDINARY, stored_name(value, ())
    if isinstance(value, datetime.datetime):
        offset = value.utcoffset()
        return (NAIVE_TIME, value) if offset is None else (ORDINARY, value.replace(tzinfo=None) - datetime.datetime.min - offset)
    return (ORDINARY, value) if value == value else (NAN,)


_CONTENTS: dict[type, Callable[[Any], Any]] = {int: int.__index__, float: float.__float__, str: str.__str__}  # No enum overrides these calls.


def is_ordered_enum(cls: type) -> bool:
    """Reports whether Python compares the members of an enum as numbers or strings."""
    return issubclass(cls, enum.Enum) and issubclass(cls, (int, float, str))


def rank(value: Any) -> Rank:
    """Returns something that sorts as a value does in the index of a replica."""
    if is_ordered_enum(type(value)):
        value = next(content(value) for base, content in _CONTENTS.items() if isinstance(value, base))
    return simple_rank(value)
