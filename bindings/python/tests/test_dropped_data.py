"""A restore reports the data that it leaves out because the class has dropped a field, an attribute or a table."""

from __future__ import annotations

import collections
import dataclasses
import random
import subprocess
from pathlib import Path
from typing import Any, Optional

import pytest
from conftest import SEED, TIMEOUT, free_ports, wait_until
from one_replica import start
from test_documents import COMMAND

import oarlock


@dataclasses.dataclass
class Cargo:
    kept: int = 0
    max_weight: int = 0
    label: Optional[str] = None
    parts: list[int] = dataclasses.field(default_factory=list)
    flags: dict[int, bool] = dataclasses.field(default_factory=dict)
    tags: collections.Counter[int] = dataclasses.field(default_factory=collections.Counter)
    queue: collections.deque[int] = dataclasses.field(default_factory=collections.deque)
    groups: collections.defaultdict[int, int] = dataclasses.field(default_factory=lambda: collections.defaultdict(int))


@dataclasses.dataclass
class LightCargo:
    kept: int = 0


FIELDS = [field.name for field in dataclasses.fields(Cargo)][1:]


@oarlock.replicated(atomic=False)
@dataclasses.dataclass
class Ship:
    whole: Cargo = dataclasses.field(default_factory=Cargo)
    many: list[Cargo] = dataclasses.field(default_factory=list)
    first: list[int] = dataclasses.field(default_factory=list)
    alias: list[int] = dataclasses.field(default_factory=list)
    old_rows: oarlock.Table[int, str] = dataclasses.field(default_factory=oarlock.Table)

    @oarlock.command
    def sail(self) -> None:
        """A class needs a command."""


@oarlock.replicated(dropped=["whole", "first", "alias", "old_rows", "visitors", *(f"LightCargo.{name}" for name in FIELDS)])
@dataclasses.dataclass
class LightShip:
    many: list[LightCargo] = dataclasses.field(default_factory=list)

    @oarlock.command
    def sail(self) -> None:
        """A class needs a command."""


def random_cargo(choose: random.Random) -> tuple[Cargo, dict[str, int]]:
    """Returns a value of which most fields are empty, and the number of elements in each field."""
    size = {name: choose.choice([0, 0, 1, 20]) for name in FIELDS}
    cargo = Cargo(7, size["max_weight"], "x" * size["label"] or None, [0] * size["parts"], dict.fromkeys(range(size["flags"]), False))
    cargo.tags.update(range(size["tags"]))
    cargo.queue.extend([0] * size["queue"])
    cargo.groups.update(dict.fromkeys(range(size["groups"]), 0))
    return cargo, {**size, "max_weight": min(size["max_weight"], 1), "label": min(size["label"], 1)}


def random_ship(choose: random.Random) -> tuple[Ship, collections.Counter[str]]:
    """Returns a state, and the elements of each field that LightShip drops."""
    ship: Any = Ship()
    ship.whole, sizes = random_cargo(choose)
    want = collections.Counter({"whole": 1 + sum(sizes.values())})
    for _ in range(choose.randrange(3)):
        cargo, sizes = random_cargo(choose)
        ship.many.append(cargo)
        want.update({f"many.{name}": size for name, size in sizes.items()})
    ship.first = ship.alias = [0] * choose.randrange(3)
    ship.visitors = ["ann"] * choose.randrange(3)
    ship.old_rows.update(dict.fromkeys(range(choose.randrange(3)), "row"))
    want.update(first=len(ship.first), alias=len(ship.alias), visitors=len(ship.visitors), old_rows=len(ship.old_rows))
    return ship, +want


def test_a_restore_counts_exactly_the_elements_that_the_class_drops() -> None:
    choose, light = random.Random(SEED), oarlock.Replica(LightShip)
    for _ in range(15):
        full = oarlock.Replica(Ship)
        start(full, full.schema())
        full.state, want = random_ship(choose)
        assert not start(oarlock.Replica(Ship), full.schema(), source=full)._inspection()["dropped_elements"]
        found = start(light, full.schema(), source=full)._inspection()["dropped_elements"]
        assert {name.removeprefix("LightShip."): count for name, count in found.items()} == want


def release(*, ends: bool = False) -> Any:
    """Returns a class with a dict, as docs/python/tables.md changes it."""

    class Accounts:
        def __init__(self) -> None:
            self.emails: dict[str, str] = {}
            self.email_table: oarlock.Table[str, str] = oarlock.Table()

        @oarlock.command
        def add(self, name: str) -> None:
            self.emails[name] = "mail"

        @oarlock.command
        def move(self, name: str) -> None:
            self.email_table[name] = self.emails.pop(name)

        if ends:

            @oarlock.migration(to=2)
            def end_move(self) -> None:
                self.email_table.update(self.emails)
                self.emails.clear()

    return oarlock.replicated(version=2 if ends else 1, atomic=False)(Accounts)


def release_without_dict(version: int) -> Any:
    @oarlock.replicated(version=version, dropped=["emails"])
    class Accounts:
        def __init__(self) -> None:
            self.email_table: oarlock.Table[str, str] = oarlock.Table()

        @oarlock.command
        def add(self, name: str) -> None:
            self.email_table[name] = "mail"

        @oarlock.query
        def count(self) -> int:
            return len(self.email_table)

    return Accounts


class OneServer:
    """A cluster of one server, with backups from the beginning and the middle of a move."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.config = folder, oarlock.Config.generate(1, folder / "data", free_ports(1))
        self.config.write(folder / "cluster.toml")
        self.run("init", "cluster.toml").check_returncode()
        with self.serve(release()) as accounts:
            for name in "abcd":
                accounts.add(name)
            self.run("backup", "history.backup", "--history").check_returncode()
            accounts.move("a")
            oarlock.node_of(accounts).backup(folder / "during.backup", TIMEOUT)
            for name in "bcd":
                accounts.move(name)
            self.run("snapshot")

    def serve(self, kind: Any) -> Any:
        return oarlock.serve(kind, self.config, 1, timeout=TIMEOUT)

    def run(self, *args: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([COMMAND, *args], cwd=self.folder, check=False, timeout=TIMEOUT, capture_output=True, text=True)

    def roll_back(self, backup: str, *flags: str) -> subprocess.CompletedProcess[str]:
        return self.run("rollback", backup, "--confirm", self.config["cluster.id"], *flags)


@pytest.mark.parametrize("how", ["rollback", "restore"])
def test_the_status_names_the_items_that_an_old_backup_loses(tmp_path: Path, how: str) -> None:
    cluster, note = OneServer(tmp_path), "a backup was restored without Accounts.emails, which had 3 elements in group 1"
    if how == "restore":
        cluster.config = oarlock.Config.generate(1, tmp_path / "restored", free_ports(1))
        (tmp_path / "cluster.toml").unlink()
        cluster.config.write(tmp_path / "cluster.toml")
        oarlock.restore(cluster.config, 1, tmp_path / "during.backup")
    with cluster.serve(release_without_dict(version=1)) as accounts:
        if how == "restore":
            wait_until(lambda: "the restore has lost the data in Accounts.emails" in cluster.run("status").stdout)
            wait_until(lambda: cluster.run("verify", "--dismiss").returncode == 0)
        wait_until(lambda: cluster.run("member", "wait").returncode == 0)
        if how == "rollback":
            assert note not in cluster.run("status").stderr
            assert "would lose the data in Accounts.emails (elements: 3)" in cluster.roll_back("during.backup").stderr
            assert accounts.count() == 4
            assert cluster.roll_back("during.backup", "--accept-loss").returncode == 0
        wait_until(lambda: note in cluster.run("status").stderr)
        wait_until(lambda: not oarlock.node_of(accounts).upgrade(timeout=TIMEOUT).blockers)
        assert accounts.count() == 1


def test_a_version_that_ends_a_move_makes_the_next_release_refuse_earlier_backups(tmp_path: Path) -> None:
    cluster = OneServer(tmp_path)
    with cluster.serve(release(ends=True)) as accounts:
        wait_until(lambda: oarlock.node_of(accounts).upgrade(timeout=TIMEOUT).version == 2)
        assert cluster.roll_back("during.backup").returncode == 0, "this release still moves the backup's items"
        oarlock.node_of(accounts).backup(tmp_path / "after.backup", TIMEOUT)
        assert cluster.run("snapshot").returncode == 0
    with cluster.serve(release_without_dict(version=2)) as accounts:
        refused = cluster.roll_back("during.backup")
        assert refused.returncode == 1
        assert "start a program that also implements version 1" in refused.stderr
        assert cluster.roll_back("after.backup").returncode == 0
        wait_until(lambda: cluster.run("member", "wait").returncode == 0)
        assert accounts.count() == 4
        assert "restored without" not in cluster.run("status").stderr


def test_a_rollback_and_its_dry_run_name_a_dict_that_only_the_log_entries_have_filled(tmp_path: Path) -> None:
    cluster = OneServer(tmp_path)
    with cluster.serve(release_without_dict(version=1)) as accounts:
        wait_until(lambda: cluster.run("member", "wait").returncode == 0)
        for backup in ("history.backup", "during.backup"):
            dry_run = cluster.run("rollback", backup, "--dry-run")
            assert dry_run.returncode == 0
            assert dry_run.stderr.count("which the program has dropped") == 1
            assert "has the field state.emails," in dry_run.stderr
        note = "a backup was restored without Accounts.emails, which its log entries may have used in group 1"
        assert "pass --accept-loss" in cluster.roll_back("history.backup").stderr
        assert note in cluster.roll_back("history.backup", "--accept-loss").stderr
        assert note in cluster.run("member", "wait").stderr
        assert accounts.count() == 4
