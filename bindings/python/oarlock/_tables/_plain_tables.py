"""The tables of an atomic object without a server (design/python.md#objects-without-a-server)."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any, Optional, TypeVar

from .._running import running
from .._table import RowField, Table
from .._values._objects import set_attribute
from .._values._schema import Schema
from .._values._types import Type
from ._declarations import Declaration
from ._rows import ANY_THREAD, Rows
from ._table_set import TableSet

T = TypeVar("T")

_schema_of = functools.lru_cache(maxsize=16)(lambda model: Schema(model.items))


class PlainTableSet(TableSet):
    """Between two calls, the program may change or replace these tables."""

    def __init__(self, root: Type, declared: list[Declaration], packages: frozenset[str], warn: Callable[[str, str], None], schema: Schema) -> None:
        super().__init__(root, declared, packages, warn)
        self._command.plain_owner = self
        self.announce(schema)

    def belongs_to(self, state: Any) -> bool:
        return state is self._state

    def call(self, state: Any, method: Callable[[], T], is_command: bool) -> T:
        """Runs a command or a query."""
        try:
            self._store_outside_changes(state)
            self.follow(running.rules)  # The object may be part of an application's own state machine.
            return self.as_command(lambda state, _: method())(state, None) if is_command else method()
        finally:
            self._command.thread = ANY_THREAD

    def _store_outside_changes(self, state: Any) -> None:
        self._command.thread = 0
        for rows in self._tables.values():
            rows.write_back()
            rows.commit()
            if (given := getattr(state, rows.name)) is not rows.table:
                rows.copy_from(given)
        self._command.suspects = []  # The test itself holds those.
        self.bind(state)
        self._is_unused = False
        if self._command.failures:
            self._raise_failures()


def tables_of(model: Any, state: Any) -> Optional[PlainTableSet]:
    """Takes the Model of an object. Returns None if the object belongs to a replica, or if its constructor has not created
    all tables yet."""
    given: dict[str, Any] = {table.name: getattr(state, table.name, None) for table in model.tables}
    if not all(isinstance(table, (Mapping, RowField)) for table in given.values()):
        return None
    owners = [table._rows.plain_owner for table in given.values() if isinstance(table, RowField) and isinstance(table._rows, Rows)]
    if None in owners:
        return None
    for name, table in given.items():
        if not isinstance(table, RowField):  # A test may pass a dict to the constructor of a dataclass.
            set_attribute(state, name, Table(table))
    known: Optional[PlainTableSet] = next((owner for owner in owners if owner.belongs_to(state)), None)
    return known or PlainTableSet(model.state, model.tables, model.packages, model.loose_warnings.show, _schema_of(model))
