"""Tells whether the rounds of a loop over a set give the same state in any order (design/python.md#common-mistakes).

A round may change its *entry*: the value that a container is known to have for the round's item. Two items may share that
value, so each round must change it in the same way. The answer lets a class pass, so anything unknown counts against the loop.
It runs no code of the application.
"""

from __future__ import annotations

import ast
import dataclasses
import itertools
from collections.abc import Iterator, Sequence
from typing import Any, Optional

from ..._table import Table
from .._functions import called_name
from ._flow import Frame, arguments_of, is_called_by
from ._inference import NONE, UNKNOWN, Program
from ._logged_values import LoggedValues
from ._search import Body

CALLS_MAX = 3  # Helpers are followed to this depth.

# These functions and methods neither change anything, nor fail for only some values of one type.
_TOTAL = frozenset(("abs", "bool", "len", "repr", "str", "isinstance", "lower", "upper", "strip", "startswith", "endswith", "cluster_time"))
_OPERATIONS = (ast.BinOp, ast.UnaryOp, ast.Compare, ast.JoinedStr, ast.FormattedValue, ast.Tuple, ast.List, ast.Dict, ast.IfExp, ast.keyword)
_DIVISIONS = (ast.Div, ast.FloorDiv, ast.Mod, ast.Pow)
_CHANGES = frozenset(("append", "appendleft", "extend", "clear", "sort", "reverse", "update", "setdefault", "add", "discard"))
_GROWING = ("add", "update", "symmetric_difference_update")


class _Dependent(Exception):
    """The rounds may depend on each other."""


@dataclasses.dataclass(frozen=True)
class _Round:
    """What is known at one point of a round. Containers are given as their source text."""

    body: Body
    item: str
    present: frozenset[str] = frozenset()  # The containers that have the item.
    entries: frozenset[str] = frozenset()  # The variables that hold an entry.
    optional: frozenset[str] = frozenset()  # Those that hold an entry or None.
    own: frozenset[str] = frozenset()  # Those whose value depends on the item in another way.
    unset: frozenset[str] = frozenset()  # Those that still have the value of another round.
    depth: int = 0


class Rounds:
    """``items`` is the set. After ``are_independent``, ``filled_lists`` has the variables that get its order."""

    def __init__(self, loop: ast.For, items: ast.AST, frame: Frame, program: Program, logged: LoggedValues) -> None:
        self._loop, self._items, self._frame, self._program, self._logged = loop, items, frame, program, logged
        self.filled_lists: set[str] = set()
        self._written: list[str] = []  # The attributes or keys that rounds set in their entries, or "" for a whole entry.
        self._changed: set[str] = set()  # The last names of the containers and totals that they change.
        self._read: set[str] = set()  # The names that they read outside their entries.
        self._read_parts: set[str] = set()  # Those that they read in their entries.
        self._sources: set[str] = set()  # The containers of the entries.
        self._replaced: set[str] = set()  # Those whose entries they replace.
        self._resized: list[str] = []  # Those that they remove an entry from, or insert a row into.
        self._tested: set[str] = set()  # The containers in which they look for their item.
        self._filled: set[str] = set()  # The sets and lists that they add to.
        self._counts = self._uses_item = False

    def is_used_outside(self, variable: str) -> bool:
        """Reports whether other code may see the value that the last round has given to a variable."""
        nodes = self._frame.body.nodes
        inside = {inner for part in (*self._loop.body, *(part for node in nodes for part in _scope_of(variable, node))) for inner in ast.walk(part)}
        return any(isinstance(use, ast.Name) and use.id == variable and isinstance(use.ctx, ast.Load) for use in nodes.keys() - inside)

    def are_independent(self) -> bool:
        """Reports whether no round reads what another writes, and none can fail after another has changed the state."""
        body = self._frame.body
        assigned = _assigned_in(self._loop.body)
        try:
            start = _Round(body, ast.unparse(self._loop.target), frozenset(_supersets(self._items, self._loop, body, 0)), unset=frozenset(assigned))
            self._block(self._loop.body, start)
        except _Dependent:
            return False
        writes_once = len(set(self._written)) == len(self._written) and len(set(assigned)) == len(assigned) and start.item not in assigned
        reads_changes = not self._read.isdisjoint([*self._written, *self._changed]) or not self._tested.isdisjoint(self._filled)
        sees_sizes = self._counts and bool(self._resized or self._filled)
        moves_key = not self._replaced.isdisjoint(self._resized)
        # If two items share an entry, one of them finds it changed. Their entries in another container may still differ.
        sees_turn = self._uses_item and not self._read_parts.isdisjoint(self._written)
        mixes_entries = len(self._sources) > 1 and bool(self._written) and bool(self._read_parts)
        depends = reads_changes or sees_sizes or moves_key or sees_turn or mixes_entries
        return writes_once and not depends and not any(map(self.is_used_outside, assigned))

    # ---- Statements ----

    def _block(self, statements: Sequence[ast.stmt], at: _Round) -> None:
        for statement in statements:
            count = len(self._resized)
            at = self._statement(statement, at)
            removed = self._resized[count:]
            at = dataclasses.replace(at, present=frozenset(text for text in at.present if text.rpartition(".")[2] not in removed))

    def _statement(self, node: ast.stmt, at: _Round) -> _Round:
        if isinstance(node, ast.If) and not at.body.callees.get(node):
            count = len(self._resized)
            self._value(node.test, at)
            _require(len(self._resized) == count)
            self._block(node.body, _assuming(node.test, True, at))
            self._block(node.orelse, _assuming(node.test, False, at))
            return _assuming(node.test, False, at) if isinstance(node.body[-1], (ast.Continue, ast.Return)) else at
        if isinstance(node, ast.Assign) and len(node.targets) == 1:
            return self._assign(node.targets[0], node.value, at)
        if isinstance(node, ast.AugAssign) and not at.body.callees.get(node):
            self._update(node, at)
        elif isinstance(node, ast.Delete) and all(self._is_entry(target, at) and isinstance(target, ast.Subscript) for target in node.targets):
            for target in node.targets:
                self._resize(getattr(target, "value", target), at)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
            self._call(node.value, at)
        else:
            is_text = isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
            _require(is_text or isinstance(node, (ast.Pass, ast.Continue)) or (isinstance(node, ast.Return) and at.depth > 0 and node.value is None))
        return at

    def _assign(self, target: ast.expr, value: ast.expr, at: _Round) -> _Round:
        varies = self._value(value, at)
        if isinstance(target, ast.Name) and target.id in at.body.variables:
            at, container = dataclasses.replace(at, unset=at.unset - {target.id}), _looked_up(value, at)
            if self._is_entry(value, at) or (container and ast.unparse(container) in at.present):
                return dataclasses.replace(at, entries=at.entries | {target.id})
            return dataclasses.replace(at, optional=at.optional | {target.id}) if container else dataclasses.replace(at, own=at.own | {target.id})
        _require(not at.body.callees.get(target))
        if isinstance(target, ast.Subscript) and self._is_row(target, at):
            self._uses_item = True
            self._resize(target.value, at)
        elif isinstance(target, ast.Subscript) and self._is_entry(target, at):
            self._replaced.add(_last_name(target.value))
            self._change(target.value, at)
        else:
            self._write(target, varies, at)
        return at

    def _update(self, node: ast.AugAssign, at: _Round) -> None:
        target, varies = node.target, self._value(node.value, at)
        _require(not isinstance(node.op, _DIVISIONS) or isinstance(node.value, ast.Constant))
        _require(not any(_may_be_missing(operand, at.body) for operand in (target, node.value)))
        if isinstance(target, ast.Subscript) and self._is_entry(target, at):
            if any(value.around or value.cls is Any for value in at.body.of(target)):  # A list changes in place.
                _require(not varies)
                self._written.append("")
            self._change(target.value, at)
        elif self._part_of_entry(target, at):
            self._write(target, varies, at)
        else:  # The sum of floats depends on their order.
            _require(isinstance(node.op, (ast.Add, ast.Sub)) and _is_int(node.value, at.body) and _is_int(target, at.body))
            self._change(target, at)

    def _call(self, call: ast.Call, at: _Round) -> None:
        name, subject = called_name(call), getattr(call.func, "value", call.func)
        if callees := at.body.callees.get(call):
            _require(at.depth < CALLS_MAX and len(callees) == 1 and is_called_by(call, callees[0], at.body))
            self._follow(call, callees[0], at)
        elif name == "pop":
            self._value(call, at)
        elif not (self._logged.is_report(call, at.body) and self._logged.has_no_effect(call, at.body)):
            varies = any([self._value(argument, at) for argument in (*call.args, *call.keywords)])
            if self._logged.is_log_call(call, at.body):
                return
            _require(name in _CHANGES)
            if self._is_entry(subject, at) or self._part_of_entry(subject, at):
                _require(not varies)
                self._written.append(self._part_of_entry(subject, at))
                return
            is_list = name == "append" and at.depth == 0 and _is_private_list(subject, self._loop, at.body)
            _require(is_list or (name in ("add", "update") and bool(self._frame.names(subject))))
            _require(not is_list or _is_int(call.args[0], at.body) or not _is_summed(subject, at.body))  # The sum of floats depends on their order.
            self.filled_lists.update([ast.unparse(subject)] if is_list else [])
            self._filled.add(_last_name(subject))
            self._change(subject, at)

    def _follow(self, call: ast.Call, callee: Body, at: _Round) -> None:
        statements, code = getattr(callee.definition, "body", None), callee.function.__code__
        given = {name: node for name, node in arguments_of(call, callee, at.body).items() if node is not None}
        receiver = getattr(call.func, "value", None)
        _require(isinstance(statements, list) and len(given) >= len(call.args) + len(call.keywords) and given.keys() <= {*code.co_varnames})
        _require(receiver is None or self._is_entry(receiver, at) or not at.body.of(receiver) & UNKNOWN)
        _require(not any(isinstance(node, ast.Starred) for node in call.args) and not any(_is_shared_container(node, at) for node in given.values()))
        item = next((name for name, node in given.items() if ast.unparse(node) == at.item), "")
        entries = frozenset(name for name, node in given.items() if self._is_entry(node, at))
        own = frozenset(name for name, node in given.items() if self._value(node, at)) - {item}
        is_same_object = ast.unparse(given.get("self", call)) == "self"
        present = frozenset(text for text in at.present if is_same_object and item and text.startswith("self."))
        assigned = _assigned_in(statements or [])
        _require(len(set(assigned)) == len(assigned) and given.keys().isdisjoint(assigned))
        self._block(statements or [], _Round(callee, item, present, entries, own=own, depth=at.depth + 1))

    def _write(self, target: ast.expr, varies: bool, at: _Round) -> None:
        part = self._part_of_entry(target, at)
        _require(bool(part) and not varies)
        self._written.append(part)

    def _change(self, node: ast.expr, at: _Round) -> None:
        _require(_is_fixed(node, at))
        self._changed.add(_last_name(node))

    def _resize(self, container: ast.expr, at: _Round) -> None:
        _require(not any(value.around[:1] == (list,) for value in at.body.of(container)))  # The other items would move.
        self._change(container, at)
        self._resized.append(_last_name(container))

    # ---- Expressions ----

    def _value(self, node: ast.AST, at: _Round) -> bool:
        """Checks an expression. Returns whether it depends on the item in another way than through its entry."""
        _require(not at.body.callees.get(node))
        if isinstance(node, ast.Constant):
            return False
        if self._is_entry(node, at) or self._part_of_entry(node, at):
            _require(not _may_be_missing(node, at.body))
            self._read_parts.add(self._part_of_entry(node, at))
            return False
        if isinstance(node, ast.Name):
            _require(node.id not in at.unset)
            self._read.add(node.id)
            self._uses_item |= node.id == at.item
            return node.id == at.item or node.id in at.own or node.id in at.optional
        if isinstance(node, ast.Attribute):
            _require(getattr(node.value, "id", "") not in at.optional)
            self._read.add(node.attr)
            return self._value(node.value, at)
        if isinstance(node, ast.Call):
            return self._result(node, at)
        if isinstance(node, ast.BoolOp):
            varies = False
            for part in node.values:
                varies |= self._value(part, at)
                at = _assuming(part, isinstance(node.op, ast.And), at)
            return varies
        if container := _tested(node, ast.In, at) or _tested(node, ast.NotIn, at):
            self._tested.add(container.rpartition(".")[2])
            return True
        _require(isinstance(node, _OPERATIONS))
        self._counts |= isinstance(node, ast.Compare) and any(isinstance(operator, (ast.In, ast.NotIn)) for operator in node.ops)
        if isinstance(node, ast.BinOp) and isinstance(node.op, _DIVISIONS):
            _require(isinstance(node.right, ast.Constant))
        return any([self._value(child, at) for child in at.body.children(node) if isinstance(child, ast.expr)])

    def _result(self, call: ast.Call, at: _Round) -> bool:
        name, subject = called_name(call), getattr(call.func, "value", None)
        if container := _looked_up(call, at):
            self._sources.add(_last_name(container))
            if name == "pop":
                _require(len(call.args) == 2 or ast.unparse(container) in at.present)
                self._resize(container, at)
            _require(not any([self._value(argument, at) for argument in call.args[1:]]))
            return True
        _require(name in _TOTAL or (name in ("min", "max") and len(call.args) > 1))
        if name == "len" and call.args and _is_fixed(call.args[0], at):
            self._counts = True
            return False
        return any([self._value(part, at) for part in (*([subject] if subject else []), *call.args, *call.keywords)])

    def _is_entry(self, node: ast.AST, at: _Round) -> bool:
        if isinstance(node, ast.Subscript):
            is_entry = ast.unparse(node.slice) == at.item and ast.unparse(node.value) in at.present and _is_fixed(node.value, at)
            self._sources.update([_last_name(node.value)] if is_entry else [])
            return is_entry
        return isinstance(node, ast.Name) and node.id in at.entries

    def _part_of_entry(self, node: ast.AST, at: _Round) -> str:
        """Returns the name in ``entry.name`` or ``entry["name"]``, or ""."""
        if not isinstance(node, (ast.Attribute, ast.Subscript)) or not self._is_entry(node.value, at) or at.body.callees.get(node):
            return ""
        return node.attr if isinstance(node, ast.Attribute) else str(node.slice.value) if isinstance(node.slice, ast.Constant) else ""

    def _is_row(self, target: ast.Subscript, at: _Round) -> bool:
        """Recognizes ``self.table[item]``, also with more parts in the key. Unlike a dict, a table has the order of its keys."""
        key = target.slice.elts if isinstance(target.slice, ast.Tuple) else [target.slice]
        if not isinstance(target.value, ast.Attribute) or at.item not in map(ast.unparse, key):
            return False
        others = [part for part in key if ast.unparse(part) != at.item]
        owners = self._program.objects(at.body.of(target.value.value))
        types = [field.type for owner in owners for field in self._program.types[owner.cls].fields if field.name == target.value.attr]
        return bool(types) and all(Table in (t.cls, t.container) for t in types) and not any([self._value(part, at) for part in others])


def _require(condition: bool) -> None:
    if not condition:
        raise _Dependent


def _scope_of(variable: str, node: ast.AST) -> Sequence[ast.AST]:
    """Returns the code in which a loop gives a variable its value."""
    if isinstance(node, ast.For):
        return node.body if variable in _mentioned(node.target) else []
    return [node] if any(variable in _mentioned(loop.target) for loop in getattr(node, "generators", ())) else []


def _assigned_in(statements: Sequence[ast.AST]) -> list[str]:
    nodes = (node for statement in statements for node in ast.walk(statement))
    return [target.id for node in nodes if isinstance(node, ast.Assign) for target in node.targets if isinstance(target, ast.Name)]


def _mentioned(node: ast.AST) -> set[str]:
    return {ast.unparse(inner) for inner in ast.walk(node) if isinstance(inner, (ast.Name, ast.Attribute))}


def _last_name(node: ast.expr) -> str:
    return ast.unparse(node).rpartition(".")[2]


def _is_fixed(node: ast.AST, at: _Round) -> bool:
    """Recognizes a dotted name that stands for the same object in each round."""
    while isinstance(node, ast.Attribute) and not at.body.callees.get(node):
        node = node.value
    return isinstance(node, ast.Name) and node.id not in {at.item, *at.entries, *at.optional, *at.own, *at.unset}


def _is_shared_container(node: ast.AST, at: _Round) -> bool:
    """A helper would have another name for it."""
    return _is_fixed(node, at) and any(value.around for value in at.body.of(node))


def _looked_up(node: ast.AST, at: _Round) -> Optional[ast.expr]:
    """Returns the container in ``container.get(item)`` or ``container.pop(item)``."""
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in ("get", "pop") and node.args:
        return node.func.value if ast.unparse(node.args[0]) == at.item and _is_fixed(node.func.value, at) else None
    return None


def _tested(test: ast.AST, operator: type, at: _Round) -> str:
    """Returns the container in ``item in container``, or ""."""
    if isinstance(test, ast.Compare) and list(map(type, test.ops)) == [operator] and ast.unparse(test.left) == at.item:
        return ast.unparse(test.comparators[0]) if _is_fixed(test.comparators[0], at) else ""
    return ""


def _assuming(test: ast.expr, outcome: bool, at: _Round) -> _Round:
    """Adds what follows from the outcome of a test."""
    if isinstance(test, ast.UnaryOp) and isinstance(test.op, ast.Not):
        return _assuming(test.operand, not outcome, at)
    if isinstance(test, ast.BoolOp):
        for part in test.values if isinstance(test.op, ast.And) == outcome else ():
            at = _assuming(part, outcome, at)
        return at
    text, bounds = ast.unparse(test), f"0 <= {at.item} < len("
    container = _tested(test, ast.In if outcome else ast.NotIn, at) or (text[len(bounds) : -1] if outcome and text.startswith(bounds) else "")
    found = {name for name in at.optional if text in ((name, f"{name} is not None") if outcome else (f"{name} is None",))}
    return dataclasses.replace(at, present=at.present | {container}, entries=at.entries | found, optional=at.optional - found)


def _supersets(items: ast.AST, loop: ast.For, body: Body, depth: int) -> Iterator[str]:
    """Yields the dicts that have each item of a set as a key."""
    if depth > CALLS_MAX:
        return
    if isinstance(items, ast.Name) and len(stores := _stores(items.id, body)) == 1 and isinstance(body.parents[stores[0]], ast.Assign):
        between = _run_between(stores[0], loop.iter, body)
        uses = (body.parents[node] for node, _ in between if isinstance(node, ast.Name) and node.id == items.id and node in body.parents)
        if not any(body.callees.get(use) or getattr(use, "attr", "") in _GROWING for use in uses):
            shrunk = {name for node, owner in between for name in _shrunk_by(node, owner)}
            yield from (text for text in _supersets(body.parents[stores[0]].value, loop, body, depth + 1) if text.rpartition(".")[2] not in shrunk)
    elif isinstance(items, ast.BinOp) and isinstance(items.op, (ast.BitAnd, ast.Sub)):
        for side in (items.left, items.right) if isinstance(items.op, ast.BitAnd) else (items.left,):
            yield from _supersets(side, loop, body, depth)
    elif isinstance(items, ast.Call) and called_name(items) in ("set", "frozenset", "keys", "intersection", "difference"):
        parts = [getattr(items.func, "value", None), *(items.args if called_name(items) != "difference" else ())]
        yield from (text for part in parts if part for text in _supersets(part, loop, body, depth))
    elif isinstance(items, ast.SetComp):
        key = ast.unparse(items.elt)
        for each in items.generators:
            is_pairs = isinstance(each.iter, ast.Call) and called_name(each.iter) in ("items", "range") and isinstance(each.target, ast.Tuple)
            if is_pairs and ast.unparse(getattr(each.target, "elts", [each])[0]) == key:
                yield ast.unparse(each.iter).partition(f".{called_name(each.iter)}(")[0]  # type: ignore[arg-type]
            elif ast.unparse(each.target) == key:
                yield from _supersets(each.iter, loop, body, depth)
            yield from (text for test in each.ifs for text in _assuming(test, True, _Round(body, key)).present)
    if isinstance(items, (ast.Name, ast.Attribute)) and not any(value.around[:1] == (list,) for value in body.of(items)):
        yield ast.unparse(items)


def _run_between(first: ast.AST, last: ast.AST, body: Body) -> list[tuple[ast.AST, Body]]:
    """Returns the nodes between two, and those of the functions that they run."""
    order = list(body.nodes)
    found, seen = [(node, body) for node in order[order.index(first) + 1 : order.index(last)]], {body}
    for node, owner in found:
        callees = [callee for callee in owner.callees[node] if callee not in seen]
        seen.update(callees)
        found += ((inner, callee) for callee in callees for inner in callee.nodes)
    return found


def _shrunk_by(node: ast.AST, body: Body) -> list[str]:
    """Returns the last name of a container that may lose keys through a node."""
    parent = body.parents.get(node)
    if not isinstance(node, (ast.Name, ast.Attribute)):
        return []
    is_removal = getattr(parent, "attr", "") in ("pop", "popitem", "clear") or isinstance(getattr(parent, "ctx", None), ast.Del)
    return [_last_name(node)] if is_removal or not isinstance(node.ctx, ast.Load) else []


def _may_be_missing(node: ast.AST, body: Body) -> bool:
    """Recognizes a key that only some of the inner dicts may have, and an operand that may be None although no code tests it."""
    if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant) and any(value.around for value in body.of(node.value)):
        return True
    parent = body.parents[node]
    is_ordered = isinstance(parent, ast.Compare) and any(isinstance(operator, (ast.Lt, ast.LtE, ast.Gt, ast.GtE)) for operator in parent.ops)
    if not body.of(node) & NONE or not (is_ordered or isinstance(parent, (ast.BinOp, ast.AugAssign))):
        return False
    uses = (body.parents[other] for other in body.nodes if type(other) is type(node) and ast.unparse(other) == ast.unparse(node))
    return not any(isinstance(use, (ast.If, ast.BoolOp, ast.UnaryOp)) or ast.unparse(use).endswith(("is None", "is not None")) for use in uses)


def _is_summed(variable: ast.AST, body: Body) -> bool:
    calls = (node for node in body.nodes if isinstance(node, ast.Call) and called_name(node) == "sum")
    return any(ast.unparse(variable) in _mentioned(call) for call in calls)


def _stores(variable: str, body: Body) -> list[ast.AST]:
    """Returns the targets that set a variable, and the parameter of that name."""
    names = [node for node in body.nodes if isinstance(node, ast.Name) and node.id == variable and isinstance(node.ctx, ast.Store)]
    return [*names, *(node for node in body.nodes if isinstance(node, ast.arg) and node.arg == variable)]


def _is_private_list(node: ast.AST, loop: ast.For, body: Body) -> bool:
    """Recognizes a variable with a new list that is only filled until the loop ends. Any other use could keep the list."""
    name = getattr(node, "id", "")
    statements = [body.parents[target] for target in _stores(name, body)]
    if len(statements) != 1 or not isinstance(getattr(statements[0], "value", None), ast.List) or len(getattr(statements[0], "targets", ())) > 1:
        return False
    earlier = itertools.takewhile(lambda other: other is not loop, body.nodes)
    uses = (body.parents[use] for use in earlier if isinstance(use, ast.Name) and use.id == name and isinstance(use.ctx, ast.Load))
    return all(isinstance(use, ast.Attribute) and use.attr in ("append", "extend") for use in uses)


def _is_int(node: ast.AST, body: Body) -> bool:
    if isinstance(node, ast.Call) and called_name(node) == "len":
        return True
    if isinstance(node, ast.Name) and isinstance(body.parents[node], ast.AugAssign) and node is body.parents[node].target:
        starts = [getattr(body.parents[target], "value", None) for target in _stores(node.id, body) if target is not node]
        return bool(starts) and all(start is not None and _is_int(start, body) for start in starts)
    if isinstance(node, ast.Constant):
        return type(node.value) is int
    values = body.of(node)
    if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and not body.of(node.value) & UNKNOWN:
        values = values - UNKNOWN or values  # That stands for the result of __setattr__.
    return all(value.cls is int and not value.around for value in values)
