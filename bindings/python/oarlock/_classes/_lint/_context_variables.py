"""Finds what a method would take from its caller's thread, which a server's thread lacks (design/bindings.md#host-process)."""

from __future__ import annotations

import ast
import contextvars
import decimal
import threading
from collections.abc import Iterator
from typing import Optional

from .._functions import resolve
from .._refusals import Finding
from ._inference import Program
from ._logged_values import LoggedValues
from ._search import Body, Search

_DECIMAL_SETTINGS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps")


def changed_decimal_context() -> Iterator[Finding]:
    """Explains how this thread's context differs from the one with which each command begins."""
    own, default = decimal.getcontext(), decimal.Context()
    if changed := [name for name in _DECIMAL_SETTINGS if getattr(own, name) != getattr(default, name)]:
        yield Finding(
            "decimal",
            f"this program has changed its decimal context ({', '.join(changed)}), but each command begins with the default context: "
            "leave the program's context unchanged, and use `with decimal.localcontext(...)` in the methods that need another one. "
            "If a cluster already runs such a command, do that in a new version of it",
        )


def inherited_variables(program: Program) -> Iterator[Finding]:
    """Explains each context variable, or attribute of a ``threading.local``, that a method reads and has not set."""
    logged = LoggedValues(program)
    for method in (*program.commands, *program.queries):
        search = Search(program, every_object=True)
        logged.add(search.enter(method), search.bodies)
        first_uses = [_first_uses(body, logged) for body in search.bodies]
        is_set = {key for uses in first_uses for key, (_, sets) in uses.items() if sets}
        for name in sorted({name for uses in first_uses for key, (name, _) in uses.items() if key not in is_set}):
            yield Finding(
                str(method),
                f"the {method.kind} {method} reads the context variable {name}, but a server has neither its caller's value nor that "
                "of an earlier call: take the value as an argument, or keep it in a field",
                name,
            )


def _first_uses(body: Body, logged: LoggedValues) -> dict[tuple[int, str], tuple[str, bool]]:
    """Returns the name of each variable, and whether the function sets it before it reads it."""
    found: dict[tuple[int, str], tuple[str, bool]] = {}
    for node in body.nodes:
        if (use := _use(node, body)) is not None and not body.is_logged(node) and (use[1][1] or not logged.is_only_logged(node, body)):
            found.setdefault(*use)
    return found


def _use(node: ast.AST, body: Body) -> Optional[tuple[tuple[int, str], tuple[str, bool]]]:
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in ("get", "set"):
        variable = resolve(node.func.value, body.names)
        if type(variable) is contextvars.ContextVar:
            return (id(variable), ""), (ast.unparse(node.func.value), node.func.attr == "set")
    if isinstance(node, ast.Attribute) and type(variable := resolve(node.value, body.names)) is threading.local:
        sets = isinstance(node.ctx, ast.Store) and not isinstance(body.parents[node], ast.AugAssign)
        return (id(variable), node.attr), (ast.unparse(node), sets)
    return None
