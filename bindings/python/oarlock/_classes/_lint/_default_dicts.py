"""Finds the reads of a query that insert a key into a ``defaultdict`` inside a container.

A replica takes such keys out of any other ``defaultdict`` itself. Like ``_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import collections
from collections.abc import Iterator, Mapping
from typing import Any

from ..._values._types import Type
from .._functions import called_name, functions_in, mangled, member_of, resolve, visible_names
from .._source import definition_of
from ._constructors import functions_from
from ._flow import Frame
from ._inference import CONTAINERS_MAX, Program
from ._search import CONSTRUCTORS, Body, read_commands

DEFAULT_DICT = "defaultdict in "  # It precedes the name of the field, in the Fact for such a value.


def default_dict_depths(program: Program) -> dict[str, set[int]]:
    """Returns for each attribute inside how many containers it holds one. Both annotations and assignments show that."""
    found: dict[str, set[int]] = collections.defaultdict(set)
    functions = {body.function for body in read_commands(program)}
    for cls, t in program.stored.items():
        functions.update(functions_from(cls, CONSTRUCTORS) if t.kind == "object" else ())
        for field in t.fields if t.kind != "TypedDict" else ():
            found[field.name].update(_declared(field.type, 0))
        for name, declared in (member_of(cls, "__dataclass_fields__") or {}).items():
            found[name].update(_returned(declared.default_factory, 0))
    for function in functions:
        for name, depth in _assigned(function):
            found[name].add(depth)
    types = list(program.root.walk())
    contained = [t.target or t for t in types if t.target or "[" in t.path or not t.path.startswith("state")]
    unreached = {field.name for t in contained for field in t.fields}
    return {name: depths if name in unreached else depths - {0} for name, depths in found.items()}


def _declared(t: Type, depth: int) -> Iterator[int]:
    if t.container is collections.defaultdict:
        yield depth
    for variant in t.variants:
        yield from _declared(variant.type, depth)
    for inner in (field.type for field in t.fields) if t.kind == "TypedDict" else t.children:
        yield from _declared(inner, depth + 1)


def _assigned(function: Any) -> Iterator[tuple[str, int]]:
    definition = definition_of(function)
    for node in ast.walk(definition) if definition else ():
        if isinstance(node, (ast.Assign, ast.AnnAssign)) and node.value:
            target, value, depth = node.targets[0] if isinstance(node, ast.Assign) else node.target, node.value, 0
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in ("setdefault", "append") and node.args:
            target, value, depth = node.func.value, node.args[-1], 1
        else:
            continue
        while isinstance(target, ast.Subscript):
            target, depth = target.value, depth + 1
        if isinstance(target, ast.Attribute) and isinstance(value, (ast.Call, ast.DictComp, ast.ListComp)):
            yield from ((mangled(function, target.attr), found) for found in _created(value, visible_names(function), depth))


def _created(node: ast.AST, names: Mapping[str, Any], depth: int) -> Iterator[int]:
    """Yields the depths in the value of an expression."""
    if isinstance(node, (ast.DictComp, ast.ListComp)):
        yield from _created(node.value if isinstance(node, ast.DictComp) else node.elt, names, depth + 1)
    elif isinstance(node, ast.Call) and resolve(node.func, names) is collections.defaultdict and node.args and depth <= CONTAINERS_MAX:
        yield depth
        factory = node.args[0]
        if isinstance(factory, ast.Lambda):
            yield from _created(factory.body, names, depth + 1)
        elif isinstance(factory, ast.Call) and called_name(factory) == "partial" and factory.args:
            yield from _created(ast.Call(factory.args[0], factory.args[1:], []), names, depth + 1)
        else:
            yield from _returned(resolve(factory, names), depth + 1)


def _returned(factory: Any, depth: int) -> Iterator[int]:
    for function in functions_in(factory):
        definition = definition_of(function)
        results = [definition.body] if isinstance(definition, ast.Lambda) else getattr(definition, "body", [])[-1:]
        for result in results:
            yield from _created(result.value if isinstance(result, ast.Return) and result.value else result, visible_names(function), depth)


def inserting_reads(frames: list[Frame], entered: list[Body]) -> dict[str, str]:
    """Returns the place of such a read for each field. ``frames`` is all that one query runs."""
    found = {}
    for frame in frames:
        for node in frame.facts:
            if isinstance(node, ast.Subscript) and isinstance(node.ctx, ast.Load) and (fields := _fields(node.value, frame)):
                # Flow takes the keys of a dict for its values, so this may be a part of a key, as in key[0].
                is_position = isinstance(node.slice, (ast.Slice, ast.UnaryOp)) or type(getattr(node.slice, "value", None)) is int
                if not is_position and not _may_be_present(node, frame, frames, entered):
                    found.update(dict.fromkeys(fields, frame.body.place(node)))
    return found


def _fields(node: ast.AST, frame: Frame) -> list[str]:
    return [name.removeprefix(DEFAULT_DICT) for name in frame.names(node) if name.startswith(DEFAULT_DICT)]


def _may_be_present(read: ast.Subscript, frame: Frame, frames: list[Frame], entered: list[Body]) -> bool:
    """Reports whether the code has tested the key, or has taken it from such a dict."""
    key, code = ast.unparse(read.slice), frame.body.function.__code__
    if any(isinstance(outer, ast.Lambda) for outer in frame.outwards(read)):
        return True
    if frame.body not in entered and key in code.co_varnames[: code.co_argcount]:  # A caller may have done that.
        return any(next(_listings(other), None) is not None for other in frames)
    listings = set(_listings(frame))
    if any(ast.unparse(tested) == key for node in listings for tested in _tested_keys(node, frame.body)):
        return True
    derived: set[str] = set()
    for node in frame.facts:
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            statement = next(outer for outer in frame.outwards(node) if isinstance(outer, (ast.stmt, ast.comprehension, ast.NamedExpr)))
            source = getattr(statement, "iter", None) or getattr(statement, "value", None) or node
            if any(inner in listings or getattr(inner, "id", None) in derived for inner in ast.walk(source)):
                derived.add(node.id)
    return any(inner in listings or getattr(inner, "id", None) in derived for inner in ast.walk(read.slice))


def _listings(frame: Frame) -> Iterator[ast.AST]:
    """Yields each use of such a dict that can tell which keys it has."""
    for node in frame.facts:
        parent = frame.body.parents.get(node)
        is_passed_on = isinstance(parent, (ast.Subscript, ast.Assign, ast.Return)) or bool(parent and frame.body.callees.get(parent))
        if _fields(node, frame) and not is_passed_on and not isinstance(getattr(node, "ctx", None), ast.Store):
            yield node


def _tested_keys(container: ast.AST, body: Body) -> list[ast.expr]:
    """Returns the key in ``key in container`` or ``container.get(key)``."""
    parent = body.parents[container]
    if isinstance(parent, ast.Attribute) and isinstance(call := body.parents[parent], ast.Call):
        return call.args[:1] if parent.attr == "get" else _tested_keys(call, body)
    return [parent.left] if isinstance(parent, ast.Compare) else []
