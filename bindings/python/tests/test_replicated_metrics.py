"""A clock or a counter may reach an object outside the state, unless a command can then fail on only some servers."""

from __future__ import annotations

import importlib.util
import random
import sys
from pathlib import Path
from typing import Any

import pytest
import test_replicated_mistakes
import test_replicated_outside
from conftest import SEED
from one_replica import marked
from test_replicated_everyday import Load, outcome
from test_replicated_mistakes import desk

load, no_search_fails = test_replicated_outside.load, test_replicated_mistakes.no_search_fails

METER = """
import bisect, collections, contextlib, logging, queue, threading, time
log = logging.getLogger("meter")
def limit(t):
    if t > 0.5: raise ValueError
class Inner:
    def add(self, t): limit(t)
class Meter:
    def __init__(self):
        self.total, self.buckets, self.open, self.by_name = 0.0, [0, 0], {{0: 0}}, collections.defaultdict(list)
        self.lock, self.callback, self.guard = threading.Lock(), limit, Inner()
    def labels(self, name): return self
    def note(self, t):
        {statement}
    def unused(self): raise ValueError
    def __call__(self, t): self.note(t)
    def __setitem__(self, key, t): self.note(t)
    @property
    def last(self): return 0
    @last.setter
    def last(self, t): self.note(t)
    @contextlib.contextmanager
    def at(self, t):
        self.note(t)
        yield
    def keep(self, t): self.kept = t
    def check(self): self.note(self.kept)
    def error(self, t): self.note(t)
shared = Meter()
def note(t): shared.note(t)
"""
HARMLESS = [
    "self.total += t", "self.total = max(self.total, t)", "with self.lock: self.by_name[round(t)].append(t)", "self.buckets[bisect.bisect([0.5], t)] += 1",
    "if t > 0.5: log.debug('slow at %s', time.time())", "self.open[round(t)] = self.open.get(round(t), 0) + 1",
]  # fmt: skip
FAILING = [
    "if t > 0.5: raise ValueError", "limit(t)", "self.guard.add(t)", "self.callback(t)", "self.open[round(t)] += 1", "key = round(t); self.open[key] += 1",
    "self.total = 1 / round(t)", "[0].remove(round(t))", "queue.Queue().get(timeout=0.5 - t) if t > 0.5 else None", "time.sleep((0.5 - t) / 1e9)",
]  # fmt: skip
USES = [
    "METER.note(t)", "METER.labels(n).note(t)", "meter = METER.labels(n); meter.note(t)", "METER(t)", "METER[n] = t", "METER.last = t", "METER.error(t)",
    "with METER.at(t): pass", "METER.keep(t); METER.check()", "BY_NAME[n].note(t)", "APP.meter.note(t)", "self.meter.note(t)", "meters.note(t)",
]  # fmt: skip
HOLDERS = """
import meters, types
METER, BY_NAME, APP = meters.Meter(), collections.defaultdict(meters.Meter), types.SimpleNamespace(meter=meters.Meter())
"""


def install(monkeypatch: pytest.MonkeyPatch, file: Path, source: str) -> None:
    file.parent.mkdir(exist_ok=True)
    file.write_text(source)
    spec: Any = importlib.util.spec_from_file_location(file.stem, file)
    monkeypatch.setitem(sys.modules, file.stem, module := importlib.util.module_from_spec(spec))
    spec.loader.exec_module(module)


@pytest.mark.seeded
@pytest.mark.parametrize("part", HARMLESS + FAILING + USES)
def test_a_random_value_may_reach_an_object_unless_that_can_fail(load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, part: str) -> None:
    rng = random.Random(f"{SEED} {part}")
    use, folder = part if part in USES else rng.choice(USES), rng.choice(["site-packages", "target"])
    statement = rng.choice(rng.choice([HARMLESS, FAILING])) if part in USES else part
    install(monkeypatch, tmp_path / folder / "meters.py", METER.format(statement=statement))
    members = "@oarlock.after_restore\n    def connect(self): self.meter = meters.Meter()"
    kind = load(desk(HOLDERS, "self.count = 0; self.connect()", f"t = random.random()\n        {use}", options="local=['meter']", members=members)).Desk
    differs = len({outcome(kind(), 1).startswith("failed") for _ in range(60)}) > 1
    assert bool(marked(kind)) == differs == (statement in FAILING), (use, statement, folder)


@pytest.mark.parametrize("folder", ["site-packages", "target"])
@pytest.mark.parametrize("library", ["prometheus_client", "limiter"])
def test_only_a_known_library_may_check_its_values(load: Load, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, folder: str, library: str) -> None:
    install(monkeypatch, tmp_path / folder / f"{library}.py", METER.format(statement="if t < 0: raise ValueError"))
    kind = load(desk(f"import time, {library}\nMETER = {library}.Meter()", step="METER.labels(self).note(time.time())")).Desk
    assert ["calls time()" in text for text in marked(kind)] == [True] * (library == "limiter")


TIMED = """
import itertools, time
log, CALLS = logging.getLogger("desk"), collections.Counter()
def timed(logger, level):
    def decorate(function):
        calls, last, numbers, emit = 0, None, itertools.count(), logger.debug
        @functools.wraps(function)
        def wrapper(self, n):
            nonlocal calls, last
            {}
            return function(self, n)
        wrapper.calls = 0
        return wrapper
    return decorate
"""
# Each gives v a value that differs between calls.
KEPT = [
    "calls += 1; v = calls", "wrapper.calls += 1; v = wrapper.calls", "wrapper.last = time.time_ns(); v = wrapper.last", "v = next(numbers)",
    "v = last; last = time.time_ns()", "CALLS[function.__name__] += 1; v = CALLS[function.__name__]", "v = time.perf_counter_ns()",
]  # fmt: skip
LOGGING = [
    "logger.log(level, '%s', v)", "getattr(logger, 'debug')('%s', v)", "emit('%s', v)", "(logger or log).log(level, '%s', v)",
    "write = logger.info if n else logger.debug; write('%s', v)",
]  # fmt: skip


@pytest.mark.seeded
@pytest.mark.parametrize("kept", KEPT)
@pytest.mark.parametrize("is_stored", [False, True])
def test_a_decorator_may_keep_a_counter_or_a_time_for_its_log(load: Load, kept: str, is_stored: bool) -> None:
    statements = [kept, random.Random(f"{SEED} {kept}").choice(LOGGING), *["self.count = v"] * is_stored]
    source = desk(TIMED.format("; ".join(statements)), result="self.count")
    kind = load(source.replace("    def step", "    @timed(log, logging.DEBUG)\n    def step")).Desk
    assert bool(marked(kind)) == (kind().step(1) != kind().step(1)) == is_stored, statements


WARNING = """
import time
LAST, BY_TEXT, STARTED, COUNT = 0.0, {}, {}, 0
def warn():
    global LAST
    if time.monotonic() - LAST < 60: return
    LAST = time.monotonic()
    logging.debug("slow")
"""


@pytest.mark.parametrize(
    ("first", "later", "fails"),
    [
        ("warn()", "warn()", False), ("BY_TEXT['a'] = time.time()", "logging.debug(time.time() - BY_TEXT.get('a', 0))", False),
        ("STARTED[1] = 1", "logging.debug(STARTED[1])", True), ("COUNT += 1", "logging.debug(1 / COUNT)", True),
    ],
)  # fmt: skip
def test_a_global_may_decide_what_is_logged_unless_that_fails_after_a_restart(load: Load, first: str, later: str, fails: bool) -> None:
    kind = load(desk(WARNING, step=f"global COUNT\n        if n: {first}\n        else: {later}")).Desk
    assert bool(marked(kind)) == outcome(kind(), 0).startswith("failed") == fails
