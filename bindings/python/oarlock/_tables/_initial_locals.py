"""Finds the local attributes that the constructor of the outermost object leaves empty for ``after_restore``
(design/python.md#local-attributes)."""

from __future__ import annotations

import collections
import contextlib
import datetime
import decimal
import fractions
import functools
import inspect
import threading
from collections.abc import Callable, Iterator
from typing import Any, Optional

from .._values._after_restore import is_marked
from .._values._objects import attributes_of
from .._values._types import Type

CONTAINERS = (dict, list, set, collections.deque, bytearray)
# None and False are not among these, because they often stand for a connection that is not open yet.
IMMUTABLES = (int, float, decimal.Decimal, fractions.Fraction, datetime.timedelta, str, bytes, tuple, frozenset)


def is_empty(value: Any) -> bool:
    """Reports whether a value is a container without items, or zero. It runs no code of the application."""
    if type(value) in IMMUTABLES:
        return not value
    return any(issubclass(type(value), base) and base.__len__(value) == 0 for base in CONTAINERS)


def local_value(instance: Any, name: str) -> Any:
    """Returns None for a missing attribute. It does not compute a property."""
    own = {**attributes_of(instance), **(getattr(instance, "__pydantic_private__", None) or {})}
    return own[name] if name in own else inspect.getattr_static(type(instance), name, None)


class InitialLocals:
    """Watches a construction that happens anyway. A further one could advance a counter, and so change the state."""

    def __init__(self, root: Type) -> None:
        self._root = root
        self._thread = 0  # That of the construction.
        self._constructions = 0  # It also counts the second one as soon as that has called a marked method.
        self._after_call: Optional[dict[str, Any]] = None  # The sizes after the last call of a marked method.
        self.empty: dict[str, Any] = {}  # The empty values, by name. A container that was filled is replaced with a new one.

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        """Surrounds two constructions. The block must pass the first object to ``constructed``."""
        bases = self._root.cls.__mro__ if self._root.local else ()
        methods = [(base, name, member) for base in bases for name, member in vars(base).copy().items() if is_marked(member)]
        self._thread = threading.get_ident()
        try:
            for base, name, method in methods:
                setattr(base, name, self._watched(method))
            yield
        finally:
            self._thread = 0
            for base, name, method in methods:
                setattr(base, name, method)

    def _watched(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @functools.wraps(method)
        def watched(instance: Any, /, *arguments: Any, **named: Any) -> Any:
            if self._thread != threading.get_ident() or type(instance) is not self._root.cls:
                return method(instance, *arguments, **named)
            if self._constructions:
                self._omit_filled(instance)
                return method(instance, *arguments, **named)
            if self._after_call is None:
                self._find_empty(instance)
                self._after_call = {}
            try:
                return method(instance, *arguments, **named)
            finally:
                self._after_call = self._sizes(instance)

        return watched

    def _find_empty(self, instance: Any) -> None:
        self.empty = {name: value for name in sorted(self._root.local) if is_empty(value := local_value(instance, name))}

    def _sizes(self, instance: Any) -> dict[str, Any]:
        """Returns something for each attribute that changes when it is filled."""
        values = {name: local_value(instance, name) for name in self.empty}
        return {name: len(value) if isinstance(value, CONTAINERS) else value if type(value) in IMMUTABLES else None for name, value in values.items()}

    def constructed(self, instance: Any) -> None:
        """Takes the object as its constructor has returned it."""
        self._constructions = 1
        if self._after_call is None:
            self._find_empty(instance)
            return
        for name, size in self._sizes(instance).items():
            if size != self._after_call[name]:  # The constructor fills it later, so a restore does not leave it empty.
                del self.empty[name]
            elif isinstance(self.empty[name], CONTAINERS) and not is_empty(self.empty[name]):
                self.empty[name] = []  # Release its contents, such as a port that the next object needs.

    def _omit_filled(self, second: Any) -> None:
        """A container of a class or a module still has what the first object has put into it."""
        if self._constructions == 1:
            self._constructions = 2
            self.empty = {name: value for name, value in self.empty.items() if is_empty(local_value(second, name))}

    def omit_shared(self, other: Any) -> None:
        """Takes a second new object. A container that both have belongs to a class or a module, and no restore empties it."""
        self.empty = {name: value for name, value in self.empty.items() if type(value) in IMMUTABLES or local_value(other, name) is not value}
