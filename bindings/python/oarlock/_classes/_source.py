"""Reads the source of the application's functions."""

from __future__ import annotations

import ast
import functools
import linecache
import sys
import warnings
from types import ModuleType
from typing import Any, Optional

from ._functions import namespace

_CLASS_LINE = 0  # It stands for any line, because a class does not know its own.


def definition_of(function: Any) -> Optional[ast.AST]:
    """Returns the syntax tree of a function or a lambda, or None if its source is missing or ambiguous."""
    code = function.__code__
    return _find(code.co_filename, function.__globals__, code.co_name, code.co_firstlineno)


def module_of(cls: type) -> dict[str, Any]:
    """Returns the globals of the module that defines a class."""
    module = sys.modules.get(namespace(cls, type).get("__module__", ""))
    return dict(namespace(module, ModuleType)) if issubclass(type(module), ModuleType) else {}


def class_definition_of(cls: type) -> Optional[ast.AST]:
    """Returns the syntax tree of a class, or None if its source is missing or ambiguous."""
    module = module_of(cls)
    return _find(module["__file__"], module, cls.__name__, _CLASS_LINE) if module.get("__file__") else None


def _find(file: str, module: dict[str, Any], name: str, line: int) -> Optional[ast.AST]:
    linecache.checkcache(file)
    # The globals only lead linecache to the module's loader. Python 3.15 warns if there is none.
    loader = module.get("__loader__") or getattr(module.get("__spec__"), "loader", None)
    found = _definitions("".join(linecache.getlines(file, module if loader else None))).get((name, line), [])
    return found[0] if len(found) == 1 else None


@functools.lru_cache(maxsize=8)
def _definitions(source: str) -> dict[tuple[str, int], list[ast.AST]]:
    """Returns the functions and classes of a module by name and first line."""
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
        elif isinstance(node, ast.ClassDef):
            found.setdefault((node.name, _CLASS_LINE), []).append(node)
        elif isinstance(node, ast.Lambda):
            found.setdefault(("<lambda>", node.lineno), []).append(node)
    return found
