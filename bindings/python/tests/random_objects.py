"""Makes random states of instances of subclasses, of objects with attributes that are not fields, and of objects whose
defaults stay in their class. It also runs with the packages of releases from 0.6.0."""

from __future__ import annotations

import datetime
import io
import linecache
import random
import re
import sys
import threading
import types
import zlib

from generated_calls import EDGES, outcome
from generated_classes import RARE, SCALARS
from one_replica import snapshot_of, start

import oarlock

# A line that ends with "new" or "old" is only in that program.
SOURCE = """
import dataclasses, functools, oarlock
from dataclasses import dataclass, field
from typing import Any, Optional, Union
from generated_classes import Colour

@dataclass(frozen=True)
class Unit:
    size: int = 1
    def __post_init__(self):
        object.__setattr__(self, "half", 0.5)

@dataclass({slots})
class Event:
    number: int = 0
    price: float = 1.5
    text: str = ""  # old
    title: str = ""  # new
    added: int = 0  # new

@dataclass({slots})
class Click(Event):
    link: Any = {0}
    tags: list[str] = field(default_factory=list)
    late: Any = field(init=False, default={1})
    added: int = {added}  # new

@dataclass
class Drag(Click):
    unit: Unit = Unit(7)
    def __post_init__(self):
        self.length = {2}
    @functools.cached_property
    def cached(self):
        return 1
    @property
    def fixed(self):
        return 1

@dataclass
class Failure(Exception):
    code: int = 0

def hidden():
    @dataclass
    class Hidden(Event):
        pass
    return Hidden()

@dataclass
class Order:
    price: float = 2.5
    link: Any = None
    event: Optional[Event] = None
    state: str = field(init=False, default="open")
    added: int = 0  # new
    hits = 0
    def __post_init__(self):
        self.total = {3}
        self.memo = None
        self.text = {4}  # old
        self.title = {4}  # new
        self.{fresh} = 5  # new

@dataclass
class Rush(Order):
    fee: Any = {5}

class Task:
    done: bool = False
    price: float = 1
    link: Any = {6}
    added: int = 0  # new
    def __init__(self, name: str = "task"):
        self.name = name

class Chore(Task):
    done: bool = True
    room: Any = {7}

@oarlock.replicated(
    local=["Order.memo"], strict={strict},
    renamed={{"Event.text": "title", "Order.text": "title"}},  # new
)
@dataclass
class State:
    first: list[Any] = field(default_factory=list)
    events: list[Event] = field(default_factory=list)
    orders: dict[int, Order] = field(default_factory=dict)
    tasks: list[Task] = field(default_factory=list)
    index: list[{indexed}] = field(default_factory=list)
    colour: Colour = Colour.RED
    @oarlock.command
    def mark(self) -> None:
        self.events[0].mark = self.events[0].zone = 1
"""
CONSTANTS = ["0", "0.0", "1", "True", "None", "''", "'x' * 300", "(1, 2)", "Colour.RED"]
NAMES = ["mark", "zone", "hits", "unused", "text", "link", "price", "added", "late", "room", "done", "cached", "__orig_class__"]
FLAT = [*EDGES, *[value for values in SCALARS.values() for value in values], *[0, 0.0, -0.0, 1, True, False, None, ""] * 5]
UNSTORABLE = [object(), threading.Lock(), datetime.datetime(2030, 1, 1, fold=1)]


def programs(rng):
    """Returns the modules of an old and a new program. Only the classes of the new one can be found by their names."""
    source = SOURCE.format(
        *rng.choices(CONSTANTS, k=8), added=rng.randrange(2), strict=rng.random() < 0.2, fresh=rng.choice(["fresh", "added"]),
        slots="slots=True" if rng.random() < 0.2 and sys.version_info >= (3, 10) else "",
        indexed=rng.choice(["Event", "Order", "Task", "Chore", "Unit", "Union[Order, Event, int]"]),
    )  # fmt: skip
    modules = []
    for other in ("# new\n", "# old\n"):
        lines = [line for line in source.splitlines(keepends=True) if not line.endswith(other)]
        linecache.cache["random_program.py"] = 0, None, lines, "random_program.py"
        module = sys.modules["random_program"] = types.ModuleType("random_program")
        exec(compile("".join(lines), "random_program.py", "exec", dont_inherit=True), vars(module))
        modules.append(module)
    return modules


def fill(rng, program, state):
    """Replaces the objects of a state, and returns them. They are few, because one unusual object can hide a fault."""

    def some(*classes):
        return [rng.choice(classes)() for _ in range(rng.randrange(3))]

    state.first, state.index = [], []
    state.events = [program.Click(), *some(program.Event, program.Click, program.Drag, program.Drag)]
    state.orders = dict(enumerate(some(program.Order, program.Order, program.Rush)))
    state.tasks = some(program.Task, program.Chore)
    return [*state.events, *state.orders.values(), *state.tasks]


def nested(rng):
    """Returns a value whose depth is close to the limit of a snapshot."""
    value = 0
    for _ in range(rng.randrange(144, 148)):
        value = [value]
    return value


def change(rng, program, state, objects):
    """Shares or moves an object, or sets or deletes an attribute."""
    owner, other, action = rng.choice(objects), rng.choice(objects), rng.random()
    if action < 0.25:
        new = rng.choice([program.Order, program.Task, program.Drag, program.Unit] * 3 + [program.Failure, program.hidden])()
        objects.append(new)
        rng.choice([state.first, state.events, state.index, state.index]).insert(rng.randrange(2), rng.choice([owner, new]))
        return
    own = vars(owner) if hasattr(owner, "__dict__") else {}
    name = rng.choice(rng.choice([list(own) or NAMES, NAMES]))
    rare = [other, other, rng.choice(RARE)(other), rng.choice(RARE)(1), rng.choice(UNSTORABLE), state.events, program.Unit(), program.Order()]
    if action < 0.3:
        own.pop(name, None)
    elif action < 0.33:
        own["fixed"] = 2
    elif action < 0.38 and "cached" not in own:
        own[rng.choice(["link", "mark"])] = nested(rng)
    elif hasattr(owner, name) or hasattr(owner, "__dict__"):
        object.__setattr__(owner, name, rng.choice(FLAT if action < 0.75 else rare))


def history(seed, kind=oarlock.Replica):
    """Yields the hashes, problems and snapshots of random states, also after a restore and an activation."""
    rng = random.Random(seed)
    old, program = programs(rng)
    items = kind(rng.choice([old, program, program]).State).schema()
    replica, restored = (start(kind(program.State), items) for _ in range(2))

    def observed(replica):
        state_hash, status = outcome(replica.state_hash), replica._inspection()
        return state_hash, [status[key] for key in ("problems", "notes", "attribute_hash", "unhashed")], outcome(snapshot_of, replica)

    for _ in range(12):
        objects = fill(rng, program, replica.state)
        for _ in range(4):
            change(rng, program, replica.state, objects)
            yield observed(replica)
        yield outcome(lambda: restored.restore(io.BytesIO(snapshot_of(replica)))), observed(restored)
    for instance in fill(rng, program, replica.state):
        instance.added = 0
    yield outcome(replica.change_schema, replica.schema()), observed(replica)


def print_histories(seeds):
    for seed in seeds:
        for step, observed in enumerate(history(seed)):
            text = re.sub(r"docs/[\w/-]+\.md(#[\w-]+)?", "PAGE", ascii(observed))  # A problem names a page, and pages move.
            print(seed, step, zlib.crc32(text.encode()))
