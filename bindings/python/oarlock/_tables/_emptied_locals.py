"""Empties the local attributes that only their values show to be derived (design/python-transactions.md#local-attributes)."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Container
from typing import Any

from .._values._objects import attributes_of
from ._derived_values import set_local
from ._initial_locals import CONTAINERS, IMMUTABLES, is_empty, local_value

LEFTOVERS_MAX = 20  # A dict has no data if so many of its values are empty, such as the counts of deleted items.


def _has_data(value: Any) -> bool:
    if isinstance(value, dict):
        return not all(map(is_empty, itertools.islice(dict.values(value), LEFTOVERS_MAX)))
    return not is_empty(value)


def _contents(container: Any) -> list[Any]:
    return list(container.items() if isinstance(container, dict) else container)


def _refill(container: Any, contents: list[Any]) -> None:
    container.clear()
    if isinstance(container, dict):
        for key, item in contents:
            container[key] = item
    elif isinstance(container, set):
        container.update(contents)
    else:
        container.extend(contents)


class EmptiedLocals:
    """``empty`` has the value that each of these attributes of the outermost object had in the constructor."""

    def __init__(self, empty: dict[str, Any]) -> None:
        self.empty = empty

    def with_data(self, state: Any) -> list[str]:
        """Returns the attributes that hold data. Call it before a command."""
        return [name for name in self.empty if _has_data(getattr(state, name, 0))]

    def rebuild(self, state: Any, had_data: list[str], stored: Container[int], run_methods: Callable[[], None]) -> None:
        """Empties the attributes, and runs the marked methods. ``stored`` has the ids of the values in the fields."""
        others = {id(value) for name, value in attributes_of(state).items() if name not in self.empty}
        values = {name: local_value(state, name) for name in self.empty}
        values = {name: value for name, value in values.items() if type(value) in IMMUTABLES or _is_own_container(value, stored, others)}
        contents = {name: _contents(value) for name, value in values.items() if isinstance(value, CONTAINERS)}

        def put_back(name: str) -> None:
            if name in contents:
                _refill(values[name], contents[name])
            else:
                set_local(state, name, values[name])

        def is_replaced(name: str) -> bool:
            return name in contents and local_value(state, name) is not values[name]

        def unfilled() -> list[str]:
            return [name for name in had_data if name in values and not is_replaced(name) and is_empty(local_value(state, name))]

        self._empty(state, values)
        try:
            run_methods()
        except Exception:
            if not (kept := unfilled()):
                raise
        else:
            kept = unfilled()
        if kept:  # Their data does not come from the methods, which may have needed it. So those run again.
            self._empty(state, values)
            for name in kept:
                put_back(name)
            run_methods()
        for name in filter(is_replaced, contents):  # The old container may be a constant of the program.
            put_back(name)

    def _empty(self, state: Any, values: dict[str, Any]) -> None:
        for name, value in values.items():
            if isinstance(value, CONTAINERS):
                value.clear()
            elif type(self.empty[name]) in IMMUTABLES:
                set_local(state, name, self.empty[name])


def _is_own_container(value: Any, stored: Container[int], others: Container[int]) -> bool:
    """A local attribute may be a second name for a field, or for an attribute that must stay."""
    return isinstance(value, CONTAINERS) and id(value) not in stored and id(value) not in others
