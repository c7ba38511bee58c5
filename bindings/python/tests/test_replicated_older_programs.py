"""Programs that worked on oarlock 0.3.0 keep working, although the package now has level 2."""

from __future__ import annotations

import contextlib
import copy
import datetime
import io
import logging
import re
from collections import defaultdict
from dataclasses import dataclass, field, make_dataclass
from pathlib import Path

import pytest
from conftest import TIMEOUT
from one_replica import OneReplica, snapshot_of, start
from released_faults import Cinema, execute, started

import oarlock
from oarlock._msgpack import unpack
from oarlock.collections import Dict, Lock


class Wrapper(oarlock.StateMachine):
    """It passes on no schema."""

    def __init__(self):
        self.replica = oarlock.Replica(Cinema)

    def apply(self, entry):
        return self.replica.apply(entry)

    def query(self, request):
        words = Dict()
        return b"live" if words.copy() is words.entries else b"copy"


def test_objects_inside_another_state_machine_keep_level_1_below_level_3(serve):
    server, released = serve(Wrapper(), testing_keep_level=True), started()
    with server.client() as client:
        client.upgrade(oarlock.UpgradeAction.LEVEL_2, TIMEOUT)
    for name in ("sell", "sell", "close_day", "close_day", "lock"):
        assert unpack(server.propose(released.model.methods[name].encode_call((), {}), TIMEOUT)) == execute(released, 1, name)
    assert server.query(b"", TIMEOUT) == b"live"


class Zone(datetime.tzinfo):
    """A snapshot cannot store it, like a ZoneInfo."""

    def utcoffset(self, when):
        return datetime.timedelta(hours=1)


def test_an_initial_value_that_only_level_1_could_store_is_converted(caplog):
    @dataclass
    class Show:
        opens: datetime.datetime = datetime.datetime(2030, 1, 1, tzinfo=Zone())
        seats: list[int] = field(default_factory=list)

        def __post_init__(self):
            self.seats.append(1)

    kind = oarlock.replicated(Show)
    assert start(oarlock.Replica(kind), None, 2, start(oarlock.Replica(kind), None)).state == Show()
    assert "Show.opens" in caplog.text
    with pytest.raises(TypeError, match=r"Show\.opens"):
        oarlock.Replica(oarlock.replicated(strict=True)(Show))


@oarlock.replicated
@dataclass
class Account:
    credit: dict[str, int] = field(default_factory=lambda: defaultdict(lambda: 5))

    def __post_init__(self):
        self.notify = lambda: None

    @oarlock.query
    def share(self, name: str, parts: int) -> int:
        return self.credit[name] // parts

    @oarlock.command
    def fee(self) -> int:
        return 1


@pytest.mark.parametrize("level", [1, 2])
def test_the_start_keeps_a_value_that_has_no_fingerprint(level):
    replica = oarlock.Replica(Account)
    replica.state.credit["ada"], replica.state.notify = 7, print
    start(replica, None, level)
    assert (replica.state.credit, replica.state.notify) == ({"ada": 7}, print)


@oarlock.replicated
@dataclass
class NewAccount(Account):
    @oarlock.command(replaces="fee", version=2)
    def higher_fee(self) -> int:
        return 2


@oarlock.replicated
@dataclass
class Bank:
    own: NewAccount = oarlock.part(NewAccount)

    @oarlock.command
    def fees(self) -> list[int]:
        return [account.fee() for account in (self.own, copy.copy(self.own), NewAccount())]


def test_a_query_leaves_no_key_in_a_defaultdict():
    client = OneReplica(Bank)
    client.replica.state.own.credit["ada"] = 7
    before = snapshot_of(client.replica)
    with client.connect() as bank:
        assert (bank.own.share("ada", 1), bank.own.share("bob", 1)) == (7, 5)
        with pytest.raises(ZeroDivisionError):
            bank.own.share("eve", 0)
    assert snapshot_of(client.replica) == before


def test_another_instance_of_a_part_runs_no_version_before_it_is_active():
    replica = oarlock.Replica(Bank)
    start(replica, [item for item in replica.schema() if "fee/2" not in item])
    assert execute(replica, 1, "fees") == ["", [1, 1, 1]]
    replica.change_schema(replica.schema())
    assert execute(replica, 2, "fees") == ["", [2, 2, 2]]


@pytest.mark.parametrize("name", ["till.fee", "till.pay", "till.try_to_pay"])
def test_a_program_with_an_older_version_stops_only_at_a_call_of_it(name):
    @oarlock.replicated
    @dataclass
    class Till(Dict):
        @oarlock.command
        def fee(self) -> int:
            return 1

        @oarlock.command
        def pay(self) -> int:
            return self.fee()

        @oarlock.command
        def try_to_pay(self) -> None:
            with contextlib.suppress(Exception):
                self.fee()

    replica = oarlock.Replica(oarlock.replicated(make_dataclass("Shop", [("till", Till, oarlock.part(Till))])))
    start(replica, [item.replace("fee/1", "fee/2") for item in replica.schema()])
    assert execute(replica, 1, "till.setdefault", "a", 1) == ["", 1]
    with pytest.raises(RuntimeError, match=r"version 2 of (till\.)?fee"):
        execute(replica, 2, name)
    assert Till().pay() == execute(oarlock.Replica(Till), 1, "pay")[1] == 1


def test_an_inherited_version_does_not_bypass_an_override():
    @oarlock.replicated
    @dataclass
    class Door(Lock):
        @oarlock.command
        def acquire(self, name: str, owner: str, seconds: float) -> int:
            return 0 if owner == "eve" else super().acquire(name, owner, seconds)

        @oarlock.command
        def enter(self, owner: str) -> int:
            return self.acquire("door", owner, 1)

    assert Door().acquire("door", "eve", 1) == 0
    assert [execute(oarlock.Replica(Door), 9, "enter", owner)[1] for owner in ("eve", "ada")] == [0, 9]


@oarlock.replicated
@dataclass
class Logged(Dict):
    def __post_init__(self):
        self.log = logging.getLogger()


def test_a_logger_can_be_renamed_without_a_mark():
    @oarlock.replicated
    @dataclass
    class Renamed(Dict):
        def __post_init__(self):
            self.logger = logging.getLogger()

    old = oarlock.Replica(Logged)
    assert not start(oarlock.Replica(Renamed), old.schema(), 2, old)._inspection()["problems"]


def test_a_query_that_reads_a_new_setting_does_not_copy_the_state():
    @oarlock.replicated
    @dataclass
    class Limited(Dict):
        def __post_init__(self):
            self.limits, self.pattern = {"a": 3}, re.compile("a")

        @oarlock.query
        def __len__(self) -> int:
            return self.limits[self.pattern.pattern]

    client = OneReplica(Limited, "level 1")
    client.replica.set_schema(oarlock.Replica(Dict).schema(), False)
    with client.connect() as words:
        assert len(words) == 3 and client.replica._readable is None
        client.replica.state.limits["a"] = 4
        assert len(words) == 3


@pytest.mark.parametrize("level", [1, 2])
@pytest.mark.parametrize("refers_to_itself", [False, True])
def test_the_start_keeps_the_object_unless_its_attributes_refer_to_it(level, refers_to_itself):
    @oarlock.replicated
    @dataclass
    class Shop:
        rate: float = 0

        def __post_init__(self):
            self.find = (lambda: self) if refers_to_itself else None

    replica = oarlock.Replica(Shop)
    state = replica.state
    start(replica, None, level)
    assert replica.state is (replica.state.find() if refers_to_itself else state)


def test_a_pattern_or_a_path_is_a_problem_only_once_it_has_changed():
    @oarlock.replicated
    @dataclass
    class Files:
        def __post_init__(self):
            self.pattern, self.directory = re.compile("a"), Path("files")

    replica = oarlock.Replica(Files)
    snapshot_of(replica)
    assert not replica._inspection()["problems"]
    replica.state.pattern = re.compile("b")
    snapshot_of(replica)
    (problem,) = replica._inspection()["problems"]
    assert "Files.pattern" in problem


@pytest.mark.parametrize("in_snapshot", [True, False])
def test_a_field_that_moves_into_a_declared_base_class_is_not_reset(monkeypatch, in_snapshot):
    def release(base_fields, own_fields):
        base = make_dataclass("Guest", base_fields)
        member = make_dataclass("Member", own_fields, bases=(base,))
        member.__module__ = __name__
        monkeypatch.setitem(globals(), "Member", member)
        return oarlock.replicated(make_dataclass("Club", [("guests", list[base], field(default_factory=list))])), member

    club, member = release([], [("points", int, 0)])
    old = oarlock.Replica(club)
    empty = snapshot_of(old)
    old.state.guests += member(5), member(0)
    snapshot, state_hash = snapshot_of(old) if in_snapshot else empty, old.state_hash()

    club, member = release([("points", int, 0), ("visits", int, 0)], [])
    for _ in range(2):  # The second replica restores a snapshot of the new program.
        new = start(oarlock.Replica(club), old.schema())
        new.restore(io.BytesIO(snapshot))
        snapshot = snapshot_of(new)
    if not in_snapshot:
        new.state.guests += member(5), member(0)
    new.state.guests[0].visits = 1
    assert new.state_hash() == state_hash
    new.change_schema(new.schema())
    assert new.state.guests == [member(5, 0), member(0, 0)]


def vouchers(name, fields=(), **options):
    namespace = {}
    exec(f"def __post_init__(self): self.{name} = set()", {}, namespace)  # With setattr, the schema would lack the name.
    kind = make_dataclass("Vouchers", fields, namespace=namespace)
    return oarlock.Replica(oarlock.replicated(**options)(kind))


def test_a_replaced_attribute_is_a_problem_on_a_running_replica():
    old, running = vouchers("used"), vouchers("spent")
    old.state.used.add("A")
    running.state.spent.add("B")
    new = start(start(vouchers("spent"), running.schema(), source=running), old.schema(), source=old)
    assert re.search("used.*spent", new._inspection()["problems"][0])
    assert new._inspection()["dropped"] == ["Vouchers.used"]
    assert start(vouchers("used"), old.schema(), source=new).state.used == {"A"}
    with pytest.raises(RuntimeError, match="used.*spent"):
        start(vouchers("spent", strict=True), old.schema())


@pytest.mark.parametrize("fields", [[], [("count", int, 0)]])
def test_an_attribute_keeps_its_data_if_only_its_underscores_change(fields):
    old = vouchers("_used")
    old.state._used.add("A")
    new = start(vouchers("used", fields), old.schema(), source=old)
    new.state.used.add("B")
    assert start(vouchers("_used"), old.schema(), source=new).state._used == {"A", "B"}
    new.change_schema(new.schema())
    assert start(vouchers("used", fields), new.schema(), source=new).state.used == {"A", "B"}
