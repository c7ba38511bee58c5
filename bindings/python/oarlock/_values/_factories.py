"""Names the factories of defaultdicts. A snapshot cannot hold a function, so it holds the positions at which the program's
initial values have that function."""

from __future__ import annotations

import collections
import contextlib
import functools
import inspect
from typing import Any

from ._objects import attributes_of
from ._types import ANY, LOOSE, Type

DEPTH_MAX = 8  # The search ends at this depth, because a factory may create ever deeper defaultdicts.


class Factories:
    """The factories of one replicated class. It runs no code of the application until a snapshot needs a factory."""

    def __init__(self, root: Type) -> None:
        self._root = root

    def paths_of(self, factory: Any) -> list[str]:
        """Returns an empty list if no initial value has this factory."""
        wanted = _identity(factory)
        return [path for path, other in self._by_path.items() if _identity(other) == wanted]

    def find(self, paths: list[str]) -> Any:
        """Returns None if the program has a factory at none of the positions."""
        return next((self._by_path[path] for path in paths if path in self._by_path), None)

    @functools.cached_property
    def _by_path(self) -> dict[str, Any]:
        found: dict[str, Any] = {}
        _search(found, self._root, self._root.path, self._root.cls(), 0)
        for t in self._root.walk():
            if t.has_fields:
                found[f"{t.path} class"] = t.cls
            for field in t.fields:
                if field.default is not None and (field.type.cls is dict or field.type.kind == LOOSE):
                    _search(found, field.type, f"{field.type.path} default", field.default(), 0)
        return found


def _search(found: dict[str, Any], t: Type, path: str, value: Any, depth: int) -> None:
    if depth > DEPTH_MAX:
        return
    if t.kind == "object" and isinstance(value, t.cls):
        types = {field.name: field.type for field in t.fields}
        for name, item in attributes_of(value).items():
            _search(found, types.get(name, ANY), f"{path}.{t.first_name(name)}", item, depth + 1)
    elif isinstance(value, (dict, list, tuple)):
        items = list(value.values() if isinstance(value, dict) else value)
        if isinstance(value, collections.defaultdict) and value.default_factory is not None and path not in found:
            found[path] = value.default_factory
            with contextlib.suppress(Exception):  # A factory that refuses missing keys creates no further defaultdict.
                items.insert(0, value.default_factory())
        for item in items:
            _search(found, t.children[0] if t.children else ANY, path + "[]", item, depth + 1)


def _identity(factory: Any) -> Any:
    """Returns equal values for two factories that one expression has created from the same objects."""
    if isinstance(factory, functools.partial):
        return [_identity(part) for part in (factory.func, *factory.args, *factory.keywords.values())], list(factory.keywords)
    if inspect.isfunction(factory):
        captured = [cell.cell_contents for cell in factory.__closure__ or ()]
        return list(map(id, (factory.__code__, *captured, *(factory.__defaults__ or ()), *(factory.__kwdefaults__ or {}).values())))
    if inspect.ismethod(factory) or inspect.isbuiltin(factory):
        return id(factory.__self__), factory.__qualname__
    return id(factory)
