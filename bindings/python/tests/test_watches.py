"""Watches of replicated classes. OARLOCK_SEED selects other commands and disturbances for the random tests."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import random
import re
import subprocess
import time
from bisect import bisect_right
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple, Optional

import pytest
from conftest import SEED, TIMEOUT, free_ports, new_config, wait_until
from one_replica import OneReplica
from test_documents import COMMAND

import oarlock
import oarlock.aio
from oarlock import RowChange, _watch
from oarlock._tables import _histories, _history
from oarlock._testing._simulated_calls import call_generator
from oarlock.testing import Cluster

Key = tuple[str, int]
QUICK = {"timing.election_timeout_min": "150ms", "timing.election_timeout_max": "300ms", "timing.heartbeat_interval": "30ms"}


@dataclasses.dataclass
class Row:
    entry: int  # The log index of its last write.
    text: str = ""


@oarlock.replicated
class Board:
    def __init__(self) -> None:
        self.rows: oarlock.Table[Key, Row] = oarlock.Table(indexes=["text"])
        self.marks: oarlock.Table[bytes, None] = oarlock.Table()
        self.unwatched: oarlock.Table[int, int] = oarlock.Table()

    @oarlock.command
    def edit(self, put: list[Key], delete: list[Key], text: str = "", *, clears: bool = False, fails: bool = False) -> int:
        if clears:
            self.rows.clear()
        for key in put:
            self.rows.setdefault(key, Row(0))
            self.rows[key].entry, self.rows[key].text = oarlock.log_index(), text  # It is stored when the command ends.
        for key in delete:
            self.rows.pop(key, None)
        if fails:
            raise ValueError("refused")
        return oarlock.log_index()

    @oarlock.command
    def mark(self, name: bytes) -> None:
        self.marks[name] = None

    @oarlock.command
    def count(self, key: int, value: Optional[int]) -> int:
        if value is None:
            del self.unwatched[key]
        else:
            self.unwatched[key] = value
        return oarlock.log_index()

    @oarlock.watch("rows")
    def between(self, start: Optional[Key] = None, stop: Optional[Key] = None, *, name: str = "") -> Iterator[tuple[Key, Row]]:
        return self.rows.range(start, stop, prefix=(name,) if name else ())

    @oarlock.watch("marks")
    def all_marks(self, /):
        return self.marks.range()

    @oarlock.watch("rows")
    def wrong(self, which: int):
        return [self.marks.range(), self.rows.range(reverse=True), self.rows.range(by="text"), list(self.rows.range())][which]


@oarlock.replicated(version=2)
class MigratedBoard(Board):
    @oarlock.migration(to=2)
    def add_a_row(self) -> None:
        self.rows["a", 99] = Row(0, "migrated")


@contextlib.contextmanager
def served(kind: type = Board, servers: int = 1, **settings: object) -> Iterator[tuple[Cluster[Any], Any]]:
    config = oarlock.Config.generate(servers, "data", 1)
    for key, value in {**QUICK, **settings}.items():
        config[key] = value
    with Cluster(lambda: oarlock.Replica(kind), servers, config=config) as cluster, oarlock.connect(kind, cluster.client(), timeout=TIMEOUT) as board:
        wait_until(lambda: cluster.client().upgrade(timeout=TIMEOUT).level == 4)
        yield cluster, board


def news(batches: Iterator[oarlock.Changes[Any, Any]]) -> oarlock.Changes[Any, Any]:
    return next(batch for batch in batches if batch.reset or batch.rows)


def test_a_watch_lists_its_range_and_then_yields_what_each_entry_has_done_to_each_key() -> None:
    with served() as (_, board):
        first = Row(board.edit([("a", 2), ("a", 1), ("b", 1)], []))
        batches = iter(board.between(name="a").using(old=True))
        listing = next(batches)
        assert (listing.reset, listing.exact) == (True, True)
        assert listing.rows == [RowChange(0, ("a", n), first, False, None, False) for n in (1, 2)]

        pytest.raises(ValueError, board.edit, [("a", 7)], [], clears=True, fails=True)
        i = board.edit([("a", 4), ("a", 3), ("a", 2), ("b", 2)], [("a", 4), ("a", 1)])
        changed = news(batches)
        assert (changed.reset, changed.exact) == (False, True)
        assert changed.rows == [
            RowChange(i, ("a", 1), None, True, first, True), RowChange(i, ("a", 2), Row(i), False, first, True),
            RowChange(i, ("a", 3), Row(i), False, None, False),
        ]  # fmt: skip
        assert news(iter(board.between(name="a").using(after=listing.position))).rows[0] == RowChange(i, ("a", 1), None, True, None, False)
        assert next(iter(board.between(name="b").using(after=listing.position))).reset
        pytest.raises(TypeError, board.between().using, after=listing.index).match("after must be .* not int: pass after=batch.position")

        board.edit([("a", 5)], [], clears=True)
        cleared = news(batches)
        assert cleared.reset and len(cleared.rows) == 1

        board.mark(b"\xf5\xf6")
        assert next(iter(board.all_marks())).rows == [RowChange(0, b"\xf5\xf6", None, False, None, False)]


def test_a_class_that_is_not_atomic_shows_what_a_failed_command_has_left() -> None:
    @oarlock.replicated(atomic=False)
    class Plain:
        def __init__(self) -> None:
            self.rows: oarlock.Table[int, Row] = oarlock.Table()

        @oarlock.command
        def write(self, text: str) -> None:
            self.rows.setdefault(1, Row(0))
            self.rows[1].text = text
            raise ValueError("too late")

        @oarlock.watch("rows")
        def every_row(self):
            return self.rows.range()

    with served(Plain) as (_, plain):
        batches = iter(plain.every_row())
        next(batches)
        for text in "first", "second":
            pytest.raises(ValueError, plain.write, text)
            assert [change.row.text for change in news(batches).rows] == [text]


@pytest.mark.parametrize("arguments", [{"name": "b"}, {"start": ("b", 3), "stop": ("b", 9)}])
def test_a_write_wakes_only_the_readers_of_its_key(arguments: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_watch, "RENEWAL_SECONDS", TIMEOUT)
    with ThreadPoolExecutor(1) as thread, served() as (cluster, board):
        batches, server = iter(board.between(**arguments)), cluster.leader()

        def metric(name: str) -> str:
            return re.findall(rf"^oarlock_{name}{{.*}} (\d+)$", server.metrics(), re.MULTILINE)[0]

        next(batches)
        waiting = thread.submit(next, batches)
        wait_until(lambda: metric("waiters") == "1")
        for name in "ac" * 5:
            board.edit([(name, 5)], [])
        board.edit([("b", 5)], [])
        assert [change.key for change in waiting.result(TIMEOUT).rows] == [("b", 5)]
        assert metric("waiter_wakeups_total") == "1"


def test_readers_at_one_position_share_an_answer_until_the_next_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    runs, read = [], _history.History.read

    def counting_read(history: _history.History, *arguments: Any) -> _history.Answer:
        runs.append((history.applied, *arguments))
        return read(history, *arguments)

    monkeypatch.setattr(_history.History, "read", counting_read)
    with served() as (_, board):
        next(iter(board.between()))  # The first call of a method takes the general code.
        runs.clear()
        readers = [iter(board.between(name=name)) for name in "aaaab"]
        assert [next(reader).rows for reader in readers] == [[]] * 5
        for text in "first", "second":
            board.edit([("a", 1), ("b", 1)], [], text)
            batches = [news(reader) for reader in readers]
            assert [(change.key[0], change.row.text) for batch in batches for change in batch.rows] == [(name, text) for name in "aaaab"]
            assert [change.row.text for change in next(iter(board.between(name="a"))).rows] == [text]
    assert len(runs) == len(set(runs))


def test_a_row_above_the_limit_on_results_arrives_whole() -> None:
    with served(**{"limits.result_bytes_max": 4096}) as (_, board):
        batches = iter(board.between())
        next(batches)
        board.edit([("a", 1)], [], "x" * 10_000)
        assert len(news(batches).rows[0].row.text) == 10_000


def test_the_tables_of_a_server_share_one_budget_and_a_slow_reader_lists_again() -> None:
    with served(**{"tables.history_bytes": "64 KiB"}) as (cluster, board):
        slow, quiet = iter(board.between()), iter(board.all_marks())
        next(slow), next(quiet)
        board.mark(b"kept")
        for _ in range(30):
            board.edit([("a", 1)], [], "x" * 3000)
        state = cluster.machine(1).state
        assert 32 << 10 < state.rows._rows.history.size + state.marks._rows.history.size <= 64 << 10
        assert state.unwatched._rows.history is None
        assert (news(slow).reset, news(quiet).reset) == (True, False)


def test_a_failover_and_a_restart_reset_no_reader_in_asyncio() -> None:
    async def follow(cluster: Cluster[Any], board: Any) -> None:
        async with oarlock.aio.connect(Board, cluster.aio_client(), timeout=TIMEOUT) as reader:
            pytest.raises(TypeError, list, reader.between())
            seen = []
            async for batch in reader.between():
                assert batch.reset == (not seen)
                seen += [change.key for change in batch.rows]
                if len(seen) == 4:
                    break
                if batch.rows:
                    leader = cluster.leader().server_id
                    cluster.crash(leader)
                    board.edit([("a", len(seen))], [])
                    cluster.start(leader)
                    cluster.settle(TIMEOUT)
            assert seen == [("a", n) for n in range(4)]

    with served(servers=3) as (cluster, board):
        board.edit([("a", 0)], [])
        asyncio.run(follow(cluster, board))


def test_misuse_of_a_watch_is_explained() -> None:
    with pytest.raises(TypeError, match=r"Misnamed\.every_row watches 'row', but Misnamed has no such Table"):

        @oarlock.replicated
        class Misnamed(Board):
            @oarlock.watch("row")
            def every_row(self):
                return self.rows.range()

    with pytest.raises(TypeError, match="needs the name of a Table"):
        oarlock.watch(lambda self: None)
    with served() as (_, board):
        for which in range(4):
            with pytest.raises(TypeError, match=r"must return self\.rows\.range\(\.\.\.\), without by and reverse"):
                next(iter(board.wrong(which)))
        for position in "17", "kwECAw", "\0", "é":
            with pytest.raises(ValueError, match="the position is not from a watch"):
                next(iter(board.between().using(after=position)))
    with OneReplica(Board).connect() as board, pytest.raises(TypeError, match="needs a server that runs the class itself"):
        next(iter(board.between()))


def test_without_a_server_a_watch_returns_its_range() -> None:
    board = Board()
    board.edit([("a", 1), ("b", 1)], [])
    assert list(board.between(name="b")) == [(("b", 1), Row(0))]
    assert call_generator(oarlock.Replica(Board).model, "query", None) is None, "simulate_calls has no server that could answer a watch"


def test_the_command_follows_a_table_without_a_watch_until_a_while_after_its_last_poll(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = new_config(tmp_path)
    config.write(tmp_path / "cluster.toml")
    with oarlock.serve(Board, config, 1, timeout=TIMEOUT) as board:
        wait_until(lambda: oarlock.node_of(board).upgrade(timeout=TIMEOUT).level == 4)
        board.count(245, 1)
        with subprocess.Popen([COMMAND, "rows", "unwatched", "--follow", "--from", "200"], cwd=tmp_path, stdout=subprocess.PIPE) as command:
            try:
                lines = map(json.loads, command.stdout)
                assert [next(lines) for _ in range(3)] == [{"reset": True}, {"key": 245, "row": 1}, {"listed": True}]
                _, stored, deleted = board.count(1, 1), board.count(246, 246), board.count(245, None)
                assert [next(lines), next(lines)] == [{"index": stored, "key": 246, "row": 246}, {"index": deleted, "key": 245, "deleted": True}]
            finally:
                command.terminate()
        assert command.returncode == 0
        monkeypatch.setattr(_histories, "POLL_PAUSE_MAX", -1)
        board.count(1, 2)
        assert oarlock.node_of(board).machine.state.unwatched._rows.history is None


# ---- Mirrors under random disturbances ----

Rows = dict[Key, Row]


class Oracle:
    """Sends random commands to one group, one at a time, and keeps the rows after each of them."""

    def __init__(self, board: Any, rng: random.Random) -> None:
        self.board, self.rng = board, rng
        self.rows: Rows = {}
        self.indexes = [0]
        self.tables: list[list[Rows]] = [[{}]]  # Each item has the rows of a command, and of any later rollback or migration.

    def keys(self, count: int) -> list[Key]:
        return [(self.rng.choice("abc"), self.rng.randrange(240, 255)) for _ in range(count)]  # Two of them need an escape.

    def write(self, count: int = 20) -> None:
        rng = self.rng
        for _ in range(count):
            put, delete, text = self.keys(rng.choice([0, 1, 1, 2, 3, 30])), self.keys(rng.randrange(3)), "x" * rng.randrange(40)
            if rng.random() < 0.2:
                pytest.raises(ValueError, self.board.edit, put, delete, text, clears=rng.random() < 0.5, fails=True)
                continue
            clears = rng.random() < 0.01
            index = self.board.edit(put, delete, text, clears=clears)
            rows = {**({} if clears else self.rows), **dict.fromkeys(put, Row(index, text))}
            self.rows = {key: row for key, row in rows.items() if key not in delete}
            self.indexes.append(index)
            self.tables.append([self.rows])

    def replace(self, rows: Rows) -> None:
        """Follows a rollback or a migration, whose entry is unknown."""
        self.rows = rows
        self.tables[-1].append(rows)


class Span(NamedTuple):
    start: Optional[Key] = None
    stop: Optional[Key] = None
    name: str = ""

    def of(self, rows: Rows) -> Rows:
        return {key: row for key, row in rows.items() if self.name in ("", key[0]) and (self.start or key) <= key < (self.stop or ("z", 0))}


class Mirror:
    """It is fed only by a watch, and notes each moment at which it must equal its range."""

    def __init__(self, board: Any, oracle: Oracle, span: Span, pause: float) -> None:
        self.board, self.oracle, self.span, self.pause = board, oracle, span, pause
        self.rows: Rows = {}
        self.since: Optional[int] = None  # The rows are those of this entry. It is None during a listing.
        self.last: tuple[int, Key] = 0, ("", 0)
        self.moments: list[tuple[int, int, Rows]] = []  # The first and the last entry of some rows.
        self.split_entries = 0
        self.end = float("inf")

    def follow(self) -> None:
        position = ""
        while True:  # A new loop continues from the position.
            for _, batch in zip(range(10), self.board.between(*self.span[:2], name=self.span.name).using(after=position, old=True)):
                self.apply(batch)
                if self.end == 0 or (batch.exact and batch.index >= self.end):
                    return
                position = batch.position
                time.sleep(self.pause)

    def apply(self, batch: oarlock.Changes[Key, Row]) -> None:
        if batch.reset:
            self.rows, self.since, self.last = {}, None, (0, ("", 0))
        for change in batch.rows:
            assert (change.has_old, change.old) == (change.key in self.rows, self.rows.get(change.key)), "a gap or a repeat"
            assert (change.index, change.key) > self.last if change.index else self.since is None
            if self.since is not None and change.index > self.last[0]:
                self.moments.append((self.since, change.index - 1, dict(self.rows)))
                self.since = change.index
            self.last = max(self.last, (change.index, change.key))
            self.rows[change.key] = change.row
            if change.deleted:
                del self.rows[change.key]
        self.split_entries += self.since is not None and not batch.exact
        if batch.exact:
            self.moments.append((batch.index if self.since is None else self.since, batch.index, dict(self.rows)))
            self.since = batch.index

    def verify(self) -> None:
        indexes, tables = self.oracle.indexes, self.oracle.tables
        for first, last, rows in self.moments:
            for place in range(bisect_right(indexes, first) - 1, bisect_right(indexes, last)):
                assert rows in map(self.span.of, tables[place]), f"{self.span} from entry {first} to {last}"
        assert self.rows == self.span.of(self.oracle.rows)


SPANS = [(Span(), 0), (Span(), 0.3), (Span(name="a"), 0.02), (Span(("b", 245), ("b", 250)), 0)]
SMALL = {**QUICK, "tables.history_bytes": "64 KiB", "snapshots.log_bytes": 2048, "snapshots.keep_bytes": 1}


def run_mirrors(readers: list[tuple[Any, Oracle]], steps: list[Callable[[], None]], rng: random.Random) -> None:
    """Makes the steps in random order, with commands between them."""
    mirrors = [Mirror(board, oracle, span, pause) for board, oracle in readers for span, pause in SPANS]
    oracles = list(dict.fromkeys(oracle for _, oracle in readers))
    with ThreadPoolExecutor(len(mirrors)) as threads:
        loops = [threads.submit(mirror.follow) for mirror in mirrors]
        try:
            for step in [lambda: None, *rng.sample(steps, len(steps))]:
                step()
                for oracle in oracles:
                    oracle.write()
            for mirror in mirrors:
                mirror.end = mirror.oracle.board.edit([], [])
            for loop in loops:
                loop.result(TIMEOUT)
        finally:
            for mirror in mirrors:
                mirror.end = 0
    for mirror in mirrors:
        mirror.verify()
    assert sum(mirror.split_entries for mirror in mirrors)


@oarlock.replicated
class TimedBoard(Board):
    def __init__(self) -> None:
        super().__init__()
        self.later = oarlock.Timers()

    @oarlock.command
    def plan(self, numbers: list[int]) -> None:
        for position, number in enumerate(numbers):
            self.later.set(f"{position} {number}", 0)

    @oarlock.on_timer("later")
    def step(self, name: str) -> None:
        """Takes a row through the texts "", "x" and "xx", and then deletes it."""
        key = "a", int(name.split()[1])
        row = self.rows.pop(key, None)
        if row is None or len(row.text) < 2:
            self.rows[key] = Row(0, "" if row is None else row.text + "x")


@pytest.mark.seeded
def test_timers_and_a_command_in_one_entry_give_one_change_for_each_row() -> None:
    rng, steps = random.Random(SEED), [0, 0, 0]
    with served(TimedBoard) as (_, board):
        mirror, batches = Mirror(board, Oracle(board, rng), Span(), 0), iter(board.between().using(old=True))
        mirror.apply(next(batches))
        for _ in range(15):
            numbers = rng.choices(range(len(steps)), k=rng.randrange(8))
            board.plan(numbers)
            steps = [(count + numbers.count(number)) % 4 for number, count in enumerate(steps)]
            index = board.edit([("b", 0)], [])
            while ("b", 0) not in mirror.rows or mirror.rows["b", 0].entry < index:
                mirror.apply(next(batches))
            assert mirror.rows == {("b", 0): Row(index), **{("a", number): Row(0, "x" * (count - 1)) for number, count in enumerate(steps) if count}}


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_history, "BATCH_BYTES", 600)
    monkeypatch.setattr(_watch, "RENEWAL_SECONDS", 0.5)


@pytest.mark.long
@pytest.mark.seeded
@pytest.mark.usefixtures("small_batches")
def test_random_mirrors_equal_their_ranges_through_kills_partitions_and_a_migration() -> None:
    rng = random.Random(SEED)
    with served(servers=3, **SMALL) as (cluster, board), oarlock.connect(Board, cluster.client(read_from=oarlock.ReadFrom.ANY), timeout=TIMEOUT) as anywhere:
        oracle = Oracle(board, rng)

        def kill(server: int) -> None:
            cluster.crash(server)
            oracle.write()
            cluster.start(server)

        def cut_off(server: int) -> None:
            cluster.split(server)
            oracle.write(60)
            cluster.heal()

        def upgrade() -> None:
            cluster.set_machine(lambda: oarlock.Replica(MigratedBoard))
            for server in cluster.servers:
                oracle.write()
                cluster.stop(server)
                cluster.start(server)
            wait_until(lambda: cluster.client().upgrade(timeout=TIMEOUT).version == 2)
            oracle.replace({**oracle.rows, ("a", 99): Row(0, "migrated")})

        steps = [
            lambda: kill(cluster.leader().server_id), lambda: kill(rng.choice(cluster.servers)),
            lambda: cut_off(cluster.leader().server_id), lambda: cut_off(rng.choice(cluster.servers)), upgrade,
        ]  # fmt: skip
        run_mirrors([(board, oracle), (anywhere, oracle)], steps, rng)


@pytest.mark.long
@pytest.mark.seeded
@pytest.mark.usefixtures("small_batches")
def test_random_mirrors_equal_their_ranges_through_a_rollback_and_moving_shards(tmp_path: Path) -> None:
    rng, config = random.Random(SEED), new_config(tmp_path, 4, "segments", **{**SMALL, "timing.election_timeout_max": "1s"})
    config.write(tmp_path / "cluster.toml")
    hosts: list[int] = []

    def kinds_of(server: int) -> dict[str, Any]:
        return {"board": lambda _: hosts.append(server) or oarlock.Replica(Board)}

    with contextlib.ExitStack() as stack:
        members = [stack.enter_context(oarlock.serve(Board, config, n, timeout=TIMEOUT, kinds=kinds_of(n))) for n in config.members]
        client = stack.enter_context(oarlock.Client(config))
        shard = stack.enter_context(oarlock.connect(Board, client.create_shards("boards", TIMEOUT, kind="board", count=1), timeout=TIMEOUT)).shard(0)
        wait_until(lambda: client.upgrade(timeout=TIMEOUT).level == 4)
        first, other = Oracle(members[0], rng), Oracle(shard, rng)
        first.write()
        saved = first.rows
        client.backup(tmp_path / "backup", TIMEOUT)

        def roll_back() -> None:
            command = [COMMAND, "rollback", "backup", "--group", "1", "--confirm", config["cluster.id"]]
            subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT)
            first.replace(saved)

        steps = [roll_back, lambda: client.drain(max(hosts), TIMEOUT)]
        run_mirrors([(oarlock.using(members[1], local=True), first), (shard, other)], steps, rng)
        assert len(hosts) > 3


def test_a_restored_cluster_resets_the_positions_of_the_old_one(tmp_path: Path) -> None:
    with oarlock.serve(Board, new_config(tmp_path, kind="segments"), 1, timeout=TIMEOUT) as board:
        row = Row(board.edit([("a", 1)], []))
        position = next(iter(board.between())).position
        oarlock.node_of(board).backup(tmp_path / "backup", TIMEOUT)
    config = oarlock.Config.generate(1, tmp_path / "restored", free_ports(1))
    oarlock.restore(config, 1, tmp_path / "backup")
    with oarlock.serve(Board, config, 1, timeout=TIMEOUT) as board:
        batch = next(iter(board.between().using(after=position)))
        assert batch.reset and [change.row for change in batch.rows] == [row]
