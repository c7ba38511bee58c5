"""`oarlock rows`, `oarlock log tail` and the metrics show a replicated class. OARLOCK_SEED selects other rows."""

from __future__ import annotations

import collections
import datetime
import json
import random
import re
import subprocess
import time
import unicodedata
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple, Optional, Union

import pytest
from conftest import SEED, TIMEOUT, new_config
from test_documents import COMMAND

import oarlock

Key = tuple[str, int, bytes, bool, uuid.UUID, datetime.date, datetime.datetime]
UTC = datetime.timezone.utc


@dataclass
class Part:
    part_name: str
    sizes: dict[int, float] = field(default_factory=dict)
    recent: collections.deque[bytes] = field(default_factory=collections.deque)
    either: Union[int, str] = 0
    inner: Optional[Part] = None


@oarlock.replicated
@dataclass
class Store:
    all_parts: oarlock.Table[Key, Part] = field(default_factory=oarlock.Table)
    counts: oarlock.Table[int, int] = field(default_factory=oarlock.Table)

    @oarlock.command
    def fill(self, seed: int) -> None:
        self.all_parts.update(random_rows(seed))

    @oarlock.command
    def count(self, key: int, step: int = 1) -> None:
        if step < 0:
            raise ValueError("a count cannot drop")
        self.counts[key] = self.counts.get(key, 0) + step


def random_text(rng: random.Random) -> str:
    return "".join(rng.choices(["a", "\0", '"', "é", "\x9b", "\U0001f600", "\ud800", "["], k=rng.randrange(3)))


def random_bytes(rng: random.Random) -> bytes:
    return bytes(rng.choices(b"\0\1\xf5\xf6\xffa", k=rng.randrange(3)))


def random_int(rng: random.Random) -> int:
    return rng.choice([-1, 1]) * 256 ** rng.choice([0, 1, 2, 8, 20]) + rng.randrange(-1, 2)


def random_part(rng: random.Random) -> Part:
    sizes = {random_int(rng): rng.choice([0.5, -1e300, float("inf")]) for _ in range(rng.randrange(3))}
    recent = collections.deque(random_bytes(rng) for _ in range(rng.randrange(3)))
    either = random_int(rng) if rng.random() < 0.5 else random_text(rng)
    return Part(random_text(rng), sizes, recent, either, random_part(rng) if rng.random() < 0.3 else None)


def random_rows(seed: int) -> dict[Key, Part]:
    rng, rows = random.Random(seed), {}
    for _ in range(1200):  # They need two pages.
        at = datetime.datetime.min.replace(tzinfo=UTC) + datetime.timedelta(microseconds=rng.randrange(315537897600 * 10**6))
        key = random_text(rng), random_int(rng), random_bytes(rng), rng.random() < 0.5, uuid.UUID(int=rng.getrandbits(128)), at.date(), at
        rows[key] = random_part(rng)
    return rows


def expected(value: Any) -> Any:
    """Returns the decoded JSON that a key or a row should have."""
    if isinstance(value, Part):
        return {**expected(vars(value)), "either": {type(value.either).__name__: expected(value.either)}}
    if isinstance(value, dict):
        return {str(key): expected(item) for key, item in value.items()}
    if isinstance(value, (tuple, collections.deque)):
        return list(map(expected, value))
    if isinstance(value, str) and "\ud800" in value:
        value = value.encode("utf-8", "surrogatepass")
    if isinstance(value, bytes):
        text = value.decode(errors="surrogateescape")
        is_plain = text != "" and all(c in "\n\r\t" or unicodedata.category(c) not in ("Cc", "Cs") for c in text)
        return {"hex": value.hex(), **({"text": text} if is_plain else {})}
    if isinstance(value, datetime.datetime):
        return value.replace(tzinfo=None).isoformat(timespec="microseconds").rstrip("0").rstrip(".") + "Z"
    if isinstance(value, (uuid.UUID, datetime.date)):
        return str(value)
    return "+Inf" if value == float("inf") else value


class Running(NamedTuple):
    store: Any
    server: oarlock.Server
    lines: Callable[..., list[Any]]


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    config = new_config(tmp_path)
    config.write(tmp_path / "cluster.toml")

    def lines(*arguments: str) -> list[Any]:
        done = subprocess.run([COMMAND, *arguments], cwd=tmp_path, capture_output=True, timeout=TIMEOUT, check=False)
        assert (done.returncode, done.stderr) == (0, b"")
        return list(map(json.loads, done.stdout.splitlines()))

    with oarlock.serve(Store, config, 1) as store:
        yield Running(store, oarlock.node_of(store).server, lines)


def test_random_rows_with_every_kind_of_key_come_back_as_they_were_stored(running: Running) -> None:
    running.store.fill(SEED)
    rows = [{"key": expected(key), "row": expected(row)} for key, row in sorted(random_rows(SEED).items())]
    assert [(table["table"], table["rows"]) for table in running.lines("rows")] == [("all_parts", len(rows)), ("counts", 0)]
    assert running.lines("rows", "all_parts", "--limit", "0") == rows
    rng = random.Random(SEED)
    for _ in range(8):
        at, length = rng.randrange(len(rows) - 5), rng.randrange(1, 4)
        key, end = rows[at]["key"], rows[at + 5]["key"]
        assert running.lines("rows", "all_parts", json.dumps(key)) == [rows[at]]
        assert running.lines("rows", "all_parts", "--after", json.dumps(key), "--to", json.dumps(end)) == rows[at + 1 : at + 5]
        assert running.lines("rows", "all_parts", "--limit=0", json.dumps(key[:length])) == [r for r in rows if r["key"][:length] == key[:length]]


def test_calls_appear_in_the_log_and_in_the_metrics(running: Running) -> None:
    for key in (-257, 987654321, 987654321):
        running.store.count(key)
    with pytest.raises(ValueError, match="cannot drop"):
        running.store.count(1, -1)
    with pytest.raises(oarlock.RejectedError):
        running.server.propose(b"\x82\xa6Method\xa6forged\xa4Args\x80", TIMEOUT)
    assert running.lines("rows", "counts", "-257") == [{"key": -257, "row": 1}]
    last = running.lines("log", "tail", "--from", "first", "--no-follow", "--json")[-1]
    assert (last["name"], last["arguments"], last["undone"]) == ("count", {"Key": 1, "Step": -1}, True)

    wanted = [
        'oarlock_calls_total{command="count",group="1",kind="",outcome="executed",server="1"} 3\n',
        'oarlock_calls_total{command="count",group="1",kind="",outcome="refused",server="1"} 1\n',
        'oarlock_table_rows{group="1",kind="",server="1",table="counts"} 2\n',
        'oarlock_table_bytes{group="1",kind="",server="1",table="counts"} 10\n',
    ]
    deadline = time.monotonic() + TIMEOUT
    while not all(map((metrics := running.server.metrics()).__contains__, wanted)):
        assert time.monotonic() < deadline, re.findall("oarlock_(?:call|table).*", metrics)
    assert re.search(r'oarlock_call_seconds_total\{command="count".*\} (?!0\n)', metrics)
    assert "forged" not in metrics
