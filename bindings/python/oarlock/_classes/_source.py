"""Reads the source of the application's functions."""

from __future__ import annotations

import ast
import functools
import linecache
import warnings
from typing import Any, Optional


def definition_of(function: Any) -> Optional[ast.AST]:
    """Returns the syntax tree of a function or a lambda, or None if its source is missing or ambiguous."""
    code = function.__code__
    linecache.checkcache(code.co_filename)
    # The globals only lead linecache to the module's loader. Python 3.15 warns if there is none.
    module = function.__globals__
    loader = module.get("__loader__") or getattr(module.get("__spec__"), "loader", None)
    source = "".join(linecache.getlines(code.co_filename, module if loader else None))
    found = _definitions(source).get((code.co_name, code.co_firstlineno), [])
    return found[0] if len(found) == 1 else None


@functools.lru_cache(maxsize=8)
def _definitions(source: str) -> dict[tuple[str, int], list[ast.AST]]:
    """Returns the functions of a module by name and first line."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # The import has already warned.
            module = ast.parse(source)
    except (SyntaxError, ValueError):  # The file has changed since the import.
        return {}
    found: dict[tuple[str, int], list[ast.AST]] = {}
    for node in ast.walk(module):
        if isinstance(node, ast.FunctionDef):
            line = node.decorator_list[0].lineno if node.decorator_list else node.lineno
            found.setdefault((node.name, line), []).append(node)
        elif isinstance(node, ast.Lambda):
            found.setdefault(("<lambda>", node.lineno), []).append(node)
    return found
