"""`oarlock state save` writes each row of a Table as one line.

With OARLOCK_SEED, the generated test runs more and other examples.
"""

from __future__ import annotations

import collections
import contextlib
import datetime
import enum
import random
import re
import subprocess
import types
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, Optional, Union

import pydantic
import pytest
from conftest import SEED, TIMEOUT, Counter, new_config
from generated_classes import Record
from generated_tables import GENERATIONS, Oracle, Program, random_tables
from one_replica import announce, snapshot_of, start
from test_documents import COMMAND
from test_table_releases import call_of

import oarlock
from oarlock._classes import _replicated
from oarlock._tables import _sections
from oarlock._values._forms import FORMS, enum_form
from oarlock._values._types import go_name

EXAMPLES = Path(__file__).parents[3] / "cmd" / "oarlock" / "internal" / "statetext" / "testdata"
TextOf = Callable[[bytes], str]


class Given(Counter):
    """A state machine whose snapshot has any bytes."""

    data = b""

    def snapshot(self, writer: BinaryIO) -> None:
        writer.write(self.data)


@pytest.fixture
def text_of(tmp_path: Path) -> Iterator[TextOf]:
    """Returns the text that the command writes for a snapshot."""
    config, machine = new_config(tmp_path), Given()
    config.write(tmp_path / "cluster.toml")

    def save(snapshot: bytes) -> str:
        machine.data = snapshot
        server.propose(b"1", TIMEOUT)  # The server may reuse what it has saved at the same entry.
        done = subprocess.run([COMMAND, "state", "save"], cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        assert (done.returncode, done.stderr) == (0, "")
        return (tmp_path / done.stdout.split()[-1]).with_suffix(".txt").read_text("utf-8")

    with oarlock.Server(config, 1, machine) as server:
        server.wait_ready(TIMEOUT)
        yield save


class Ticket(pydantic.BaseModel):
    title: str
    done: bool = False


@dataclass
class User:
    name: str
    marks: dict[str, Any] = field(default_factory=dict)
    recent: collections.OrderedDict[int, tuple[int, bytes]] = field(default_factory=collections.OrderedDict)
    queue: collections.deque[float] = field(default_factory=lambda: collections.deque(maxlen=3))
    task: Union[int, Ticket, None] = None
    friends: list[User] = field(default_factory=list)


@oarlock.replicated(atomic=False)
@dataclass
class Example:
    users: oarlock.Table[int, User] = field(default_factory=oarlock.Table)
    due: oarlock.Table[tuple[datetime.datetime, uuid.UUID, str, bytes], None] = field(default_factory=oarlock.Table)
    empty: oarlock.Table[str, int] = field(default_factory=oarlock.Table)
    seen: collections.deque[str] = field(default_factory=collections.deque)
    total: int = 3


def example(*users: User) -> bytes:
    replica = oarlock.Replica(Example)
    due = datetime.datetime(2030, 1, 2, tzinfo=datetime.timezone.utc), uuid.UUID(int=0xF5F6), "a\0", b"\xf6"
    replica.state = Example(oarlock.Table(dict(enumerate(users, -1))), oarlock.Table({due: None}), seen=collections.deque(["new"]))
    return snapshot_of(replica)


def test_the_example_of_the_commands_own_tests_is_what_python_writes(text_of: TextOf) -> None:
    ann = User("ann", {"b": 1 << 70, "a": [1.0]}, collections.OrderedDict({2: (-10, b"\xf5"), 1: (0, b"")}), task=Ticket(title="t"))
    snapshot = example(ann, User("bob", queue=collections.deque([0.5]), task=7, friends=[User("cy")]))
    assert snapshot == (EXAMPLES / "python.state").read_bytes()
    assert text_of(snapshot) == (EXAMPLES / "python.txt").read_text("utf-8")


def test_rows_that_differ_only_in_a_type_have_different_lines(text_of: TextOf) -> None:
    values = [1, 1.0, True, "1", b"1", None, "nil", 0.0, -0.0, 1e20, 10**20, [], {}, [[]], {1: 1}, {"1": 1}, ["a", "b"], ['a", "b']]
    lines = text_of(example(*(User("", {"": value}) for value in values))).splitlines()
    assert len({line.partition(" = ")[2] for line in lines if line.startswith('state["Users"]')}) == len(values)


def quoted(value: Union[str, bytes]) -> str:
    """Follows Go's %q for the characters that the generator uses."""
    data = value.encode("utf-8", "surrogatepass") if isinstance(value, str) else value
    text = data.decode("utf-8", "backslashreplace")
    return '"' + "".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in text) + '"'


def plain_text(value: Any) -> str:
    if isinstance(value, enum.Enum):
        return quoted(enum_form(type(value)).write(value))
    if type(value) in FORMS:
        return plain_text(FORMS[type(value)].write(value))
    if isinstance(value, (str, bytes)):
        return "b" * isinstance(value, bytes) + quoted(value)
    if isinstance(value, list):
        return "[" + ", ".join(map(plain_text, value)) + "]"
    if isinstance(value, dict):
        return braces([f"{plain_text(key)}: {plain_text(item)}" for key, item in value.items()])
    return {"None": "nil", "True": "true", "False": "false", "inf": "+Inf", "nan": "NaN"}.get(repr(value), repr(value))


def braces(entries: list[str]) -> str:
    return "{" + ", ".join(entries) + "}"


def key_text(key: Any) -> str:
    if isinstance(key, tuple):
        return ", ".join(map(key_text, key))
    if isinstance(key, datetime.datetime):
        return key.replace(tzinfo=None).isoformat() + "Z"
    return str(key) if isinstance(key, (uuid.UUID, datetime.date)) else plain_text(key)


def row_text(shape: Any, value: Any) -> str:
    """Returns the expected text of a value in the last generation's Oracle."""
    if isinstance(shape, Record):
        fields = {go_name(m.first_name): row_text(m.shape, getattr(value, m.first_name)) for m in shape.members if m.added < GENERATIONS}
        if shape.base is pydantic.BaseModel:
            fields["PydanticFieldsSet__"] = "[]"
        return braces(sorted(f'"{name}": {text}' for name, text in fields.items()))
    if not isinstance(shape, tuple) or value is None:
        return plain_text(value)
    kind, inner = shape[0], shape[-1]
    if kind == "optional":
        return row_text(inner, value)
    if kind == "union":
        return f"{type(value).__name__}({plain_text(value)})" if type(value) in shape[1:-1] else f"{inner.name}({row_text(inner, value)})"
    if kind == "pair":
        return f"[{plain_text(value[0])}, {row_text(inner, value[1])}]"
    if kind in ("dict", "OrderedDict"):
        return braces([f"{plain_text(key)}: {row_text(inner, item)}" for key, item in value.items()])
    items = "[" + ", ".join(row_text(inner, item) for item in value) + "]"
    return f"deque(maxlen={plain_text(value.maxlen)}, {items})" if kind == "deque" else items


def expected_lines(oracle: Oracle, state: Any) -> list[str]:
    lines = []
    for name, (table, _) in sorted(oracle.tables.items()):
        path, rows = f'state["{go_name(name)}"]', getattr(state, name)
        lines += [f"{path}[{key_text(key)}] = {row_text(table.shape, rows[key])}" for key in sorted(rows)] or [f"{path} = {{}}"]
    return lines


def without_set_fields(line: str) -> str:
    """The Oracle does not know which fields of a model are set."""
    return re.sub(r'"PydanticFieldsSet__": \[[^]]*]', "SET", line)


@pytest.mark.parametrize("number", range(20 if SEED else 4))
def test_generated_programs_get_the_expected_lines_whatever_the_order_of_their_columns(
    number: int, text_of: TextOf, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_sections, "FRAME_BYTES", [97, 1 << 20][number % 2])
    monkeypatch.setattr(_replicated, "CHECKS", ())
    rng = random.Random(1000 * SEED + number)
    tables = random_tables(rng)
    state: Any = types.SimpleNamespace()
    replica: Optional[oarlock.Replica] = None
    for generation in range(GENERATIONS):  # Each release appends columns, which the older rows lack.
        program, oracle = Program(tables, generation), Oracle(tables, generation, level=2)
        items = program.replica().schema()
        replica = start(program.replica(), replica.schema() if replica else items, source=replica)
        replica.change_schema(items)
        announce(replica, items, 2)
        state = oracle.activated(state)
        for _ in range(8):
            name, seed = rng.choice(list(oracle.tables)), rng.randrange(1 << 30)
            replica.apply(oarlock.Entry(1, 1, 1, call_of(name, seed, generation)))
            with contextlib.suppress(LookupError):
                oracle.run(state, name, seed, generation)
    assert replica is not None
    # A new group has the same rows, with its columns in sorted order.
    imported = program.replica()
    imported.state = program.kind()
    for name, value in vars(replica.state).items():
        setattr(imported.state, name, oarlock.Table(dict(value)) if isinstance(value, oarlock.Table) else value)
    text = text_of(snapshot_of(replica))
    lines = [without_set_fields(line) for line in text.split("\n") if line.startswith('state["')]
    assert lines == list(map(without_set_fields, expected_lines(oracle, state)))
    assert text.partition('\nstate["')[2] == text_of(snapshot_of(imported)).partition('\nstate["')[2]
