"""Makes a plain Python call of a command or a query run the same version as a call through a proxy."""

from __future__ import annotations

import functools
import inspect
import weakref
from collections.abc import Callable, Container
from typing import Any

from .._running import prefix_of, running
from .._values._schema import lacks_version
from ._caller_defaults import evaluated
from ._parameters import taking_names

_Key = tuple[str, str]  # "command" or "query", and the name that callers use.

# Each wrapper, with the newer versions that it overrides.
_dispatchers: weakref.WeakKeyDictionary[Callable[..., Any], set[int]] = weakref.WeakKeyDictionary()

_taking_names = functools.lru_cache(maxsize=1024)(taking_names)


def dispatch_versions(kind: type, outdated: Container[_Key] = ()) -> None:
    """Wraps each method of a class that has several versions, or whose active version is newer than the class's."""
    for key, attributes in _versions_of(kind).items():
        if len(attributes) == 1 and key not in outdated:
            continue
        for version, attribute in attributes.items():
            # Wrap the method in the class that defines it, so that super() finds the wrapper too.
            owner = next(base for base in kind.__mro__ if attribute in vars(base))
            function = vars(owner)[attribute]
            if inspect.isfunction(function) and function not in _dispatchers:
                inherited = {v for v, other in attributes.items() if v > version and hasattr(owner, other) and other not in vars(owner)}
                setattr(owner, attribute, _dispatcher(function, key, version, inherited))


@functools.lru_cache(maxsize=1024)
def _versions_of(kind: type) -> dict[_Key, dict[int, str]]:
    """Returns the attribute of each version of each command and query."""
    found: dict[_Key, dict[int, str]] = {}
    for attribute, function in inspect.getmembers(kind, inspect.isfunction):
        mark = getattr(function, "__oarlock__", None)
        if mark is not None and mark.kind in ("command", "query"):
            found.setdefault((mark.kind, mark.name or attribute), {})[mark.version] = attribute
    return found


def keep_dispatching(function: Any, wrapper: Any) -> None:
    """Lets a wrapper take the place of ``function``, which may run another version."""
    if function in _dispatchers:
        _dispatchers[wrapper] = _dispatchers[function]


def _active_version(instance: Any, kind: str, name: str) -> int:
    """Another instance of a part's class, such as a copy, follows that part. An object of any other class is not in the
    schema, and runs its newest version."""
    if running.root is not None and running.group is not None:
        prefix = prefix_of(instance)
        prefixes = [p.prefix for p in running.root[0].parts if p.kind is type(instance)] if prefix is None else [prefix]
        active = max((running.group.versions.get((kind, p + name), 0) for p in prefixes), default=0)
        if active or prefix is not None:  # Ignore an inactive part for other instances, because older programs lack it.
            return active
    return max(_versions_of(instance.__class__).get((kind, name), {}), default=0)


def _dispatcher(function: Callable[..., Any], key: _Key, version: int, inherited: set[int]) -> Callable[..., Any]:
    """``inherited`` holds the newer versions in base classes. The function overrides them, and reaches them by super()."""
    signature = inspect.signature(getattr(function, "__oarlock_sent_as__", function))
    kind, name = key

    def run_active(self: Any, active: int, arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        attributes = _versions_of(self.__class__).get(key, {})
        if active <= version:
            return function(self, *arguments, **named)
        if active not in attributes:
            running.mismatch = lacks_version(type(self), name, active)
            raise running.mismatch
        try:
            bound = signature.bind(self, *arguments, **named)
        except TypeError:  # No proxy could send these arguments, so only the method itself can accept or refuse them.
            return function(self, *arguments, **named)
        bound.apply_defaults()  # A proxy also sends these defaults, and all arguments by name.
        values = {each: evaluated(each, value) for each, value in list(bound.arguments.items())[1:]}
        invoke = _taking_names(method := getattr(type(self), attributes[active]))
        return getattr(self, attributes[active])(**values) if invoke is method else invoke(self, **values)

    @functools.wraps(function)
    def dispatch(self: Any, /, *arguments: Any, **named: Any) -> Any:
        outer = running.entered
        if running.rules.calls_named_version or (id(self), kind, name) in outer:  # A new version may call the one that it replaces.
            return function(self, *arguments, **named)
        if (active := _active_version(self, kind, name)) in inherited:
            return function(self, *arguments, **named)
        try:
            running.entered = (*outer, (id(self), kind, name))
            return run_active(self, active, arguments, named)
        finally:
            running.entered = outer

    _dispatchers[dispatch] = inherited
    return dispatch
