"""A program is refused exactly if running it shows the mistake."""

from __future__ import annotations

import io
import itertools
import random
import warnings

import pytest
import test_replicated_outside
from conftest import SEED
from one_replica import OneReplica, marked
from test_replicated_outside import require_refusal_if_lost

import oarlock

load = test_replicated_outside.load

HEAD = """
import collections, dataclasses, enum, functools, logging, random, pydantic, oarlock
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Optional, Union
"""


@pytest.fixture(autouse=True)
def no_search_fails(caplog):
    yield
    assert not [record for record in caplog.get_records("call") if record.exc_info]


def desk(classes, fields="self.count = 0", step="pass", result="0", parameter="n: int", options="", members=""):
    return f"""{HEAD}
{classes}
@oarlock.replicated(strict=True, {options})
class Desk:
    def __init__(self):
        {fields}
    {members}
    @oarlock.command
    def step(self, {parameter}) -> str:
        {step}
        return repr({result})
"""


def serve(module):
    with warnings.catch_warnings(record=True) as caught:  # The filter for errors stays.
        reasons = marked(module.Desk)
    return OneReplica(module.Desk), [*reasons, *(str(warning.message) for warning in caught)]


def require_refusal_if_random(load, source, argument="1"):
    """Returns whether the command has drawn a random number."""
    module = load(source)
    client, texts = serve(module)
    value = eval(argument, vars(module))
    before = random.getstate()
    with client.connect() as proxy:
        proxy.step(value)
    has_drawn = random.getstate() != before
    assert bool(texts) == has_drawn and all("random()" in text for text in texts), (texts, source)
    return has_drawn


# Each has a member of a class, and statements that run it on x.
MEMBERS = {
    "@property\n    def size(self): return {}": ["x.size", "x.size += 1"],
    "@size.setter\n    def size(self, value): {}": ["x.size = 1", "x.size += 1"],
    "@size.deleter\n    def size(self): {}": ["del x.size"],
    "@functools.cached_property\n    def once(self): return {}": ["x.once"],
    "def add(self): {}": ["x.add()"],
    "def __hidden(self): {}\n    def show(self): self.__hidden()": ["x.show()"],
    "def __bool__(self): return {} < 2": ["not x", "x or 1", "1 if x else 2", "any([x])"],
    "def __len__(self): return int({})": ["len(x)"],
    "def __lt__(self, other): return {} < 2": ["x < 1", "1 > x", "sorted([x, x])", "[x, x].sort()"],
    "def __eq__(self, other): return {} < 2": ["x == 1", "x != 1", "x in [1]"],
    "def __add__(self, other): return {}": ["x + 1", "x += 1"],
    "def __rmul__(self, other): return {}": ["2 * x"],
    "def __neg__(self): return {}": ["-x"],
    "def __contains__(self, item): return {}": ["1 in x"],
    "def __iter__(self): return iter([{}])": ["[y for y in x]", "sum(x)"],
    "def __getitem__(self, key): return {}": ["x[0]"],
    "def __setitem__(self, key, value): {}": ["x[0] = 1"],
    "def __call__(self): {}": ["x()"],
    "def __str__(self): return str({})": ["str(x)", "f'{x}'"],
    "def __enter__(self): pass\n    def __exit__(self, *error): {}": ["with x: pass"],
}
HARMLESS = ["x is None", "len([x])", "not [x]", "sorted([x, x], key=id)", "x.number + 1"]
ROUTES = [
    "x = self.one", "x = self.rows[0]", "x = self.rows[:1].pop()", "x = self.named.get('a')", "x = n", "x = self.find()", "x = self.first",
    "x = Item()", "x = self.other", "for x in self.rows: pass", "for _, x in self.named.items(): pass", "for _, x in enumerate(self.rows): pass",
    "x = next(y for y in self.named.values())",
]  # fmt: skip


@pytest.mark.seeded
@pytest.mark.parametrize("planted", MEMBERS)
def test_implicit_code_is_refused_if_a_command_runs_its_random_call(load, planted):
    rng = random.Random(f"{SEED} {planted}")

    def define(name, is_faulty):
        members = [member.format("random.random()" if is_faulty and member == planted else "0") for member in MEMBERS]
        return "\n    ".join([f"class {name}:", "def __init__(self): self.number = 0", *members]) + "\n"

    fields = "self.one = Item(); self.other = Other(); self.rows: list[Item] = [Item()]; self.named: dict[str, Item] = {'a': Item()}"
    members = "def find(self): return self.rows[0]\n    first = property(find)"
    for use in [*MEMBERS[planted], *rng.sample([*itertools.chain(*MEMBERS.values()), *HARMLESS], 2)]:
        route, classes = rng.choice(ROUTES), define("Item", True) + define("Other", False) + f"def helper(x):\n    {use}"
        source = desk(classes, fields, f"{route}\n        {rng.choice([use, 'helper(x)', 'helper(x=x)'])}", parameter="n: Item", members=members)
        assert require_refusal_if_random(load, source, "Item()") == (use in MEMBERS[planted] and "other" not in route)


CREATED = """
class Draft(pydantic.BaseModel):
    title: str = ""
    maybe: Optional[float] = None
class Note(Draft):
    key: float = pydantic.Field(default_factory=random.random)
class Form(pydantic.BaseModel):
    title: str = ""
class Filled(Form):
    key: float = 1
class Open(Form, extra="allow"): pass
@dataclass
class Sheet:
    title: str = ""
class Checked(pydantic.BaseModel, validate_assignment=True):
    a: int = 0
    b: Annotated[int, pydantic.AfterValidator(lambda b: int(random.random()))] = 0
    c: int = 0
    @pydantic.field_validator("a")
    def check(cls, a): return int(random.random())
    @pydantic.computed_field
    def luck(self) -> float: return random.random()
class Whole(pydantic.BaseModel):
    @pydantic.model_validator(mode="after")
    def check(self): random.random(); return self
class Either:
    def __init__(self, at=None): self.at = at or random.random()
class Branch(Either):
    def __init__(self, *, at=None): super().__init__(random.random() if at is None else at)
@dataclass
class Late:
    at: Optional[float] = None
    def __post_init__(self):
        if not self.at: self.at = random.random()
@dataclass
class Outer:
    inner: Late = field(default_factory=Late)
class Dice:
    def __get__(self, instance, owner): return random.random()
@dataclass
class Rule:
    dice = Dice()
    def fee(self): return 0
    def total(self): return self.fee()
class Lottery(Rule):
    def fee(self): return random.random()
@dataclass
class Touched(Rule):
    def __setattr__(self, name, value): random.random()
    def __getattr__(self, name): return random.random()
@dataclass
class Dealt(Rule):
    def __post_init__(self): random.random()
DEALT = Dealt()
RULES = {"lottery": Lottery}
def note(**given): return Note(**given)
def chance(item): return random.random()
def unless(flag=None): return flag or random.random()
"""
RANDOM = [
    "Note(**self.draft.model_dump())", "data = self.draft.model_dump(); Note(**data)", "Note(**n.model_dump(exclude={'key'}))",
    "Note.model_validate({'title': ''})", "Checked(a=1)", "Checked(b=1)", "self.checked.a = 1", "self.checked.model_dump()", "Whole()", "Either()",
    "Either(None)", "Either(n.maybe)", "Either({}.get(1))", "Either(1); Either()", "Branch()", "Late()", "Outer()", "self.lates[1]", "self.rule.dice",
    "self.rule = Lottery(); self.rule.total()", "self.rule = RULES['lottery'](); self.rule.fee()", "max([1], key=chance)", "unless(False)",
    "Either(0)", "Touched().a = 1", "Touched().missing", "dataclasses.replace(DEALT)", "[Late() for _ in [1]]", "(lambda: Late())()",
    "form = Form(title='a'); Note(**form.model_dump())", "Note(**dataclasses.asdict(Sheet()))",
]  # fmt: skip
STEADY = [
    "Note(**n.model_dump())", "Note(**self.draft.model_dump(), key=1)", "data = self.draft.model_dump(); data['key'] = 1; Note(**data)",
    "Note.model_validate(n.model_dump())", "Note(**{**self.draft.model_dump(), 'key': 1})", "Checked(c=1)", "self.checked.c = 1",
    "Whole.model_construct()", "Either(n.key)", "Either(at=n.key + 1)", "Either(n.maybe or 1)", "Branch(at=n.key)", "Late(n.key)", "Outer(Late(1))",
    "dataclasses.replace(Late(1))", "isinstance(self.rule, Lottery); self.rule.fee()",
    "self.lates.get(1)", "Touched().fee()", "self.rule.total()", "form = Filled(); Note(**form.model_dump())", "Note(**Open(key=1).model_dump())",
]  # fmt: skip


@pytest.mark.parametrize("step", RANDOM + STEADY)
def test_a_default_a_validator_or_an_override_is_refused_if_it_runs(load, step):
    fields = "self.draft = Draft(); self.checked = Checked(); self.rule = Rule(); self.lates: collections.defaultdict[int, Late] = collections.defaultdict(Late)"
    assert require_refusal_if_random(load, desk(CREATED, fields, step, parameter="n: Note"), "Note(key=1)") == (step in RANDOM)


@pytest.mark.parametrize("create", ["Note(**{})", "Note.model_validate({})", "Slip(**{})", "note(**{})"])
@pytest.mark.parametrize(
    ("before", "data"),
    [
        ("pass", "n"), ("pass", "dict(n)"), ("pass", "{**n}"), ("n['title'] = ''", "n"), ("data = n.copy()", "data"), ("n = {**n}", "n"),
        ("pass", "dict(n, key=1)"), ("pass", "n | {'key': 1}"), ("n['key'] = 1", "n"), ("n.update(key=1)", "n"), ("n |= {'key': 1}", "n"),
        ("n.setdefault('key', 1)", "n"), ("n = {**n, 'key': 1}", "n"), ("data: dict = {'key': 1}; data.update(n)", "data"),
        ("pass", "Slip('', key=1).__dict__"),
    ],
)  # fmt: skip
def test_an_unpacked_dict_is_refused_unless_the_command_adds_the_random_field(load, create, before, data):
    classes = f"{CREATED}@dataclass\nclass Slip:\n    title: str\n    key: float = field(default_factory=random.random)"
    source = desk(classes, step=f"{before}; {create.format(data)}", parameter="n: dict[str, str]")
    assert require_refusal_if_random(load, source, "{'title': 'a'}") == ("key" not in before + data)


@pytest.mark.parametrize(("default", "argument"), [("None", "None"), ("oarlock.from_caller(random.random)", "1")])
def test_a_fallback_in_a_command_is_refused_if_a_caller_can_omit_the_value(load, default, argument):
    source = desk("", result="random.random() if n is None else n", parameter=f"n: Optional[float] = {default}")
    require_refusal_if_random(load, source, argument)


@pytest.mark.parametrize(
    ("statement", "differs"),
    [
        ("now = random.random(); self.at = now; self.extra = now", True), ("self.at = random.random()", False),
        ("now = random.random(); self.at = now", False), ("object.__setattr__(self, 'at', random.random())", False),
    ],
)  # fmt: skip
def test_the_constructor_of_an_argument_is_refused_if_servers_then_differ(load, statement, differs):
    classes = f"@dataclass\nclass Slip:\n    at: float = field(default_factory=random.random)\n    def __post_init__(self): {statement}"
    module = load(desk(classes, result="vars(n[0])", parameter="n: list[Slip]"))
    client, texts = serve(module)
    slips = [module.Slip()]
    with client.connect() as proxy, warnings.catch_warnings(record=True):
        assert (proxy.step(slips) != proxy.step(slips)) == differs
    assert ["Slip.__post_init__" in text for text in texts] == [True] * differs


def test_a_caller_refuses_an_attribute_that_each_server_would_draw_anew(load):
    classes = "@dataclass\nclass Slip:\n    at: float = 0.0\n    def __post_init__(self): self.extra = random.random()"
    module = load(desk(classes, result="vars(n[0])", parameter="n: list[Slip]"))
    client, texts = serve(module)
    assert ["Slip.__post_init__" in text for text in texts] == [True]
    with client.connect() as proxy, pytest.raises(TypeError, match=r"would lose Slip\.extra"):
        proxy.step([module.Slip()])


def test_a_value_that_is_only_logged_is_not_refused(load):
    assert not serve(load(desk("import time", step="logging.info('at %s', time.time())")))[1]
    assert not serve(load(desk("", step="logging.info(f'{self.age}')", members="age = property(lambda self: random.random())")))[1]


@pytest.mark.parametrize("has_eq", [False, True])
@pytest.mark.parametrize(
    ("result", "name"),
    [
        ("self.tiers[0] == LOW", "LOW"), ("LOW is self.tiers[0]", "LOW"), ("self.tiers[0] in (LOW, None)", "LOW"), ("self.tiers.count(LOW)", "LOW"),
        ("FEES.get(self.tiers[0])", "FEES"), ("self.tiers[0].is_low", "LOW"), ("self.tiers[0].rank == LOW.rank", None), ("LOW.is_low", None),
        ("FEES[LOW]", None), ("self.tiers[0] is None", None), ("Tier(1) is LOW", None),
        ("(LOW if n >= 0 else self.tiers[0]) is LOW", None),
    ],
)  # fmt: skip
def test_a_constant_is_refused_if_its_copy_compares_differently(load, has_eq, result, name):
    classes = f"@dataclass(frozen=True, eq={has_eq})\nclass Tier:\n    rank: int\n    is_low = property(lambda self: self == LOW)\nLOW = Tier(1)\nFEES = {{LOW: 1}}"
    source = desk(classes, "self.tiers: list[Tier] = []", "self.tiers.append(LOW)", result)
    require_refusal_if_lost(load, source, None if has_eq and " is " not in result else name)


def test_a_constant_that_a_restore_puts_back_is_not_refused(load):
    members = "@oarlock.after_restore\n    def intern(self): self.tiers[:] = [LOW for _ in self.tiers]"
    source = desk("class Tier: rank: int = 0\nLOW = Tier()", "self.tiers: list[Tier] = []", "self.tiers.append(LOW)", "self.tiers[0] is LOW", members=members)
    require_refusal_if_lost(load, source, None)


@pytest.mark.parametrize(("has_eq", "hint"), [(False, ""), (False, ": list[Tier]"), (True, "")])
@pytest.mark.parametrize(
    "statement",
    [
        "r = n in self.tiers", "r = self.tiers.count(n)", "r = [t == n for t in self.tiers]", "r = self.tiers and n != self.tiers[0]",
        "r = self.has(n)", "self.fees[n] = 1; r = len(self.fees)", "r = self.fees.setdefault(n, len(self.fees))",
        "r = n is None", "r = n.rank in self.fees", "r = self.get(n)", "seen = {}; seen[n] = 1; r = n in seen", "r = n in [n]",
        "self.tiers.insert(0, n); r = self.tiers.index(n)", "n = self.fees.setdefault(n.rank, n); r = n in self.tiers",
    ],
)  # fmt: skip
def test_an_argument_is_refused_if_its_copy_compares_differently(load, has_eq, hint, statement):
    classes = f"@dataclass(frozen=True, eq={has_eq})\nclass Tier:\n    rank: int"
    members = "def has(self, tier): return tier in self.tiers\n    def get(self, tier): return tier.rank"
    module = load(desk(classes, f"self.tiers{hint} = []; self.fees = {{}}", f"{statement}; self.tiers.append(n)", "r", "n: Tier", members=members))
    client, texts = serve(module)
    plain, tier = module.Desk(), module.Tier(1)
    with client.connect() as proxy:
        differs = [proxy.step(tier), proxy.step(tier)] != [plain.step(tier), plain.step(tier)]
    assert ["an argument of class Tier" in text for text in texts] == [True] * differs


@pytest.mark.parametrize(("mark", "result", "count"), [("command", "self", 1), ("command", "self.count", 0), ("query", "self", 0)])
def test_a_command_is_refused_if_it_invites_chained_calls(load, mark, result, count):
    members = f"@oarlock.{mark}\n    def enrol(self): return {result}\n    def helper(self): return self"
    _, texts = serve(load(desk("", step="self.helper()", members=members)))
    assert ["Desk.enrol returns self" in text for text in texts] == [True] * count


BELLS = {
    "ordinary": "class Bell:\n    def __init__(self): self.rings = 0; self._hooks = []",
    "dataclass": "@dataclass\nclass Bell:\n    rings: int = 0\n    def __post_init__(self): self._hooks = []",
    "model": "class Bell(pydantic.BaseModel):\n    rings: int = 0\n    _hooks: list = []",
}
DESKS = {
    "plain": "class Desk:\n    def __init__(self): self.bell = Bell(); self.wire()",
    "dataclass": "@dataclass\nclass Desk:\n    bell: Bell = field(default_factory=Bell)\n    def __post_init__(self): self.wire()",
}


@pytest.mark.parametrize("bell", BELLS)
@pytest.mark.parametrize("outer", DESKS)
@pytest.mark.parametrize(("hooks", "mark"), [("[self.wire]", ""), ("[1]", ""), ("[]", ""), ("[self.wire]", "@oarlock.after_restore")])
def test_a_local_that_another_constructor_fills_is_refused_if_a_restore_empties_it(load, bell, outer, hooks, mark):
    source = f"""{HEAD}
{BELLS[bell]}
    def attach(self, hooks): self._hooks[:] = hooks
@oarlock.replicated(strict=True, local=["Bell._hooks"])
{DESKS[outer]}
    {mark}
    def wire(self): self.bell.attach({hooks})
    @oarlock.command
    def step(self, n: int) -> int: self.bell.rings += 1; return len(self.bell._hooks)
"""
    survives = hooks == "[]" or mark or bell == outer == "dataclass"
    require_refusal_if_lost(load, source, None if survives else "Bell._hooks")


def test_a_cache_that_the_constructor_warms_is_not_refused(load):
    classes = "class Table:\n    def __init__(self): self.memo = {}\n    def at(self, n):\n        if n not in self.memo: self.memo[n] = -n\n        return self.memo[n]"
    require_refusal_if_lost(load, desk(classes, "self.table = Table(); self.table.at(0)", result="self.table.at(n)", options="local=['Table.memo']"), None)


SUMS = ["sum(self.parts)", "sum(part for part in self.parts)", "total(self.parts)"]
CONSTANTS = ["0", "Decimal(1)", "total([1])"]


@pytest.mark.parametrize(
    ("formula", "change", "is_lost"),
    [
        *((formula, "self.left -= 1", True) for formula in SUMS + CONSTANTS),
        *((formula, "self.parts.append(1); self.left += 1", False) for formula in SUMS),
        *((formula, "pass", False) for formula in [*SUMS, *CONSTANTS, "Side.A", "list('a')", "{}; self.left[1] = 2"]),
        ("Side.A", "self.left = Side.B", True), ("set()", "self.left.add(1)", True), ("self.parts[0]", "self.parts[0] = 1", True),
    ],
)  # fmt: skip
def test_a_derived_attribute_gets_a_warning_if_the_caller_computes_another_value(load, formula, change, is_lost):
    classes = f"""
runs, Side = [], enum.Enum("Side", "A B")
def total(parts): return sum(parts)
@dataclass
class Fund:
    parts: list[int]
    def __post_init__(self): runs.append(1); self.left = {formula}
    def change(self): {change}
"""
    members = "@oarlock.query\n    def get(self) -> Fund: return self.funds[0]"
    module = load(desk(classes, "self.funds: list[Fund] = []", "self.funds.append(Fund([5])); self.funds[0].change()", members=members))
    client, _ = serve(module)
    with client.connect() as proxy, warnings.catch_warnings(record=True) as caught:
        proxy.step(1)
        assert (proxy.get().left != client.replica.state.funds[0].left) == is_lost
    assert ["Fund.left" in str(warning.message) for warning in caught] == [True] * is_lost
    assert len(module.runs) == 2


@pytest.mark.parametrize(
    ("in_a", "in_b", "link", "fails"),
    [
        ("B", "A", "a.to += [b, old_b]; b.to += [a]; old_b.to += [a]", True),
        ("A", "int", "a.to.append(old_a); old_a.to.append(a)", True),
        ("Pair", "Pair", "p, q = Pair(a, b), Pair(a, old_b); a.to += [p, q]; b.to += [p]; old_b.to += [q]", True),
        ("B", "int", "a.to += [b, old_b]; b.to.append(n)", False),
        ("A", "int", "self.a[0].to.append(a)", False),
        ("Pair", "int", "a.to.append(Pair(a, b))", False),
    ],
)
def test_links_get_a_warning_if_they_stop_snapshots(load, in_a, in_b, link, fails):
    classes = f"@dataclass\nclass A: to: list['{in_a}']\n@dataclass\nclass B: to: list['{in_b}']\n@dataclass\nclass Pair: a: A; b: B"
    step = f"old_a, old_b = self.a[-1], self.b[-1]; a, b = A([]), B([]); self.a.append(a); self.b.append(b); {link}"
    client, texts = serve(load(desk(classes, "self.a: list[A] = [A([])]; self.b: list[B] = [B([])]", step)))
    for n in range(100):
        client.replica.state.step(n)
    assert raises(lambda: client.replica.snapshot(io.BytesIO()), "nesting") == fails
    assert ["A.to and " in text for text in texts] == [True] * fails


def test_a_lazy_cache_in_a_result_gets_no_warning(load):
    classes = "@dataclass\nclass Tile:\n    side: int\n    def __post_init__(self): self._area = None\n    def area(self):\n"
    classes += "        if self._area is None: self._area = self.side ** 2\n        return self._area"
    members = "@oarlock.query\n    def get(self) -> Tile: return self.tile"
    client, _ = serve(load(desk(classes, "self.tile = Tile(3)", "self.tile.area()", members=members)))
    with client.connect() as proxy, warnings.catch_warnings(record=True) as caught:
        proxy.step(1)
        assert proxy.get().area() == 9
    assert not caught


def test_a_tree_of_alternating_classes_gets_no_warning(load):
    assert not serve(load(desk("@dataclass\nclass A: to: list['B']\n@dataclass\nclass B: to: list[A]", "self.a: list[A] = []")))[1]


def raises(run, text):
    try:
        run()
    except TypeError as error:
        assert text in str(error)
        return True
    return False


@pytest.mark.parametrize("base", ["class Event:", "@dataclass\nclass Event:", "class Event(pydantic.BaseModel):"])
@pytest.mark.parametrize("created", ["Event", "Opened"])
@pytest.mark.parametrize("hint", ["Event", "Union[Event, Opened]"])
def test_a_subclass_is_refused_if_a_result_cannot_hold_it(load, base, created, hint):
    members = f"@oarlock.query\n    def get(self) -> list[{hint}]: return self.events"
    classes = f"{base} at: int = 0\nclass Opened(Event): pass"
    client, texts = serve(load(desk(classes, f"self.events: list[{hint}] = []", f"self.events.append({created}())", members=members)))
    with client.connect() as proxy:
        proxy.step(1)
        assert raises(proxy.get, "Opened") == (created == "Opened" and hint == "Event") == bool(texts)


def test_a_migration_is_searched_like_a_command(load):
    members = "@oarlock.migration(to=2)\n    def draw(self): self.count = int(random.random())"
    (text,) = serve(load(desk("", options="version=2", members=members)))[1]
    assert text.startswith("the migration Desk.draw calls Random.random()")


def test_the_mark_passes_only_what_it_lists_and_changes_no_schema(load):
    def desk_with(unchecked):
        members = "@oarlock.command\n    def toss(self): return random.random()"
        return load(desk("", result="random.random()", options=f"unchecked={unchecked}", members=members)).Desk

    with pytest.raises(TypeError, match=r'(?s)Desk.step calls.*Desk.toss calls.*unchecked=\["step:random", "toss:random"\]'):
        oarlock.Replica(desk_with([]))
    with pytest.raises(TypeError, match=r'(?s)^the command Desk.toss calls.*unchecked=\["Desk.step", "toss:random"\]'):
        oarlock.Replica(desk_with(["Desk.step"]))
    assert oarlock.Replica(desk_with(["Desk.step", "toss"])).schema() == desk_with([]).__oarlock_model__.items


def test_the_mark_of_a_part_counts_for_the_outer_class(load):
    classes = "@oarlock.replicated(unchecked=['toss'])\n@dataclass\nclass Coin:\n    @oarlock.command\n    def toss(self): random.random()"
    module = load(f"{HEAD}{classes}\n@oarlock.replicated\n@dataclass\nclass Desk:\n    coin: Coin = oarlock.part(Coin)")
    assert not marked(module.Desk)


def test_a_failing_search_refuses_nothing(load, monkeypatch, caplog):
    monkeypatch.setattr(oarlock._classes._lint._search, "operands", None)
    assert serve(load(desk("")))[1] == []
    assert "cannot search" in caplog.text
    caplog.clear()


def test_the_search_follows_a_property_through_a_field_without_annotation(load):
    classes = "class Item:\n    def __init__(self, n): self.n = n\n    @property\n    def luck(self): return random.random()"
    source = desk(classes, "self.items = []", "self.items.append(n); self.items[0].luck", parameter="n: Item")
    assert require_refusal_if_random(load, source, "Item(1)")
