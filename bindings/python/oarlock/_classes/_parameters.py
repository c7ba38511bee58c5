"""A call has all its arguments by name. ``*args`` is one tuple in it, and ``**kwargs`` is one dict."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from inspect import Parameter
from typing import Any, Optional

from ._caller_defaults import CallerDefault

_NAMED = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


def parameters_of(method: Callable[..., Any]) -> list[Parameter]:
    """Returns the parameters after ``self``."""
    return list(inspect.signature(method).parameters.values())[1:]


def are_named(parameters: list[Parameter]) -> bool:
    """Reports whether Python accepts each argument under its name."""
    return all(parameter.kind in _NAMED for parameter in parameters)


def hint_of(parameter: Parameter, hint: Any) -> Any:
    """Returns the type of an argument in a call."""
    if parameter.kind is Parameter.VAR_POSITIONAL:
        return tuple[hint, ...]
    return dict[str, hint] if parameter.kind is Parameter.VAR_KEYWORD else hint


def default_of(parameter: Parameter) -> Optional[Callable[[], Any]]:
    """Returns the ``default`` of an argument's Field."""
    if parameter.kind is Parameter.VAR_POSITIONAL:
        return tuple
    if parameter.kind is Parameter.VAR_KEYWORD:
        return dict
    return None if parameter.default is Parameter.empty or type(parameter.default) is CallerDefault else lambda: parameter.default


def taking_names(method: Callable[..., Any]) -> Callable[..., Any]:
    """Returns a function that takes an instance and the arguments of a call, and runs the method."""
    parameters = parameters_of(method)
    if are_named(parameters):
        return method
    extra = next((parameter.name for parameter in parameters if parameter.kind is Parameter.VAR_KEYWORD), "")

    def call(instance: Any, /, **values: Any) -> Any:
        positional: list[Any] = []
        named = dict(values.get(extra, {}))
        for parameter in parameters:
            value = values.get(parameter.name, parameter.default)
            if parameter.kind in _NAMED:  # An older call has this argument in **kwargs, if a release has named it since.
                value = named.pop(parameter.name, value)
            if parameter.kind is Parameter.VAR_POSITIONAL:
                positional += values.get(parameter.name, ())
            elif parameter.kind is Parameter.VAR_KEYWORD:
                continue
            elif value is Parameter.empty:
                # This text can be part of a replicated result: do not reword it.
                raise TypeError(f"the call lacks the argument {parameter.name}")
            elif parameter.kind is Parameter.KEYWORD_ONLY:
                named[parameter.name] = value
            else:
                positional.append(value)
        return method(instance, *positional, **named)

    return call
