"""Finds the local attributes that an undo or a restore would get wrong (design/python.md#local-attributes)."""

from __future__ import annotations

import ast
from collections.abc import Callable, Container, Iterator
from typing import Any

from ..._tables._initial_locals import IMMUTABLES, is_empty, local_value
from ..._values._after_restore import marked_names
from ..._values._objects import RESOURCES
from ..._values._types import Type
from .._functions import functions_in, mangled, member_of, resolve, unwrap
from .._rebuilt_locals import CHANGES, Parents, Use, Verdict, has_source, locals_of, use_of, verdict_of
from .._refusals import Finding
from ._constructors import functions_from
from ._inference import Entrance, Program
from ._search import CONSTRUCTORS, Search


def uncertain_locals(root: Type, declared: Container[str], is_atomic: bool) -> Callable[[Program], Iterator[Finding]]:
    """Returns a check. ``declared`` has the names in ``local``, because a type also lists its loggers and locks."""

    def check(program: Program) -> Iterator[Finding]:
        for t, name in locals_of(root) if has_source(root) else ():
            where, value = f"{t.cls.__name__}.{name}", local_value(program.state, name) if t is root else None
            if name not in declared or isinstance(value, RESOURCES):
                continue
            changes = CHANGES - {Use.PASS} if type(value) in (bool, *IMMUTABLES) else CHANGES
            verdict = verdict_of(root, t, name, changes)
            if verdict.is_written and not verdict.is_rebuilt and (is_atomic or _acts_twice(t, verdict, is_empty(value))):
                when = "after each command that fails" if is_atomic else "a second time in a restore"
                yield Finding(
                    where,
                    f"a method with after_restore builds on the old value of the local attribute {where}, or keeps it, although that "
                    f"method runs {when}: assign the attribute a new value at the beginning of that method",
                )
            elif is_atomic and not verdict.is_written and (command := _changing_command(program, t, name, changes)):
                yield Finding(
                    where,
                    f"the command {command} changes the local attribute {where}, which no undo takes back: keep its data in a field, "
                    "or assign it a new value in a method that is marked with @oarlock.after_restore",
                )

    return check


def _acts_twice(t: Type, verdict: Verdict, begins_empty: bool) -> bool:
    """Reports whether a constructor's own call of a marked method can leave something behind in a restore."""
    marked = {unwrap(function) for name in marked_names(t.cls) for function in functions_in(member_of(t.cls, name))}
    if not t.constructed or not verdict.old_uses or marked.isdisjoint(functions_from(t.cls, CONSTRUCTORS)):
        return False
    assigned = {name for function in functions_from(t.cls, ["__init__"]) for name in function.__code__.co_names}
    sees_initial_values = not any(field.init for field in t.fields) and assigned.issuperset(t.keys)
    if sees_initial_values and t.path == "state":  # Only the outermost object has an initial value to look at.
        return not begins_empty
    return verdict.old_uses != {Use.PUT}


def _changing_command(program: Program, t: Type, name: str, changes: Container[Use]) -> str:
    """Returns a command that changes an attribute, or "". One that no method reads is a metric or a log."""
    uses = {str(method): list(_uses_in(program, method, t, name)) for method in (*program.commands, *program.queries)}
    changing = (str(command) for command in program.commands if any(use in changes for use, _ in uses[str(command)]))
    return next(changing, "") if any(is_read for found in uses.values() for _, is_read in found) else ""


def _uses_in(program: Program, method: Entrance, t: Type, name: str) -> Iterator[tuple[Use, bool]]:
    """Yields each use of an attribute, and whether a result can depend on it."""
    is_also_a_field = any(name in other.keys for other in program.types.values())
    search = Search(program, every_object=True)
    search.enter(method)
    for body in search.bodies:
        for node in body.nodes if body.function.__code__.co_name not in CONSTRUCTORS else ():
            if not isinstance(node, ast.Attribute) or mangled(body.function, node.attr) != name:
                continue
            owner = resolve(node.value, body.names)
            if (owner is None and not is_also_a_field) or (issubclass(type(owner), type) and issubclass(owner, t.cls)):
                use = use_of(node, body.parents)
                yield use, use in (Use.READ, Use.PASS) or _is_value_used(node, body.parents)


def _is_value_used(node: Any, parents: Parents) -> bool:
    while isinstance(parent := parents[node], (ast.Subscript, ast.Attribute)) and parent.value is node:
        node = parent
    return isinstance(parent, ast.Call) and not isinstance(parents[parent], ast.Expr)
