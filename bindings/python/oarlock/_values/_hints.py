"""Reads type annotations, and advises on those that cannot be replicated."""

from __future__ import annotations

import collections
import datetime
import pathlib
import sys
import types
import typing
from collections import abc
from typing import Any, Optional, Union

from .._table import Table
from ._forms import FORMS

FORM_NAMES = ", ".join(["an Enum", *(cls.__name__ for cls in FORMS)])
ABSTRACT: dict[Any, type] = {abc.Sequence: list, abc.MutableSequence: list, abc.Mapping: dict, abc.MutableMapping: dict}
# The results of queries that are sent as lists, and the ``container`` of each.
ITERABLES: dict[Any, Any] = {abc.Iterable: list, abc.Collection: list, abc.Iterator: iter, abc.Generator: iter}
# These are loose if they have no parameters.
BARE = (object, list, tuple, dict, collections.deque, collections.Counter, collections.defaultdict, collections.OrderedDict, *ABSTRACT)

_PATHS = {pathlib.Path: type(pathlib.Path()), pathlib.PurePath: pathlib.PurePosixPath}  # The classes of their instances.
_UNIONS = (Union, getattr(types, "UnionType", Union))
_QUALIFIERS = ("Annotated", "Final", "Required", "NotRequired", "ReadOnly")
# These classes of pydantic only select a validator. The values have another class.
_VALIDATED: dict[str, type] = {
    "EmailStr": str, "PastDate": datetime.date, "FutureDate": datetime.date,
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime.datetime),
}  # fmt: skip


def annotations_of(owner: Any) -> dict[str, Any]:
    """Returns the own annotations of a class or a function, even if they name something that is not defined."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
    return dict(vars(owner).get("__annotations__", {}) if isinstance(owner, type) else owner.__annotations__)


def type_parameters(cls: type) -> dict[str, Any]:
    """Returns the T of ``class Box[T]``, by name."""
    return {parameter.__name__: parameter for parameter in vars(cls).get("__type_params__", ())}


# No snapshot holds the values that this follows, so a migration could not rely on them.
FIELD_DISCARDS = "On an existing cluster the new field discards the present values, so read them first, and write them again afterwards"


def local_advice(name: str) -> str:
    """Offers ``local`` for an attribute, together with its cost."""
    return (
        f'Only if it holds no data of its own, pass local=["{name}"] to @oarlock.replicated, and create it in a method with '
        "@oarlock.after_restore: a restore discards its value"
    )


def qualifiers(hint: Any) -> list[str]:
    """Returns the names of the marks around a type, such as Final. It compares names, because typing_extensions has
    objects of its own."""
    origin = typing.get_origin(hint)
    name = "Annotated" if origin is typing.Annotated else getattr(origin, "_name", None)
    return [name, *qualifiers(typing.get_args(hint)[0])] if name in _QUALIFIERS else []


def _alias_value(hint: Any) -> Any:
    alias = typing.get_origin(hint) or hint
    return substituted(alias.__value__, dict(zip(alias.__type_params__, typing.get_args(hint))))


def substituted(hint: Any, variables: dict[Any, Any]) -> Any:
    """Replaces type variables with their values."""
    if isinstance(hint, typing.TypeVar):
        return variables.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if variables else ()
    is_bare_class = isinstance(hint, type) and typing.get_origin(hint) is None and not hasattr(hint, "__pydantic_root_model__")
    return hint[tuple(variables.get(parameter, parameter) for parameter in parameters)] if parameters and not is_bare_class else hint


def variables_of(hint: Any) -> dict[Any, Any]:
    """Returns the values of the type variables of a class such as ``Box[int]``, and of its bases. A variable that has no
    value, or several, stands for itself."""
    cls = typing.get_origin(hint) or hint
    parameters = getattr(cls, "__parameters__", ())
    own = dict(zip(parameters, typing.get_args(hint) or parameters))
    found = dict(own)
    for base in vars(cls).get("__orig_bases__", getattr(cls, "__bases__", ())):
        for variable, value in variables_of(base).items():
            value = substituted(value, own)
            found[variable] = value if found.get(variable, value) == value else variable
    return {variable: value for variable, value in found.items() if isinstance(variable, typing.TypeVar)}


def without_parameters(hint: Any) -> Any:
    """Returns ``Jobs`` for ``Jobs[int]`` if that is a replicated class or a subclass of one. Other types stay as they are."""
    origin = typing.get_origin(hint)
    # Set[str] has no type variables, and stays refused: its parameter would have no effect.
    has_variables = getattr(origin, "__parameters__", ()) or getattr(hint, "__parameters__", ())
    had_variables = not isinstance(hint, types.GenericAlias)  # Such as Table[str], where Table is Dict[list[T]].
    return origin if hasattr(origin, "__oarlock_model__") and (has_variables or had_variables) else hint


def alternatives(hint: Any, module: str) -> list[Any]:
    """Returns the members of a union, or else the type alone, without aliases and marks. Names that are still strings
    are looked up in ``module``: before Python 3.11, ``get_type_hints`` leaves the one in ``list["Node"]``."""
    if isinstance(hint, (str, typing.ForwardRef)):
        text = hint if isinstance(hint, str) else hint.__forward_arg__
        try:
            inner = [eval(text, dict(getattr(sys.modules.get(module), "__dict__", {})))]
        except NameError:
            return [hint]  # It is refused together with all others.
    elif typing.get_origin(hint) in _UNIONS:
        inner = list(typing.get_args(hint))
    elif qualifiers(hint):
        inner = [typing.get_args(hint)[0]]
    elif type(typing.get_origin(hint) or hint).__name__ == "TypeAliasType":  # A `type` statement has defined it.
        inner = [_alias_value(hint)]
    elif hasattr(hint, "__supertype__"):  # It is a NewType.
        inner = [hint.__supertype__]
    elif isinstance(hint, type) and hint.__module__.startswith("pydantic.") and hint.__name__ in _VALIDATED:
        return [_VALIDATED[hint.__name__]]
    elif hint is pathlib.Path or hint is pathlib.PurePath:
        return [_PATHS[hint]]
    else:
        return [type(None) if hint is None else without_parameters(hint)]
    return [member for item in inner for member in alternatives(item, module)]


def by_class(members: list[Any]) -> dict[Any, list[Any]]:
    """Groups the members of a union by the class that they name. Literals of one class become one member, and the class
    itself covers them."""
    groups: dict[Any, list[Any]] = {}
    literals: dict[Any, list[Any]] = {}
    for member in members:
        origin = typing.get_origin(member) or member
        if origin is typing.Literal:
            for choice in typing.get_args(member):
                literals.setdefault(type(choice), []).append(choice)
        elif member not in (group := groups.setdefault(ABSTRACT.get(origin, origin), [])):
            group.append(member)
    literal: Any = typing.Literal
    for cls, choices in literals.items():
        groups.setdefault(cls, [literal[tuple(choices)]])
    return groups


# The first row that matches a class applies.
_REPLACEMENTS: list[tuple[Any, str]] = [
    (Table, "an annotation with the types of its keys and rows, such as oarlock.Table[str, User]"),
    ((bytes, bytearray, memoryview), "bytes"), ((str, pathlib.PurePath), "str"), (int, "int"), (float, "float"),
    (complex, "tuple[float, float]"), (abc.Mapping, "dict"), (tuple, "tuple, or a NamedTuple"), (abc.Iterable, "list"),
    (datetime.tzinfo, "str, for the name of the zone"), (abc.Callable, "an Enum whose members select the code"),
]  # fmt: skip


def _replacement(hint: Any) -> Optional[str]:
    cls = typing.get_origin(hint) or hint
    if cls is typing.Final:
        return "Final[...] with the type of its value"
    if not isinstance(cls, type):
        return None
    if getattr(cls, "_is_protocol", False):
        return "a union of the classes that implement it"
    if any(base.__module__.startswith("pydantic") and base.__name__ == "BaseModel" for base in cls.__mro__):
        return "a BaseModel of pydantic 2"
    if cls.__module__.startswith("pydantic"):
        return "str"
    own = "a class of your own that keeps all its data in attributes, without __new__ or a base class from Python's library"
    return next((name for bases, name in _REPLACEMENTS if issubclass(cls, bases)), own)


def refusal(hint: Any, where: str) -> str:
    """Explains which type to use in place of one that cannot be replicated."""
    if isinstance(cls := typing.get_origin(hint) or hint, type) and issubclass(cls, abc.Set):
        return (
            f"{where}: the order of a set differs between servers: use oarlock.collections.Set for strings, or "
            "dict[..., None], which both keep the order of insertion. Write Set without [str], and change the default and "
            "all other values too: Set() for set(), and Set(dict.fromkeys(['a'])) for {'a'}. In a dataclass, use default_factory=Set. "
            "Keep objects in a list, or in a dict by their ids"
        )
    if (replacement := _replacement(hint)) is not None:
        return f"{where} is of type {hint!r}: use {replacement}"
    return (
        f"{where} is of type {hint!r}: it must be int, float, str, bytes, bool, list[...], dict[...], tuple[...], Any, "
        f"{FORM_NAMES}, a class of your own, or another type from docs/python/types.md"
    )
