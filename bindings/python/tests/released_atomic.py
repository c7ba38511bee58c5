"""The application that wrote atomic.zip and atomic.json in internal/compat/testdata. It must run on 0.9.0, and behave as it
did then. With a directory as its argument, it writes both files there."""

import contextlib
import dataclasses
import datetime
import json
import shutil
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Optional

from released_tables import TIMEOUT, JournaledReplica, serving

import oarlock


@dataclasses.dataclass
class Visit:
    room: Optional[str]
    guests: list[int]


def program(atomic: bool) -> type:
    @oarlock.replicated(application="visits", strict=True, atomic=atomic)
    class Visits:
        def __init__(self) -> None:
            self.visits: oarlock.Table[tuple[datetime.date, bool], Visit] = oarlock.Table(indexes=["room"])
            self.numbers: list[int] = []

        @oarlock.command
        def book(self, number: int) -> str:
            key = datetime.date(1969, 12, 29) + datetime.timedelta(number % 5), number % 2 == 0
            visit = self.visits.setdefault(key, Visit(None, []))
            visit.room = [None, "east", "west"][number % 3]
            visit.guests.append(number)
            self.numbers.append(number)
            if number % 4 == 3:
                del self.visits[next(iter(self.visits))]
                raise ValueError("the room is closed")
            return repr([key for key, _ in self.visits.range(by="room", reverse=True)])

        @oarlock.query
        def show(self) -> list[str]:
            return [repr(self.numbers), *map(repr, self.visits.items())]

    return Visits


def work(visits: Any, numbers: range) -> None:
    for number in numbers:
        with contextlib.suppress(ValueError):
            visits.book(number)


def continued(directory: Path, port: int) -> dict[str, Any]:
    """Starts the atomic program on a store, and executes further commands."""
    machine = JournaledReplica(program(atomic=True))
    with serving(directory, port, machine) as (_, visits):
        stored = visits.show()
        stored_hash = machine.state_hash()
        work(visits, range(20, 24))
    with serving(directory, port, JournaledReplica(program(atomic=True))) as (_, visits):
        final = visits.show()
    return {"stored": stored, "final": final, "results": machine.results, "hash": stored_hash, "schema": list(machine.schema())}


def record(to: Path, port: int = 4685) -> None:
    """Both folders of the archive have the same state. `log` reaches it through commands that fail before and after the
    activation of atomic commands, and `snapshot` by a restore."""
    with tempfile.TemporaryDirectory() as temporary:
        first, second, kept = (Path(temporary, name) for name in ("first", "second", "kept"))
        without_reserve = shutil.ignore_patterns("reserve*")
        with serving(first, port, JournaledReplica(program(atomic=False))) as (_, visits):
            work(visits, range(8))
            shutil.copytree(first, second, ignore=without_reserve)  # The close would take a snapshot.
        machine = JournaledReplica(program(atomic=True))
        with serving(second, port, machine) as (_, visits):
            deadline = time.monotonic() + TIMEOUT
            while not any("atomic" in item for item in machine._schema.items):
                assert time.monotonic() < deadline, "atomic commands are not activated"
                time.sleep(0.01)
            work(visits, range(8, 16))
            shutil.copytree(second, kept / "log", ignore=without_reserve)
        shutil.copytree(second, kept / "snapshot", ignore=without_reserve)
        shutil.make_archive(str(to / "atomic"), "zip", kept)
        outcomes = {name: continued(kept / name, port) for name in ("log", "snapshot")}
        (to / "atomic.json").write_text(json.dumps(outcomes, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
