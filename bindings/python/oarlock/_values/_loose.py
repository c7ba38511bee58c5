"""How a call carries a *loose* value: one whose annotation is missing, or does not name all its types
(design/python.md#loose-values). Logs contain these forms, so they must not change:

    None, or {None: {None: VALUE}}        the whole value. No other type has this mark

A VALUE names its own type:

    a scalar
    ["list", VALUE, ...]                  also tuple; in a query also set, frozenset and iterator, and the views of a dict
    ["deque", MAXLEN, VALUE, ...]
    ["dict", VALUE, VALUE, ...]           keys and values in turn; also Counter and OrderedDict
    ["defaultdict", FACTORY, VALUE, ...]  the factory is None or the name of a built-in type
    ["date", TEXT]                        also bytearray and the other classes in FORMS
    ["complex", REAL, IMAGINARY]
    ["range", START, STOP, STEP]          only in a query
    {NAME: CONTENTS}                      a declared class, whose contents are as for an annotation with that class

The texts of the errors can be part of a replicated result: do not reword them.
"""

from __future__ import annotations

import collections
import itertools
from collections.abc import Callable, Iterator
from typing import Any

from ._forms import BYTEARRAY, FORMS, limit_decimal
from ._types import SCALARS, SentAsInt

MARK = b"\x81\xc0\x81\xc0"  # The packed mark.
NOT_LOOSE = "the servers take this value without an annotation"
ANNOTATED = "the servers have an annotation for this value: give the caller the same one"

ChangeObject = Callable[[str, Any], Any]  # It gets the name and the contents of an instance of a declared class.

_FORMS = {**FORMS, bytearray: BYTEARRAY}
_MAPPINGS = (dict, collections.Counter, collections.OrderedDict)
_FACTORIES = {cls.__name__: cls for cls in (*SCALARS, *FORMS, *_MAPPINGS, list, tuple, set, collections.deque)}
_QUERY_COLLECTIONS: tuple[type, ...] = (set, frozenset, type({}.keys()), type({}.values()), type({}.items()))


def _pairs(items: list[Any]) -> dict[Any, Any]:
    if len(items) % 2:
        raise ValueError("a key without a value")
    return dict(zip(items[0::2], items[1::2]))


def _exactly(cls: type, count: int, make: Callable[..., Any]) -> Callable[[list[Any]], Any]:
    def build(items: list[Any]) -> Any:
        if list(map(type, items)) != [cls] * count:
            raise ValueError("wrong items")
        return make(*items)

    return build


_BUILDERS: dict[str, Callable[[list[Any]], Any]] = {
    "list": list,
    "tuple": tuple,
    "deque": lambda items: collections.deque(items[1:], items[0]),
    "dict": _pairs,
    "Counter": lambda items: collections.Counter(_pairs(items)),
    "OrderedDict": lambda items: collections.OrderedDict(_pairs(items)),
    "defaultdict": lambda items: collections.defaultdict(None if items[0] is None else _FACTORIES[items[0]], _pairs(items[1:])),
    "complex": _exactly(float, 2, complex),
    **{cls.__name__: _exactly(form.plain, 1, form.read) for cls, form in _FORMS.items()},
}
# The order of a set differs between processes, and a snapshot cannot store the others.
_QUERY_BUILDERS: dict[str, Callable[[list[Any]], Any]] = {
    **_BUILDERS,
    "set": set,
    "frozenset": frozenset,
    "range": _exactly(int, 3, range),
    "iterator": iter,
    "dict_keys": lambda items: dict.fromkeys(items).keys(),
    "dict_values": lambda items: dict(enumerate(items)).values(),
    "dict_items": lambda items: dict(items).items(),
}


def marked(plain: Any) -> Any:
    """Returns the whole value for a VALUE."""
    return {None: {None: plain}}


def is_marked(plain: Any) -> bool:
    """Reports whether a plain value is a whole loose value other than None."""
    return type(plain) is dict and len(plain) == 1 and type(inner := plain.get(None)) is dict and inner.keys() == {None}


def unmarked(plain: Any) -> Any:
    """The inverse of ``marked``."""
    if not is_marked(plain):
        raise TypeError(NOT_LOOSE)
    return plain[None][None]


def is_in_query(path: str) -> bool:
    """Reports whether a position is in the arguments or the result of a query."""
    return path.startswith(("query ", "result query "))


def write_built_in(value: Any, path: str, write: Callable[[Any], Any]) -> Any:
    """Returns the VALUE for anything but a scalar or a declared class. ``write`` converts the values inside it."""
    cls = type(value)
    name, is_result = cls.__name__, path.startswith("result ")
    if cls in (list, tuple):
        return [name, *map(write, value)]
    if cls is collections.deque:
        return [name, value.maxlen, *map(write, value)]
    if cls in _MAPPINGS or cls is collections.defaultdict:
        options = [] if cls in _MAPPINGS else [_factory_name(value.default_factory, path)]
        return [name, *options, *map(write, itertools.chain.from_iterable(value.items()))]
    if cls in _FORMS:
        try:
            return [name, _FORMS[cls].write(value)]
        except ValueError:
            raise TypeError(f"this {name} cannot be sent: {value!r:.100}") from None
    if cls is complex:
        return [name, value.real, value.imag]
    if isinstance(value, SentAsInt):
        return int(value)
    if is_in_query(path):
        if cls in _QUERY_COLLECTIONS:
            return [name, *map(write, value)]
        if cls is range:
            return [name, value.start, value.stop, value.step]
        # Reading an iterator uses it up, and a caller may have to encode its arguments again.
        if is_result and isinstance(value, Iterator):
            return ["iterator", *map(write, value)]
    raise _unsendable(value, is_result)


def _factory_name(factory: Any, path: str) -> Any:
    name = next((name for name, cls in _FACTORIES.items() if cls is factory), None)
    if name is None and factory is not None and path.startswith("command "):
        raise TypeError("the factory of this defaultdict is not a built-in type: pass a dict, and set the factory in the command")
    return name


def _unsendable(value: Any, is_result: bool) -> TypeError:
    name = type(value).__name__
    if isinstance(value, (set, frozenset)):
        return TypeError(f"the order of a {name} differs between servers: use sorted(...) or a dict")
    if isinstance(value, (Iterator, range, *_QUERY_COLLECTIONS)):
        return TypeError(f"a {name} cannot be sent here: use list(...)")
    if type(value).__module__ == "builtins":
        return TypeError(f"a value of type {name} is not data: use None, a name or an Enum")
    if is_result and hasattr(value, "__oarlock_model__"):
        return TypeError(f"a whole {name} needs an annotation: write `-> Self`, or return nothing")
    name = name.replace("PosixPath", "Path")
    annotation = f"-> {name}" if is_result else f": {name}"
    return TypeError(f"no annotation of the active release names the class {name}: add one to a method or a field, such as `{annotation}`")


def read(plain: Any, path: str, read_object: ChangeObject, is_new: bool = False) -> Any:
    """Returns the value for a VALUE at a position. With ``is_new`` it limits each Decimal."""
    if type(plain) in SCALARS:
        return plain
    if type(plain) is dict and len(plain) == 1:
        return read_object(*next(iter(plain.items())))
    builders = _QUERY_BUILDERS if is_in_query(path) else _BUILDERS
    if type(plain) is not list or not plain or type(plain[0]) is not str or plain[0] not in builders:
        raise TypeError(f"this value names no type that is allowed here: {plain!r:.100}")
    items = [read(item, path, read_object, is_new) for item in plain[1:]]
    try:
        value = builders[plain[0]](items)
    except (LookupError, OverflowError, TypeError, ValueError):  # Their texts depend on the version of Python.
        raise TypeError(f"this is not a valid {plain[0]}: {plain!r:.100}") from None
    if is_new and plain[0] == "Decimal":
        limit_decimal(items[0])
    return value


def with_objects(plain: Any, change: ChangeObject) -> Any:
    """Returns a copy of a valid VALUE, in which the contents of each declared class are changed."""
    if type(plain) is dict:
        return {name: change(name, contents) for name, contents in plain.items()}
    return [with_objects(item, change) for item in plain] if type(plain) is list else plain
