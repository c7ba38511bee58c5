"""What indexes and ranges refuse, report and cost. test_table_transactions compares them with dicts."""

from __future__ import annotations

import datetime
import enum
import functools
import io
import pickle
import weakref
from typing import Any, Optional

import pytest
from one_replica import snapshot_of
from test_table import Running, User, row_class

from oarlock import Table
from oarlock._tables import _used_rows
from oarlock._tables._indexes import Index, Indexes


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


def test_an_enum_sorts_by_its_active_name_whatever_its_numbers_and_aliases() -> None:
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
def test_reversed_ends_any_other_command_as_in_0_8_0(view: Any, name: str, is_becoming_atomic: bool) -> None:
    running = Running(Table[int, int], Running(Table[int, int]).put(1, 3), atomic=is_becoming_atomic)
    with pytest.raises(TypeError, match=f"^'{name}' object is not reversible$"):
        running.write(lambda state: (reversed(view(state.rows)), state.rows.clear()))
    assert running.write(lambda state: [key for key, _ in state.rows.range(reverse=True)]) == [1]
    assert "use range(reverse=True)" in "".join(running.replica._inspection()["advice"])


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


@pytest.mark.parametrize("work", [insert_checked, work_off_a_queue])
def test_loops_stop_comparing_a_row_that_the_command_has_let_go(work: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    compared, differing = [], _used_rows.UsedRows._differing
    monkeypatch.setattr(_used_rows, "LOOPS_PER_SWEEP", 4)
    monkeypatch.setattr(_used_rows.UsedRows, "_differing", lambda self, name: compared.append(len(self._rows)) or differing(self, name))
    indexed(User, "visits").write(lambda state: work(state.rows, 100))
    assert sum(compared) <= 8 * 100
