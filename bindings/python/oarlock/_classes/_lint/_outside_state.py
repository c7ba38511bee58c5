"""Finds the data that a class keeps outside its fields, which a restore loses (design/python.md#common-mistakes).

Like ``_search``, it runs no code of the application.
"""

from __future__ import annotations

import ast
import collections
import gc
import itertools
from collections.abc import Iterator
from types import FunctionType, MethodWrapperType, ModuleType
from typing import Any, NamedTuple, Optional

from ..._values._objects import RESOURCES, attributes_of
from ..._values._state import Writer, classes_in
from ..._values._subclasses import Subclasses
from ..._values._types import ANY, SCALARS, Type, assigned_names, set_by_post_init
from .._functions import is_cached, mangled, member_of, namespace, resolve
from .._refusals import Finding
from ._constructors import functions_from, is_set_after_restore, mention, resets, run_after_restore
from ._failing_calls import has_defaults
from ._inference import Entrance, Program
from ._logged_values import LoggedValues
from ._search import CONSTRUCTORS, Body, Search

VALUES_MAX = 10_000  # The search from one attribute ends after so many values.

_FILLING = frozenset(("add", "append", "appendleft", "extend", "extendleft", "insert", "setdefault", "update"))
_IN_FIELD = "keep its data in a field"
_REBUILD = "set it in a method that is marked with @oarlock.after_restore"


class _Place(NamedTuple):
    """A variable that no snapshot holds."""

    name: str
    cure: str = _IN_FIELD

    @property
    def mark(self) -> str:
        """The name for ``unchecked``. It lacks the module, which may be ``__main__`` in only some processes."""
        return next(word for word in reversed(self.name.split()) if "." in word or word == self.name).rpartition(".")[2]


def changed_variables(program: Program) -> Iterator[Finding]:
    """Explains each variable outside the state that a command changes and a method reads. One that nothing reads is a
    metric or a log, and one that a query changes is a cache."""
    by_commands, by_queries = _Uses(program, program.commands), _Uses(program, program.queries)
    for place, command in by_commands.changed.items():
        # A function or the method of an outer object may rebuild a local attribute too.
        is_rebuilt = place.cure != _IN_FIELD and mention(run_after_restore(program), place.mark)
        if place in by_commands.read | by_queries.read and place not in by_queries.changed and not is_rebuilt:
            yield Finding(place.mark, f"the command {command} changes {place.name}, which no snapshot holds, so a restart resets it: {place.cure}")
    only_used = (by_commands.used | by_queries.used) - by_commands.written - by_queries.written
    for t, name in _filled_locals(program) if only_used else ():
        if _local(t, name) in only_used and not mention(run_after_restore(program), name):
            where = f"{t.cls.__name__}.{name}"
            yield Finding(where, f"the initial state has a value in the local attribute {where}, which a restore resets: {_REBUILD}")


class _Uses:
    """What some methods do with the variables outside the state."""

    def __init__(self, program: Program, methods: list[Entrance]) -> None:
        self._types, self._logged = program.stored, LoggedValues(program)
        self.changed: dict[_Place, str] = {}  # The values are the names of methods.
        self.read: set[_Place] = set()
        self.used: set[_Place] = set()
        self.written: set[_Place] = set()  # Unlike ``changed``, it includes caches.
        search = Search(program, every_object=True)
        for entrance in methods:
            method = str(entrance)
            search.reached.clear()
            self._logged.add(search.enter(entrance), search.bodies)
            for called, _, field, _ in search.reached:
                if field and (called is next or type(called) is MethodWrapperType):
                    self.read.add(place := _Place(f"the iterator in the default factory of {field}"))
                    self.changed.setdefault(place, method)
            while search.bodies:
                self._add(search.bodies.pop(), method)

    def _add(self, body: Body, method: str) -> None:
        for node in body.nodes:
            if (place := self._place(node, body)) is not None:
                changes, reads = _effects(node, body.parents)
                self.used.add(place)
                if changes or any(isinstance(getattr(use, "ctx", None), ast.Store) for use in (node, body.parents[node])):
                    self.written.add(place)
                if changes:
                    self.changed.setdefault(place, method)
                if reads and not self._is_read_for_log(node, body):
                    self.read.add(place)

    def _is_read_for_log(self, node: Any, body: Body) -> bool:
        """Recognizes a counter or a time that only decides what is logged. Any other read may fail after a restart has reset the variable."""
        parent, owner = body.parents[node], resolve(getattr(node, "value", node), body.names)
        value = vars(owner).get(node.attr) if isinstance(node, ast.Attribute) and type(owner) is FunctionType else resolve(node, body.names)
        if isinstance(parent, ast.Call) and ast.unparse(parent.func) == "next":
            return type(value) is itertools.count and self._logged.is_only_logged(parent, body)
        is_divisor = node is getattr(parent, "right", None) and isinstance(parent.op, (ast.Div, ast.FloorDiv, ast.Mod))
        has_default = has_defaults(value) if isinstance(parent, ast.Subscript) else getattr(parent, "attr", "") in ("get", "setdefault")
        is_safe = has_default or (type(value) in (int, float, bool) and not is_divisor) or bool(body.wrapped)  # A wrapper sets its own variables.
        return is_safe and self._logged.is_only_logged(node, body)

    def _place(self, node: ast.AST, body: Body) -> Optional[_Place]:
        code = body.function.__code__
        if isinstance(node, ast.Name):
            is_memo = node.id in code.co_freevars and body.wrapped and body.owner is None  # A decorator keeps the results of a function.
            is_outer = node.id in body.names and node.id not in body.variables and not is_memo
            name = node.id if node.id in code.co_freevars else f"{body.function.__module__}.{node.id}"
            return _variable(name, body.names[node.id]) if is_outer else None
        if not isinstance(node, ast.Attribute):
            return None
        owner, name = resolve(node.value, body.names), mangled(body.function, node.attr)
        if owner is None:  # It may be any object of the state.
            types = [t for t in self._types.values() if name in t.keys or name in t.local or is_cached(t.cls, name)]
            return _local(types[0], name) if len(types) == 1 else None
        if issubclass(type(owner), ModuleType):
            return _variable(f"{namespace(owner, ModuleType).get('__name__')}.{name}", member_of(owner, name))
        if not issubclass(type(owner), type):
            return None if self._logged.is_metric(owner) else _Place(f"{_class_name(type(owner))}.{name} of a global object")
        if isinstance(node.value, ast.Name) and node.value.id in body.variables and not body.takes_class:
            t = next((t for t in self._types.values() if t.cls is owner), None)
            if t is not None and (name in t.keys or name in t.local or is_cached(t.cls, name)):
                return None if code.co_name in CONSTRUCTORS else _local(t, name)
            # Through self, an assignment creates an attribute of the object, which snapshots hold.
            is_own = name in assigned_names(owner) and (type(member_of(owner, name)) not in SCALARS or not isinstance(node.ctx, ast.Load))
            if is_own or member_of(owner, name) is None:
                return None
        return _variable(f"{_class_name(owner)}.{name}", member_of(owner, name))


def _class_name(cls: Any) -> str:
    return str(vars(type)["__name__"].__get__(cls))  # A metaclass may be lazy.


def _variable(name: str, value: Any) -> Optional[_Place]:
    is_data = type(value) in SCALARS or issubclass(type(value), (list, dict, set, tuple, collections.deque)) or member_of(type(value), "__next__")
    return _Place(name) if is_data else None


def _local(t: Type, name: str) -> Optional[_Place]:
    if name in t.keys or resets(t, name) is None:
        return None
    return _Place(f"{t.cls.__name__}.{name}", f"{_IN_FIELD}, or if the fields determine it, {_REBUILD}")


def _effects(variable: Any, parents: dict[ast.AST, Any]) -> tuple[bool, bool]:
    """Returns whether one use of a variable adds data to it, and whether it reads it."""
    node = variable
    while isinstance(parents[node], ast.Subscript) and parents[node].value is node:
        node = parents[node]
    parent = parents[node]
    if isinstance(node.ctx, ast.Store):
        return not _maintains_cache(variable, parent, parents[parent]), False
    if isinstance(parent, ast.Attribute) and isinstance(call := parents[parent], ast.Call) and call.func is parent:
        return parent.attr in _FILLING, not isinstance(parents[call], ast.Expr)
    return isinstance(parent, ast.Call) and ast.unparse(parent.func) == "next" and parent.args[:1] == [node], True


def _maintains_cache(variable: ast.AST, statement: ast.AST, around: ast.AST) -> bool:
    """Reports whether a statement empties a variable, or only supplies a missing value."""
    if not isinstance(statement, ast.Assign):
        return False
    if variable in statement.targets and ast.unparse(statement.value) in ("None", "{}", "[]"):
        return True
    name = ast.unparse(variable)
    return isinstance(around, ast.If) and around.body == [statement] and ast.unparse(around.test).endswith((f"not in {name}", f"{name} is None"))


def broken_locals(program: Program) -> Iterator[Finding]:
    """Explains each local attribute that a restore leaves unset, or that refers to an object of a new state which a
    restore replaces."""
    root, state = program.fields, program.state
    types = {t.cls: t for t in root.walk() if t.local}
    for t in (*types.values(), *_ordinary_subclasses(root)):
        for name in sorted(t.local):
            is_created = t.constructed or (t.layout is not None and t.layout.local.get(name) is not None)
            if not is_created and mention(functions_from(t.cls, CONSTRUCTORS), name) and not is_set_after_restore(t.cls, name):
                where = f"{t.cls.__name__}.{name}"
                yield Finding(where, f"a restore does not run the constructor that sets the local attribute {where}: {_REBUILD}")
    by_id = {id(t.cls): t for t in types.values() if t.constructed}
    for value in _reachable(state, None) if by_id else ():
        if id(type(value)) in by_id:
            yield from _orphans(by_id[id(type(value))], value)


def _filled_locals(program: Program) -> Iterator[tuple[Type, str]]:
    """Yields the locals of inner objects whose value in a new state is not that after a restore. It does not restore the
    state, because that would run constructors once more."""
    types = {id(t.cls): t for t in program.stored.values() if t.local and t is not program.root}
    # These constructors get the restored objects. What they put into a local stays, if that did not exist before.
    refilled = {inner.cls for t in program.stored.values() if t.constructed for field in t.fields if field.init for inner in field.type.walk()}
    for instance in _reachable(program.state, None) if types else ():
        t = types.get(id(type(instance)))
        if t is None or (t.cls in refilled and t.layout is None and t.record is None):
            continue
        own = attributes_of(instance) if t.record is None else t.record.values(instance, {name: name for name in t.local})
        for name in sorted(t.local & own.keys()):
            restored = _restored_local(t, name)
            if restored is not ... and Writer(ANY, {}).fingerprint(restored) != Writer(ANY, {}).fingerprint(own[name]):
                yield t, name


def _restored_local(t: Type, name: str) -> Any:
    """Returns the value of a local after a restore, or the ellipsis if only the application's code can tell."""
    if t.layout is not None:
        return attributes_of(t.layout.blank()).get(name, ...)
    if t.record is not None:
        is_reported = mention(functions_from(t.cls, CONSTRUCTORS), name)  # See broken_locals.
        return next((field.default() for field in t.record.fields() if field.name == name and field.default and not is_reported), ...)
    statements = resets(t, name)
    if statements is None or len(statements) > 1:
        return ...
    try:
        return ast.literal_eval(getattr(statements[-1], "value", "...")) if statements else member_of(t.cls, name)
    except (TypeError, ValueError):
        return ...


def _ordinary_subclasses(root: Type) -> list[Type]:
    """Returns the imported subclasses of ordinary classes that a state can hold although no annotation names them."""
    declared, classes = classes_in(root), list(root.ordinary_classes)
    for cls in classes:
        classes += type.__subclasses__(cls)
    subclasses = Subclasses(declared)
    return [subclasses[cls] for cls in classes if cls not in declared and subclasses.describes(cls)]


def _orphans(t: Type, instance: Any) -> Iterator[Finding]:
    own, classes = attributes_of(instance), {inner.cls for inner in t.walk() if inner.has_fields and inner.kind != "NamedTuple"}
    kept = {field.name for field in t.fields if field.init} - set_by_post_init(t.cls)  # The constructor gets the stored values.
    replaced = {
        id(value): name
        for name in sorted(own.keys() - t.local - kept)
        for value in _reachable(own[name], instance)
        if issubclass(type(value), (list, dict, set, collections.deque, *(cls for cls in classes if not issubclass(cls, dict))))
    }
    for name in sorted(t.local & own.keys()):
        field = next((replaced[id(value)] for value in _reachable(own[name], instance) if id(value) in replaced), None)
        if field is not None and not is_set_after_restore(t.cls, name):
            yield Finding(
                f"{t.cls.__name__}.{name}",
                f"the local attribute {t.cls.__name__}.{name} refers to an object of {t.cls.__name__}.{field}, which a restore "
                f"replaces, so it then reads old data and its writes are lost: {_REBUILD}",
            )


def _reachable(start: Any, barrier: Any) -> list[Any]:
    """Returns a value and the nearest values inside it, without passing ``barrier`` or entering the program's globals."""
    seen, found = {id(barrier)}, []
    pending = [start]
    for value in pending:
        if id(value) in seen or issubclass(type(value), (type, ModuleType, *SCALARS, *RESOURCES)):
            continue
        seen.add(id(value))
        found.append(value)
        inner = [value.__closure__, value.__defaults__] if type(value) is FunctionType else gc.get_referents(value)
        pending += inner[: min(VALUES_MAX // 10, VALUES_MAX - len(pending))]
    return found
