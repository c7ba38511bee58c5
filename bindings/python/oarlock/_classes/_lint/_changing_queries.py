"""Finds the queries that write to the state. Like ``_search``, it runs no code of the application."""

from __future__ import annotations

import ast
import copy
import dataclasses
from collections.abc import Iterator, Mapping
from typing import Optional

from ..._table import Table
from ..._values._types import Type
from .._functions import called_name, is_cached, mangled, member_of, resolve
from .._refusals import Finding
from ._default_dicts import DEFAULT_DICT, default_dict_depths, inserting_reads
from ._flow import NOTHING, Fact, Facts, Flow, Frame, is_called_by, owner_of_dict, subject_of
from ._inference import Program
from ._search import Body, Search

_CHANGING = frozenset((
    "add", "append", "appendleft", "clear", "discard", "extend", "extendleft", "insert", "move_to_end", "pop", "popitem", "popleft", "remove",
    "reverse", "rotate", "setdefault", "sort", "subtract", "update", "difference_update", "intersection_update", "__setitem__", "__delitem__",
    "heapify", "heappop", "heappush", "heappushpop", "heapreplace", "insort", "insort_left", "insort_right", "shuffle",
))  # fmt: skip
_SETTERS = frozenset(("setattr", "delattr", "__setattr__", "__delattr__"))
_OBJECT = ""  # The name of the query's own object. Any other value is named after the field that holds it.
_COPY = "copy of "  # It precedes the name of a shallow copy, whose fields hold the original's values.


def changed_fields(program: Program) -> Iterator[Finding]:
    """Explains each field that a query changes."""
    depths = default_dict_depths(program) if program.queries else {}
    for query in program.queries:
        search = Search(program)
        entered = search.enter(query)
        flow = _StoredValues(program, {name for body in search.bodies for name in _assignable_names(body)}, depths)
        for body in entered:
            flow.read(body, [frozenset([Fact(_OBJECT)])])
        places = {name: frame.body.place(node) for frame in flow.frames for node in frame.facts for name in flow.changed_by(node, frame)}
        for name, place in sorted(places.items()):
            yield Finding(
                str(query),
                f"the query {query} changes the field {name} on one server, so the replicas can diverge: change it only in commands, and let the "
                f"query use sorted() or copy.deepcopy(). Keep a cache in a new attribute that `local` lists. See {place}",
                name,
            )
        for name, place in sorted(inserting_reads(flow.frames, entered).items()):
            yield Finding(
                str(query),
                f"the query {query} reads a key of a defaultdict inside the field {name}. That inserts a missing key on one server, so the "
                f"replicas can diverge: read it with get(). See {place}",
                name,
            )


def _assignable_names(body: Body) -> Iterator[str]:
    """Yields the attributes to which a function may give another value, in any object."""
    for node in body.nodes:
        if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and not isinstance(body.parents[node], ast.AugAssign):
            yield mangled(body.function, node.attr)
        elif isinstance(node, (ast.keyword, ast.Constant)):
            yield str(node.arg if isinstance(node, ast.keyword) else node.value)


class _StoredValues(Flow):
    """Follows the values of the state. It leaves out tables, which refuse a query's write themselves. A shallow copy may
    have its own value in each attribute that is ``assignable``. ``depths`` is the result of ``default_dict_depths``."""

    def __init__(self, program: Program, assignable: set[str], depths: Mapping[str, set[int]]) -> None:
        super().__init__()
        self._program, self._depths = program, depths
        self._shared = {field.name for t in program.types.values() for field in t.fields} - assignable

    def items(self, facts: Facts) -> Facts:
        return frozenset(Fact(name, max(depth - 1, 0)) for name, depth in facts if _is_stored(name) or depth)

    def source(self, node: ast.AST, frame: Frame) -> Facts:
        if (owner := owner_of_dict(node, frame.body)) is not None:
            key = _constant_key(node, frame.body)
            return frozenset(map(Fact, self._fields_of(owner, key or "__dict__", frame, is_write=True)))
        if isinstance(node, ast.Attribute):
            attribute = mangled(frame.body.function, node.attr)
            fields = self._fields_of(node.value, attribute, frame, is_write=False)
            return frozenset([*map(Fact, fields), *(Fact(DEFAULT_DICT + name, depth) for name in fields for depth in self._depths.get(attribute, ()))])
        if isinstance(node, ast.Call) and (subject := subject_of(node, frame.body)) and self._copies_shallowly(node, subject, frame.body):
            return frozenset(Fact(_COPY + name.removeprefix(_COPY)) for name in frame.names(subject))
        return NOTHING

    def _copies_shallowly(self, call: ast.Call, subject: ast.AST, body: Body) -> bool:
        called, classes = resolve(call.func, body.names), [value.cls for value in self._program.objects(body.of(subject))]
        if called is dataclasses.replace:  # It creates a field with init=False anew, and the validation of pydantic copies containers.
            renews = any(member_of(cls, "__pydantic_validator__") or not all(f.init for f in self._program.types[cls].fields) for cls in classes)
            is_shallow = all(keyword.arg for keyword in call.keywords) and not renews
        else:
            names_changes = all(keyword.arg == "update" and isinstance(keyword.value, ast.Dict) and all(keyword.value.keys) for keyword in call.keywords)
            is_shallow = (called is copy.copy or called_name(call) == "model_copy") and names_changes and not body.callees[call]
        return is_shallow and bool(classes)

    def changed_by(self, node: ast.AST, frame: Frame) -> list[str]:
        """Returns the fields that one node writes to."""
        body = frame.body
        if isinstance(node, ast.Attribute) and not isinstance(node.ctx, ast.Load):
            return self._fields_of(node.value, mangled(body.function, node.attr), frame, is_write=True)
        target: Optional[ast.AST] = None
        if isinstance(node, ast.Subscript) and not isinstance(node.ctx, ast.Load) and not body.callees[node]:
            target = node.value
        elif isinstance(node, ast.AugAssign) and isinstance(node.target, ast.Name) and self._is_in_place(node, frame):
            target = node.target
        elif isinstance(node, ast.AugAssign) and isinstance(node.target, ast.Attribute) and _extends_list(node):  # The owner may be a copy.
            target = node.target
        elif isinstance(node, ast.Call) and not any(is_called_by(node, callee, body) for callee in body.callees[node]):
            subject, name = subject_of(node, body), called_name(node)
            if name in _SETTERS and subject is not None:
                attribute = next((str(argument.value) for argument in node.args[:2] if isinstance(argument, ast.Constant)), "__dict__")
                return self._fields_of(subject, attribute, frame, is_write=True)
            target = subject if subject is not None and self._changes(subject, name, frame) else None
        return [name for name in frame.names(target) if _is_stored(name)]

    def _changes(self, subject: ast.AST, method: str, frame: Frame) -> bool:
        """A collection of oarlock says itself which of its methods are commands."""
        marks = [getattr(member_of(value.cls, method), "__oarlock__", None) for value in self._program.objects(frame.body.of(subject))]
        return any(mark.kind == "command" for mark in marks if mark) if any(marks) else method in _CHANGING

    def _is_in_place(self, statement: ast.AugAssign, frame: Frame) -> bool:
        """Tells ``rows += more`` from the same for a number or a tuple."""
        if _extends_list(statement):
            return True
        origins = [node.value for node in frame.facts if isinstance(node, (ast.Assign, ast.AnnAssign)) and node.value and frame.names(node.value)]
        kinds = {value.around[0] for node in origins if frame.of(node) & frame.of(statement.target) for value in frame.body.of(node) if value.around}
        names = frame.names(statement.target)
        may_be_tuple = any(inner.cls is tuple for t in self._program.stored.values() for f in t.fields if f.name in names for inner in f.type.walk())
        is_container = any(value.around for value in frame.body.of(statement.target))
        return bool(kinds) and is_container and not may_be_tuple

    def _fields_of(self, owner: ast.AST, attribute: str, frame: Frame, is_write: bool) -> list[str]:
        """Returns the fields that hold an attribute, or nothing if no snapshot does."""
        is_shared = not is_write and attribute in self._shared
        names = [name.removeprefix(_COPY) for name in frame.names(owner) if name == _OBJECT or _is_stored(name) or (is_shared and name.startswith(_COPY))]
        if not names:
            return []
        known = [(value.cls, self._program.types[value.cls]) for value in self._program.objects(frame.body.of(owner))]
        if any(_is_outside(cls, t, attribute, is_write, bool(known)) for cls, t in known or self._program.types.items()):
            return []
        return [name or attribute for name in names]


def _is_stored(name: str) -> bool:
    return name != _OBJECT and not name.startswith((_COPY, DEFAULT_DICT))


def _constant_key(node: ast.AST, body: Body) -> str:
    """Returns the key in ``node["key"]`` or ``node.setdefault("key")``, or ""."""
    parent = body.parents[node]
    keys = [parent.slice] if isinstance(parent, ast.Subscript) else getattr(body.parents[parent], "args", []) if isinstance(parent, ast.Attribute) else []
    return str(keys[0].value) if isinstance(keys, list) and keys and isinstance(keys[0], ast.Constant) else ""


def _extends_list(statement: ast.AugAssign) -> bool:
    return isinstance(statement.op, ast.Add) and isinstance(statement.value, (ast.List, ast.ListComp))


def _is_outside(cls: type, t: Type, name: str, is_write: bool, is_certain: bool) -> bool:
    field = next((field for field in t.fields if field.name == name), None)
    if field is not None:
        return Table in (field.type.cls, field.type.container)
    member = member_of(cls, name)
    belongs_to_class = issubclass(type(member), property) or (member is not None and not is_write and name not in t.attributes)
    return name in t.local or is_cached(cls, name) or (is_certain and belongs_to_class)
