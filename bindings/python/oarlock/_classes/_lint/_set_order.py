"""Finds the commands that depend on the order of a set, which differs between processes.

Like ``_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import collections
from collections.abc import Iterator
from typing import Any, Optional

from ..._values._objects import attributes_of
from .._functions import called_name, resolve
from .._refusals import Finding
from ._constructors import read_after_restore
from ._flow import NOTHING, Fact, Facts, Flow, Frame, around, is_called_by, subject_of
from ._inference import Program
from ._logged_values import LoggedValues
from ._rounds import Rounds
from ._search import Body, Search

_SET = frozenset([Fact("set")])
_OPERATORS = (ast.BitAnd, ast.BitOr, ast.BitXor, ast.Sub)
_COMBINING = frozenset(("union", "intersection", "difference", "symmetric_difference", "copy"))
# The results of these functions and methods have the order of an argument.
_ORDERED = frozenset((
    "list", "tuple", "deque", "dict", "OrderedDict", "Counter", "fromkeys", "iter", "enumerate", "zip", "map", "filter", "chain", "islice", "reduce",
    "combinations", "permutations", "product", "join", "extend", "extendleft", "str", "repr", "format",
))  # fmt: skip
_SORTING = frozenset(("sorted", "sort", "min", "max", "nsmallest", "nlargest"))
_UNORDERED = frozenset(("set", "frozenset", "len", "bool", "any", "all", "sum", "issubset", "issuperset", "isdisjoint", *_COMBINING)) - {"copy"}
_COMMUTING = frozenset(("discard", "remove", "pop"))


def ordered_sets(program: Program) -> Iterator[Finding]:
    """Explains the first such use of each set in each command."""
    attributes: dict[str, Facts] = collections.defaultdict(frozenset, {name: _facts_of(value) for name, value in attributes_of(program.state).items()})
    logged, entered = LoggedValues(program), []
    for command in program.commands:
        search = Search(program)
        entered.append((command, search.enter(command)))
        logged.add(entered[-1][1], search.bodies)
    constructor = Search(program)
    constructor.construct(program.root.cls, {})
    first_pass = _Sets(attributes)  # It learns which attributes hold sets.
    for body in (*constructor.bodies, *read_after_restore(program), *(body for _, bodies in entered for body in bodies)):
        first_pass.read(body)
    for command, bodies in entered:
        flow = _Sets(attributes)
        for body in bodies:
            flow.read(body)
        uses = [(frame, node) for frame in flow.frames for node in frame.facts if frame.names(node) and _needs_order(node, frame)]
        named = set()
        for frame, node in uses:
            text = f"{ast.unparse(node):.80}"
            if text in named or logged.is_only_logged(node, frame.body) or _is_looped_in_any_order(node, frame, program, logged):
                continue
            named.add(text)
            yield Finding(
                str(command),
                f"the {command.kind} {command} uses the order of the set `{text}`, which differs between processes, so the "
                "replicas can diverge: pass the set through sorted(), with a key that no two items share, or remove duplicates with dict.fromkeys(). "
                f"See {frame.body.place(node)}",
                text,
            )


def _facts_of(value: Any) -> Facts:
    if type(value) is collections.defaultdict and value.default_factory is set:
        return around(_SET)
    return _SET if type(value) is set or type(value) is frozenset else NOTHING


class _Sets(Flow):
    """Follows the built-in sets. ``attributes`` has what any code stores under each name."""

    def __init__(self, attributes: dict[str, Facts]) -> None:
        super().__init__()
        self._attributes = attributes

    def source(self, node: ast.AST, frame: Frame) -> Facts:
        body = frame.body
        if isinstance(node, (ast.Attribute, ast.Subscript)) and isinstance(node.ctx, ast.Store):
            self._store(node, self.assigned(node, frame), frame)
        elif isinstance(node, (ast.Name, ast.Attribute)) and isinstance(node.ctx, ast.Load):
            is_untyped = isinstance(node, ast.Attribute) and any(value.cls is Any for value in body.of(node))
            return _facts_of(resolve(node, body.names)) | (self._attributes[getattr(node, "attr", "")] if is_untyped else NOTHING)
        elif isinstance(node, ast.BinOp) and isinstance(node.op, _OPERATORS):
            is_view = any(isinstance(side, ast.Call) and called_name(side) in ("keys", "items") for side in (node.left, node.right))
            return _SET if is_view or frame.names(node.left) else NOTHING
        elif isinstance(node, ast.Call) and not any(is_called_by(node, callee, body) for callee in body.callees[node]):
            return self._result(node, frame)
        return _SET if isinstance(node, (ast.Set, ast.SetComp)) else NOTHING

    def _result(self, call: ast.Call, frame: Frame) -> Facts:
        name, subject = called_name(call), subject_of(call, frame.body)
        if _is_set_class(call.func, frame) or (name in _COMBINING and frame.names(subject)):
            return _SET
        if name == "defaultdict" and call.args and _is_set_class(call.args[0], frame):
            return around(_SET)
        if name in ("setdefault", "append") and call.args and subject is not None:
            self._store(subject, around(frame.of(call.args[-1])), frame)
        return frame.of(call.args[1]) if name in ("get", "pop", "setdefault") and len(call.args) == 2 else NOTHING

    def _store(self, target: ast.AST, facts: Facts, frame: Frame) -> None:
        while isinstance(target, ast.Subscript):
            target, facts = target.value, around(facts)
        if isinstance(target, ast.Attribute):
            self._attributes[target.attr] |= facts
        elif isinstance(target, ast.Name):
            frame.assign(target, facts, replaces=False)


def _is_set_class(node: ast.AST, frame: Frame) -> bool:
    return isinstance(node, ast.Name) and node.id in ("set", "frozenset") and node.id not in frame.body.names


def _needs_order(node: ast.AST, frame: Frame) -> bool:
    """Reports whether the use of a set lets its order reach the state or a result. The text of an error may vary anyway."""
    if frame.body.is_logged(node) or any(isinstance(outer, ast.Raise) for outer in frame.outwards(node)):
        return False
    parent = frame.body.parents[node]
    if isinstance(parent, ast.For):
        return node is parent.iter and not all(_commutes(statement, frame) for statement in parent.body)
    if isinstance(parent, ast.Assign):
        return node is parent.value and any(isinstance(target, (ast.Tuple, ast.List)) and len(target.elts) > 1 for target in parent.targets)
    if isinstance(parent, ast.AugAssign):
        return node is parent.value and isinstance(parent.op, ast.Add)
    if isinstance(parent, ast.Attribute):
        return parent.attr == "pop" and not _may_be_single(node, frame)
    if isinstance(parent, ast.Call) and node in parent.args and called_name(parent) in _SORTING:
        return _has_ties(parent)
    ordered = _ordered_result(node, frame)
    return isinstance(parent, (ast.FormattedValue, ast.YieldFrom)) or (ordered is not None and not _loses_order(ordered, frame) and not _may_be_single(node, frame))


def _is_looped_in_any_order(node: ast.AST, frame: Frame, program: Program, logged: LoggedValues) -> bool:
    """Recognizes a loop that only looks for any item of some kind, or whose rounds are independent."""
    body = frame.body
    loop = body.parents[node]
    if isinstance(loop, ast.Call) and ast.unparse(loop.func) in ("list", "tuple"):
        loop = body.parents[loop]
    if not isinstance(loop, ast.For) or not isinstance(loop.target, ast.Name):
        return False
    rounds = Rounds(loop, node, frame, program, logged)
    if rounds.is_used_outside(loop.target.id):
        return False
    exits = {text for statement in loop.body for text in _exits(statement, body, logged)}
    if len(exits) == 1 and None not in exits:
        return True
    return rounds.are_independent() and all(_variable_loses_order(name, loop, frame) for name in rounds.filled_lists)


def _exits(statement: ast.stmt, body: Body, logged: LoggedValues) -> Iterator[Optional[str]]:
    """Yields each constant ``return`` or ``raise`` in a statement, and None for any other effect."""
    if isinstance(statement, ast.If) and not body.callees.get(statement) and logged.has_no_effect(statement.test, body):
        for inner in (*statement.body, *statement.orelse):
            yield from _exits(inner, body, logged)
    elif isinstance(statement, ast.Return) and (statement.value is None or isinstance(statement.value, ast.Constant)):
        yield ast.unparse(statement)
    elif isinstance(statement, ast.Raise) and not any(isinstance(node, ast.Name) and node.id in body.variables for node in ast.walk(statement)):
        yield ast.unparse(statement)
    elif not isinstance(statement, ast.Continue) and not logged.has_no_effect(statement, body):
        yield None


def _may_be_single(node: ast.AST, frame: Frame) -> bool:
    """Recognizes ``if len(found) == 1: found.pop()``, and the same with an early exit."""
    length = f"len({ast.unparse(node)})"
    tests = (ast.unparse(other) for other in frame.facts if isinstance(other, ast.Compare))
    takes_one = any(isinstance(outer, ast.Call) and called_name(outer) in ("pop", "next") for outer in list(frame.outwards(node))[:3])
    return takes_one and any(test in (f"{length} == 1", f"{length} != 1") for test in tests)


def _ordered_result(node: ast.AST, frame: Frame) -> Optional[ast.AST]:
    """Returns the expression that takes over the order of a value."""
    parent: ast.AST = frame.body.parents[node]
    if isinstance(parent, ast.Starred) or (isinstance(parent, ast.comprehension) and node is parent.iter):
        outer: ast.AST = frame.body.parents[parent]
        return outer
    if isinstance(parent, ast.Call) and node in parent.args and called_name(parent) in _ORDERED:
        return None if any(is_called_by(parent, callee, frame.body) for callee in frame.body.callees[parent]) else parent
    return None


def _loses_order(node: ast.AST, frame: Frame) -> bool:
    """Reports whether the order of a list, or the like, has no effect."""
    parent = frame.body.parents[node]
    if isinstance(node, (ast.Set, ast.SetComp)) or (isinstance(node, ast.Call) and called_name(node) in _UNORDERED | {"min", "max"}):
        return True
    if isinstance(parent, ast.For):
        return all(_commutes(statement, frame) for statement in parent.body)
    if isinstance(parent, ast.Compare):
        return node in parent.comparators and all(isinstance(operator, (ast.In, ast.NotIn)) for operator in parent.ops)
    if isinstance(parent, (ast.If, ast.While, ast.UnaryOp)) or frame.body.is_logged(node) or any(isinstance(n, ast.Raise) for n in frame.outwards(node)):
        return True
    if isinstance(parent, ast.Assign) and [type(target) for target in parent.targets] == [ast.Name]:
        return _variable_loses_order(ast.unparse(parent.targets[0]), parent, frame)
    if isinstance(parent, ast.Call) and node in parent.args:
        name = called_name(parent)
        fills_set = name.endswith("update") and bool(frame.names(subject_of(parent, frame.body)))
        if name in _UNORDERED or name in _SORTING or fills_set:
            return not _has_ties(parent)
    ordered = _ordered_result(node, frame)
    return ordered is not None and _loses_order(ordered, frame)


def _variable_loses_order(name: str, after: ast.AST, frame: Frame) -> bool:
    nodes = list(frame.facts)
    for use in nodes[nodes.index(after) :]:
        if isinstance(use, ast.Name) and use.id == name and isinstance(use.ctx, ast.Load):
            parent = frame.body.parents[use]
            if isinstance(parent, ast.Attribute) and parent.attr == "sort" and isinstance(call := frame.body.parents[parent], ast.Call):
                return not _has_ties(call)
            if not _loses_order(use, frame):
                return False
            if isinstance(statement := frame.body.parents[parent], ast.Assign) and ast.unparse(statement.targets[0]) == name:
                break  # As in names = sorted(names).
    return True


def _has_ties(call: ast.Call) -> bool:
    """Reports whether a call sorts by a key that two items may share. They then keep the order of the set."""
    key = next((keyword.value for keyword in call.keywords if keyword.arg == "key"), None)
    if isinstance(key, ast.Lambda) and key.args.args:
        return key.args.args[0].arg not in map(ast.unparse, getattr(key.body, "elts", [key.body]))
    return key is not None and ast.unparse(key) not in ("None", "str", "repr")


def _commutes(statement: ast.stmt, frame: Frame) -> bool:
    """Reports whether the passes of a loop can run a statement in any order."""
    if isinstance(statement, ast.If):
        return all(_commutes(inner, frame) for inner in (*statement.body, *statement.orelse))
    if isinstance(statement, ast.AugAssign):
        return not isinstance(statement.target, ast.Subscript) and type(getattr(statement.value, "value", None)) is int
    if isinstance(statement, ast.Expr) and isinstance(call := statement.value, ast.Call):
        removes_key = called_name(call) in _COMMUTING and bool(call.args)
        fills_set = called_name(call) in ("add", "update") and bool(frame.names(subject_of(call, frame.body)))
        return removes_key or fills_set or any(map(frame.body.is_logged, call.args))
    return isinstance(statement, (ast.Delete, ast.Pass, ast.Continue))
