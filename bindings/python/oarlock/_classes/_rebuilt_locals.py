"""Finds the local attributes that ``after_restore`` does not rebuild for certain (design/python.md#local-attributes).

The undo of an atomic command depends on it, and so do results. It runs no code of the application.
"""

from __future__ import annotations

import ast
import enum
from collections.abc import Container
from typing import Any, NamedTuple, Optional

from .._tables._derived_values import names_used_after_restore
from .._values._after_restore import marked_names
from .._values._generator import per_type
from .._values._types import Type
from ._functions import called_name, functions_in, is_cached, is_own, mangled, member_of, resolve, unwrap, visible_names
from ._source import definition_of

_READING_METHODS = frozenset((
    "copy", "count", "endswith", "findall", "finditer", "format", "fullmatch", "get", "index", "items", "join", "keys", "lower", "match",
    "most_common", "search", "split", "startswith", "strip", "sub", "upper", "values",
))  # fmt: skip
_READING_FUNCTIONS = frozenset((
    "abs", "all", "any", "bool", "dict", "enumerate", "float", "frozenset", "int", "isinstance", "iter", "len", "list", "max", "min", "print",
    "range", "repr", "reversed", "round", "set", "sorted", "str", "sum", "tuple", "zip",
))  # fmt: skip

Parents = dict[ast.AST, Any]


class Use(enum.Enum):
    """What one expression does with an attribute."""

    READ = enum.auto()
    REPLACE = enum.auto()  # It assigns, deletes or clears it.
    PUT = enum.auto()  # It adds something, and doing that twice does no more.
    CHANGE = enum.auto()
    PASS = enum.auto()  # It gives the value to code that may change it.


CHANGES = frozenset(Use) - {Use.READ}


def use_of(attribute: ast.Attribute, parents: Parents) -> Use:
    node: Any = attribute
    while isinstance(parent := parents[node], (ast.Subscript, ast.Attribute)) and parent.value is node:
        node = parent
    is_direct = node is parents[attribute]
    if not isinstance(node.ctx, ast.Load):
        if isinstance(parent, ast.AugAssign):
            return Use.CHANGE
        return Use.REPLACE if node is attribute or (is_direct and ast.unparse(node).endswith("[:]")) else Use.PUT if is_direct else Use.CHANGE
    if isinstance(parent, ast.Call) and parent.func is node:
        if node is attribute or not isinstance(node, ast.Attribute) or node.attr in _READING_METHODS:
            return Use.READ
        return {"clear": Use.REPLACE, "add": Use.PUT}.get(node.attr, Use.CHANGE) if is_direct else Use.CHANGE
    if isinstance(parent, ast.Call):
        return Use.READ if called_name(parent) in _READING_FUNCTIONS else Use.PASS
    return Use.PASS if node is attribute and isinstance(parent, (ast.Assign, ast.AnnAssign, ast.NamedExpr, ast.keyword)) else Use.READ


class _Attribute(NamedTuple):
    name: str
    is_own: bool  # Otherwise it belongs to another object than the one whose method has the mark.


_Fresh = Optional[frozenset[_Attribute]]  # The attributes that have a new value on every path. It is None where no path leads.


def _joined(*branches: _Fresh) -> _Fresh:
    reached = [fresh for fresh in branches if fresh is not None]
    return reached[0].intersection(*reached) if reached else None


class _Frame(NamedTuple):
    """One call of a function."""

    function: Any
    own: str  # The variable that holds the object, or "".
    parents: Parents
    returns: list[_Fresh]


class _Rebuild:
    """Follows the marked methods of one class in the order of their statements. ``classes`` has all classes of the state."""

    def __init__(self, cls: type, classes: list[type]) -> None:
        self._cls, self._classes, self._running = cls, classes, set[Any]()
        self._packages = frozenset(base.__module__.partition(".")[0] for each in classes for base in each.__mro__[:-1])
        self.has_source = True
        self.replaced: set[_Attribute] = set()  # It gets a new value on some path.
        self.old_uses: dict[_Attribute, set[Use]] = {}  # What happens to a value from before the methods.
        fresh: _Fresh = frozenset()
        for name in marked_names(cls):
            fresh = self._call(member_of(cls, name), 0, fresh)
        self.fresh = self.replaced if fresh is None else fresh

    def _call(self, member: Any, own: Optional[int], fresh: _Fresh) -> _Fresh:
        """``own`` is the position of the parameter that gets the object."""
        function = next(map(unwrap, functions_in(member)), None)
        if function is None or function in self._running or not is_own(function, self._packages):
            return fresh
        if (definition := definition_of(function)) is None:
            self.has_source = False
            return fresh
        code = function.__code__
        parents = {child: node for node in ast.walk(definition) for child in ast.iter_child_nodes(node)}
        frame = _Frame(function, code.co_varnames[own] if own is not None and own < code.co_argcount else "", parents, [])
        self._running.add(function)
        body: Any = getattr(definition, "body", [])  # That of a lambda is one expression.
        end = self._block(body if isinstance(body, list) else [body], frame, fresh)
        self._running.discard(function)
        return _joined(end, *frame.returns)

    def _block(self, nodes: list[Any], frame: _Frame, fresh: _Fresh) -> _Fresh:
        for node in nodes:
            if fresh is not None:
                fresh = self._node(node, frame, fresh)
        return fresh

    def _node(self, node: Any, frame: _Frame, fresh: frozenset[_Attribute]) -> _Fresh:
        if isinstance(node, ast.If):
            tested = self._node(node.test, frame, fresh)
            return _joined(self._block(node.body, frame, tested), self._block(node.orelse, frame, tested))
        if isinstance(node, ast.Try):
            ends = [self._block([*node.body, *node.orelse], frame, fresh), *(self._block(each.body, frame, fresh) for each in node.handlers)]
            return self._block(node.finalbody, frame, _joined(*ends))
        children = sorted(ast.iter_child_nodes(node), key=lambda child: child is not getattr(node, "value", None))  # A value precedes its target.
        end = self._block(children, frame, fresh)
        if isinstance(node, (ast.For, ast.While, ast.FunctionDef, ast.Lambda, ast.IfExp)) or type(node).__name__ == "match_case":
            return fresh  # Its body may never run.
        if isinstance(node, ast.Return):
            frame.returns.append(end)
        if end is None or isinstance(node, (ast.Return, ast.Raise)):
            return None
        if isinstance(node, ast.Attribute):
            return self._use(node.value, mangled(frame.function, node.attr), use_of(node, frame.parents), frame, end)
        return self._after_call(node, frame, end) if isinstance(node, ast.Call) else end

    def _use(self, owner: ast.AST, name: str, use: Use, frame: _Frame, fresh: frozenset[_Attribute]) -> frozenset[_Attribute]:
        attribute = _Attribute(name, _is_variable(owner, frame.own))
        if use is Use.REPLACE:
            self.replaced.add(attribute)
            return fresh | {attribute}
        if attribute not in fresh:
            self.old_uses.setdefault(attribute, set()).add(use)
        return fresh

    def _after_call(self, call: ast.Call, frame: _Frame, fresh: frozenset[_Attribute]) -> _Fresh:
        called, arguments = call.func, call.args
        if called_name(call) in ("setattr", "__setattr__") and len(arguments) == 3 and isinstance(arguments[1], ast.Constant):
            return self._use(arguments[0], str(arguments[1].value), Use.REPLACE, frame, fresh)
        if isinstance(called, ast.Attribute):
            name = mangled(frame.function, called.attr)
            if _is_variable(called.value, frame.own):
                return self._call(member_of(self._cls, name), 0, fresh)
            if isinstance(called.value, ast.Call) and called_name(called.value) == "super":
                members = (vars(base).get(name) for base in self._cls.__mro__)
                following = (member for member in members if member and self._running.isdisjoint(map(unwrap, functions_in(member))))
                return self._call(next(following, None), 0 if frame.own else None, fresh)
            if resolve(called.value, self._names_in(frame)) is None:  # It may be any object of the state.
                return _joined(*(self._call(member_of(cls, name), None, fresh) for cls in self._classes if member_of(cls, name))) or fresh
        position = next((position for position, argument in enumerate(arguments) if _is_variable(argument, frame.own)), None)
        return self._call(resolve(called, self._names_in(frame)), position, fresh)

    @staticmethod
    def _names_in(frame: _Frame) -> dict[str, Any]:
        return {**visible_names(frame.function), **dict.fromkeys(frame.function.__code__.co_varnames)}


def _is_variable(node: ast.AST, name: str) -> bool:
    return isinstance(node, ast.Name) and node.id == name


class Verdict(NamedTuple):
    """What all marked methods do with one local attribute."""

    is_rebuilt: bool  # It gets a new value on every path, which does not depend on the old one.
    is_written: bool
    old_uses: set[Use]


@per_type
def _rebuilds(root: Type) -> dict[type, _Rebuild]:
    classes = list(dict.fromkeys(t.cls for t in root.walk() if t.has_fields))
    return {cls: _Rebuild(cls, classes) for cls in classes if marked_names(cls)}


def verdict_of(root: Type, t: Type, name: str, changes: Container[Use] = CHANGES) -> Verdict:
    rebuilds, own, others = _rebuilds(root), _Attribute(name, True), _Attribute(name, False)
    if (rebuild := rebuilds.get(t.cls)) is not None and own in rebuild.replaced:  # The methods of outer objects run later.
        return Verdict(own in rebuild.fresh and own not in rebuild.old_uses, True, rebuild.old_uses.get(own, set()))
    seen = [(rebuild, own if cls is t.cls else others) for cls, rebuild in rebuilds.items()]
    old_uses = {use for rebuild, attribute in seen for use in rebuild.old_uses.get(attribute, ())}
    is_replaced = any(attribute in rebuild.replaced for rebuild, attribute in seen)  # An outer method sets it, usually in a loop.
    is_changed = any(use in changes for use in old_uses)
    return Verdict(is_replaced and not is_changed, is_replaced or is_changed, old_uses)


def locals_of(root: Type) -> list[tuple[Type, str]]:
    """Leaves out the cached properties, which an undo clears."""
    types = {t.cls: t for t in reversed(list(root.walk())) if t.has_fields}
    return [(t, name) for t in types.values() for name in sorted(t.local) if not is_cached(t.cls, name)]


def has_source(root: Type) -> bool:
    """Reports whether the source of all marked methods is available."""
    return all(rebuild.has_source for rebuild in _rebuilds(root).values())


def guessed_names(root: Type) -> set[str]:
    """Returns the attributes that an undo must try to empty, because a marked method may fill them."""
    if not has_source(root):
        return names_used_after_restore(root)
    return {name for t, name in locals_of(root) if (verdict := verdict_of(root, t, name)).is_written and not verdict.is_rebuilt}
