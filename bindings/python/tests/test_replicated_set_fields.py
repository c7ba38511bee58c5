"""A query of a pydantic model needs no copy of the state if an inactive field is set to its default."""

from __future__ import annotations

import copy
import dataclasses
import itertools
from decimal import Decimal
from typing import Optional

import pydantic
import pytest
from one_replica import start

import oarlock
from oarlock._classes._replicated import decode_answer
from oarlock._msgpack import pack
from oarlock._values._records import ModelRecord


class Inner(pydantic.BaseModel):
    n: int = 0


# The type and the default of a new field, and values that differ from it, if only a little.
FIELDS = {
    "int": (int, 3, [4, 3.0]),
    "float": (float, 0.0, [-0.0]),
    "None": (Optional[str], None, [""]),
    "Decimal": (Decimal, Decimal("1.0"), [Decimal("1.00")]),
    "list": (list[int], [1], [[True], [1, 1], (1,)]),
    "dict": (dict[str, int], {"a": 1, "b": 2}, [{"b": 2, "a": 1}]),
    "model": (Inner, Inner(), [Inner(n=0)]),
}
WITHOUT_COPY = {
    "field": lambda ticket: ticket.new,
    "dump": lambda ticket: ticket.model_dump(warnings=False),
    "repr": lambda ticket: ticket,
    "extra": lambda ticket: ticket.model_extra,
}
VIEWS = {
    **WITHOUT_COPY,
    "set": lambda ticket: sorted(ticket.model_fields_set),
    "dump of set": lambda ticket: ticket.model_dump(exclude_unset=True, warnings=False),
    "copy": lambda ticket: sorted(copy.copy(ticket).model_fields_set),
    "own model": lambda ticket: sorted(type(ticket)(new=type(ticket)().new).model_fields_set),
    "inner set": lambda ticket: getattr(ticket.new, "model_fields_set", None),
}


def ticket_class(extra="ignore", **fields):
    return pydantic.create_model("Ticket", __config__={"extra": extra}, title=(str, ""), **fields)


def desk(stored, sent=None, initial=None):
    """Returns a class that holds a list of models, or one model if ``initial`` is given."""

    def get(self):
        return self.held if initial else self.held[0]

    def view(self, name):
        return repr(VIEWS[name](get(self)))

    get.__annotations__, view.__annotations__ = {"return": sent or stored}, {"name": str, "return": str}
    held = ("held", stored if initial else list[stored], dataclasses.field(default_factory=initial or list))
    return oarlock.replicated(dataclasses.make_dataclass("Desk", [held], namespace={"get": oarlock.query(get), "view": oarlock.query(view)}))


def in_rollout(old, new):
    return start(oarlock.Replica(new), oarlock.Replica(old).schema())


def ask(replica, view):
    """Returns the answer of a query, and whether it has copied the state. The view None returns the model itself."""
    replica._readable = None
    answer = replica.query(pack({"Method": "view", "Args": {"Name": view}} if view else {"Method": "get", "Args": {}}))
    return decode_answer(answer), replica._readable is not None


def copies_needed(replica):
    """Checks that each view has the answer that a copy gives. Returns the views that have needed one."""
    found = {view: ask(replica, view) for view in (None, *VIEWS)}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ModelRecord, "has_defaults", lambda *_, **__: False)
        assert {view: (answer, True) for view, (answer, _) in found.items()} == {view: ask(replica, view) for view in found}
    return {view for view, (_, copied) in found.items() if copied}


@pytest.mark.parametrize("name, extra", list(itertools.product(FIELDS, ["ignore", "allow"])))
def test_a_set_field_is_hidden_and_its_default_needs_no_copy(name, extra):
    hint, default, others = FIELDS[name]
    ticket = ticket_class(extra, new=(hint, default))
    replica = in_rollout(desk(ticket_class(extra)), desk(ticket))
    replica.state.held = [ticket(**ticket(title="a").model_dump())]
    assert name == "model" or copies_needed(replica).isdisjoint([None, *WITHOUT_COPY])
    for value in others:
        replica.state.held[0].new = value
        assert copies_needed(replica) >= {None, "field", "dump"}


@pytest.mark.parametrize("more", [{}, {"other": (int, 0)}])
def test_a_result_that_has_the_field_sends_it_as_unset(more):
    ticket = ticket_class(new=(int, 3), **more)
    replica = in_rollout(desk(ticket_class(), sent=ticket_class(new=(int, 3))), desk(ticket))
    replica.state.held = [ticket(title="a", new=3)]
    assert None in copies_needed(replica)


def test_the_initial_state_outranks_the_default():
    old, ticket = ticket_class(), ticket_class(new=(int, 3))
    replica = in_rollout(desk(old, initial=old), desk(ticket, initial=lambda: ticket(new=5)))
    replica.state.held.new = 3
    assert ask(replica, "field") == ("5", True)


def test_an_assignment_of_the_default_replaces_an_extra_field():
    ticket = ticket_class("allow", new=(int, 3))
    replica = in_rollout(desk(ticket_class("allow")), desk(ticket))
    replica.state.held = [ticket(new=3)]
    replica.state.held[0].model_extra["new"] = 5
    assert ask(replica, "extra") == ("{'new': 3}", True)
