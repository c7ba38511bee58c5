"""Tells from the source which attributes a rebuilt object gets from its own code. It runs none of that code."""

from __future__ import annotations

import ast
import functools
from collections.abc import Iterable
from typing import Any, Optional

from ..._values._after_restore import marked_names
from ..._values._attrs import caches_of
from ..._values._types import Type
from .._functions import functions_in, is_cached, mangled, member_of, unwrap
from .._source import definition_of
from ._inference import Program, Value
from ._search import CONSTRUCTORS, Body, Search


def functions_from(cls: type, methods: Iterable[str]) -> list[Any]:
    """Returns some methods of a class and of its bases, and the methods that those name."""
    names, found = list(methods), []
    for name in names:
        for base in cls.__mro__:
            for function in map(unwrap, functions_in(caches_of(base).get(name) or vars(base).get(name))):
                found.append(function)
                names += [other for other in function.__code__.co_names if other not in names]
    return found


def mention(functions: Iterable[Any], name: str) -> bool:
    """Reports whether any of the functions has a name, also as a string."""
    return any(name in function.__code__.co_names or name in function.__code__.co_consts for function in functions)


def is_set_after_restore(cls: type, name: str) -> bool:
    """Reports whether a method with ``after_restore`` takes care of an attribute."""
    return mention(functions_from(cls, marked_names(cls)), name)


def run_after_restore(program: Program) -> list[Any]:
    """Returns the functions that the methods with ``after_restore`` run, on any object."""
    return [body.function for body in read_after_restore(program)]


def read_after_restore(program: Program) -> list[Body]:
    """Reads the methods with ``after_restore``, and all that they run."""
    search = Search(program, every_object=True)
    for cls in list(program.types):
        for name in marked_names(cls):
            search.method(member_of(cls, name), Value(cls), {})
    return search.bodies


@functools.lru_cache(maxsize=1024)
def resets(t: Type, name: str) -> Optional[list[ast.stmt]]:
    """Returns the statements that set an attribute of a rebuilt object regardless of its fields. Returns None if the
    attribute may be derived from the fields."""
    if is_set_after_restore(t.cls, name):
        return None
    cached = is_cached(t.cls, name)
    functions, found = functions_from(t.cls, [name] if cached else CONSTRUCTORS if t.constructed else []), []
    # A constructor finds the stored fields on its object, and may ask for them, as in getattr(self, "names", []).
    strings = {constant for function in functions for constant in function.__code__.co_consts if type(constant) is str}
    fields = {field.name for field in t.fields if field.init or cached or field.name in strings}
    for function in functions:
        if not cached and not mention([function], name):
            continue
        code, definition = function.__code__, definition_of(function)
        if not isinstance(definition, ast.FunctionDef):
            return None if fields else []
        for statement in definition.body:
            nodes = list(ast.walk(statement))
            attributes = [mangled(function, node.attr) for node in nodes if isinstance(node, ast.Attribute)]
            mentions = [*attributes, *(node.value for node in nodes if isinstance(node, ast.Constant) and type(node.value) is str)].count(name)
            if not cached and not mentions:
                continue
            # Each mention uses self once. Any further use of self or of a variable may lead to a field.
            unsent = set(code.co_varnames[1 : code.co_argcount + code.co_kwonlyargcount]) - fields if code.co_name in CONSTRUCTORS else ()
            variables = {*code.co_varnames, *code.co_cellvars}.difference(unsent)
            uses = sum(isinstance(node, ast.Name) and node.id in variables for node in nodes)
            if fields and uses > mentions:
                return None
            found.append(statement)
    return found
