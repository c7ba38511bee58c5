"""Finds the method for each field with timers (design/python.md#timers)."""

from __future__ import annotations

import inspect

from .._tables._declarations import Declaration
from .._timers import FIELDS, Timers


def timer_methods(kind: type, tables: list[Declaration]) -> dict[str, str]:
    """Returns the name of the method for each field, in the order of the fields' stored names."""
    fields = [table.name for table in sorted(tables, key=lambda table: table.path) if table.cls is Timers]
    found: dict[str, str] = {}
    for attribute, function in inspect.getmembers(kind, inspect.isfunction):
        for field in vars(function).get(FIELDS, ()):
            where = f"{kind.__name__}.{attribute}"
            if field not in fields:
                raise TypeError(f"{where} handles the timers in {field!r}, but {kind.__name__} has no such field of the type oarlock.Timers")
            if getattr(kind, found.setdefault(field, attribute)) is not function:
                raise TypeError(f"{where} and {found[field]} both handle the timers in {field!r}: keep one of them")
            _require_callable(function, where)
    for field in fields:
        if field not in found:
            raise TypeError(f'{kind.__name__}.{field} has timers, but no method handles them: mark one with @oarlock.on_timer("{field}")')
    return {field: found[field] for field in fields}


def _require_callable(function: object, where: str) -> None:
    assert callable(function)
    bodies = function, inspect.unwrap(function)
    if any(test(body) for body in bodies for test in (inspect.iscoroutinefunction, inspect.isasyncgenfunction, inspect.isgeneratorfunction)):
        raise TypeError(f"{where} is async or a generator, so a timer would never run its body: make it an ordinary method")
    try:
        inspect.signature(function).bind(None, "")
    except TypeError:
        raise TypeError(f"{where} handles timers, and must take self and the timer's key") from None
