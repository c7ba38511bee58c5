"""A program that can have indexes and atomic commands. Without those, it must run on 0.8.0."""

import dataclasses
import io
import random
import time
import zlib
from pathlib import Path
from typing import Any

import oarlock

TIMEOUT = 120


@dataclasses.dataclass
class Book:
    loans: int = 0


def program(atomic: bool = False, **table: Any) -> Any:
    @oarlock.replicated(application="library", strict=True, **({"atomic": True} if atomic else {}))
    class Library:
        def __init__(self) -> None:
            self.books: oarlock.Table[str, Book] = oarlock.Table(**table)
            self.steps: int = 0

        @oarlock.command
        def lend(self, title: str) -> str:
            self.books.setdefault(title, Book()).loans += 1
            return repr([(key, book.loans) for key, book in self.books.range(**({"by": "loans"} if table else {}))])

        @oarlock.command
        def shuffle(self, seed: int) -> int:
            rng = random.Random(seed)
            for key in rng.choices("abcdef", k=4):
                self.steps += 1
                self.books.setdefault(key, Book()).loans += rng.choice([1, 1, 1, 1, 1, 0.5])
                if rng.random() < 0.3:
                    self.books[rng.choice(["a", "b", "c", "x" * 5000])] = self.books.pop(key)
            if rng.random() < 0.1:
                self.books = oarlock.Table()
            return len(self.books)

    return Library


def print_history(seed: int) -> None:
    """Prints the outcome of commands, many of which fail half way."""
    replica = oarlock.Replica(program())
    print(replica.schema())
    for step in range(100 * seed, 100 * seed + 100):
        result = replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["shuffle"].encode_call((step,), {})))
        replica.snapshot(data := io.BytesIO())
        print(result, replica.state_hash(), zlib.crc32(data.getvalue()))


def lend(directory: Any, port: int, title: str, **options: Any) -> str:
    """Starts a server, waits for the schema of its program, and returns the result of one command or the cause of a stop."""
    machine = oarlock.Replica(kind := program(**options))
    settings = oarlock.NodeOptions(Path(directory, "data"), cluster="library", members={1: f"127.0.0.1:{port}"})
    library: Any
    try:
        with oarlock.Node(settings, 1, machine) as node, oarlock.connect(kind, node, timeout=TIMEOUT) as library:
            node.wait_ready(TIMEOUT)
            result, deadline = library.lend(title), time.monotonic() + TIMEOUT
            while sorted(machine._schema.items) != machine.schema():
                assert time.monotonic() < deadline, "the program is not activated"
                time.sleep(0.01)
            return str(result)
    except (oarlock.Error, RuntimeError) as error:
        return f"stopped: {error}"
