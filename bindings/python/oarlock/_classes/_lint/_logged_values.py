"""Tells whether a value reaches nothing but logs and metrics (design/python.md#common-mistakes).

Its answer lets a class pass, so unlike ``_flow``, it counts a use that leaves a doubt against the value. It runs no code of
the application.
"""

from __future__ import annotations

import ast
import collections
import enum
from collections.abc import Callable, Iterator
from typing import Any, Optional

from ..._values._forms import FORMS
from ..._values._types import SCALARS
from .._functions import bases_of, called_name, functions_in, resolve
from ._failing_calls import steps
from ._flow import arguments_of, assigned_values, is_called_by, is_parameter
from ._inference import UNKNOWN, Program
from ._outside_objects import OutsideObjects, Place
from ._reach import is_reporter
from ._search import Body

# These functions and methods change nothing, and their results are immutable.
_COMPUTING = frozenset((
    "abs", "bool", "float", "format", "int", "isinstance", "len", "repr", "round", "str", "startswith", "endswith", "lower", "upper", "join", "dumps",
    "astimezone", "date", "hex", "isoformat", "strftime", "timedelta", "timestamp", "total_seconds", "ctime", "gmtime", "localtime", "fromtimestamp",
    "monotonic", "monotonic_ns", "now", "perf_counter", "perf_counter_ns", "process_time", "time", "time_ns", "utcnow", "uuid4", "isEnabledFor",
))  # fmt: skip
_READING = _COMPUTING | {"max", "min", "sum", "list", "dict", "sorted", "getLogger", "LoggerAdapter", "bind"}
_DRAWING = frozenset(("random", "randint", "randrange", "uniform", "token_hex"))  # Their results are immutable too.
_FILLING = frozenset(("append", "extend", "insert", "setdefault", "update"))
_NEVER_FAILING = _FILLING | {"clear", "copy", "get", "items", "keys", "values"}  # Their failure cannot depend on the items of a dict or a list.
_DISPLAYS = (ast.Tuple, ast.List, ast.Dict)
_OPERATIONS = (ast.BinOp, ast.UnaryOp, ast.Compare, ast.FormattedValue, ast.JoinedStr, ast.keyword, *_DISPLAYS)
_COMPREHENSIONS = (ast.ListComp, ast.GeneratorExp, ast.comprehension)
_HARMLESS = (
    *_OPERATIONS, *_COMPREHENSIONS, ast.Constant, ast.Name, ast.Attribute, ast.BoolOp, ast.IfExp, ast.If, ast.Expr, ast.Pass, ast.Slice,
    ast.Global, ast.Nonlocal, ast.operator, ast.unaryop, ast.cmpop, ast.boolop,
)  # fmt: skip
_ASSIGNMENTS = (ast.Assign, ast.AnnAssign, ast.AugAssign)


class LoggedValues:
    """A *metric* is any place outside the state whose uses cannot fail, and whose data reaches nothing but logs and metrics."""

    def __init__(self, program: Program) -> None:
        self._objects = OutsideObjects(program)
        self.is_log_call = self._objects.is_log_call
        self._known: set[Body] = set()
        self._entered: set[Body] = set()
        self._callers: dict[Body, list[tuple[ast.AST, Body]]] = collections.defaultdict(list)
        self._assumed: dict[object, None] = {}
        self._refuted: set[object] = set()

    def add(self, entered: list[Body], bodies: list[Body]) -> None:
        """Takes all that a Search has read. ``entered`` is the code that servers call."""
        self._entered.update(entered)
        for body in (body for body in bodies if body not in self._known):
            self._known.add(body)
            for node, callees in body.callees.items():
                for callee in callees:
                    self._callers[callee].append((node, body))

    def _holds(self, claim: object, test: Callable[[], bool]) -> bool:
        """A claim may depend on itself, as in ``t = now() - t``. Its other conditions then decide."""
        if claim in self._assumed or claim in self._refuted:
            return claim in self._assumed
        count, self._assumed[claim] = len(self._assumed), None
        if test():
            return True
        while len(self._assumed) > count:  # These may rest on the claim.
            self._assumed.popitem()
        self._refuted.add(claim)
        return False

    # ---- Where a value goes ----

    def is_only_logged(self, node: ast.AST, body: Body) -> bool:
        """Reports whether the value of an expression decides nothing but what is logged or measured."""
        return self._holds(("logged", body, node), lambda: self._is_use_logged(node, body.parents.get(node), body))

    def _is_use_logged(self, node: ast.AST, parent: object, body: Body) -> bool:
        if isinstance(parent, ast.Call):
            return self._is_call_logged(node, parent, body)
        if not isinstance(parent, ast.AST) or body.callees[parent]:
            return False
        if isinstance(parent, ast.keyword):
            return isinstance(call := body.parents[parent], ast.Call) and self._is_call_logged(node, call, body)
        if isinstance(parent, ast.If):
            return all(self.has_no_effect(statement, body) for statement in (*parent.body, *parent.orelse)) or self._only_logs(body)
        if isinstance(parent, (ast.BoolOp, ast.IfExp, *_COMPREHENSIONS)):  # The value may decide whether the other operands run.
            return all(other is node or self.has_no_effect(other, body) for other in body.children(parent)) and self.is_only_logged(parent, body)
        if isinstance(parent, _ASSIGNMENTS):
            return self._is_assignment_logged(parent, body)
        if isinstance(parent, ast.withitem):
            target = parent.optional_vars
            return self._is_metric(node, body) and (target is None or (isinstance(target, ast.Name) and self._are_uses_logged(target.id, body)))
        if isinstance(parent, ast.Return):
            return self._is_result_logged(parent, body)
        if isinstance(parent, (ast.Attribute, ast.Subscript)):
            if not isinstance(parent.ctx, ast.Load):
                return self._is_write_logged(parent, body) and (node is parent.value or self._is_metric(parent, body))
            return (node is parent.value or self._is_metric(parent, body)) and self.is_only_logged(parent, body)
        return isinstance(parent, (*_OPERATIONS, ast.Starred)) and self.is_only_logged(parent, body)

    def _is_call_logged(self, node: ast.AST, call: ast.Call, body: Body) -> bool:
        is_unused, callees = isinstance(body.parents[call], ast.Expr), body.callees[call]
        if is_unused and not (callees and body.is_log_call(call)) and self.is_log_call(call, body):
            return True
        if not callees and self._is_reading(call, body) and self.is_only_logged(call, body):
            return True
        if self._is_measurement(call, body) or self._is_call_on_message(call, body):
            return is_unused or self.is_only_logged(call, body)
        is_guessed = resolve(call.func, body.names) is None and bool(body.of(getattr(call.func, "value", call)) & UNKNOWN)
        return bool(callees) and not is_guessed and not _dispatches(call, body) and all(self._is_argument_logged(node, call, callee, body) for callee in callees)

    def _is_argument_logged(self, node: ast.AST, call: ast.Call, callee: Body, body: Body) -> bool:
        signature = getattr(callee.definition, "args", None)
        if signature is None or node is call.func or not is_called_by(call, callee, body) or any(isinstance(a, ast.Starred) for a in call.args):
            return False
        parameters = {parameter.arg for parameter in (*signature.posonlyargs, *signature.args, *signature.kwonlyargs)}
        name = next((name for name, given in arguments_of(call, callee, body).items() if given is node and name in parameters), None)
        rest = signature.vararg if node in call.args else signature.kwarg if body.parents[node].arg else None
        variable = name or (rest.arg if rest else "")
        return bool(variable) and self._are_uses_logged(variable, callee)

    def _is_assignment_logged(self, statement: Any, body: Body) -> bool:
        for target in statement.targets if isinstance(statement, ast.Assign) else [statement.target]:
            if not isinstance(target, ast.Name) or target.id not in body.variables:
                is_logged = self._is_write_logged(target, body)
            else:  # With +=, the variable may be another name for a stored list.
                is_own = not isinstance(statement, ast.AugAssign) or self._is_detached(target, body) or self._is_message(target, body)
                is_logged = is_own and bool(_loads(target.id, body)) and self._are_uses_logged(target.id, body)
            if not is_logged:
                return False
        return True

    def _are_uses_logged(self, variable: str, body: Body) -> bool:
        return "locals" not in body.function.__code__.co_names and all(self.is_only_logged(use, body) for use in _loads(variable, body))

    def _is_result_logged(self, statement: ast.AST, body: Body) -> bool:
        while not isinstance(statement, (ast.FunctionDef, ast.AsyncFunctionDef)):
            statement = body.parents[statement]
        if statement in body.parents or body in self._entered or not self._callers[body]:  # The calls of an inner function are not known.
            return False
        for node, caller in self._callers[body]:
            is_property = isinstance(node, ast.Attribute) and node.attr == body.function.__name__
            if not (is_property or (isinstance(node, ast.Call) and is_called_by(node, body, caller))) or not self.is_only_logged(node, caller):
                return False
        return True

    # ---- Code without effects ----

    def has_no_effect(self, node: ast.AST, body: Body) -> bool:
        """Reports whether code only reads, logs and measures. A lookup with brackets may fill a ``defaultdict``."""
        callees = body.callees.get(node, [])
        if isinstance(node, ast.Call):
            is_lookup = called_name(node) == "get" and any(not isinstance(key, ast.Constant) for key in node.args[:1])  # The get of a queue removes an item.
            if callees and self.is_log_call(node, body) == body.is_log_call(node):
                is_harmless = resolve(node.func, body.names) is not None and not _dispatches(node, body) and all(map(self._only_logs, callees))
            else:
                is_harmless = is_lookup or self._is_reading(node, body) or self.is_log_call(node, body)
            is_harmless = is_harmless or self._is_measurement(node, body) or self._is_call_on_message(node, body)
        elif isinstance(node, ast.Name) and any(map(_is_iterator, assigned_values(node.id, body))):  # Reading it removes its items.
            is_harmless = self._are_uses_logged(node.id, body)
        elif isinstance(node, _ASSIGNMENTS):
            is_harmless = not callees and self._is_assignment_logged(node, body)
        elif isinstance(node, ast.Subscript):
            is_harmless = not callees and (isinstance(node.slice, ast.Slice) or self._is_metric(node, body) or self._is_message(node.value, body))
        else:
            is_harmless = not callees and isinstance(node, (*_HARMLESS, ast.Starred))
        return is_harmless and all(self.has_no_effect(child, body) for child in body.children(node))

    def is_report(self, call: ast.Call, body: Body) -> bool:
        """Reports whether a call only gives its arguments to a log or a metric."""
        return self.is_log_call(call, body) or self._is_measurement(call, body) or self._is_call_on_message(call, body)

    def _is_reading(self, call: ast.Call, body: Body) -> bool:
        """Other objects than texts and loggers have a ``join`` or a ``bind`` too."""
        name, places = called_name(call), (self._objects.place(step, body) for step in steps(call.func))
        return name in _READING and (name not in ("join", "bind") or not any(place and self._objects.may_fail(call, place, body) for place in places))

    def _only_logs(self, body: Body) -> bool:
        """Reports whether a helper has neither an effect nor a result."""

        def is_harmless(statement: ast.AST) -> bool:
            if isinstance(statement, ast.If) and not body.callees[statement]:
                return all(map(is_harmless, body.children(statement)))
            return statement.value is None if isinstance(statement, ast.Return) else self.has_no_effect(statement, body)

        definition = body.definition
        return isinstance(definition, ast.FunctionDef) and self._holds(("silent", body), lambda: all(map(is_harmless, definition.body)))

    # ---- Messages ----

    def _is_message(self, node: ast.AST, body: Body) -> bool:
        """Recognizes a variable with a new dict or list that is only logged. Its items may be part of the state."""
        if not isinstance(node, ast.Name) or node.id not in body.variables:
            return False
        return self._holds(("message", body, node.id), lambda: self._has_only_new_values(node.id, body) and self._are_uses_logged(node.id, body))

    def _has_only_new_values(self, variable: str, body: Body) -> bool:
        for node in body.nodes:
            parent = body.parents.get(node)
            if not isinstance(node, ast.Name):  # A parameter, a pattern or a handler may bind the name too.
                is_bound = variable in (node.arg if isinstance(node, ast.arg) else None, getattr(node, "name", None))
                is_safe = not is_bound or node is getattr(parent, "kwarg", None)
            elif node.id != variable:
                continue
            elif isinstance(node.ctx, ast.Store):
                is_safe = isinstance(parent, ast.AugAssign) or (_is_only_target(node, body) and self._is_new(body.parents[node].value, body))
            else:  # Any other use of brackets fails for a missing key, and a clock may have decided about that key.
                is_safe = not isinstance(parent, ast.Subscript) or _is_only_target(parent, body)
            if not is_safe:
                return False
        return True

    def _is_new(self, node: Optional[ast.AST], body: Body) -> bool:
        """Recognizes an expression that creates a dict or a list."""
        if not isinstance(node, ast.Call):
            return isinstance(node, (ast.Dict, ast.List, ast.DictComp, ast.ListComp))
        if resolve(node.func, body.names) is None:
            return ast.unparse(node.func) in {"dict", "list"} - body.names.keys()
        results = [(result.value, callee) for callee in body.callees[node] for result in callee.nodes if isinstance(result, ast.Return) and result.value]
        is_plain = [callee.function for callee in body.callees[node]] == functions_in(resolve(node.func, body.names))  # A wrapper may keep results.
        return is_plain and bool(results) and self._holds(("new", body, node), lambda: all(self._is_new(*r) or self._is_message(*r) for r in results))

    def _is_call_on_message(self, call: ast.Call, body: Body) -> bool:
        has_default = called_name(call) == "pop" and len(call.args) == 2
        is_method = isinstance(call.func, ast.Attribute) and (call.func.attr in _NEVER_FAILING or has_default) and not body.callees[call]
        return is_method and self._is_message(getattr(call.func, "value", call), body)

    # ---- Metrics ----

    def is_metric(self, value: Any) -> bool:
        """Reports whether the methods name a global object, and use it only as a metric."""
        place = Place(id(value), value)
        return bool(self._objects.uses(place)) and self._is_never_read(place)

    def _is_measurement(self, call: ast.Call, body: Body) -> bool:
        """Recognizes a call on a metric that gets nothing through which it could change the state."""
        places = self._metrics_in(call.func, body)
        is_trusted = all(is_reporter(place.value) for place in places)
        return bool(places) and (is_trusted or all(self._is_detached(argument, body) for argument in (*call.args, *call.keywords)))

    def _is_write_logged(self, target: ast.AST, body: Body) -> bool:
        statement = body.parents[target]
        if not isinstance(statement, _ASSIGNMENTS) or len(getattr(statement, "targets", ())) > 1:  # A field may be the other target.
            return isinstance(statement, ast.Delete) and self._is_metric(target, body)
        if isinstance(target, ast.Subscript) and self._is_message(target.value, body):
            return True
        return self._is_metric(target, body) and (statement.value is None or self._is_detached(statement.value, body))

    def _is_metric(self, node: ast.AST, body: Body) -> bool:
        return bool(self._metrics_in(node, body))

    def _metrics_in(self, node: ast.AST, body: Body, seen: frozenset[str] = frozenset()) -> list[Place]:
        """Returns the metrics that an expression begins with, or nothing if it may begin with anything else."""
        path = list(steps(node))
        place = next(filter(None, (self._objects.place(step, body) for step in reversed(path))), None)
        if place is not None:
            return [place] if self._is_never_read(place) and not self._objects.may_fail(node, place, body) else []
        name = getattr(path[-1], "id", "")
        if name in seen or name not in body.variables or is_parameter(name, body):
            return []
        found = [self._metrics_in(value, body, seen | {name}) if value else [] for value in assigned_values(name, body)]
        metrics = [place for places in found for place in places]
        return metrics if all(found) and not any(self._objects.may_fail(node, place, body) for place in metrics) else []

    def _is_never_read(self, place: Place) -> bool:
        return self._are_uses_harmless(place) and all(map(self._are_uses_harmless, self._objects.sharing_data(place)))

    def _are_uses_harmless(self, place: Place) -> bool:
        def is_harmless(node: ast.AST, body: Body) -> bool:
            used = self._objects.place(node, body)  # A library has many values.
            if used is not None and self._objects.may_fail(node, used, body):
                return False
            if isinstance(getattr(node, "ctx", None), (ast.Store, ast.Del)):
                return self._is_write_logged(node, body)
            return self._is_timing_decorator(node, body) or self.is_only_logged(node, body)

        self.add(*self._objects.code[:2])
        return self._holds(("metric", place.key), lambda: all(is_harmless(*use) for use in self._objects.uses(place)))

    def _is_timing_decorator(self, node: ast.AST, body: Body) -> bool:
        """Recognizes the metric in ``@LATENCY.time()`` or ``@timed(LATENCY)``. That line ran at the import, so only the wrapper can read it."""
        if not any(node in ast.walk(line) for line in getattr(body.definition, "decorator_list", ())):
            return False
        for wrapper in (other for other in self._objects.code[1] if body.function in other.wrapped or _has_captured(other, body.function)):
            captured = (use for name in wrapper.function.__code__.co_freevars for use in _loads(name, wrapper))
            parts = (use for use in captured if (part := self._objects.place(use, wrapper)) and not _is_scalar(type(part.value)))
            if not all(self._is_metric(use, wrapper) for use in parts):  # The decorator may have taken them from the metric.
                return False
        return True

    def _is_detached(self, node: ast.AST, body: Body) -> bool:
        """Reports whether a value neither is nor holds a mutable part of the state, and never becomes one."""
        if self._is_immutable(node, body) or self._is_metric(node, body):
            return True
        if isinstance(node, ast.Name) and node.id in body.variables:
            return self._holds(
                ("detached", body, node.id), lambda: self._is_each_value(self._is_detached, node.id, body) and self._are_uses_logged(node.id, body)
            )
        if isinstance(node, ast.Call):  # It may create an object, or take one from a global.
            is_new = bool(bases_of(resolve(node.func, body.names))) or ast.unparse(node.func) in ("dict", "list", "max", "min")
            is_library = not body.callees[node] and resolve(node.func, body.names) is not None
            return (is_new or is_library) and all(self._is_detached(argument, body) for argument in (*node.args, *node.keywords))
        parts = (child for child in body.children(node) if isinstance(child, ast.expr))
        return isinstance(node, (*_OPERATIONS, ast.IfExp, ast.BoolOp)) and all(self._is_detached(part, body) for part in parts)

    def _is_immutable(self, node: ast.AST, body: Body) -> bool:
        if isinstance(node, (ast.Constant, ast.JoinedStr, ast.Compare)) or all(not value.around and _is_scalar(value.cls) for value in body.of(node)):
            return True
        if isinstance(node, (ast.BinOp, ast.UnaryOp, ast.IfExp, ast.BoolOp)):
            parts = [node.body, node.orelse] if isinstance(node, ast.IfExp) else [child for child in body.children(node) if isinstance(child, ast.expr)]
            is_number = isinstance(getattr(node, "op", None), (ast.Sub, ast.Div, ast.FloorDiv, ast.Mod, ast.Pow)) and not body.callees[node]
            return is_number or all(self._is_immutable(part, body) for part in parts)
        if isinstance(node, ast.Call):
            if callees := body.callees[node]:
                results = [(result.value, callee) for callee in callees for result in callee.nodes if isinstance(result, ast.Return) and result.value]
                return self._holds(("immutable", body, node), lambda: bool(results) and all(self._is_immutable(*result) for result in results))
            return called_name(node) in _COMPUTING or called_name(node) in _DRAWING
        if isinstance(node, ast.Name) and node.id in body.variables:
            return self._holds(("immutable", body, node.id), lambda: self._is_each_value(self._is_immutable, node.id, body))
        if isinstance(node, (ast.Name, ast.Attribute)) and (value := resolve(node, body.names)) is not None:
            return isinstance(node, ast.Name) and _is_scalar(type(value))
        return isinstance(node, ast.Attribute) and (node.attr in ("__name__", "__qualname__") or self._is_immutable(node.value, body))

    def _is_each_value(self, test: Callable[[ast.AST, Body], bool], variable: str, body: Body) -> bool:
        """Tests all that a variable gets. An argument from a caller passes if nothing is known of its type."""
        values = [(value, body) for value in (*assigned_values(variable, body), *_inserted_values(variable, body))]
        if is_parameter(variable, body) and body in self._entered:
            if any(value.around or not (value.cls is Any or _is_scalar(value.cls)) for value in body.known.get(variable, UNKNOWN)):
                return False
        elif is_parameter(variable, body):
            if not self._callers[body]:
                return False
            for call, caller in self._callers[body]:
                is_direct = isinstance(call, ast.Call) and is_called_by(call, body, caller)
                values.append((arguments_of(call, body, caller).get(variable) if isinstance(call, ast.Call) and is_direct else None, caller))
        return all(value is not None and test(value, owner) for value, owner in values)


def _is_scalar(cls: Any) -> bool:
    return any(cls is other for other in (*SCALARS, *FORMS)) or any(base is enum.Enum for base in bases_of(cls))


def _dispatches(call: ast.Call, body: Body) -> bool:
    """Recognizes ``singledispatch``, whose other functions the search has not read."""
    return any("registry" in vars(function) for function in functions_in(resolve(call.func, body.names)))


def _is_iterator(node: Optional[ast.AST]) -> bool:
    return isinstance(node, ast.GeneratorExp) or (isinstance(node, ast.Call) and called_name(node) in ("iter", "map", "filter", "zip", "reversed", "enumerate"))


def _has_captured(body: Body, function: Any) -> bool:
    return any(body.names.get(name) is function for name in body.function.__code__.co_freevars)


def _loads(name: str, body: Body) -> list[ast.Name]:
    return [node for node in body.nodes if isinstance(node, ast.Name) and node.id == name and isinstance(node.ctx, ast.Load)]


def _is_only_target(node: ast.AST, body: Body) -> bool:
    statement = body.parents[node]
    return statement.target is node if isinstance(statement, ast.AnnAssign) else isinstance(statement, ast.Assign) and statement.targets == [node]


def _inserted_values(name: str, body: Body) -> Iterator[Optional[ast.AST]]:
    """Yields the expressions that a function puts into the container in a variable."""
    for use in (body.parents[node] for node in _loads(name, body)):
        outer = body.parents[use]
        if isinstance(use, ast.Subscript) and _is_only_target(use, body) and ast.unparse(use.value) == name:
            yield from (use.slice, outer.value)
        elif isinstance(use, ast.Attribute) and use.attr in _FILLING and isinstance(outer, ast.Call):
            yield from (*outer.args, *outer.keywords)
