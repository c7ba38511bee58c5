"""Finds what the activation of a program's schema would do to the stored values (design/python.md#stored-values)."""

from __future__ import annotations

import collections
import dataclasses
import functools
from collections.abc import Callable, Mapping
from typing import Any

from .._values._misfits import find_misfits
from .._values._state import Unstorable, Writer, classes_in
from .._values._types import Type


class NextSchema:
    """The findings for one active schema. ``own`` is the program's type of the state, and ``active`` is the one in use."""

    def __init__(self, own: Type, active: Type, strict: bool, warn: Callable[..., None]) -> None:
        self._own, self._active, self._strict = own, active, strict
        self._warn = warn
        self.blocker = ""  # Why the activation must wait.
        self.repairs_snapshots = False  # Only the next types can store the state.
        self.endangered: dict[str, str] = {}  # A text for each stored attribute that the activation resets.
        self._misfits: list[str] = []
        self._wrong_annotations: list[str] = []

    @functools.cached_property
    def _types(self) -> Type | None:
        return _next_types(self._own, self._active)

    def try_types(self, state: Any, new_writer: Callable[[Type], Writer], is_storable: bool, migrates: bool) -> None:
        """Writes a state with the next types. ``is_storable`` is the outcome with the active ones."""
        if self._types is None:
            return
        self.check_annotations(state)
        failure = self._failure(state, new_writer(self._types))
        self.repairs_snapshots = not is_storable and not failure and only_adds_classes(self._active, self._own)
        self.blocker, self._misfits = "", []
        if is_storable and failure:
            text = f"with the annotations of this program, {failure}, or name its class in a union"
            if migrates:
                self._misfits = [f"{text}; unless the migration replaces the value, snapshots and backups will fail"]
                self._warn(self._misfits[0])
            else:
                self.blocker = text

    def _failure(self, state: Any, writer: Writer) -> str:
        try:
            writer.write(state)
        except Unstorable as error:
            return str(error)
        return f"a snapshot cannot store {min(writer.recreated)}: replace its value" if writer.recreated and self._strict else ""

    def check_annotations(self, state: Any) -> None:
        """Warns of values that contradict a new annotation. Snapshots keep them, so the activation does not wait."""
        if self._types is None:
            return
        self._wrong_annotations = [
            f"{where} holds {what}; correct the annotation before the release is active, because afterwards it can only widen to a union"
            for where, what in sorted(find_misfits(state, self._active, self._types).items())
        ]
        for text in self._wrong_annotations:
            self._warn(text)

    def check_attributes(self, counts: Mapping[tuple[str, str], int]) -> None:
        """Takes the number of values that a restore has found for each path and name of an attribute."""
        found: collections.Counter[str] = collections.Counter()
        for t in self._active.walk():
            found.update({f"{t.cls.__name__}.{name}": counts[t.path, name] for name in t.inactive if (t.path, name) in counts})
        self.endangered = {
            name: f"{name} is new in this program, but the state has an attribute of that name in {count} of its objects, and the release "
            "discards those values; to keep them, remove the field, and move them to a field with a new name in a migration"
            for name, count in sorted(found.items())
        }

    def notes(self) -> list[str]:
        """Returns the texts for the server's status."""
        return [*self.endangered.values(), *self._misfits, *self._wrong_annotations]


def _next_types(own: Type, active: Type) -> Type | None:
    """Returns the program's type for the values that survive the activation, or None if their types stay."""
    inactive = dict(_inactive_names(active))
    reset: list[Type] = []

    def surviving(t: Type) -> Type:
        names = inactive.get(t.cls, frozenset())
        reset.extend(field.type for field in t.fields if field.name in names)
        return dataclasses.replace(t, fields=tuple(field for field in t.fields if field.name not in names), inactive=names)

    root = own.map(surviving)
    if {(t.path, t.kind) for t in root.walk()} == {(t.path, t.kind) for t in active.walk()}:
        return None
    return root.with_held([*root.held, *reset])  # A new field also makes its classes storable elsewhere.


def only_adds_classes(before: Type, after: Type) -> bool:
    """Reports whether an activation declares further classes, and resets no field."""
    return classes_in(before).keys() < classes_in(after).keys() and _inactive_names(before) <= _inactive_names(after)


def _inactive_names(root: Type) -> set[tuple[type, frozenset[str]]]:
    return {(t.cls, t.inactive) for t in root.walk() if t.inactive}
