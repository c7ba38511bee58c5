"""A caller learns what its values lose on their way, and why a value cannot be sent."""

import contextlib
import datetime
import functools
import threading
import warnings
from collections import defaultdict, deque
from dataclasses import InitVar, dataclass, field, make_dataclass
from http import HTTPStatus
from typing import Any, Optional, Union

import pydantic
import pytest
from one_replica import OneReplica, holder, start

import oarlock
from oarlock._classes._lint import _sent_values
from oarlock._classes._replicated import get_model


@dataclass
class Crate:
    def __init__(self, *fruit):
        self.fruit = list(fruit)


@dataclass
class Bill:
    net: int
    rebate: InitVar[int] = 0

    def __post_init__(self, rebate):
        self.gross = 2 * self.net
        self.rebates = [rebate] * bool(rebate)
        self.state = "open"
        self.events = deque()
        self.lock = threading.Lock()

    @functools.cached_property
    def remarks(self):
        return []

    @functools.cached_property
    def tax(self):
        return self.net // 5


@dataclass
class Window:
    last: deque[int] = field(default_factory=lambda: deque(maxlen=2))
    credit: defaultdict[str, int] = field(default_factory=lambda: defaultdict(lambda: 7))


class Gauge(pydantic.BaseModel):
    last: deque[int] = pydantic.Field(default_factory=lambda: deque(maxlen=2))
    credit: defaultdict[str, int] = pydantic.Field(default_factory=lambda: defaultdict(lambda: 7))


class Dial(pydantic.BaseModel):
    last: deque[int] = deque(maxlen=2)
    credit: defaultdict[str, int] = defaultdict(lambda: 7)


class Seasons(datetime.tzinfo):
    def utcoffset(self, when):
        return when and datetime.timedelta(hours=when.month // 6)


def bill_with(**attributes):
    bill = Bill(10)
    vars(bill).update(attributes)
    return bill


def of_bill(bill):
    return bill.gross, bill.rebates, bill.state, bill.events, bill.remarks, bill.tax, hasattr(bill, "later")


def of_containers(value):
    return value.last.maxlen, value.credit.default_factory()


# Each has a type, a value, what a program can observe of it, and a part of any error.
VALUES = [
    (Crate, Crate("fig"), vars, "Crate.fruit"),
    (Crate, Crate(), vars, None),
    (Bill, bill_with(tax=2, remarks=[]), of_bill, None),
    (Bill, Bill(10, 1), of_bill, "Bill.rebates"),
    (Bill, bill_with(state="paid"), of_bill, "Bill.state"),
    (Bill, bill_with(events=deque([1])), of_bill, "Bill.events"),
    (Bill, bill_with(remarks=["late"]), of_bill, "Bill.remarks"),
    (Bill, bill_with(later=None), of_bill, "Bill.later"),
    (list[tuple[int]], [(1,)] * 2, list, None),
    (Window, Window(), of_containers, None),
    (Window, Window(credit=defaultdict(lambda: 7)), of_containers, None),
    (Window, Window(last=deque(maxlen=3)), of_containers, "maxlen"),
    (Dial, Dial(), of_containers, None),
    (Gauge, Gauge.model_construct(last=deque()), of_containers, "default_factory"),
    (Gauge, Gauge.model_construct(credit=defaultdict(int)), of_containers, "maxlen"),
    (datetime.datetime, datetime.datetime(2030, 1, 1, tzinfo=Seasons()), lambda time: time.replace(month=7), "time zone"),
    (datetime.datetime, datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc), lambda time: time.replace(month=7), None),
]


@pytest.mark.parametrize(("hint", "value", "observe", "text"), VALUES)
def test_an_argument_is_refused_if_it_would_arrive_changed(hint, value, observe, text, monkeypatch):
    kind = holder(Optional[hint], None, local=["Bill.lock"] * (hint is Bill))
    client = OneReplica(kind)
    with client.connect() as proxy:
        for put in (proxy.put, lambda value: proxy.put(value=value)):
            with pytest.raises(TypeError, match=text) if text else contextlib.nullcontext():
                put(value)
        assert len(client.commands) == (0 if text else 2)
        monkeypatch.setattr(_sent_values, "_require_whole", lambda *_: None)
        proxy.put(value)
    assert (observe(client.replica.state.value) != observe(value)) == (text is not None)


SUMMER = datetime.datetime(2030, 7, 1, tzinfo=Seasons())


@pytest.mark.parametrize(
    ("hint", "wrap"),
    [
        (list[datetime.datetime], lambda time: [datetime.datetime.min] * 2000 + [time]), (dict[datetime.datetime, int], lambda time: {time: 1}),
        (tuple[int, Union[datetime.datetime, str]], lambda time: (1, time)), (object, lambda time: {"a": [time]}), (object, lambda time: {time: 1}),
    ],
)  # fmt: skip
def test_every_value_inside_an_argument_is_checked_and_the_advice_works(hint, wrap):
    with OneReplica(holder(Optional[hint], None)).connect() as proxy:
        for _ in range(3):
            proxy.put(wrap(SUMMER.astimezone(datetime.timezone.utc)))
            pytest.raises(TypeError, proxy.put, wrap(SUMMER)).match("astimezone")


def test_an_object_that_a_command_gets_twice_gives_one_warning():
    client, bills = OneReplica(holder(list[Bill], [], local=["Bill.lock"])), [Bill(1)] * 2
    with client.connect() as proxy, pytest.warns(RuntimeWarning, match="the same Bill twice") as caught:
        proxy.put(bills)
        proxy.put(bills)
    assert [warning.filename for warning in caught] == [__file__]


def test_a_result_gets_a_warning_only_for_missing_data():
    client = OneReplica(holder(list[Crate], []))
    client.replica.state.value = [Crate("fig")] * 2
    with client.connect() as proxy, pytest.warns(RuntimeWarning, match="return value of Holder.get loses Crate.fruit") as caught:
        proxy.get()
    assert len(caught) == 1


@pytest.mark.parametrize("owner, name, logged", [(warnings, "showwarning", "loses Crate.fruit"), (_sent_values, "_inside", "cannot check")])
def test_a_failing_check_changes_no_result(owner, name, logged, monkeypatch, caplog):
    monkeypatch.setattr(owner, name, None)
    client = OneReplica(holder(list[Crate], []))
    client.replica.state.value = [Crate("fig")]
    with client.connect() as proxy:
        assert len(proxy.get()) == 1
    assert logged in caplog.text


def test_the_advice_for_a_stored_attribute_in_a_result_keeps_its_values():
    def release(fields, **options):
        user = make_dataclass("User", [("name", str), *fields])

        def update(self, name: str, changes: dict[str, str]):
            vars(self.users.setdefault(name, user(name))).update(changes)
            return self.users[name]

        def move(self):
            for each in self.users.values():
                each.address = vars(each).pop("email")

        update.__annotations__["return"] = user
        methods = {"update": oarlock.command(update), **({"move": oarlock.migration(to=2)(move)} if options else {})}
        return oarlock.replicated(**options)(make_dataclass("Users", [("users", dict[str, user], field(default_factory=dict))], namespace=methods))

    client = OneReplica(release([]))
    with client.connect() as proxy, pytest.warns(RuntimeWarning, match="loses User.email.* a new name, and fill it in a migration"):
        proxy.update("ada", {"email": "ada@example.org"})
    replica = start(oarlock.Replica(release([("address", str, "")], version=2)), client.replica.schema(), source=client.replica)
    replica.change_schema(replica.schema())
    replica.migrate(2, oarlock.Entry(2, 1, 1, b""))
    assert replica.state.users["ada"].address == "ada@example.org"


def test_few_calls_are_searched_for_shared_objects_but_the_first_of_each_class(monkeypatch):
    checked, inside = [], _sent_values._inside
    monkeypatch.setattr(_sent_values, "_inside", lambda t, value: checked.append(value) or inside(t, value))
    encode = get_model(holder(list[Union[int, Crate]], [])).methods["put"].encode_call
    for _ in range(2000):
        encode(([1] * 10,), {})
    assert 10 < len(checked) < 100
    with pytest.warns(RuntimeWarning, match="the same Crate"):
        encode(([Crate()] * 2,), {})


def test_the_check_runs_no_constructor_and_no_factory():
    runs = []

    @dataclass
    class Meter:
        last: deque[int] = field(default_factory=lambda: runs.append("factory") or deque())

        def __post_init__(self):
            self.ran = runs.append(self.last)

    encode, meter = get_model(holder(Optional[Meter], None)).methods["put"].encode_call, Meter()
    runs.clear()
    encode((meter,), {})
    assert not runs


@dataclass
class Fork:
    ways: list["Fork"]


@pytest.mark.parametrize(("hint", "wrap"), [(Any, list), (Optional[Fork], Fork)])
def test_an_argument_whose_copies_exceed_every_limit_is_refused(hint, wrap, monkeypatch):
    monkeypatch.setattr(oarlock._values._codecs, "CONTAINERS_PER_CHECK", 10)
    values = [wrap([])]
    for _ in range(40):
        values.append(wrap([values[-1]] * 2))
    with OneReplica(holder(hint, None)).connect() as proxy:
        with pytest.raises(oarlock.TooLarge, match=r"put\(value\) exceeds"):
            proxy.put(values[40])
        with pytest.warns(RuntimeWarning, match="the same"):
            assert proxy.put(values[6]) == values[6]


def test_the_constructor_of_a_result_runs_once_if_it_raises(monkeypatch):
    runs = []

    def refuse(self, rebate):
        runs.append(self.net)
        if len(runs) > 1:  # The server has decoded the argument.
            raise ValueError("no")

    bill = Bill(1)
    with OneReplica(holder(Optional[Bill], None)).connect() as proxy, pytest.raises(ValueError) as caught:
        get_model(proxy.__oarlock__.part.kind).methods["put"].encode_call((bill,), {})  # It reads the real constructor.
        monkeypatch.setattr(Bill, "__post_init__", refuse)
        proxy.put(bill)
    assert runs == [1, 1] and caught.value.applied


def test_a_query_explains_a_dict_in_the_place_of_a_model():
    street = pydantic.create_model("Street", name=(str, ""))
    house = pydantic.create_model("House", street=(street, street()))
    client = OneReplica(holder(house, house()))
    client.replica.state.value = house().model_copy(update=house().model_dump())
    with client.connect() as proxy, pytest.raises(TypeError, match=r"^dict where Street is needed.*get\.street; model_copy"):
        proxy.get()


class Missing(Exception):
    pass


def test_an_enum_of_a_library_in_an_exception():
    @oarlock.replicated(errors=[Missing])
    @dataclass
    class Site:
        @oarlock.query
        def read(self) -> None:
            raise Missing(HTTPStatus.GONE)

        @oarlock.command
        def write(self) -> None:
            self.read()

    with OneReplica(Site).connect() as site:
        with pytest.raises(Missing, match="410"):
            site.read()
        with pytest.raises(oarlock.CommandError, match="HTTPStatus, pass its value"):
            site.write()


def test_an_annotation_that_names_a_later_class_is_explained():
    with pytest.raises(NameError, match="'Later' is not defined, but an annotation uses it.* before Holder"):
        holder("Later", None)
    with pytest.raises(NameError, match="is not defined$"):
        oarlock.replicated(type("Shop", (), {"__init__": lambda self: eval("later")}))
