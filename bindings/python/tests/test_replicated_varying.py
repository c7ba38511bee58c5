"""A class is refused if its commands depend on their process or their thread."""

from __future__ import annotations

import contextvars
import decimal
import json
import os
import random
import subprocess
import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

import pytest
import test_replicated_outside
from conftest import SEED, TIMEOUT
from one_replica import OneReplica, marked
from test_replicated_mistakes import desk

import oarlock
import oarlock.collections
from oarlock.testing import Cluster

load = test_replicated_outside.load
Load = Callable[[str], ModuleType]

SETS = """
import collections, dataclasses
WORDS = list("abcdefghijklmnop")
KNOWN = frozenset(WORDS)
def distinct(words): return set(words)
def listed(items): return list(items)
"""
FIELDS = "self.seen = {}; self.rows = dict.fromkeys(WORDS, 0)"
# Each binds s, and says whether that is a set.
SOURCES = {
    "s = set(WORDS)": True, "s = {word for word in WORDS}": True, "s = KNOWN": True, "s = distinct(WORDS)": True, "s = KNOWN - {'z'}": True,
    "s = self.rows.keys() & WORDS": True, "s = set().union(WORDS)": True, "self.seen['a'] = set(WORDS); s = self.seen['a']": True,
    "g = collections.defaultdict(set); g[1].update(WORDS); s = g[1]": True, "g = {}; g.setdefault(1, set()).update(WORDS); s = g[1]": True,
    "s = set(WORDS); s = sorted(s)": False, "s = dict.fromkeys(WORDS)": False, "s = self.rows.keys()": False, "s = listed(WORDS)": False,
}  # fmt: skip
ORDERED = [
    "r = list(s)", "r = ','.join(s)", "r = [w.upper() for w in s]", "r = {w: 0 for w in s}", "r = next(iter(s))", "r = [*s]", "r = listed(s)",
    "r = []; r += s", "r = []; r.extend(s)", "r = max(s, key=len)", "r = sorted(s, key=len)", "r, *_ = s", "r = list(enumerate(s))",
    "r = []\n        for w in s: r.append(w)", "r = list(s); r.sort(key=len)", "for w in s:\n            if w > 'a': return w",
    "for w in s:\n            if w > 'z': return 'late'\n        r = w", "r = {}\n        for w in s: r[w] = None",
    "for w in s: self.seen[w] = None\n        r = list(self.seen)",
]  # fmt: skip
UNORDERED = [
    "r = sorted(s)", "r = len(s)", "r = 'a' in s", "r = max(s)", "r = sum(len(w) for w in s)", "r = any(w == 'a' for w in s)", "r = list(s); r.sort()",
    "r = sorted(w.upper() for w in s)", "r = sorted(s, key=lambda w: (len(w), w))", "r = len({w.upper() for w in s})", "r = list(s); r = sorted(r)",
    "r = 0\n        for w in s:\n            if w > 'c': r += 1", "r = dict.fromkeys(WORDS)\n        for w in s: del r[w]", "r = 0; logging.debug('%s', list(s))",
    "r = 0\n        for w in s:\n            if w > 'c': return 'found'",
    "r = 0\n        for w in s:\n            if w not in self.rows: raise ValueError('unknown')",
]  # fmt: skip
RUNNER = """
import json, sys, types
def result(source):
    names = {}
    exec(source, names)
    return names["Desk"]().step(1)
sys.modules["oarlock"] = types.SimpleNamespace(replicated=lambda **_: lambda cls: cls, command=lambda method: method)
sys.modules["pydantic"] = types.SimpleNamespace()
print(json.dumps([result(source) for source in json.load(sys.stdin)]))
"""


def results_in_a_process(sources: list[str], hash_seed: int) -> list[str]:
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed)}
    done = subprocess.run([sys.executable, "-c", RUNNER], input=json.dumps(sources), env=environment, capture_output=True, text=True, check=True)
    results: list[str] = json.loads(done.stdout)
    return results


@pytest.mark.seeded
def test_a_use_of_a_set_is_refused_if_processes_get_different_results(load: Load) -> None:
    rng, uses = random.Random(SEED), [*ORDERED, *UNORDERED]
    pairs = [*((source, rng.choice(ORDERED)) for source in SOURCES), *((rng.choice([s for s in SOURCES if SOURCES[s]]), use) for use in uses)]
    sources = [desk(SETS, FIELDS, f"{source}\n        {use}", "r") for source, use in pairs]
    for (source, use), text, *results in zip(pairs, sources, *(results_in_a_process(sources, hash_seed) for hash_seed in range(1, 5))):
        reasons = marked(load(text).Desk)
        assert (len(set(results)) > 1) == (SOURCES[source] and use in ORDERED), (source, use)
        assert ["the order of the set" in reason for reason in reasons] == [True] * (len(set(results)) > 1), (source, use)


@pytest.mark.parametrize(
    ("statement", "is_refused"),
    [
        ("self.table[w] = 1", False), ("self.table[w] = n", False), ("self.table[w] = len(self.table)", True), ("self.table['last'] = w", True),
        ("self.table[w[:1]] = n; n += 1", True), ("if len(self.table) < 3: self.table[w] = 1", True), ("if w > 'c': raise ValueError(w)", True),
        ("if w > 'c': return 'a'\n            else: return 'b'", True), ("if self.rows.pop(w): return 'a'", True),
        ("self.count += 1\n            if w > 'c': return 'a'", True),
    ],
)  # fmt: skip
def test_a_loop_over_a_set_passes_only_if_its_order_cannot_matter(load: Load, statement: str, is_refused: bool) -> None:
    fields = f"{FIELDS}; self.count = 0; self.table: oarlock.Table[str, int] = oarlock.Table()"
    reasons = marked(load(desk(SETS, fields, f"for w in KNOWN:\n            {statement}", options="atomic=True")).Desk)
    assert ["the order of the set" in text and "See desk.py:" in text for text in reasons] == [True] * is_refused


CLOCKS = """
import time, uuid
from datetime import datetime, timezone
log = logging.getLogger("desk")
def draw(): return random.random()
"""
# Each binds t to a random number.
DRAWS = ["t = random.random()", "t = draw()", "u = random.random(); t = round(1 - u, 9)", "t = random.random(); t = abs(draw() - t) ** 0.3"]
LOGGED = [
    "log.debug('%f', random.random() - t)", "log.debug(f'{t:.3f}')", "if t > 0.5: log.warning('slow: %d', len(self.rows))", "e = t * 1000; print(e)",
    "log.info('a', extra={'t': t})", "logging.getLogger('a').info('%s', 'slow' if t > 0.5 else 'fast')", "if n and t > 0.5: log.info('%f', time.time())",
    "log.info('%s %s %s', t, uuid.uuid4().hex[:8], datetime.now(timezone.utc).isoformat())",
]  # fmt: skip
KEPT = [
    "log.debug('%f', t); self.rows.append(t)", "if t > 0.5: log.info('a'); self.rows.append(1)", "if t > 0.5: return 'slow'", "e = t; return str(e)",
    "log.info('%s', self.rows.append(t))", "if t > 0.5: log.info('%s', self.rows.pop())", "log.info('%s', t > 0.5 and self.rows.pop())",
    "rows = self.rows; rows += [t]; log.info('%s', t)", "log.info('%s', self.keep(t))", "if t > 0.5: log.info('%s', self.counts[1])",
    "log.info('%s', t); self.rows[0] = draw()", "log.info('%s', t); e = random.shuffle(self.rows); log.info('%s', e)", "(lambda: self.keep(t))()",
]  # fmt: skip


@pytest.mark.seeded
@pytest.mark.parametrize("use", LOGGED + KEPT)
def test_a_random_value_is_refused_unless_it_is_only_logged(load: Load, use: str) -> None:
    step = f"{random.Random(f'{SEED} {use}').choice(DRAWS)}\n        {use}"
    fields = "self.rows: list[float] = [1.0, 2.0]; self.counts: collections.defaultdict[int, int] = collections.defaultdict(int)"
    kind = load(desk(CLOCKS, fields, step, "(self.rows, self.counts)", members="def keep(self, t): self.rows.append(t)")).Desk
    assert bool(marked(kind)) == (len({kind().step(1) for _ in range(200)}) > 1) == (use in KEPT)


@pytest.mark.parametrize(
    ("step", "advice"),
    [
        ("self.count = uuid.uuid4().int", "from_caller(uuid.uuid4),"), ("self.count = random.randrange(n)", "as an argument, and"),
        ("self.count = datetime.now(timezone.utc).second", "from_caller(lambda: datetime.now(timezone.utc)),"), ("Slip()", "from_caller(time.time),"),
    ],
)  # fmt: skip
def test_a_refusal_names_the_line_and_a_cure_that_can_be_pasted(load: Load, step: str, advice: str) -> None:
    source = desk(f"{CLOCKS}@dataclass\nclass Slip:\n    at: float = field(default_factory=time.time)", step=step)
    (text,) = marked(load(source).Desk)
    assert advice in text and text.endswith(f"See desk.py:{len(source.splitlines()) - 1}, in Desk.step")


@pytest.mark.parametrize("head", ["@dataclass\nclass {}:", "class {}(pydantic.BaseModel):"])
@pytest.mark.parametrize(
    ("default", "created"),
    [("random.random()", "Slip()"), ("1 + draws.random()", "Heir()"), ("random.random()", "Slip(at=1.0)"), ("random.random()", "Fixed()"), ("float(1)", "Slip()")],
)
def test_a_default_is_refused_if_each_import_gives_another(load: Load, head: str, default: str, created: str) -> None:
    classes = f"__file__, draws = 'desk.py', random\n{head.format('Slip')}\n    at: float = {default}\nclass Heir(Slip): pass\n"
    source = desk(classes + head.replace("(pydantic.BaseModel)", "").format("Fixed(Slip)") + "\n    at: float = 1.0", result=f"{created}.at")
    differs = load(source).Desk().step(1) != load(source).Desk().step(1)
    assert [".at from a default that calls" in text for text in marked(load(source).Desk)] == [True] * differs


INJECTED = """
def fixed(): return 1
def stamp(n, clock=random.random): return clock()
def by_name(*, dice=random): return dice.random()
def by_helper(clock=draw): return clock()
def logged(clock=random.random): log.info('%s', clock())
def unless_given(at=None, clock=random.random): return clock() if at is None else at
def optional(stamps=False, clock=random.random): return clock() if stamps else 0
def replaced(clock=random.random):
    clock = fixed
    return clock()
def injecting(function): return functools.wraps(function)(lambda: function(clock=fixed))
@injecting
def injected(clock=random.random): return clock()
class Slip:
    def __init__(self, clock=random.random): self.at = clock()
class Fixed(Slip):
    def __init__(self): super().__init__(fixed)
class Heir(Fixed):
    def __init__(self): super().__init__()
"""
DEFAULTED = ["stamp(n)", "self.stamp(n)", "by_name()", "by_helper()", "unless_given()", "Slip().at", "(stamp(n, fixed), stamp(n))"]
OVERRIDDEN = [
    "stamp(n, fixed)", "self.stamp(n, fixed)", "self.stamp(n, clock=fixed)", "stamp(*[n, fixed])", "stamp(n, **{'clock': fixed})", "logged()",
    "functools.partial(stamp, clock=fixed)(n)", "unless_given(n)", "optional()", "replaced()", "injected()", "Heir().at",
]  # fmt: skip


@pytest.mark.parametrize("result", DEFAULTED + OVERRIDDEN)
def test_a_function_in_a_default_is_followed_if_the_call_omits_it(load: Load, result: str) -> None:
    kind = load(desk(CLOCKS + INJECTED, result=result, members="def stamp(self, n, clock=random.random): return clock()")).Desk
    assert bool(marked(kind)) == (kind().step(1) != kind().step(1)) == (result in DEFAULTED)


@pytest.mark.parametrize(("result", "is_refused"), [("hash(n)", True), ("hash(len(n))", False)])
def test_the_hash_of_a_text_is_refused(load: Load, result: str, is_refused: bool) -> None:
    assert ["calls hash()" in text for text in marked(load(desk("", result=result, parameter="n: str")).Desk)] == [True] * is_refused


CONTEXT = """
import contextvars, threading
user, request = contextvars.ContextVar("user", default="nobody"), threading.local()
def who(): return user.get()
"""


@pytest.mark.parametrize(
    ("step", "result", "name"),
    [
        ("pass", "user.get()", "user"), ("pass", "who()", "user"), ("user.set(user.get() + '!')", "who()", "user"), ("pass", "request.user", "request.user"),
        ("user.set('bob')", "who()", None), ("request.user = 'bob'", "request.user", None), ("logging.info('%s', user.get())", "0", None),
    ],
)  # fmt: skip
def test_a_context_variable_is_refused_if_a_method_would_need_its_callers(load: Load, step: str, result: str, name: str | None) -> None:
    module = load(desk(CONTEXT, step=step, result=result))

    def called_by(user: str) -> Any:
        module.user.set(user)
        module.request.user = user
        return module.Desk().step(1)

    assert (contextvars.Context().run(called_by, "ada") != contextvars.Context().run(called_by, "eve")) == (name is not None)
    reasons = [text for text in marked(module.Desk) if "context variable" in text]
    assert [f"reads the context variable {name}," in text for text in reasons] == [True] * (name is not None)


def test_a_program_with_its_own_decimal_context_is_refused(load: Load) -> None:
    kind = load(desk("", result="Decimal(1) / 3")).Desk
    with decimal.localcontext() as context:
        context.prec = 3
        with pytest.raises(TypeError, match=r'(?s)decimal context \(prec\).*localcontext.*unchecked=\["decimal"\]'):
            oarlock.Replica(kind)
    with OneReplica(kind).connect() as proxy:
        assert proxy.step(1) == repr(decimal.Decimal(1) / 3)


def test_a_collection_starts_under_any_decimal_context() -> None:
    with decimal.localcontext() as context:
        context.prec = 3
        with OneReplica(oarlock.collections.Counter).connect() as counter:
            assert counter.add(12345) == 12345


def test_a_decimal_context_that_a_state_machine_has_set_refuses_no_class(load: Load) -> None:
    """The same thread creates the replicas of shards, and runs the commands of groups below level 3."""
    kind = load(desk("", result="n")).Desk

    class Host(oarlock.StateMachine):
        def apply(self, entry: oarlock.Entry) -> bytes:
            decimal.getcontext().prec = 3
            return oarlock.Replica(kind).model.kind.__name__.encode()

        def query(self, request: bytes) -> bytes:
            return b""

    with Cluster(Host, 1) as cluster:
        assert cluster.client().propose(b"create", TIMEOUT) == b"Desk"


@pytest.mark.parametrize(("rules", "later"), [("level 3", "0." + "3" * 28), ("finalized", "0.33")])
def test_each_call_begins_with_the_default_decimal_context_from_level_3(load: Load, rules: str, later: str) -> None:
    members = "@oarlock.query\n    def third(self) -> str: return str(Decimal(1) / 3)"
    kind = load(desk("import decimal", step="if n: decimal.getcontext().prec = n", result="str(Decimal(1) / 3)", members=members)).Desk

    def run() -> list[str]:
        with OneReplica(kind, rules).connect() as proxy:  # The first call of a method takes another path than the later ones.
            return [proxy.step(5).strip("'"), proxy.step(2).strip("'"), proxy.step(0).strip("'"), proxy.third()]

    assert contextvars.Context().run(run) == ["0.33333", "0.33", later, later]
