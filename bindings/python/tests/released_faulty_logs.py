"""The programs that wrote internal/compat/testdata/0.10.0/python-faults. Each meets one fault of level 2, and its log must replay
to those faulty results for ever. If a later release refuses a program, add the option that its error names, and nothing else.
With a directory as its argument, this file writes the stores there. Further arguments select programs by name."""

import concurrent.futures
import contextlib
import dataclasses
import datetime
import decimal
import enum
import io
import json
import math
import shutil
import sys
import tempfile
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, Optional

import oarlock

TIMEOUT = 120
COMMANDS = 9
RESULT_BYTES_SHOWN = 1000


def refusal() -> type:
    """The writes before an exception stay."""

    @oarlock.replicated(application="faults")
    class Purse:
        def __init__(self) -> None:
            self.coins: oarlock.Table[str, int] = oarlock.Table()
            self.calls: int = 0

        @oarlock.command
        def run(self, n: int) -> str:
            self.calls += 1
            self.coins["from"] = self.coins.get("from", 0) - n
            if n % 2:
                raise ValueError("the account is closed")
            self.coins["to"] = self.coins.get("to", 0) + n
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr((self.calls, list(self.coins.items())))

    return Purse


@dataclasses.dataclass
class Account:
    cents: int


def refused_row() -> type:
    """A row that does not fit its type keeps its value, and the command's other changes stay."""

    @oarlock.replicated(application="faults", atomic=False)
    class Bank:
        def __init__(self) -> None:
            self.accounts: oarlock.Table[str, Account] = oarlock.Table()
            self.notes: list[int] = []

        @oarlock.command
        def run(self, n: int) -> str:
            self.notes.append(n)
            self.accounts.setdefault("from", Account(0)).cents -= n
            self.accounts.setdefault("to", Account(0)).cents += n / 2 if n % 2 else n
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr((self.notes, [row.cents for row in self.accounts.values()]))

    return Bank


def large_result() -> type:
    """An atomic command stays executed although its result is above the limit."""

    @oarlock.replicated(application="faults", atomic=True)
    class Queue:
        def __init__(self) -> None:
            self.jobs: oarlock.Table[int, int] = oarlock.Table()

        @oarlock.command
        def run(self, n: int) -> str:
            if n % 2:
                self.jobs.popitem()
                return "x" * (3 << 20)
            self.jobs[n] = self.jobs[n + 1] = n
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr(list(self.jobs))

    return Queue


@dataclasses.dataclass
class Booking:
    end: datetime.datetime


def naive_times() -> type:
    """Times without a zone come first, so a purge deletes a booking of the far future."""

    @oarlock.replicated(application="faults", atomic=True)
    class Bookings:
        def __init__(self) -> None:
            self.bookings: oarlock.Table[int, Booking] = oarlock.Table(indexes=["end"])

        @oarlock.command
        def run(self, n: int) -> str:
            self.bookings[n] = Booking(datetime.datetime(2090 + n, 1, 1, tzinfo=None if n % 2 else datetime.timezone.utc))
            if n % 3 == 2:
                for key, _ in list(self.bookings.range(by="end", stop=datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc))):
                    del self.bookings[key]
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr([(key, row.end.isoformat()) for key, row in self.bookings.items()])

    return Bookings


@dataclasses.dataclass
class Invoice:
    paid: Optional[float]
    reminders: int = 0


def none_and_nan() -> type:
    """A range with only a start also yields the rows with NaN and None."""

    @oarlock.replicated(application="faults", atomic=True)
    class Invoices:
        def __init__(self) -> None:
            self.invoices: oarlock.Table[int, Invoice] = oarlock.Table(indexes=["paid"])

        @oarlock.command
        def run(self, n: int) -> list[int]:
            self.invoices[n] = Invoice([None, math.nan, float(n)][n % 3])
            found = list(self.invoices.range(by="paid", start=3.0))
            for _, invoice in found:
                invoice.reminders += 1
            return [key for key, _ in found]

        @oarlock.query
        def show(self) -> str:
            return repr([(row.paid, row.reminders) for row in self.invoices.values()])

    return Invoices


class Priority(enum.IntEnum):
    LOW = 1
    MEDIUM = 2
    HIGH = 3


@dataclasses.dataclass
class Task:
    priority: Priority


def enum_order() -> type:
    """An IntEnum sorts by name, so the highest priority is not the last."""

    @oarlock.replicated(application="faults", atomic=True)
    class Tasks:
        def __init__(self) -> None:
            self.tasks: oarlock.Table[int, Task] = oarlock.Table(indexes=["priority"])

        @oarlock.command
        def run(self, n: int) -> list[int]:
            self.tasks[n] = Task(Priority(1 + n % 3))
            if n % 4 == 3:
                del self.tasks[next(self.tasks.range(by="priority", reverse=True))[0]]
            return [key for key, _ in self.tasks.range(by="priority", start=Priority.LOW)]

        @oarlock.query
        def show(self) -> str:
            return repr([(key, row.priority.name) for key, row in self.tasks.items()])

    return Tasks


@dataclasses.dataclass
class Runner:
    place: int
    laps: int = 0


def moved_rows() -> type:
    """A loop skips a row that its body has moved."""

    @oarlock.replicated(application="faults", atomic=True)
    class Race:
        def __init__(self) -> None:
            self.runners: oarlock.Table[int, Runner] = oarlock.Table(indexes=["place"])

        @oarlock.command
        def run(self, n: int) -> list[int]:
            self.runners[n] = Runner(10 * n)
            seen = []
            for key, runner in self.runners.range(by="place"):
                seen.append(key)
                runner.laps += 1
                if key + 1 in self.runners:
                    self.runners[key + 1].place += 1
            return seen

        @oarlock.query
        def show(self) -> str:
            return repr([(row.place, row.laps) for row in self.runners.values()])

    return Race


def two_keys() -> type:
    """An object under two keys becomes two rows when its command ends."""

    @oarlock.replicated(application="faults", atomic=True)
    class Joint:
        def __init__(self) -> None:
            self.accounts: oarlock.Table[int, Account] = oarlock.Table()

        @oarlock.command
        def run(self, n: int) -> str:
            if n % 2:
                self.accounts[n].cents += 100
            else:
                self.accounts[n] = self.accounts[n + 1] = Account(n)
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr([row.cents for row in self.accounts.values()])

    return Joint


def undo_empties() -> type:
    """An undo empties a local attribute that is a second name for a part of a field."""

    @oarlock.replicated(application="faults", atomic=True, local=["page"])
    class Diary:
        def __init__(self) -> None:
            self.pages: list[list[int]] = [[]]
            self.page = []
            self.open_last_page()

        @oarlock.after_restore
        def open_last_page(self) -> None:
            self.page = self.pages[-1]

        @oarlock.command
        def run(self, n: int) -> str:
            if n % 4 == 2:
                raise ValueError("the pen is empty")
            self.page.append(n)
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr(self.pages)

    return Diary


class Budget:
    def __init__(self, is_new: bool = True) -> None:
        self.items: list[int] = []
        self.spent = 0 if is_new else -1

    @oarlock.after_restore
    def add_up(self) -> None:
        self.spent += sum(self.items)


def undo_doubles() -> type:
    """An undo does not empty this local attribute of an inner object, so after_restore adds to it again."""

    @oarlock.replicated(application="faults", atomic=True, local=["Budget.spent"], unchecked=["Budget.spent"])
    class Household:
        def __init__(self) -> None:
            self.budget: Budget = Budget()

        @oarlock.command
        def run(self, n: int) -> int:
            if n == 4 or self.budget.spent + n > 25:
                raise ValueError("above the budget")
            self.budget.items.append(n)
            self.budget.spent += n
            return self.budget.spent

        @oarlock.query
        def show(self) -> str:
            return repr(self.budget.items)

    return Household


def meter() -> type:
    @oarlock.replicated(application="faults")
    class Meter:
        def __init__(self) -> None:
            self.total: int = 0

        @oarlock.command
        def run(self, n: int) -> int:
            self.total += n
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr(self.total)

    return Meter


def early_table() -> type:
    """A release of the meter. A write to its inactive table ends the command, whose earlier change stays."""

    @oarlock.replicated(application="faults")
    class Meter:
        def __init__(self) -> None:
            self.total: int = 0
            self.audit: oarlock.Table[int, int] = oarlock.Table()

        @oarlock.command
        def run(self, n: int) -> int:
            self.total += n
            if n % 2:
                self.audit[n] = self.total
            self.total += 100
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr((self.total, list(self.audit)))

    return Meter


def early_field() -> type:
    """A release of the meter. A command sees what earlier ones have written to its inactive field."""

    @oarlock.replicated(application="faults")
    class Meter:
        def __init__(self) -> None:
            self.total: int = 0
            self.seen: list[int] = []

        @oarlock.command
        def run(self, n: int) -> int:
            if n % 4 not in self.seen:
                self.seen.append(n % 4)
                self.total += n
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr(self.total)

    return Meter


class Journal:
    """Keeps the result of each entry. A long one is kept as its length and its checksum."""

    def __init__(self) -> None:
        self.results: list[str] = []

    def add(self, result: bytes) -> bytes:
        self.results.append(repr(result if len(result) <= RESULT_BYTES_SHOWN else (len(result), zlib.crc32(result))))
        return result


class Direct(oarlock.Replica):
    def __init__(self, kind: type, journal: Journal) -> None:
        super().__init__(kind)
        self.journal = journal

    def apply(self, entry: oarlock.Entry) -> bytes:
        return self.journal.add(super().apply(entry))


class Wrapper(oarlock.StateMachine):
    """A user's own state machine. It passes on no schema, so the class in it has the rules of level 1."""

    def __init__(self, kind: type, journal: Journal) -> None:
        self.inner, self.journal = oarlock.Replica(kind), journal

    def apply(self, entry: oarlock.Entry) -> bytes:
        return self.journal.add(self.inner.apply(entry))

    def query(self, request: bytes) -> bytes:
        return self.inner.query(request)

    def snapshot(self, writer: BinaryIO) -> None:
        self.inner.snapshot(writer)

    def restore(self, reader: BinaryIO) -> None:
        self.inner.restore(reader)


def cinema() -> type:
    """At level 1, an int in a float field starts as a float."""

    @oarlock.replicated(application="faults")
    @dataclasses.dataclass
    class Cinema:
        price: float = 0
        sold: list[int] = dataclasses.field(default_factory=list)

        @oarlock.command
        def run(self, n: int) -> str:
            self.sold.append(n)
            if n % 2:
                raise ValueError("the film is over")
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr((self.price, self.sold))

    return Cinema


def on_other_thread(function: Callable[..., Any], *arguments: Any) -> Any:
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *arguments).result()


class Courier(Wrapper):
    """It makes each call on another thread, where the class has the rules of level 2."""

    def apply(self, entry: oarlock.Entry) -> Any:
        return on_other_thread(super().apply, entry)

    def query(self, request: bytes) -> Any:
        return on_other_thread(super().query, request)

    def snapshot(self, writer: BinaryIO) -> None:
        on_other_thread(super().snapshot, writer)

    def restore(self, reader: BinaryIO) -> None:
        on_other_thread(super().restore, io.BytesIO(reader.read()))


def helper_thread() -> type:
    """A command lets another thread use a table and an object of its own. Both have the faults of level 2 there."""
    purse = refusal()

    def work(n: int) -> str:
        own, invoices = purse(), oarlock.Table({0: Invoice(None), 1: Invoice(float(n))})
        with contextlib.suppress(ValueError):
            own.run(n)
        return own.show() + repr([key for key, _ in invoices.range(by="paid", start=3.0)])

    @oarlock.replicated(application="faults")
    class Office:
        def __init__(self) -> None:
            self.last: str = ""

        @oarlock.command
        def run(self, n: int) -> str:
            self.last = on_other_thread(work, n)
            return self.last

        @oarlock.query
        def show(self) -> str:
            return self.last

    return Office


def shared_row() -> type:
    """Until its command ends, a change of an object under two keys reaches both rows."""

    @oarlock.replicated(application="faults", atomic=True)
    class Joint:
        def __init__(self) -> None:
            self.accounts: oarlock.Table[int, Account] = oarlock.Table()

        @oarlock.command
        def run(self, n: int) -> str:
            account = self.accounts[n] = Account(n)
            self.accounts[n + 100] = account
            self.accounts[n].cents += 10
            return self.show()

        @oarlock.query
        def show(self) -> str:
            return repr([row.cents for row in self.accounts.values()])

    return Joint


def kept_context() -> type:
    """Later commands find the decimal context that one has set."""

    @oarlock.replicated(application="faults")
    class Shares:
        def __init__(self) -> None:
            self.last: str = ""

        @oarlock.command
        def run(self, n: int) -> str:
            if n == 3:
                decimal.getcontext().prec = 4
            self.last = str(decimal.Decimal(n) / 7)
            return self.last

        @oarlock.query
        def show(self) -> str:
            return self.last

    return Shares


def inner_call() -> type:
    """At level 1, an inner call runs version 1."""

    @oarlock.replicated(application="faults")
    class Counter:
        def __init__(self) -> None:
            self.total: int = 0

        def add_one(self) -> None:
            self.total += 1

        @oarlock.command
        def add(self) -> None:
            self.add_one()

        @oarlock.command(replaces="add", version=2)
        def add_ten(self) -> None:
            self.total += 10

        @oarlock.command
        def run(self, n: int) -> int:
            self.add()
            return self.total

        @oarlock.query
        def show(self) -> str:
            return repr(self.total)

    return Counter


class Program(NamedTuple):
    declare: Callable[[], type]
    previous: Optional[Callable[[], type]] = None  # The program that has made the group's schema, if that is another one.
    machine: Callable[[type, Journal], Any] = Direct
    covered: int = 0  # The number of commands that the store's snapshot covers. With 0, it has none.


PROGRAMS = {
    "refusal": Program(refusal),
    "refused-row": Program(refused_row),
    "large-result": Program(large_result),
    "naive-times": Program(naive_times),
    "none-and-nan": Program(none_and_nan),
    "enum-order": Program(enum_order),
    "moved-rows": Program(moved_rows),
    "two-keys": Program(two_keys),
    "undo-empties": Program(undo_empties),
    "undo-doubles": Program(undo_doubles),
    "early-table": Program(early_table, previous=meter),
    "early-field": Program(early_field, previous=meter),
    "wrapped": Program(cinema, machine=Wrapper),
    "wrapped-with-a-snapshot": Program(cinema, machine=Wrapper, covered=3),
    "wrapped-refusal": Program(refusal, machine=Wrapper),
    "wrapped-enum-order": Program(enum_order, machine=Wrapper),
    "other-thread": Program(refusal, machine=Courier),
    "other-thread-with-a-snapshot": Program(none_and_nan, machine=Courier, covered=3),
    "other-thread-initial-state": Program(cinema, machine=Courier),
    "helper-thread": Program(helper_thread),
    "shared-row": Program(shared_row),
    "kept-context": Program(kept_context),
    "wrapped-inner-call": Program(inner_call, machine=Wrapper),
}


@contextlib.contextmanager
def serving(directory: Path, port: int, program: Program) -> Iterator[tuple[oarlock.Node, Any, Journal]]:
    options = oarlock.NodeOptions(directory / "data", cluster="faults", members={1: f"127.0.0.1:{port}"})
    kind, journal = program.declare(), Journal()
    proxy: Any
    with oarlock.Node(options, 1, program.machine(kind, journal)) as node, oarlock.connect(kind, node, timeout=TIMEOUT) as proxy:
        node.wait_ready(TIMEOUT)
        yield node, proxy, journal


def record_program(program: Program, live: Path, kept: Path, port: int) -> dict[str, Any]:
    """Leaves a store that is held at level 2, as a kill would. Returns the results of the first run of its entries."""
    without_reserve = shutil.ignore_patterns("reserve*")
    with serving(live / "first", port, program._replace(declare=program.previous or program.declare)) as (node, _, _):
        assert node.upgrade(oarlock.UpgradeAction.HOLD, TIMEOUT).level == 2
        shutil.copytree(live / "first", live / "second", ignore=without_reserve)  # The close would take a snapshot.
    with serving(live / "second", port, program) as (node, proxy, journal):
        for n in range(COMMANDS):
            if n and n == program.covered:
                node.server.snapshot(TIMEOUT)
            with contextlib.suppress(ValueError, TypeError, oarlock.Error):  # The journal has the outcome.
                proxy.run(n)
        assert len(journal.results) == COMMANDS, journal.results
        stored = proxy.show()
        shutil.copytree(live / "second", kept, ignore=without_reserve)
    return {"results": journal.results, "stored": stored}


def record(to: Path, names: list[str], port: int = 4686) -> None:
    to.mkdir(exist_ok=True)
    for name in names or PROGRAMS:
        with tempfile.TemporaryDirectory() as temporary:
            outcome = record_program(PROGRAMS[name], Path(temporary), Path(temporary, "kept"), port)
            shutil.make_archive(str(to / name), "zip", Path(temporary, "kept"))
        (to / f"{name}.json").write_text(json.dumps(outcome, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1], "python-faults"), sys.argv[2:])
