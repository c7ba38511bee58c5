"""What a class tells the server about the activation of its schema."""

import dataclasses
from typing import Any

import pytest
from one_replica import start

import oarlock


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
