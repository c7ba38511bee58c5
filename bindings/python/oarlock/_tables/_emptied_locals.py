"""Empties the local attributes that only their values show to be derived (design/python.md#local-attributes)."""

from __future__ import annotations

import collections
from collections.abc import Callable, Container
from typing import Any, NamedTuple, Optional

from .._values._objects import attributes_of
from ._derived_values import set_local
from ._initial_locals import CONTAINERS, IMMUTABLES, is_empty, local_value

LEFTOVERS_MAX = 1000  # Reading a larger dict before each command would cost too much.

_BUILT_IN = frozenset((*IMMUTABLES, *CONTAINERS, collections.Counter, collections.defaultdict, collections.OrderedDict))


class _Leftovers(NamedTuple):
    """A dict with only empty values. Those may be the counts of deleted items, or data such as the position 0."""

    container: dict[Any, Any]
    entries: list[tuple[Any, Any]]

    def put_back(self, state: Any, name: str) -> None:
        """Leaves out what the failed command has added."""
        for _, value in self.entries:
            if isinstance(value, CONTAINERS):
                value.clear()
        _refill(self.container, self.entries)
        set_local(state, name, self.container)


Filled = dict[str, Optional[_Leftovers]]  # The keys are the attributes that are not empty.


def _leftovers_in(value: Any) -> Optional[_Leftovers]:
    """Runs no code of the application, and reads no other value if the last one has data."""
    if not isinstance(value, dict) or dict.__len__(value) > LEFTOVERS_MAX or not is_empty(next(reversed(dict.values(value)), None)):
        return None
    values = list(dict.values(value))
    return _Leftovers(value, list(dict.items(value))) if _BUILT_IN.issuperset(map(type, values)) and not any(values) else None


def _clear(container: Any) -> bool:
    """Reports whether that has worked. A frozen dict refuses it, and a correct method replaces such a value."""
    try:
        container.clear()
    except Exception:
        return False
    return True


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

    def filled(self, state: Any) -> Filled:
        """Call it before a command."""
        return {name: _leftovers_in(value) for name in self.empty if not is_empty(value := getattr(state, name, 0))}

    def rebuild(self, state: Any, filled: Filled, stored: Container[int], run_methods: Callable[[], None]) -> None:
        """Empties the attributes, and runs the marked methods. ``stored`` has the ids of the values in the fields."""
        others = {id(value) for name, value in attributes_of(state).items() if name not in self.empty}
        values = {name: local_value(state, name) for name in self.empty}
        values = {name: value for name, value in values.items() if type(value) in IMMUTABLES or _is_own_container(value, stored, others)}
        contents = {name: _contents(value) for name, value in values.items() if isinstance(value, CONTAINERS)}
        for name in [name for name in contents if not _clear(values[name])]:
            del values[name], contents[name]

        def put_back(name: str) -> None:
            if name in contents:
                _refill(values[name], contents[name])
            else:
                set_local(state, name, values[name])

        def is_replaced(name: str) -> bool:
            return name in contents and local_value(state, name) is not values[name]

        def unfilled() -> list[str]:
            return [name for name in filled if name in values and not is_replaced(name) and is_empty(local_value(state, name))]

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
                if (leftovers := filled[name]) is None:
                    put_back(name)
                else:
                    leftovers.put_back(state, name)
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
