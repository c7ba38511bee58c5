"""Makes random and damaged calls of methods with generated types. It also runs with the package of release 0.4.0."""

from __future__ import annotations

import copy
import dataclasses
import datetime
import decimal
import functools
import random
import re
import sys

import pydantic
from generated_classes import SCALARS, Member, Program, Record, random_root

import oarlock
from oarlock._msgpack import pack, unpack

OTHERS = [None, True, 0, -40, 1 << 40, 1 << 70, 2.0, "", "ä" * 20, b"", [1, 2], {"a": None}]
# These are at the edges of the generated cases.
EDGES = [
    127, 128, 256, 65535, 65536, 2**30 - 1, 2**30, -1, -32, *("x" * n for n in (31, 32, 230, 251, 255, 256, 257, 1025)), "é" * 128, "\ud800",
    b"x" * 255, b"x" * 256, b"x" * 257, decimal.Decimal("NaN"), decimal.Decimal("1" * 199), decimal.Decimal("1" * 250), decimal.Decimal("1E-9"),
    datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc), datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone(datetime.timedelta(), "Z")),
]  # fmt: skip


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
        return [changed(rng, item) for item in plain * rng.choice([1] * 12 + [0, 2])]
    if type(plain) is not dict:
        return plain
    items = [(key, changed(rng, item)) for key, item in plain.items() if rng.random() < 0.95]
    if rng.random() < 0.1:
        rng.shuffle(items)
    return dict(items + [("Other", 1)] * (rng.random() < 0.05))


def edged(rng: random.Random, program: Program, value):
    """Returns a copy with values at the edges, long containers, unset fields, and perhaps several errors."""
    if rng.random() < 0.03:
        return rng.choice(OTHERS)
    if type(value) in (list, tuple):
        return type(value)(edged(rng, program, item) for item in value) * (16 if rng.random() < 0.1 else 1)
    if type(value) is dict:
        return {rng.choice([key] * 20 + [True, "\ud800"]): edged(rng, program, item) for key, item in value.items()}
    if type(value) in program.classes.values() and hasattr(value, "__dict__"):
        value = copy.copy(value)
        vars(value).update({name: edged(rng, program, item) for name, item in vars(value).items()}, **{"other": 1} if rng.random() < 0.05 else {})
        getattr(value, "model_fields_set", set()).discard(rng.choice(list(vars(value))))
        return value
    if type(value) is str and rng.random() < 0.2:
        return "\udc80"
    return rng.choice([edge for edge in EDGES if type(edge) is type(value)] + [value])


def as_query(command: bytes) -> bytes:
    """Turns a call of putN into one of the query getN."""
    return b"\x83" + command[1:].replace(b"put", b"get", 1) + pack({"Page": 1 << 20})[1:]


def _root(rng: random.Random, domain: bool) -> Record:
    """Adds containers of a class with common types, which a random root seldom has."""
    root, shapes = random_root(rng, 2, domain), [str, *rng.sample(list(SCALARS), 3), ("optional", ("list", str))]
    row = Record("Row", [Member(f"cell{n}", shape) for n, shape in enumerate(shapes)], {}, False, pydantic.BaseModel if domain else None)
    key = rng.choice([cls for cls in SCALARS if cls not in (float, bool)])
    root.members += Member("rows", ("list", row)), Member("index", ("dict", key, ("optional", row)))
    return root


def _methods(program, shape, by_name):
    def put(self, value, count=1):
        self.last = repr((program.describe(value), count))
        return value

    def get(self, value, count=1):
        return repr((program.describe(value), count)), value

    def make(self, key):
        return program.value(shape, key, 0.2)

    @functools.wraps(put)
    def wrapper(self, **named):
        return put(self, **named)

    hint = program._hint(shape)
    put.__annotations__ = wrapper.__annotations__ = {"value": hint, "count": int, "return": hint}
    get.__annotations__ = {**put.__annotations__, "return": tuple[str, hint]}
    make.__annotations__ = {"key": str, "return": hint}
    return oarlock.command(wrapper if by_name else put), oarlock.query(get), oarlock.command(make)


def without_argument(text: str) -> str:
    """Since 0.10.0, a caller's own error begins with the method and the argument."""
    return re.sub(r"^TypeError: \w+\.\w+\(\w+\): ", "TypeError: ", text)


class Calls:
    """A class with three methods for each type of a generated program: putN and getN take such a value, and makeN returns one."""

    def __init__(self, seed: int, domain: bool = False, ordinary: bool = False) -> None:
        self.rng = random.Random(seed)
        self.program = Program(_root(self.rng, domain), 0, 0, ordinary=ordinary)
        self.shapes = [*self.program.classes, *(member.shape for member in self.program.members(self.program.root))]
        namespace = {}
        for number, shape in enumerate(self.shapes):
            namespace[f"put{number}"], namespace[f"get{number}"], namespace[f"make{number}"] = _methods(self.program, shape, by_name=number % 3 == 2)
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
                value = self.program.value(self.shapes[number], str(step), rare := rng.choice([0, 0, 0, 0.2]))
                if not rare and rng.random() < 0.4:
                    value = edged(rng, self.program, value)
                method, arguments = methods[f"put{number}"], rng.choice([(value,), (value, step * 99), (value, step * 99), (value, "one")])
            encoded, command = without_argument(outcome(method.encode_call, arguments, {})), None
            if encoded.startswith(("b'", 'b"')):
                command = method.encode_call(arguments, {})
                other = pack({"Method": method.name, "Args": changed(rng, unpack(command)["Args"])})
                command = rng.choice([command, command, other, damaged(rng, command)])
            yield method, encoded, command


def execute(replica, index: int, command: bytes):
    """Returns all that can be observed of the admission and the execution of a command, and of the same call as a query."""
    admitted, result = outcome(replica.admit, command), outcome(replica.apply, oarlock.Entry(index, 1, index, command))
    return admitted, result, outcome(replica.query, as_query(command)), replica.state.last, replica._time


def print_history(seeds: int, domain: bool) -> None:
    for name, module in list(sys.modules.items()):  # Its folder differs between releases.
        if name.endswith("._sent_values"):  # Logs also have the calls that today's callers refuse.
            module._require_whole = lambda *_: None
    for seed in range(seeds):
        calls = Calls(seed, domain and seed % 2 == 1)
        replicas = [calls.replica(level) for level in (0, 1, 2)]
        for index, (_, encoded, command) in enumerate(calls.generate(150), 2):
            print(ascii([seed, encoded, command and [execute(replica, index, command) for replica in replicas]]))
