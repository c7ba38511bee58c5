"""Tells whether an attribute still has the value that a constructor computes from the fields.

Running the constructor could have effects. So this module evaluates only its expression, on a copy of the fields that
has no object of the application, and with no global but a few built-in functions.
"""

from __future__ import annotations

import ast
import dataclasses
import functools
import math
from collections.abc import Iterator
from datetime import timedelta
from decimal import Decimal
from types import CodeType, SimpleNamespace
from typing import Any, Optional

from ..._values._forms import FORMS
from ..._values._objects import attributes_of
from ..._values._types import SCALARS, Type
from .._functions import mangled
from .._source import definition_of
from ._constructors import functions_from, is_set_after_restore, mention
from ._search import CONSTRUCTORS

VALUES_MAX = 200  # A larger object is not copied.

_PURE: tuple[Any, ...] = (Decimal, timedelta, abs, all, any, bool, dict, float, int, len, list, max, min, round, sorted, sum, tuple)


def has_changed(t: Type, name: str, own: dict[str, Any]) -> bool:
    """Reports whether the receiver is known to compute another value. ``own`` has the attributes of an instance."""
    formula = _formula(t, name)
    if formula is None:
        return _is_counter(t, name)
    code, fields = formula
    try:
        present, *values = _copy([own[name], *(own[field] for field in fields)], iter(range(VALUES_MAX)))
        names = {"__builtins__": {function.__name__: function for function in _PURE}, "self": SimpleNamespace(**dict(zip(fields, values)))}
        computed = eval(code, names)
        if type(present) is float:  # A running total has other rounding errors.
            return not math.isnan(present) and not math.isclose(computed, present, abs_tol=1e-9)
        return bool(computed != present)
    except (ArithmeticError, AttributeError, LookupError, NameError, TypeError, ValueError):  # It needs more than the copy has.
        return _is_counter(t, name)


def _uses(functions: list[Any], name: str) -> Iterator[tuple[Any, ast.stmt]]:
    """Yields each outermost statement that has an attribute, with its function."""
    for function in functions:
        definition = definition_of(function) if mention([function], name) else None
        for statement in definition.body if isinstance(definition, ast.FunctionDef) else ():
            if any(isinstance(node, ast.Attribute) and mangled(function, node.attr) == name for node in ast.walk(statement)):
                yield function, statement


@functools.lru_cache(maxsize=1024)
def _formula(t: Type, name: str) -> Optional[tuple[CodeType, list[str]]]:
    """Returns the only expression that the constructor assigns to an attribute, and the fields in it."""
    uses = list(_uses(functions_from(t.cls, CONSTRUCTORS), name))
    if len(uses) != 1 or is_set_after_restore(t.cls, name):
        return None
    function, statement = uses[0]
    if not isinstance(statement, (ast.Assign, ast.AnnAssign)) or statement.value is None:
        return None
    target = statement.targets[0] if isinstance(statement, ast.Assign) else statement.target
    nodes = list(ast.walk(statement.value))
    has_text = any(isinstance(node, ast.FormattedValue) or getattr(node, "attr", "") in ("format", "__class__") for node in nodes)
    if has_text or mangled(function, getattr(target, "attr", "")) != name:  # A copy prints differently.
        return None
    fields = [field.name for field in t.fields if field.init and any(getattr(node, "attr", "") == field.name for node in nodes)]
    return compile(ast.Expression(statement.value), "<constructor>", "eval"), fields


@functools.lru_cache(maxsize=1024)
def _is_counter(t: Type, name: str) -> bool:
    """Reports whether a public method changes an attribute as in ``+=``, without using any field."""
    constructors = functions_from(t.cls, CONSTRUCTORS)
    public = [member for base in t.cls.__mro__ for member in vars(base) if not member.startswith("_")]
    changing = {
        function for function, statement in _uses(functions_from(t.cls, public), name) for node in ast.walk(statement)
        if isinstance(node, ast.AugAssign) and mangled(function, getattr(node.target, "attr", "")) == name and function not in constructors
    }  # fmt: skip
    methods = [functions for member in public if not changing.isdisjoint(functions := functions_from(t.cls, [member]))]
    return bool(methods) and not any(mention(functions, field) for functions in methods for field in t.keys)


@functools.lru_cache(maxsize=1024)
def is_lazy(t: Type, name: str) -> bool:
    """Reports whether a method without arguments fills an attribute if it is None, and returns it."""
    for function, statement in _uses(functions_from(t.cls, dir(t.cls)), name):
        if isinstance(statement, ast.If) and function.__code__.co_argcount == 1:
            text, later = ast.unparse(statement), (ast.unparse(other) for _, other in _uses([function], name))
            if text.startswith(f"if self.{name} is None:") and f"self.{name} = " in text and f"return self.{name}" in later:
                return True
    return False


def _copy(value: Any, budget: Iterator[int]) -> Any:
    """Raises LookupError for a value that is too large, or that has code of its own."""
    cls = type(value)
    if next(budget, None) is None:
        raise LookupError
    if cls in SCALARS or cls in FORMS:
        return value
    if cls in (list, tuple, dict):
        return cls([_copy(item, budget) for item in (value.items() if cls is dict else value)])
    if dataclasses.is_dataclass(cls) and not hasattr(cls, "__bool__") and not hasattr(cls, "__len__"):
        return SimpleNamespace(**_copy(attributes_of(value), budget))
    raise LookupError
