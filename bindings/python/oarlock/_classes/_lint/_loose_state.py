"""Warns of values in loose fields that the decorator would have refused or tracked, had an annotation named them."""

from __future__ import annotations

import dataclasses

from ..._values._types import LooseClasses
from ..._warnings import show_warning


class LooseStateWarnings:
    """Shows each warning once for a class. They are not only logged, because a new program has no logging yet."""

    def __init__(self, root: type, classes: LooseClasses) -> None:
        self._root, self._classes = root, classes
        self._shown: set[str] = set()

    def check(self, found: dict[type, str]) -> None:
        """Takes the ``loose_classes`` of a Writer."""
        for cls, where in found.items():
            has_fields = dataclasses.is_dataclass(cls) or (issubclass(cls, tuple) and hasattr(cls, "_fields"))
            if cls in (set, frozenset):
                self.show(f"{where} holds a {cls.__name__}, whose order differs between servers: use a dict with None as its values")
            elif has_fields and not issubclass(cls, (self._root, *self._classes.union.by_class)):
                self.show(
                    f"{where} holds a {cls.__name__}, but no annotation names that class, so a later edit of it can lose data "
                    f"unnoticed: add one, such as list[{cls.__name__}]"
                )

    def show(self, text: str, topic: str = "") -> None:
        """Issues a warning, unless it has been issued, or another one with its topic."""
        if (topic or text) not in self._shown:
            self._shown.add(topic or text)
            show_warning(text)
