"""The processes that run generated programs. They also work with the package of release 0.5.0."""

from __future__ import annotations

import io
import json
import random
import sys
from typing import Any, Optional

from generated_classes import Program, random_root

import oarlock

GENERATIONS = 3


def program_of(seed: int, generation: int, ordinary: bool) -> Program:
    """With ``ordinary``, most programs have ordinary classes in place of nested dataclasses."""
    rng = random.Random(seed)
    root, rare = random_root(rng, GENERATIONS, domain=True), rng.choice([0, 0, 0.02, 0.2])
    return Program(root, generation, rare, plain=rng.random() < 0.5, ordinary=ordinary and (seed + generation) % 4 != 3)


def _started(program: Program, level: int, stored: Optional[dict[str, Any]]) -> oarlock.Replica:
    replica = oarlock.Replica(program.kind)
    replica.set_schema(None, True)
    replica._set_level(level)
    replica.set_schema(stored["schema"] if stored else replica.schema(), False)
    if stored:
        replica.restore(io.BytesIO(bytes.fromhex(stored["snapshot"])))
    return replica


def _observed(program: Program, replica: oarlock.Replica) -> dict[str, Any]:
    replica.snapshot(data := io.BytesIO())
    hashes = [replica.state_hash(), replica._inspection()["attribute_hash"]]
    return {"schema": replica.schema(), "snapshot": data.getvalue().hex(), "hashes": hashes, "state": ascii(program.describe(replica.state))}


def _steps(seed: int, generation: int, ordinary: bool, stored: Optional[dict[str, Any]]) -> list[dict[str, Any]]:
    level = 2 if seed % 5 else 1
    if stored:
        old = program_of(seed, generation - 1, ordinary)
        restored = _observed(old, _started(old, level, stored))
        assert (restored["state"], restored["hashes"]) == (stored["state"], stored["hashes"]), f"seed {seed}"
    program, steps = program_of(seed, generation, ordinary), []
    try:
        replica = _started(program, level, stored)
    except TypeError as refusal:
        assert "keep a field that declares this class" in str(refusal), f"seed {seed}"
        return []
    for step in range(4):
        if step == 2:
            replica.change_schema(replica.schema())
        result = replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["change"].encode_call((4 * generation + step,), {})))
        steps.append({"result": result.hex(), **_observed(program, replica)})
    return steps


def run_generation(generation: int, ordinary: bool) -> None:
    """Reads the last step of the previous process for each seed, and prints the steps of this one."""
    print(json.dumps({seed: _steps(int(seed), generation, ordinary, stored) for seed, stored in json.load(sys.stdin).items()}))


def serve(seed: int, config: str, server: int) -> None:
    """Runs a server with dataclasses until the standard input ends."""
    with oarlock.Server(oarlock.Config.load(config), server, oarlock.Replica(program_of(seed, 0, False).kind)):
        sys.stdin.read()
