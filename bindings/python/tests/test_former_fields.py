"""Up to 0.10.0, an annotated cached property of attrs was a field. With ``unchecked``, a class stores what it did then."""

import functools
import io
import json
import re

import attrs
import pytest
from one_replica import snapshot_of, start
from test_levels import machine_thread

import oarlock


@attrs.define
class Part:
    grams: int

    @functools.cached_property
    def ounces(self) -> int:
        return self.grams // 28


@attrs.define
class Crate:
    parts: list[Part]


# The container of the state's field, its values, and the argument.
PLACES = {
    "row": (oarlock.Table, Part, int),
    "inside a row": (oarlock.Table, Crate, int),
    "inside a field": (dict, Crate, int),
    "argument": (dict, int, Part),
    "inside an argument": (dict, int, Crate),
}
VALUES = {int: lambda: 56, Part: lambda: Part(56), Crate: lambda: Crate([Part(56)])}


def replica_of(place, **options):
    container, stored, sent = PLACES[place]

    class Store:
        def __init__(self):
            self.values = container()

        @oarlock.command
        def add(self, value: sent) -> None:
            self.values[len(self.values)] = VALUES[stored]()

    Store.__annotations__ = {"values": container[int, stored]}
    return oarlock.Replica(oarlock.replicated(**options)(Store))


def open_as_advised(place, load):
    """Runs the unchanged program, or else the one that its error names."""
    try:
        replica = replica_of(place)
        load(replica)
    except (RuntimeError, TypeError) as error:
        named = re.search(r"unchecked=(\[.*?\])", str(error))
        assert named, f"the error names no option that opens the data: {error}"
        assert ("dropped=" in str(error)) == ("row" not in place)
        replica = replica_of(place, unchecked=json.loads(named[1]))
        load(replica)
    return replica


def first_run(place, replica):
    entry = oarlock.Entry(1, 1, 1, replica.model.methods["add"].encode_call((VALUES[PLACES[place][2]](),), {}))
    assert replica.apply(entry) == b"\x92\xa0\xc0"
    return entry


@pytest.mark.parametrize("place", PLACES)
def test_a_group_with_such_a_field_opens_with_the_option_that_the_error_names(place):
    old = replica_of(place, unchecked=["Part.ounces"])
    first_run(place, start(old, old.schema()))
    assert snapshot_of(open_as_advised(place, lambda new: start(new, old.schema(), source=old))) == snapshot_of(old)


@pytest.mark.parametrize("place", PLACES)
def test_so_do_the_log_and_the_snapshot_of_a_wrapped_class(place):
    with machine_thread(2):
        old = replica_of(place, unchecked=["Part.ounces"])
        entry = first_run(place, old)
        for load in (lambda new: new.apply(entry), lambda new: new.restore(io.BytesIO(snapshot_of(old)))):
            assert dict(open_as_advised(place, load).state.values) == dict(old.state.values), "the replay has lost a command"


def test_a_call_with_such_a_field_stops_no_replica_at_level_3():
    entry = first_run("argument", replica_of("argument", unchecked=["Part.ounces"]))
    with machine_thread(3):
        assert b"TypeError: Part has no Ounces" in replica_of("argument").apply(entry)


@attrs.define
class Sack:
    grams: int

    @functools.cached_property
    def pounds(self):  # Without an annotation, it never was a field.
        return self.grams // 454


@pytest.mark.parametrize("text", ["this shelf has no ounces", "Crate has no Ounces", "Sack has no Pounds"])
def test_an_error_of_the_application_about_that_name_stays_a_refusal(text):
    @oarlock.replicated
    class Shelf:
        def __init__(self):
            self.parts: list[Part] = []
            self.sacks: list[Sack] = []

        @oarlock.command
        def weigh(self) -> None:
            raise TypeError(text)

    with machine_thread(2):
        replica = oarlock.Replica(Shelf)
        assert text.encode() in replica.apply(oarlock.Entry(1, 1, 1, replica.model.methods["weigh"].encode_call((), {})))
