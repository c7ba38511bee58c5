"""Finds stored values that contradict a new annotation, although a snapshot can store them (design/python.md#stored-values)."""

from __future__ import annotations

import collections
import decimal
import itertools
from collections.abc import Iterable
from typing import Any

from ._objects import attributes_of
from ._types import LOOSE, SCALARS, Type


def find_misfits(state: Any, active: Type, annotated: Type) -> dict[str, str]:
    """Describes one wrong scalar for each field that is loose in ``active``. It does not look into unions."""
    loose = {t.path for t in active.walk() if t.kind == LOOSE}
    new = {inner.path for t in annotated.walk() if t.path in loose for inner in t.walk() if inner.cls is not None}
    relevant = {t.path for t in annotated.walk() if any(inner.path in new for inner in t.walk())}
    found: dict[str, str] = {}

    def visit(t: Type, value: Any) -> None:
        if type(value) not in SCALARS:
            for inner, part in _parts(t, value):
                if inner.path in relevant:
                    visit(inner, part)
        elif t.path in new and not _fits(value, t.cls):
            found.setdefault(t.where, f"a value of type {type(value).__name__} where this program declares {t.cls.__name__}")

    visit(annotated, state)
    return found


def _fits(scalar: Any, cls: type) -> bool:
    return scalar is None or cls in type(scalar).__mro__ or (isinstance(scalar, int) and cls in (float, decimal.Decimal))


def _parts(t: Type, value: Any) -> Iterable[tuple[Type, Any]]:
    if t.has_fields:
        values = value if isinstance(value, dict) else attributes_of(value)
        return ((field.type, values.get(field.name)) for field in t.fields)
    if isinstance(value, (dict, list, tuple, set, frozenset, collections.deque)):
        return zip(itertools.cycle(t.children), value.values() if isinstance(value, dict) else value)
    return ()
