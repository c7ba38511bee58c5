"""Up to 0.10.0, an annotated cached property in a slot of attrs was a field (design/python.md#attrs)."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from typing import NamedTuple

from .._values._attrs import cached_annotations, caches_of
from .._values._schema import ProgramMismatch
from .._values._types import Type, go_name
from ._refusals import Finding, Refusals


class _FormerField(NamedTuple):
    item: str  # A schema of 0.10.0 has it.
    mention: str  # A pattern for the errors about data that has the field.
    finding: Finding


def _former_field(t: Type, name: str, is_in_rows: bool) -> _FormerField:
    where = f"{t.cls.__name__}.{name}"
    problem = f"the group has the cached_property {where} as a field, so its stored values may be outdated"
    cure = f'at level 3 and after `oarlock snapshot`, a release of its own can pass dropped=["{where}"]'
    if is_in_rows:
        cure = "the rows of a Table must keep that field"
    # These are oarlock's own words. An application's error about the same name must stay a refusal.
    owner, field = re.escape(t.cls.__name__), f"({name}|{go_name(name)})"
    mention = rf"\b{owner} has no {field}\b|\b(has|have) the (field|attribute) {field}, which\b|\b{owner}\.{name} is not a field"
    return _FormerField(f"{t.path} field={go_name(name)}", mention, Finding(where, f"{problem}: {cure}"))


def _is_annotated(cls: type, name: str) -> bool:
    return any(name in cached_annotations(base) for base in cls.__mro__)


class FormerFields:
    """Stops a replica whose data has such a field, with an error that names the option ``unchecked``."""

    def __init__(self, types: Iterable[Type], rows: Iterable[Type], refusals: Refusals) -> None:
        in_rows = {t.cls for row in rows for t in row.walk()}
        self._refusals = refusals
        self.fields = [
            _former_field(t, name, t.cls in in_rows)
            for t in types
            if t.layout
            for name, function in caches_of(t.cls).items()
            if function and _is_annotated(t.cls, name) and name not in t.keys and go_name(name) not in t.dropped
        ]

    def check_schema(self, items: Container[str]) -> None:
        """Raises ProgramMismatch if the schema of a group has one."""
        self._refuse(field.finding for field in self.fields if field.item in items)

    def check_error(self, text: str) -> None:
        """Raises ProgramMismatch if one has caused an error. A class inside another state machine has no stored schema that
        could show it earlier."""
        self._refuse(field.finding for field in self.fields if re.search(field.mention, text))

    def _refuse(self, findings: Iterable[Finding]) -> None:
        if text := self._refusals.explain(findings):
            raise ProgramMismatch(text)
