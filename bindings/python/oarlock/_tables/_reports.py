"""What `oarlock rows` and the metrics show of the tables (design/operations.md#rows). It decodes no row."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from .._msgpack import pack
from ._histories import Histories
from ._records import escaped, unescaped
from ._rows import Rows

PAGE_BYTES = 256 << 10


def table_sizes(tables: Iterable[Rows]) -> list[dict[str, Any]]:
    """Returns the name, the rows and the bytes of each table."""
    return [
        {"name": rows.name, "rows": rows.records.count, "bytes": sum(map(len, rows.records.view())) - rows.records.count}
        for rows in sorted(tables, key=lambda rows: rows.name)
    ]


def stored_rows(tables: Iterable[Rows], histories: Histories, request: dict[str, Any]) -> dict[str, Any]:
    """Returns the result of the client protocol's method ``rows``."""
    by_name = {rows.name: rows for rows in tables}
    if (rows := by_name.get(request["table"])) is None:
        return {"format": "python", "tables": table_sizes(by_name.values())}
    keys: list[bytes] = []
    values: list[bytes] = []
    page = {
        "format": "python",
        "types": pack({rows.declared.path: [sorted(rows.shape.items), rows.shape.columns, 0, 0]}),
        "names": {path: field.name for path, field in rows.declared.fields.items() if path in rows.shape.columns},
        "keys": keys,
        "rows": values,
    }
    bounds = escaped(request["from"] or b""), escaped(request["to"]) if request["to"] else None
    if request.get("follows"):
        answer = histories.poll(rows).read(bounds, request.get("position", ""), False, max(request["limit"], 1))
        keys += (unescaped(change.key) for change in answer.changes)
        values += (unescaped(change.new[len(change.key) :]) for change in answer.changes)
        indexes = [change.entry for change in answer.changes]
        return {**page, "indexes": indexes, "reset": answer.reset, "exact": answer.exact, "position": answer.position}
    size = 0
    for record in rows.records.scan(*bounds):
        key = rows.key_of(record)
        if len(keys) == request["limit"] or size >= PAGE_BYTES:
            return {**page, "next": unescaped(key)}
        keys.append(unescaped(key))
        values.append(unescaped(record[len(key) :]))
        size += len(record)
    return page
