"""Follows a kind of value through the variables, containers and calls that a Search has read.

A finding refuses a class, so a value is lost from sight where the source leaves a doubt. It runs no code of the application.
"""

from __future__ import annotations

import ast
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple, Optional

from ..._values._objects import RESOURCES
from .._functions import bases_of, called_name, functions_in, layers_of, resolve, unwrap
from ._inference import CONTAINERS_MAX
from ._search import CONSTRUCTORS, Body

_ONE_ITEM = frozenset(("get", "pop", "popleft", "setdefault", "min", "max", "next"))
_SAME_ITEMS = frozenset(("copy", "values", "list", "tuple", "dict", "deque", "sorted", "reversed", "iter", "islice"))
_LOOPS = (ast.For, ast.comprehension)
_EXITS = (ast.Return, ast.Raise, ast.Continue, ast.Break)


class Fact(NamedTuple):
    """A value that an expression may be, or may hold inside ``depth`` containers."""

    name: str
    depth: int = 0


Facts = frozenset[Fact]
NOTHING: Facts = frozenset()


def around(facts: Facts) -> Facts:
    """Describes a new container of such values."""
    return frozenset(Fact(name, depth + 1) for name, depth in facts if depth < CONTAINERS_MAX)


class Frame:
    """One call of a function. ``flags`` has the truth of each argument that is a constant."""

    def __init__(self, body: Body, arguments: dict[str, Facts], flags: dict[str, bool]) -> None:
        self.body, self.facts = body, dict[ast.AST, Facts]()
        flags = {**_options_of_decorator(body), **flags}
        self._flags = {name: flag for name, flag in flags.items() if not any(_is_store_of(name, node) for node in body.nodes)}
        # The assignments to each variable so far, each with the code in which it replaces the earlier ones.
        self._assignments: dict[str, list[tuple[Sequence[ast.AST], Facts]]] = {name: [([], facts)] for name, facts in arguments.items()}

    def of(self, node: Optional[ast.AST]) -> Facts:
        """Returns what is known of an expression that has been read."""
        return self.facts.get(node, NOTHING) if node else NOTHING

    def names(self, node: Optional[ast.AST]) -> list[str]:
        """Returns the names of the values that an expression itself may be."""
        return sorted(name for name, depth in self.of(node) if depth == 0)

    def outwards(self, node: ast.AST) -> Iterator[ast.AST]:
        """Yields a node, and then those around it."""
        yield node
        while node in self.body.parents:
            node = self.body.parents[node]
            yield node

    def variable(self, node: ast.Name) -> Facts:
        """Returns what the assignments that can reach a use of a variable have stored."""
        found, enclosing = NOTHING, set(self.outwards(node))
        for scope, facts in reversed(self._assignments.get(node.id, [])):
            found |= facts
            if not enclosing.isdisjoint(scope):
                break
        return found

    def assign(self, target: ast.Name, facts: Facts, replaces: bool = True) -> None:
        """Records an assignment. One that does not replace the value, such as ``+=``, only adds facts."""
        self._assignments.setdefault(target.id, []).append((self._scope(target) if replaces else [], facts))

    def merge_branches(self, statement: ast.AST) -> None:
        """After a compound statement, forgets the earlier values of each variable that all its branches replace."""
        branches = [branch for branch in _branches(statement, self.body) if not (branch and isinstance(branch[-1], _EXITS))]
        for assignments in self._assignments.values() if branches else ():
            last = [max((at for at, (scope, _) in enumerate(assignments) if scope is branch), default=-1) for branch in branches]
            if min(last) >= 0:
                assignments.append((self._scope(statement), NOTHING.union(*(facts for _, facts in assignments[min(last) :]))))

    def _scope(self, target: ast.AST) -> list[ast.AST]:
        statement = next(node for node in self.outwards(target) if isinstance(node, (ast.stmt, ast.comprehension, ast.Lambda)))
        if isinstance(statement, ast.comprehension):
            return [self.body.parents[statement]]
        if isinstance(statement, (ast.For, ast.Lambda)):
            return [statement]
        blocks = (part for _, part in ast.iter_fields(self.body.parents[statement]) if isinstance(part, list))
        return next(block for block in blocks if statement in block)

    def is_skipped(self, node: ast.AST) -> bool:
        """Reports whether a constant argument, as in ``find(key, create=False)``, keeps a node from running."""
        for inner, outer in zip(self.outwards(node), itertools.islice(self.outwards(node), 1, None)) if self._flags else ():
            if isinstance(outer, ast.If) and inner is not outer.test and self._truth(outer.test) is (inner in outer.orelse):
                return True
            earlier = block[: block.index(inner)] if inner in (block := _statements(outer)) else ()
            if any(isinstance(other, ast.If) and self._truth(other.test) and isinstance(other.body[-1], (ast.Return, ast.Raise)) for other in earlier):
                return True
        return False

    def _truth(self, test: ast.expr) -> Optional[bool]:
        if isinstance(test, ast.UnaryOp) and isinstance(test.op, ast.Not):
            truth = self._truth(test.operand)
            return None if truth is None else not truth
        if isinstance(test, ast.BoolOp):
            deciding = isinstance(test.op, ast.Or)
            return deciding if deciding in map(self._truth, test.values) else None
        return self._flags.get(test.id) if isinstance(test, ast.Name) else None


def _options_of_decorator(body: Body) -> dict[str, bool]:
    """Returns the truth of each constant that a wrapper has from its decorator, as with ``@guarded(write=False)``."""
    outer = {name: body.names.get(name, ...) for name in body.function.__code__.co_freevars if body.wrapped}
    return {name: bool(value) for name, value in outer.items() if value is None or type(value) is bool}


def _branches(statement: ast.AST, body: Body) -> list[list[ast.stmt]]:
    """Returns blocks of which one has run to its end if the code after a statement runs."""
    if isinstance(statement, ast.If):
        return [statement.body, statement.orelse]
    if isinstance(statement, ast.Try):
        return [statement.body, *(handler.body for handler in statement.handlers)]
    return [statement.body] if isinstance(statement, ast.With) and not any(_may_suppress(item.context_expr, body) for item in statement.items) else []


def _may_suppress(manager: ast.expr, body: Body) -> bool:
    """An attribute is a lock, because the state can hold no other context manager of a library."""
    return isinstance(manager, ast.Call) or not issubclass(type(resolve(manager, body.names)), (type(None), *RESOURCES))


def _statements(node: ast.AST) -> list[ast.AST]:
    statements = getattr(node, "body", None)
    return statements if isinstance(statements, list) else []


def _is_store_of(name: str, node: ast.AST) -> bool:
    return isinstance(node, ast.Name) and node.id == name and isinstance(node.ctx, ast.Store)


class Flow:
    """A subclass says where its values come from, and then looks at their uses in ``frames``."""

    def __init__(self) -> None:
        self.frames: list[Frame] = []
        self._results: dict[Any, Facts] = {}

    def source(self, node: ast.AST, frame: Frame) -> Facts:
        """Returns what an expression is, apart from what variables, containers and calls pass on."""
        raise NotImplementedError

    def items(self, facts: Facts) -> Facts:
        """Describes the items of a container."""
        return frozenset(Fact(name, depth - 1) for name, depth in facts if depth)

    def read(self, body: Body, positional: Iterable[Facts] = (), named: Iterable[tuple[str, Facts]] = (), flags: Iterable[tuple[str, bool]] = ()) -> Facts:
        """Reads a function and all that it calls. Returns its result."""
        code = body.function.__code__
        arguments, truths = {**dict(zip(code.co_varnames[: code.co_argcount], positional)), **dict(named)}, dict(flags)
        key = body, frozenset(arguments.items()), frozenset(truths.items())
        if key not in self._results:
            self._results[key] = NOTHING  # A recursion gets this.
            frame = Frame(body, arguments, truths)
            for node in body.nodes:
                if not frame.is_skipped(node):
                    frame.facts[node] = self._follow_calls(node, frame) | self._passed_on(node, frame) | self.source(node, frame)
                    frame.merge_branches(node)
            self.frames.append(frame)
            self._results[key] = NOTHING.union(*(frame.of(node.value) for node in frame.facts if isinstance(node, ast.Return)))
        return self._results[key]

    def assigned(self, target: ast.AST, frame: Frame) -> Facts:
        """Returns what a statement or a loop assigns to one of its targets."""
        parent = frame.body.parents[target]
        if isinstance(parent, _LOOPS):
            return self.items(frame.of(parent.iter))
        if not isinstance(parent, ast.Tuple):
            return frame.of(parent.value) if isinstance(parent, (ast.Assign, ast.AnnAssign, ast.NamedExpr)) else NOTHING
        position, statement = parent.elts.index(target), frame.body.parents[parent]  # type: ignore[arg-type]
        source = statement.iter if isinstance(statement, _LOOPS) else getattr(statement, "value", None)
        if isinstance(statement, ast.Assign) and isinstance(source, ast.Tuple) and len(source.elts) == len(parent.elts):
            return frame.of(source.elts[position])
        if isinstance(statement, _LOOPS) and isinstance(source, ast.Call) and called_name(source) in ("zip", "enumerate"):
            columns: Sequence[Optional[ast.AST]] = [*source.args] if called_name(source) == "zip" else [None, *source.args[:1]]
            return self.items(frame.of(columns[position])) if position < len(columns) else NOTHING
        return self.items(self.assigned(parent, frame)) if position == len(parent.elts) - 1 else NOTHING  # Only the value of a pair is known.

    def _passed_on(self, node: ast.AST, frame: Frame) -> Facts:
        if isinstance(node, ast.Name):
            if isinstance(node.ctx, ast.Store) and not isinstance(frame.body.parents[node], ast.AugAssign):
                frame.assign(node, self.assigned(node, frame))
            return frame.variable(node)
        if isinstance(node, ast.Subscript):
            items = self.items(frame.of(node.value))
            return around(items) if isinstance(node.slice, ast.Slice) else items
        if isinstance(node, (ast.List, ast.Tuple, ast.Dict)):
            parts = [frame.of(part) for part in (node.values if isinstance(node, ast.Dict) else node.elts)]
            return around(NOTHING.union(*parts)) if all(parts) else NOTHING
        if isinstance(node, (ast.ListComp, ast.GeneratorExp, ast.DictComp)):
            return around(frame.of(node.value if isinstance(node, ast.DictComp) else node.elt))
        if isinstance(node, (ast.IfExp, ast.BoolOp)):
            return NOTHING.union(*map(frame.of, (node.body, node.orelse) if isinstance(node, ast.IfExp) else node.values))
        if isinstance(node, ast.NamedExpr):
            return frame.of(node.value)
        if isinstance(node, ast.Call) and not any(is_called_by(node, callee, frame.body) for callee in frame.body.callees[node]):
            name, items = called_name(node), self.items(frame.of(subject_of(node, frame.body)))
            return items if name in _ONE_ITEM else around(items) if name in _SAME_ITEMS else around(around(items)) if name == "items" else NOTHING
        return NOTHING

    def _follow_calls(self, node: ast.AST, frame: Frame) -> Facts:
        result = NOTHING
        for callee in frame.body.callees[node]:
            if isinstance(node, ast.Call) and is_called_by(node, callee, frame.body):
                result |= self._call(node, callee, frame)
            elif isinstance(node, (ast.Attribute, ast.Subscript)):  # It is a property, or a method such as __getitem__.
                result |= self.read(callee, [frame.of(node.value)])
            else:
                self.read(callee)
        return result

    def _call(self, call: ast.Call, callee: Body, frame: Frame) -> Facts:
        function, code = callee.function, callee.function.__code__
        positional, arguments = code.co_varnames[: code.co_argcount], arguments_of(call, callee, frame.body)
        for name, node in arguments.items():
            if isinstance(node, ast.Call) and called_name(node) == "super":
                arguments[name] = receiver = ast.Name(frame.body.function.__code__.co_varnames[0], ast.Load())
                frame.facts[receiver] = frame.variable(receiver)
        is_complete = not any(isinstance(node, ast.Starred) for node in call.args) and all(keyword.arg for keyword in call.keywords)
        defaults = {**dict(zip(reversed(positional), reversed(function.__defaults__ or ()))), **(function.__kwdefaults__ or {})} if is_complete else {}
        constants = {**defaults, **{name: node.value if isinstance(node, ast.Constant) else ... for name, node in arguments.items()}}
        flags = [(name, bool(value)) for name, value in constants.items() if value is None or type(value) is bool]
        return self.read(callee, (), [(name, frame.of(node)) for name, node in arguments.items()], flags)


def arguments_of(call: ast.Call, callee: Body, body: Body) -> dict[str, Optional[ast.AST]]:
    """Returns the expression that a call gives for each parameter or keyword, as far as it unpacks nothing."""
    code = callee.function.__code__
    given: list[Optional[ast.AST]] = list(itertools.takewhile(lambda node: not isinstance(node, ast.Starred), call.args))
    receiver = call.func.value if isinstance(call.func, ast.Attribute) else None
    is_through_class = isinstance(receiver, ast.Name) and receiver.id not in body.variables and bases_of(resolve(receiver, body.names))
    if callee.takes_class or (unwrap(callee.function).__code__.co_name == "__init__" and called_name(call) != "__init__"):
        given.insert(0, None)
    elif callee.owner is not None and not is_through_class:
        given.insert(0, receiver)
    return {**dict(zip(code.co_varnames[: code.co_argcount], given)), **{keyword.arg: keyword.value for keyword in call.keywords if keyword.arg}}


def is_called_by(call: ast.Call, callee: Body, body: Body) -> bool:
    """Reports whether a function gets the arguments of a call. A key, a factory or an operator does not."""
    called, name = resolve(call.func, body.names), callee.function.__name__ if callee.wrapped else callee.function.__code__.co_name
    if bases_of(called):
        return name == CONSTRUCTORS[0] and callee.owner is called
    return name == called_name(call) or any(callee.function in layers_of(function) for function in functions_in(called))


def is_parameter(name: str, body: Body) -> bool:
    """It includes those of inner functions."""
    return any(isinstance(node, ast.arg) and node.arg == name for node in body.nodes)


def assigned_values(name: str, body: Body) -> list[Optional[ast.AST]]:
    """Returns the expression of each assignment to a variable, or None if it has none of its own."""
    parents = (body.parents[node] for node in body.nodes if _is_store_of(name, node))
    return [parent.value if isinstance(parent, (ast.Assign, ast.AnnAssign, ast.AugAssign)) else getattr(parent, "context_expr", None) for parent in parents]


def owner_of_dict(node: ast.AST, body: Body) -> Optional[ast.AST]:
    """Returns the object in ``vars(user)`` or ``user.__dict__``. That dict is no copy, so a write to it changes the object."""
    if isinstance(node, ast.Call) and ast.unparse(node.func) == "vars" and "vars" not in body.names and node.args:
        return node.args[0]
    return node.value if isinstance(node, ast.Attribute) and node.attr == "__dict__" else None


def subject_of(call: ast.Call, body: Body) -> Optional[ast.AST]:
    """Returns the object of a method, or the first argument of a function."""
    if isinstance(call.func, ast.Attribute) and not _is_module_or_class(call.func.value, body):
        return call.func.value
    return call.args[0] if call.args else None


def _is_module_or_class(node: ast.expr, body: Body) -> bool:
    if isinstance(node, ast.Name) and node.id in body.variables:
        return False
    value = resolve(node, body.names)
    return bool(bases_of(value)) or type(value) is type(ast) or (value is None and ast.unparse(node) in ("dict", "list", "set", "object"))
