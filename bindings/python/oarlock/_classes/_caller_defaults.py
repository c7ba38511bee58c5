"""Defaults of arguments that the caller evaluates for each call (design/python.md#common-mistakes)."""

from __future__ import annotations

import dataclasses
import functools
import inspect
from collections.abc import Callable
from typing import Any, TypeVar, cast

from .._running import running

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


@dataclasses.dataclass(frozen=True)
class CallerDefault:
    """What ``from_caller`` puts into a signature."""

    factory: Callable[[], Any]


def from_caller(factory: Callable[[], T]) -> T:
    """Declares the default of an argument of a command or a query. If a call omits the argument, the caller runs
    ``factory`` and sends the value, so all servers get the same one::

        @oarlock.command
        def place(self, customer: str, order_id: UUID = oarlock.from_caller(uuid4)) -> None: ...

    It also works without a cluster. For the servers the argument has no default, so a call from another command or
    query must pass it.
    """
    if not callable(factory):
        raise TypeError(f"from_caller needs a function, not its result {factory!r}: write from_caller(lambda: ...)")
    return cast(T, CallerDefault(factory))


def evaluated(name: str, value: Any) -> Any:
    """Returns the value of an argument, or a new one if it is a default from ``from_caller``."""
    if type(value) is not CallerDefault:
        return value
    if running.now is not None:
        # This text can be part of a replicated result: do not reword it.
        raise TypeError(f"a call on a server must pass the argument {name}, because only a caller can evaluate from_caller")
    return value.factory()


def with_caller_defaults(method: F) -> F:
    """Makes plain calls of a method evaluate its defaults from ``from_caller``. Returns any other method as it is."""
    # Avoid inspect.signature: from Python 3.14 it evaluates annotations, which may name classes that do not exist yet.
    function = inspect.unwrap(method)
    if not inspect.isfunction(function):
        return method
    names, values = function.__code__.co_varnames[: function.__code__.co_argcount], function.__defaults__ or ()
    defaults = [*zip(names[len(names) - len(values) :], values), *(function.__kwdefaults__ or {}).items()]
    by_name = dict(defaults)
    defaults = [(name, value) for name, value in defaults if type(value) is CallerDefault]
    if not defaults:
        return method

    @functools.wraps(method)
    def call(*arguments: Any, **named: Any) -> Any:
        omitted = names[len(arguments) : function.__code__.co_posonlyargcount]  # These cannot be passed by name.
        if omitted and omitted[0] in by_name:
            arguments += tuple(evaluated(name, by_name[name]) for name in omitted)
        given = {*names[: len(arguments)], *named}
        return method(*arguments, **named, **{name: evaluated(name, value) for name, value in defaults if name not in given})

    return cast(F, call)
