"""A caller's own TypeError names the method and the argument. The texts of servers are replicated results, and stay."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import pytest
from one_replica import OneReplica

import oarlock
from oarlock._msgpack import pack, unpack


@dataclass
class Line:
    count: int


@oarlock.replicated(strict=True)
@dataclass
class Shop:
    jobs: oarlock.collections.Queue = oarlock.part(oarlock.collections.Queue)
    lines: list[Line] = field(default_factory=list)

    @oarlock.command
    def add(self, item: str, count: int = 1, lines: tuple[Line, ...] = (), note: Any = None, loose=None) -> None:
        self.lines += lines

    @oarlock.query
    def find(self, *items: str) -> bool:
        return bool(items)


def nested(depth: int) -> Any:
    return [nested(depth - 1)] if depth else []


@pytest.mark.parametrize(
    "call, text",
    [
        (lambda shop: shop.add("bolt", "two"), r"Shop\.add\(count\): str where int is needed: 'two'$"),
        (lambda shop: shop.add(count=2, item=3), r"Shop\.add\(item\): int where str is needed: 3$"),
        (lambda shop: shop.add("bolt", lines=(Line("two"),)), r"Shop\.add\(lines\): str where int is needed"),
        (lambda shop: shop.add("bolt", note=nested(150)), r"Shop\.add\(note\): "),
        (lambda shop: shop.add("bolt", loose=object()), r"Shop\.add\(loose\): (?!Shop)"),
        (lambda shop: shop.find("bolt", 3), r"Shop\.find\(items\): int where str is needed"),
        (lambda shop: shop.jobs.put(object()), r"Queue\.put\(item\): "),
    ],
)
def test_the_error_of_a_caller_begins_with_the_method_and_the_argument(call: Any, text: str) -> None:
    client = OneReplica(Shop)
    with client.connect() as shop, pytest.raises(TypeError, match=f"^{text}"):
        call(shop)
    assert client.commands == []


def test_the_result_of_a_server_keeps_its_text() -> None:
    command = pack({"Method": "add", "Args": {"Item": "bolt", "Count": "two"}})
    assert unpack(OneReplica(Shop).replica.apply(oarlock.Entry(1, 1, 1, command))) == ["TypeError: str where int is needed: 'two'", None]
