"""Finds the names that a function imports in its own body. It imports nothing, because that would run code of the application."""

from __future__ import annotations

import ast
import functools
import importlib.util
import sys
from typing import Any, Optional

from .._functions import member_of


def imported_names(definition: ast.AST, package: Optional[str]) -> dict[str, Any]:
    """Returns the value of each such name whose module is loaded."""
    found: dict[str, Any] = {}
    for name, module, member in _imports(definition):
        try:
            module = importlib.util.resolve_name(module, package)
        except ImportError:  # The command would raise that too.
            continue
        value = member_of(sys.modules.get(module), member) if member else sys.modules.get(module)
        if value is not None:
            found.setdefault(name, value)  # A second import is a fallback.
    return found


@functools.lru_cache(maxsize=1024)
def _imports(definition: ast.AST) -> list[tuple[str, str, str]]:
    """Returns each name with its module, and with its name in that module, if any. A name that also gets other values is a variable."""
    found = []
    for node in ast.walk(definition):
        if isinstance(node, ast.ImportFrom):
            found += [(alias.asname or alias.name, "." * node.level + (node.module or ""), alias.name) for alias in node.names]
        elif isinstance(node, ast.Import):
            for alias in node.names:
                package = alias.name.partition(".")[0]
                found.append((alias.asname, alias.name, "") if alias.asname else (package, package, ""))
    statements = (node for node in ast.walk(definition) if isinstance(node, ast.Assign) and ast.unparse(node.value) != "None")  # None is a fallback.
    assigned = {ast.unparse(target) for statement in statements for target in statement.targets}
    return [each for each in found if each[0] not in assigned]
