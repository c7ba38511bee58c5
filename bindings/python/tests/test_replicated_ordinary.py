"""A domain model of ordinary classes in the state, in arguments and in results."""

from __future__ import annotations

import abc
import argparse
import enum
import itertools
import linecache
import logging
import sys
import threading
import types
from collections import defaultdict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, ClassVar, Optional, Protocol, Union

import pytest
from one_replica import OneReplica, generated_values, holder, marked, upgraded

import oarlock

RULES = ["finalized", "level 1", "legacy"]


class Status(enum.Enum):
    LOST = 1
    NEW = 2


class Money:
    __slots__ = ("amount",)

    def __init__(self, amount: Union[int, str]) -> None:
        object.__setattr__(self, "amount", Decimal(amount))

    def __setattr__(self, name, value):
        raise AttributeError("money is immutable")


FREE = Money(0)


class Entity(abc.ABC):
    numbers: ClassVar[Any] = itertools.count()

    def __init__(self, name) -> None:
        self.__id: int = next(self.numbers)
        self.name = name
        self._lock, self.log = threading.Lock(), logging.getLogger(__name__)

    @property
    def name(self):
        return self._name

    @name.setter
    def name(self, name: str):
        self._name = f"<{name}>"

    @abc.abstractmethod
    def lend(self, reader): ...

    def __eq__(self, other):
        return self.__id == other.__id

    def __hash__(self):
        return self.__id


class Book(Entity):
    status = Status.NEW
    note = ""

    def __init__(self, name: str, price: Money = FREE, tags: Optional[Iterable[str]] = None, *, sequel: Optional[Book] = None) -> None:
        super().__init__(name)
        self.price, self.tags, self.sequel = price, list(tags or []), sequel
        self.cache = {}
        self._reset()

    def _reset(self):
        self.readers: deque[str] = deque(maxlen=2)
        self.days: defaultdict[str, int] = defaultdict(lambda: 14)

    def lend(self, reader):
        with self._lock:
            self.readers.append(reader)
            self.days[reader] += 1
            self.status, self.cache[reader] = Status.LOST, object()


class Atlas(Book):
    def __init__(self, *arguments, maps=3) -> None:
        Book.__init__(self, *arguments)
        self.maps, self.guard = maps, threading.RLock()


def library(hint=Book, rules="finalized"):
    return OneReplica(holder(list[hint], [], strict=True, local=["Book.cache"]), rules)


@pytest.mark.parametrize("rules", RULES)
def test_an_object_is_sent_and_restored_without_its_constructor(rules):
    client, book = library(rules=rules), Book("Emma", Money(3), ("old",), sequel=Book("Next", Money(4)))
    book.lend("a")
    number = next(Entity.numbers)
    with client.connect() as remote:
        copies = remote.put([book])
        client.restart()
        copies += remote.get() + client.replica.state.value
    assert next(Entity.numbers) == number + 1
    for copy in copies:
        assert copy is not book and copy in {book}
        assert (copy.name, copy.tags, copy.sequel.price.amount, copy.status, copy.cache) == ("<Emma>", ["old"], 4, Status.LOST, {})
        copy.lend("b")
        copy.lend("a")
        assert (list(copy.readers), copy.days) == (["b", "a"], {"a": 16, "b": 15})


@pytest.mark.parametrize("rules", RULES[:2])
def test_the_state_keeps_subclasses_cycles_and_later_attributes(rules):
    client, book, atlas = library(rules=rules), Book("Emma", Money(3)), Atlas("World", Money(9))
    client.replica.state.value = [book, atlas]
    before = client.replica.state_hash()
    atlas.maps = 7
    assert client.replica.state_hash() != before
    book.sequel, atlas.sequel, book.note = atlas, book, "torn"
    del atlas.tags
    client.restart()
    book, atlas = client.replica.state.value
    assert book.sequel is atlas and atlas.sequel is book and atlas.guard.acquire() and not hasattr(atlas, "tags")
    assert (type(atlas), atlas.maps, atlas.days["a"], book.note) == (Atlas, 7, 14, "torn")


def test_a_call_is_refused_if_it_would_lose_data():
    book = Book("Emma", Money(3))
    book.note = "torn"
    client = library()
    client.replica.state.value = [book]
    with client.connect() as remote:
        with pytest.raises(TypeError, match=r"Book\.note is not a field"):
            remote.get()
        with pytest.raises(TypeError, match=r"Book\.note is not a field, so the call would lose it"):
            remote.put([book])
        with pytest.raises(TypeError, match=r"Atlas where Book is needed: declare a union of the subclasses$"):
            remote.put([Atlas("World", Money(9))])
    with library(Union[Book, Atlas]).connect() as remote:
        assert remote.put([Atlas("World", Money(9), maps=5)])[0].maps == 5


def test_simulated_calls_have_ordinary_arguments():
    assert {type(money.amount) for value in generated_values(holder(list[Money], [])) for money in value} == {Decimal}


@dataclass
class Leaflet(Book):
    pages: int

    def __post_init__(self):
        super().__init__("Leaflet", FREE)


def test_a_dataclass_keeps_what_it_inherits_from_an_ordinary_class():
    client = library()
    client.replica.state.value = [Leaflet(4)]
    for reader in "ab":
        client.replica.state.value[0].lend(reader)
        client.restart()
    assert (client.replica.state.value[0].pages, list(client.replica.state.value[0].readers)) == (4, ["a", "b"])


class Tally:
    def __init__(self, count: int = 0) -> None:
        self.count = count

    def __eq__(self, other):
        return True


@dataclass
class Visit:
    tally: Tally

    def __post_init__(self):
        self.tally.count += 1


def test_the_constructor_of_a_dataclass_changes_an_ordinary_object_once():
    client = OneReplica(holder(list[Visit], []))
    with client.connect() as remote:
        remote.put([Visit(Tally())])
        client.restart()
        assert remote.get()[0].tally.count == 1


def test_replicas_do_not_share_a_constant_in_their_initial_state():
    constant = Tally(5)

    @oarlock.replicated
    class Shop:
        def __init__(self) -> None:
            self.tally = constant

    oarlock.Replica(Shop).state.tally.count += 1
    assert oarlock.Replica(Shop).state.tally.count == 5


@pytest.fixture
def define(monkeypatch):
    """Returns a function that runs a module, and returns its class Item."""

    def run(source):
        module, file = types.ModuleType("items"), f"items{hash(source)}.py"
        vars(module).update({name: value for name, value in globals().items() if not name.startswith("__")})
        monkeypatch.setitem(sys.modules, "items", module)
        monkeypatch.setitem(linecache.cache, file, (0, None, source.splitlines(keepends=True), file))
        exec(compile(source, file, "exec", dont_inherit=True), vars(module))
        return module.Item

    return run


def item(parameters, body):
    return f"class Item:\n def __init__(self, {parameters}):\n  {body}\n"


@pytest.mark.parametrize(
    "parameters, body, hint, initial",
    [
        ("x: int", "self.x = x", int, 0),
        ("x: float = 2.5", "self.x = x", float, 2.5),
        ("x: str = None", "self.x = x", Optional[str], None),
        ("x=-3", "self.x = x", int, -3),
        ("", "self.x = Status.NEW", Status, Status.NEW),
        ("", "self.x = Decimal('1.5') * 2", Decimal, 3),
        ("", "self.x: list[str] = RULES", list[str], RULES),
        ("x: Optional[list[int]] = None", "self.x = x or []", list[int], []),
        ("x: Optional[list[int]] = None", "self.x = [] if x is None else x", Optional[list[int]], []),
        ("x: Optional[list[int]] = None", "if x is None: x = []\n  self.x = x", Optional[list[int]], []),
        ("big: bool = False", "self.x = 1\n  if big: self.x = 'many'", Union[int, str], 1),
        ("big: bool", "self.x = 1\n  if big: self.x = 2", int, 0),
        ("x: Iterable[int] = (1,)", "self.x = tuple(x)", tuple[int, ...], (1,)),
        ("x: dict[str, int]", "self.x = dict(x)", dict[str, int], {}),
        ("x: int = id(object)", "self.x = x", int, 0),
        ("", "self.x = str(next(Entity.numbers))", str, ""),
    ],
)
def test_a_new_field_has_the_type_and_the_constant_that_the_constructor_shows(define, parameters, body, hint, initial):
    old = define(item("", "pass"))
    client = OneReplica(holder(list[old], []))
    client.replica.state.value = [old()]
    with upgraded(client, holder(list[define(item(parameters, body))], [])) as remote:
        client.replica.change_schema(client.replica.schema())
        assert remote.get()[0].x == initial and client.replica.state.value[0].x is not RULES
    wanted = [text.replace("Value", "Value[].X") for text in oarlock.Replica(holder(hint, initial)).schema() if text.startswith("state.")]
    assert [text for text in client.replica.schema() if text.startswith("state.Value[].X")] == wanted


def test_a_write_to_an_inactive_object_is_noted_although_it_compares_equal(define):
    old = define(item("", "pass"))
    client = OneReplica(holder(list[old], []))
    client.replica.state.value = [old()]
    with upgraded(client, holder(list[define(item("", "self.tally = Tally()"))], [])):
        client.replica.state.value[0].tally.count = 1
        client.replica.change_schema(client.replica.schema())
    assert "tally before it was active" in str(client.replica._inspection()["notes"])


def test_an_annotation_can_name_an_enclosing_class_that_its_module_does_not_import(define):
    child = define(item("parent: 'Parent'", "self.parent = parent"))

    class Parent:
        def __init__(self) -> None:
            self.child = child(self)

    client = OneReplica(holder(list[Parent], []))
    client.replica.state.value = [Parent()]
    client.restart()
    assert client.replica.state.value[0].child.parent is client.replica.state.value[0]


@pytest.mark.parametrize("mark", ["", "@oarlock.after_restore"])
def test_a_derived_local_is_rebuilt_or_refused(define, mark):
    source = item("x: int", "self.x, self.lock = x, threading.Lock(); self.fill()")
    cls = define(f"{source} {mark}\n def fill(self): self.index = []; self.index.append(self.x)")
    kind = holder(list[cls], [], local=["Item.index"])
    assert ["Item.index" in text for text in marked(kind)] == ([] if mark else [True])
    client = OneReplica(kind)
    with client.connect() as remote:
        copies = remote.put([cls(4)])
    client.restart()
    assert [getattr(copy, "index", None) for copy in copies + client.replica.state.value] == [[4] if mark else None] * 2


@pytest.mark.parametrize("mark", ["", "@oarlock.after_restore"])
def test_the_logger_of_an_undeclared_subclass_is_rebuilt_or_refused(define, mark):
    source = "class Base: pass\nclass Item(Base):\n def __init__(self): self.open()\n"
    cls = define(f"{source} {mark}\n def open(self): self.log = logging.getLogger(type(self).__name__)")
    kind = holder(list[cls.__base__], [])
    assert ["Item.log" in text for text in marked(kind)] == ([] if mark else [True])
    client = OneReplica(kind)
    client.replica.state.value.append(cls())
    client.restart()
    assert hasattr(client.replica.state.value[0], "log") == bool(mark)


class Priced(Protocol):
    price: int


class Options(argparse.Namespace):
    pass


@pytest.mark.parametrize(
    "source, message",
    [
        (item("x: 'Missing'", "self.x = x"), "Item.x: cannot evaluate `Missing`"),
        (item("", "self.x = set()"), "the order of a set"),
        (item("", "self.x = self._x = 1"), "would both be sent as 'X'"),
        (item("log: logging.Logger", "self.log = log"), r'Only if it holds no data.*local=\["Item.log"\]'),
        ("class Item:\n x: list[int] = []", "an initial value for each instance"),
        ("class Checked:\n def __set__(self, *_): pass\nclass Item:\n x: int = Checked()", "is a descriptor"),
        ("class Item:\n def __new__(cls): pass", "without __new__"),
        ("Item = Options", "a base class from Python's library"),
        ("Item = type(threading.Lock())", "a class of your own"),
        ("from queue import Queue as Item", "a class of your own"),
        ("Item = dict[Tally, int]", "the keys of a dict must be"),
        ("Item = Priced", "a union of the classes that implement it"),
        (f"exec({item('', 'self.x = 1')!r})", "the source of __init__ is not available"),
    ],
)
def test_a_refusal_advises_no_edit_that_loses_data(define, source, message):
    with pytest.raises(TypeError, match=message) as raised:
        holder(list[define(source)], [])
    assert "use a dataclass" not in str(raised.value) and ("local=" in str(raised.value)) == ("local=" in message)


@pytest.mark.parametrize(
    "parameters, body",
    [("x", "self.x = x"), ("x=None", "self.x = x or 1"), ("", "self.x = []"), ("", "self.x = None"), ("x: str", "x = x.split(); self.x = x"),
     ("x: str", "self.y, self.x = x")],
)  # fmt: skip
def test_an_attribute_of_unknown_type_is_loose(define, parameters, body):
    assert "state.Value[].X loose" in oarlock.Replica(holder(list[define(item(parameters, body))], [])).schema()


class OverdrawnError(Exception):
    tally: Tally


def test_a_class_that_neither_the_state_nor_a_method_declares_stays_outside():
    holder(Tally, Tally())

    @oarlock.replicated(errors=[OverdrawnError])
    @dataclass
    class Shop:
        anything: Any = None

        @property
        @oarlock.query
        def tally(self) -> Tally:
            return Tally()

    client = OneReplica(Shop)
    assert "tally" not in str(client.replica.schema())
    client.replica.state.anything = Tally()
    with pytest.raises(TypeError, match="holds a value of type Tally"):
        client.snapshot()
