"""Warns of the results of a replicated class that differ between servers, after a restore, or between oarlock 0.3.0 and
a new cluster (design/python.md#levels)."""

from __future__ import annotations

import collections
import contextlib
import datetime
import itertools
import logging
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Optional

from .._running import LEVEL_MAX
from .._values._forms import FORMS
from .._values._objects import attributes_of
from .._values._state import Writer
from .._values._subclasses import class_name, find_class
from .._values._types import ANY, SCALARS, Type
from .._warnings import show_warning
from . import _lower_levels
from ._call_search import find_redirections
from ._changing_queries import changed_fields
from ._determinism import varying_values
from ._inference import Program
from ._outside_state import broken_locals, changed_variables
from ._references import fragile_references

log = logging.getLogger("oarlock")

ITEMS_MAX = 100  # Only so many items of each container are compared, so that a large default does not slow an import.

_CONTAINERS = (dict, list, tuple, set, frozenset, collections.deque)
_WITH_0_3_0 = "with those of oarlock 0.3.0"
_ACCEPT = "To accept the new result, pass strict=True to @oarlock.replicated."
_NEW_VERSION = "On an existing cluster, an edit that changes a result needs a new version"


class ChangedResults:
    """The warnings for one class. None of them raises an exception, because the class ran without them."""

    def __init__(self, root: Type, packages: frozenset[str]) -> None:
        self._root, self._packages = root, packages
        self._shown: set[str] = set()

    def warn_of_inner_calls(self) -> None:
        """Names each call that runs another version of a command than it did."""
        self._warn(lambda: _inner_calls(self._root, self._packages))

    def warn_of_mistakes(self, program: Program) -> None:
        """Names what differs between servers, and what a restore loses (design/python.md#common-mistakes)."""
        self._warn(lambda: fragile_references(program), "before and after a restore")
        self._warn(lambda: varying_values(program), "between servers")
        self._warn(lambda: changed_fields(program), "between servers")
        self._warn(lambda: broken_locals(self._root, program.state), "before and after a restore")
        self._warn(lambda: changed_variables(program), "before and after a restore")

    def create_initial_state(self, constructed: Callable[[Any], None]) -> Any:
        """Creates the initial state of level 1, and names each field whose value that converts. ``constructed`` gets
        the first instance.

        It compares the two instances that this creates anyway. A further one would advance a counter or a random
        generator in a default, and so change the state with which a replica starts.
        """
        outlines: list[_Outline] = []

        def observe(state: Any) -> None:
            with self._logging_failure():
                outlines.append(_Outline(self._root, state))

        def observe_first(state: Any) -> None:
            constructed(state)
            observe(state)

        observe(state := _lower_levels.initial_state(self._root, observe_first))
        if len(outlines) == 2:
            self._warn(lambda: _initial_values(*outlines))
        return state

    @contextlib.contextmanager
    def _logging_failure(self, compared: str = _WITH_0_3_0) -> Iterator[None]:
        try:
            yield
        except Exception:  # The application's own containers and time zones can raise anything.
            log.warning("cannot compare the results of %s %s", self._root.where, compared, exc_info=True)

    def _warn(self, find: Callable[[], Iterable[str]], compared: str = _WITH_0_3_0) -> None:
        texts = []
        with self._logging_failure(compared):
            texts = list(find())
        for text in texts:
            if text not in self._shown:
                self._shown.add(text)
                show_warning(text)


def _inner_calls(root: Type, packages: frozenset[str]) -> Iterator[str]:
    for caller, called, newest in find_redirections(root, packages):
        yield (
            f"{caller} calls {called}, which runs {newest} on a new cluster and in a unit test, but ran {called} with oarlock 0.3.0. "
            f"To keep the old result, move the body of {called} into a method without a decorator, and call that. {_ACCEPT} "
            f"{_NEW_VERSION} of the command: @oarlock.command(replaces=..., version=...)"
        )


class _Item(NamedTuple):
    """A value in a state, without the values inside it."""

    where: str
    cls: Optional[type]  # It is None for a further reference to a value.
    text: str = ""  # It is empty for a scalar, which ``scalar`` holds.
    scalar: Any = None

    def __str__(self) -> str:
        return self.text or repr(self.scalar)

    def is_converted_to(self, old: _Item) -> bool:
        """Ignores unequal scalars, because two runs of a constructor may produce them, as for a start time."""
        if self.text:
            return bool(old.text) and self.cls is not old.cls and old.cls is not None
        if old.text or (self.cls is old.cls and self.cls in SCALARS):
            return False
        return bool(self.scalar == old.scalar) and str(self) != str(old)


class _Outline:
    """The values in the fields of a state. It keeps no object of the state alive."""

    def __init__(self, root: Type, state: Any) -> None:
        self.items: dict[tuple[Any, ...], _Item] = {}  # A key is a field's name, followed by names and positions inside it.
        self.unstorable: set[str] = set()  # These fields are converted at every level, because a snapshot cannot store them.
        # Leave out each ordinary class, Sequence and Mapping, because oarlock 0.3.0 refused them.
        objects = (t for t in root.walk() if t.kind == "object" and t.layout is None)
        self._fields = {t.cls: [f for f in t.fields if not any(part.abstract for part in f.type.walk())] for t in objects}
        self._seen: dict[int, str] = {}
        self._visit((), root.where, state)

    def _visit(self, path: tuple[Any, ...], where: str, value: Any) -> None:
        cls = type(value)
        if path and not _can_store(value):
            self.unstorable.add(path[0])
        elif cls in SCALARS or cls in FORMS:
            self.items[path] = _Item(where, cls, scalar=value)
        elif id(value) in self._seen:
            self.items[path] = _Item(where, None, f"an object that {self._seen[id(value)]} already holds")
        elif cls in self._fields:
            self.items[path] = _Item(where, cls, f"a {cls.__name__}")
            if not cls.__dataclass_params__.frozen:
                self._seen[id(value)] = where
            attributes = attributes_of(value)
            for field in self._fields[cls]:
                self._visit((*path, field.name), f"{where}.{field.name}", attributes.get(field.name))
        elif issubclass(cls, _CONTAINERS):
            self.items[path] = _Item(where, cls, f"a {cls.__name__} of length {len(value)}")
            if not issubclass(cls, (tuple, frozenset)):
                self._seen[id(value)] = where
            for position, item in enumerate(itertools.islice(value.items() if issubclass(cls, dict) else value, ITEMS_MAX)):
                for side, inner in enumerate(item if issubclass(cls, dict) else [item]):
                    self._visit((*path, position, side), where, inner)


def _can_store(value: Any) -> bool:
    """Reports whether a snapshot can store a value that a call accepts, apart from the values inside it."""
    cls = type(value)
    if cls in (datetime.datetime, datetime.time):
        return bool(Writer(ANY, {}, LEVEL_MAX).fingerprint(value))
    return not issubclass(cls, _CONTAINERS) or cls.__module__ in ("builtins", "collections") or find_class(class_name(cls)) is cls


def _initial_values(new: _Outline, old: _Outline) -> Iterator[str]:
    named = set()
    for path, item in new.items.items():
        before = old.items.get(path)
        if before is None or item.where in named or not item.is_converted_to(before) or path[0] in new.unstorable:
            continue
        named.add(item.where)
        edit = "give each place its own object" if item.cls is None else f"write {before} in its initial value"
        yield (
            f"{item.where} starts with {item} on a new cluster, but started with {before} with oarlock 0.3.0. "
            f"To keep the old result, {edit}. {_ACCEPT} {_NEW_VERSION} of the class, whose @oarlock.migration sets the value"
        )
