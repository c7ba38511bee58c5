"""Lists the code that Python and pydantic run although the source has no call of it."""

from __future__ import annotations

import ast
import functools
from collections.abc import Collection, Iterator
from typing import Any

from ..._values._attrs import caches_of
from .._functions import called_name, member_of

# Each text has the names of special methods, without their underscores. Of "a|b", only the first that exists runs.
_TRUTH = "bool|len"
_ARITHMETIC: dict[type, str] = {
    ast.Add: "add", ast.Sub: "sub", ast.Mult: "mul", ast.MatMult: "matmul", ast.Div: "truediv", ast.FloorDiv: "floordiv", ast.Mod: "mod",
    ast.Pow: "pow", ast.LShift: "lshift", ast.RShift: "rshift", ast.BitOr: "or", ast.BitXor: "xor", ast.BitAnd: "and",
}  # fmt: skip
_UNARY: dict[type, str] = {ast.Not: _TRUTH, ast.USub: "neg", ast.UAdd: "pos", ast.Invert: "invert"}
_COMPARISONS: dict[type, tuple[str, str]] = {
    ast.Eq: ("eq", "eq"), ast.NotEq: ("ne|eq", "ne|eq"), ast.Lt: ("lt", "gt"), ast.Gt: ("gt", "lt"), ast.LtE: ("le", "ge"), ast.GtE: ("ge", "le"),
    ast.In: ("eq hash", "contains|iter"), ast.NotIn: ("eq hash", "contains|iter"),
}  # fmt: skip
_FUNCTIONS = {
    "bool": _TRUTH, "str": "str|repr", "format": "format|str|repr",
    **{name: name for name in ("len", "repr", "hash", "int", "float", "abs", "round", "next", "reversed", "copy", "deepcopy")},
    **dict.fromkeys(("iter", "list", "tuple", "set", "sorted", "min", "max", "sum", "any", "all", "enumerate"), "iter"),
}  # fmt: skip
ON_ITEMS = {"sum": "add radd", "any": _TRUTH, "all": _TRUTH, **dict.fromkeys(("sort", "sorted", "min", "max", "heappush", "heappop", "insort"), "lt|gt")}
_ACCESS: dict[type, str] = {ast.Load: "get", ast.Store: "set", ast.Del: "del"}


def operands(node: ast.AST) -> Iterator[tuple[ast.AST, str]]:
    """Yields each operand of a node with the special methods that run on it."""
    if isinstance(node, (ast.If, ast.IfExp, ast.While, ast.Assert)):
        yield node.test, _TRUTH
    elif isinstance(node, ast.BoolOp):
        yield from ((value, _TRUTH) for value in node.values[:-1])
    elif isinstance(node, ast.UnaryOp):
        yield node.operand, _UNARY[type(node.op)]
    elif isinstance(node, ast.BinOp):
        yield node.left, _ARITHMETIC[type(node.op)]
        yield node.right, "r" + _ARITHMETIC[type(node.op)]
    elif isinstance(node, ast.AugAssign):
        yield node.target, "i{0}|{0}".format(_ARITHMETIC[type(node.op)])
    elif isinstance(node, ast.Compare):
        for left, operator, right in zip([node.left, *node.comparators], node.ops, node.comparators):
            yield from zip((left, right), _COMPARISONS.get(type(operator), ()))
    elif isinstance(node, (ast.For, ast.comprehension)):
        yield node.iter, "iter next"
        yield from ((test, _TRUTH) for test in getattr(node, "ifs", ()))
    elif isinstance(node, ast.Subscript):
        yield node.value, _ACCESS[type(node.ctx)] + "item"
    elif isinstance(node, ast.withitem):
        yield node.context_expr, "enter exit"
    elif isinstance(node, ast.FormattedValue):
        yield node.value, _FUNCTIONS["repr" if node.conversion == ord("r") else "format"]
    elif isinstance(node, ast.Call):
        yield node.func, "call"
        yield from ((argument, _FUNCTIONS.get(called_name(node), "")) for argument in node.args[:1])


def special_methods(cls: type, names: str) -> Iterator[Any]:
    """Yields the methods of a class for a text from ``operands``."""
    for choices in names.split():
        members = ((member_of(cls, f"__{name}__"), vars(object).get(f"__{name}__")) for name in choices.split("|"))
        yield next((member for member, inherited in members if member is not inherited), None)


def accessors(cls: type, name: str, use: type) -> Iterator[Any]:
    """Yields the methods of an object that run when an attribute is loaded, stored or deleted."""
    member = member_of(cls, name)
    if issubclass(type(member), property):
        yield getattr(member, "f" + _ACCESS[use])
    if use is not ast.Load:
        yield member_of(cls, f"__{_ACCESS[use]}attr__")
    elif type(member) is functools.cached_property:
        yield member.func
    elif name in caches_of(cls):
        yield caches_of(cls)[name]
    elif name in ("model_dump", "model_dump_json"):
        yield from (decorator.func for decorator in _decorators(cls, "computed_fields", "field_serializers", "model_serializers"))
    if use is ast.Store and (member_of(cls, "model_config") or {}).get("validate_assignment"):
        yield from validators(cls, [name])


def validators(cls: type, given: Collection[str]) -> Iterator[Any]:
    """Yields the functions with which pydantic validates a class and some of its fields."""
    for decorator in _decorators(cls, "field_validators", "model_validators", "validators", "root_validators"):
        if any(name == "*" or name in given for name in getattr(decorator.info, "fields", "*")):
            yield decorator.func
    for name, field in (member_of(cls, "__pydantic_fields__") or {}).items():
        yield from (getattr(mark, "func", None) for mark in field.metadata if name in given and type(mark).__name__.endswith("Validator"))


def _decorators(cls: type, *kinds: str) -> list[Any]:
    return [decorator for kind in kinds for decorator in getattr(member_of(cls, "__pydantic_decorators__"), kind, {}).values()]
