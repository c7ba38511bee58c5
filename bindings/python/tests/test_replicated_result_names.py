"""A field of a result that a release renames without a declaration never arrives as its default."""

import collections
import contextlib
import dataclasses
import random
import typing

import attrs
import pydantic
import pytest
from conftest import SEED
from one_replica import OneReplica, start

import oarlock
from oarlock._msgpack import pack, unpack


def record(family, names):
    """Returns a class Bill whose fields are numbers. They have defaults, which could hide a rename."""
    if family == "dataclass":
        return dataclasses.make_dataclass("Bill", [(name, int, 0) for name in names])
    if family == "constructed":  # Generated code leaves such a class to the converters.
        return dataclasses.make_dataclass("Bill", [(name, int, 0) for name in names], namespace={"__post_init__": lambda self: None})
    if family == "pydantic":
        return pydantic.create_model("Bill", **dict.fromkeys(names, (int, 0)))
    return (typing.NamedTuple if family == "NamedTuple" else typed_dict)("Bill", [(name, int) for name in names])


def typed_dict(name, fields):
    return typing.TypedDict(name, dict(fields))


# Each has the annotation for a class, a function that wraps an object, and its inverse.
CONTAINERS = {
    "plain": (lambda cls: cls, lambda bill: bill, lambda value: value),
    "list": (lambda cls: list[cls], lambda bill: [bill, bill], lambda value: value[1]),
    "dict": (lambda cls: dict[str, typing.Optional[cls]], lambda bill: {"k": bill}, lambda value: value["k"]),
    "deque": (lambda cls: collections.deque[cls], lambda bill: collections.deque([bill]), lambda value: value[0]),
    "union": (lambda cls: typing.Union[cls, str], lambda bill: bill, lambda value: value),
    "loose": (lambda cls: list, lambda bill: [bill], lambda value: value[0]),
}


def program(bill, container="plain", **options):
    """Returns a class whose command, query and exception all carry ``bill``."""
    hint, wrap, _ = CONTAINERS[container]
    cls = bill.cls if isinstance(bill, Typed) else type(bill)
    value = bill.value if isinstance(bill, Typed) else bill
    overdue = type("Overdue", (Exception,), {"__annotations__": {"bill": cls}})

    def borrow(self):
        return wrap(value)

    def statement(self):
        return wrap(value)

    def refuse(self):
        raise overdue(value)

    def pay(self, bill):
        pass

    borrow.__annotations__ = statement.__annotations__ = {"return": hint(cls)}
    refuse.__annotations__, pay.__annotations__ = {"return": None}, {"bill": cls, "return": None}
    methods = {"borrow": oarlock.command(borrow), "statement": oarlock.query(statement), "refuse": oarlock.command(refuse), "pay": oarlock.command(pay)}
    kind = dataclasses.make_dataclass("Bank", [("cents", int, 0)], namespace=methods)
    return oarlock.replicated(errors=[overdue], **options)(kind)


class Typed(typing.NamedTuple):
    """A value with its declared class, which a TypedDict does not show."""

    cls: type
    value: object


@pytest.fixture
def connect():
    with contextlib.ExitStack() as stack:
        yield lambda kind, client: stack.enter_context(oarlock.connect(kind, client))


def serving(kind, active, level=4):
    client = OneReplica(kind)
    client.replica = start(oarlock.Replica(kind), oarlock.Replica(active).schema(), level)
    return client


def random_release(rng, family):
    """Returns the stored name of each field before and after a release, the options, and whether a caller must fail."""
    before, after, options, edits = {"kept": "kept"}, {"kept": "kept"}, {"dropped": [], "renamed": {}}, set()
    for i in range(rng.randint(1, 3)):
        old, new = f"old{i}", f"new{i}"
        edit = rng.choice(["lose", "gain"] if family == "TypedDict" else ["lose", "gain", "gain", "drop", "rename"])
        edits.add(edit)
        if edit != "gain":
            before[old] = old
        if edit in ("gain", "rename"):
            after[new] = old if edit == "rename" else new
        if edit == "drop":
            options["dropped"].append(f"Bill.{old}")
        if edit == "rename":
            options["renamed"][f"Bill.{old}"] = new
    return (before, after), options, {"lose", "gain"} <= edits


@pytest.mark.seeded
@pytest.mark.parametrize("family", ["dataclass", "constructed", "pydantic", "NamedTuple", "TypedDict"])
def test_a_caller_fails_exactly_if_names_change_without_a_declaration(family, connect):
    rng = random.Random(f"{SEED} {family}")
    for container in [name for name in CONTAINERS if (name, family) != ("loose", "TypedDict")]:
        fields, options, is_renamed = random_release(rng, family)
        classes = [record(family, names) for names in fields]
        bills = [Typed(cls, cls(**dict.fromkeys(names, 7))) for cls, names in zip(classes, fields)]
        kinds = program(bills[0], container), program(bills[1], container, **options)
        for server, active in ((0, 0), (1, 0), (1, 1)):
            client, context = serving(kinds[server], kinds[active]), (container, fields, options, server, active)
            assert bool(client.replica._inspection()["schema_blocker"]) == (is_renamed and server != active), context
            for caller in (0, 1):
                bank, fails = connect(kinds[caller], client), is_renamed and caller != server
                shared = [name for name, stored in fields[caller].items() if stored in fields[server].values() and stored in fields[active].values()]
                for call, outcome in ((bank.borrow, "executed"), (bank.statement, "answered")):
                    if fails:
                        with pytest.raises(oarlock.Incompatible, match=rf"was {outcome}, but .* lacks the field (old|new)\d") as raised:
                            call()
                        assert (raised.value.applied, raised.value.retryable, raised.value.maybe_committed) == (outcome == "executed", False, False)
                    else:
                        bill = CONTAINERS[container][2](call())
                        assert all((bill[name] if family == "TypedDict" else getattr(bill, name)) == 7 for name in shared), context
                if family != "TypedDict":  # An exception holds it as a dict.
                    with pytest.raises(Exception) as raised:  # noqa: B017
                        bank.refuse()
                    assert type(raised.value).__name__ == ("CommandError" if fails else "Overdue"), context


@attrs.define
class Owing:
    owed: int = 0


@attrs.define
class Indebted:
    debt: int = 0


def test_a_release_waits_until_it_declares_the_rename(connect):
    old, new = program(Owing(500)), program(Indebted(500))
    client = serving(new, old)
    assert 'renamed={"Indebted.owed": "debt"}' in client.replica._inspection()["schema_blocker"]
    pytest.raises(oarlock.Incompatible, connect(old, client).borrow).match("the command borrow was executed, but .* owed.*'Debt'")
    client = serving(program(Indebted(500), renamed={"Indebted.owed": "debt"}), old)
    assert not client.replica._inspection()["schema_blocker"]
    assert connect(old, client).borrow() == Owing(500)


def test_commands_have_no_drop_marks_below_level_4():
    kind = program(record("dataclass", ["debt"])(5), "loose", dropped=["Bill.owed"])
    for level in (3, 4):
        client = serving(kind, kind, level)
        for method in ("borrow", "refuse"):
            answer = client.propose(pack({"Method": method, "Args": {}}))
            assert ("'-Owed': None" in repr(unpack(answer))) == (level == 4)


def test_a_reader_of_the_feed_accepts_any_names_in_arguments(connect):
    client = OneReplica(program(Owing()))
    connect(client.kind, client).pay(Owing(5))
    assert oarlock.decode_call(program(Indebted()), client.commands[-1]).arguments == {"bill": Indebted()}


def test_fields_that_a_result_may_omit_are_not_taken_for_renamed_ones(connect):
    optional, added = typing.TypedDict("Bill", {"owed": int}, total=False), typed_dict("Bill", {"debt": int})
    extra = pydantic.create_model("Bill", __config__={"extra": "allow"}, fee=(int, 0))
    declared = pydantic.create_model("Bill", __config__={"extra": "allow"}, owed=(int, 0))
    for served, own, expected in ((Typed(added, {"debt": 1}), Typed(optional, {}), {}), (extra(owed=5), declared(), declared(owed=5))):
        kind = program(served)
        assert dict(connect(program(own), serving(kind, kind)).statement()) == dict(expected)
