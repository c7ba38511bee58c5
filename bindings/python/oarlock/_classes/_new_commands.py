"""The commands that a program has, but whose names are not active yet (design/upgrades.md#admission)."""

from __future__ import annotations

from typing import Optional

from .._values._schema import Schema
from ._replicated import Model

# This text can be part of a replicated result: do not reword it.
NOT_ACTIVE = "{} is not active: it becomes so when every member of the group has it"


def inactive_commands(model: Model, schema: Optional[Schema]) -> list[str]:
    """Returns the texts with which a leader rejects those commands. The server lets such a call wait for a near activation."""
    if schema is None:
        return []
    return [f"AttributeError: {NOT_ACTIVE.format(name[:100])}" for name in model.newest_commands if ("command", name) not in schema.versions]
