"""A step in the changelog that edits a program must leave the results of an old log alone, or ask for a new version."""

import importlib.util
import json
import sys
import time
from pathlib import Path
from typing import NamedTuple

import pytest
import released_faulty_logs
from conftest import TIMEOUT, free_ports
from released_stores import DATA, unpacked

import oarlock

FAULTS = DATA / "0.10.0" / "python-faults"
CHANGELOG = DATA.parents[2] / "CHANGELOG.md"

pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")  # An exception would be the result of its command.


class Step(NamedTuple):
    row: str  # Words from the first cell of its row in the changelog.
    log: str
    old: str  # The edit replaces this text in the program of the log.
    new: str
    changes_results: bool


STEPS = {
    "not-atomic": Step("have a class with only tables", "refusal", '")\n    class Purse', '", atomic=False)\n    class Purse', False),
    "atomic": Step("have a Python class with a table and anything mutable", "refused-row", "atomic=False)\n    class Bank", "atomic=True)\n    class Bank", False),
    "second-loop": Step(
        "loop over a table by a field with `None`", "none-and-nan",
        'found = list(self.invoices.range(by="paid", start=3.0))',
        'found = [*self.invoices.range(by="paid", start=3.0), *self.invoices.range(by="paid", prefix=(None,))]', True,
    ),
    "context": Step("set the `decimal` context", "kept-context", "if n == 3:", "if True:", True),
    "local-context": Step(
        "change the `decimal` context in a program", "kept-context",
        "self.last = str(decimal.Decimal(n) / 7)", "with decimal.localcontext(prec=6):\n                self.last = str(decimal.Decimal(n) / 7)", True,
    ),
    "after-restore": Step("have an `after_restore` that adds", "undo-doubles", "self.spent += sum(", "self.spent = sum(", True),
    "zones": Step(
        "Python: have times with and without a zone", "naive-times",
        "            if n % 3 == 2:\n",
        "            for _, row in self.bookings.items():\n                row.end = row.end.replace(tzinfo=datetime.timezone.utc)\n            if n % 3 == 2:\n", True,
    ),
    "copy": Step("Python: store one mutable object under two keys", "shared-row", "[n + 100] = account", "[n + 100] = Account(account.cents)", True),
    "inactive-field": Step("let a command read what earlier ones wrote", "early-field", "if n % 4 not in self.seen:", "if True:", True),
    "initial-float": Step("An initial value is converted", "wrapped", "price: float = 0\n", "price: float = 0.0\n", False),
    "inner-call": Step("`self.add()` runs version 1", "wrapped-inner-call", "self.add()\n", "self.add_one()\n", False),
}  # fmt: skip


def edited_program(step, directory, monkeypatch):
    source = Path(released_faulty_logs.__file__).read_text()
    assert source.count(step.old) == 1
    path = directory / "edited_programs.py"
    path.write_text(source.replace(step.old, step.new))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, path.stem, module)
    spec.loader.exec_module(module)
    return module.PROGRAMS[step.log]


def replayed_results(program, directory):
    """It calls nothing, because a server may refuse to serve a state that has changed."""
    options = oarlock.NodeOptions(directory / "data", cluster="faults", members={1: f"127.0.0.1:{free_ports(1)}"})
    journal, deadline = released_faulty_logs.Journal(), time.monotonic() + TIMEOUT
    with oarlock.Node(options, 1, program.machine(program.declare(), journal)):
        while len(journal.results) < released_faulty_logs.COMMANDS:
            assert time.monotonic() < deadline, journal.results
            time.sleep(0.005)
    return journal.results


@pytest.mark.parametrize("name", STEPS)
def test_a_step_that_changes_the_results_of_an_old_log_asks_for_a_new_version(name, tmp_path, monkeypatch):
    step = STEPS[name]
    program = edited_program(step, tmp_path, monkeypatch)
    results = replayed_results(program, unpacked(FAULTS / f"{step.log}.zip", tmp_path / "store"))
    assert (results != json.loads((FAULTS / f"{step.log}.json").read_text())["results"]) == step.changes_results
    (row,) = (line for line in CHANGELOG.read_text().splitlines() if line.startswith(f"| {step.row}"))
    assert not step.changes_results or "new version" in row.split(" | ")[-1], "the step changes old results without a version"
