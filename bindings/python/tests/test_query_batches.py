"""Queries that reach the state machine in batches have the outcomes of single ones."""

from __future__ import annotations

import collections
import random
import threading
from concurrent.futures import Future
from typing import Any

import pytest
from conftest import SEED, TIMEOUT, wait_until

import oarlock
from oarlock import _worker
from oarlock._ffi import _abi, _header
from oarlock._machine import EntryFields
from oarlock.testing import Cluster


class Asked(oarlock.StateMachine):
    """The first word of a query selects its outcome."""

    def __init__(self) -> None:
        self.runs: collections.Counter[bytes] = collections.Counter()
        self.is_open = False

    def apply(self, entry: oarlock.Entry) -> bytes:
        self.is_open = True
        oarlock.changed("open")
        return b""

    def query(self, request: bytes) -> bytes:
        self.runs[request] += 1
        word = request.split()[0]
        if word == b"wait" and not self.is_open:
            raise oarlock.NotYet("open")
        if error := {b"refuse": oarlock.QueryError, b"crash": KeyError, b"exit": SystemExit}.get(word):
            raise error(request.decode())
        if size := {b"large": _header.PARTIAL_RESULT_BYTES // 2, b"huge": 3 << 20}.get(word):
            return bytes(size)
        return {b"none": None, b"text": "text"}.get(word, request)


@pytest.mark.seeded
def test_each_query_of_a_batch_runs_once_and_has_the_outcome_of_a_single_query(monkeypatch: pytest.MonkeyPatch) -> None:
    def outcome(future: Future[bytes]) -> object:
        return repr(future.exception(TIMEOUT) or hash(future.result()))

    def answer_queries(machine: Asked, queries: list[EntryFields], *others: Any) -> bytes:
        batched.update(query[3].split()[0] for query in queries)
        return original(machine, queries, *others)

    words = b"echo wait refuse crash exit large huge none text".split()
    rng, machine, batched, original = random.Random(SEED or 1), Asked(), set(), _worker.answer_queries
    monkeypatch.setattr(_worker, "answer_queries", answer_queries)
    with Cluster(lambda: machine, servers=1) as cluster:
        client, futures = cluster.client(), {}
        client.barrier(TIMEOUT)

        def has_batched_all() -> bool:
            for word in rng.sample(words * 5, len(words) * 5):
                request = b"%s %d" % (word, len(futures))
                futures[request] = client.query_future(request, TIMEOUT)
            wait_until(lambda: all(future.done() or machine.runs[request] > 1 for request, future in futures.items()))
            return batched == set(words)

        wait_until(has_batched_all)
        # A waiting query runs a second time to name its topics, as it does without batches.
        assert machine.runs == {request: 1 + request.startswith(b"wait") for request in futures}
        client.propose(b"open", TIMEOUT)
        for request, future in futures.items():
            assert outcome(future) == outcome(client.query_future(request, TIMEOUT)), request


@pytest.mark.parametrize("word, seconds, runs", [(b"echo", float("inf"), 3), (b"echo", 0, 1), (b"crash", 0, 1), (b"large", float("inf"), 2)])
def test_a_batch_of_queries_ends_at_its_limits(word: bytes, seconds: float, runs: int) -> None:
    _worker.answer_queries(machine := Asked(), [(0, 0, 0, word)] * 3, seconds, lambda *outcome: _abi.Status.OK)
    assert machine.runs[word] == runs


def test_an_answer_does_not_wait_for_a_later_query_of_its_batch(monkeypatch: pytest.MonkeyPatch) -> None:
    class Blocking(Asked):
        def query(self, request: bytes) -> bytes:
            if request == b"report" and len(batch) > 1:
                is_blocked.set()
                may_end.wait()
            return request

    def answer_queries(machine: Asked, queries: list[EntryFields], seconds: float, *others: Any) -> bytes:
        batch[:] = queries
        try:
            return original(machine, queries, float("inf"), *others)
        finally:
            batch.clear()

    batch: list[EntryFields] = []
    is_blocked, may_end, original = threading.Event(), threading.Event(), _worker.answer_queries
    monkeypatch.setattr(_worker, "answer_queries", answer_queries)
    with Cluster(Blocking, servers=1) as cluster:
        client = cluster.client()
        client.barrier(TIMEOUT)

        def has_answered_beside_the_report() -> bool:
            quick = [client.query_future(b"price %d" % n, TIMEOUT) for n in range(10)]
            report = client.query_future(b"report", TIMEOUT)
            wait_until(lambda: report.done() or is_blocked.is_set())
            assert [future.result() for future in quick] == [b"price %d" % n for n in range(10)]
            return is_blocked.is_set()

        try:
            wait_until(has_answered_beside_the_report)
        finally:
            may_end.set()
