"""Tells from the bytecode whether a class allows for an attribute that is missing."""

from __future__ import annotations

import dis
import functools
import gc
from collections.abc import Iterator
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any

_WRAPPERS = (tuple, frozenset, CellType, property, staticmethod, classmethod)
_ASK_BY_NAME = frozenset(("hasattr", "getattr", "getattr_static", "attrgetter", "vars", "dir", "__dict__", "__getattribute__"))
_CATCH_IT = frozenset(("AttributeError", "Exception", "BaseException"))


@functools.lru_cache(maxsize=1024)
def may_test_for(cls: type, name: str) -> bool:
    """Reports whether a class may ask if an attribute exists, as in ``hasattr(self, "index")``. If in doubt, it returns
    True. A wrong True only causes an AttributeError, while a wrong False causes wrong results."""
    found = list(_reachable_from(cls))
    codes = [item for item in found if type(item) is CodeType]
    has_string = any(type(item) is str and item == name for item in found)
    asks = has_string and any(_ASK_BY_NAME.intersection(code.co_names) for code in codes)
    return asks or hasattr(cls, "__getattr__") or any(name in code.co_names and _catches(code) for code in codes)


def _catches(code: CodeType) -> bool:
    steps = {step.opname for step in dis.get_instructions(code)}
    return not _CATCH_IT.isdisjoint(code.co_names) or ("POP_EXCEPT" in steps and "WITH_EXCEPT_START" not in steps)


def _reachable_from(cls: type) -> Iterator[Any]:
    """Yields the code and constants of all methods but ``__init__``, of their decorators, and of the functions that they name."""
    members = (member for base in cls.__mro__ for name, member in vars(base).copy().items() if name != "__init__")
    found: list[Any] = [member for member in members if hasattr(type(member), "__get__")]
    seen = set()
    for item in found:
        if id(item) in seen:
            continue
        seen.add(id(item))
        yield item
        if isinstance(item, _WRAPPERS):
            found += gc.get_referents(item)
        elif isinstance(item, functools.cached_property):
            found.append(item.func)
        elif type(item) is CodeType:
            found += item.co_consts
        elif type(item) is FunctionType:
            found += item.__code__, item.__closure__
            if not str(item.__globals__.get("__name__")).startswith("oarlock."):
                names = item.__code__.co_names
                named = [item.__globals__.get(name) for name in names]
                found += named + [vars(module).get(name) for module in named if type(module) is ModuleType for name in names]
