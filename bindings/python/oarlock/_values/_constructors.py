"""Runs the constructors of restored objects, for what a snapshot lacks, and undoes their changes to the stored values."""

from __future__ import annotations

import logging
from typing import Any, Optional

from .._failures import LOCAL_FAILURES
from ._codecs import initial_value
from ._objects import Undo, set_attribute, set_attributes
from ._types import Field, Type

log = logging.getLogger("oarlock")

Unconstructed = tuple[Type, Any, dict[str, Any], list[Field]]  # An instance with its stored values and its missing fields.


def run_constructors(objects: list[Unconstructed], ordinary: tuple[type, ...]) -> None:
    """The outermost object comes last, if it has a constructor. ``ordinary`` is as for Undo."""
    if not objects:
        return
    t, last, values, _ = objects[-1]
    hidden = _assigned_first(t, values)
    reachable = [value for name, value in values.items() if name not in hidden]
    undo, failed = Undo([*(instance for _, instance, _, _ in objects[:-1]), *reachable], ordinary), {}
    for t, instance, values, missing in objects:
        for name in hidden if instance is last else ():
            instance.__dict__.pop(name, None)
        if (error := _construct(t, instance, values, missing)) is not None:
            failed[t.where] = error
    undo.run()
    for where, error in failed.items():
        log.warning("%s was restored although its constructor failed for the stored fields: %r", where, error)


def _assigned_first(t: Type, values: dict[str, Any]) -> set[str]:
    """Returns the fields that the constructor of a plain outermost class cannot read before it assigns them. It runs
    without their stored values, so these need no copy."""
    if t.path != "state" or hasattr(t.cls, "__post_init__") or any(field.init for field in t.fields):
        return set()
    return {name for name in t.keys if name in values and not hasattr(t.cls, name)}


def _construct(t: Type, instance: Any, values: dict[str, Any], missing: list[Field]) -> Optional[Exception]:
    """Runs a constructor for the attributes and fields that the snapshot lacks. Returns its exception: commands may
    have given the fields values that the constructor refuses, and the snapshot must still open."""
    arguments = {field.name: values[field.name] for field in t.fields if field.init and field.name in values}
    if missing:
        arguments.update((field.name, initial_value(field)) for field in missing if field.init and field.default is None)
    failure = None
    try:
        instance.__init__(**arguments)
    except LOCAL_FAILURES:
        raise
    except Exception as error:
        failure = error
    set_attributes(instance, values)
    for field in missing:
        if not hasattr(instance, field.name):
            set_attribute(instance, field.name, initial_value(field))
    return failure
