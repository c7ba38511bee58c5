"""Finds the commands that read a clock or random numbers, in any code that ``_search`` finds."""

from __future__ import annotations

import ast
import datetime
import os
import random
import secrets
import time
import uuid
from collections.abc import Iterator
from types import BuiltinFunctionType, ClassMethodDescriptorType, FunctionType, MethodType
from typing import Any, Optional

from ..._failures import is_application, is_ours
from .._functions import bases_of, resolve
from .._refusals import Finding
from .._source import class_definition_of, module_of
from ._inference import Entrance, Program
from ._logged_values import LoggedValues
from ._search import Body, Reached, Search

_CLOCKS = ((datetime.datetime, "now"), (datetime.datetime, "utcnow"), (datetime.date, "today"))
_VARYING = {
    *(getattr(cls, name) for cls, name in _CLOCKS), *(vars(cls)[name] for cls, name in _CLOCKS), datetime.datetime.today,
    *(getattr(time, name + unit, None) for name in ("perf_counter", "process_time", "thread_time", "clock_gettime") for unit in ("", "_ns")),
    time.time, time.time_ns, time.monotonic, time.monotonic_ns, os.urandom, os.getpid, secrets.choice, secrets.randbits, random.SystemRandom,
    *(getattr(uuid, name) for name in ("uuid1", "uuid4", "uuid6", "uuid7") if hasattr(uuid, name)),
    *(getattr(random, name) for name in random.__all__ if name.islower()),
}  # fmt: skip
# These vary only if they get fewer arguments.
_ARGUMENTS_MIN: dict[Any, int] = {
    time.gmtime: 1, time.localtime: 1, time.ctime: 1, time.asctime: 1, time.strftime: 2, random.Random: 1, getattr(uuid, "uuid8", None): 3,
}  # fmt: skip


def varying_values(program: Program) -> Iterator[Finding]:
    """Explains each value that differs between servers."""
    logged = LoggedValues(program)
    for command in program.commands:
        search = Search(program)
        logged.add(search.enter(command), search.bodies)
        named = set()
        for reached in search.reached:
            called, field = reached.called, reached.field
            if not _varies(called, reached.arguments) or (called, field) in named:
                continue
            call = _written_call(reached)
            if call and reached.site and called != random.shuffle and logged.is_only_logged(call, reached.site[0]):
                continue
            named.add((called, field))
            cause = f"takes {field} from a default factory that calls" if field else "calls"
            factory = _factory_for(call, reached.site[0].variables) if call and reached.site else _name_of(called) if field else ""
            if factory.startswith("__attr_factory"):  # The source is that of a constructor which attrs has generated.
                factory = _name_of(called)
            place = reached.site[0].place(reached.site[1]) if reached.site else ""
            yield _explain(command, f"{cause} {called.__qualname__}()", factory, field, place)._replace(detail=field or called.__name__)
        for cls, name in dict.fromkeys(search.omitted):
            for call, file in _calls_in_default(cls, name, program):
                field = f"{cls.__name__}.{name}"
                cause = f"takes {field} from a default that calls {ast.unparse(call)} at the import"
                yield _explain(command, cause, _factory_for(call, set()), field, f"{file}:{call.lineno}")._replace(detail=field)
        for body in search.bodies:
            hashes = [node for node in body.nodes if body.function.__name__ != "__hash__" and _hashes_text(node, body)]
            for node in [node for node in hashes if not logged.is_only_logged(node, body)][:1]:
                yield Finding(
                    str(command),
                    f"the {command.kind} {command} calls hash() for a text, which gives each process another value, "
                    f"so the replicas can diverge: use zlib.crc32 or hashlib. See {body.place(node)}",
                    "hash",
                )


def _explain(command: Entrance, cause: str, factory: str, field: str, place: str) -> Finding:
    default = f" with the default oarlock.from_caller({factory})" if factory else ""
    cure = f"set {field} from it by name" if field else "use that"
    advice = (
        f"take the value as an argument{default}, and {cure}. "
        "If a cluster already runs this command, keep it and add one with a new name, because old entries lack the argument"
    )
    if command.kind in ("migration", "timer"):
        advice = "store a constant, and let a command bring the real values as arguments"
    problem = f"the {command.kind} {command} {cause}, which gives each server another value, so the replicas can diverge"
    return Finding(str(command), f"{problem}: {advice}" + (f". See {place}" if place else ""))


def _written_call(reached: Reached) -> Optional[ast.Call]:
    """Returns the call in the source, unless other code makes it, as for a default factory or a key."""
    if reached.site is None:
        return None
    body, node = reached.site
    return node if isinstance(node, ast.Call) and resolve(node.func, body.names) is reached.called else None


def _factory_for(call: ast.Call, variables: set[str]) -> str:
    """Returns the argument for ``from_caller``, or "" if the call needs what only the command knows."""
    if any(isinstance(node, ast.Name) and node.id in variables for node in ast.walk(call)):
        return ""
    return f"lambda: {ast.unparse(call)}" if call.args or call.keywords else ast.unparse(call.func)


def _name_of(function: Any) -> str:
    name = str(function.__qualname__)
    return f"time.{name}" if getattr(time, name, None) is function else name.replace("Random.", "random.")


def _calls_in_default(cls: type, name: str, program: Program) -> Iterator[tuple[ast.Call, str]]:
    """Yields the varying calls in a default such as ``at: datetime = datetime.now()``, each with its file."""
    for base in bases_of(cls):
        module = module_of(base)
        file, package = module.get("__file__"), module.get("__name__", "")
        if not file or is_ours(package) or not is_application(package, file, program.packages):
            continue
        definition = class_definition_of(base)
        if definition is None:  # It may override the default.
            return
        for statement in getattr(definition, "body", ()):
            if isinstance(statement, ast.AnnAssign) and statement.value and ast.unparse(statement.target) == name:
                nodes = list(ast.walk(statement.value))
                later = {inner for node in nodes if isinstance(node, ast.Lambda) for inner in ast.walk(node)}
                calls = (node for node in nodes if isinstance(node, ast.Call) and node not in later)
                yield from ((call, file) for call in calls if _varies(resolve(call.func, module), len(call.args) + len(call.keywords)))
                return


def _hashes_text(node: ast.AST, body: Body) -> bool:
    is_hash = isinstance(node, ast.Call) and ast.unparse(node.func) == "hash" and "hash" not in body.names and not body.is_logged(node)
    return is_hash and any(value.cls in (str, bytes) for argument in getattr(node, "args", ()) for value in body.of(argument))


def _varies(called: Any, arguments: int) -> bool:
    if type(called) not in (FunctionType, BuiltinFunctionType, MethodType, ClassMethodDescriptorType, type):
        return False
    is_secret = getattr(called, "__module__", None) == "secrets" and called.__name__.startswith(("token", "rand"))
    return is_secret or called in _VARYING or arguments < _ARGUMENTS_MIN.get(called, 0)
