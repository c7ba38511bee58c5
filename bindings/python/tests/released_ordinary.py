"""The application that wrote ordinary.zip and ordinary.json in internal/compat/testdata. It must run on 0.6.0, and behave as
it did then. With a directory as its argument, it writes both files there."""

from __future__ import annotations

import contextlib
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import oarlock

TIMEOUT = 120

SETTINGS = """\
[cluster]
name = "library"

[timing]
election_timeout_min = "400ms"
election_timeout_max = "800ms"

[log]
segment_bytes = "1 MiB"

[limits]
session_expiry = "1000h"

[[member]]
id = 1
name = "first"
tags = { zone = "north" }
"""


class Reader:
    def __init__(self, name: str) -> None:
        self.name = name
        self._fines = 0

    def fine(self, cents: int) -> None:
        self._fines += cents


class Loan:
    def __init__(self, title: str, reader: Reader) -> None:
        self.title = title
        self.reader = reader
        self.renewals: list[int] = []


@oarlock.replicated(application="library", strict=True, local=["_titles"])
class Library:
    class Shelf:
        def __init__(self) -> None:
            self.loans: list[Loan] = []

    def __init__(self) -> None:
        self._shelves: dict[int, Library.Shelf] = {}
        self._count = 0
        self._index()

    @oarlock.after_restore
    def _index(self) -> None:
        self._titles = {loan.title for shelf in self._shelves.values() for loan in shelf.loans}

    @oarlock.command
    def lend(self, shelf: int, loan: Loan) -> list[Loan]:
        loans = self._shelves.setdefault(shelf, Library.Shelf()).loans
        if loan.title not in self._titles:
            self._count += 1
            loan.renewals.append(self._count)
            loan.reader.fine(self._count)
            loans.append(loan)
            self._index()
        return loans

    @oarlock.query
    def show(self) -> str:
        loans = [(number, loan) for number, shelf in self._shelves.items() for loan in shelf.loans]
        return repr((self._count, sorted(self._titles), [(n, loan.title, vars(loan.reader), loan.renewals) for n, loan in loans]))


class JournaledLibrary(oarlock.Replica):
    """Keeps the result of each entry that it executes."""

    def __init__(self) -> None:
        super().__init__(Library)
        self.results: list[str] = []

    def apply(self, entry: oarlock.Entry) -> bytes:
        result = super().apply(entry)
        self.results.append(result.hex())
        return result


@contextlib.contextmanager
def serving(directory: Path, port: int, machine: JournaledLibrary) -> Iterator[tuple[oarlock.Node, Library]]:
    options = oarlock.NodeOptions(directory / "data", members={1: f"127.0.0.1:{port}"}, settings_file=directory / "settings.toml")
    with oarlock.Node(options, 1, machine) as node, oarlock.connect(Library, node, timeout=TIMEOUT) as library:
        node.wait_ready(TIMEOUT)
        yield node, library


def fill_shelf(library: Library, shelf: int) -> None:
    for title in (f"volume {shelf}", "volume 1", f"atlas {shelf}"):
        library.lend(shelf, Loan(title, Reader("Ada")))


def continued(directory: Path, port: int) -> dict[str, Any]:
    """Restores the snapshot with shelf 1, replays shelf 2, and fills shelf 3."""
    machine = JournaledLibrary()
    with serving(directory, port, machine) as (_, library):
        stored = library.show()
        stored_hash = machine.state_hash()  # Later hashes depend on the time of the new entries.
        fill_shelf(library, 3)
        final = library.show()
    return {"stored": stored, "final": final, "results": machine.results, "hash": stored_hash, "schema": list(machine.schema())}


def record(to: Path, port: int = 4682) -> None:
    with tempfile.TemporaryDirectory() as temporary:
        copy, live = Path(temporary) / "copy", Path(temporary) / "live"
        live.mkdir()
        (live / "settings.toml").write_text(SETTINGS)
        with serving(live, port, JournaledLibrary()) as (node, library):
            fill_shelf(library, 1)
            node.server.snapshot(TIMEOUT)
            fill_shelf(library, 2)
            shutil.copytree(live, copy, ignore=shutil.ignore_patterns("reserve*"))  # The stop would take a snapshot.
        with (copy / "settings.toml").open("a") as settings:
            settings.write("\n[start]\nno_bootstrap = true\n")
        shutil.make_archive(str(to / "ordinary"), "zip", copy)
        (to / "ordinary.json").write_text(json.dumps(continued(copy, port), indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
