"""The texts of the warnings of ranges, and how often they come. test_table_ranges checks when they come."""

from __future__ import annotations

import contextlib
import enum
import math
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime, timezone
from typing import Any, Optional

import pytest
from one_replica import OneReplica

import oarlock
from oarlock import Table
from oarlock._tables._used_rows import HELD_ROWS_MAX, LOOPS_PER_SWEEP

Level = enum.IntEnum("Level", "LOW HIGH")
NAIVE, AWARE = datetime(2099, 1, 1), datetime(2030, 1, 1, tzinfo=timezone.utc)


@dataclass
class Job:
    n: int = 0
    end: Optional[datetime] = None
    score: float = 0.0
    level: Level = Level.LOW


class Desk:
    """Runs functions of a table in the commands of a new class, because each class warns once."""

    def __init__(self, mode: str) -> None:
        desk = self

        @oarlock.replicated(atomic=mode != "plain")
        class Office:
            def __init__(self) -> None:
                self.jobs: Table[int, Job] = Table(indexes=[] if mode == "undeclared" else ["n", "end", "score", "level", ("n", "end")])

            @oarlock.command
            def run(self) -> None:
                desk.work(self.jobs)

        self.kind, self.client = Office, OneReplica(Office) if mode in ("replica", "undeclared") else None
        self.plain = Office()

    def run(self, work: Callable[[Any], Any]) -> None:
        self.work = work
        with self.client.connect() if self.client else contextlib.nullcontext(self.plain) as office:
            office.run()

    def advice(self) -> str:
        assert self.client is not None
        return "\n".join(self.client.replica._inspection()["advice"])


@pytest.fixture
def shown() -> Iterator[Callable[[], list[str]]]:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("error")  # No filter may turn a warning into the result of a command.
        yield lambda: [str(each.message) for each in caught if "index" in str(each.message)]


def loop(**options: Any) -> Callable[[Any], Any]:
    return lambda jobs: list(jobs.range(**options))


def renumber(jobs: Any, listing: Any = iter) -> None:
    for _, job in listing(jobs.range(by="n")):
        for _, later in jobs.range(by="n", start=job.n + 1):
            later.n += 1


# Each has the rows, a loop without a warning, a loop with one, its index, and a part of its advice.
MISTAKES: dict[str, tuple[list[Job], Any, Any, str, str]] = {
    "zones": ([Job(end=AWARE)], loop(by="end", stop=AWARE), loop(by="end", stop=NAIVE), "'end'", "give the field 'end' a time zone"),
    "None": ([Job()], loop(by="end", start=AWARE, stop=(None,)), loop(by="end", start=AWARE), "'end'", "pass stop=(None,)"),
    "None after a cursor": ([Job()], loop(by="end", start=(AWARE, 0)), loop(by="end", start=AWARE, reverse=True), "'end'", "pass stop=(None,)"),
    "None in a later field": (
        [Job()], loop(by=("n", "end"), start=(-1, AWARE)), loop(by=("n", "end"), prefix=(0,), start=(0, AWARE)), "('n', 'end')", "pass stop=(n, None)",
    ),
    "NaN": ([Job(score=math.nan)], loop(by="score", start=1, stop=math.inf), loop(by="score", start=1), "'score'", "pass stop=(math.inf,)"),
    "a stop at NaN": ([Job()], loop(by="score", stop=math.inf), loop(by="score", stop=math.nan), "'score'", "pass a number"),
    "an enum": ([Job(level=Level.HIGH)], loop(by="level", start=Level.HIGH), loop(by="level", start=Level.LOW), "'level'", "member's value"),
    "moves": ([Job(1), Job(2)], lambda jobs: renumber(jobs, list), renumber, "'n'", "list(table.range(...))"),
}  # fmt: skip


@pytest.mark.parametrize("mode", ["replica", "undeclared", "atomic", "plain"])
@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_warning_comes_once_and_names_the_table_the_index_and_a_way_out(mistake: str, mode: str, shown: Any) -> None:
    rows, correct, wrong, index, advice = MISTAKES[mistake]
    desk = Desk(mode)
    desk.run(lambda jobs: jobs.update((key, Job(**vars(row))) for key, row in enumerate(rows)))
    desk.run(correct)
    assert shown() == []
    desk.run(wrong)
    desk.run(wrong)
    (text,) = shown()
    assert text.startswith(f"Office.jobs: the index by {index} ") and advice in text
    if desk.client is not None:
        assert (text in desk.advice()) == (mistake == "zones")


@pytest.mark.parametrize("mode", ["replica", "atomic", "plain"])
def test_a_write_warns_for_each_index_in_which_its_time_meets_the_other_kind(mode: str, shown: Any) -> None:
    desk = Desk(mode)
    desk.run(lambda jobs: jobs.update({1: Job(1, AWARE), 2: Job(2, None)}))
    desk.run(lambda jobs: jobs.update({3: Job(2, NAIVE)}))
    assert [text.partition(" has ")[0] for text in shown()] == ["Office.jobs: the index by 'end'"]
    desk.run(lambda jobs: jobs.update({4: Job(1, NAIVE)}))
    assert [text.partition(" has ")[0] for text in shown()[1:]] == ["Office.jobs: the index by ('n', 'end')"]


def test_the_status_shows_mixed_times_after_a_restart_until_they_are_corrected(shown: Any) -> None:
    desk = Desk("replica")
    assert desk.client is not None
    desk.run(lambda jobs: jobs.update({1: Job(1, AWARE), 2: Job(2, NAIVE)}))
    desk.client.restart()
    assert "Office.jobs: the index by 'end' has compared times" in desk.advice()
    assert desk.client.replica._inspection()["notes"] == desk.client.replica._inspection()["problems"] == []
    desk.run(lambda jobs: setattr(jobs[2], "end", AWARE))
    desk.client.restart()
    assert (desk.advice(), len(shown())) == ("", 1)


def test_one_command_can_give_all_times_a_zone_without_a_warning(shown: Any) -> None:
    desk = Desk("replica")
    desk.run(lambda jobs: jobs.update({1: Job(end=NAIVE), 2: Job(end=NAIVE)}))
    desk.run(lambda jobs: jobs.update({1: Job(end=AWARE), 2: Job(end=AWARE)}))
    desk.run(loop(by="end", stop=AWARE))
    assert (desk.advice(), shown()) == ("", [])


def test_the_objects_of_a_class_share_one_warning_and_a_table_without_an_owner_has_its_own(shown: Any) -> None:
    kind = Desk("plain").kind
    for office in kind(), kind():
        office.jobs[1] = Job()
        list(office.jobs.range(by="end", start=AWARE))
    list(Table({1: Job()}).range(by="end", start=AWARE))
    assert [text.partition(":")[0] for text in shown()] == ["Office.jobs", "a Table"]


@pytest.mark.parametrize("mode", ["replica", "undeclared"])
def test_no_check_fails_a_command_whose_rows_do_not_fit_for_a_while(mode: str, shown: Any) -> None:
    def work(jobs: Any) -> None:
        saved = vars(jobs[1]).copy()
        for spoiled in ({}, dict.fromkeys(saved, object())):
            jobs[1].__dict__ = spoiled
            for by, start in ("level", Level.HIGH), ("end", NAIVE), (("n", "end"), (0, NAIVE)), ("score", 0):
                assert 1 in dict(jobs.range(by=by, start=start))
        jobs[1].__dict__ = saved

    desk = Desk(mode)
    desk.run(lambda jobs: jobs.update({1: Job(end=AWARE), 2: Job(score=math.nan)}))
    desk.run(work)


def look_up(jobs: Any, times: int) -> None:
    for _ in range(times):
        any(jobs.range(by="n", prefix=(-1,)))


def store_and_hold(jobs: Any, count: int) -> None:
    held = [Job(n) for n in range(count)]
    jobs.update(enumerate(held))
    look_up(jobs, LOOPS_PER_SWEEP)


def read_and_hold(jobs: Any, count: int, loops: int = LOOPS_PER_SWEEP, keep: Any = list) -> None:
    jobs.update((n, Job(n)) for n in range(count))
    held = keep(jobs.values())
    look_up(jobs, loops)
    del held


@pytest.mark.parametrize("mode, work", [("replica", store_and_hold), ("atomic", read_and_hold)])
def test_a_command_that_keeps_looping_while_it_holds_many_rows_gets_one_warning(mode: str, work: Any, shown: Any) -> None:
    desk = Desk(mode)
    desk.run(lambda jobs: work(jobs, HELD_ROWS_MAX))
    assert shown() == []
    desk.run(lambda jobs: (work(jobs, HELD_ROWS_MAX + 1), work(jobs, HELD_ROWS_MAX + 1)))
    (text,) = shown()
    assert text.startswith("Office.jobs: a command keeps looping") and "make all lookups before" in text


def test_a_few_loops_or_rows_that_the_command_has_let_go_give_no_warning(shown: Any) -> None:
    desk = Desk("replica")
    desk.run(lambda jobs: read_and_hold(jobs, HELD_ROWS_MAX + 1, loops=5))
    desk.run(lambda jobs: read_and_hold(jobs, HELD_ROWS_MAX + 1, keep=lambda rows: [job.n for job in rows]))
    assert shown() == []
