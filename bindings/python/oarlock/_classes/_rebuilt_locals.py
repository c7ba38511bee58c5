"""Finds the local attributes that ``after_restore`` does not rebuild for certain (design/python-transactions.md#local-attributes).

Like ``_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import enum
from collections.abc import Callable, Container, Iterator
from typing import Any, NamedTuple, Optional

from .._tables._derived_values import names_used_after_restore
from .._tables._initial_locals import IMMUTABLES, is_empty, local_value
from .._values._after_restore import marked_names
from .._values._generator import per_type
from .._values._objects import RESOURCES
from .._values._types import Type
from ._constructors import functions_from, is_cached
from ._functions import functions_in, is_own, unwrap, visible_names
from ._implicit import called_name
from ._inference import Entrance, Program, member_of, resolve
from ._refusals import Finding
from ._search import CONSTRUCTORS, Search, mangled
from ._source import definition_of

_READING_METHODS = frozenset((
    "copy", "count", "endswith", "findall", "finditer", "format", "fullmatch", "get", "index", "items", "join", "keys", "lower", "match",
    "most_common", "search", "split", "startswith", "strip", "sub", "upper", "values",
))  # fmt: skip
_READING_FUNCTIONS = frozenset((
    "abs", "all", "any", "bool", "dict", "enumerate", "float", "frozenset", "int", "isinstance", "iter", "len", "list", "max", "min", "print",
    "range", "repr", "reversed", "round", "set", "sorted", "str", "sum", "tuple", "zip",
))  # fmt: skip

_Parents = dict[ast.AST, Any]


class _Use(enum.Enum):
    """What one expression does with an attribute."""

    READ = enum.auto()
    REPLACE = enum.auto()  # It assigns, deletes or clears it.
    PUT = enum.auto()  # It adds something, and doing that twice does no more.
    CHANGE = enum.auto()
    PASS = enum.auto()  # It gives the value to code that may change it.


_CHANGES = frozenset(_Use) - {_Use.READ}


def _use_of(attribute: ast.Attribute, parents: _Parents) -> _Use:
    node: Any = attribute
    while isinstance(parent := parents[node], (ast.Subscript, ast.Attribute)) and parent.value is node:
        node = parent
    is_direct = node is parents[attribute]
    if not isinstance(node.ctx, ast.Load):
        if isinstance(parent, ast.AugAssign):
            return _Use.CHANGE
        return _Use.REPLACE if node is attribute or (is_direct and ast.unparse(node).endswith("[:]")) else _Use.PUT if is_direct else _Use.CHANGE
    if isinstance(parent, ast.Call) and parent.func is node:
        if node is attribute or not isinstance(node, ast.Attribute) or node.attr in _READING_METHODS:
            return _Use.READ
        return {"clear": _Use.REPLACE, "add": _Use.PUT}.get(node.attr, _Use.CHANGE) if is_direct else _Use.CHANGE
    if isinstance(parent, ast.Call):
        return _Use.READ if called_name(parent) in _READING_FUNCTIONS else _Use.PASS
    return _Use.PASS if node is attribute and isinstance(parent, (ast.Assign, ast.AnnAssign, ast.NamedExpr, ast.keyword)) else _Use.READ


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
    parents: _Parents
    returns: list[_Fresh]


class _Rebuild:
    """Follows the marked methods of one class in the order of their statements. ``classes`` has all classes of the state."""

    def __init__(self, cls: type, classes: list[type]) -> None:
        self._cls, self._classes, self._running = cls, classes, set[Any]()
        self._packages = frozenset(base.__module__.partition(".")[0] for each in classes for base in each.__mro__[:-1])
        self.has_source = True
        self.replaced: set[_Attribute] = set()  # It gets a new value on some path.
        self.old_uses: dict[_Attribute, set[_Use]] = {}  # What happens to a value from before the methods.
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
            return self._use(node.value, mangled(frame.function, node.attr), _use_of(node, frame.parents), frame, end)
        return self._after_call(node, frame, end) if isinstance(node, ast.Call) else end

    def _use(self, owner: ast.AST, name: str, use: _Use, frame: _Frame, fresh: frozenset[_Attribute]) -> frozenset[_Attribute]:
        attribute = _Attribute(name, _is_variable(owner, frame.own))
        if use is _Use.REPLACE:
            self.replaced.add(attribute)
            return fresh | {attribute}
        if attribute not in fresh:
            self.old_uses.setdefault(attribute, set()).add(use)
        return fresh

    def _after_call(self, call: ast.Call, frame: _Frame, fresh: frozenset[_Attribute]) -> _Fresh:
        called, arguments = call.func, call.args
        if called_name(call) in ("setattr", "__setattr__") and len(arguments) == 3 and isinstance(arguments[1], ast.Constant):
            return self._use(arguments[0], str(arguments[1].value), _Use.REPLACE, frame, fresh)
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


class _Verdict(NamedTuple):
    """What all marked methods do with one local attribute."""

    is_rebuilt: bool  # It gets a new value on every path, which does not depend on the old one.
    is_written: bool
    old_uses: set[_Use]


@per_type
def _rebuilds(root: Type) -> dict[type, _Rebuild]:
    classes = list(dict.fromkeys(t.cls for t in root.walk() if t.has_fields))
    return {cls: _Rebuild(cls, classes) for cls in classes if marked_names(cls)}


def _verdict(root: Type, t: Type, name: str, changes: Container[_Use] = _CHANGES) -> _Verdict:
    rebuilds, own, others = _rebuilds(root), _Attribute(name, True), _Attribute(name, False)
    if (rebuild := rebuilds.get(t.cls)) is not None and own in rebuild.replaced:  # The methods of outer objects run later.
        return _Verdict(own in rebuild.fresh and own not in rebuild.old_uses, True, rebuild.old_uses.get(own, set()))
    seen = [(rebuild, own if cls is t.cls else others) for cls, rebuild in rebuilds.items()]
    old_uses = {use for rebuild, attribute in seen for use in rebuild.old_uses.get(attribute, ())}
    is_replaced = any(attribute in rebuild.replaced for rebuild, attribute in seen)  # An outer method sets it, usually in a loop.
    is_changed = any(use in changes for use in old_uses)
    return _Verdict(is_replaced and not is_changed, is_replaced or is_changed, old_uses)


def _locals(root: Type) -> list[tuple[Type, str]]:
    """Leaves out the cached properties, which an undo clears."""
    types = {t.cls: t for t in reversed(list(root.walk())) if t.has_fields}
    return [(t, name) for t in types.values() for name in sorted(t.local) if not is_cached(t.cls, name)]


def guessed_names(root: Type) -> set[str]:
    """Returns the attributes that an undo must try to empty, because a marked method may fill them."""
    if not all(rebuild.has_source for rebuild in _rebuilds(root).values()):
        return names_used_after_restore(root)
    return {name for t, name in _locals(root) if (verdict := _verdict(root, t, name)).is_written and not verdict.is_rebuilt}


def uncertain_locals(root: Type, declared: Container[str], is_atomic: bool) -> Callable[[Program], Iterator[Finding]]:
    """Returns a check. ``declared`` has the names in ``local``, because a type also lists its loggers and locks."""

    def check(program: Program) -> Iterator[Finding]:
        for t, name in _locals(root) if all(rebuild.has_source for rebuild in _rebuilds(root).values()) else ():
            where, value = f"{t.cls.__name__}.{name}", local_value(program.state, name) if t is root else None
            if name not in declared or isinstance(value, RESOURCES):
                continue
            changes = _CHANGES - {_Use.PASS} if type(value) in (bool, *IMMUTABLES) else _CHANGES
            verdict = _verdict(root, t, name, changes)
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


def _acts_twice(t: Type, verdict: _Verdict, begins_empty: bool) -> bool:
    """Reports whether a constructor's own call of a marked method can leave something behind in a restore."""
    marked = {unwrap(function) for name in marked_names(t.cls) for function in functions_in(member_of(t.cls, name))}
    if not t.constructed or not verdict.old_uses or marked.isdisjoint(functions_from(t.cls, CONSTRUCTORS)):
        return False
    assigned = {name for function in functions_from(t.cls, ["__init__"]) for name in function.__code__.co_names}
    sees_initial_values = not any(field.init for field in t.fields) and assigned.issuperset(t.keys)
    if sees_initial_values and t.path == "state":  # Only the outermost object has an initial value to look at.
        return not begins_empty
    return verdict.old_uses != {_Use.PUT}


def _changing_command(program: Program, t: Type, name: str, changes: Container[_Use]) -> str:
    """Returns a command that changes an attribute, or "". One that no method reads is a metric or a log."""
    uses = {str(method): list(_uses_in(program, method, t, name)) for method in (*program.commands, *program.queries)}
    changing = (str(command) for command in program.commands if any(use in changes for use, _ in uses[str(command)]))
    return next(changing, "") if any(is_read for found in uses.values() for _, is_read in found) else ""


def _uses_in(program: Program, method: Entrance, t: Type, name: str) -> Iterator[tuple[_Use, bool]]:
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
                use = _use_of(node, body.parents)
                yield use, use in (_Use.READ, _Use.PASS) or _is_value_used(node, body.parents)


def _is_value_used(node: Any, parents: _Parents) -> bool:
    while isinstance(parent := parents[node], (ast.Subscript, ast.Attribute)) and parent.value is node:
        node = parent
    return isinstance(parent, ast.Call) and not isinstance(parents[parent], ast.Expr)
