"""A program with a table and no option, so its commands are not atomic at level 2. It must run on 0.8.0."""

import dataclasses
import io
import random
import zlib
from typing import Any

import oarlock


@dataclasses.dataclass
class Book:
    loans: int = 0


def program() -> Any:
    @oarlock.replicated(application="library", strict=True)
    class Library:
        def __init__(self) -> None:
            self.books: oarlock.Table[str, Book] = oarlock.Table()
            self.steps: int = 0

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
    items = sorted({*replica.schema(), "state atomic=from-level-3"})  # A server that goes back to a release may find this item.
    replica._set_level(2)
    replica.set_schema(items, False)
    print(items)
    for step in range(100 * seed, 100 * seed + 100):
        result = replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["shuffle"].encode_call((step,), {})))
        replica.snapshot(data := io.BytesIO())
        print(result, replica.state_hash(), zlib.crc32(data.getvalue()))
