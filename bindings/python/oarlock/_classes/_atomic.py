"""Decides whether the commands of a class are atomic (design/python.md#atomic-commands)."""

from __future__ import annotations

import enum
from collections.abc import Container, Iterator
from typing import Any, Optional

from .._levels import LevelRules
from .._table import Table
from .._values._forms import ALL_FORMS
from .._values._objects import RESOURCES, attributes_of, settings_of
from .._values._schema import ATOMIC_ITEM, DEFAULT_ATOMIC_ITEM, ProgramMismatch, Schema
from .._values._types import SCALARS, Type

_UNCHANGING = frozenset((*SCALARS, *ALL_FORMS)) - {bytearray}


def _has_mutable_type(root: Type) -> bool:
    def is_immutable(t: Type) -> bool:
        if t.has_fields:
            return t.is_frozen
        return t.cls in SCALARS or t.cls is tuple or bool(t.variants or t.target) or (t.form is not None and t.cls is not bytearray)

    return not all(map(is_immutable, root.walk()))


def _is_mutable_value(value: Any) -> bool:
    if type(value) in (tuple, frozenset):
        return any(map(_is_mutable_value, value))
    return type(value) not in _UNCHANGING and not isinstance(value, (enum.Enum, *RESOURCES))


def _mutable_names(root: Type, state: Any, local: Container[str]) -> Iterator[str]:
    """An attribute has no type, so its initial value stands for it."""
    own, tables = attributes_of(state), {id(getattr(state, field.name)) for field in root.fields if field.type.kind.startswith("table[")}
    yield from (field.type.where for field in root.fields if _has_mutable_type(field.type))
    for name in sorted(own.keys() - root.keys.keys() - settings_of(state).keys() - root.local):
        if _is_mutable_value(own[name]) and id(own[name]) not in tables:
            yield f"{root.where}.{name}"
    for t in root.walk():
        for name in sorted(t.local):
            if name in local and not (t is root and isinstance(own.get(name), RESOURCES)):
                yield f"the local {t.cls.__name__}.{name}"


class Atomicity:
    """``option`` is the argument ``atomic`` of a class, or None."""

    def __init__(self, name: str, option: Optional[bool], has_tables: bool) -> None:
        self._name, self._option = name, option
        self._is_default = option is None and has_tables
        self.items = {ATOMIC_ITEM} if option else {DEFAULT_ATOMIC_ITEM} if self._is_default else set()

    def holds_under(self, rules: LevelRules) -> bool:
        """Reports whether the program alone makes commands atomic, as it does without a server."""
        return bool(self._option) or (self._is_default and not rules.needs_atomic_option)

    def require_choice(self, root: Type, state: Any, local: Container[str]) -> None:
        """Raises TypeError if the default would copy a value for each command, or could not undo one. ``state`` is a new
        state, and ``local`` has the names that the class has listed."""
        if self._is_default and (name := next(_mutable_names(root, state, local), None)) is not None:
            has_table = any(field.type.cls is Table for field in root.fields)
            cause = f"a Table, but {name} can change outside it" if has_table else f"Timers, and {name} can change outside a Table"
            raise TypeError(
                f"{self._name} has {cause}, so pass one of these to @oarlock.replicated. "
                "With atomic=True, a command that fails changes nothing, but each command copies all fields except the Tables. "
                "With atomic=False, a command that fails keeps its changes"
            )

    def require_no_silent_end(self, active: Schema) -> None:
        """Raises ProgramMismatch if this program would end the atomicity of a group without saying so."""
        if text := self._silent_end(active):
            raise ProgramMismatch(text)

    def _silent_end(self, active: Schema) -> str:
        if self._option is not None or self._is_default or active.items.isdisjoint((ATOMIC_ITEM, DEFAULT_ATOMIC_ITEM)):
            return ""
        return (
            f"the group's commands are atomic, but {self._name} has no Table, so its commands would not be: "
            "pass atomic=True to @oarlock.replicated, or atomic=False if a command that fails may keep its changes"
        )

    def blocker(self, active: Optional[Schema], rules: LevelRules) -> str:
        """Returns why the program's schema must not replace the active one yet, or ""."""
        if active is None:
            return ""
        if self._is_default and ATOMIC_ITEM in active.items and rules.needs_atomic_option:
            return f"without atomic=True, the commands of {self._name} stay atomic only from level 3: let the group rise, or pass that option again"
        return self._silent_end(active)
