"""Runs the constructors of restored objects, for what a snapshot lacks, and undoes their changes to the stored values."""

from __future__ import annotations

import dis
import inspect
import logging
from types import FunctionType
from typing import Any, Optional

from .._failures import LOCAL_FAILURES
from ._codecs import initial_value
from ._objects import Undo, attributes_of, set_attribute, set_attributes
from ._optional_attributes import may_test_for
from ._types import Field, Type

log = logging.getLogger("oarlock")

_REACH_SELF = frozenset(("super", "locals", "vars", "eval", "exec", "f_locals"))  # These find self without naming it.

Unconstructed = tuple[Type, Any, dict[str, Any], list[Field]]  # An instance with its stored values and its missing fields.


def run_constructors(objects: list[Unconstructed], ordinary: tuple[type, ...], initial: Any) -> None:
    """The outermost object comes last, if it has a constructor. ``ordinary`` is as for Undo, and ``initial`` is a new state."""
    if not objects:
        return
    t, last, values, _ = objects[-1]
    reachable = () if _only_assigns(t) else values.values()
    undo, failed = Undo([*(instance for _, instance, _, _ in objects[:-1]), *reachable], ordinary), {}
    for t, instance, values, missing in objects:
        error = _construct(t, instance, values, missing)
        if instance is last and (skipped := _skipped_attributes(t, instance, initial)):
            error = _construct_without_fields(t, instance, values, skipped) or error
        if error is not None:
            failed[t.where] = error
    undo.run()
    for where, error in failed.items():
        log.warning("%s was restored although its constructor failed for the stored fields: %r", where, error)


def _only_assigns(t: Type) -> bool:
    """Reports whether a constructor uses its object only as in ``self.name = value``. It then cannot reach the stored
    values, so these need no copy, which would double the time of a restore."""
    cls: Any = t.cls
    if type(cls.__init__) is not FunctionType or cls.__setattr__ is not object.__setattr__ or any(field.init for field in t.fields):
        return False
    code = cls.__init__.__code__
    if not code.co_argcount or code.co_varnames[0] in code.co_cellvars or _REACH_SELF.intersection(code.co_names):
        return False
    own, instructions = code.co_varnames[0], list(dis.get_instructions(code))
    for instruction, following in zip(instructions, instructions[1:]):
        names = instruction.argval if type(instruction.argval) is tuple else (instruction.argval,)  # Python 3.13 joins two loads.
        if "FAST" not in instruction.opname or own not in names:
            continue
        if own in names[:-1] or following.opname != "STORE_ATTR":
            return False
        if inspect.isdatadescriptor(inspect.getattr_static(cls, following.argval, None)):
            return False
    return True


def _skipped_attributes(t: Type, instance: Any, initial: Any) -> set[str]:
    """Returns the attributes of a plain outermost class that its constructor sets only if it finds no stored field.

    A class that allows for a missing attribute may build it from the fields later, so that one must stay missing.
    """
    if t.path != "state" or hasattr(t.cls, "__post_init__") or any(field.init for field in t.fields):
        return set()
    absent = attributes_of(initial).keys() - attributes_of(instance).keys()
    return {name for name in absent if not hasattr(t.cls, name) and not may_test_for(t.cls, name)}


def _construct_without_fields(t: Type, instance: Any, values: dict[str, Any], wanted: set[str]) -> Optional[Exception]:
    """Runs a constructor as release 0.6.0 did, and keeps only the wanted attributes of that run."""
    own = vars(instance)
    kept = dict(own)
    for name in t.keys:
        own.pop(name, None)
    failure = _construct(t, instance, values, [])
    kept.update((name, value) for name, value in own.items() if name in wanted)
    own.clear()
    own.update(kept)
    return failure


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
