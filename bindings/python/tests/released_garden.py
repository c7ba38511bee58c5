"""The application that wrote garden.zip and garden.json in internal/compat/testdata. It must run on 0.11.0, and behave as it
did then. Its classes have what level 3 stores differently. With a directory as its argument, it writes both files there."""

import contextlib
import datetime
import enum
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Optional

import pydantic

import oarlock

TIMEOUT = 120


class Soil(enum.Enum):
    """No annotation names this class."""

    CLAY = 1
    SAND = 2


@oarlock.replicated
class Beds:
    """It is atomic by default."""

    def __init__(self) -> None:
        self.beds: oarlock.Table[int, str] = oarlock.Table()
        self.watered: Optional[datetime.datetime] = None

    @oarlock.command
    def sow(self, number: int) -> str:
        self.beds[number] = repr(self.watered)
        self.watered = pydantic.TypeAdapter(datetime.datetime).validate_python(f"2031-05-{number:02}T07:08:09+05:30")
        if number % 3 == 0:
            raise ValueError("the bed is frozen")
        return repr(list(reversed(self.beds)))

    @oarlock.query
    def show(self) -> list[str]:
        return [repr(self.watered), *map(repr, self.beds.items())]


@oarlock.replicated
class Notes:
    def __init__(self) -> None:
        self.notes: list[Any] = []

    @oarlock.command
    def sow(self, number: int) -> str:
        self.notes.append((number, Soil(1 + number % 2)))
        return repr(self.notes[-2:])

    @oarlock.query
    def show(self) -> list[str]:
        return [repr(note) for note in self.notes]


class Wrapper(oarlock.StateMachine):
    """The snapshot of its class records the level."""

    def __init__(self) -> None:
        self.replica = oarlock.Replica(Notes)
        self.model = self.replica.model

    def apply(self, entry: oarlock.Entry) -> bytes:
        return self.replica.apply(entry)

    def query(self, request: bytes) -> bytes:
        return self.replica.query(request)

    def state_hash(self) -> int:
        return self.replica.state_hash()

    def snapshot(self, writer: Any) -> None:
        self.replica.snapshot(writer)

    def restore(self, reader: Any) -> None:
        self.replica.restore(reader)


MACHINES = {"class": lambda: oarlock.Replica(Beds), "wrapped": Wrapper}


@contextlib.contextmanager
def serving(directory: Path, port: int, machine: Any) -> Iterator[oarlock.Node]:
    with oarlock.Node(oarlock.NodeOptions(directory / "data", cluster="garden", members={1: f"127.0.0.1:{port}"}), 1, machine) as node:
        node.wait_ready(TIMEOUT)
        yield node


def sow(node: oarlock.Node, machine: Any, numbers: range) -> list[str]:
    return [node.propose(machine.model.methods["sow"].encode_call((number,), {}), TIMEOUT).hex() for number in numbers]


def continued(kind: str, directory: Path, port: int) -> dict[str, Any]:
    """Starts a store, or a restore.backup, and executes further commands."""
    machine = MACHINES[kind]()
    with serving(directory, port, machine) as node:
        stored = node.query(machine.model.methods["show"].encode_call((), {}), TIMEOUT).hex()
        stored_hash = machine.state_hash()
        results = sow(node, machine, range(11, 14))
    return {"stored": stored, "results": results, "hash": stored_hash}


def record(to: Path, port: int = 4686) -> None:
    """Each kind has a store with entries after its snapshot, and a backup of the same state."""
    with tempfile.TemporaryDirectory() as temporary:
        kept = Path(temporary, "kept")
        for kind, new in MACHINES.items():
            live = Path(temporary, kind)
            with serving(live, port, machine := new()) as node:
                sow(node, machine, range(1, 6))
                node.backup(Path(temporary, kind + ".backup"), timeout=TIMEOUT)  # It takes a snapshot.
                sow(node, machine, range(6, 11))
                shutil.copytree(live, kept / kind / "store", ignore=shutil.ignore_patterns("reserve*"))
                (kept / kind / "backup" / "data").mkdir(0o700, parents=True)
                node.backup(kept / kind / "backup" / "data" / "restore.backup", timeout=TIMEOUT)
        shutil.make_archive(str(to / "garden"), "zip", kept)
        outcomes = {kind: continued(kind, kept / kind / "store", port) for kind in MACHINES}
        (to / "garden.json").write_text(json.dumps(outcomes, indent=1) + "\n")


if __name__ == "__main__":
    import released_garden  # Snapshots name the module of Soil, which must not be __main__.

    released_garden.record(Path(sys.argv[1]))
