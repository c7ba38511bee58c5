"""What indexes and ranges refuse, report and cost. test_table_transactions compares them with dicts."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import decimal
import enum
import functools
import io
import itertools
import pickle
import random
import weakref
from typing import Any, Optional

import attrs
import pydantic
import pytest
from conftest import SEED
from one_replica import snapshot_of
from test_table import Running, User, row_class

from oarlock import Table
from oarlock._tables import _index, _indexes, _records, _used_rows
from oarlock._tables._index import Index
from oarlock._tables._index_order import value_writer
from oarlock._tables._indexes import Indexes


def indexed(row: Any, *indexes: Any, after: Optional[Running] = None, **options: Any) -> Running:
    return Running(Table[int, row], after, factory=functools.partial(Table, indexes=indexes), **options)


def keys_by(rows: Any, name: str, **options: Any) -> list[Any]:
    return [key for key, _ in rows.range(by=name, **options)]


def test_an_index_is_in_no_schema_snapshot_or_hash() -> None:
    old = indexed(User).put(1, User(9)).put(2, User(3))
    new = indexed(User, "visits", after=old)
    for running in (old, new):
        running.put(3, User(2**5000)).put(4, User(0))
        assert keys_by(running.rows, "visits") == [4, 2, 1, 3]
    assert len({(tuple(each.replica.schema()), snapshot_of(each.replica), each.replica.state_hash()) for each in (old, new)}) == 1


def test_a_command_decodes_no_record_for_its_index(monkeypatch: pytest.MonkeyPatch) -> None:
    running = indexed(User, "visits").put(1, User(1)).put(2, User(2))
    with monkeypatch.context() as patch:
        patch.delattr(Indexes, "_note_decoded")
        running.put(3, User(3)).write(lambda state: setattr(state.rows[1], "visits", 4))
    assert keys_by(running.rows, "visits") == [2, 3, 1]


@pytest.mark.parametrize("call", [Running.read, Running.write])
def test_the_status_advises_to_declare_an_index(call: Any) -> None:
    for indexes, advice in ([("visits",), []], [(), ["loops by 'visits' read all rows of State.rows: add 'visits' to the indexes of that Table"]]):
        running = indexed(User, *indexes).put(1, User())
        assert call(running, lambda state: keys_by(state.rows, "visits")) == [1]
        assert running.replica._inspection()["advice"] == advice


def test_an_index_of_an_inactive_field_has_what_the_rows_store(monkeypatch: pytest.MonkeyPatch) -> None:
    old, new, other = row_class(), row_class(("added", int, 5)), row_class(("added", int, 0))
    running = indexed(new, "added", after=indexed(old).put(1, old(1)))
    assert keys_by(running.put(2, new(2, 1)).rows, "added", prefix=(5,)) == [1, 2]
    with monkeypatch.context() as patch:
        patch.delattr(Indexes, "_build")  # An activation reads no row.
        running.activate()
    assert keys_by(running.put(3, new(3, 1)).rows, "added") == [3, 1, 2]
    assert keys_by(indexed(other, "added", after=running).rows, "added") == [3, 1, 2]


def test_below_level_3_an_enum_sorts_by_its_active_name_whatever_its_numbers_and_aliases() -> None:
    first, second = enum.IntEnum("Stage", {"NEW": 1, "PAID": 2}), enum.IntEnum("Stage", {"PAID": 1, "DONE": 1, "NEW": 2})
    old_row, new_row = row_class(("stage", first)), row_class(("stage", second))
    old = indexed(old_row, "stage").put(1, old_row(0, first.PAID)).put(2, old_row(0, first.NEW))
    new = indexed(new_row, "stage", after=old)
    assert keys_by(old.rows, "stage") == keys_by(new.rows, "stage") == [2, 1]
    assert keys_by(new.activate().rows, "stage") == keys_by(indexed(new_row, "stage", after=new).rows, "stage") == [1, 2]


@pytest.mark.parametrize("indexes", [(), ("visits",)])
def test_a_row_that_does_not_fit_keeps_its_place(indexes: Any) -> None:
    def change(state: Any) -> None:
        assert keys_by(state.rows, "visits") == [2, 1]
        state.rows[1].visits = "few"
        del vars(state.rows[2])["visits"]
        assert keys_by(state.rows, "visits") == [2, 1]

    running = indexed(User, *indexes).put(1, User(2)).put(2, User(1))
    pytest.raises(TypeError, running.write, change).match("was not stored")
    assert keys_by(running.rows, "visits") == [2, 1]


@pytest.mark.parametrize("hold", [lambda row: lambda: vars(row), lambda row: functools.partial(lambda own: own, vars(row)), weakref.ref])
def test_a_loop_finds_a_change_through_any_reference(hold: Any) -> None:
    def change(state: Any) -> list[int]:
        held = hold(state.rows[1])
        for _ in range(2 * _used_rows.LOOPS_PER_SWEEP):
            keys_by(state.rows, "visits", prefix=(7,))
        getattr(held(), "__dict__", held())["visits"] = 7
        return keys_by(state.rows, "visits", prefix=(7,))

    assert indexed(User, "visits").put(1, User()).write(change) == [1]


def test_a_failed_restore_keeps_the_index() -> None:
    running = indexed(User, "visits").put(1, User(2)).put(2, User(1))
    pytest.raises(ValueError, running.replica.restore, io.BytesIO(snapshot_of(running.replica)[:-3]))
    assert keys_by(running.rows, "visits") == [2, 1]


def use_everything(rows: Any) -> None:
    """Adds, moves and deletes rows between and inside loops, by declared and other indexes."""
    for by in (None, "n", "m"):
        for key, row in rows.range(by=by, stop=None if by else 3):
            rows[key + 3 + len(rows)] = type(row)(row.m, row.n)
            row.n, row.m = -row.m, key
            list(rows.range(by=by))
    del rows[2]


@pytest.mark.parametrize("clears", [False, True])
@pytest.mark.parametrize("ending", ["returns", "raises", "is refused"])
@pytest.mark.parametrize("atomic", [False, True])
def test_only_the_rows_of_a_command_reach_the_next_one(atomic: bool, ending: str, clears: bool) -> None:
    """A replica that has restored a snapshot in between knows nothing else of the first command."""

    def first(state: Any) -> None:
        use_everything(state.rows)
        if clears:
            state.rows.clear()
            state.rows[1] = row(5, 5)
        if ending == "raises":
            raise LookupError
        state.rows[1].n = "none" if ending == "is refused" else 0

    def second(state: Any) -> None:
        state.rows.update((key, row(key % 3, key % 4)) for key in range(2, 40) if key not in state.rows)
        loops = [list(state.rows.range(by=by)) for by in (None, "n", "m")]
        raise LookupError(str([[(key, each.n, each.m) for key, each in loop] for loop in loops]))

    row = row_class(("m", int))
    running = indexed(row, "n", atomic=atomic).put(1, row(1, 2)).put(2, row(2, 1))
    with contextlib.suppress(LookupError, TypeError):
        running.write(first)
    both = running, indexed(row, "n", after=running, atomic=atomic)
    outcomes = {(str(pytest.raises(LookupError, each.write, second).value), snapshot_of(each.replica), *keys_by(each.rows, "n")) for each in both}
    assert len(outcomes) == 1, "a restored replica behaves differently"


class StoppingReader(io.BytesIO):
    """Like a server's reader, it fails after a stop. That comes after some reads at the snapshot's end."""

    def __init__(self, data: bytes, reads: int) -> None:
        super().__init__(data)
        self.reads = reads

    def read(self, size: Optional[int] = -1) -> bytes:
        data = super().read(size)
        self.reads -= bool(size) and not data
        if self.reads < 0:
            raise InterruptedError
        return data


def test_a_stop_at_any_step_of_a_build_leaves_the_previous_rows_and_indexes(monkeypatch: pytest.MonkeyPatch) -> None:
    for module, name, value in (_records, "PAGE_BYTES", 40), (_indexes, "PAGES_PER_STEP", 1), (_index, "SAMPLE_DISTANCE", 2):
        monkeypatch.setattr(module, name, value)
    row = row_class(("m", int))
    source, running = indexed(row), indexed(row, "n", "m").put(1, row(2, 0)).put(2, row(1, 1))
    source.write(lambda state: state.rows.update((key, row(-key, key)) for key in range(30)))
    before, built, build = snapshot_of(running.replica), [], Indexes._build
    monkeypatch.setattr(Indexes, "_build", lambda self, indexes, records, stop: built.append(records.count) or build(self, indexes, records, stop))
    for reads in itertools.count(1):
        try:
            running.replica.restore(StoppingReader(snapshot_of(source.replica), reads))
            break
        except InterruptedError:
            assert (snapshot_of(running.replica), keys_by(running.rows, "n"), keys_by(running.rows, "m")) == (before, [2, 1], [1, 2])
    assert reads > 20 and set(built) == {30}  # Building the previous indexes again would delay the stop too.
    assert keys_by(running.rows, "n", reverse=True) == keys_by(running.rows, "m") == list(range(30))


@pytest.mark.seeded
def test_the_bytes_of_decimals_sort_as_the_numbers_do_in_any_context() -> None:
    rng, write = random.Random(SEED), value_writer(decimal.Decimal, "price", None, set(), set())
    digits = (tuple(rng.choices([0, 0, 1, 9], k=rng.choice([1, 2, 3, 40]))) for _ in range(150))
    numbers: list[Any] = [decimal.Decimal((rng.randrange(2), each, rng.choice([-300, -2, -1, 0, 1, 243, 10**8]))) for each in digits]
    numbers += [decimal.Decimal("Infinity"), decimal.Decimal("-Infinity"), 0, 10, -(10**50), 0.1, -0.0, 1e300]  # A bound may be any number.
    with decimal.localcontext(decimal.Context(prec=1, Emax=1, traps=list(decimal.getcontext().traps))):
        written = [(number, write(number)) for number in numbers]
    for (first, first_bytes), (second, second_bytes) in itertools.product(written, repeat=2):
        assert (first < second, first == second) == (first_bytes < second_bytes, first_bytes.startswith(second_bytes))


@pytest.mark.parametrize("cls", [decimal.Decimal, datetime.timedelta])
def test_below_level_3_a_command_fails_unless_its_decimal_or_timedelta_is_in_a_declared_index(cls: Any) -> None:
    def loop(state: Any) -> list[int]:
        return keys_by(state.rows, "size")

    row = row_class(("size", cls))
    running = indexed(row).put(1, row(0, cls(10))).put(2, row(0, cls(9)))
    with pytest.raises(TypeError) as refusal:
        running.write(loop)
    assert str(refusal.value) == "State.rows.size cannot be in an index: use a field of type int, float, bool, str, bytes, UUID, date, datetime or an enum"
    assert indexed(row, after=running, level=3).write(loop) == [2, 1]
    assert running.read(loop) == indexed(row, "size", after=running).write(loop) == indexed(row, ("n", "size"), after=running).write(loop) == [2, 1]


def test_popitem_takes_the_first_key() -> None:
    assert Table({2: "b", 1: "a", 3: "c"}).popitem() == (1, "a")
    assert Running(Table[int, str]).put(2, "b").put(1, "a").put(3, "c").write(lambda state: list(state.rows.popitem())) == [1, "a"]


@pytest.mark.parametrize("row, index", [(User, "name"), (User, "friend"), (User, len), (User, ()), (int, "real"), (Optional[User], "visits")])
def test_an_unusable_index_is_refused_in_a_declaration_and_in_a_loop(row: Any, index: Any) -> None:
    pytest.raises(TypeError, indexed, row, index).match("index")
    pytest.raises(TypeError, indexed(row).rows.range, by=index).match("index")


def test_unusable_arguments_of_a_loop_are_refused() -> None:
    served, plain = indexed(User, "visits").put(1, User()).rows, Table({1: User()})
    for options in ({"prefix": "a"}, {"prefix": (1,)}, {"by": "name"}, {"by": "visits", "start": "a"}):
        for rows in (served, plain):
            pytest.raises(TypeError, rows.range, **options)
    pytest.raises(TypeError, served.range, (1, 2, 3), by="visits").match("a bound has 3 parts")
    pytest.raises(TypeError, Table, indexes="visits").match("must be a list")


def test_a_date_and_a_bool_are_keys_of_their_own_types() -> None:
    day = datetime.date(2030, 1, 1)
    rows = Running(Table[tuple[datetime.date, bool], int]).put((day, True), 1).rows
    assert list(rows) == [(day, True)]
    for key in ((datetime.datetime(2030, 1, 1, tzinfo=datetime.timezone.utc), True), (day, 1)):
        pytest.raises(TypeError, rows.get, key)


def reversed_views(rows: Any) -> list[Any]:
    return [list(reversed(each)) for each in (rows, rows.keys(), rows.values())] + [list(map(list, reversed(rows.items())))]


def test_a_query_an_atomic_command_and_a_plain_table_can_reverse_all_views() -> None:
    expected = [[2, 1], [2, 1], [4, 3], [[2, 4], [1, 3]]]
    assert reversed_views(Table({1: 3, 2: 4})) == expected
    assert Running(Table[int, int]).put(1, 3).put(2, 4).read(lambda state: reversed_views(state.rows)) == expected
    assert Running(Table[int, int], atomic=True).put(1, 3).put(2, 4).write(lambda state: reversed_views(state.rows)) == expected


@pytest.mark.parametrize("is_becoming_atomic", [False, True])
@pytest.mark.parametrize("view, name", [(lambda rows: rows, "Table"), (Table.keys, "KeysView"), (Table.values, "_Values"), (Table.items, "_Items")])
def test_below_level_3_reversed_ends_any_other_command(view: Any, name: str, is_becoming_atomic: bool) -> None:
    running = Running(Table[int, int], Running(Table[int, int]).put(1, 3), atomic=is_becoming_atomic)
    with pytest.raises(TypeError, match=f"^'{name}' object is not reversible$"):
        running.write(lambda state: (reversed(view(state.rows)), state.rows.clear()))
    assert running.write(lambda state: [key for key, _ in state.rows.range(reverse=True)]) == [1]
    assert Running(Table[int, int], running, level=3).write(lambda state: len(list(reversed(view(state.rows))))) == 1


def test_a_copy_has_the_indexes() -> None:
    assert pickle.loads(pickle.dumps(indexed(User, "visits").rows))._indexes == (("visits",),)


def insert_checked(rows: Any, count: int) -> None:
    for n in range(count):
        if not any(rows.range(by="visits", prefix=(n,))):
            rows[n] = User(n)


def insert_from_a_list(rows: Any, count: int) -> None:
    for user in [User(n) for n in range(count)]:
        if not any(rows.range(by="visits", prefix=(user.visits,))):
            rows[user.visits] = user


def work_off_a_queue(rows: Any, count: int) -> None:
    rows.update((n, User(0)) for n in range(count))
    while found := next(rows.range(by="visits", prefix=(0,)), None):
        if found[0] % 2:
            found[1].visits = 1
        else:
            del rows[found[0]]


@pytest.mark.parametrize("indexes", [(), ("visits",)])
@pytest.mark.parametrize("work", [insert_checked, insert_from_a_list, work_off_a_queue])
def test_a_loop_decodes_and_orders_only_the_rows_that_may_have_changed(work: Any, indexes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    entries, entry = [], Index.entry
    monkeypatch.setattr(Index, "entry", lambda self, stored, values: entries.append(stored) or entry(self, stored, values))
    indexed(User, *indexes).write(lambda state: work(state.rows, 100))
    assert len(entries) <= 6 * 100


@pytest.mark.parametrize("work", [insert_checked, insert_from_a_list, work_off_a_queue])
def test_a_lookup_for_each_row_takes_linear_time(work: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    compared, differing = [], _used_rows.UsedRows._differing
    monkeypatch.setattr(_used_rows, "LOOPS_PER_SWEEP", 4)
    monkeypatch.setattr(_used_rows, "COMPARED_ROWS_MAX", 4)
    monkeypatch.setattr(_used_rows.UsedRows, "_differing", lambda self, name: compared.append(len(self._rows)) or differing(self, name))
    indexed(User, "visits").write(lambda state: work(state.rows, 100))
    assert sum(compared) <= 8 * 100


class Model(pydantic.BaseModel):
    n: int = 0


class Validated(pydantic.BaseModel, validate_assignment=True):
    n: int


@dataclasses.dataclass(frozen=True)
class Frozen:
    n: int = 0


@attrs.define
class Slotted:
    n: int


@attrs.frozen
class FrozenSlotted:
    n: int


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("cls", [row_class(), Model, Validated, Frozen, Slotted, FrozenSlotted])
def test_a_loop_finds_an_assignment_to_one_of_many_held_rows_and_leaves_their_class_as_it_was(cls: Any, fails: bool) -> None:
    assign = object.__setattr__ if cls in (Frozen, FrozenSlotted) else setattr

    def change(state: Any) -> list[int]:
        held = [cls(n=n) for n in range(_used_rows.COMPARED_ROWS_MAX + 1)]
        state.rows.update(enumerate(held))
        for _ in range(_used_rows.LOOPS_PER_SWEEP):
            keys_by(state.rows, "n", stop=0)
        assert "__getattribute__" in vars(cls) and held[5] == cls(n=5)
        assign(held[5], "n", -1)
        assert keys_by(state.rows, "n", stop=0) == [5]
        if fails:
            raise LookupError
        return [state.rows[5].n]

    running = indexed(cls, "n", atomic=True)
    members = dict(vars(cls))
    with pytest.raises(LookupError) if fails else contextlib.nullcontext():
        assert running.write(change) == [-1]
    assert vars(cls) == members and keys_by(running.rows, "n", stop=0) == [5] * (not fails)
