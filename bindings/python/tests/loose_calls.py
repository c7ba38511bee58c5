"""The part of a generated application that has loose or corrected annotations, and the calls that use it."""

from __future__ import annotations

import re

import pytest
from hypothesis import strategies as st

import oarlock

# <NAME TEXT> is an annotation that the correction NAME adds.
CORRECTIONS = ("filled", "day", "call", "price", "lid")

CLASSES = """
from collections import OrderedDict, namedtuple
from collections.abc import Iterable, Iterator
from datetime import date, timedelta
from enum import Enum
from fractions import Fraction
from ipaddress import IPv4Address, IPv6Network
from pathlib import Path
from typing import Generic, Optional, TypeVar
from typing_extensions import Self
T = TypeVar('T')
Size = Enum('Size', 'S M')
Pair = namedtuple('Pair', 'left right')
@dataclass
class Box(Generic[T]):
    item: T; next: Optional[Self] = None FIELDS
    def show(self): return 'Box', exact(self.item), exact(self.next)
@dataclass(frozen=True)
class Cell:
    row: int; weight: float = 0.5 FIELDS
    def show(self): return 'Cell', self.row, self.weight
class Tank:
    def __init__(self, day):
        self.filled<filled : float> = 0; self.day<day : date> = day ATTRIBUTES
        self.price<price : Decimal> = 3; self.lid: Union[Cell<lid , Cash, str>] = Cell(4)
    def show(self): return 'Tank', float(self.filled), self.day, str(self.price), self.lid.show()
def exact(value):
    if hasattr(value, 'show'):
        return repr(value.show())
    if isinstance(value, Iterator):
        return 'iterator', [*map(exact, value)]
    if isinstance(value, (dict, list, tuple, deque)):
        details = [getattr(value, name, None) for name in ('maxlen', 'default_factory')]
        return type(value).__name__, details, [*map(exact, value.items() if isinstance(value, dict) else value)]
    return repr(value)
"""
# After all corrections, these have no loose value.
CORRECTABLE = """
    tanks: list[Tank] = field(default_factory=list)

    @query
    def declared(self) -> tuple[Point, Tree, Order, Account, Box[int], Cell, Size, Path, Fraction, IPv6Network]: ...

    @command
    def pour(self, tank: Tank, litres: Union[int, float]) -> Tank:
        self.tanks = [*self.tanks[-2:], tank]
        tank.filled += litres
        return tank

    @command
    def postpone(self, tank<call : Tank>, days<call : timedelta> = timedelta(1))<call -> tuple[Tank, date]>:
        return tank, tank.day + days

    @query
    def all_tanks(self) -> Iterator[Tank]:
        yield from self.tanks

    @query
    def days(self) -> Iterable[date]:
        return (tank.day for tank in self.tanks)

    @command
    def echo(self, value: TYPED) -> TYPED:
        return value
""".replace("TYPED", "tuple[Path, IPv4Address, Fraction, bytearray, OrderedDict[float, Box[date]], dict[Cell, int]]")
TYPED_VALUE = "Path('/a'), IPv4Address(N), Fraction(N, 7), bytearray(N), OrderedDict({N / 2: Box(date.max, Box(date.min))}), {Cell(N): N}"
LOOSE = """
    kept: list = field(default_factory=list)

    @command
    def keep(self, first, /, *rest: object, key: tuple = (), pair: Optional[Pair] = None, **named):
        self.kept = [*self.kept[-2:], (first, rest, key, named)]
        return self.kept[-1]

    @query
    def find(self, wanted):
        yield wanted
        yield from self.kept
"""

_KEYS = st.sampled_from([
    "None", "True", "-3", "1 << 70", "1.5", "'list'", "b'x'", "(1, 'a')", "2j", "date.max", "timedelta(2)", "Decimal('1.50')", "Size.M",
    "Path('a/b')", "Fraction(1, 3)", "IPv6Network('::ffff:1.2.3.0/120')", "Cell(1)", "Point(2)",
])  # fmt: skip
_OBJECTS = st.sampled_from(["bytearray(2)", "Counter('aab')", "Tree(1, [Tree(2)])", "Order(tags=[1])", "Account(1)", "Card(4)", "Tank(date.min)"])
_CONTAINERS = st.sampled_from([
    "[{1}, {2}]", "({1},)", "{{{0}: {1}, 'a': {2}}}", "OrderedDict([({0}, {1})])", "defaultdict(list, a={1})", "deque([{1}], 3)", "Box({1}, Box({2}))",
    "Pair({1}, {2})", "{{None: {{None: {1}}}}}",
])  # fmt: skip
VALUES = st.recursive(_KEYS | _OBJECTS, lambda inner: st.builds(str.format, _CONTAINERS, _KEYS, inner, inner), max_leaves=4)


def corrected(source, corrections):
    return re.sub(rf"<({'|'.join(CORRECTIONS)}) (.*?[^-])>", lambda found: found[2] * (found[1] in corrections), source)


class _Client(oarlock.Client):
    """Uses one server of a group as its leader."""

    def __init__(self, group, server):
        self._group, self._server = group, server

    def propose(self, command, timeout=None):
        self._group.admit(self._server, command)
        return self._group.propose(command)

    def query(self, request, timeout=None, consistency=None):
        return self._group.query(self._server, request)


def compare_calls(rollouts, n):
    """Calls a random server from a random program, and the plain object."""
    draw, active = rollouts.draw, rollouts.active
    server, caller = draw(st.sampled_from(sorted(rollouts.running))), rollouts.running[draw(st.sampled_from(sorted(rollouts.running)))]
    with oarlock.connect(caller.kind, _Client(rollouts.group, server), timeout=None) as proxy:

        def plain(call):
            return eval(f"exact({call})", {**vars(active.plain), "state": rollouts.plain, "N": n})

        def replicated(call):
            return eval(f"exact({call})", {**vars(caller.module), "state": proxy, "N": n})

        calls = ["state.pour(Tank(date.max), N)", "state.postpone(Tank(date.min))", "list(state.days())", f"state.echo(({TYPED_VALUE}))"]
        if active.release.loose == "always":
            first, second, third = (draw(VALUES) for _ in range(3))
            calls += f"state.keep({first}, {second}, N, key=(N,), other={third})", f"state.find([{second}, {{N}}, range(N)])"
        for call in calls:
            assert replicated(call) == plain(call), call
        if n == 1:
            expected = plain(call := "state.pour(Tank(date.min), 0.5)")
            if "filled" in active.release.corrections:
                assert replicated(call) == expected
            else:
                assert pytest.raises(TypeError, replicated, call).value.applied
        takes_floats = "filled" in caller.release.corrections & rollouts.running[server].release.corrections
        if takes_floats or all(type(tank.filled) is int for tank in rollouts.plain.tanks):
            assert replicated("state.all_tanks()") == plain("state.all_tanks()")
