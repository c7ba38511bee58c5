"""Finds the fields of an ordinary class inside a state, an argument or a result (design/python.md#plain-classes).

Its constructor takes arguments and may read a clock, so this module reads the source and creates no instance.
"""

from __future__ import annotations

import ast
import functools
import inspect
import sys
import sysconfig
import types
import typing
from collections.abc import Callable, Container, Iterable
from typing import Any, Optional, Union

from .._values import _attrs
from .._values._hints import annotations_of, local_advice
from .._values._objects import RESOURCES
from .._values._records import Declared, DeclaredDefault, Obstacle, copied
from .._values._types import Layout, Type, unannotated
from ._expressions import Inferred, Scope, Untyped, evaluate, hint_of, names_in_class
from ._refusals import Finding
from ._source import definition_of

_WITHOUT_DATA = ("abc", "collections.abc", "typing", "typing_extensions")  # The modules of base classes such as Generic.
_CLASS_STATEMENT = 1 << 9 | 1 << 10  # Py_TPFLAGS_HEAPTYPE and Py_TPFLAGS_BASETYPE


def _own_bases(cls: type) -> list[type]:
    return [base for base in cls.__mro__[:-1] if base.__module__ not in _WITHOUT_DATA]


@functools.lru_cache(maxsize=1024)
def _is_foreign(cls: type) -> bool:
    """Reports whether a class is written in C, or belongs to a library whose attributes may change with each version."""
    if cls.__flags__ & _CLASS_STATEMENT != _CLASS_STATEMENT:
        return True
    file = getattr(sys.modules.get(cls.__module__), "__file__", None) or ""
    is_standard = file.startswith(sysconfig.get_path("stdlib")) and "-packages" not in file
    return is_standard or cls.__module__.partition(".")[0] in (*sys.builtin_module_names, "oarlock", "pydantic", "pydantic_core")


def is_ordinary(cls: Any) -> bool:
    """Reports whether a type is a class of the application that keeps all its data in attributes."""
    if typing.get_origin(cls) is not None or not isinstance(cls, type) or getattr(cls, "_is_protocol", False):
        return False
    bases = _own_bases(cls)
    return cls in bases and not any("__new__" in vars(base) or _is_foreign(base) for base in bases)


def _attribute_name(owner: type, name: str) -> str:
    return f"_{owner.__name__.lstrip('_')}{name}" if name.startswith("__") and not name.endswith("__") else name


def _member(bases: Iterable[type], name: str) -> tuple[Any, Any]:
    """Returns the first class that defines a name, and the definition."""
    return next(((base, vars(base)[name]) for base in bases if name in vars(base)), (None, None))


def _own_attributes(scope: Scope, definition: ast.AST, use: type) -> set[str]:
    """Returns the attributes of its own object that a method loads or stores."""
    nodes = (node for node in ast.walk(definition) if isinstance(node, ast.Attribute) and isinstance(node.ctx, use))
    return {_attribute_name(scope.owner, node.attr) for node in nodes if scope.is_self(node.value)}


class _Constructor:
    """Follows ``__init__`` into the methods and setters of its own object. In these methods, ``runs`` tells whether a
    statement runs when all optional arguments are omitted, or is None if that is not known."""

    def __init__(self, cls: type, known: dict[str, type]) -> None:
        self._bases, self._known = _own_bases(cls), known
        self._entered: list[Any] = []
        self.attributes: dict[str, Inferred] = {}
        self.annotations: dict[str, Any] = {}
        self.read: set[str] = set()  # The constructor may fill these attributes after it has assigned them.
        self.assigned_by_hand: set[str] = set()  # Code that attrs has not written assigns these.
        self.without_source: list[str] = []
        self._enter(*_member(self._bases, "__init__"), [], {}, True)

    def _enter(self, owner: type, method: Any, positional: list[Inferred], named: dict[Any, Inferred], runs: Optional[bool]) -> None:
        if not inspect.isfunction(method) or method in self._entered:
            return
        function = inspect.unwrap(method)
        definition = definition_of(function)
        if not isinstance(definition, ast.FunctionDef):
            self.without_source.append(function.__name__)
            return
        scope, arguments, annotations = Scope(function, owner, self._known), definition.args, annotations_of(function)
        names = [argument.arg for argument in (*arguments.posonlyargs, *arguments.args)][1:]
        keywords = [argument.arg for argument in arguments.kwonlyargs]
        defaults = [*zip(reversed(names), reversed(arguments.defaults)), *zip(keywords, arguments.kw_defaults)]
        values = {**{name: scope.infer(node) for name, node in defaults if node}, **dict(zip(names, positional)), **named}
        for name in (*names, *keywords):
            value: Inferred = values.get(name, Inferred())
            hints = value.hints
            only_none = tuple(hint for hint in hints if hint is type(None))
            if name in annotations:
                hints = evaluate(annotations[name], scope.names), *only_none
            elif hints == only_none:
                hints = (Untyped(),)
            scope.variables[name] = value._replace(hints=hints)
        self.read |= _own_attributes(scope, definition, ast.Load)
        self._entered.append(method)
        self._visit_all(scope, definition.body, runs)
        self._entered.pop()

    def _visit_all(self, scope: Scope, nodes: Iterable[ast.AST], runs: Optional[bool]) -> None:
        for node in nodes:
            if isinstance(node, ast.If):
                test = scope.infer(node.test).make
                for branch, taken_if in ((node.body, True), (node.orelse, False)):
                    self._visit_all(scope, branch, runs and (None if test is None else bool(test()) is taken_if))
            elif isinstance(node, (ast.Assign, ast.AnnAssign)):
                self._visit_assignment(scope, node, runs)
            elif isinstance(node, ast.AugAssign):
                self._store(scope, node.target, Inferred(()), runs)
            elif isinstance(node, (ast.Name, ast.Attribute)) and isinstance(node.ctx, ast.Store):
                self._store(scope, node, Inferred(), runs)
            elif isinstance(node, ast.Call):
                self._visit_call(scope, node, runs)
            elif not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.ClassDef)):
                self._visit_all(scope, ast.iter_child_nodes(node), runs if isinstance(node, (ast.Expr, ast.With)) else runs and None)

    def _visit_assignment(self, scope: Scope, node: Union[ast.Assign, ast.AnnAssign], runs: Optional[bool]) -> None:
        annotation = evaluate(ast.unparse(node.annotation), scope.names) if isinstance(node, ast.AnnAssign) else None
        if node.value is None:
            return
        pairs = [(target, node.value) for target in (node.targets if isinstance(node, ast.Assign) else [node.target])]
        for target, value in pairs:
            if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple) and len(target.elts) == len(value.elts):
                pairs += zip(target.elts, value.elts)
            elif isinstance(target, (ast.Name, ast.Attribute)):
                self._store(scope, target, scope.infer(value), runs, annotation)
            else:
                self._visit_all(scope, [target], runs)

    def _store(self, scope: Scope, target: ast.AST, value: Inferred, runs: Optional[bool], annotation: Any = None) -> None:
        if annotation is not None:
            value = value._replace(hints=(annotation,))
        if isinstance(target, ast.Name):
            _merge(scope.variables, target.id, value, runs)
        elif isinstance(target, ast.Attribute) and scope.is_self(target.value):
            name = _attribute_name(scope.owner, target.attr)
            self._set(name, value, runs)
            if annotation is not None:
                self.annotations[name] = annotation

    def _set(self, name: str, value: Inferred, runs: Optional[bool]) -> None:
        owner, member = _member(self._bases, name)
        if isinstance(member, property):
            self._enter(owner, member.fset, [value], {}, runs)
        else:
            _merge(self.attributes, name, value, runs)
            if not _attrs.is_generated(self._entered[-1]):
                self.assigned_by_hand.add(name)

    def _visit_call(self, scope: Scope, call: ast.Call, runs: Optional[bool]) -> None:
        if not isinstance(call.func, ast.Attribute):
            return
        receiver, name = call.func.value, _attribute_name(scope.owner, call.func.attr)
        arguments = [node for node in call.args if not isinstance(node, ast.Starred)]
        if scope.is_self(receiver):
            bases = self._bases
        elif isinstance(receiver, ast.Call) and scope.resolve(receiver.func) is super:
            bases = self._bases[self._bases.index(scope.owner) + 1 :]
        elif arguments and scope.is_self(arguments[0]) and scope.resolve(receiver) in (*self._bases, object):
            bases, arguments = _own_bases(scope.resolve(receiver)), arguments[1:]
        else:
            return
        if name == "__setattr__" and len(arguments) == 2 and isinstance(arguments[0], ast.Constant):
            self._set(str(arguments[0].value), scope.infer(arguments[1]), runs)
        else:
            named = {keyword.arg: scope.infer(keyword.value) for keyword in call.keywords}
            self._enter(*_member(bases, name), list(map(scope.infer, arguments)), named, runs)


def _merge(values: dict[str, Inferred], name: str, new: Inferred, runs: Optional[bool]) -> None:
    old = values.get(name, Inferred(()))
    either = Inferred(is_default=old.is_default or new.is_default)
    values[name] = {True: new, False: old, None: either}[runs]._replace(hints=old.hints + new.hints)


def _assigned_on_self(cls: type) -> set[str]:
    """Returns the attributes that any method or setter assigns on its own object."""
    found = set()
    for base in _own_bases(cls):
        for member in vars(base).values():
            method = member.fset if isinstance(member, property) else member
            if inspect.isfunction(method) and (definition := definition_of(function := inspect.unwrap(method))):
                found |= _own_attributes(Scope(function, base, {}), definition, ast.Store)
    return found


def _type_of(hints: tuple[Any, ...]) -> Any:
    """Raises TypeError, whose text continues the attribute's name, if an annotation cannot be evaluated."""
    reasons = [hint.reason for hint in hints if isinstance(hint, Untyped)]
    if any(reasons):
        raise TypeError(f": {max(reasons)}")
    if reasons or all(hint is type(None) for hint in hints):
        return object
    union: Any = Union
    return hints[0] if len(hints) == 1 else union[hints]


def _with_class_value(cls: type, name: str, assigned: Optional[Inferred]) -> Inferred:
    """Adds what the body of the class assigns to an attribute. Raises TypeError like ``_type_of``."""
    owner, member = _member(cls.__mro__, name)
    if hasattr(type(member), "__set__") and not isinstance(member, types.MemberDescriptorType):
        raise TypeError(" is a descriptor, which may keep its data outside the object: use a property")
    if owner is None or hasattr(type(member), "__get__"):
        return assigned or Inferred()
    if assigned is None and type(member).__hash__ is None:
        raise TypeError(f" needs an initial value for each instance: add `self.{name} = ...` to __init__")
    hints, make, *_ = assigned or Inferred((hint_of(member),))
    return Inferred((*hints, type(None)) if member is None else hints, make or (lambda: member))


def copy_constant(make: Callable[[], Any]) -> Any:
    """Returns a default that shares no object with a constant of the program, unless that refuses to be copied."""
    return copied(make())


def layout_of(cls: Any, local: frozenset[str], known: dict[str, type], unchecked: Container[str] = ()) -> Optional[Layout]:
    """Returns None unless a type is an ordinary class. Annotations can name the ``known`` classes without an import."""
    if not is_ordinary(cls):
        return None
    constructor = _Constructor(cls, known)
    layout = Layout(cls, [], {}, [], functools.cache(lambda subclass: layout_of(subclass, local, known, unchecked)), not constructor.without_source)
    for name in constructor.without_source:
        layout.refusals.append(f"{cls.__name__}: the source of {name} is not available, and only that shows the fields: run the program from its .py files")
    declared = {}
    kept = {name for name in _attrs.caches_of(cls) if name in unchecked or f"{cls.__name__}.{name}" in unchecked}  # See FormerFields.
    for base in reversed(_own_bases(cls)):
        hints = {**annotations_of(base), **{name: hint for name, hint in _attrs.cached_annotations(base).items() if name in kept}}
        declared.update({name: evaluate(hint, {**known, **names_in_class(base)}) for name, hint in hints.items()})
    class_values = unannotated(cls)
    overridden = sorted(_assigned_on_self(cls).intersection(class_values)) if class_values else []
    for name in dict.fromkeys([*declared, *constructor.attributes, *overridden]):
        hint = declared.get(name, constructor.annotations.get(name))
        is_computed = isinstance(_member(cls.__mro__, name)[1], (property, functools.cached_property))
        if _attrs.caches_of(cls).get(name) and name not in constructor.attributes:  # attrs has copied the annotation of its result.
            is_computed = name not in kept
        if name in local:
            layout.local[name] = None if name in constructor.read else constructor.attributes.get(name, Inferred()).make
        elif not is_computed and typing.ClassVar not in (hint, typing.get_origin(hint)):
            _add_attribute(layout, name, hint, constructor)
    return layout


def _declared_default(cls: Any, name: str, constructor: _Constructor) -> Optional[DeclaredDefault]:
    """Takes a field for which the source shows no constant. Returns None if its value comes from a required argument."""
    attribute, assigned = _attrs.attributes_with_defaults(cls).get(name), constructor.attributes.get(name, Inferred())
    if attribute is None:
        return DeclaredDefault(cls, Obstacle.NOT_CONSTANT, factory=assigned.factory) if assigned.is_default else None
    if name in constructor.assigned_by_hand or not _attrs.is_generated(cls.__init__):
        return DeclaredDefault(cls, Obstacle.NOT_CONSTANT)
    if (make := _attrs.constant_default(attribute)) is not None:
        try:
            copy_constant(make)
        except Exception:  # A lock of multiprocessing raises RuntimeError, for example.
            return DeclaredDefault(cls, Obstacle.NOT_CONSTANT)
        return DeclaredDefault(cls, Obstacle.NOT_IN_SCHEMA, functools.partial(copy_constant, make))
    if attribute.converter is not None:
        return DeclaredDefault(cls, Obstacle.CONVERTED)
    return DeclaredDefault(cls, Obstacle.NOT_CONSTANT, factory=_attrs.factory_of(attribute))


def _add_attribute(layout: Layout, name: str, hint: Any, constructor: _Constructor) -> None:
    where, make, assigned = f"{layout.cls.__name__}.{name}", None, constructor.attributes.get(name)
    try:
        hints, make, *_ = _with_class_value(layout.cls, name, assigned)
        if (make is not None and isinstance(make(), RESOURCES)) or any(other in RESOURCES for other in (hint, *hints)):
            layout.local[name] = make
            if make is None:
                layout.refusals.append(f"{where} cannot be created without __init__. {local_advice(where)}")
            return
        if not hints and make is not None:  # Each assignment is an empty container.
            hints = (type(make()),)
        hint = _type_of(hints if hint in (None, typing.Final) else (hint,))
    except TypeError as error:
        layout.refusals.append(f"{where}{error}")
        hint = Any
    if make is None:
        layout.fields.append(Declared(name, hint, declared=_declared_default(layout.cls, name, constructor)))
    else:
        layout.fields.append(Declared(name, hint, functools.partial(copy_constant, make)))


def stored_hashes(types: Iterable[Type]) -> list[Finding]:
    """Explains each class whose source shows the cached hash as a field. Schemas depend on that, so it must stay one."""
    found = {f"{t.cls.__name__}.{_attrs.CACHED_HASH}" for t in types if t.layout and _attrs.CACHED_HASH in t.keys}
    return [
        Finding(
            where,
            f"{where} is a field, because its class has cache_hash=True and is not frozen, but that hash differs between servers: "
            f'remove cache_hash. If a cluster already has the class, also pass dropped=["{where}"]',
        )
        for where in sorted(found)
    ]


def unannotated_attributes(types: Iterable[Type]) -> list[Finding]:
    """Explains each attribute of attrs that has a default, but is not a field. The source does not show those of a frozen class."""
    defaults = ((t, name) for t in types if t.layout for name in _attrs.attributes_with_defaults(t.cls))
    found = {f"{t.cls.__name__}.{name}" for t, name in defaults if name not in t.keys and name not in t.local}
    return [
        Finding(
            where,
            f"{where} has no annotation, so it is not a field: a call or a row refuses it, and older objects do not get its default. Annotate it. "
            "If the state of a cluster already has it, give the field a new name, and fill it in a migration",
        )
        for where in sorted(found)
    ]
