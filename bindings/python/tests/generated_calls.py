"""Makes random and damaged calls of methods with generated types. It also runs with the package of release 0.4.0."""

from __future__ import annotations

import dataclasses
import functools
import random
import re

from generated_classes import Program, random_root

import oarlock
from oarlock._msgpack import pack, unpack

OTHERS = [None, True, 0, -40, 1 << 40, 1 << 70, 2.0, "", "ä" * 20, b"", [1, 2], {"a": None}]


def outcome(function, *arguments):
    """Returns the result or the error as a text that does not depend on the process."""
    try:
        text = repr(function(*arguments))
    except RecursionError:
        text = "RecursionError"
    except Exception as error:
        text = f"{type(error).__name__}: {error}"
    return re.sub(r" at 0x[0-9a-f]*", "", text)


def damaged(rng: random.Random, data: bytes) -> bytes:
    at = rng.randrange(len(data))
    return rng.choice([data[:at], data + b"\0", data[:at] + rng.randbytes(1) + data[at + 1 :]])


def changed(rng: random.Random, plain):
    """Returns a plain value in which some values are replaced, and some keys are missing, added or moved."""
    if rng.random() < 0.05:
        return rng.choice(OTHERS)
    if type(plain) is list:
        return [changed(rng, item) for item in plain]
    if type(plain) is not dict:
        return plain
    items = [(key, changed(rng, item)) for key, item in plain.items() if rng.random() < 0.95]
    if rng.random() < 0.1:
        rng.shuffle(items)
    return dict(items + [("Other", 1)] * (rng.random() < 0.05))


def _commands(program, shape, by_name):
    def put(self, value, count=1):
        self.last = repr((program.describe(value), count))
        return value

    def make(self, key):
        return program.value(shape, key, 0.2)

    @functools.wraps(put)
    def wrapper(self, **named):
        return put(self, **named)

    hint = program._hint(shape)
    put.__annotations__ = wrapper.__annotations__ = {"value": hint, "count": int, "return": hint}
    make.__annotations__ = {"key": str, "return": hint}
    return oarlock.command(wrapper if by_name else put), oarlock.command(make)


class Calls:
    """A class with two commands for each type of a generated program: putN takes such a value, and makeN returns one."""

    def __init__(self, seed: int, domain: bool = False) -> None:
        self.rng = random.Random(seed)
        self.program = Program(random_root(self.rng, 2, domain), 0, 0)
        self.shapes = [*self.program.classes, *(member.shape for member in self.program.members(self.program.root))]
        namespace = {}
        for number, shape in enumerate(self.shapes):
            namespace[f"put{number}"], namespace[f"make{number}"] = _commands(self.program, shape, by_name=number % 3 == 2)
        self.kind = oarlock.replicated(dataclasses.make_dataclass("Calls", [("last", str, "")], namespace=namespace))

    def replica(self, level: int):
        replica = oarlock.Replica(self.kind)
        replica.set_schema(None, True)
        if level:
            replica._set_level(level)
            replica.set_schema(replica.schema(), False)
        else:
            replica.apply(oarlock.Entry(1, 1, 0, pack({"Method": "", "Args": {"Versions": replica.model.newest}})))
        return replica

    def generate(self, count: int):
        """Yields each method, the outcome of encoding a call, and a command if there is one."""
        rng, methods = self.rng, self.kind.__oarlock_model__.methods
        for step in range(count):
            number = rng.randrange(len(self.shapes))
            if rng.random() < 0.2:
                method, arguments = methods[f"make{number}"], (str(step),)
            else:
                value = self.program.value(self.shapes[number], str(step), rng.choice([0, 0, 0.2]))
                method, arguments = methods[f"put{number}"], rng.choice([(value,), (value, step * 99), (value, step * 99), (value, "one")])
            encoded, command = outcome(method.encode_call, arguments, {}), None
            if encoded.startswith(("b'", 'b"')):
                command = method.encode_call(arguments, {})
                other = pack({"Method": method.name, "Args": changed(rng, unpack(command)["Args"])})
                command = rng.choice([command, command, other, damaged(rng, command)])
            yield method, encoded, command


def execute(replica, index: int, command: bytes):
    """Returns all that can be observed of the admission and the execution of a command."""
    return outcome(replica.admit, command), outcome(replica.apply, oarlock.Entry(index, 1, index, command)), replica.state.last, replica._time


def print_history(seeds: int) -> None:
    for seed in range(seeds):
        calls = Calls(seed)
        replicas = [calls.replica(level) for level in (0, 1, 2)]
        for index, (_, encoded, command) in enumerate(calls.generate(150), 2):
            print(ascii([seed, encoded, command and [execute(replica, index, command) for replica in replicas]]))
