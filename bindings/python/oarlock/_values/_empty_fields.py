"""Explains the new fields that get the empty value of their type, and not their default (design/python.md#attrs)."""

from __future__ import annotations

import contextlib
import threading
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from .._warnings import show_warning
from ._records import DeclaredDefault, Obstacle
from ._types import SCALARS, Field

_MIGRATE = "set the field in a migration (docs/python/types.md#convert-the-state)"

_REASONS = {
    Obstacle.NOT_ACTIVE: (
        "the release is not active yet (only the rows of a Table have the default at once): until then, use the field, and what "
        "after_restore derives from it, only in a new method, or in a new version of a method"
    ),
    Obstacle.NOT_IN_SCHEMA: f"the group's schema lacks that default, as it does while a member has oarlock 0.9.0 or another default: {_MIGRATE}",
    Obstacle.NOT_CONSTANT: f"that may differ between servers: use a constant, or {_MIGRATE}",
    Obstacle.CONVERTED: f"servers run no converter: remove the converter, or {_MIGRATE}",
    Obstacle.WRONG_TYPE: f"that does not have the type of the field: correct it, or {_MIGRATE}",
    Obstacle.UNDECLARED_CLASS: "no annotation names the class: declare a union of the subclasses in an earlier release",
}

Findings = dict[tuple[type, str, Obstacle], tuple[Field, Any]]  # The keys have the class and the name of a field.


class _Collector(threading.local):
    findings: Findings | None = None


_collector = _Collector()
_reported: weakref.WeakKeyDictionary[type, set[tuple[str, Obstacle]]] = weakref.WeakKeyDictionary()


def report_empty(field: Field, value: Any) -> None:
    """Takes the value that a field has got in place of its ``declared`` default. It warns once for each cause."""
    declared = field.declared
    assert declared is not None
    if _collector.findings is not None:
        _collector.findings[declared.owner, field.name, declared.obstacle] = field, value
        return
    reported = _reported.setdefault(declared.owner, set())
    if (field.name, declared.obstacle) in reported:
        return
    if text := explain_empty(field, value):
        reported.add((field.name, declared.obstacle))
        show_warning(text)


def explain_empty(field: Field, value: Any) -> str:
    """Returns "" if the value is known to equal the field's ``declared`` default."""
    declared = field.declared
    assert declared is not None
    if declared.factory is type(value) or is_default(declared, value):
        return ""
    shown = repr(value) if type(value) in SCALARS else "the empty value of its type"
    return f"{declared.owner.__name__}.{field.name} is new, and older objects get {shown} in place of its default, because {_REASONS[declared.obstacle]}"


def omit_warning(field: Field) -> None:
    """Takes a field whose release waits unless a migration fills it, so that no warning is needed."""
    assert field.declared is not None
    _reported.setdefault(field.declared.owner, set()).add((field.name, field.declared.obstacle))


def is_default(declared: DeclaredDefault, value: Any) -> bool:
    """Reports whether a value is known to equal a default."""
    try:
        return declared.make is not None and bool(declared.make() == value)
    except Exception:  # Count values as different if they refuse a comparison, as arrays do.
        return False


@contextlib.contextmanager
def collecting() -> Iterator[Findings]:
    """Yields what this thread finds, and shows none of it."""
    findings: Findings = {}
    outer, _collector.findings = _collector.findings, findings
    try:
        yield findings
    finally:
        _collector.findings = outer


class PostponedWarnings:
    """A field that is not active yet may get its default before any method has seen it. That needs no warning."""

    def __init__(self) -> None:
        self._findings: list[tuple[Field, Any]] = []

    def restore(self, read: Callable[[], Any]) -> Any:
        """Returns the new state that a function reads."""
        with collecting() as findings:
            state = read()
        self._findings = []
        for (_, _, obstacle), finding in findings.items():
            if obstacle is Obstacle.NOT_ACTIVE:
                self._findings.append(finding)
            else:
                report_empty(*finding)
        return state

    def before_call(self) -> None:
        """Shows what the last restore has found."""
        while self._findings:
            report_empty(*self._findings.pop())
