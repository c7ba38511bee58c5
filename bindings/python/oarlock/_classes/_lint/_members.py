"""Finds the members of a replicated class that oarlock would ignore. Like ``_search``, it runs no code of the application."""

from __future__ import annotations

import ast
import contextlib
import functools
from collections.abc import Iterator
from types import FunctionType
from typing import Any

from ..._values._objects import patterns_of
from .._functions import bases_of, mangled, member_of, namespace, unwrap
from .._refusals import Finding
from ._inference import Program
from ._search import CONSTRUCTORS, Search

_CACHE = type(functools.lru_cache(len))


def hidden_methods(program: Program) -> Iterator[Finding]:
    """Explains each marked method that a decorator has made into a cache, or into any other object."""
    for cls in (cls for cls in program.stored if member_of(cls, "__oarlock_model__") is not None):
        for name in dict.fromkeys(name for base in bases_of(cls) for name in namespace(base, type)):
            member, where = member_of(cls, name), f"{cls.__name__}.{name}"
            if (mark := _attributes(member).get("__oarlock__")) is None:
                continue
            inner = vars(unwrap(member)).get("__wrapped__") if type(member) is FunctionType else member
            if type(inner) in (_CACHE, functools.cached_property):
                problem = "has a cache, which no command updates: remove the cache, or keep the answers in an attribute that `local` lists"
            elif type(member) is not FunctionType:
                problem = f"is a {type(member).__name__}, so no caller can call it: make it a plain method. A decorator must return a function"
            else:
                continue
            yield Finding(where, f"the {mark.kind} {where} {problem}", "decorator")


def _attributes(member: Any) -> dict[str, Any]:
    """Unlike ``vars``, it evaluates no lazy proxy."""
    if not bases_of(member) and type(member_of(type(member), "__dict__")) is not property:
        with contextlib.suppress(AttributeError):  # It has only slots.
            return dict(object.__getattribute__(member, "__dict__"))
    return {}


def assigned_patterns(program: Program) -> Iterator[Finding]:
    """Explains each compiled pattern that a command replaces. A restore brings back that of the constructor."""
    names = patterns_of(program.state) - program.root.local - program.root.keys.keys()
    for command in program.commands if names else ():
        search = Search(program)
        search.enter(command)
        for body in (body for body in search.bodies if body.function.__name__ not in CONSTRUCTORS):
            for node in (node for node in body.nodes if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load)):
                if (name := mangled(body.function, node.attr)) in names and any(value.cls in (Any, program.root.cls) for value in body.of(node.value)):
                    yield Finding(
                        f"{program.root.where}.{name}",
                        f"the command {command} replaces the compiled pattern {program.root.where}.{name}, which no snapshot holds, so a "
                        f"restart resets it: keep its text in a field, and pass that to the functions of re. See {body.place(node)}",
                    )
