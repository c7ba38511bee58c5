"""What a class tells the server about the activation of its schema."""

import contextlib
import dataclasses
from typing import Any

import pytest
from conftest import TIMEOUT, wait_until
from one_replica import start

import oarlock
import oarlock.testing


def release(*, repairs: bool = False, adds_field: bool = False, total: type = int, version: int = 1) -> type:
    def spoil(self: Any) -> None:
        self.errors.append(ValueError("no snapshot can hold this"))

    def repair(self: Any) -> None:
        self.errors.clear()

    def migrate(self: Any) -> None:
        self.total += 1

    methods = {"spoil": oarlock.command(spoil)}
    fields: list[Any] = [("errors", list, dataclasses.field(default_factory=list)), ("total", total, 0)]
    if repairs:
        methods["repair"] = oarlock.command(repair)
    if version > 1:
        methods["migrate"] = oarlock.migration(to=version)(migrate)
    if adds_field:
        fields.append(("added", int, 0))
    return oarlock.replicated(strict=True, version=version)(dataclasses.make_dataclass("Journal", fields, namespace=methods))


@pytest.mark.parametrize(
    ("edit", "needs_no_snapshot", "migration_needs_schema"),
    [
        ({"repairs": True}, True, 0),
        ({"total": float}, False, 0),
        ({"adds_field": True}, False, 0),
        ({"repairs": True, "version": 2}, True, 0),
        ({"adds_field": True, "version": 2}, False, 2),
    ],
)
def test_a_release_declares_what_its_activation_needs(edit: dict[str, Any], needs_no_snapshot: bool, migration_needs_schema: int) -> None:
    replica = start(oarlock.Replica(release(**edit)), oarlock.Replica(release()).schema())
    replica.set_version(1)
    found = replica._inspection()
    assert (found["needs_no_snapshot"], found["migration_needs_schema"]) == (needs_no_snapshot, migration_needs_schema)


def test_a_new_command_repairs_a_state_whose_snapshots_fail() -> None:
    first, second = release(), release(repairs=True)
    journal: Any
    with contextlib.closing(oarlock.testing.Cluster(lambda: oarlock.Replica(first), 1)) as cluster:
        cluster.start()
        with pytest.warns(RuntimeWarning, match="errors"), oarlock.connect(first, cluster.client(), timeout=TIMEOUT) as journal:
            journal.spoil()
            with pytest.raises(oarlock.Error, match="errors"):
                cluster.server(1).snapshot(TIMEOUT)
            cluster.stop(1)
            cluster.set_machine(lambda: oarlock.Replica(second))
            cluster.start()
            wait_until(lambda: not cluster.client().upgrade(timeout=TIMEOUT).blockers)
        with oarlock.connect(second, cluster.client(), timeout=TIMEOUT) as journal:
            journal.repair()
        cluster.server(1).snapshot(TIMEOUT)


def test_simulated_clusters_have_room_for_a_large_schema() -> None:
    def add(self: Any, amount: int) -> None:
        self.total += amount

    fields = [("total", int, 0), ("long" * 700, int, 0)]  # Many fields would make the simulation slow.
    kind = dataclasses.make_dataclass("Totals", fields, namespace={"add": oarlock.command(add)})
    oarlock.testing.simulate_calls(oarlock.replicated(strict=True)(kind), clusters=1, commands=10)
