"""Notices when a query reads a field or an attribute that is not active yet.

Only such a query needs a copy of the state without those values. A copy for every query would stall a large state for as
long as a rolling upgrade lasts.
"""

from __future__ import annotations

import dataclasses
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from ._objects import RESOURCES
from ._records import MODEL_SLOTS, ModelRecord
from ._types import Type, default_of

_lock = threading.RLock()  # The servers of one process share their classes.


@contextmanager
def watching(types: list[Type], initial: dict[str, Any]) -> Iterator[set[str]]:
    """Yields a set that receives each inactive name that this thread reads, unless it has its default. ``initial``
    holds the fields and attributes of a new state."""
    read: set[str] = set()
    with _lock, ExitStack() as stack:
        for t in types:
            if t.kind == "NamedTuple":  # Indexing and unpacking cannot be watched.
                read.update(t.inactive)
            elif t.kind != "TypedDict":  # A state holds all keys of a TypedDict, so none is reset.
                stack.enter_context(_watching_class(t, initial if t.path == "state" else {}, read))
        yield read


@contextmanager
def _watching_class(t: Type, initial: dict[str, Any], read: set[str]) -> Iterator[None]:
    own, get, thread = vars(t.cls).get("__getattribute__"), t.cls.__getattribute__, threading.get_ident()
    names = t.inactive | {"__dict__", *MODEL_SLOTS}

    def watch(instance: Any, name: str) -> Any:
        value = get(instance, name)
        if name in names and threading.get_ident() == thread:
            if not (t.record.has_defaults(instance, t.inactive) if isinstance(t.record, ModelRecord) else _is_initial(t.cls, initial, name, value)):
                read.add(name)
        return value

    t.cls.__getattribute__ = watch
    try:
        yield
    finally:
        if own is None:
            del t.cls.__getattribute__
        else:
            t.cls.__getattribute__ = own


def _is_initial(cls: Any, initial: dict[str, Any], name: str, value: Any) -> bool:
    if name in initial and _is_equal(value, initial[name]):
        return True
    field = cls.__dataclass_fields__.get(name)
    if field is None:
        return isinstance(value, RESOURCES) or value is getattr(cls, name, dataclasses.MISSING)
    default, constant = default_of(field)
    return default is not None and constant and type(value) is type(default()) and value == default()


def _is_equal(first: Any, second: Any) -> bool:
    try:
        return type(first) is type(second) and bool(first == second)
    except Exception:  # Count values as different if they refuse a comparison, as arrays do.
        return False
