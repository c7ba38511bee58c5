"""Finds the objects that work in a unit test, but not after a restore, in a large snapshot or in a result."""

from __future__ import annotations

import ast
import itertools
from collections.abc import Iterator

from ..._values._types import Type
from ..._warnings import show_warning
from .._functions import called_name, member_of, unwrap
from .._refusals import Finding
from ._constructors import mention, run_after_restore
from ._inference import NONE, REBUILT, RECEIVED, UNKNOWN, Program
from ._search import Body, Search, read_commands

_LOOKUPS = ("get", "count", "index", "pop", "remove", "setdefault")
_COPIES = (REBUILT, RECEIVED)


def fragile_references(program: Program) -> Iterator[Finding]:
    """Explains each such use. Links only get a warning, because the number of objects decides whether they fail."""
    bodies = read_commands(program)
    yield from _undeclared_subclasses(program)
    for first, second in sorted({*_linked_types(program), *_mutual_links(program, bodies)}):
        show_warning(
            f"{first} and {second} link many objects to each other. A snapshot follows the links, and can exceed its limit "
            "of nesting with about 50 objects: keep the objects in dicts, and refer to them by key"
        )
    search = Search(program)
    for query in program.queries:
        search.enter(query)
    for body in (*bodies, *search.bodies):
        yield from _compared_constants(program, body)
        yield from _compared_arguments(program, body)
    yield from _returned_owners(program, bodies)


def _comparisons(node: ast.AST) -> Iterator[tuple[ast.AST, ast.AST, bool]]:
    """Yields two expressions whose values or items are compared, and whether that ignores ``__eq__``."""
    if isinstance(node, ast.Compare):
        for left, operator, right in zip([node.left, *node.comparators], node.ops, node.comparators):
            if not isinstance(operator, (ast.Lt, ast.LtE, ast.Gt, ast.GtE)):
                yield left, right, isinstance(operator, (ast.Is, ast.IsNot))
    elif isinstance(node, ast.Subscript):
        yield node.value, node.slice, False
    elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in _LOOKUPS and node.args:
        yield node.func.value, node.args[0], False


def _name_of(body: Body) -> str:
    return str(body.function.__qualname__.rpartition("<locals>.")[2])


def _compared_constants(program: Program, body: Body) -> Iterator[Finding]:
    for left, right, ignores_eq in itertools.chain.from_iterable(map(_comparisons, body.nodes)):
        for one, other in itertools.permutations((body.of(left), body.of(right))):
            copied = {value.cls for value in one if value.origin in _COPIES and value.cls in program.types}
            # A constant on both sides is a sentinel, as in `found = table.get(key) or MISSING`.
            for cls, _, name in sorted((value for value in other - one if value.cls in copied and value.origin not in ("", *_COPIES)), key=str):
                by_identity = ignores_eq or member_of(cls, "__eq__") is object.__eq__
                holders = (field for owner in program.stored for field, held, _ in _links(program, owner) if held is cls)
                if by_identity and not any(mention(run_after_restore(program), field) for field in holders):
                    yield Finding(
                        _name_of(body),
                        f"{body.function.__qualname__} compares a {cls.__name__} with {name} by identity, but a restore or a call "
                        f"makes a copy, which is another object: compare a field of it, or give {cls.__name__} an __eq__ and use ==",
                    )


def _compared_arguments(program: Program, body: Body) -> Iterator[Finding]:
    stored: set[str] = set()  # The state holds these very objects until the command ends.
    for node in body.nodes:
        if isinstance(node, ast.Call) and called_name(node) in ("append", "appendleft", "insert"):
            stored.update(map(ast.unparse, node.args))
        elif isinstance(node, ast.Assign) and not isinstance(node.targets[0], ast.Name):
            stored.add(ast.unparse(node.value))
        for left, right, _ in _comparisons(node):
            for other, argument in [(left, right), (right, left)] if isinstance(node, ast.Compare) else [(left, right)]:
                values = body.of(argument) - NONE
                if any(value.origin != RECEIVED for value in values) or ast.unparse(argument) in stored:
                    continue
                for cls, *_ in program.objects(values):
                    if member_of(cls, "__eq__") is object.__eq__ and _may_hold(program, body, other, cls):
                        yield Finding(
                            _name_of(body),
                            f"{body.function.__qualname__} compares an argument of class {cls.__name__} or uses it as a key, but each "
                            f"call brings a copy, which matches no stored object: use a field of it, or give {cls.__name__} __eq__ and "
                            "__hash__. If a cluster already runs such a command, use the field in a new version of it",
                        )


def _may_hold(program: Program, body: Body, node: ast.AST, cls: type) -> bool:
    """Reports whether an expression may be a stored instance of a class, or a container of the state with one."""
    values = body.of(node)
    if program.objects(values):  # Their own methods decide what a lookup means.
        return isinstance(body.parents[node], ast.Compare) and (cls, (), REBUILT) in values
    return any(value.origin == REBUILT for value in values) or (bool(values & UNKNOWN) and _is_in_state(node, body))


def _is_in_state(node: ast.AST, body: Body) -> bool:
    """Recognizes ``self.rows[0]``, ``self.rows.values()`` and the variable of a loop over them, whatever their types."""
    loops = {ast.unparse(loop.target): loop.iter for loop in body.nodes if isinstance(loop, (ast.For, ast.comprehension))}
    node = loops.get(ast.unparse(node), node)
    while isinstance(node, (ast.Attribute, ast.Subscript, ast.Call)):
        node = node.func if isinstance(node, ast.Call) else node.value
    return any(value.origin == REBUILT for value in body.of(node))


def _returned_owners(program: Program, bodies: list[Body]) -> Iterator[Finding]:
    commands = {unwrap(command.function): command for command in program.commands if command.kind == "command"}
    for body in (body for body in bodies if body.function in commands):
        if any(isinstance(node, ast.Return) and ast.unparse(node) == "return self" for node in body.nodes):
            yield Finding(
                str(commands[body.function]),
                f"the command {commands[body.function]} returns self, but its caller gets a copy, so a chained call changes only "
                "that copy: make each call on the object from serve or connect",
            )


def _links(program: Program, cls: type) -> list[tuple[str, type, bool]]:
    """Returns each field of a class that holds objects, with their class and whether they are in a container."""
    values = ((field.name, value) for field in program.stored[cls].fields for value in program.declared(field.type, ""))
    return [(name, value.cls, bool(value.around)) for name, value in values if value.cls in program.stored]


def _linked_types(program: Program) -> Iterator[tuple[str, ...]]:
    """Yields the fields of two classes that list each other, or that both list a third class which refers to both. The
    state must hold each class outside the other, because the classes of a tree can alternate too."""
    links = {cls: _links(program, cls) for cls in program.stored}
    held = {cls: {inner for _, inner, _ in links[cls]} for cls in links}
    lists = [(cls, name, inner) for cls in links for name, inner, is_many in links[cls] if is_many and inner is not cls and cls in held[inner]]
    for (first, name, item), (second, other_name, other_item) in itertools.combinations(lists, 2):
        is_direct = item is second and other_item is first
        is_through_third = item is other_item and first not in held[second] and second not in held[first]
        is_linked = is_direct or (is_through_third and sum(not is_many for _, inner, is_many in links[item] if inner in (first, second)) > 1)
        if is_linked and _occurs_outside(program.root, first, second) and _occurs_outside(program.root, second, first):
            yield tuple(sorted((f"{first.__name__}.{name}", f"{second.__name__}.{other_name}")))


def _occurs_outside(t: Type, cls: type, other: type) -> bool:
    return t.cls is cls or (t.cls is not other and any(_occurs_outside(inner, cls, other) for inner in t.inner if inner not in t.held))


def _mutual_links(program: Program, bodies: list[Body]) -> Iterator[tuple[str, ...]]:
    """Yields the fields in ``a.friends.append(b)`` and ``b.friends.append(a)``."""
    for body in bodies:
        added = {}
        for node in body.nodes:
            if isinstance(node, ast.Call) and called_name(node) in ("append", "add") and node.args:
                container, item = getattr(node.func, "value", None), node.args[0]
            elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Subscript):
                container, item = node.targets[0].value, node.value
            else:
                continue
            if isinstance(container, ast.Attribute):
                for cls in (cls for cls, t in program.stored.items() if container.attr in t.keys):
                    if any(value.cls is cls for value in body.of(container.value)):
                        added[ast.unparse(container.value), ast.unparse(item)] = f"{cls.__name__}.{container.attr}"
        yield from (tuple(sorted((field, added[b, a]))) for (a, b), field in added.items() if a != b and (b, a) in added)


def _undeclared_subclasses(program: Program) -> Iterator[Finding]:
    """Explains each subclass that commands name or take in a union, if it would fail in the place of its base."""
    results = [t for method in (*program.commands, *program.queries) for t in method.result.walk()]
    in_unions = {cls for method in program.commands for field in method.arguments.values() for t in field.type.walk() for cls in t.by_class}
    returned = {t.cls for t in results}
    for cls, t in program.types.items():
        base = next((program.stored[base] for base in cls.__mro__ if base in program.stored), None)
        may_be_stored = cls in in_unions or (cls is not t.cls and cls not in returned)
        if base is None or base.cls is cls or not may_be_stored:
            continue
        accepting = {variant.type for t in results if cls in t.by_class for variant in t.variants}
        failing = [f"a snapshot of {base.where}"] if base.kind == "BaseModel" else [t.where for t in results if t.cls is base.cls and t not in accepting]
        if failing:
            yield Finding(
                cls.__name__,
                f"{failing[0]} fails once it holds a {cls.__name__}, because only its base {base.cls.__name__} is declared: declare "
                "a union of the classes. If a cluster already has the method or the field, give the corrected one a new name",
            )
