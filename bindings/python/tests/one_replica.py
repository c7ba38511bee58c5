"""A stand-in for a client that calls one Replica directly, so that a test decides the order of all events."""

from __future__ import annotations

import copy
import dataclasses
import io
import json
import random
import re
import threading

import oarlock
from oarlock._locks import Mutex
from oarlock._msgpack import unpack
from oarlock._topics import collecting


def snapshot_of(replica):
    data = io.BytesIO()
    replica.snapshot(data)
    return data.getvalue()


def announce(replica, items, level):
    replica._set_level(level)
    replica.set_schema(items if level else None, legacy=level == 0)


def start(replica, items, level=2, source=None):
    """Announces the empty state and then a group's rules, as a server does. Restores a snapshot of ``source``."""
    announce(replica, None, 0)
    announce(replica, items, level)
    if source is not None:
        replica.restore(io.BytesIO(snapshot_of(source)))
    return replica


def is_schema_of(active, items):
    """Reports whether a group has activated a program's items. One that began empty adds those of strictness."""
    return set(active) in (set(items), {*items, "oarlock:strict", "state attributes=stored"})


def marked(kind):
    """Gives a class the mark that its refusal names, if it is refused. Returns the reasons."""
    try:
        oarlock.Replica(kind)
    except TypeError as error:
        *reasons, advice = str(error).split(".  ")
        if (mark := re.search(r"unchecked=(\[.*\])", advice)) is None:
            raise
        model = kind.__oarlock_model__  # Earlier releases import this file too, so it cannot import the class Refusals.
        model.refusals = type(model.refusals)(kind, json.loads(mark[1]))
        return reasons
    return []


class OneReplica(oarlock.Client):
    """``rules`` is "level 3", "finalized", "level 1" or "legacy". A waiting query runs again only after one of its topics was
    marked, so a missing mark blocks it."""

    def __init__(self, kind, rules="finalized", answer_bytes_max=1 << 21):
        self.kind, self.rules, self.answer_bytes_max = kind, rules, answer_bytes_max
        self.commands, self.time, self.waiters = [], 0, []
        self.before_command = self.before_query = lambda call: None
        self._lock = Mutex()
        self.replica = self._new_replica()

    def _new_replica(self):
        replica = oarlock.Replica(self.kind)
        return start(replica, replica.schema(), {"level 3": 3, "finalized": 2, "level 1": 1}.get(self.rules, 0))

    def snapshot(self):
        return snapshot_of(self.replica)

    def restart(self, snapshot=None):
        """Replaces the replica with one that has restored a snapshot."""
        with self._lock:
            replica = self._new_replica()
            replica.restore(io.BytesIO(snapshot or self.snapshot()))
            assert snapshot or replica.state_hash() == self.replica.state_hash()
            self.replica = replica
            for _, woken in self.waiters:
                woken.set()

    def propose(self, command, timeout=None):
        self.before_command(unpack(command))
        with self._lock, collecting() as marked:
            self.replica.admit(command)
            self.commands.append(command)
            result = self.replica.apply(oarlock.Entry(len(self.commands), 1, self.time, command))
            for topics, woken in self.waiters:
                if marked.intersection(topics):
                    woken.set()
            return result

    def query(self, request, timeout=None, consistency=None):
        self.before_query(unpack(request))
        while True:
            with self._lock:
                try:
                    answer = self.replica.query(request)
                    break
                except oarlock.NotYet as not_yet:
                    waiter = not_yet.topics, threading.Event()
                    self.waiters.append(waiter)
            woken = waiter[1].wait(timeout)
            with self._lock:
                self.waiters.remove(waiter)
            if not woken:
                raise oarlock.NotSentTimeout("the query is still waiting")
        if len(answer) > self.answer_bytes_max:
            raise oarlock.AnswerTooLarge("the answer is too large")
        return answer

    def connect(self, timeout=None):
        return oarlock.connect(self.kind, self, timeout=timeout)


def holder(hint, initial, **options):
    """Returns a replicated class with one field of a type, the command ``put`` and the query ``get``."""

    def put(self, value):
        self.value = value
        return value

    def get(self):
        return self.value

    put.__annotations__, get.__annotations__ = {"value": hint, "return": hint}, {"return": hint}
    fields = [("value", hint, dataclasses.field(default_factory=lambda: copy.deepcopy(initial)))]
    kind = dataclasses.make_dataclass("Holder", fields, namespace={"put": oarlock.command(put), "get": oarlock.query(get)})
    return oarlock.replicated(**options)(kind)


def generated_values(kind):
    """Yields the values of a ``holder`` after the commands that ``simulate_calls`` generates. It must accept them all."""
    from oarlock._testing._simulated_calls import call_generator  # The packages of releases also import this file.

    client, rng = OneReplica(kind), random.Random(0)
    generate = call_generator(client.replica.model, "command", None)
    for _ in range(15):
        assert unpack(client.propose(generate(rng)))[0] == ""
        yield client.replica.state.value
    client.restart()


def upgraded(client, kind):
    """Makes a OneReplica run another program under the same active schema, and connects to it."""
    items, client.kind = client.replica.schema(), kind
    client.replica = start(oarlock.Replica(kind), items, 3 if client.rules == "level 3" else 2, client.replica)
    return client.connect()
