"""Warns of the results of a replicated class that differ between oarlock 0.3.0 and a new cluster (decision 108)."""

from __future__ import annotations

import collections
import enum
import inspect
import logging
import warnings
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Optional

from ._call_search import find_redirections
from ._forms import FORMS
from ._initial import InitialStates
from ._objects import attributes_of
from ._running import LEVEL_MAX, Group, following
from ._types import SCALARS, Type

log = logging.getLogger("oarlock")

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

    def warn_of_initial_values(self) -> None:
        """Names each field and attribute that starts with another value than it did."""
        self._warn(lambda: _initial_values(self._root))

    def _warn(self, find: Callable[[], Iterable[str]]) -> None:
        try:
            texts = list(find())
        except Exception:  # The search runs constructors, which can raise anything.
            log.warning("cannot compare the results of %s with those of oarlock 0.3.0", self._root.where, exc_info=True)
            return
        for text in texts:
            if text not in self._shown:
                self._shown.add(text)
                _show(text)


def _show(text: str) -> None:
    """Issues a warning at the application's line. A filter can hide it, but cannot turn it into an exception."""
    frame = inspect.currentframe()
    assert frame is not None
    while frame.f_back is not None and frame.f_globals.get("__package__") == __package__:
        frame = frame.f_back
    file, line = frame.f_code.co_filename, frame.f_lineno
    try:
        warnings.warn_explicit(text, RuntimeWarning, file, line, frame.f_globals.get("__name__", file))
    except RuntimeWarning as warning:
        warnings.showwarning(warning, RuntimeWarning, file, line, None, None)


def _inner_calls(root: Type, packages: frozenset[str]) -> Iterator[str]:
    for caller, called, newest in find_redirections(root, packages):
        yield (
            f"{caller} calls {called}, which runs {newest} on a new cluster and in a unit test, but ran {called} with oarlock 0.3.0. "
            f"To keep the old result, move the body of {called} into a method without a decorator, and call that. {_ACCEPT} "
            f"{_NEW_VERSION} of the command: @oarlock.command(replaces=..., version=...)"
        )


class _Item(NamedTuple):
    """A value in a state, without the values inside it."""

    cls: Optional[type]  # It is None for a further reference to a value.
    text: str


def _outline(root: Type, state: Any) -> dict[str, list[_Item]]:
    """Returns the values of each field and attribute, in all objects that have it. It calls no method of the application."""
    items: dict[str, list[_Item]] = collections.defaultdict(list)
    local = {t.cls: t.local for t in root.walk() if t.kind == "object"}
    seen: dict[int, str] = {}

    def visit(where: str, value: Any) -> None:
        cls = type(value)
        if cls in SCALARS or cls in FORMS:
            items[where].append(_Item(cls, repr(value)))
        elif isinstance(value, enum.Enum):
            items[where].append(_Item(cls, f"{cls.__name__}.{value._name_}"))
        elif id(value) in seen:
            items[where].append(_Item(None, f"an object that {seen[id(value)]} already holds"))
        elif isinstance(value, (dict, list, tuple, set, frozenset, collections.deque)):
            if not isinstance(value, (tuple, frozenset)):
                seen[id(value)] = where
            items[where].append(_Item(cls, f"a {cls.__name__} of length {len(value)}"))
            for inner in [part for pair in value.items() for part in pair] if isinstance(value, dict) else value:
                visit(where, inner)
        else:
            items[where].append(_Item(cls, f"a {cls.__name__}"))
            if hasattr(cls, "__dataclass_fields__"):
                if not cls.__dataclass_params__.frozen:
                    seen[id(value)] = where
                for name, inner in attributes_of(value).items():
                    if name not in local.get(cls, ()):
                        visit(f"{where}.{name}", inner)

    visit(root.where, state)
    return items


def _initial_values(root: Type) -> Iterator[str]:
    initial = InitialStates(root, strict=False)  # Use a new one: it caches what it learns from a module that is still loading.
    with following(Group(0)):
        constructed = _outline(root, root.cls())
    old = _outline(root, initial.create(0))
    if constructed == old:
        return
    new = _outline(root, initial.create(LEVEL_MAX))
    constructs = any(t.constructed for t in root.walk())
    for where, items in new.items():
        # Skip the values that differ between any two states, such as a start time.
        stable = ((item, before) for item, again, before in zip(items, constructed[where], old[where]) if item == again)
        item, before = next(((item, before) for item, before in stable if item != before), (None, None))
        if item is None or before is None:
            continue
        if item.cls is None:
            edit = "give each place its own object"
        elif item.cls is before.cls and constructs:
            edit = f"let the constructor produce {before.text}; 0.3.0 ran __post_init__ twice"
        else:
            edit = f"write {before.text} in its initial value"
        yield (
            f"{where} starts with {item.text} on a new cluster, but started with {before.text} with oarlock 0.3.0. "
            f"To keep the old result, {edit}. {_ACCEPT} {_NEW_VERSION} of the class, whose @oarlock.migration sets the value"
        )
