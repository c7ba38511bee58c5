"""0.3.0 rewrote the collections, changed the tokens of Lock, and gave replicated classes a schema."""

import os
from dataclasses import dataclass, field

import oarlock
from oarlock.collections import Dict, Lock, Queue


def new_cluster(name):
    config = oarlock.Config.generate(1, name, int(os.environ.get("PORT", "4671")))
    oarlock.format(config, 1)
    return config


def raises(kind, call):
    try:
        call()
    except kind:
        return True
    return False


with oarlock.serve(Dict, new_cluster("dict"), 1, timeout=120) as words:
    words["greeting"] = "hello"
    assert words.replace("greeting", "hello", ["hi", 1])
    assert words.copy() == {"greeting": ["hi", 1]} and len(words) == 1 and "greeting" in words
    assert words.pop("missing") is None
    assert raises(KeyError, lambda: words["missing"])

with oarlock.serve(Queue, new_cluster("queue"), 1, timeout=120) as jobs:
    assert (jobs.put("first"), jobs.put("second")) == (1, 2)
    assert (jobs.get(), jobs.peek(), jobs.get()) == ("first", "second", "second")
    assert raises(IndexError, jobs.get), "get does not wait"

with oarlock.serve(Lock, new_cluster("lock"), 1, timeout=120) as locks:
    token = locks.acquire("door", "ada", 3600)
    assert token > 0 and locks.acquire("door", "grace", 3600) == 0
    assert locks.acquire("door", "ada", 3600) == token, "a renewal keeps the token"
    assert locks.release("door", "ada")
    assert locks.acquire("door", "grace", 3600) > token


def first_run(config):
    @oarlock.replicated
    @dataclass
    class Stock:
        items: dict[str, int] = field(default_factory=dict)

        @oarlock.command
        def add(self, item: str) -> int:
            self.items[item] = self.items.get(item, 0) + 1
            return self.items[item]

    with oarlock.serve(Stock, config, 1, timeout=120) as stock:
        assert stock.add("bolt") == 1


def second_run(config):
    @oarlock.replicated
    @dataclass
    class Stock:
        items: dict[str, int] = field(default_factory=dict)
        note: str = ""

        @oarlock.command
        def add(self, item: str) -> int:
            self.items[item] = self.items.get(item, 0) + 1
            return self.items[item]

    with oarlock.serve(Stock, config, 1, timeout=120) as stock:
        assert stock.add("bolt") == 2


stock_cluster = new_cluster("stock")
first_run(stock_cluster)
second_run(stock_cluster)
