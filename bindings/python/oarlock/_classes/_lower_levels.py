"""The code behind those rules in ``_levels`` that need more than a line. The results of old log entries depend on every detail."""

from __future__ import annotations

import copy
import dataclasses
import sys
from collections.abc import Callable
from typing import Any

from .._levels import RULES
from .._running import Group, following
from .._tables._declarations import require_declared_tables
from .._values import _state_hash
from .._values._codecs import Rules, decoder, encoder
from .._values._forms import Form
from .._values._types import ANY, LOOSE, Type


def initial_state(root: Type, observe: Callable[[Any], None] = lambda constructed: None) -> Any:
    """Returns the initial state after an encoding and a decoding. So ``__post_init__`` acts twice, and each value gets
    its declared type: 0 in a float field becomes 0.0, and a Counter in a dict field becomes a dict.
    ``observe`` gets the state as the constructor has returned it."""

    def keep_container(t: Type) -> Type:
        if t.kind == LOOSE:
            return dataclasses.replace(t, kind="copy")
        return t if t.container is None else dataclasses.replace(t, cls=t.container, form=Form(t.container, copy.copy, copy.copy, None))

    root = root.map(keep_container)
    with following(Group(RULES[0])):
        constructed = root.cls()
        require_declared_tables(root, constructed)
        plain = encoder(root)(constructed)
        observe(constructed)
        del constructed  # It may hold a port or a lock that the next instance needs.
        try:
            return decoder(root, Rules.LEGACY)(plain)
        except TypeError:  # Use the rules of calls: a field has init=False, so no log of 0.2.0 can exist.
            return decoder(root, Rules.CALL)(plain)


def state_type(root: Type) -> Type:
    """Returns a type in which ``dropped`` discards no attribute, and ``renamed`` turns none into a field."""

    def reduce(t: Type) -> Type:
        fields = {field.name for field in t.fields}
        return dataclasses.replace(t, discarded=frozenset(), renamed={new: old for new, old in t.renamed.items() if new not in fields})

    return root.map(reduce)


class Hasher(_state_hash.Hasher):
    """Expands every reference to a shared value, and includes the inactive fields of subclasses."""

    bytes_max = sys.maxsize
    names_enums = False

    def _condensed(self, t: Type, value: Any, depth: int) -> Any:
        return self._contents(t, value, type(value), depth + 1)

    def _undeclared(self, value: Any, depth: int) -> Any:
        if not dataclasses.is_dataclass(value):
            return super()._undeclared(value, depth)
        return [self.normalize(ANY, getattr(value, field.name, None), depth) for field in dataclasses.fields(value)]
