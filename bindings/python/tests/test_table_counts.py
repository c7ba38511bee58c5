"""The keys and the size of a range, and ids that never repeat."""

from __future__ import annotations

import contextlib
from typing import Any, Optional

import pytest
from one_replica import OneReplica

import oarlock
from oarlock._tables._rows import Rows


@oarlock.replicated(atomic=True)
class Tickets:
    def __init__(self) -> None:
        self.owners: oarlock.Table[tuple[int, int], str] = oarlock.Table()
        self.ids: oarlock.Serial = oarlock.Serial()

    @oarlock.command
    def issue(self, owners: list[str]) -> list[tuple[int, int]]:
        issued = {self.ids.next(): owner for owner in owners}
        self.owners.update(issued)
        return list(issued)

    @oarlock.query
    def between(self, start: Optional[tuple[int, int]], stop: Optional[tuple[int, int]]) -> tuple[list[tuple[int, int]], int]:
        return list(self.owners.range_keys(start, stop, reverse=True)), self.owners.count(start, stop)


@pytest.mark.parametrize("is_served", [False, True])
def test_the_keys_and_the_count_of_a_range_decode_no_row(is_served: bool) -> None:
    client = OneReplica(Tickets)
    with client.connect() if is_served else contextlib.nullcontext(Tickets()) as tickets:
        ids = tickets.issue(["a", "b", "c"]) + tickets.issue(["d", "e"])
        assert ids == sorted(set(ids))
        rows: Any = (client.replica.state if is_served else tickets).owners._rows
        assert isinstance(rows, Rows)
        rows._read_row = None
        assert tickets.between(ids[1], ids[4]) == (ids[3:0:-1], 3)
        assert tickets.between(None, None) == (ids[::-1], 5)


def test_a_range_is_no_mapping() -> None:
    table = oarlock.Table({1: "a", 2: "b"})
    assert dict(table.range(2)) == {2: "b"}


def test_ids_do_not_repeat_after_the_state_has_gone_back() -> None:
    client = OneReplica(Tickets)
    with client.connect() as tickets:
        tickets.issue(["a"])
        backup = client.snapshot()
        lost = tickets.issue(["b", "c", "d"])
        client.restart(backup)
        assert min(tickets.issue(["e", "f"])) > max(lost)
