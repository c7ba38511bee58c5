"""Finds the queries that change a row of a table in vain. Like ``_search``, it runs no code of the application.

Each lookup gives a query a new copy of the row, which it may change for its answer. So only a change that nothing can see counts.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from typing import Optional

from ..._table import Table
from .._functions import called_name, mangled, member_of
from .._refusals import Finding
from ._inference import Program
from ._search import Body, Search, read_commands

_ADDING = frozenset(("append", "appendleft", "extend", "insert", "setdefault", "update"))


def lost_writes(program: Program) -> Iterator[Finding]:
    """Explains each such write in the code of a query itself. A helper may make it for the commands that call it too."""
    for query in program.queries:
        for body in Search(program).enter(query):
            for node in body.nodes if not body.wrapped else ():
                table = _table_changed_by(node, body, program)
                if table and not any(other.function is body.function for other in read_commands(program)):
                    yield Finding(
                        str(query),
                        f"the query {query} changes a row of the table {table}, but a query gets a copy of the row, so the change is lost: "
                        f"make it in a command. To change only the answer, keep the row in a variable, and return that. See {body.place(node)}",
                        table,
                    )


def _table_changed_by(node: ast.AST, body: Body, program: Program) -> str:
    """Returns the name of the table, or "" if a node is no such write."""
    parent = body.parents.get(node)
    is_method = isinstance(parent, ast.Call) and parent.func is node and called_name(parent) in _ADDING and not body.callees[parent]
    if not isinstance(node, (ast.Attribute, ast.Subscript)) or body.callees[node]:
        return ""
    if not (isinstance(body.parents[parent], ast.Expr) if parent and is_method else isinstance(node.ctx, ast.Store) and _is_plain(node, body, program)):
        return ""
    row = node.value
    if isinstance(row, ast.Name):  # An assignment may hide a field as a precaution, but += has no such purpose.
        is_counting = isinstance(node, ast.Attribute) and isinstance(parent, ast.AugAssign)
        return _table_of_unread(row.id, getattr(node, "attr", ""), body, program) if is_counting else ""
    while not _table_of(row, body, program) and isinstance(row, (ast.Attribute, ast.Subscript)) and _is_plain(row, body, program):
        row = row.value
    return _table_of(row, body, program)


def _table_of_unread(variable: str, field: str, body: Body, program: Program) -> str:
    """Returns the table whose rows a variable holds, if no code can read one of their fields through it."""
    tables = [""] if variable in body.function.__code__.co_varnames[: body.function.__code__.co_argcount] or "locals" in body.function.__code__.co_names else []
    for name in (node for node in body.nodes if isinstance(node, ast.Name) and node.id == variable):
        use = body.parents[name]
        if isinstance(name.ctx, ast.Store):
            tables.append(_table_of(use.value, body, program) if isinstance(use, ast.Assign) and len(use.targets) == 1 else "")
        elif isinstance(use, ast.Attribute):
            if not _is_plain(use, body, program) or (use.attr == field and isinstance(use.ctx, ast.Load)):
                return ""
        elif not _is_test_for_none(use, body):
            return ""
    return tables[0] if tables and all(tables) else ""


def _is_test_for_none(node: ast.AST, body: Body) -> bool:
    if isinstance(node, ast.Compare):
        return all(isinstance(operator, (ast.Is, ast.IsNot)) for operator in node.ops)
    return isinstance(node, (ast.If, ast.UnaryOp)) and not body.callees[node]


def _table_of(node: ast.AST, body: Body, program: Program) -> str:
    """Returns the name in ``self.name[key]`` or ``self.name.get(key)`` if it is that of a table, or ""."""
    table: Optional[ast.AST] = node.value if isinstance(node, ast.Subscript) else None
    if isinstance(node, ast.Call) and called_name(node) == "get" and len(node.args) == 1 and not node.keywords:
        table = getattr(node.func, "value", None)
    if not isinstance(table, ast.Attribute):
        return ""
    name, owners = mangled(body.function, table.attr), program.objects(body.of(table.value))
    types = (field.type for owner in owners for field in program.types[owner.cls].fields if field.name == name)
    return name if len(owners) == 1 and any(Table in (t.cls, t.container) for t in types) else ""


def _is_plain(node: ast.AST, body: Body, program: Program) -> bool:
    """Recognizes an item or a field whose use runs no other code. A query may assign a field only to have it validated."""
    if not isinstance(node, ast.Attribute):
        return not body.callees[node]
    classes = [value.cls for value in program.objects(body.of(node.value))]
    return bool(classes) and not body.callees[node] and all(node.attr in program.types[cls].keys and not _checks_assignments(cls) for cls in classes)


def _checks_assignments(cls: type) -> bool:
    setter = member_of(cls, "__setattr__")
    if getattr(setter, "__module__", "") == "pydantic.main":
        return bool(member_of(cls, "model_config").get("validate_assignment"))
    return setter is not object.__setattr__
