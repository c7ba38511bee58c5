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
from typing import Any

from ._functions import unwrap
from ._inference import Program
from ._refusals import Finding
from ._search import Body, Search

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
    for command in program.commands:
        search = Search(program)
        search.enter(command)
        named = set()
        for called, arguments, field, caller in search.reached:
            if not _varies(called, arguments) or (called, field) in named:
                continue
            named.add((called, field))
            source = called.__qualname__
            place = "" if field or caller in (None, unwrap(command.function)) else f". The call is in {caller.__qualname__}"
            cause = f"takes {field} from a default factory that calls {source}" if field else f"calls {source}"
            cure = f"set {field} from it by name" if field else "use that"
            advice = (
                f"take the value as an argument with the default oarlock.from_caller(lambda: {source}(...)), and {cure}. "
                "If a cluster already runs this command, keep it and add one with a new name, because old entries lack the argument"
            )
            if command.kind == "migration":
                advice = "store a constant, and let a command bring the real values as arguments"
            problem = f"the {command.kind} {command} {cause}(), which gives each server another value, so the replicas can diverge"
            yield Finding(str(command), f"{problem}: {advice}{place}")
        for body in search.bodies:
            if body.function.__name__ != "__hash__" and any(_hashes_text(node, body) for node in body.nodes):
                yield Finding(
                    str(command),
                    f"the {command.kind} {command} calls hash() for a text in {body.function.__qualname__}, which gives each process another value, "
                    "so the replicas can diverge: use zlib.crc32 or hashlib",
                )


def _hashes_text(node: ast.AST, body: Body) -> bool:
    is_hash = isinstance(node, ast.Call) and ast.unparse(node.func) == "hash" and "hash" not in body.names and not body.is_logged(node)
    return is_hash and any(value.cls in (str, bytes) for argument in getattr(node, "args", ()) for value in body.of(argument))


def _varies(called: Any, arguments: int) -> bool:
    if type(called) not in (FunctionType, BuiltinFunctionType, MethodType, ClassMethodDescriptorType, type):
        return False
    is_secret = getattr(called, "__module__", None) == "secrets" and called.__name__.startswith(("token", "rand"))
    return is_secret or called in _VARYING or arguments < _ARGUMENTS_MIN.get(called, 0)
