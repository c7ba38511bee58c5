"""Sends the exceptions that a replicated class lists in ``errors``. Sessions store these answers, so their form must
not change:

    [TEXT, None]                                                      any other exception
    [TEXT, {"Classes": NAMES, "Args": VALUE, "Attributes": {NAME: VALUE}}]
    [TEXT, {"Classes": NAMES, "Unsent": NAME}]                        this attribute, or "args", could not be sent

NAMES are the declared classes of the exception, the nearest first. A VALUE is a scalar, or a pair of the name of its
class and its contents. For pydantic's ValidationError, the args are its title and the type, loc and msg of each error.
Its text has all of these, so they add no dependence on pydantic's version.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import inspect
import logging
import sys
import types
import typing
from collections.abc import Iterable, Iterator
from typing import Any, Optional

from .._errors import Error
from .._machine import CommandError
from .._msgpack import pack
from .._topics import NotYet
from .._values._active_types import ActiveTypes
from .._values._codecs import Convert, encoder, tolerant_decoder
from .._values._describer import Describer
from .._values._forms import FORMS
from .._values._schema import items_of
from .._values._types import SCALARS, Type

log = logging.getLogger("oarlock")

VALUES_BYTES_MAX = 64 << 10  # Larger values could make the result too large, and no caller would get the text.
DEPTH_MAX = 20  # A list may contain itself.

_SEQUENCES = {"list": list, "tuple": tuple}
_FORM_TYPES = [Type(cls.__name__, "", cls.__name__, cls, form=form) for cls, form in FORMS.items()]
_OS_ERROR_ATTRIBUTES = ("errno", "strerror", "filename", "filename2")


def _item_of(cls: type) -> str:
    return f"error {cls.__name__} exception"


def _is_declarable(cls: Any) -> bool:
    """Reports whether a class is an exception of the application. Callers give the others a meaning of their own."""
    if not isinstance(cls, type) or not issubclass(cls, Exception) or issubclass(cls, (Error, NotYet)):
        return False
    return cls.__module__.partition(".")[0] not in ("builtins", "oarlock")


def _blank(cls: Any) -> Exception:
    """Returns an instance without running the constructor, whose parameters need not be the exception's ``args``."""
    base = cls
    while base.__module__ != "builtins":
        base = base.__base__
    error: Exception = base.__new__(cls)
    return error


def _is_validation_error(cls: type) -> bool:
    return cls is getattr(sys.modules.get("pydantic_core"), "ValidationError", None)


def _args_of(error: Any) -> Any:
    if _is_validation_error(type(error)):
        return error.title, [(item["type"], item["loc"], item["msg"]) for item in error.errors()]
    return error.args


def _with_args(cls: Any, args: Any) -> Exception:
    """The inverse of ``_args_of``."""
    if _is_validation_error(cls):
        custom, (title, items) = sys.modules["pydantic_core"].PydanticCustomError, args
        errors = [{"type": custom(kind, message), "loc": place, "input": None} for kind, place, message in items]
        error: Exception = cls.from_exception_data(title, errors, hide_input=True)
        error.args = ()  # As in an error that pydantic raises itself.
    else:
        error = _blank(cls)
        object.__setattr__(error, "args", args)  # The exception may be a frozen dataclass.
    return error


def _can_rebuild(cls: type) -> bool:
    try:
        _blank(cls)
    except TypeError:
        return _is_validation_error(cls)
    return True


def _slots_of(cls: type) -> list[str]:
    """Returns the attributes that are not in an instance's dict."""
    own = (item for base in cls.__mro__ if base.__module__ != "builtins" for item in vars(base).items())
    slots = [name for name, member in own if isinstance(member, types.MemberDescriptorType)]
    return [*slots, *_OS_ERROR_ATTRIBUTES] if issubclass(cls, OSError) else slots


def _attributes_of(error: Exception) -> dict[str, Any]:
    slots = {name: getattr(error, name) for name in _slots_of(type(error)) if hasattr(error, name)}
    if isinstance(error, OSError):  # Its text would show a file name that was set to None.
        slots = {name: value for name, value in slots.items() if value is not None or name not in _OS_ERROR_ATTRIBUTES}
    return {**vars(error), **slots}


def _own_types(roots: Iterable[Type]) -> list[Type]:
    """Returns the positions whose values have a class of the application. The name of a generic one is ambiguous."""
    positions = (t for root in roots for t in root.walk() if t.cls is not None and not t.parameters)
    return [t for t in positions if t.cls.__module__ != "builtins" and t.cls not in FORMS]


def _annotated_types(cls: type, kind: type, describer: Describer) -> Iterator[Type]:
    """Yields the annotations of an exception and its constructor that name a class of the application. An unsupported
    annotation is not an error, because the exception may never hold such a value."""
    hints: dict[str, Any] = {}
    for owner in (inspect.getattr_static(cls, "__init__"), cls):
        with contextlib.suppress(NameError, TypeError):  # Only a type checker can evaluate these annotations.
            hints.update(typing.get_type_hints(owner))
    for name, hint in hints.items():
        position = f"error {cls.__name__}.{name}", f"{cls.__name__}.{name}"
        trial = Describer(kind, (), {})
        try:
            described = trial.describe(hint, *position)
            trial.check_declarations()
        except (NameError, TypeError):
            continue
        if _own_types([described]) and not trial.is_extended:  # The schema of a class that oarlock 0.6.0 accepts must stay.
            yield describer.describe(hint, *position)


class DeclaredErrors:
    """The exceptions of a replicated class and its parts. ``roots`` are the types of its state and methods."""

    def __init__(self, kind: type, listed: Iterable[Any], roots: Iterable[Type], describer: Describer) -> None:
        self.classes: dict[str, type] = {}
        for cls in listed:
            self._add(kind.__name__, cls)
        annotated = [t for _, cls in sorted(self.classes.items()) for t in _annotated_types(cls, kind, describer)]
        self.items = {*map(_item_of, self.classes.values()), *(item for t in annotated for item in items_of(t))}
        self.annotated = annotated
        self.roots, self._loose_classes = [*annotated, *roots], describer.classes
        self._types = [*_FORM_TYPES, *_own_types(self.roots)]

    def _add(self, owner: str, cls: Any) -> None:
        if not _is_declarable(cls):
            raise TypeError(f"{owner}: errors lists {cls!r}: list only the application's own subclasses of Exception, and none of oarlock.Error")
        if self.classes.setdefault(cls.__name__, cls) is not cls:
            raise TypeError(f"{owner}: errors lists two classes with the name {cls.__name__}: rename one")
        if not _can_rebuild(cls):
            raise TypeError(f"{owner}: errors lists {cls.__name__}, which only its constructor can create: raise another class")

    def rebuild(self, text: str, details: Any) -> Optional[Exception]:
        """Returns the exception for an answer, or None if the answer names no class that this program declares.

        The text never selects the class, because it may hold the data of users.
        """
        names = details["Classes"] if isinstance(details, dict) and "Classes" in details else ()
        cls = next((self.classes[name] for name in names if name in self.classes), None)
        if cls is None:
            return None
        if "Unsent" in details:
            return _advised(
                text, f"{cls.__name__}.{details['Unsent']} cannot be sent: keep the values of an exception below "
                f"{VALUES_BYTES_MAX >> 10} KiB, use only the types that arguments can have, and annotate your own classes. "
                "For an enum such as HTTPStatus, pass its value",
            )  # fmt: skip
        try:
            error = _with_args(cls, self._decode(details["Args"]))
            attributes = {name: self._decode(value) for name, value in details["Attributes"].items()}
        except Exception as failure:  # The constructor of a value may raise anything.
            return _advised(text, f"this program cannot read the values of {cls.__name__}: {failure}")
        slots = _slots_of(cls)
        for name, value in attributes.items():
            if name in slots:
                object.__setattr__(error, name, value)
            else:
                vars(error)[name] = value
        return error

    def _decode(self, value: Any) -> Any:
        if type(value) in SCALARS:
            return value
        name, contents = value
        if name in _SEQUENCES:
            return _SEQUENCES[name](map(self._decode, contents))
        if name == "dict":
            return dict(map(self._decode, contents))
        found = {t.cls: t for t in self._types if t.cls.__name__ == name}
        if len(found) != 1:
            raise TypeError(f"it has {len(found)} types with the name {name:.100}")
        return tolerant_decoder(found.popitem()[1], self._loose_classes)(contents)

    def as_text(self, text: str) -> CommandError:
        """Returns the error for an exception that has arrived only as a text."""
        name = text.partition(": ")[0]
        if name in self.classes:
            return _advised(text, f"{name} arrives as its class when the group is finalized and every member lists it in errors")
        if name != text and name.isidentifier():
            _advise_declaring(name)
        return CommandError(text)


def _advised(text: str, advice: str) -> CommandError:
    error = CommandError(text)
    error._advice = f" ({advice})"
    return error


@functools.lru_cache(maxsize=256)
def _advise_declaring(name: str) -> None:
    """Logs the advice once. It is no part of the error, whose text and notes programs and their tests compare."""
    if _names_exception(name):
        log.info("%s has arrived as a CommandError: to catch it as its class, pass errors=[%s] to @oarlock.replicated", name, name)


def _names_exception(name: str) -> bool:
    """Distinguishes the name of a class from the first word of an application's own CommandError."""
    classes = [Exception]
    for cls in classes:
        classes += cls.__subclasses__()
    return any(cls.__name__ == name and _is_declarable(cls) and _can_rebuild(cls) and not issubclass(cls, CommandError) for cls in classes)


class ActiveErrors:
    """Encodes exceptions as the active schema describes them, so that old and new programs return the same bytes."""

    def __init__(self, declared: DeclaredErrors, types: ActiveTypes) -> None:
        self._declared, self._types, self._schema = declared, types, types.schema

    def details(self, error: Exception, is_query: bool = False) -> Optional[dict[str, Any]]:
        """Returns the second item of the answer."""
        names = [cls.__name__ for cls in type(error).__mro__ if self._is_active(cls)]
        if not names:
            return None
        encoded, size = {}, 0
        for name, value in sorted({**_attributes_of(error), "args": _args_of(error)}.items()):
            try:
                encoded[name] = self._encode(value, DEPTH_MAX, is_query)
                size += len(pack(encoded[name], -3))
            except (AttributeError, TypeError, ValueError, OverflowError):
                return {"Classes": names, "Unsent": name}
            if size > VALUES_BYTES_MAX:
                return {"Classes": names, "Unsent": name}
        return {"Classes": names, "Args": encoded.pop("args"), "Attributes": encoded}

    def _is_active(self, cls: type) -> bool:
        # A program that lacks an active declaration goes by the name, so its results equal those of the other members.
        return _item_of(cls) in self._schema.items and self._declared.classes.get(cls.__name__, cls) is cls and _is_declarable(cls)

    def _encode(self, value: Any, depth: int, is_query: bool) -> Any:
        cls = type(value)
        if cls in SCALARS:
            return value
        if cls in (list, tuple, dict) and depth > 0:
            return [cls.__name__, [self._encode(item, depth - 1, is_query) for item in (value.items() if cls is dict else value)]]
        if cls not in self._encoders:
            # A command's answer must keep its size, which decides when a session refuses further commands.
            if is_query and isinstance(value, enum.Enum) and isinstance(value, (int, str)):
                return self._encode(value.value, 0, is_query)
            raise TypeError(f"{cls.__name__} is not a declared type")  # Omit the value, whose __repr__ may be faulty.
        return [cls.__name__, self._encoders[cls](value)]

    @functools.cached_property
    def _encoders(self) -> dict[type, Convert]:
        own = _own_types(self._schema.restrict(self._types.for_answer(root)) for root in self._declared.roots)
        active = {t.cls: t for t in own if f"{t.path} {t.kind}" in self._schema.items}
        return {t.cls: encoder(t) for t in (*_FORM_TYPES, *active.values())}
