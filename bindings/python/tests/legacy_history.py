"""Records what oarlock 0.2.0 does with replicated classes. The recording must never change. It was made with
Python 3.11 in bindings/python:

    mkdir /tmp/old && git -C ../.. archive f1dac12 bindings/python/oarlock | tar -x -C /tmp/old
    PYTHONPATH=/tmp/old/bindings/python python tests/legacy_history.py tests/testdata/replicated-0.2.0.json.gz
"""

from __future__ import annotations

import gzip
import io
import json
import random
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Optional

import oarlock
from oarlock import collections
from oarlock._msgpack import pack


@dataclass
class Box:
    size: float
    tags: list[str] = field(default_factory=list)
    corner: tuple[int, int] = (0, 0)

    def __post_init__(self):
        if self.size < 0:
            raise ValueError("negative size")


@oarlock.replicated
@dataclass
class Depot:
    counts: dict[str, int] = field(default_factory=dict)
    boxes: dict[int, Box] = field(default_factory=dict)
    last_box: Optional[Box] = None
    notes: dict[bytes, Any] = field(default_factory=dict)
    changed_at: float = 0

    @oarlock.command
    def add(self, name: str, count: int = 1) -> int:
        self.counts[name] = self.counts.get(name, 0) + count
        return self.counts[name]

    @oarlock.command(replaces="add", version=2)
    def add_limited(self, name: str, count: int = 1, upper_limit: int = 5) -> int:
        self.counts[name] = min(upper_limit, self.counts.get(name, 0) + count)
        return self.counts[name]

    @oarlock.command
    def take(self, name: str) -> tuple[str, float]:
        self.changed_at = oarlock.cluster_time()  # The refusals below do not undo this.
        if self.counts[name] <= 0:
            raise oarlock.CommandError(b"sold out \xff")
        self.counts[name] -= 1
        return name, self.counts[name]

    @oarlock.command
    def store(self, count: int, box: Box) -> Optional[Box]:
        previous, self.last_box = self.last_box, box
        self.boxes[count] = box
        return previous

    @oarlock.command
    def note(self, raw: bytes, value: Any, names: tuple[str, ...] = ()) -> str:
        self.notes[raw] = (value, names)
        return value  # Most values do not have the declared type of the result.


CLASSES = {kind.__name__: kind for kind in (Depot, *(getattr(collections, n) for n in "Dict Set Queue Counter Lock".split()))}

JUNK = [None, True, -1, 1 << 70, 2.5, "é", b"\xff", [], [1, [2]], {"a": {1: None}}, {1.5: 0}, {"Size": "big"}, {"Colour": 1}]
VALUES = {
    "count": [0, 1, 2, -3, 1 << 62, 1 << 64], "upper_limit": [3, 9], "seconds": [0, 2, 0.5, 30.0], "raw": [b"", b"k"],
    "value": JUNK, "item": JUNK, "default": JUNK, "expected": JUNK[:3], "other": [{}, {"a": 1, "d": [2]}], "names": [[], ["x", "y"]],
    "box": [{"Size": 1}, {"Size": -1.0}, {}, {"Size": 2.5, "Tags": ["t"], "Corner": [1, 2]}, {"Size": 1, "Corner": [1]},
            {"Size": 1, "Colour": 1}],
}  # fmt: skip


def random_command(rng: random.Random, model: Any) -> bytes:
    """Returns a call, which may have wrong arguments or damaged bytes, or a command without a method name."""
    (name, _), method = rng.choice(sorted(model.commands.items()))
    sent = {}
    for argument in method.arguments:
        if rng.random() < 0.93:
            values = JUNK if rng.random() < 0.1 else VALUES.get(argument, "abc")
            sent[argument.title().replace("_", "")] = rng.choice(values)
    odd = rng.randrange(30)
    if odd == 0:
        sent[rng.choice(["Extra", 7])] = 1
    elif odd == 1:
        name = rng.choice(["nothing", "__init__", "copy", 5])
    elif odd < 5:
        versions = rng.choice([model.newest, dict.fromkeys(model.newest, 1), {}, {name: "1"}, None])
        name, sent = "", {"Versions": versions, "Server": rng.choice([1, 2, None]), "Switch": rng.choice([True, False, 1])}
    command = bytearray(pack({"Method": name, "Args": sent}))
    if rng.random() < 0.08 and name:
        command[rng.randrange(len(command))] = rng.choice([0xC1, 0xDD, 0xC9, rng.randrange(256)])
    return rng.choice([bytes(command)] * 30 + [bytes(command[:-1]), bytes(command) + b"\0", b"\x91" * 120, pack([name])])


def record(kind: type, steps: int) -> list[dict[str, Any]]:
    rng, replica, log = random.Random(kind.__name__), oarlock.Replica(kind), []
    first = pack({"Method": "", "Args": {"Versions": dict.fromkeys(replica.model.newest, 1)}})
    for index in range(1, steps + 1):
        command = first if index == 4 else random_command(rng, replica.model)
        result = replica.apply(oarlock.Entry(index, 1, index * 700_000_000, command))
        log.append({"time": index * 700_000_000, "command": command.hex(), "result": result.hex()})
        if index % 20 == 0:
            data, restored = io.BytesIO(), oarlock.Replica(kind)
            try:
                replica.snapshot(data)
            except TypeError:
                log[-1].update(state=repr(replica.state), snapshot=None)
                continue
            restored.restore(io.BytesIO(data.getvalue()))
            log[-1].update(state=repr(replica.state), snapshot=data.getvalue().hex(), restored=repr(restored.state))
    return log


if __name__ == "__main__":
    logs = {name: record(kind, 600 if kind is Depot else 160) for name, kind in CLASSES.items()}
    Path(sys.argv[1]).write_bytes(gzip.compress(json.dumps(logs, indent=0).encode(), mtime=0))
