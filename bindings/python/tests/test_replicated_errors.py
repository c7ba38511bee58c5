"""An exception that a class lists in ``errors`` reaches the caller as it would from a plain object."""

from __future__ import annotations

import asyncio
import datetime
import enum
import errno
import pickle
import threading
import uuid
from dataclasses import dataclass
from decimal import Decimal
from typing import NamedTuple, Optional, Union

import pydantic
import pytest
from conftest import TIMEOUT
from one_replica import OneReplica, start

import oarlock
import oarlock.aio
import oarlock.testing
from oarlock._classes._replicated import decode_answer, get_model
from oarlock._msgpack import pack, unpack


class Size(enum.Enum):
    SMALL = 1


@dataclass(frozen=True)
class Shelf:
    """Only the annotation of an exception names this class."""

    number: int


class Card(pydantic.BaseModel):
    number: str


class Cash(NamedTuple):
    amount: Decimal


@dataclass
class Bundle:
    content: Union[Card, Cash, Bundle, None] = None


class Unpaid(Exception):
    bundle: Bundle


class OutOfStock(ValueError):
    pass


class SoldOut(OutOfStock):
    """It is not declared."""


class Short(OutOfStock):
    def __init__(self, shelf: Shelf, *, missing, cause: Optional[Exception] = None):
        super().__init__(f"{missing} missing")
        self.shelf, self.missing, self.cause = shelf, missing, cause


@dataclass(frozen=True)
class Expired(Exception):
    day: datetime.date
    price: Decimal = Decimal("1.50")


class Slotted(KeyError):
    __slots__ = ("key", "unset")

    def __init__(self, key):
        self.key = key


class Locked(PermissionError):
    pass


class Refusal(oarlock.CommandError):
    pass


class Undeclared(Exception):
    pass


def cycle():
    value = []
    value += value, value
    return value


def cyclic_bundle():
    bundle = Bundle()
    bundle.content = bundle
    return bundle


DECLARED = [OutOfStock, Short, Expired, Slotted, Locked, Refusal, Unpaid]
EXACT = {
    "no arguments": OutOfStock,
    "values": lambda: OutOfStock("a", Size.SMALL, {(1, 2): [uuid.UUID(int=1), b"x", None]}, ("list", [])),
    "constructor": lambda: Short(Shelf(3), missing=Decimal("0.10")),
    "frozen dataclass": lambda: Expired(day=datetime.date(2024, 2, 29)),
    "domain model": lambda: Unpaid(Card(number="1"), Cash(Decimal(2)), Bundle(Bundle(Card(number="3")))),
    "slots": lambda: Slotted("k"),
    "errno": lambda: Locked(errno.EACCES, "locked", "door"),
    "no errno": lambda: Locked("locked"),
    "CommandError": lambda: Refusal("no"),
}
UNSENT = {
    "lock": lambda: Short(Shelf(1), missing=threading.Lock()),
    "set": lambda: Short(Shelf(1), missing={1}),
    "cycle": lambda: Short(Shelf(1), missing=cycle()),
    "cyclic object": lambda: Short(Shelf(1), missing=cyclic_bundle()),
    "surrogate": lambda: Short(Shelf(1), missing=["\ud800"]),
    "wrong field": lambda: Short(Shelf(1), missing=Shelf("one")),
    "size": lambda: Short(Shelf(1), missing=1, cause="x" * 70_000),
}
OTHERS = {
    "subclass": lambda: SoldOut("gone"),
    "undeclared": lambda: Undeclared("no"),
    "same name": lambda: type("OutOfStock", (Exception,), {})("no"),
    "same text": lambda: oarlock.CommandError("OutOfStock: no"),
    "own text": lambda: oarlock.CommandError("Sorry: no"),
    "built in": lambda: ValueError("no"),
}
CASES = {**EXACT, **UNSENT, **OTHERS}


@oarlock.replicated(errors=DECLARED)
@dataclass
class Stock:
    size: Size = Size.SMALL
    calls: int = 0

    @oarlock.command
    def fail(self, case: str) -> None:
        self.calls += 1
        raise CASES[case]()

    @oarlock.query
    def look(self, case: str) -> None:
        raise CASES[case]()


@oarlock.replicated(errors=[])
class Before(Stock):
    """The release without declarations."""


def raised(method, case):
    with pytest.raises(Exception) as caught:
        method(case)
    return caught.value


def contents(error):
    attributes = {name: getattr(error, name, "unset") for name in (*vars(error), "key", "unset", "errno", "filename") if name != "applied"}
    return type(error), str(error), repr(error.args), {name: repr(value) for name, value in attributes.items()}


def call_of(case):
    return get_model(Stock).methods["fail"].encode_call((case,), {})


def answer_of(kind, active, case):
    replica = start(oarlock.Replica(kind), get_model(active).items)
    return replica.apply(oarlock.Entry(1, 1, 0, call_of(case)))


@pytest.fixture
def stock():
    with OneReplica(Stock).connect() as proxy:
        yield proxy


@pytest.mark.parametrize("case", EXACT)
def test_a_declared_exception_equals_that_of_a_plain_object(stock, case):
    of_command, of_query = raised(stock.fail, case), raised(stock.look, case)
    assert contents(of_command) == contents(of_query) == contents(CASES[case]())
    assert of_command.applied and not hasattr(of_query, "applied")


def test_a_subclass_arrives_as_the_nearest_class_that_the_caller_declares(stock):
    assert contents(raised(stock.fail, "subclass")) == contents(OutOfStock("gone"))

    @oarlock.replicated(errors=[OutOfStock])
    class Older(Stock):
        @oarlock.query
        def shelf(self) -> Shelf:
            return Shelf(1)

    with oarlock.connect(Older, OneReplica(Stock)) as older:
        error = raised(older.fail, "constructor")
    assert type(error) is OutOfStock and error.shelf == Shelf(3)


@pytest.mark.parametrize("case", UNSENT)
def test_a_value_that_cannot_be_sent_is_named(stock, case):
    error = raised(stock.fail, case)
    assert type(error) is oarlock.CommandError and error.applied and error.payload.startswith(b"Short: ")
    assert f"Short.{'cause' if case == 'size' else 'missing'} cannot be sent" in str(error)


def test_a_value_whose_class_the_caller_lacks_is_named():
    with oarlock.connect(oarlock.replicated(errors=[OutOfStock])(type("Older", (Stock,), {})), OneReplica(Stock)) as older:
        error = raised(older.fail, "constructor")
    assert type(error) is oarlock.CommandError and "0 types with the name Shelf" in str(error)


def test_an_undeclared_exception_keeps_its_class_and_payload_and_the_log_gets_advice_once(stock, caplog):
    caplog.set_level("INFO", "oarlock")
    oarlock._classes._declared_errors._advise_declaring.cache_clear()
    raised(stock.fail, "undeclared")
    error = raised(stock.fail, "undeclared")
    assert (type(error), error.args, error.payload, error.applied) == (oarlock.CommandError, ("Undeclared: no",), b"Undeclared: no", True)
    assert str(error) == "Undeclared: no"
    assert not hasattr(error, "__notes__")
    assert str(pickle.loads(pickle.dumps(error))) == str(error)
    assert answer_of(Stock, Stock, "undeclared") == pack(["Undeclared: no", None])
    assert str(raised(stock.fail, "own text")) == "Sorry: no"
    assert caplog.text.count("pass errors=[") == caplog.text.count("pass errors=[Undeclared]") == 1
    assert contents(raised(stock.fail, "built in")) == contents(ValueError("no"))


@pytest.mark.parametrize("case", ["same name", "same text"])
def test_a_name_alone_does_not_select_a_declared_class(stock, case):
    assert type(raised(stock.fail, case)) is oarlock.CommandError


def test_a_caller_without_the_declaration_gets_the_text():
    with oarlock.connect(Before, OneReplica(Stock)) as before:
        error = raised(before.fail, "constructor")
    assert type(error) is oarlock.CommandError and error.payload == b"Short: 0.10 missing"


@pytest.mark.parametrize("case", [*EXACT, "subclass"])
def test_the_active_schema_decides_the_result_and_not_the_program(case):
    text, details = unpack(answer_of(Stock, Stock, case))
    assert details and answer_of(Stock, Before, case) == answer_of(Before, Before, case) == pack([text, None])
    if case not in ("constructor", "domain model"):  # Before does not know the classes of their values.
        assert answer_of(Before, Stock, case) == pack([text, details])


def test_the_form_of_an_answer_stays():
    attributes = {"cause": None, "missing": ["Decimal", "0.10"], "shelf": ["Shelf", {"Number": 3}]}
    details = {"Classes": ["Short", "OutOfStock"], "Args": ["tuple", ["0.10 missing"]], "Attributes": attributes}
    assert answer_of(Stock, Stock, "constructor") == pack(["Short: 0.10 missing", details])


def test_a_group_that_is_not_finalized_sends_only_the_text():
    with OneReplica(Stock, "legacy").connect() as stock:
        error = raised(stock.fail, "no arguments")
    assert type(error) is oarlock.CommandError and "when the group is finalized" in str(error)


def test_a_query_before_the_schema_of_a_new_group_raises_the_declared_class():
    with OneReplica(Stock, "legacy").connect() as stock:
        assert type(raised(stock.look, "constructor")) is Short


def test_a_part_brings_its_declarations():
    @oarlock.replicated
    @dataclass
    class Shop:
        stock: Stock = oarlock.part(Stock)

    with OneReplica(Shop).connect() as shop:
        assert type(raised(shop.stock.fail, "constructor")) is Short


@pytest.mark.parametrize(
    "errors",
    [OutOfStock, "OutOfStock", ["OutOfStock"], [OutOfStock()], [Shelf], [Exception], [KeyError], [oarlock.CommandError],
     [type("Own", (oarlock.Busy,), {})], [type("Own", (BaseException,), {})], [OutOfStock, type("OutOfStock", (Exception,), {})]],
)  # fmt: skip
def test_a_wrong_list_is_refused(errors):
    with pytest.raises(TypeError, match="errors"):
        oarlock.replicated(errors=errors)(type("Wrong", (Stock,), {}))


def test_the_checks_accept_a_release_that_adds_declarations():
    def call(stock, rng):
        stock.fail(rng.choice(list(EXACT)))

    oarlock.testing.simulate_calls(Stock, call, previous=Before, clusters=0, commands=30)


def test_a_retry_gets_the_exception_from_the_snapshot_of_its_session(make_config):
    config = make_config(kind="segments")
    with oarlock.serve(Stock, config, 1, timeout=TIMEOUT) as stock:
        node = oarlock.node_of(stock)
        assert type(raised(stock.fail, "constructor")) is Short
        session = node.server.open_session(TIMEOUT)
        first = node.server.propose(call_of("constructor"), TIMEOUT, session=session, sequence=1)
        node.server.snapshot(TIMEOUT)
    with oarlock.Server(config, 1, replica := oarlock.Replica(Stock)) as server:
        server.wait_ready(TIMEOUT)
        again = server.propose(call_of("constructor"), TIMEOUT, session=session, sequence=1)
    assert again == first and replica.state.calls == 2
    with pytest.raises(Short):
        decode_answer(again, replica.model.errors)


def test_asyncio_and_shards_raise_declared_exceptions(make_config):
    async def main():
        kinds = {"stock": lambda shard: oarlock.Replica(Stock)}
        async with oarlock.aio.serve(Stock, make_config(kind="segments"), 1, timeout=TIMEOUT, kinds=kinds) as stock:
            shards = await oarlock.aio.node_of(stock).create_shards("stock", kind="stock", count=2, timeout=TIMEOUT)
            async with oarlock.aio.connect(Stock, shards, timeout=TIMEOUT) as sharded:
                for proxy in (stock, sharded["a"]):
                    with pytest.raises(Short) as caught:
                        await proxy.fail("constructor")
                    assert caught.value.shelf == Shelf(3) and caught.value.applied

    asyncio.run(main())
