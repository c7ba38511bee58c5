"""What a Table refuses and reports, and how it works without a server. test_table_releases compares it with a dict."""

from __future__ import annotations

import collections
import copy
import datetime
import enum
import functools
import io
import pickle
import random
import time
import types
import uuid
from collections.abc import Callable, Mapping, MutableMapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, make_dataclass
from typing import Any, Optional, TypedDict, Union

import pydantic
import pytest
from conftest import SEED
from generated_tables import Oracle, Program, random_tables
from one_replica import announce, snapshot_of, start

import oarlock
from oarlock import Table
from oarlock._classes._replicated import decode_answer
from oarlock._msgpack import pack
from oarlock._tables import _rows
from oarlock._values._schema import ProgramMismatch


class Running:
    """A replica with the field ``rows``, whose command and query run any function. ``after`` is its previous release."""

    def __init__(
        self, hint: Any, after: Optional[Running] = None, name: str = "rows", factory: Any = Table, level: int = 2, **options: Any
    ) -> None:
        def write(state: Any) -> Any:
            return self._function(state)

        def read(state: Any) -> Any:
            return self._function(state)

        methods = {"write": oarlock.command(write), "read": oarlock.query(read)}
        fields = [(name, hint, field(default_factory=factory)), ("other", Any, None)]
        self.replica = oarlock.Replica(oarlock.replicated(**{"atomic": False, **options})(make_dataclass("State", fields, namespace=methods)))
        start(self.replica, (after or self).replica.schema(), level, source=after and after.replica)

    @property
    def rows(self) -> Any:
        return self.replica.state.rows

    def write(self, function: Callable[[Any], Any]) -> Any:
        self._function = function
        return decode_answer(self.replica.apply(oarlock.Entry(1, 1, 1, pack({"Method": "write", "Args": {}}))), self.replica.model.errors)

    def put(self, key: Any, row: Any) -> Running:
        self.write(lambda state: state.rows.update({key: row}))
        return self

    def read(self, function: Callable[[Any], Any]) -> Any:
        self._function = function
        return decode_answer(self.replica.query(pack({"Method": "read", "Args": {}})))

    def activate(self) -> Running:
        self.replica.change_schema(self.replica.schema())
        return self

    def rise(self, level: int) -> None:
        if level > self.replica._group.rules.level:
            self.activate()
            announce(self.replica, self.replica.schema(), level)

    def notes(self) -> str:
        return "".join(self.replica._inspection()["notes"])


@dataclass
class User:
    visits: int = 0
    friend: Optional[User] = None


def row_class(*fields: Any) -> Any:
    return make_dataclass("Row", [("n", int), *fields])


@pytest.mark.seeded
def test_a_table_in_a_plain_object_equals_a_dict() -> None:
    rng = random.Random(SEED)
    tables = random_tables(rng)
    program, oracle = Program(tables, 0), Oracle(tables, 0)
    pairs = (program, program.kind()), (oracle, oracle.activated(types.SimpleNamespace()))
    for seed in range(40):
        outcomes = set()
        for commands, state in pairs:
            try:
                outcomes.add(commands.run(state, "main", seed, 0))
            except LookupError as error:
                outcomes.add(str(error))
        assert len(outcomes) == 1


def test_a_failed_write_back_loses_only_the_change_to_that_row() -> None:
    def change(state: Any) -> None:
        state.rows[1].visits = "many"
        state.rows[2].visits += 1
        state.rows[3] = User(3)
        raise LookupError("this error must not hide the loss")

    running = Running(Table[int, User]).put(1, User(1)).put(2, User(1))
    for _ in range(2):  # The second call uses generated code.
        with pytest.raises(TypeError, match=r"change to State.rows\[1\] was not stored: State.rows.visits has str where int is needed"):
            running.write(change)
    assert Running(Table[int, User], running).rows == {1: User(1), 2: User(3), 3: User(3)}


def test_a_failed_write_back_does_not_hide_a_failure_of_the_server() -> None:
    def change(state: Any) -> None:
        state.rows[1].visits = None
        raise MemoryError

    pytest.raises(MemoryError, Running(Table[int, User]).put(1, User()).write, change)


def test_a_declared_exception_can_carry_a_row() -> None:
    class Taken(Exception):
        pass

    def refuse(state: Any) -> None:
        raise Taken(state.rows[1])

    running = Running(Table[int, User], errors=[Taken]).put(1, User(4))
    assert pytest.raises(Taken, running.write, refuse).value.args == (User(4),)


def changed(row: Any, change: Callable[[Any], Any]) -> Any:
    change(row)
    return row


MISFITS = [
    (User, type("Admin", (User,), {})(), "Admin where User is needed"), (User, User(True), "bool where int"), (float, 10**400, "int where float"),
    (User, changed(User(), lambda user: setattr(user, "note", 1)), "has the attribute note"), (str, None, "NoneType where str"),
    (User, changed(User(), lambda user: setattr(user, "friend", user)), "contains itself"), (tuple[int, int], (1,), "a tuple of 2"),
    (dict[str, int], collections.Counter(), "Counter where dict"), (Optional[dict[str, int]], {None: 1}, "a key of State.rows has NoneType"),
    (Any, {(1, 2): 3}, "is Any"), (Any, changed([], lambda items: items.append(items)), "is Any"), (Union[int, str], b"", r"where int \| str"),
]  # fmt: skip


@pytest.mark.parametrize("hint, row, cause", MISFITS, ids=[cause for *_, cause in MISFITS])
def test_an_assignment_refuses_what_a_read_would_not_return(hint: Any, row: Any, cause: str) -> None:
    def assign(state: Any) -> int:
        with pytest.raises(TypeError, match=cause):
            state.rows[1] = row
        return len(state.rows)

    assert Running(Table[int, hint]).write(assign) == 0


def test_keys_and_rows_have_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_rows, "ROW_BYTES_MAX", 100)
    running = Running(Table[tuple[str, int], list[int]]).put(("", -(256**127)), [0] * 97)
    for key, row in ((("x" * 4096, 0), []), (("", 256**127), []), (("", 0), [0] * 98)):
        pytest.raises(ValueError, running.put, key, row).match("State.rows")
        assert key not in running.rows
    pytest.raises(TypeError, running.write, lambda state: next(iter(state.rows.values())).append(0)).match("the limit is 100")
    assert running.rows == {("", -(256**127)): [0] * 97}


def test_keys_are_found_as_in_a_dict_or_refused() -> None:
    noon = datetime.datetime(2030, 1, 1, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=2)))
    running = Running(Table[tuple[datetime.datetime, int], int]).put((noon, 1), 5)
    for rows in (running.rows, Table({(noon, 1): 5})):
        assert rows[noon, enum.IntEnum("Number", "ONE").ONE] == 5 and rows.get(None) is None
        assert [at.hour for at, _ in rows] == [10]
        for key in ((noon, 1.0), (noon.replace(tzinfo=None), 1)):
            for use in (rows.get, rows.__contains__, rows.range):
                pytest.raises(TypeError, use, key)
    pytest.raises(ValueError, running.put, (noon.replace(year=1, hour=0), 1), 5)


def test_only_the_thread_of_a_command_changes_a_table() -> None:
    def visit(state: Any) -> None:
        state.rows[1].visits += 1

    running = Running(Table[int, User]).put(1, User())
    running.read(visit)
    with ThreadPoolExecutor(1) as pool:
        running.write(lambda state: pool.submit(visit, state).result())
    for change in (lambda state: state.rows.clear(), lambda state: state.rows.pop(1), lambda state: state.rows.update({2: User()})):
        pytest.raises(TypeError, running.read, change).match("only a command")
    for duplicate in (copy.copy(running.rows), copy.deepcopy(running.rows), pickle.loads(pickle.dumps(running.rows))):
        assert duplicate.pop(1) == User()
    assert running.rows == {1: User()}


def test_a_table_cannot_be_replaced_or_kept_in_another_field() -> None:
    running = Running(Table[int, int]).put(1, 1)
    pytest.raises(TypeError, running.write, lambda state: setattr(state, "rows", Table())).match("was not replaced")
    assert running.rows == {1: 1}
    running.write(lambda state: setattr(state, "other", state.rows))
    pytest.raises(TypeError, snapshot_of, running.replica).match("State.other holds a value of type Table")


class Plain:
    def __init__(self, name: str) -> None:
        self.name: str = name + "!"
        self.tags: list[str] = []

    @functools.cached_property
    def length(self) -> int:
        return len(self.name)


class Ticket(pydantic.BaseModel):
    title: str = pydantic.Field(max_length=1)
    done: bool = False
    hours: float = 0
    _seen: int = 0


def test_reading_a_row_runs_none_of_its_code() -> None:
    def change(state: Any) -> None:
        plain, ticket = state.rows[1]
        plain.tags.append(str(plain.length))
        ticket.title, ticket.done, ticket._seen = "too long", False, 4

    running = Running(Table[int, tuple[Plain, Ticket]]).put(1, (Plain("a"), Ticket(title="a")))
    running.write(change)
    plain, ticket = running.rows[1]
    assert vars(plain) == {"name": "a!", "tags": ["2"]}
    assert (ticket.model_dump(exclude_unset=True), ticket._seen, repr(ticket.hours)) == ({"title": "too long", "done": False}, 4, "0.0")


TAGS = ["a constant, so a restore copies the state"]


def test_a_migration_writes_rows_and_after_restore_finds_them() -> None:
    @oarlock.replicated(version=2, local=["largest"], atomic=False)
    class First:
        def __init__(self) -> None:
            self.rows: Table[int, User] = Table()
            self.tags: list[str] = TAGS
            self.find_largest()

        @oarlock.after_restore
        def find_largest(self) -> None:
            self.largest = max(self.rows, default=0)

        @oarlock.migration(to=2)
        def fill(self) -> None:
            self.rows.setdefault(7, User()).visits += 1

    @oarlock.replicated
    class Second(First):
        added: int = 0

    first = oarlock.Replica(First)
    first.migrate(2, oarlock.Entry(1, 1, 1, b""))
    assert start(oarlock.Replica(First), first.schema(), source=first).state.largest == 7  # Only the rows differ from a new state.
    second = start(oarlock.Replica(Second), first.schema(), source=first)
    second.change_schema(second.schema())
    assert (second.state.largest, second.state.rows) == (7, {7: User(1)})


@pytest.mark.parametrize("assigned, stored", [({}, {1: 1}), ({2: 2}, {})])
def test_a_restore_replaces_the_rows_of_an_assigned_state(assigned: dict[int, int], stored: dict[int, int]) -> None:
    source, running = Running(Table[int, int]), Running(Table[int, int])
    source.write(lambda state: state.rows.update(stored))
    running.replica.state = running.replica.model.kind(Table(assigned))
    running.replica.restore(io.BytesIO(snapshot_of(source.replica)))
    assert running.put(3, 3).rows == {**stored, 3: 3}


class Keys(TypedDict):
    name: str


class Open(pydantic.BaseModel, extra="allow"):
    name: str


UNUSABLE = [
    (Table, "with the types of its keys"), (Table[float, int], "keys of a Table"), (Table[tuple[int, ...], int], "keys of a Table"),
    (Table[tuple[int, Optional[str]], int], "keys of a Table"), (Table[set[int], int], "order of a set"), (Table[int, list], "names all its types"),
    (Table[int, Keys], "TypedDict"), (Table[int, Open], "extra"), (Table[int, collections.defaultdict[str, int]], "defaultdict"),
    (Table[int, row_class(("_n", int))], "rename _n"), (Optional[Table[int, int]], "cannot be None"), (Table[Any, int], "keys of a Table"),
    (Table[int, make_dataclass("Row", [], namespace={"build": oarlock.after_restore(lambda self: None)})], "cached_property"),
    *((hint, "outermost class") for hint in (list[Table[int, int]], Table[int, Table[int, int]], row_class(("inner", Table[int, int])))),
]  # fmt: skip


@pytest.mark.parametrize("hint, cause", UNUSABLE)
def test_the_decorator_refuses_an_unusable_table(hint: Any, cause: str) -> None:
    pytest.raises(TypeError, Running, hint).match(f"State.rows.*{cause}")


def test_a_table_must_begin_new_and_empty() -> None:
    shared: Table[int, int] = Table()
    for factory in (lambda: shared, lambda: Table({1: 1})):
        pytest.raises(TypeError, Running, Table[int, int], factory=factory).match("State.rows must begin as a new, empty Table")


@pytest.mark.parametrize("hint", [MutableMapping[int, int], Optional[Mapping[int, int]], dict[int, int], dict, Any])
def test_a_table_with_another_annotation_is_refused(hint: Any) -> None:
    pytest.raises(TypeError, Running, hint).match("State.rows holds a Table")
    inner = make_dataclass("Inner", [("deep", hint, field(default_factory=Table))])
    pytest.raises(TypeError, Running, inner, factory=inner).match("State.rows.deep holds a Table")


def test_a_table_outside_the_fields_must_be_local_or_that_of_a_field() -> None:
    @dataclass
    class State:
        rows: Table[int, int] = field(default_factory=Table)

        def __post_init__(self) -> None:
            self.alias = self.rows
            self.cache: Table[int, int] = Table()

    pytest.raises(TypeError, oarlock.replicated, State).match("State.cache holds a Table")
    oarlock.replicated(local=["cache"], atomic=False)(State)


def test_importing_all_names_keeps_the_table_of_another_library() -> None:
    names: dict[str, Any] = {"Table": User}
    exec("from oarlock import *", names)
    assert (names["Table"], names["serve"]) == (User, oarlock.serve)


@dataclass
class Stamped:
    at: float = 0.0

    def touch(self) -> None:
        self.at = time.time()


def test_the_search_for_clocks_follows_rows() -> None:
    @oarlock.replicated
    @dataclass
    class Log:
        rows: Table[int, Stamped] = field(default_factory=Table)

        @oarlock.command
        def touch_all(self) -> None:
            for _, row in self.rows.range(1, 2):
                row.touch()

    with pytest.raises(TypeError, match="Log.touch_all calls time"):
        oarlock.Replica(Log)


# ---- Releases ----

Few, More = enum.Enum("Colour", "RED"), enum.Enum("Colour", "BLUE RED")

REFUSED_EDITS = [
    (Table[int, int], Table[str, int], [], r"stores table\[int\]"), (Table[int, int], Table[int, float], [], "store it as int"),
    (Table[int, Optional[int]], Table[int, int], [], "store it as optional"), (Table[int, More], Table[int, Few], ["Colour.BLUE"], "member BLUE"),
    (Table[int, row_class(("old", int))], Table[int, row_class()], ["Row.old"], "field Old.* cannot be dropped"),
    (Table[int, row_class()], Table[int, row_class(("new", int))], [], "State.rows.new .* constant default"),
    (Table[int, row_class()], Table[int, row_class(("id", uuid.UUID, field(default_factory=uuid.uuid4)))], [], "constant default"),
    (dict[int, int], Table[int, int], [], "with a new name"), (dict, Table[int, int], [], "with a new name"),
    (Table[int, int], dict[int, int], [], "type of State.rows has changed"),
]  # fmt: skip


@pytest.mark.parametrize("old, new, dropped, cause", REFUSED_EDITS)
def test_an_edit_that_needs_the_rows_is_refused_at_the_start(old: Any, new: Any, dropped: list[str], cause: str) -> None:
    before = Running(old, factory=old)
    pytest.raises(ProgramMismatch, Running, new, before, factory=new, dropped=dropped).match(cause)


def test_a_replica_without_a_server_checks_and_extends_the_shape_of_a_snapshot() -> None:
    old, new = row_class(), row_class(("added", int, 5))
    running = Running(Table[int, new])
    running.replica.restore(io.BytesIO(snapshot_of(Running(Table[int, old]).put(1, old(1)).replica)))
    assert running.put(2, new(2, 6)).rows == {1: new(1, 5), 2: new(2, 6)}
    for older in (Running(Table[int, old]), Running(int, name="count", factory=int)):
        pytest.raises(ProgramMismatch, older.replica.restore, io.BytesIO(snapshot_of(running.replica))).match("lacks")


@pytest.mark.parametrize("old, new, row", [(Few, More, More.BLUE), (int, Optional[int], None), (Union[int, str], Union[int, str, bytes], b"")])
def test_a_new_kind_of_value_waits_for_its_activation(old: Any, new: Any, row: Any) -> None:
    running = Running(Table[int, new], Running(Table[int, old]))
    pytest.raises(TypeError, running.put, 1, row).match("is not active")
    assert running.activate().put(1, row).rows == {1: row}


def test_a_write_to_an_inactive_field_is_omitted_with_a_note() -> None:
    inner = make_dataclass("Inner", [("tags", list[str], field(default_factory=list))])
    new = row_class(("added", inner, field(default_factory=inner)))
    running = Running(Table[int, new], Running(Table[int, row_class()]))
    assert not running.put(1, new(1)).notes()
    assert "State.rows.added before it was active were discarded" in running.put(2, new(2, inner(["lost"]))).notes()
    running.activate().write(lambda state: state.rows[1].added.tags.append("kept"))
    assert running.rows == {1: new(1, inner(["kept"])), 2: new(2)}


def test_a_write_fails_while_the_members_disagree_on_a_default() -> None:
    ours, theirs = (row_class(("added", int, default)) for default in (1, 2))
    running = Running(Table[int, ours], Running(Table[int, row_class()]))
    running.replica.change_schema(sorted(set(running.replica.schema()) & set(Running(Table[int, theirs]).replica.schema())))
    pytest.raises(TypeError, running.put, 1, ours(1, 9)).match("the same constant default on all servers")
    assert running.activate().put(1, ours(1, 9)).rows == {1: ours(1, 9)}


def test_a_table_that_is_dropped_and_added_again_is_empty_and_waits_for_its_activation() -> None:
    def write_in_silence(state: Any) -> None:
        pytest.raises(TypeError, state.rows.update, {2: 2})

    running = Running(Table[int, int]).put(1, 1)
    without = Running(int, running, name="count", factory=int, dropped=["rows"])
    assert without.replica._inspection()["dropped"] == ["State.rows"]
    assert snapshot_of(without.activate().replica) == snapshot_of(Running(int, without, name="count", factory=int).replica)
    running.replica.change_schema([item for item in running.replica.schema() if "Rows" not in item])
    pytest.raises(TypeError, running.write, write_in_silence).match("State.rows is not active")
    assert "commands failed because they wrote to State.rows" in running.notes()
    assert running.activate().put(3, 3).rows == {3: 3}
