"""A package may bring its own copy of attrs, under another name. This module stands in for that copy."""

import oarlock

NOTHING = object()


class Factory:
    pass


class Attribute:
    def __init__(self, name: str) -> None:
        self.name, self.default, self.converter = name, NOTHING, None


class Account:
    __attrs_attrs__ = (Attribute("owner"),)

    def __init__(self, owner: str) -> None:
        self.owner = owner


@oarlock.replicated
class Bank:
    def __init__(self) -> None:
        self.accounts: list[Account] = []

    @oarlock.command
    def open(self, account: Account) -> None:
        self.accounts.append(account)


def test_a_class_of_another_copy_of_attrs_has_its_fields_in_the_schema() -> None:
    assert "state.Accounts[].Owner str" in oarlock.Replica(Bank).schema()
