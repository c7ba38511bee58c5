"""Finds the members of a replicated class that oarlock would ignore. Like ``_search``, it runs no code of the application."""

from __future__ import annotations

import ast
import functools
import re
from collections.abc import Iterator
from types import FunctionType
from typing import Any, Optional

from ..._values._objects import patterns_of
from .._functions import bases_of, called_name, mangled, member_of, namespace, resolve, unwrap
from .._refusals import Finding
from .._source import definition_of
from ._constructors import functions_from, mention, run_after_restore
from ._flow import owner_of_dict
from ._inference import UNKNOWN, Entrance, Program, Value
from ._reach import attributes_in
from ._search import CONSTRUCTORS, Body, Search

_CACHE = type(functools.lru_cache(len))
_ANY_NAME = "*"
_READING = ("get", "items", "keys", "values", "copy")  # Any other use of ``vars(self)`` may change it.


def hidden_methods(program: Program) -> Iterator[Finding]:
    """Explains each marked method that a decorator has made into a cache, or into any other object."""
    for cls in (cls for cls in program.stored if member_of(cls, "__oarlock_model__") is not None):
        for name in dict.fromkeys(name for base in bases_of(cls) for name in namespace(base, type)):
            member, where = member_of(cls, name), f"{cls.__name__}.{name}"
            if (mark := attributes_in(member).get("__oarlock__")) is None:
                continue
            inner = vars(unwrap(member)).get("__wrapped__") if type(member) is FunctionType else member
            if type(inner) in (_CACHE, functools.cached_property):
                problem = "has a cache, which no command updates: remove the cache, or keep the answers in an attribute that `local` lists"
            elif type(member) is not FunctionType:
                problem = f"is a {type(member).__name__}, so no caller can call it: make it a plain method. A decorator must return a function"
            else:
                continue
            yield Finding(where, f"the {mark.kind} {where} {problem}", "decorator")


def assigned_patterns(program: Program) -> Iterator[Finding]:
    """Explains each compiled pattern that a command replaces, or whose source it changes. A restore compiles it anew."""
    root = program.root
    names = patterns_of(program.state) - root.local - root.keys.keys()
    # A pattern that a restore may compute from fields depends on those that the code for it names.
    restoring = [*functions_from(root.cls, CONSTRUCTORS[1:]), *run_after_restore(program)] if names else []
    sources = {name: _fields_beside(name, restoring, program) for name in names}
    for command in program.commands if names else ():
        bodies = _read_with_named_methods(command, program)
        has_pattern = any(_is_pattern(node, body) for body in bodies for node in body.nodes)
        for body, node in ((each, inner) for each in bodies for inner in each.nodes):
            assigned = _assigned_by(node, body, program)
            for name in sorted(names) if assigned else ():
                if assigned == name or (assigned == _ANY_NAME and has_pattern):
                    problem = f"replaces the compiled pattern {root.where}.{name}, which no snapshot holds, so a restart resets it"
                elif assigned in sources[name]:
                    problem = f"changes {assigned}, from which only a restarted server computes the compiled pattern {root.where}.{name}"
                else:
                    continue
                advice = f"keep its text in a field, and pass that to the functions of re. See {body.place(node)}"
                yield Finding(f"{root.where}.{name}", f"the command {command} {problem}: {advice}")


def _fields_beside(name: str, functions: list[Any], program: Program) -> set[str]:
    """Returns the fields that the functions may read for the value of an attribute."""
    found: set[str] = set()
    for function in (function for function in functions if mention([function], name)):
        statements = (node for node in ast.walk(definition_of(function) or ast.Pass()) if isinstance(node, (ast.Assign, ast.AnnAssign)))
        for nodes in (list(ast.walk(statement)) for statement in statements):
            attributes = {mangled(function, node.attr) for node in nodes if isinstance(node, ast.Attribute)}
            has_variable = any(isinstance(node, ast.Name) and node.id in function.__code__.co_varnames[1:] for node in nodes)
            if name in attributes:
                found.update(function.__code__.co_names if has_variable else attributes)
    return found & program.root.keys.keys()


def _read_with_named_methods(command: Entrance, program: Program) -> list[Body]:
    """If a command selects a method with ``getattr``, it may run any but a constructor."""
    cls, search = program.root.cls, Search(program, every_object=True)
    search.enter(command)
    calls = (node for body in search.bodies for node in body.nodes if isinstance(node, ast.Call) and called_name(node) == "getattr")
    if any(len(call.args) > 1 and not isinstance(call.args[1], ast.Constant) for call in calls):
        constructing = functions_from(cls, CONSTRUCTORS)
        for member in (member for base in bases_of(cls) for member in namespace(base, type).values() if type(member) is FunctionType):
            if unwrap(member) not in constructing:
                search.method(member, Value(cls), {"*": UNKNOWN})
    return search.bodies


def _is_pattern(node: ast.AST, body: Body) -> bool:
    value: Any = resolve(node, body.names) if isinstance(node, (ast.Name, ast.Attribute)) else None
    items = list(value.values()) if type(value) is dict else value if type(value) in (list, tuple) else [value]
    return value is re.compile or any(type(item) is re.Pattern for item in items)


def _assigned_by(node: ast.AST, body: Body, program: Program) -> str:
    """Returns the attribute of the outermost object that a node may set or delete, or _ANY_NAME, or ""."""
    owner, parent = owner_of_dict(node, body), body.parents.get(node)
    key: Optional[ast.AST] = None
    if isinstance(node, ast.Attribute) and owner is None and not isinstance(node.ctx, ast.Load):
        owner, key = node.value, ast.Constant(mangled(body.function, node.attr))
    elif isinstance(node, ast.Call) and called_name(node).strip("_") in ("setattr", "delattr"):
        arguments = [getattr(node.func, "value", node), *node.args]
        owner, key = arguments[-3:-1] if "set" in called_name(node) and len(arguments) > 2 else [*arguments[-2:], None][:2]
    elif isinstance(parent, ast.Subscript) and not isinstance(parent.ctx, ast.Load):
        key = parent.slice
    elif isinstance(parent, ast.Subscript) or getattr(parent, "attr", "") in _READING or (isinstance(parent, ast.Call) and not body.callees[parent]):
        return ""
    if owner is None or not any(value.cls in (Any, program.root.cls) for value in body.of(owner)):
        return ""
    return str(key.value) if isinstance(key, ast.Constant) else _ANY_NAME
