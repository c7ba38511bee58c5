"""Follows the source of a method into all the code that it runs (design/python.md#common-mistakes).

Like ``_functions``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import collections
import dataclasses
import datetime
import functools
import itertools
import logging
import uuid
from collections.abc import Iterator, Mapping
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple, Optional, Union

from ..._values._objects import attributes_of
from ..._values._types import Type, assigned_names
from .._caller_defaults import CallerDefault, from_caller
from .._functions import CONTAINER_METHODS, bases_of, called_name, functions_in, is_own, layers_of, mangled, member_of, namespace, resolve, unwrap, visible_names
from .._source import definition_of
from ._implicit import ON_ITEMS, accessors, operands, special_methods, validators
from ._imports import imported_names
from ._inference import FOREIGN, NONE, REBUILT, RECEIVED, UNKNOWN, Entrance, Program, Value, Values, built_in_result, inside, items_of, literal, union

CONSTRUCTORS = ("__init__", "__post_init__", "model_post_init")
READINGS_MAX = 8  # A function is read for so many different arguments, and then once for unknown ones.

_Arguments = Mapping[Union[int, str], Values]  # By position or name. The key "*" stands for all others, and "**" for some.
_UNSURE: _Arguments = {"?": UNKNOWN}  # The function may get other arguments than those that the source shows.
_CALLABLE_DEFAULTS = (FunctionType, BuiltinFunctionType, MethodType, ModuleType, functools.partial)
_FILLED = type("Filled", (), {})  # It stands for the fields of a copy, whose fallbacks have run in the original.
_NEVER_FALSE = frozenset((datetime.date, datetime.datetime, uuid.UUID, _FILLED))
_EVALUATED_FIRST = ("generators", "iter", "value")


class Reached(NamedTuple):
    """A call that a search has found."""

    called: Any
    arguments: int
    field: str  # The field whose default factory leads there.
    site: Optional[tuple[Body, ast.AST]]  # The node that causes the call.


class Body:
    """A function that a search reads, with what is known of its names."""

    def __init__(self, function: Any, owner: Any, takes_class: bool, arguments: _Arguments) -> None:
        code = function.__code__
        self.function, self.owner, self.takes_class = function, owner, takes_class
        self.definition, self.wrapped = definition_of(function), layers_of(function)[1:]
        imported = imported_names(self.definition, function.__globals__.get("__package__")) if self.definition else {}
        self.variables = {*code.co_varnames, *code.co_cellvars} - imported.keys()
        self.names = {**visible_names(function), **dict.fromkeys(self.variables), **imported}
        if code.co_argcount:
            self.names[code.co_varnames[0]] = owner  # Both self and cls stand for the class.
        self.nodes: dict[ast.AST, Values] = {}  # Those that may run.
        self.parents: dict[ast.AST, Any] = {}
        self.callees: dict[ast.AST, list[Body]] = {}  # The functions of the application that each node runs itself.
        # The keys of these two are variables, and in __post_init__ also texts such as "self.name".
        self.known = {name: values for name, values in arguments.items() if "." in str(name)}
        self._defaults = {name: member_of(owner, str(name).partition(".")[2]) for name in self.known}
        self._defaults.update(zip(reversed(code.co_varnames[: code.co_argcount]), reversed(function.__defaults__ or ())), **function.__kwdefaults__ or {})
        for position, name in enumerate(code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]):
            default = self._defaults.setdefault(name, ...)
            given = arguments.get(name) or arguments.get(position) or arguments.get("*") or arguments.get("**") or literal(default)
            self.known[name] = given - NONE if type(default) is CallerDefault else given
        self.keywords: _Arguments = {name: values for name, values in arguments.items() if isinstance(name, str) and name not in self.known}
        self.names.update(self._fixed_defaults(arguments))

    def _fixed_defaults(self, arguments: _Arguments) -> dict[str, Any]:
        """Returns the parameters that certainly hold their default, if that is a function or a module, as in ``clock=time.time``."""
        code = self.function.__code__
        parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        omitted = [name for position, name in enumerate(parameters) if name not in arguments and position not in arguments]
        found = {name: self._defaults[name] for name in omitted if any(type(self._defaults[name]) is cls for cls in _CALLABLE_DEFAULTS)}
        is_implicit = code.co_name.endswith("__") and code.co_name != "__init__"  # The search does not know its arguments.
        if not found or self.definition is None or is_implicit or arguments.keys() & {"*", "**", *_UNSURE}:
            return {}
        nodes = list(ast.walk(self.definition))
        tests = (getattr(node, "test", node) for node in nodes if isinstance(node, (ast.If, ast.IfExp, ast.BoolOp)))
        tested = {part.id for test in tests for part in ast.walk(test) if isinstance(part, ast.Name)}
        if any(type(self._defaults[name]) in (bool, str) or {value.cls for value in self.known[name]} == {bool} for name in tested.intersection(parameters)):
            return {}  # An option such as stamp=False may keep the default from being called.
        bound = [node.arg for node in nodes if isinstance(node, ast.arg)]
        bound += [node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]
        return {name: default for name, default in found.items() if bound.count(name) == 1}

    def of(self, node: ast.AST) -> Values:
        """Returns what is known of an expression that has been read."""
        return self.nodes.get(node) or UNKNOWN

    def children(self, node: ast.AST) -> list[ast.AST]:
        """Returns the nodes inside one in the order of their evaluation, without the fallback for an argument that was given."""
        if isinstance(node, ast.BoolOp) and isinstance(node.op, ast.Or) and self._outcome(node.values[0]):
            return [node.values[0]]
        if isinstance(node, ast.Call) and called_name(node) == "isinstance":  # It creates no instance of the class.
            return list(node.args[:1])
        outcome = self._outcome(node.test) if isinstance(node, (ast.If, ast.IfExp)) else None
        skipped = ("ctx", "annotation", "returns", {True: "orelse", False: "body", None: ""}[outcome])
        parts = (getattr(node, name, None) for name in sorted(node._fields, key=lambda name: name not in _EVALUATED_FIRST) if name not in skipped)
        return [child for part in parts for child in (part if isinstance(part, list) else [part]) if isinstance(child, ast.AST)]

    def _outcome(self, test: ast.expr) -> Optional[bool]:
        """Returns the result of a test whether an argument was given, or None if it is not known."""
        if isinstance(test, ast.UnaryOp) and isinstance(test.op, ast.Not):
            return False if self._outcome(test.operand) else None
        name, _, comparison = ast.unparse(test).partition(" ")
        if name not in self._defaults or self.known[name] & NONE:
            return None
        classes = {list if value.around else value.cls for value in self.known[name]}
        is_optional = self._defaults[name] is None
        if comparison:
            return {"is not None": True, "is None": False}.get(comparison) if is_optional or Any not in classes else None
        is_true = bool not in classes if is_optional else classes <= _NEVER_FALSE
        return is_true or None

    def assigned(self, target: ast.AST) -> Values:
        """Returns what a statement or a loop assigns to one of its targets."""
        parent = self.parents[target]
        if isinstance(parent, (ast.For, ast.comprehension)):
            return items_of(self.of(parent.iter), list)
        if isinstance(parent, ast.Tuple):
            source = getattr(self.parents[parent], "value", None)
            if isinstance(source, ast.Tuple) and len(source.elts) == len(parent.elts):
                return next(self.of(value) for name, value in zip(parent.elts, source.elts) if name is target)
            return items_of(self.assigned(parent), dict) if parent.elts[1:] == [target] else UNKNOWN
        return self.of(parent.value) if isinstance(parent, (ast.Assign, ast.AnnAssign, ast.NamedExpr)) and parent.value else UNKNOWN

    def is_logged(self, node: ast.AST) -> bool:
        """Reports whether an expression is part of a message for a logger or for ``print``."""
        while node in self.parents:
            node = self.parents[node]
            if isinstance(node, ast.Call) and self.is_log_call(node):
                return True
        return False

    def is_log_call(self, call: ast.Call) -> bool:
        """Reports whether a call is one of ``logging``, of a logger or of ``print``."""
        subject = getattr(call.func, "value", call.func)
        receiver = logging if isinstance(subject, ast.Call) and called_name(subject) == "getLogger" else resolve(subject, self.names)
        return called_name(call) == "print" or receiver is logging or issubclass(type(receiver), logging.Logger)

    def place(self, node: ast.AST) -> str:
        """Returns the file, the line and the function of a node."""
        code = self.function.__code__
        while not hasattr(node, "lineno") and node in self.parents:
            node = self.parents[node]
        return f"{code.co_filename}:{getattr(node, 'lineno', code.co_firstlineno)}, in {self.function.__qualname__}"


class Search:
    """With ``every_object``, it also enters the methods of global objects, and takes a method such as ``add`` of an
    unknown object for the program's own, although it is more often that of a container."""

    def __init__(self, program: Program, every_object: bool = False) -> None:
        self._program, self._every_object = program, every_object
        self._results: dict[Any, dict[Any, Values]] = collections.defaultdict(dict)
        self._read: dict[Any, Body] = {}
        self._callees: list[Body] = []  # Those of the node that is being read.
        self._field = ""
        self._site: Optional[tuple[Body, ast.AST]] = None
        self._received: Optional[Type] = None  # The argument whose constructor is being read.
        self._creating: set[str] = set()
        self._wrappers: set[ast.AST] = set()  # The definitions of those that it has read as functions of their own.
        self.bodies: list[Body] = []
        self.reached: list[Reached] = []
        self.omitted: list[tuple[type, str]] = []  # The fields that get their default in a new object.

    def enter(self, method: Entrance) -> list[Body]:
        """Reads a command or a query, and the constructors that a server runs for its arguments. Returns the method's own code."""
        arguments: dict[Union[int, str], Values] = {}
        for name, field in method.arguments.items():
            default = literal(field.default()) - UNKNOWN if field.default else frozenset()
            arguments[name] = self._program.declared(field.type, RECEIVED) | default
            for t in field.type.walk():
                if t.constructed:
                    self._received = t
                    self.construct(t.cls, {"*": UNKNOWN})
        self._received, self._callees = None, []
        self.method(method.function, Value(method.cls, (), REBUILT), arguments)
        return self._callees

    def method(self, member: Any, receiver: Value, arguments: _Arguments) -> Values:
        """Follows the call of a method on an instance of one of the program's classes."""
        return self._call(member, receiver.cls, arguments, frozenset([receiver]))

    def construct(self, cls: Any, arguments: _Arguments, validates: bool = True) -> Values:
        """Follows the creation of an instance."""
        fields = member_of(cls, "__dataclass_fields__") or {}
        positional = [name for name, field in fields.items() if field.init and getattr(field, "kw_only", None) is not True]
        by_name = {**arguments, **{name: arguments[position] for position, name in enumerate(positional) if position in arguments}}
        given: dict[str, Values] = {}
        for name, field in {**fields, **(member_of(cls, "__pydantic_fields__") or {}), **(member_of(cls, "__private_attributes__") or {})}.items():
            is_parameter = fields[name].init if name in fields else not name.startswith("_")
            values = by_name.get(name) or by_name.get(getattr(field, "alias", None) or "") or by_name.get("*")
            if is_parameter and (values or "**" in by_name):
                given[name] = values or UNKNOWN
            if not (is_parameter and values) and self._received is None:
                self.omitted.append((cls, name))
                self._create_default(f"{cls.__name__}.{name}", field.default_factory)
        instance = self._program.instance(cls)
        for name in ("__new__", "__init__"):
            self._call(member_of(cls, name), cls, arguments, instance)
        later = [member_of(cls, name) for name in (*CONSTRUCTORS[1:], *(["__setattr__"] if fields else []))]
        for member in (*later, *(validators(cls, given) if validates else ())):
            self._call(member, cls, {f"self.{name}": values for name, values in given.items()}, instance)
        return frozenset([Value(cls)]) if instance == FOREIGN and _dumped_names(cls) else instance

    def _create_default(self, field: str, factory: Any) -> None:
        if field not in self._creating:
            self._creating.add(field)
            outer, self._field = self._field, field
            self._call(factory, None, {})
            self._field = outer

    def _call(self, called: Any, owner: Any, arguments: _Arguments, receiver: Optional[Values] = None) -> Values:
        """``owner`` is the class or the global object of a method."""
        if type(called) is functools.partial:
            bound: _Arguments = dict.fromkeys([*range(len(called.args)), *called.keywords], UNKNOWN)
            called, arguments = called.func, {**bound, **_shifted(arguments, len(called.args))}
        self.reached.append(Reached(called, len(arguments), self._field, self._site))
        if bases_of(called):
            return self.construct(called, arguments)
        takes_class = type(called) is classmethod or type(called) is MethodType
        if type(called) is staticmethod:
            owner = None
        elif takes_class or receiver:
            arguments = {0: receiver or UNKNOWN, **_shifted(arguments, 1)}
        # The wrappers of decorators are read beside the function, because they pass on its arguments in *args.
        layers = [layer for function in functions_in(called) for layer in layers_of(function) if is_own(layer, self._program.packages)]
        inner = {**arguments, **_UNSURE}  # A wrapper may add arguments.
        results = {layer: self._read_once(layer, owner, takes_class, arguments if layer in functions_in(called) else inner) for layer in layers}
        return union(result for layer, result in results.items() if unwrap(layer) is layer) or UNKNOWN

    def _read_once(self, function: Any, owner: Any, takes_class: bool, arguments: _Arguments) -> Values:
        results = self._results[function, id(owner), self._field, self._received and self._received.cls]
        if len(results) >= READINGS_MAX:
            arguments = {name: UNKNOWN | (values & NONE) for name, values in arguments.items()}
        key = frozenset(arguments.items())
        if key not in results:
            results[key] = UNKNOWN  # A recursion gets this.
            outer = self._site, self._callees
            body = self._read[id(results), key] = Body(function, owner, takes_class, arguments)
            self._wrappers.update([body.definition] if body.wrapped and body.definition else [])
            for node in self._walk(body):
                self._site = body, node
                self._callees = body.callees[node] = []
                body.nodes[node] = self._evaluate(node, body)
                for operand, names in operands(node):
                    self._operate(body.of(operand), names, node, body)
            self._site, self._callees = outer
            self.bodies.append(body)
            results[key] = union(body.of(node.value) if node.value else NONE for node in body.nodes if isinstance(node, ast.Return))
        self._callees.append(self._read[id(results), key])
        return results[key]

    def _walk(self, body: Body) -> Iterator[ast.AST]:
        """Yields each node after those inside it."""
        definition = body.definition
        if definition is None:
            return
        undone = _undone(definition, self._received, body.takes_class) if self._received and body.owner is self._received.cls else set()
        path = [(definition, iter(body.children(definition)))]
        while path:
            node = next(path[-1][1], None)
            if node is None:
                yield path.pop()[0]
            elif node not in undone and node not in self._wrappers and not (isinstance(node, ast.Call) and resolve(node.func, body.names) is from_caller):
                body.parents[node] = path[-1][0]
                path.append((node, iter(body.children(node))))

    def _evaluate(self, node: ast.AST, body: Body) -> Values:
        if isinstance(node, ast.Name):
            if isinstance(node.ctx, ast.Store):
                is_loop = isinstance(body.parents[node], (ast.For, ast.comprehension))
                body.known[node.id] = body.assigned(node).union(() if is_loop else body.known.get(node.id, ()))
            return body.known.get(node.id) or self._global(node, body)
        if isinstance(node, ast.Attribute):
            return self._attribute(node, body) or self._global(node, body)
        if isinstance(node, ast.Call):
            return self._follow(node, body)
        if isinstance(node, ast.Subscript):
            container = attributes_of(self._program.state).get(name := getattr(node.value, "attr", ""))
            is_read = isinstance(node.ctx, ast.Load) or isinstance(body.parents[node], ast.AugAssign)
            if is_read and type(container) is collections.defaultdict and body.owner is self._program.root.cls:
                self._create_default(f"{self._program.root.where}.{name}", container.default_factory)
            return body.of(node.value) if isinstance(node.slice, ast.Slice) else items_of(body.of(node.value), list, dict)
        if isinstance(node, (ast.List, ast.Tuple, ast.Set)):
            return inside(list, union(map(body.of, node.elts)))
        if isinstance(node, (ast.ListComp, ast.SetComp, ast.GeneratorExp)):
            return inside(list, body.of(node.elt))
        if isinstance(node, ast.IfExp):
            return body.of(node.body) | body.of(node.orelse)
        if isinstance(node, ast.BoolOp):
            return (union(map(body.of, node.values)) - NONE) | body.of(node.values[-1])
        return literal(node.value) if isinstance(node, ast.Constant) else UNKNOWN

    def _global(self, node: Union[ast.Name, ast.Attribute], body: Body) -> Values:
        value = resolve(node, body.names)
        return UNKNOWN if value is None else self._program.constant(value, node.id if isinstance(node, ast.Name) else node.attr)

    def _operate(self, values: Values, names: str, node: ast.AST, body: Body) -> None:
        for value in self._program.objects(values):
            for member in () if body.is_logged(node) else special_methods(value.cls, names):
                self.method(member, value, {})

    def _receivers(self, values: Values, may_guess: bool) -> list[Value]:
        is_unknown = values & UNKNOWN or values == NONE
        return self._program.objects(values.union(Value(cls, (), REBUILT) for cls in self._program.types) if is_unknown and may_guess else values)

    def _attribute(self, node: ast.Attribute, body: Body) -> Values:
        """Follows properties and descriptors. An unknown object has a property only if no class has a field of that name."""
        name, types, values = mangled(body.function, node.attr), self._program.types, body.of(node.value)
        parent = body.parents[node]
        uses = [ast.Load, ast.Store] if isinstance(parent, ast.AugAssign) and parent.target is node else [type(node.ctx)]
        found = [values & UNKNOWN]
        for value in self._receivers(values, may_guess=True):
            t, member = types[value.cls], member_of(value.cls, name)
            found += [self._program.declared(field.type, value.origin) for field in t.fields if field.name == name]
            is_likely = value in values or (type(member) is property and not any(name in other.keys for other in types.values()))
            if not is_likely or body.is_logged(node):
                continue
            for use in uses:
                found += [self.method(accessor, value, {0: body.assigned(node)}) for accessor in accessors(value.cls, name, use) if accessor]
                self._call(member_of(type(member), "__get__" if use is ast.Load else "__set__"), None, {})
            if member is None and name not in t.keys and name not in assigned_names(value.cls):
                self.method(member_of(value.cls, "__getattr__"), value, {})
        return union(found)

    def _follow(self, call: ast.Call, body: Body) -> Values:
        called, name = resolve(call.func, body.names), called_name(call)
        if type(called) is BuiltinFunctionType and body.is_logged(call):  # Such as a clock for a message.
            return UNKNOWN
        if any(called is inner for inner in body.wrapped) and is_own(body.wrapped[-1], self._program.packages):  # See _call.
            return UNKNOWN
        arguments = {"*" if isinstance(node, ast.Starred) else position: body.of(node) for position, node in enumerate(call.args)}
        for keyword in call.keywords:
            arguments.update({keyword.arg: body.of(keyword.value)} if keyword.arg else self._unpacked(keyword.value, body))
        is_method = called is None and isinstance(call.func, ast.Attribute)
        subject = body.of(getattr(call.func, "value", call)) if is_method else arguments.get(0, UNKNOWN)
        if "key" not in arguments:
            self._operate(items_of(subject, list), ON_ITEMS.get(name, ""), call, body)
        for node in [keyword.value for keyword in call.keywords if keyword.arg == "key"] + (call.args[:1] if name in ("map", "filter") else []):
            self._call_named(node, {0: UNKNOWN}, body)
        if called is dataclasses.replace:
            return union([self.construct(value.cls, {"*": frozenset([Value(_FILLED)])}) for value in self._program.objects(subject)])
        if name.startswith(("model_validate", "model_construct")) and bases_of(model := resolve(getattr(call.func, "value", call), body.names)):
            self._call_named(call.func, arguments, body)
            return self.construct(model, self._unpacked(call.args[0], body) if call.args else arguments, name != "model_construct")
        return self._call_named(call.func, arguments, body) or built_in_result(name, subject)

    def _call_named(self, node: ast.expr, arguments: _Arguments, body: Body) -> Values:
        """Follows the call of an expression. Returns nothing if it has found no function."""
        called = resolve(node, body.names)
        if not isinstance(node, ast.Attribute) or bases_of(called):
            return frozenset() if called is None else self._call(called, None, arguments)
        name, receiver = mangled(body.function, node.attr), resolve(node.value, body.names)
        if bases_of(receiver):
            instance = body.known.get(getattr(node.value, "id", ""))  # Unlike a class, self is a variable.
            return self._call(member_of(receiver, name), receiver, arguments, instance)
        if isinstance(node.value, ast.Call) and called_name(node.value) == "super":
            members = [namespace(base, type).get(name) for base in bases_of(body.names.get("__class__"))[1:]]
            nearest, later = next((member for member in members if member is not None), None), {**arguments, **_UNSURE}
            return union([self._call(member, body.owner, arguments if member is nearest else later, body.known.get("self", UNKNOWN)) for member in members])
        if called is not None:
            return self._call(called, None, arguments)
        if receiver is not None and self._every_object:
            self._call(member_of(type(receiver), name), receiver, arguments, body.of(node.value))
        values = self._receivers(body.of(node.value), may_guess=self._every_object or name not in CONTAINER_METHODS)
        given = {**arguments, **_UNSURE} if body.of(node.value) & UNKNOWN else arguments  # The method may be another class's.
        results = [self.method(member, value, given) for value in values if (member := member_of(value.cls, name)) is not None]
        return union(results) | (body.of(node.value) & UNKNOWN if results else frozenset())

    def _unpacked(self, node: ast.expr, body: Body) -> _Arguments:
        """Returns the arguments in ``**node``."""
        if isinstance(node, ast.Name):
            return self._unpacked_variable(node, body)
        if isinstance(node, ast.BinOp):
            return {**self._unpacked(node.left, body), **self._unpacked(node.right, body)}
        found: dict[Union[int, str], Values] = {}
        if isinstance(node, ast.Dict):
            for key, item in zip(node.keys, node.values):
                found.update({_key_of(key): body.of(item)} if key else self._unpacked(item, body))
            return found
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "dict":
            return self._merged(node, body)
        if isinstance(node, ast.Call) and called_name(node) in ("model_dump", "dict", "asdict", "vars"):
            options = {keyword.arg: keyword.value for keyword in node.keywords}
            if options.keys() & {"include", "exclude_unset", "exclude_defaults", "exclude_none"}:
                return {}
            omitted = {getattr(item, "value", None) for item in getattr(options.get("exclude"), "elts", ())}
            source = node.args[0] if node.args else getattr(node.func, "value", node)
            fields = self._fields_of(source, body) or {"*": UNKNOWN}
            return {name: values for name, values in fields.items() if name not in omitted}
        if isinstance(node, ast.Attribute) and node.attr == "__dict__":
            return self._fields_of(node.value, body) or {"*": UNKNOWN}
        return self._fields_of(node, body) or {"**": UNKNOWN}

    def _unpacked_variable(self, node: ast.Name, body: Body) -> _Arguments:
        """A key counts as given if an earlier statement names it, as in ``data["id"] = key``."""
        found = dict(self._fields_of(node, body) or {"**": UNKNOWN})
        for other in itertools.takewhile(lambda earlier: earlier is not node, body.nodes):
            if isinstance(other, ast.arguments) and other.kwarg and other.kwarg.arg == node.id:
                found.update(body.keywords)
            elif isinstance(other, (ast.Assign, ast.AnnAssign, ast.AugAssign)) and other.value:
                if ast.unparse(other.targets[0] if isinstance(other, ast.Assign) else other.target) == node.id:
                    kept = found if isinstance(other, ast.AugAssign) else {}
                    found = {**kept, **self._unpacked(other.value, body)}
            elif isinstance(other, ast.Subscript) and ast.unparse(other.value) == node.id:
                found[_key_of(other.slice)] = UNKNOWN
            elif isinstance(other, ast.Call) and ast.unparse(other.func) == f"{node.id}.setdefault" and other.args:
                found[_key_of(other.args[0])] = UNKNOWN
            elif isinstance(other, ast.Call) and ast.unparse(other.func) == f"{node.id}.update":
                found.update(self._merged(other, body))
        return found

    def _merged(self, call: ast.Call, body: Body) -> _Arguments:
        """Returns the items that ``dict`` or ``update`` gets."""
        found = dict(self._unpacked(call.args[0], body)) if call.args else {}
        for keyword in call.keywords:
            found.update({keyword.arg: body.of(keyword.value)} if keyword.arg else self._unpacked(keyword.value, body))
        return found

    def _fields_of(self, node: ast.AST, body: Body) -> _Arguments:
        types = (self._program.types[value.cls] for value in self._program.objects(body.of(node)))
        others = (value.cls for value in body.of(node) if not value.around and value.cls not in self._program.types)
        found: dict[Union[int, str], Values] = {name: UNKNOWN for cls in others for name in _dumped_names(cls)}
        return {**found, **{field.name: self._program.declared(field.type, "") for t in types for field in t.fields}}


def _dumped_names(cls: type) -> list[str]:
    """Returns the keys that a dump of a dataclass or a model may have, or nothing if they are not known."""
    decorators = member_of(cls, "__pydantic_decorators__")
    if (member_of(cls, "model_config") or {}).get("extra") == "allow" or getattr(decorators, "model_serializers", None):
        return []
    fields = member_of(cls, "__pydantic_fields__") or member_of(cls, "__dataclass_fields__") or {}
    aliases = (getattr(field, "serialization_alias", None) for field in fields.values())
    return [*fields, *filter(None, aliases), *getattr(decorators, "computed_fields", ())]


def _key_of(node: ast.AST) -> str:
    return str(node.value) if isinstance(node, ast.Constant) else "*"


def _shifted(arguments: _Arguments, count: int) -> _Arguments:
    return {key + count if isinstance(key, int) else key: values for key, values in arguments.items()}


def _undone(definition: ast.AST, t: Type, is_validator: bool) -> set[ast.AST]:
    """Returns the nodes that only compute fields or locals of an argument. A server puts the caller's fields back."""
    nodes = list(ast.walk(definition))
    found: set[ast.AST] = set()

    def is_discarded(target: ast.AST) -> bool:
        if isinstance(target, ast.Name):
            return all(node in found for node in nodes if isinstance(node, ast.Name) and node.id == target.id and isinstance(node.ctx, ast.Load))
        name = target.value if isinstance(target, ast.Constant) else getattr(target, "attr", "")
        return name in t.keys or name in t.local

    for node in reversed(nodes):
        targets = [node.target] if isinstance(node, ast.AnnAssign) else getattr(node, "targets", [])
        if isinstance(node, ast.Call) and "setattr" in called_name(node):
            targets = node.args[-2:-1]
        if (targets and all(map(is_discarded, targets))) or (is_validator and isinstance(node, ast.Return)):
            found.update(ast.walk(node))
    return found


def read_commands(program: Program) -> list[Body]:
    """Reads the constructor and all commands, until the program knows each subclass that they name. Returns what the
    commands run."""
    while True:
        known = len(program.types)
        Search(program).construct(program.root.cls, {})
        search = Search(program)
        for command in program.commands:
            search.enter(command)
        if len(program.types) == known:
            return search.bodies
