"""Tells servers how a class runs in a group that began empty, and so is strict (design/python.md#attributes-that-are-not-fields)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from .._levels import NEWEST
from .._values._hints import local_advice
from .._values._objects import attributes_of, patterns_of
from .._values._schema import NEW_GROUP_ITEM, STRICT_ITEM
from .._values._state import Unstorable, Writer
from ._refusals import Finding
from ._replicated import Model


def reset_attributes(recreated: Mapping[str, str]) -> list[Finding]:
    """Explains the attributes that a Writer has left out."""
    return [
        Finding(name, f"a snapshot cannot store {where}, so a restore resets it: keep its data in a field. {local_advice(name)}")
        for where, name in sorted(recreated.items())
    ]


class InitialLosses:
    """What a snapshot could not store of a new state."""

    def __init__(self, model: Model, state: Any) -> None:
        self._model, self._failure = model, ""
        writer = Writer(model.state, dict.fromkeys(attributes_of(state), b""), NEWEST, model.initial.factories)
        try:
            writer.write(state)
        except Unstorable as error:
            self._failure = str(error)
        patterns = patterns_of(state)
        self.attributes = reset_attributes({where: name for where, name in writer.recreated.items() if name not in patterns})

    def conditional_items(self) -> Iterator[str]:
        """Yields the items by which the class's schema differs in such a group, and any reason why it cannot run there."""
        yield f"{NEW_GROUP_ITEM}+ {NEW_GROUP_ITEM}"
        if not self._model.options.strict:
            yield f"{NEW_GROUP_ITEM}+ {STRICT_ITEM}"
        converted = [
            Finding(field.type.where, f"a snapshot cannot store the initial value of {field.type.where}: use the value that a call would bring")
            for field in self._model.initial.converted_fields
        ]
        if reason := self._failure or self._model.refusals.explain([*self.attributes, *converted]):
            yield f"{NEW_GROUP_ITEM}! {reason}"
