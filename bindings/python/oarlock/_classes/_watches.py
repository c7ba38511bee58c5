"""Turns the method of a watch into an ordinary query (design/tables.md#watches)."""

from __future__ import annotations

import dataclasses
import functools
import inspect
import typing
from collections.abc import Callable
from inspect import Parameter
from typing import Any

from .._tables._declarations import Declaration
from .._tables._rows import Rows
from .._values._hints import alternatives

TABLE = "__oarlock_watch__"  # This attribute of the method names its table.
_REQUEST = "oarlock_watch"  # The query's first argument has the position, whether to wait, and whether to send old rows.


def as_query(kind: type, method: Any, tables: list[Declaration]) -> Callable[..., Any]:
    """The query's types are plain tuples. Classes of this package would enter the application's schema by their names."""
    name, where = getattr(method, TABLE), f"{kind.__name__}.{method.__name__}"
    table = next((table for table in tables if table.name == name), None)
    if table is None:
        raise TypeError(f"{where} watches {name!r}, but {kind.__name__} has no such Table: pass the name of its field to oarlock.watch")
    table.is_watched = True

    @functools.wraps(method)
    def query(self: Any, oarlock_watch: tuple[str, bool, bool], *arguments: Any, **named: Any) -> Any:
        after, waits, has_old = oarlock_watch
        rows = getattr(self, name)._rows
        if not isinstance(rows, Rows) or rows.history is None:
            raise TypeError(f"the watch {where} needs a server that runs the class itself, and not inside another state machine")
        bounds = rows.bounds_of(lambda: method(self, *arguments, **named))
        if bounds is None:
            raise TypeError(f"the watch {where} must return self.{name}.range(...), without by and reverse")
        *head, changes = rows.history.read(bounds, after, waits)
        return (*head, [(c.entry, *rows.decode_change(c.key, c.old if has_old else b"", c.new)) for c in changes])

    hint = typing.get_type_hints(kind).get(name) or next(field.type for field in dataclasses.fields(kind) if field.name == name)
    key, row = typing.get_args(alternatives(hint, kind.__module__)[0])
    change = tuple[int, key, list[row], list[row]]  # type: ignore[valid-type]  # A row may be None, so a missing one is an empty list.
    query.__annotations__ = {
        **typing.get_type_hints(method), _REQUEST: tuple[str, bool, bool], "return": tuple[bool, bool, int, str, list[change]],
    }  # fmt: skip
    signature = inspect.signature(method)
    first, *others = signature.parameters.values()
    vars(query)["__signature__"] = signature.replace(parameters=[first, Parameter(_REQUEST, first.kind), *others])
    return query
