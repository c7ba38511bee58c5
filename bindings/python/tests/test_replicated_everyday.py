"""The search of the source accepts correct code in everyday styles, and refuses the mistakes that look like it."""

from __future__ import annotations

import itertools
import random
import re
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
import test_replicated_mistakes
import test_replicated_outside
from conftest import SEED
from everyday_classes import CALLS
from one_replica import OneReplica, marked
from test_replicated_mistakes import desk
from test_replicated_strict import in_new_cluster

import oarlock

load, no_search_fails = test_replicated_outside.load, test_replicated_mistakes.no_search_fails
Load = Callable[[str], ModuleType]


@pytest.mark.parametrize("kind", CALLS, ids=lambda kind: kind.__name__)
def test_an_everyday_class_starts_and_its_replicas_agree(kind: type) -> None:
    in_new_cluster(kind)
    leader, follower = OneReplica(kind, "level 3"), OneReplica(kind, "level 3")
    with leader.connect() as proxy:
        for name, *arguments in CALLS[kind]:
            getattr(proxy, name)(*arguments)
    for command in leader.commands:
        follower.propose(command)
        follower.restart()
    assert leader.replica.state_hash() == follower.replica.state_hash()


# ---- Logs and metrics ----

GAUGES = """
import functools
class Gauge:
    def __init__(self): self.value = 0; self.children = {}
    def child(self, name): return self.children.setdefault(name, Gauge())
    def labels(self, *labels, **named): return self
    def set(self, value, tags=None): self.value = value
    def stamp(self, rows, value): rows.append(value)
    def stamp_first(self, lists, value): lists[0].append(value)
    def observe(self, value): self.value = value
    def counted(self, *errors):
        return lambda function: functools.wraps(function)(lambda *args: function(*args))
    def __enter__(self): return self
    def __exit__(self, *error): pass
last = Gauge()
def record(name, value): last.set(value)
def recorded(): return last.value
"""
OUTLETS = """
import gauges, heapq, json, sys, time
from gauges import last, recorded
log, GAUGE, SEEN, BY_NAME, DICE = logging.getLogger("desk"), gauges.Gauge(), [], collections.defaultdict(float), random.Random(1)
SAME = GAUGE
class Limiter:
    def check(self, at):
        if at > 0.5: raise ValueError("too fast")
class Journal:
    def info(self, line): self.line = line
@dataclass
class Row:
    at: float = 0.0
    def __post_init__(self): self.log = logging.getLogger("row")
    def set(self, at): self.at = at
LIMITER, JOURNAL = Limiter(), Journal()
def report(name, value): GAUGE.labels(name).set(value)
def warn(value):
    if value < 0.5: return
    log.warning("slow")
def fill(rows, value): GAUGE.stamp(rows, value)
def push(rows, value): heapq.heappush(rows, value)
def same(value): return value
@functools.singledispatch
def echo(value): log.info(value)
echo.register(float, same)
def audit(**fields):
    record = {"at": time.time()}
    record.update(fields)
    log.info(json.dumps(record))
def stamped(t, **fields):
    fields["t"] = t
    log.info("%s", fields)
def new_record():
    record = dict(t=random.random())
    return record
"""
OUTLET_FIELDS = "self.rows = [0.0]; self.row = Row(); self.log = logging.getLogger('a'); self.rebuild()"
OUTLET_MEMBERS = """@oarlock.after_restore
    def rebuild(self): self.gauge = gauges.Gauge(); self.alias = self.rows
    def note(self, text, **fields): self.log.info(text, extra=fields)"""
# Each gets the random number t.
MEASURED = [
    "self.log.debug('%f', t)", "self.row.log.info(f'{t}')", "logger = self.log; logger.info('%s', t)", "self.note('a', took=t)",
    "logging.LoggerAdapter(log, {'t': t}).info('a')", "GAUGE.set(t)", "GAUGE.labels(n, kind='a').set(t * 1000, tags=[f'n:{n}'])", "self.gauge.set(t)",
    "gauge = GAUGE.labels(n); gauge.set(t)", "with GAUGE.labels(t) as gauge: gauge.set(t)", "gauges.record('a', t)", "report('step', t)", "warn(t)",
    "SEEN.append(t)", "BY_NAME['a'] += t", "GAUGE.value = t", "if t > 0.5: GAUGE.set(1)", "if t > 0.5: report('slow', 1)",
    "log.info('%s', same(t))", "total = 0; total += t; log.info('%s', total)", "GAUGE.set(t); log.info('%s', GAUGE.value)",
    "audit(n=n, t=t)", "if t > 0.5: audit(n=n)", "stamped(t, n=n)", "r = {'t': t}; r['rows'] = self.rows; log.info('a', extra=r)",
    "r = new_record(); r.setdefault('u', t); r.pop('secret', None); log.info(' '.join(f'{k}={v}' for k, v in r.items()))",
    "r = {}\n        if t > 0.5: r['slow'] = True\n        log.info('%s', r)", "r = [self.row]; r.append(t); r += [n]; log.info('%s', r)",
    "r = {}; r['n'] = n; GAUGE.set(t, tags=r)",
]  # fmt: skip
STORED = [
    "self.log.info('%s', self.rows.append(t))", "self.row.set(t)", "self.alias.append(t)", "GAUGE.stamp(self.rows, t)", "fill(self.rows, t)",
    "push(self.rows, t)", "rows = []; GAUGE.stamp(rows, t); self.rows = rows", "rows = self.rows; GAUGE.stamp(rows, t)", "self.rows.append(same(t))",
    "GAUGE.set(t); self.row.at = GAUGE.value", "GAUGE.set(t); self.row.at = SAME.value", "self.gauge.set(t); self.row.at = self.gauge.value",
    "gauges.record('a', t); self.row.at = recorded()", "SEEN.append(t); self.row.at = SEEN[-1]", "LIMITER.check(t)",
    "DICE.seed(t); self.rows += range(9); DICE.shuffle(self.rows)", "JOURNAL.info(t); self.row.at = JOURNAL.line",
    "journal = Journal(); journal.info(t); self.row.at = journal.line", "gauge = GAUGE; gauge = self.row; gauge.set(t)",
    "BY_NAME.get('none', self.rows).append(t)", "BY_NAME['rows'] = self.rows; BY_NAME['rows'].append(t)", "if t > 0.5: fill(self.rows, 1)",
    "if t > 0.5: self.row.at = 1", "kept = 0\n        if t > 0.5: kept = 1\n        self.row.at = kept", "setattr(self.row, 'at', t)",
    "self.gauge.set(t); self.row.at = getattr(self, 'gauge').value", "self.rows = self.gauge = []; self.gauge.append(t)",
    "r = []; r.append(t); self.rows = r", "r = self.rows = []; r.append(t)", "r = []; self.rows = r; r.append(t)", "r = same(self.rows); r.append(t)",
    "r = []\n        if n: r = self.rows\n        r[0] = t", "r = {}; r['a'] = self.rows; r['a'] += [t]", "r = {}; r.setdefault('a', self.rows).append(t)",
    "r = {}; r.update(t=t); self.row.at = r.get('t')", "r = {}; r['t'] = t; self.rows += r.values()", "r = [0]; r[int(t * 2)] = 1",
    "r = {}\n        if t > 0.5: r['a'] = 1\n        log.info(r['a'])", "r = []\n        if t > 0.5: r.append(1)\n        r.pop()",
    "r = []; r.append(self.rows); GAUGE.stamp_first(r, t)", "r = {}; r[0] = self.rows; GAUGE.stamp_first(r, t)", "r = []; (lambda r: r.append(t))(self.rows)",
    "r = new_record(); r.update(u=t); self.row.at = r.get('t')", "self.gauge.set(t); self.row.at = vars(self)['gauge'].value",
    "last.set(t); self.row.at = recorded()", "self.row.at = echo(t)", "import json as j; j = self.rows; j.append(t)",
    "rows = iter([1.0])\n        if t > 0.5: log.info(list(rows))\n        self.rows += rows", "same.at = t; self.row.at = getattr(same, 'at')",
]  # fmt: skip


@pytest.fixture
def gauges(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Installs a library."""
    (folder := tmp_path / "site-packages").mkdir()
    (folder / "gauges.py").write_text(GAUGES)
    monkeypatch.syspath_prepend(folder)
    yield
    sys.modules.pop("gauges", None)


def measuring(statements: list[str]) -> str:
    step = "\n        ".join(["t = random.random()", *statements])
    return desk(OUTLETS, OUTLET_FIELDS, step, "(self.rows, self.row)", options="local=['gauge', 'alias']", members=OUTLET_MEMBERS)


def outcome(instance: Any, argument: Any) -> str:
    try:
        return str(instance.step(argument))
    except (ArithmeticError, LookupError, TypeError, ValueError):
        return f"failed with {vars(instance)}"


@pytest.mark.seeded
@pytest.mark.usefixtures("gauges")
@pytest.mark.parametrize("use", MEASURED + STORED)
def test_a_random_value_is_refused_unless_it_only_reaches_logs_and_metrics(load: Load, use: str) -> None:
    statements = [random.Random(f"{SEED} {use}").choice(MEASURED), use] if use in STORED else [use]
    kind = load(measuring(statements)).Desk
    differs = len({outcome(kind(), 1) for _ in range(60)}) > 1
    assert any("random()" in text for text in marked(kind)) == differs == (use in STORED), statements


TIMERS = """
import gauges, time
class Timer:
    def __init__(self): self.seen = []
    def observe(self, value): self.seen.append(value)
    def timed(self, name):
        seen = self.seen
        def decorate(function):
            @functools.wraps(function)
            def wrapper(*args):
                {statement}
                return function(*args)
            return wrapper
        return decorate
METRIC = {metric}
"""


@pytest.mark.usefixtures("gauges")
@pytest.mark.parametrize(
    ("decorator", "statement", "differs"),
    [
        ("counted()", "", False), ("labels('a').counted(KeyError)", "", False), ("timed('a')", "self.observe(time.time())", False),
        ("timed('a')", "seen.append((name, time.time()))", False), ("timed('a')", "return self.seen[-1]", True), ("timed('a')", "return seen[-1]", True),
    ],
)  # fmt: skip
def test_a_metric_may_be_a_decorator_unless_the_wrapper_reads_it(load: Load, decorator: str, statement: str, differs: bool) -> None:
    classes = TIMERS.format(statement=statement, metric="Timer()" if statement else "gauges.Gauge()")
    members = f"@oarlock.query\n    @METRIC.{decorator}\n    def look(self) -> float: return 0.0"
    kind = load(desk(classes, step="METRIC.observe(random.random())", members=members)).Desk
    assert any("random()" in text for text in marked(kind)) == (len({(kind().step(1), kind().look()) for _ in range(2)}) > 1) == differs


def test_a_logger_in_an_attribute_may_get_a_set_a_hash_or_a_context_variable(load: Load) -> None:
    step = "self.log.info('%s %s %s', ', '.join(w.upper() for w in set(n)), hash(n), user.get())"
    source = desk("import contextvars\nuser = contextvars.ContextVar('user')", "self.count = 0; self.log = logging.getLogger()", step, parameter="n: str")
    assert not marked(load(source).Desk)


def test_the_mark_can_name_one_finding_of_a_method(load: Load) -> None:
    def left(unchecked: list[str]) -> list[str]:
        kind = load(desk("import time, uuid", result="(time.time(), uuid.uuid4())", options=f"{unchecked=}")).Desk
        return [re.findall(r"calls (\w+)", text)[0] for text in marked(kind)]

    assert left([]) == left(["other:time"]) == ["time", "uuid4"]
    assert left(["step:time"]) == left(["Desk.step:time"]) == ["uuid4"]
    assert left(["step"]) == left(["step:time", "step:uuid4"]) == []


# ---- Decorators and imports ----

DECORATED = """
import time
def decorator(function):
    @functools.wraps(function)
    def wrapper({parameters}):
        {statement}
        return function({parameters})
    return wrapper
@decorator
def helper(self, n): return n
"""


@pytest.mark.parametrize(("parameters", "owner"), [("self, *args, **named", "self"), ("*args, **named", "args[0]")])
@pytest.mark.parametrize("place", ["above", "below", "method", "function"])
@pytest.mark.parametrize(("statement", "differs"), [("{}.rows.append(random.random())", True), ("t = random.random(); logging.debug('%s', t)", False)])
def test_the_wrapper_of_a_decorator_is_searched(load: Load, parameters: str, owner: str, place: str, statement: str, differs: bool) -> None:
    step = {"method": "self.inner()", "function": "helper(self, n)"}.get(place, "pass")
    members = "@decorator\n    def inner(self): pass" + "\n    @decorator" * (place == "above")
    source = desk(DECORATED.format(parameters=parameters, statement=statement.format(owner)), "self.rows = []", step, "self.rows", members=members)
    kind = load(source.replace("    def step", "    @decorator\n    def step") if place == "below" else source).Desk
    assert ["random()" in text for text in marked(kind)] == [True] * differs
    assert (kind().step(1) != kind().step(1)) == differs


def test_the_wrapper_of_a_query_must_not_change_a_field(load: Load) -> None:
    classes = DECORATED.format(parameters="self", statement="self.count += 1")
    (text,) = marked(load(desk(classes, members="@oarlock.query\n    @decorator\n    def look(self): pass")).Desk)
    assert "Desk.look changes the field count" in text


@pytest.mark.parametrize("writes", [False, True])
def test_an_option_of_a_decorator_decides_whether_its_wrapper_writes(load: Load, writes: bool) -> None:
    classes = """
def guarded(writes):
    def decorator(function):
        @functools.wraps(function)
        def wrapper(self):
            if writes: self.count += 1
            return function(self)
        return wrapper
    return decorator
"""
    members = f"@oarlock.query\n    @guarded({writes=})\n    def look(self): pass"
    assert ["changes the field count" in text for text in marked(load(desk(classes, members=members)).Desk)] == [True] * writes


@pytest.mark.parametrize(
    ("step", "result"),
    [
        ("from uuid import uuid4", "uuid4()"), ("from uuid import uuid4 as new", "new()"), ("import uuid", "uuid.uuid4()"), ("import os.path", "os.urandom(9)"),
        ("import secrets as s", "s.token_hex()"), ("from uuid import UUID as uuid4", "uuid4(int=1)"), ("import json as random", "random.dumps(1)"),
        ("import uuid; logging.debug('%s', uuid.uuid4())", "0"),
    ],
)  # fmt: skip
def test_an_import_inside_a_command_is_followed(load: Load, step: str, result: str) -> None:
    kind = load(desk("", step=step, result=result)).Desk
    assert bool(marked(kind)) == (kind().step(1) != kind().step(1))


@pytest.mark.parametrize(
    "decorators",
    ["oarlock.query functools.lru_cache", "functools.cache oarlock.query", "oarlock.query functools.cached_property", "oarlock.command staticmethod"],
)
def test_a_marked_method_that_is_no_longer_a_function_is_refused(load: Load, decorators: str) -> None:
    members = "".join(f"@{name}\n    " for name in decorators.split()) + "def total(self) -> int: return 1"
    with pytest.raises(TypeError, match=r'Desk.total (has a cache|is a staticmethod).*unchecked=\["total:decorator"\]'):
        oarlock.Replica(load(desk("", members=members)).Desk)


REPLACING = [
    "self.word = re.compile(n)", "setattr(self, 'word', re.compile(n))", "object.__setattr__(self, 'word', re.compile(n))", "setattr(self, n, re.compile(n))",
    "self.__setattr__('word', re.compile(n))", "vars(self)['word'] = re.compile(n)", "self.__dict__.update(word=re.compile(n))", "delattr(self, 'word')",
    "own = vars(self); own[n] = OTHER", "ADMIN.replace(self, n)", "getattr(self, '_replace'[:9])(n)", "self.__post_init__(n)", "self.text = n",
]  # fmt: skip
KEEPING = ["self.count = len(self.word.findall(n))", "setattr(self, 'count', 1)", "setattr(self, n[:0] + 'count', 1)", "dict(vars(self)).pop(n)", "Admin().word = n"]
PATTERNS = """
import re, oarlock, dataclasses
OTHER = re.compile("b")
class Admin:
    def replace(self, desk, text): desk.word = re.compile(text)
ADMIN = Admin()
@oarlock.replicated(strict=True)
@dataclasses.dataclass
class Desk:
    text: str = "a"
    count: int = 0
    def __post_init__(self, other=None): self.word = re.compile(other or self.text)
    def _replace(self, text): self.word = re.compile(text)
    @oarlock.command
    def step(self, n: str) -> None: {}
"""


@pytest.mark.parametrize("step", REPLACING + KEEPING)
def test_a_pattern_is_refused_if_a_restart_would_change_it(load: Load, step: str) -> None:
    kind = load(PATTERNS.format(step)).Desk
    running = kind()
    running.step("word")
    differs = getattr(running, "word", None) != kind(running.text).word
    assert any("the compiled pattern Desk.word" in text for text in marked(kind)) == differs == (step in REPLACING)


# ---- Loops over sets ----

ROWS = """
@dataclass
class Row:
    count: int = 0
    last: str = ""
    names: list[str] = field(default_factory=list)
    def close(self): self.last = "closed"
    def sign(self, name): self.last = name
def order(items): return items
"""
# Two keys share a row, one row is in two dicts, and the key "d" is missing.
ROW_FIELDS = (
    "row, other = Row(), Row(); self.rows: dict[str, Row] = {'a': row, 'b': row, 'c': other}; self.bosses: dict[str, Row] = {'a': other, 'c': row}; "
    "self.counts: dict[str, int] = {'a': 1, 'b': 2, 'c': 3}; self.weights: dict[str, float] = {'a': 0.1, 'b': 0.2, 'c': 0.3}; self.total = 0; "
    "self.weight = 0.0; self.first = row; self.tally: collections.Counter[str] = collections.Counter()"
)
ROW_MEMBERS = """def drop(self, key):
        if key not in self.counts: return
        self.total += self.counts.pop(key)
    def name(self, key): self.first.last = key"""
INDEPENDENT = [
    "if w in self.rows: self.rows[w].last = 'x'", "if w in self.rows: self.rows[w].close()", "if w in self.rows: self.rows[w].names.append('x')",
    "row = self.rows.get(w)\nif row is not None: row.count += n", "if w not in self.counts: continue\nself.counts[w] = len(w) + self.counts[w]",
    "if w in self.counts: self.total += self.counts.pop(w)", "self.drop(w)", "total += len(w)", "if w > 'a': found.append(w)", "seen.add(w.upper())",
    "if w in self.rows and not self.rows[w].last:\n    self.rows[w].last = 'x'\n    total += 1",
    "if w in self.counts:\n    self.counts[w] -= 1\n    if not self.counts[w]: del self.counts[w]",
]  # fmt: skip
DEPENDENT = [
    "self.rows[w].last = 'x'", "self.counts[w] += 1", "self.tally[w] += 1", "if w in self.rows: self.rows[w].last = w", "self.first.last = w",
    "if w in self.rows: self.rows[w].sign(w)", "if w in self.rows: self.rows[w].names.append(w)", "self.name(w)", "self.first.names.append(w)",
    "if w in self.counts: self.counts[w] = self.counts.pop(w)", "if w in self.weights: self.weight += self.weights[w]",
    "total += 1\nif w in self.counts: self.counts[w] = total", "if w in self.counts and len(self.counts) > 2: self.total += self.counts.pop(w)",
    "if w in self.counts: self.counts[w] += self.counts['a']", "if w in self.counts: self.counts[w] = sum(self.counts.values())",
    "if w in self.rows and w in self.bosses: self.rows[w].count = self.bosses[w].count + 1", "found.append(w)\nself.first.last = found[0]",
    "if w in self.rows and w in self.counts:\n    self.rows[w].count += 1\n    self.counts[w] = self.rows[w].count",
    "if w in self.rows and self.first.count < 1: self.rows[w].count += n", "if w in self.counts: self.counts[w] = len(previous)\nprevious = w * 2",
    "if w in self.rows:\n    if w > 'a': self.rows[w].count = 1\n    else: self.rows[w].count = 2", "if w not in seen: total += len(w)\nseen.add('a')",
    "if w in self.rows and not self.rows[w].last:\n    self.rows[w].last = 'x'\n    found.append(w)",
    "if w in self.counts: self.counts[w] = 6 // (self.counts[w] - 2)", "if w in self.counts:\n    self.counts[w] = 0\n    break",
    "if w in self.counts:\n    self.drop(w)\n    self.counts[w] += n", "if w in self.rows and w in self.counts: self.rows[w].count = self.counts[w]",
]  # fmt: skip


def looping(statements: list[str], items: str = "set('abcd')") -> str:
    lines = "\n".join(statements).replace("\n", "\n            ")
    step = f"total = 0; previous = ''; found = []; seen = set()\n        for w in {items}:\n            {lines}"
    return desk(ROWS, ROW_FIELDS, step, "(vars(self), list(self.tally), total, sorted(found), sorted(seen))", members=ROW_MEMBERS)


def depends_on_order(load: Load, statements: list[str], items: str = "set('abcd')") -> bool:
    module, outcomes = load(looping(statements, f"order({items})")), set()
    for order in itertools.permutations("abcd"):
        vars(module)["order"] = lambda found, order=order: [item for item in order if item in found]
        outcomes.add(outcome(module.Desk(), 1))
    return len(outcomes) > 1


def is_refused(load: Load, statements: list[str], items: str = "set('abcd')") -> bool:
    return any("the order of the set" in text for text in marked(load(looping(statements, items)).Desk))


@pytest.mark.parametrize("statement", INDEPENDENT + DEPENDENT)
def test_a_loop_over_a_set_is_refused_unless_its_rounds_are_independent(load: Load, statement: str) -> None:
    assert is_refused(load, [statement]) == depends_on_order(load, [statement]) == (statement in DEPENDENT)


@pytest.mark.parametrize(
    "items",
    ["set(self.counts)", "self.counts.keys() & {'a', 'd'}", "{k for k, v in self.counts.items() if v}", "{k for k in 'abd' if k in self.counts}",
     "set(self.counts) | {'d'}", "set('abcd') - self.bosses.keys()"],
)  # fmt: skip
def test_a_round_needs_no_test_for_a_key_that_the_set_has_from_the_dict(load: Load, items: str) -> None:
    assert is_refused(load, ["self.counts[w] += 1"], items) == depends_on_order(load, ["self.counts[w] += 1"], items)


@pytest.mark.parametrize(
    ("before", "differs"),
    [("found = []; self.names = found", True), ("self.names = found = []", True), ("found = []; self.first = Row(names=found)", True),
     ("found = []; found.append('x')", False)],
)  # fmt: skip
def test_a_round_may_fill_only_a_list_that_nothing_else_holds(load: Load, before: str, differs: bool) -> None:
    def source(items: str) -> ModuleType:
        step = f"{before}\n        for w in {items}: found.append(w)"
        return load(desk(ROWS, "self.names: list[str] = []; self.first = Row()", step, "(vars(self), sorted(found))"))

    is_found = any("the order of the set" in text for text in marked(source("set('ab')").Desk))
    assert is_found == (outcome(source("'ab'").Desk(), 1) != outcome(source("'ba'").Desk(), 1)) == differs


KEYED_FIELDS = (
    "self.counts: dict[str, int] = {'a': 1, 'b': 2}; self.limits: dict[str, Optional[int]] = {'a': 1, 'b': None}; self.total = 0; "
    "self.stock: dict[str, dict[str, int]] = {'a': {'x': 1}, 'b': {}}"
)


@pytest.mark.parametrize(
    ("before", "statement", "differs"),
    [
        ("pass", "self.counts[w] = 0", False), ("self.limits.clear()", "self.counts[w] = 0", False), ("self.counts.clear()", "self.counts[w] = 0", True),
        ("self.counts = {}", "self.counts[w] = 0", True), ("self.wipe()", "self.counts[w] = 0", True), ("del self.counts['a']", "self.counts[w] += 1", True),
        ("keys.symmetric_difference_update('cd')", "self.counts[w] = 0", True), ("grow(keys)", "self.counts[w] = 0", True),
        ("pass", "self.total += 1; int(w, 11)", True), ("pass", "if w in self.stock: self.stock[w]['x'] += 1", True),
        ("pass", "if w in self.limits: self.limits[w] += 1", True), ("pass", "if w in self.limits and self.limits[w]: self.limits[w] += 1", False),
    ],
)  # fmt: skip
def test_a_round_must_not_rely_on_a_key_or_a_value_that_may_be_missing(load: Load, before: str, statement: str, differs: bool) -> None:
    def kind(items: str) -> Any:
        step = f"keys = set(self.counts); {before}\n        for w in {items}:\n            {statement}"
        classes = "def grow(keys): keys.update('cd')"
        return load(desk(classes, KEYED_FIELDS, step, "vars(self)", members="def wipe(self): self.counts.clear()")).Desk

    is_found = any("the order of the set" in text for text in marked(kind("keys")))
    assert is_found == (outcome(kind("sorted(keys)")(), 1) != outcome(kind("sorted(keys, reverse=True)")(), 1)) == differs


@pytest.mark.seeded
def test_no_combination_of_rounds_passes_if_it_depends_on_their_order(load: Load) -> None:
    rng = random.Random(SEED)
    for _ in range(25):
        statements = rng.sample(INDEPENDENT, rng.randint(2, 3))
        assert is_refused(load, statements) or not depends_on_order(load, statements), statements


# ---- The rows of a table in a query ----

PAGES = """
@dataclass
class Page:
    text: str = "a"
    views: int = 0
    tags: list[str] = field(default_factory=list)
    @property
    def score(self): return self.views * 2
class Seat(pydantic.BaseModel):
    model_config = {"validate_assignment": True}
    free: int = pydantic.Field(0, ge=0)
"""
PAGE_FIELDS = "self.pages: oarlock.Table[str, Page] = oarlock.Table(); self.seats: oarlock.Table[str, Seat] = oarlock.Table()"
# Each has a write, and code around it.
LOST = [
    ("self.pages['a'].views += 1", "{}; return self.pages['a']"), ("self.pages['a'].text = '*'", "{}; return self.pages['a']"),
    ("self.pages.get('a').tags.append('b')", "{}; return self.pages['a']"), ("p.views += 1", "p = self.pages['a']; {}; return p.text"),
    ("p.views += 1", "p = self.pages.get('a')\n        if p is None or not p: return None\n        {}; return p.text"),
]  # fmt: skip
SEEN = [
    ("p.text = '*'", "p = self.pages['a']; {}; return p"), ("p.views += 1", "p = self.pages['a']; {}; return p"),
    ("p.views += 1", "p = self.pages['a']; {}; return p.views"), ("p.views += 1", "p = self.pages['a']; {}; return p.score"),
    ("p.views += 1", "p = q = self.pages['a']; {}; return q"), ("p.views += 1", "q = Page(); p = self.pages.get('b', q); {}; return q"),
    ("p.tags += ['b']", "p = self.pages['a']; tags = p.tags; {}; return tags"),
    ("self.seats['a'].free -= 1", "try: {}\n        except ValueError: return 'full'"),
]  # fmt: skip


@pytest.mark.parametrize(("write", "code"), LOST + SEEN)
def test_a_query_may_change_its_copy_of_a_row_if_that_shows_in_the_answer(load: Load, write: str, code: str) -> None:
    def run(statement: str) -> tuple[list[str], str]:
        members = f"@oarlock.query\n    def look(self) -> object:\n        {code.format(statement)}"
        kind = load(desk(PAGES, PAGE_FIELDS, "self.pages['a'] = Page(); self.seats['a'] = Seat()", members=members)).Desk
        reasons = marked(kind)
        with OneReplica(kind, "level 3").connect() as proxy:
            proxy.step(1)
            return reasons, repr(proxy.look())

    reasons, answer = run(write)
    assert (answer == run("pass")[1]) == ((write, code) in LOST)
    assert ["row of the table pages" in text for text in reasons] == [True] * ((write, code) in LOST)


def test_a_query_may_change_a_row_for_a_command_that_calls_it(load: Load) -> None:
    members = "@oarlock.query\n    def look(self) -> None: self.pages['a'].views += 1"
    assert not marked(load(desk(PAGES, PAGE_FIELDS, "self.look()", members=members)).Desk)


# ---- A defaultdict inside a container ----

NESTED = [
    "self.stock: dict[str, defaultdict[str, int]] = {'a': defaultdict(int)}", "self.stock = defaultdict(lambda: defaultdict(int))",
    "self.stock = defaultdict(functools.partial(defaultdict, int))", "self.stock = defaultdict(counts)", "self.stock = {k: defaultdict(int) for k in 'a'}",
    "self.stock = {'a': {}}; self.stock['a'] = defaultdict(int)",
]  # fmt: skip
INSERTING = [
    "self.stock['a'][key]", "inner = self.stock['a']; inner[key]", "[inner[key] for inner in self.stock.values()]", "self.stock.get('a', {})[key]",
    "read(self.stock['a'], key)", "[self.stock['a'][k] for k in [key]]", "'b' in self.stock['a'] and self.stock['a'][key]", "self.shops[0].sold[key]",
]  # fmt: skip
READING = [
    "self.stock['a'].get(key)", "key in self.stock['a'] and self.stock['a'][key]", "[self.stock['a'][k] for k in sorted(self.stock['a'])]",
    "inner = self.stock['a']; best = max(inner, key=lambda k: inner[k]); inner[best]", "[name[0] for name in self.stock]", "self.stock['a'].copy()[key]",
    "key in self.stock['a'] and read(self.stock['a'], key)", "self.flat[key]", "key in self.stock.get('a', {}) and self.stock['a'][key]",
]  # fmt: skip
SHOPS = """
from collections import defaultdict
def counts(): return defaultdict(int)
def read(counts, key): return counts[key]
class Shop:
    def __init__(self): self.sold = defaultdict(int)
"""


@pytest.mark.seeded
@pytest.mark.parametrize("use", INSERTING + READING)
def test_a_query_is_refused_if_it_inserts_into_a_nested_defaultdict(load: Load, use: str) -> None:
    for declared in NESTED if use == INSERTING[0] else [random.Random(f"{SEED} {use}").choice(NESTED)]:
        fields = f"{declared}; self.shops: list[Shop] = [Shop()]; self.flat = defaultdict(int)"
        kind = load(desk(SHOPS, fields, "self.stock['a']['b'] += 1", members=f"@oarlock.query\n    def look(self, key: str) -> None: {use}")).Desk
        reasons, client = marked(kind), OneReplica(kind, "level 3")
        with client.connect() as proxy:
            proxy.step(1)
            before = client.replica.state_hash()
            proxy.look("c")
        assert ["defaultdict inside" in text for text in reasons] == [True] * (use in INSERTING), declared
        assert (client.replica.state_hash() != before) == (use in INSERTING)
