"""Refuses a class whose results would differ between servers, or after a restore (design/python.md#common-mistakes)."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import NamedTuple

SEPARATOR = ".  "  # The texts also go into a status and a schema, so they have no line break.


class Finding(NamedTuple):
    """A reason to refuse a class."""

    name: str  # The method or the attribute that ``unchecked`` must list, such as "Shop.place".
    text: str  # What is wrong, and the cure.
    detail: str = ""  # It tells the findings of one method apart, as in "Shop.place:uuid4".

    @property
    def entry(self) -> str:
        """The narrowest entry for ``unchecked``."""
        return f"{self.name}:{self.detail}" if self.detail else self.name

    @property
    def entries(self) -> set[str]:
        """All entries that pass the finding. Each may lack the class."""
        short = self._replace(name=self.name.rpartition(".")[2])
        return {self.name, self.entry, short.name, short.entry}


class Refusals:
    """Applies the option ``unchecked`` of one class."""

    def __init__(self, kind: type, unchecked: Iterable[str]) -> None:
        self._kind, self._unchecked = kind, tuple(unchecked)

    def explain(self, findings: Iterable[Finding]) -> str:
        """Returns one text for the findings that are not marked, or "" if there is none."""
        left = [found for found in findings if found.entries.isdisjoint(self._unchecked)]
        if not left:
            return ""
        names = dict.fromkeys([*self._unchecked, *(found.entry.removeprefix(f"{self._kind.__name__}.") for found in left)])
        mark = f"unchecked={json.dumps(list(names), ensure_ascii=False)}"
        texts = dict.fromkeys(found.text for found in left)
        return SEPARATOR.join([*texts, f"If this is a false alarm, or an existing store needs the class as it is, pass {mark} to @oarlock.replicated"])

    def require_none(self, findings: Iterable[Finding]) -> None:
        """Raises TypeError unless all findings are marked."""
        if text := self.explain(findings):
            raise TypeError(text)
