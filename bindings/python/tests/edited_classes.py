"""Generates the source of an application, and the edits that lead from one release to the next.

Each release exists twice: as a replicated class, and as a plain class that uses nothing of oarlock.
"""

from __future__ import annotations

import functools
import linecache
import re
import sys
import threading
import types
from typing import NamedTuple, Optional

import loose_calls
from hypothesis import strategies as st

import oarlock

MODULE = "edited_application"


class Shape(NamedTuple):
    """Source code, in which X stands for the value and N for a number that an edit can change."""

    hint: str
    default: str
    change: str
    show: str = "X"
    post_init: str = "pass"
    corrected: str = ""  # An edit can replace the hint with this one.
    former: str = ""  # The class that ``widened`` must then name.


SHAPES = {
    "int": Shape("int", "N", "X += n"),
    "float": Shape("float", "N", "X += n"),
    "seats": Shape("list[int]", "[]", "X.append(X.pop(0) + n)", post_init="X += [N, 2]"),
    "constant": Shape("dict[str, list[int]]", "dict(CONSTANT)", "X['a'].append(n)"),
    "counter": Shape("dict[str, int]", "Counter(a=N)", "X.update({'a': n})"),
    "Counter": Shape("Counter[str]", "Counter(a=N)", "X.update('ab' * n)"),
    "lambda": Shape("dict[int, int]", "defaultdict(lambda: 7, {0: N})", "X[len(X)] += n", "dict(X)"),
    "defaultdict": Shape(
        "defaultdict[int, dict[int, int]]", "defaultdict(lambda: defaultdict(lambda: 7))", "X[n][len(X[n])] += n", "[dict(d) for d in X.values()]"
    ),
    "deque": Shape("deque[int]", "deque([N], 2)", "X.append(n)"),
    "Dict": Shape("Dict", "Dict()", "X['before'], X['n'] = X.copy(), n; X['before'].pop('before', 0)", "dict(X)"),
    "Set": Shape("Set", "Set()", "X |= {f'{n}{c}' for c in 'abcde'}", "list(X)"),
    "union": Shape("list[Union[int, str, Point]]", "[N]", "X.append([n, str(n), Point(n)][n - 1])", "shown(X)"),
    "model": Shape("Order", "Order(count=N)", "X.count += n; X.tags.append(n); X._seen = n", "shown(X)"),
    "TypedDict": Shape("Line", "{'count': N}", "X['count'] += n; X['point'] = Point(n)", "shown(X)"),
    "Mapping": Shape("Final[Mapping[tuple[int, str], Sequence[int]]]", "{(0, 'a'): (N,)}", "X[len(X), 'a'] = [n]"),
    "tree": Shape("Tree", "Tree(N)", "X.kids = [Tree(n, X.kids)]", "shown(X)"),
    "ordinary": Shape("Account", "Account(N)", "X.n += n; X.others = [Savings(n), *X.others[:1] * 2]", "shown(X)"),
    "guessed": Shape("int", "N", "X = X + 0.5 if n == 1 else int(X) + n", corrected="float"),
    "guessed items": Shape("dict[str, list[int]]", "{'a': [N]}", "X['a'] = [X['a'][-1], n, n / 2]", corrected="dict[str, list[float]]"),
    "bare list": Shape("list", "[Account(N)]", "X = [*X[-1:] * 2, Account(n), Savings(n)]", "exact(X)", corrected="list[Account]"),
    "bare dict": Shape("dict", "{0: N}", "X[n] = [n, str(n), (Cell(n), Size.S)][n - 1]", "exact(X)", corrected="dict[int, float]"),
    "object": Shape("object", "None", "X = [None, date(n, 1, 1), Tree(n)][n - 1]", "exact(X)", corrected="Optional[date]"),
    "money": Shape("int", "N", "X = X + Decimal('0.50') if n == 1 else int(X) + n", corrected="Decimal"),
    "optional": Shape("int", "N", "X = None if n == 1 else (X or 0) + n", corrected="Optional[int]"),
    "one class": Shape(
        "list[Account]", "[Account(N)]", "X = [*X[-1:] * 2, Account(n), Savings(n), str(n)]", "exact(X)",
        corrected="list[Union[Cell, Account, str]]", former="Account",
    ),  # fmt: skip
    "similar classes": Shape("Cash", "Cash(N)", "X = [Cash, Tree, Cash][n - 1](X.n + n)", "exact(X)", corrected="Union[Tree, Cash]", former="Cash"),
    "generic": Shape("Box[date]", "Box(date(N, 1, 1))", "X = Box(date(n, 1, 1), Box(X.item))", "exact(X)"),
    "Path": Shape("Path", "Path('N')", "X = Path(X.name) / str(n)"),
    "address": Shape("dict[IPv4Address, Fraction]", "{}", "X[IPv4Address(n)] = sum(X.values()) + Fraction(1, n + 1)"),
    "bytearray": Shape("list[bytearray]", "[bytearray(N)] * 2", "X[0].append(n)"),
    "OrderedDict": Shape("OrderedDict[float, int]", "OrderedDict({0.5: N})", "X[n / 2] = n; X.move_to_end(n / 2, last=False)"),
    "frozen keys": Shape("dict[Cell, int]", "{Cell(1): N}", "X[type(next(iter(X)))(n)] = sum(X.values())", "exact(X)"),
    "set": Shape("", "{N}", "X.add(max(X) + abs(n) + 1)", "sorted(X)"),
    "iterator": Shape("", "itertools.count(N)", "next(X)"),
}
ERRORS = ("Short", "Gone", "Late", "ValidationError")
FIELD_SHAPES = [name for name, shape in SHAPES.items() if shape.hint]
_STAGES = "[]", "X = [*X[-2:], Stage['PAID' if n == 1 else 'SENT']]", "[stage.name for stage in X]"
_LINES = "[]", "X = [*X[-2:], Account(n), Rebate(n)]", "exact(X)"
# A risky edit turns the first shape of a pair into the second. Its report must match the pattern.
RISKS = {
    "loose enum": (Shape("list", *_STAGES), Shape("list", *_STAGES), None),
    "enum": (Shape("list[Stage]", *_STAGES), Shape("list[Stage]", *_STAGES), None),
    "misfit": (Shape("list", *_LINES), Shape("list[Account]", *_LINES), "with the annotations of this program.*Rebate"),
    "fit": (Shape("list", *_LINES), Shape("list[Union[Account, Rebate]]", *_LINES), None),
    **{
        f"container {hint}": (
            Shape(hint, "{}", "X[len(X)] = n", "dict(X)"), Shape(hint, "defaultdict(int)", "X[len(X)] += n", "dict(X)"), "starts as a defaultdict"
        )
        for hint in ("dict", "dict[int, int]")
    },
}  # fmt: skip
SHAPES.update({name: risk[0] for name, risk in RISKS.items()})
SHAPES.update({f"edited {name}": risk[1] for name, risk in RISKS.items()})
# Each place has its class, whether its values are fields, and their shapes.
PLACES = {
    "field": ("State", True, FIELD_SHAPES),
    "attribute": ("State", False, ["int", "set", "counter", "lambda", "deque"]),
    "inner field": ("Item", True, [name for name in FIELD_SHAPES if name != "constant"]),
    "inner attribute": ("Item", False, ["int", "set"]),
    "subclass field": ("Special", True, ["int", "counter", "deque"]),
}


# The members that the union Payment can have, with a value of each. A release lists their first and present names.
PAYMENTS = {
    "Card": "Card(N)", "Cash": "Cash(N)", "int": "N", "str": "str(N)", "Point": "Point(N)", "Tree": "Tree(0, [Tree(N)])",
    "Line": "{'point': Point(N), 'count': N}", "Order": "Order(tags=[N])", "Stamped": "Stamped(text='N')", "Account": "Account(N)",
}  # fmt: skip


class Slot(NamedTuple):
    """A field or an attribute."""

    first: str
    name: str
    place: str
    shape: str
    number: int = 1
    declared: bool = True  # A new name is listed in ``renamed``.
    hint: str = "hint"  # The part of its Shape that is its annotation.

    @property
    def owner(self):
        return PLACES[self.place][0]

    def source(self, part, plain=False):
        text = getattr(SHAPES[self.shape], part).replace("CONSTANT", "{'a': []}" if plain else f"constants[{self.first!r}]")
        return re.sub(r"\bN\b", str(self.number), text.replace("X", f"self.{self.name}"))


class Release(NamedTuple):
    slots: tuple[Slot, ...]
    strict: bool
    dropped: tuple[str, ...] = ()
    factors: tuple[int, ...] = (1,)  # What each version of the command add and of the query rate does.
    commands: tuple[str, ...] = ("change",)  # Callers use the last one.
    unused: int = 0  # The number of further fields in the subclass, which no command changes.
    late: str = "last"  # The name of an attribute that only a command sets.
    members: tuple[tuple[str, str], ...] = (("Card", "Card"), ("int", "int"), ("Stamped", "Stamped"), ("Account", "Account"))  # See PAYMENTS.
    errors: frozenset[str] = frozenset()  # The exceptions that it declares.
    shows: bool = False  # Its queries see inactive fields.
    loose: str = "never"  # It has the loose methods "always", or only those that are "correctable".
    corrections: frozenset[str] = frozenset()  # See loose_calls.
    stages: str = "PAID SENT"  # The members of an enum, which are numbered in this order.
    cause: Optional[str] = None  # The manual forbids this release. Its refusal or problem must match this pattern.


@st.composite
def slots(draw, name, places):
    place = draw(st.sampled_from(places))
    return Slot(name, name, place, draw(st.sampled_from(PLACES[place][2])))


@st.composite
def first_releases(draw):
    places = [*PLACES, *draw(st.lists(st.sampled_from(["field", "inner field"]), max_size=3))]
    errors = draw(st.frozensets(st.sampled_from(ERRORS)))
    first = tuple(draw(slots(f"first{i}", [place])) for i, place in enumerate(places))
    if draw(st.booleans()):
        first += (Slot("risk", "risk", "field", draw(st.sampled_from(list(RISKS)))),)
    return Release(first, draw(st.booleans()), errors=errors, loose=draw(st.sampled_from(["always", "correctable", "never"])))


def _replaced(release, slot, *new, **changes):
    return release._replace(slots=(*(other for other in release.slots if other != slot), *new), **changes)


@st.composite
def allowed_edits(draw, release, name):
    slot = draw(st.sampled_from([slot for slot in release.slots if slot.owner != "Special"]))
    edits = [
        release._replace(slots=(*release.slots, draw(slots(name, list(PLACES)[:-1])))),
        _replaced(release, slot, slot._replace(name=name)),
        _replaced(release, slot, dropped=(*release.dropped, f"{slot.owner}.{slot.first}")),
        release._replace(factors=(*release.factors, 10 * release.factors[-1])),
        release._replace(commands=(release.commands[-1], f"change_{name}")),  # It also removes a command that nobody calls.
        release._replace(unused=release.unused + 1),
        release._replace(strict=True),
        release._replace(errors=release.errors ^ {draw(st.sampled_from(ERRORS))}),
    ]
    added = draw(st.sampled_from([(first, first) for first in PAYMENTS if first not in dict(release.members)]))
    edits += [release._replace(members=tuple(draw(st.permutations([*release.members, added]))))] * 2
    edits.append(release._replace(members=tuple((first, name if first == "Card" else now) for first, now in reversed(release.members))))
    if slot.place == "field" or (slot.place == "attribute" and release.strict):
        edits += [_replaced(release, slot, slot._replace(number=slot.number + 100))] * 2
    edits += [_replaced(release, own, own._replace(place="inner field")) for own in release.slots if own.owner == "Special"] * 2
    edited = draw(st.sampled_from(edits))._replace(shows=draw(st.booleans()))
    # After a new version, the test starts the older program again, which could not hold a corrected type.
    if edited.dropped != release.dropped or edited.factors != release.factors or draw(st.booleans()):
        return edited
    return _corrected(edited, draw(st.frozensets(st.sampled_from(loose_calls.CORRECTIONS))))


def _corrected(release, corrections):
    corrected = tuple(slot._replace(hint="corrected") if SHAPES[slot.shape].corrected else slot for slot in release.slots)
    return release._replace(slots=corrected, corrections=release.corrections.union(corrections))


def risky_edit(release):
    """Returns a release whose harm depends on the stored values."""
    slot = next((slot for slot in release.slots if slot.shape in RISKS), None)
    if slot is None:
        return release._replace(slots=(*release.slots, Slot(release.late, release.late, "field", "int")), cause=f"{release.late} is new")
    edited = _replaced(release, slot, slot._replace(shape=f"edited {slot.shape}"), stages="NEW PAID SENT", cause=RISKS[slot.shape][2])
    return _corrected(edited, loose_calls.CORRECTIONS)  # Any other loose field would keep all classes storable.


@st.composite
def forbidden_edits(draw, release, replays_checked):
    slot = draw(st.sampled_from(release.slots))
    edits = [
        _replaced(release, slot, slot._replace(name="wrong", declared=False), cause=slot.first),
        release._replace(slots=(*release.slots, Slot("wrong", "wrong", "attribute", "iterator")), cause="wrong"),
        release._replace(late="latest", cause="last.*latest"),
        release._replace(members=release.members[1:], cause=f"Union.{release.members[0][0]}"),
    ]
    if slot.place in ("field", "inner field"):
        edits.append(_replaced(release, slot, cause=slot.first))
        if slot.source(slot.hint) != "object":  # That can get any annotation.
            other = slot._replace(shape="deque" if slot.source(slot.hint) == "int" else "int", hint="hint")
            edits.append(_replaced(release, slot, other, cause=slot.name))
    if len(release.factors) > 1:
        edits += [release._replace(factors=release.factors[:-1], cause=f"version {len(release.factors)} of add")] * 2
    if replays_checked:
        edits += [release._replace(factors=(*release.factors[:-1], -1), cause="entr(y|ies) .* differently")] * 2
        if slot.owner != "State" and slot.source("default") != slot._replace(number=0).source("default"):
            edits += [_replaced(release, slot, slot._replace(number=slot.number + 100), cause="initial (value|state)")] * 2
    return draw(st.sampled_from(edits))


HEAD = """
import itertools, logging, threading
from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field
constants = defaultdict(lambda: {'a': []})
"""
REPLICATED = "from oarlock import command, query\nfrom oarlock.collections import Dict, Set"
PLAIN = """
command = query = lambda method: method
Dict = dict
class Set(dict):
    def __ior__(self, other):
        return Set.fromkeys([*self, *sorted(other)])
"""
# FIELDS and ATTRIBUTES stand for further fields, which these classes gain whenever the subclass does.
DOMAIN = """
import uuid
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, TypedDict, Union
from pydantic import BaseModel, Field, field_validator
from typing_extensions import TypeAliasType
class Point(NamedTuple):
    x: int FIELDS
    def show(self): return 'Point', self.x
class Line(TypedDict, total=False):
    count: int
    point: Point
class Order(BaseModel):
    count: int = 0; tags: list[int] = [] FIELDS
    _seen: int = 0
    def show(self): return 'Order', self.count, self.tags, self._seen, sorted(self.model_fields_set)
class Stamped(BaseModel):
    text: str
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    stamp = field_validator('text')(lambda text: f'{text} {uuid.uuid4()}')
    def show(self): return 'Stamped', self.text, self.id
@dataclass
class Tree:
    n: int; kids: list = field(default_factory=list) FIELDS
    def show(self): return 'Tree', self.n, shown(self.kids)
Tree.__annotations__['kids'] = list[Tree]
@dataclass
class Card:
    n: int FIELDS
    def show(self): return 'Card', self.n
@dataclass
class Cash:
    n: int
    def show(self): return 'Cash', self.n
class Account:
    def __init__(self, n: int):
        self.n: int = 2 * n; self.others: list[Account] = []; self.lock = threading.Lock() ATTRIBUTES
    def __eq__(self, other): return self.n == other.n
    def show(self): return 'Account', self.n, shown(self.others), self.lock.locked()
class Savings(Account):
    def __init__(self, n, rate=3):
        super().__init__(n + 1); self.rate = rate * n
    def show(self): return super().show(), self.rate
class Rebate:
    def __init__(self, n: int): self.n = n
    def show(self): return 'Rebate', self.n
def shown(value):
    if type(value) is dict:
        return {key: shown(item) for key, item in value.items()}
    return list(map(shown, value)) if type(value) is list else value.show() if hasattr(value, 'show') else value
from decimal import Decimal
from pydantic import ValidationError
@dataclass
class Detail:
    n: int FIELDS
    def __repr__(self): return f'Detail({self.n})'
class Short(ValueError):
    def __init__(self, detail: Detail, *, missing):
        super().__init__('short', detail)
        self.missing = missing
class Gone(Short):
    pass
@dataclass
class Late(Exception):
    fee: Decimal
"""
STATE = """
    total: int = 0
    items: list[Item] = field(default_factory=list)
    payments: list[Payment] = field(default_factory=list)

    @command
    def pay(self, payment: Payment) -> Payment:
        self.payments = [*self.payments[-5:], payment]
        return payment

    @query
    def show(self) -> list[dict[str, str]]:
        return [{'total': repr(self.total), 'payments': repr(shown(self.payments)), **self.values()}, *(item.values() for item in self.items)]

    @query
    def detail(self) -> Detail:
        return Detail(0)

    @query
    def rebate(self) -> Rebate: ...

    @command
    def refuse(self, n: int) -> None:
        if n < 0:
            Order(count='none', tags=[n, 'a'])
        raise [Short(Detail(n), missing=(n, 'a')), Gone(Detail(n), missing=None), Late(Decimal(n))][n - 1]

    def change_all(self, n):
        self.items = [*self.items[-3:], Item(), Special()]
        for owner in (self, *self.items):
            owner.change_values(n)
        return self.add(n) + self.rate()
"""


def _class_source(release, owner, plain):
    own, is_subclass = [slot for slot in release.slots if slot.owner == owner], owner == "Special"
    lines, constructor = [], ["super().__post_init__()" if is_subclass else "self.log, self.lock = logging.getLogger(), threading.Lock()"]
    for slot in own:
        if PLACES[slot.place][1]:
            lines.append(f"{slot.name}: {slot.source(slot.hint)} = field(default_factory=lambda: {slot.source('default', plain)})")
        else:
            constructor.append(f"self.{slot.name} = {slot.source('default', plain)}")
        constructor.append(slot.source("post_init"))
    values = [f"{slot.first!r}: repr({slot.source('show')})" for slot in own]
    changes = [slot.source("change") for slot in own]
    if is_subclass:
        lines += [f"unused{i}: list[int] = field(default_factory=list)" for i in range(release.unused)]
        changes += ["super().change_values(n)", *(f"assert self.unused{i} == []" for i in range(release.unused))]
        values.append("**super().values()")
    lines.append(f"def __post_init__(self): {'; '.join(constructor)}")
    lines.append(f"def change_values(self, n): {'; '.join(changes) or 'pass'}")
    lines.append(f"def values(self): return {{{', '.join(values)}}}")
    return f"@dataclass\nclass {owner}{'(Item)' * is_subclass}:" + "".join(f"\n    {line}" for line in lines)


def _domain_source(release):
    source = (DOMAIN + loose_calls.CLASSES).replace(" FIELDS", "".join(f"; unused{i}: int = 0" for i in range(release.unused)))
    source = source.replace(" ATTRIBUTES", "".join(f"; self.unused{i} = 7" for i in range(release.unused)))
    source += f"Stage = Enum('Stage', {release.stages!r}, module=__name__)\n"
    union = ", ".join(first for first, _ in release.members)
    return f"{source}Card.__name__ = {dict(release.members).get('Card', 'Card')!r}\nPayment = TypeAliasType('Payment', Union[{union}])"


def _module(release, plain):
    parts = [HEAD, PLAIN if plain else REPLICATED, _domain_source(release)]
    parts += [*(_class_source(release, owner, plain) for owner in ("Item", "Special", "State")), STATE]
    parts += [loose_calls.CORRECTABLE * (release.loose != "never"), loose_calls.LOOSE * (release.loose == "always")]
    for version, factor in enumerate(release.factors, 1):
        for kind, name, rest in [
            ("command", "add", f"(self, n: int) -> int: self.total += n * {factor}; return self.total"),
            ("query", "rate", f"(self) -> int: return {factor}"),
        ]:
            mark, attribute = (kind, name) if plain or version == 1 else (f"{kind}(replaces={name!r}, version={version})", f"{name}{version}")
            parts.append(f"    @{mark}\n    def {attribute}{rest}")
    parts += [f"    @command\n    def {name}(self, n: int) -> int: self.{release.late} = n; return self.change_all(n)" for name in release.commands]
    module = types.ModuleType(MODULE)
    sys.modules.setdefault(MODULE, module)  # Python 3.9 looks for the module of a class.
    source = loose_calls.corrected("\n".join(parts), release.corrections)
    file = f"{MODULE}{hash(source)}"
    linecache.cache[file] = 0, None, source.splitlines(keepends=True), file
    exec(compile(source, file, "exec", dont_inherit=True), vars(module))
    return module


class Application:
    """The classes of one release."""

    def __init__(self, release):
        self.release, self.module, self.plain = release, _module(release, False), _module(release, True)
        renamed = {f"{slot.owner}.{slot.first}": slot.name for slot in release.slots if slot.name != slot.first and slot.declared}
        renamed.update({f"Union.{first}": name for first, name in release.members if name != first})
        errors = [getattr(self.module, name) for name in sorted(release.errors)]
        options = {"strict": release.strict, "dropped": release.dropped, "show_inactive_fields": release.shows}
        unions = [slot for slot in release.slots if slot.hint == "corrected" and slot.source("former")]
        widened = {f"{slot.owner}.{slot.name}": getattr(self.module, SHAPES[slot.shape].former) for slot in unions}
        if "lid" in release.corrections and release.loose != "never":
            widened["Tank.lid"] = self.module.Cell
        self.kind = oarlock.replicated(renamed=renamed, widened=widened, errors=errors, **options)(self.module.State)

    def payment(self, member, n):
        """Returns a value of a member of the union."""
        return eval(PAYMENTS[member].replace("N", str(n)), vars(self.module))

    def replica(self):
        return _Replica(self)

    def adopt(self, old, release):
        """Returns a plain object with the values of one from another release. What that lacks has its initial value."""
        new, names = getattr(self.plain, type(old).__name__)(), {slot.first: slot.name for slot in release.slots}
        names[release.late] = release.late
        for slot in self.release.slots:
            if hasattr(old, names.get(slot.first, "")):
                setattr(new, slot.name, getattr(old, names[slot.first]))
        if hasattr(old, "items"):
            vars(new).update({name: getattr(old, name) for name in ("payments", "tanks", "kept") if hasattr(old, name)})
            new.total, new.items = old.total, [self.adopt(item, release) for item in old.items]
        return new


_module_lock = threading.RLock()


def _in_own_module(method):
    @functools.wraps(method)
    def call(self, *arguments):
        with _module_lock:
            sys.modules[MODULE] = self.module
            return method(self, *arguments)

    return call


class _Replica(oarlock.Replica):
    """Finds the subclasses of its own release, as it would in a process of its own."""

    def __init__(self, application):
        self.module = application.module
        super().__init__(application.kind)

    apply, query, snapshot, restore, state_hash, change_schema = (
        _in_own_module(getattr(oarlock.Replica, name)) for name in "apply query snapshot restore state_hash change_schema".split()
    )
