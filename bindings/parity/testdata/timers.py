"""Runs the script of timers_test.go from standard input, and prints a line for each event."""

from __future__ import annotations

import io
import json
import logging
import sys
from typing import Any

import oarlock
from oarlock._levels import LEVEL_MAX
from oarlock._msgpack import pack, unpack

Step = tuple[str, str, str, int]

FIELDS, KEYS = ["Leases", "Alarms", "Added"], ["", "a", "b", "c", "é"]


@oarlock.replicated
class First:
    def __init__(self) -> None:
        self.leases = oarlock.Timers()
        self.alarms = oarlock.Timers()
        self.plans: oarlock.Table[str, list[Step]] = oarlock.Table()
        self.fired = ""

    def perform(self, steps: list[Step]) -> None:
        for action, field, key, seconds in steps:
            if action == "fail":
                raise IndexError
            if (timers := getattr(self, field.lower(), None)) is None:
                continue
            if action == "set":
                timers.set(key, seconds)
            else:
                timers.stop(key)

    def ring(self, field: str, key: str) -> None:
        self.fired += f"{field}/{key}@{oarlock.log_index()},{round(oarlock.cluster_time() * 1e9)};"
        self.perform(self.plans.get(key, []))

    @oarlock.command
    def run(self, steps: list[Step], key: str, plan: list[Step]) -> None:
        self.plans[key] = plan
        self.perform(steps)

    @oarlock.query
    def describe(self) -> str:
        text = self.fired
        for field in FIELDS:
            for key in KEYS:
                if (timers := getattr(self, field.lower(), None)) is not None and (seconds := timers.remaining(key)) is not None:
                    text += f" {field}/{key}={round((oarlock.cluster_time() + seconds) * 1e9)}"
        return text

    @oarlock.on_timer("leases")
    def on_lease(self, key: str) -> None:
        self.ring("Leases", key)

    @oarlock.on_timer("alarms")
    def on_alarm(self, key: str) -> None:
        self.ring("Alarms", key)


@oarlock.replicated(version=2)
class Second(First):
    def __init__(self) -> None:
        super().__init__()
        self.added = oarlock.Timers()

    @oarlock.on_timer("added")
    def on_added(self, key: str) -> None:
        self.ring("Added", key)

    @oarlock.migration(to=2)
    def begin(self) -> None:
        self.added.set("a", 1)


def encode(command: dict[str, Any]) -> bytes:
    steps, plan = ([list(step.values()) for step in command[name]] for name in ("Steps", "Plan"))
    return pack({"Method": "run", "Args": {"Steps": steps, "Key": command["Key"], "Plan": plan}})


def announce(replica: oarlock.Replica, items: list[str], version: int) -> oarlock.Replica:
    replica._set_level(LEVEL_MAX)
    replica.set_schema(items, legacy=False)
    replica.set_version(version)
    return replica


def main() -> None:
    logging.getLogger("oarlock").setLevel(logging.ERROR)  # Timers fail on purpose.
    replica = oarlock.Replica(First)
    items, version = replica.schema(), 1
    announce(replica, items, version)
    for event in json.load(sys.stdin):
        entry, kind, refusal = oarlock.Entry(event["Index"], 1, event["Time"], encode(event["Command"])), event["Kind"], ""
        if kind == "command":
            refusal = unpack(replica.apply(entry))[0]
        elif kind == "clock":
            replica.expire(entry.index, entry.time)
        elif kind == "activate":
            items, version = replica.schema(), 2
            replica.change_schema(items)
            replica.migrate(version, entry)
        else:
            replica.snapshot(snapshot := io.BytesIO())
            replica = announce(oarlock.Replica(Second if kind == "upgrade" else type(replica.state)), items, version)
            replica.restore(io.BytesIO(snapshot.getvalue()))
        state = unpack(replica.query(pack({"Method": "describe", "Args": {}})))[1]
        sys.stdout.write(f"refused={json.dumps(bool(refusal))} next={replica.next_due() or 0} {state}\n")


if __name__ == "__main__":
    main()
