"""The application that wrote tables.zip and tables.json in internal/compat/testdata. It must behave as it
did on 0.8.0. With a directory as its argument, it writes both files there."""

import contextlib
import dataclasses
import datetime
import decimal
import enum
import json
import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, Optional, Union

import oarlock

TIMEOUT = 120
EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.timezone.utc)


class Binding(enum.Enum):
    PAPER = "paper"
    CLOTH = "cloth"


class Shelf(NamedTuple):
    room: str
    number: int


def program(second: bool) -> type:
    """The second program drops a table, adds one, adds a field to a row, and widens two fields."""

    @dataclasses.dataclass
    class Book:
        binding: Binding
        price: decimal.Decimal
        place: Union[Shelf, str]
        marks: dict[str, list[float]]
        cover: Optional[bytes] = None
        loans: int = 0
        if second:
            renewals: int = 2

    class Library:
        fines: Any = 0
        last: Any = 0

        def __init__(self) -> None:
            self.books: oarlock.Table[str, Book] = oarlock.Table()
            self.due: oarlock.Table[tuple[datetime.datetime, int, bytes], None] = oarlock.Table()
            if second:
                self.cards: oarlock.Table[uuid.UUID, list[str]] = oarlock.Table()
            else:
                self.drafts: oarlock.Table[int, str] = oarlock.Table()

        @oarlock.command
        def lend(self, number: int) -> str:
            title = f"title\0{number % 7}"
            place = Shelf("east", -number) if number % 2 else "desk"
            fresh = Book(Binding.CLOTH, decimal.Decimal(number) / 4, place, {"z": [number / 8], "a": []}, b"\xf5\xf6" * (number % 3) or None)
            book = self.books.setdefault(title, fresh)
            book.loans += 1
            self.due[EPOCH + datetime.timedelta(days=number % 4 - 2), (5 - number) << 40, b"\0\xf6"] = None
            self.fines += 1
            if not second:
                self.drafts[number] = title
            if number % 5 == 3:
                del self.due[next(iter(self.due))], self.books[title]
                raise ValueError("the book is lost")  # The changes stay.
            return repr((book.loans, len(self.books), [key for key, _ in self.due.range((EPOCH,))]))

        if second:

            @oarlock.command
            def renew(self, number: int) -> int:
                titles = self.cards.setdefault(uuid.UUID(int=number % 3), [])
                for title, book in self.books.range(f"title\0{number % 7}", f"title\0{number % 7 + 2}"):
                    book.renewals -= 1
                    titles.append(title)
                self.fines += decimal.Decimal("0.10")
                self.last = f"card {number}"
                return len(titles)

        @oarlock.query
        def show(self) -> list[str]:
            tables = self.books, self.due, self.cards if second else self.drafts
            return [repr((self.fines, self.last)), *(repr(row) for table in tables for row in table.items())]

    Library.__annotations__ = {"fines": decimal.Decimal, "last": Union[int, str]} if second else {"fines": int, "last": int}
    return oarlock.replicated(application="library", strict=True, atomic=False, dropped=["drafts"] if second else [])(Library)


class JournaledReplica(oarlock.Replica):
    """Keeps the result of each entry that it executes."""

    def __init__(self, kind: type) -> None:
        super().__init__(kind)
        self.results: list[str] = []
        self.is_active = False

    def apply(self, entry: oarlock.Entry) -> bytes:
        result = super().apply(entry)
        self.results.append(result.hex())
        return result

    def change_schema(self, items: list[str]) -> None:
        super().change_schema(items)
        self.is_active = True


@contextlib.contextmanager
def serving(directory: Path, port: int, machine: JournaledReplica) -> Iterator[tuple[oarlock.Node, Any]]:
    options = oarlock.NodeOptions(directory / "data", cluster="library", members={1: f"127.0.0.1:{port}"})
    library: Any
    with oarlock.Node(options, 1, machine) as node, oarlock.connect(machine.model.kind, node, timeout=TIMEOUT) as library:
        node.wait_ready(TIMEOUT)
        yield node, library


def work(library: Any, numbers: range, second: bool = True) -> None:
    for number in numbers:
        with contextlib.suppress(ValueError):
            library.lend(number)
        if second:
            library.renew(number)


def continued(directory: Path, port: int) -> dict[str, Any]:
    """Starts the second program on a store, or on a restore.backup, and executes further commands."""
    machine = JournaledReplica(program(second=True))
    with serving(directory, port, machine) as (_, library):
        stored = library.show()
        stored_hash = machine.state_hash()
        work(library, range(20, 24))
    with serving(directory, port, JournaledReplica(program(second=True))) as (_, library):
        final = library.show()
    return {"stored": stored, "final": final, "results": machine.results, "hash": stored_hash, "schema": list(machine.schema())}


def record(to: Path, port: int = 4684) -> None:
    """Each folder of the archive has the same state. `log` reaches it from a snapshot of the first program, `snapshot` from one
    of the second, and `backup` by a restore."""
    with tempfile.TemporaryDirectory() as temporary:
        live, kept = Path(temporary, "live"), Path(temporary, "kept")
        without_reserve = shutil.ignore_patterns("reserve*")
        with serving(live, port, JournaledReplica(program(second=False))) as (_, library):
            work(library, range(12), second=False)
        machine = JournaledReplica(program(second=True))
        with serving(live, port, machine) as (node, library):
            deadline = time.monotonic() + TIMEOUT
            while not machine.is_active:
                assert time.monotonic() < deadline, "the second program is not activated"
                time.sleep(0.01)
            work(library, range(12, 15))
            shutil.copytree(live, kept / "log", ignore=without_reserve)
            (kept / "backup" / "data").mkdir(0o700, parents=True)
            node.verify(TIMEOUT, dismiss=True)  # One process has run both programs, which looks like a faulty restore.
            node.backup(kept / "backup" / "data" / "restore.backup", timeout=TIMEOUT)
        shutil.copytree(live, kept / "snapshot", ignore=without_reserve)
        shutil.make_archive(str(to / "tables"), "zip", kept)
        outcomes = {name: continued(kept / name, port) for name in ("log", "snapshot", "backup")}
        (to / "tables.json").write_text(json.dumps(outcomes, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
