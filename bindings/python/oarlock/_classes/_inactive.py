"""Notices when a query reads, or a command has changed, a field or an attribute that is not active yet.

Only such a query needs a copy of the state without those values. A copy for every query would stall a large state for as
long as a rolling upgrade lasts.
"""

from __future__ import annotations

import dataclasses
import itertools
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Optional

from .._locks import changing_classes
from .._values._codecs import empty_value, initial_value
from .._values._empty_fields import collecting, is_default
from .._values._objects import RESOURCES, attributes_of
from .._values._records import FIELDS_SET, MODEL_SLOTS, ModelRecord, watched_fields
from .._values._state import Writer
from .._values._types import SCALARS, Field, Type, default_of
from ._ordinary_classes import is_ordinary

# Above these figures, hiding the inactive fields costs more than a few milliseconds.
COPY_SECONDS_MAX = 0.005
WATCHED_READS_MAX = 20_000
SLOW_COPIES_MIN = 3  # One slow copy may be due to generating code, or to the garbage collector.


def nested_initial_values(root: Type, types: list[Type]) -> dict[str, dict[str, Any]]:
    """Returns, by path and name, the initial values of the inactive fields in ``types``, except those of ``root``. It
    leaves out what only a constructor can tell."""
    declared = {t.path: t for t in root.walk()}
    found: dict[str, dict[str, Any]] = {t.path: {} for t in types}
    for t in types:
        code = getattr(getattr(t.cls, "__post_init__", None), "__code__", None)
        names = t.inactive.difference(code.co_names if code else ())
        for field in declared[t.path].fields:
            if t.path != root.path and field.name in names and not field.omissible:
                with suppress(Exception), collecting():  # A factory may work only inside a command. The value then counts as unknown.
                    found[t.path][field.name] = initial_value(field)
    return found


class HiddenFields:
    """The ``types`` whose inactive fields queries must not see, and what hiding them costs."""

    def __init__(self, types: list[Type]) -> None:
        self.types = types
        self._slow_copies, self._is_slow = 0, False

    @contextmanager
    def watching(self, initial: dict[str, dict[str, Any]]) -> Iterator[set[str]]:
        """Yields a set that receives each inactive name that this thread reads, unless it has its default. ``initial``
        holds the known initial values, by path and name."""
        read: set[str] = set()
        counter = itertools.count()
        with changing_classes, ExitStack() as stack:
            stack.callback(watched_fields.clear)
            for t in self.types:
                watched_fields[t.cls] = t.inactive.union(watched_fields.get(t.cls, ()))
                if t.kind == "NamedTuple":  # Indexing and unpacking cannot be watched.
                    read.update(t.inactive)
                elif t.kind != "TypedDict":  # A state holds all keys of a TypedDict, so none is reset.
                    stack.enter_context(_watching_class(t, initial[t.path], read, counter))
            yield read
        self._is_slow |= next(counter) > WATCHED_READS_MAX

    @contextmanager
    def copying(self) -> Iterator[None]:
        """Measures a block that copies the state."""
        started = time.thread_time()
        yield
        self._slow_copies = self._slow_copies + 1 if time.thread_time() - started > COPY_SECONDS_MAX else 0
        self._is_slow |= self._slow_copies >= SLOW_COPIES_MIN

    def advice(self) -> list[str]:
        """Returns the texts for the server's status."""
        if not self._is_slow:
            return []
        names = ", ".join(sorted(f"{t.where}.{name}" for t in self.types for name in t.inactive))
        return [
            f"hiding the fields that are not active yet ({names}) slows queries down; if commands write them only in a new "
            "method, or in a new version of a method, pass show_inactive_fields=True to @oarlock.replicated"
        ]


@contextmanager
def _watching_class(t: Type, initial: dict[str, Any], read: set[str], counter: Iterator[int]) -> Iterator[None]:
    own, get, thread = vars(t.cls).get("__getattribute__"), t.cls.__getattribute__, threading.get_ident()
    names = t.inactive | {"__dict__", *MODEL_SLOTS}
    is_element = "[" in t.path  # A copy of any other model takes its inactive fields from the initial state.

    def watch(instance: Any, name: str) -> Any:
        next(counter)
        value = get(instance, name)
        if name in names and threading.get_ident() == thread:
            if isinstance(t.record, ModelRecord):
                is_initial = t.record.has_defaults(instance, t.inactive, may_be_set=is_element and name != FIELDS_SET)
            else:
                is_initial = _is_initial(t, initial, name, value)
            if not is_initial:
                read.add(name)
        return value

    t.cls.__getattribute__ = watch  # Descriptors would miss vars(self).
    try:
        yield
    finally:
        if own is None:
            del t.cls.__getattribute__
        else:
            t.cls.__getattribute__ = own


def _is_initial(t: Type, initial: dict[str, Any], name: str, value: Any) -> bool:
    if name == "__dict__":
        return all(inner in value and _is_initial(t, initial, inner, value[inner]) for inner in t.inactive)
    if name in initial and is_equal(value, initial[name]):
        return True
    field = t.cls.__dataclass_fields__.get(name) if t.layout is None else None
    if field is None:
        return isinstance(value, RESOURCES) or value is getattr(t.cls, name, dataclasses.MISSING)
    default, constant = default_of(field)
    return default is not None and constant and type(value) is type(default()) and value == default()


def is_equal(first: Any, second: Any) -> bool:
    """Compares all data of two values, as far as they allow that."""
    try:
        cls = type(first)
        if cls is type(second) and cls not in SCALARS and (dataclasses.is_dataclass(cls) or is_ordinary(cls)):  # Its == may ignore some data.
            ours, theirs = attributes_of(first), attributes_of(second)
            return ours.keys() == theirs.keys() and all(is_equal(ours[name], theirs[name]) for name in ours)
        return type(first) is type(second) and (isinstance(first, RESOURCES) or bool(first == second))
    except Exception:  # Count values as different if they refuse a comparison, as arrays do.
        return False


def inactive_values(t: Type, instance: Any) -> dict[str, Any]:
    """Returns what an object holds in its inactive fields and attributes."""
    own = attributes_of(instance) if t.record is None else t.record.values(instance, dict.fromkeys(t.inactive, ""))
    return {name: own[name] for name in t.inactive if name in own}


def _is_unwritten(field: Optional[Field], value: Any) -> bool:
    """An inactive field of attrs has its default if a command has created the object, and is empty after a restore."""
    if field is None or field.declared is None:
        return False
    with collecting():
        return is_default(field.declared, value) or is_equal(value, empty_value(field.type))


class InactiveWrites:
    """The positions at which inactive values hold data, and those at which such data was discarded. They are notes and
    not problems, because a program may fill a new field in existing commands, and need only the later values."""

    def __init__(self) -> None:
        self.written: set[str] = set()
        self._discarded: set[str] = set()

    def find(self, root: Type, objects: Iterable[tuple[Type, Any, dict[str, Any]]], unchanged: dict[str, bytes]) -> None:
        """Compares objects with their initial values. ``unchanged`` holds the fingerprints with which the outermost
        object began, because its constructor may give another value each time."""
        settled = set(self.written)
        offered = {(t.cls, field.name): field for t in root.walk() for field in t.fields if field.offered}
        for t, instance, initial in objects:
            for name, value in inactive_values(t, instance).items():
                if name not in initial or is_equal(value, initial[name]) or (where := f"{t.where}.{name}") in settled:
                    continue
                if any(_is_unwritten(offered.get((base, name)), value) for base in t.cls.__mro__):
                    continue
                fingerprint = Writer(root, {}).fingerprint(value)
                if not fingerprint:  # A lock or a function holds no data, but a defaultdict with a lambda does.
                    settled.add(where)
                    if isinstance(value, (dict, list)) or dataclasses.is_dataclass(value):
                        self.written.add(where)
                elif fingerprint not in (Writer(root, {}).fingerprint(initial[name]), t.path == root.path and unchanged.get(name)):
                    settled.add(where)
                    self.written.add(where)

    def discard(self) -> None:
        """Records that the values in ``written`` were reset."""
        self._discarded |= self.written
        self.written.clear()

    def is_discarded(self, where: str) -> bool:
        """Reports whether a note already names the loss at a position."""
        return where in self._discarded

    def add_discarded(self, where: str) -> None:
        """Records that a command's write was reset at once."""
        self._discarded.add(where)

    def notes(self) -> list[str]:
        """Returns the texts for the server's status."""
        notes = [
            f"commands have written to {where}, which is not active yet, so a restart or its activation discards the values; "
            "if you need them, write it only in a new method, or in a new version of a method"
            for where in sorted(self.written)
        ]
        return notes + [
            f"the values that commands wrote to {where} before it was active were discarded; "
            "if you need them, write them again once it is active, or fill it in the migration of a new version"
            for where in sorted(self._discarded)
        ]
