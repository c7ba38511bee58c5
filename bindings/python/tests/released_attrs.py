"""Generates releases of a class that holds objects of attrs. It runs with oarlock 0.9.0 too."""

from __future__ import annotations

import collections
import dataclasses
import decimal
import io
import json
import random
import sys
import warnings
from typing import Any, Optional

import attrs
from one_replica import announce, marked, snapshot_of, start

import oarlock
from oarlock._msgpack import pack

# The type of a field, its default or factory, and its empty value.
FIELDS: list[tuple[Any, dict[str, Any], Any]] = [
    (bool, {"default": True}, False), (int, {"default": 100}, 0), (str, {"default": "x" * 80}, ""), (str, {"default": None}, ""),
    (Optional[float], {"default": 1.5}, None), (decimal.Decimal, {"default": "1.50", "converter": decimal.Decimal}, 0),
    (tuple[int, ...], {"default": (1, 2)}, ()), (list[str], {"factory": list}, []), (dict[str, int], {"factory": dict}, {}),
    (collections.deque[int], {"factory": collections.deque}, collections.deque()), (int, {"default": 7, "init": False}, 0),
    (int, {"default": 3, "validator": attrs.validators.ge(0)}, 0), (Any, {"default": "any"}, None),
]  # fmt: skip


@dataclasses.dataclass
class Releases:
    """The second release adds fields to Account. ``empty`` has their empty values."""

    first: Any
    second: Any
    account: Any  # That of the second release.
    empty: dict[str, Any]


def _release(account: Any, child: Any, is_loose: bool) -> Any:
    def put(self: Any, given: Any) -> Any:
        self.accounts[given.name] = self.last = given
        return given

    def create(self: Any, name: str) -> None:
        self.accounts[name] = account(name=name)
        self.accounts[name + "'s child"] = child(name=name)
        self.other.append(account(name=name))

    def show(self: Any) -> str:
        return repr(self.accounts)

    put.__annotations__ = {"given": account, "return": account}
    fields = [
        ("accounts", dict[str, account], dataclasses.field(default_factory=dict)),
        ("other", list if is_loose else list[account], dataclasses.field(default_factory=list)),
        ("last", Optional[account], None),
    ]
    methods = {method.__name__: oarlock.command(method) for method in (put, create, show)}
    return oarlock.replicated(application="accounts", strict=True)(dataclasses.make_dataclass("Accounts", fields, namespace=methods))


def releases_of(seed: int) -> Releases:
    rng = random.Random(seed)
    options = {"slots": rng.random() < 0.5, "frozen": rng.random() < 0.5, "kw_only": True}
    fields = {f"{rng.choice(['', '_'])}field{number}": field for number, field in enumerate(rng.sample(FIELDS, 7))}
    kept = [name for name in fields if fields[name][1].get("default", 0) is not None][:2]  # A call refuses None for a str.
    is_loose, kinds = rng.random() < 0.3, []
    for names in (kept, list(fields)):
        body = {name: attrs.field(**fields[name][1]) for name in names}
        account = attrs.define(type("Account", (), {"__annotations__": {"name": str, **{name: fields[name][0] for name in names}}, **body}), **options)
        child = attrs.define(type("Child", (account,), {"__annotations__": {"age": int}, "age": 5, "__module__": __name__}), **options)
        kinds.append((_release(account, child, is_loose), child))
    _children.update({id(kind): child for kind, child in kinds})
    return Releases(kinds[0][0], kinds[1][0], account, {name: field[2] for name, field in fields.items() if name not in kept})


_children: dict[int, type] = {}


def replica_of(kind: Any) -> oarlock.Replica:
    """Also lets snapshots find the subclass of this release by its name."""
    globals()["Child"] = _children[id(kind)]
    marked(kind)  # A result declares only the base of Child.
    return oarlock.Replica(kind)


def execute(replica: oarlock.Replica, method: str, **arguments: Any) -> bytes:
    return replica.apply(oarlock.Entry(1, 1, 1, pack({"Method": method, "Args": arguments})))


def schemas(seeds: range) -> dict[str, list[list[str]]]:
    found = {str(seed): releases_of(seed) for seed in seeds}
    return {seed: [replica_of(each.first).schema(), replica_of(each.second).schema()] for seed, each in found.items()}


def print_histories() -> None:
    """Reads the result of ``schemas``, and runs a rollout and a rollback under those."""
    warnings.simplefilter("ignore")
    for seed, (old, new) in json.load(sys.stdin).items():
        releases, level = releases_of(int(seed)), 1 + (int(seed) % 4 > 0)

        def work(replica: oarlock.Replica, name: str, call: bytes) -> bytes:
            results = [execute(replica, "create", Name=name), replica.apply(oarlock.Entry(1, 1, 1, call)), execute(replica, "show")]
            print(results, replica.state_hash(), snapshot_of(replica))
            return snapshot_of(replica)

        replica = start(replica_of(releases.first), old, level)
        call = replica.model.methods["put"].encode_call((replica.model.methods["put"].arguments["given"].type.cls(name="sent"),), {})
        backup = work(replica, "first", call)
        replica = start(replica_of(releases.second), old, level)
        for name in ("rollout", "rollback"):
            announce(replica, old, level)
            replica.restore(io.BytesIO(backup))
            work(replica, name, call)
            replica.change_schema(new)
            work(replica, f"after the {name}", call)
