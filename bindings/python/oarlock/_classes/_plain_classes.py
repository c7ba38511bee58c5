"""Finds the fields of a replicated class that is not a dataclass (design/python.md#plain-classes)."""

from __future__ import annotations

import ast
import dataclasses
import functools
import inspect
import re
import typing
from collections.abc import Iterable
from typing import Any, Optional

from .._timers import Timers
from .._values._forms import ALL_FORMS
from .._values._hints import BARE, local_advice, refusal, type_parameters
from .._values._objects import RESOURCES, attributes_of
from .._values._records import is_model, record_of
from .._values._types import SCALARS, has_form
from ._functions import visible_names
from ._ordinary_classes import is_ordinary
from ._source import definition_of


def is_plain(kind: type) -> bool:
    """Reports whether a class has no fields from ``@dataclass``."""
    return getattr(kind, "__dataclass_fields__", None) is getattr(kind, "__oarlock_fields__", None)


def no_initial_state(kind: type, error: TypeError) -> TypeError:
    """Returns the error for a constructor that has failed without arguments."""
    text = f"{kind.__name__}() must create the initial state when called without arguments: {error}"
    try:
        inspect.signature(kind).bind()
    except TypeError:
        text += ". Give each argument a default that is the same on every server, and set other values with a command, such as configure(...)"
    return TypeError(text)


def declare_fields(kind: Any, local: Iterable[str]) -> list[str]:
    """Gives a plain class the fields that a dataclass with ``init=False`` would have. Its methods stay as they are.
    Returns the refusals of the attributes that cannot be fields."""
    _require_attributes_only(kind)
    try:
        state = kind()
    except TypeError as error:
        raise no_initial_state(kind, error) from error
    own, declared, assigned = attributes_of(state), typing.get_type_hints(kind), _annotated_assignments(kind)
    local = {name.removeprefix(f"{kind.__name__}.") for name in local}
    fields, refusals = [], []
    for name in {**declared, **own}:
        hint, where = declared.get(name), f"{kind.__name__}.{name}"
        if isinstance(getattr(kind, name, None), (property, functools.cached_property)):
            continue
        if name in local or typing.ClassVar in (hint, typing.get_origin(hint)) or isinstance(getattr(state, name, None), (*RESOURCES, re.Pattern)):
            continue
        try:
            if name not in own and (not hasattr(state, name) or type(getattr(state, name)).__hash__ is None):
                raise TypeError(f"{where} needs an initial value for each instance: add `self.{name} = ...` to __init__")
            hint = declared[name] if name in declared else _type_of(kind, name, own[name], assigned)
        except TypeError as error:
            refusals.append(str(error))
        else:
            fields.append((name, hint, dataclasses.field(init=False, default_factory=functools.partial(_initial_value, kind, name))))
    if not fields and not refusals:
        raise TypeError(f"{kind.__name__} has no fields: assign its state in __init__, or put @dataclass below @oarlock.replicated")
    twin: Any = dataclasses.make_dataclass(kind.__name__, fields)
    kind.__dataclass_fields__ = kind.__oarlock_fields__ = twin.__dataclass_fields__
    kind.__dataclass_params__ = twin.__dataclass_params__
    return refusals


def _require_attributes_only(kind: Any) -> None:
    if kind.__new__ is not object.__new__ or is_model(kind):
        raise TypeError(f"{kind.__name__} inherits data or has its own __new__, so it cannot be the outermost class: keep its data in a field of one")
    members = (member for base in kind.__mro__ for member in vars(base).values())
    if hasattr(kind, "__post_init__") or any(type(member) is dataclasses.Field for member in members):
        raise TypeError(f"{kind.__name__} uses field, part or __post_init__, which need a dataclass: put @dataclass below @oarlock.replicated")


def _initial_value(kind: type, name: str) -> Any:
    return getattr(kind(), name)


_Annotations = dict[str, tuple[str, dict[str, Any]]]  # The text of each attribute's annotation, and the names that it sees.


def _annotated_assignments(kind: type) -> Optional[_Annotations]:
    """Reads the source of the constructors, because Python discards these annotations. Returns None if one is missing."""
    found: _Annotations = {}
    for base in reversed(kind.__mro__):
        function = inspect.unwrap(vars(base).get("__init__", object.__init__))
        if not inspect.isfunction(function):
            continue
        definition = definition_of(function)
        if definition is None:
            return None
        names = {**visible_names(function), **type_parameters(base), base.__name__: base}
        for node in ast.walk(definition):
            if not isinstance(node, ast.AnnAssign) or not isinstance(node.target, ast.Attribute):
                continue
            if (ast.unparse(node.target.value),) == function.__code__.co_varnames[:1]:
                name = node.target.attr
                if name.startswith("__") and not name.endswith("__"):
                    name = f"_{base.__name__.lstrip('_')}{name}"
                found[name] = ast.unparse(node.annotation), names
    return found


def _type_of(kind: type, name: str, value: Any, assigned: Optional[_Annotations]) -> Any:
    """Returns the type of an attribute that the class's body does not annotate. Raises TypeError if it is not known."""
    cls, where = type(value), f"{kind.__name__}.{name}"
    advice = f"add the line `{name}: {'object' if value is None else cls.__name__}` to the body of the class"
    if assigned is None:  # Infer nothing, because a server that has the source might find another type.
        raise TypeError(f"{where} needs a type, and the source of __init__ is not available: {advice}")
    if name in assigned:
        text, names = assigned[name]
        try:
            return typing.get_type_hints(type("Holder", (), {"__annotations__": {name: text}}), names, names)[name]
        except (NameError, AttributeError, TypeError) as error:
            raise TypeError(f"{where}: cannot evaluate `{text}` ({error}): define or import its types before the class") from None
    if value is None:
        return object
    if cls in BARE and cls is not object:
        return set if getattr(value, "default_factory", None) is set else cls  # A set is refused with its advice.
    if cls is Timers or cls in SCALARS or cls in ALL_FORMS or has_form(cls) or dataclasses.is_dataclass(cls) or record_of(cls) is not None or is_ordinary(cls):
        return cls
    raise TypeError(f"{refusal(cls, where)}. {local_advice(name)}")
