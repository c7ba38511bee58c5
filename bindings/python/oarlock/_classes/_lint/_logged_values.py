"""Tells whether a value reaches nothing but log messages.

Its answer lets a class pass, so unlike ``_flow``, it counts a use that leaves a doubt against the value. It runs no code of
the application.
"""

from __future__ import annotations

import ast

from .._functions import called_name
from ._flow import is_called_by
from ._search import Body

# These functions and methods change nothing.
_READING = frozenset((
    "abs", "bool", "float", "format", "int", "isinstance", "len", "max", "min", "repr", "round", "str", "startswith", "endswith", "lower", "upper",
    "astimezone", "date", "hex", "isoformat", "strftime", "timedelta", "timestamp", "total_seconds", "getLogger",
    "monotonic", "monotonic_ns", "now", "perf_counter", "perf_counter_ns", "time", "time_ns", "utcnow", "uuid4",
))  # fmt: skip
_OPERATIONS = (ast.BinOp, ast.UnaryOp, ast.Compare, ast.FormattedValue, ast.JoinedStr, ast.Tuple, ast.List, ast.Dict, ast.keyword)
_HARMLESS = (
    *_OPERATIONS, ast.Constant, ast.Name, ast.Attribute, ast.BoolOp, ast.IfExp, ast.If, ast.Expr, ast.Pass, ast.Slice,
    ast.operator, ast.unaryop, ast.cmpop, ast.boolop,
)  # fmt: skip


def has_no_effect(node: ast.AST, body: Body) -> bool:
    """Reports whether code only reads and logs. A lookup with brackets may fill a ``defaultdict``."""
    if isinstance(node, ast.Call):
        is_lookup = called_name(node) == "get" and any(not isinstance(key, ast.Constant) for key in node.args[:1])  # The get of a queue removes an item.
        is_harmless = is_lookup or called_name(node) in _READING or body.is_log_call(node)
    else:
        is_harmless = isinstance(node.slice, ast.Slice) if isinstance(node, ast.Subscript) else isinstance(node, _HARMLESS)
    return is_harmless and not body.callees.get(node) and all(has_no_effect(child, body) for child in body.children(node))


class LoggedValues:
    """``bodies`` is all that one command runs, and ``entered`` is the command's own code."""

    def __init__(self, bodies: list[Body], entered: list[Body]) -> None:
        self._bodies, self._entered = bodies, entered
        self._open: set[tuple[Body, ast.AST]] = set()

    def is_only_logged(self, node: ast.AST, body: Body) -> bool:
        """Reports whether the value of an expression decides nothing but what is logged."""
        if (body, node) in self._open:  # As in t = now() - t. The other uses decide.
            return True
        self._open.add((body, node))
        is_logged = self._is_use_logged(node, body.parents.get(node), body)
        self._open.remove((body, node))
        return is_logged

    def _is_use_logged(self, node: ast.AST, parent: object, body: Body) -> bool:
        if not isinstance(parent, ast.AST) or body.callees[parent]:
            return False
        if isinstance(parent, ast.Call):
            is_message = body.is_log_call(parent) and isinstance(body.parents[parent], ast.Expr)
            return is_message or (called_name(parent) in _READING and self.is_only_logged(parent, body))
        if isinstance(parent, ast.If):
            return all(has_no_effect(statement, body) for statement in (*parent.body, *parent.orelse))
        if isinstance(parent, (ast.BoolOp, ast.IfExp)):  # The value may decide whether the other operands run.
            return all(other is node or has_no_effect(other, body) for other in body.children(parent)) and self.is_only_logged(parent, body)
        if isinstance(parent, (ast.Assign, ast.AnnAssign)):
            return all(self._is_variable_logged(target, body) for target in (parent.targets if isinstance(parent, ast.Assign) else [parent.target]))
        if isinstance(parent, ast.Return):
            return self._is_result_logged(parent, body)
        is_part = isinstance(parent, (ast.Attribute, ast.Subscript)) and node is parent.value and isinstance(parent.ctx, ast.Load)
        return (is_part or isinstance(parent, _OPERATIONS)) and self.is_only_logged(parent, body)

    def _is_variable_logged(self, target: ast.AST, body: Body) -> bool:
        if not isinstance(target, ast.Name) or target.id not in body.variables or "locals" in body.function.__code__.co_names:
            return False
        uses = [node for node in body.nodes if isinstance(node, ast.Name) and node.id == target.id and isinstance(node.ctx, ast.Load)]
        return bool(uses) and all(self.is_only_logged(use, body) for use in uses)

    def _is_result_logged(self, statement: ast.AST, body: Body) -> bool:
        while not isinstance(statement, (ast.FunctionDef, ast.AsyncFunctionDef)):
            statement = body.parents[statement]
        if statement in body.parents or body in self._entered:  # The calls of an inner function are not known.
            return False
        calls = [(node, caller) for caller in self._bodies for node, callees in caller.callees.items() if body in callees]
        return bool(calls) and all(isinstance(node, ast.Call) and is_called_by(node, body, caller) and self.is_only_logged(node, caller) for node, caller in calls)
