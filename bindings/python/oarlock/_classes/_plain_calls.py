"""Runs the methods of an atomic object without a server as a replica does (design/python.md#objects-without-a-server)."""

from __future__ import annotations

import functools
import inspect
import threading
from collections.abc import Callable
from typing import Any

from .._failures import is_ours
from .._locks import Mutex
from .._running import running
from .._tables._plain_tables import tables_of
from ._inner_calls import keep_dispatching

_MARK = "__oarlock_plain_call__"

_one_at_a_time = Mutex()  # As in a replica. An object has no place for a lock of its own.


class _Calling(threading.local):
    is_inside = False


_calling = _Calling()


def wrap_plain_calls(kind: type, attributes: list[str]) -> None:
    """Wraps commands and queries. Those of this package raise only before a change, and use no table."""
    for attribute in attributes:
        # Wrap the method in the class that defines it, so that the order of inheritance stays.
        owner = next(base for base in kind.__mro__ if attribute in vars(base))
        function = vars(owner)[attribute]
        if not inspect.isfunction(function) or is_ours(function.__module__) or _MARK in vars(function):
            continue
        runs_later = inspect.isgeneratorfunction(function) or inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        if not runs_later:
            setattr(owner, attribute, _wrapper(function))


def _wrapper(function: Any) -> Callable[..., Any]:
    is_command = function.__oarlock__.kind == "command"

    @functools.wraps(function)
    def call(self: Any, /, *arguments: Any, **named: Any) -> Any:
        # In a replica the schema decides, and not the program. Only the outermost call is undone.
        if running.group is not None or _calling.is_inside:
            return function(self, *arguments, **named)
        return run_plain_call(self, lambda: function(self, *arguments, **named), is_command)

    vars(call)[_MARK] = True
    keep_dispatching(function, call)
    return call


def run_plain_call(state: Any, method: Callable[[], Any], is_command: bool) -> Any:
    """Runs the outermost call of an object without a server."""
    model = getattr(type(state), "__oarlock_model__", None)
    if model is None or not model.atomicity.holds_under(running.rules):
        return method()
    with _one_at_a_time:
        try:
            _calling.is_inside = True
            tables = tables_of(model, state)
            return method() if tables is None else tables.call(state, method, is_command)
        finally:
            _calling.is_inside = False
