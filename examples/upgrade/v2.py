"""Version 2 of the bank. It counts cents, has a savings account, and records who has deposited last."""

from dataclasses import dataclass

import bankcli
import oarlock


@oarlock.replicated(application="bank", version=2, show_inactive_fields=True)
@dataclass
class Bank:
    balance: int = 0
    savings: int = 0  # a new field
    payer: str = ""  # another one

    @oarlock.migration(to=2)
    def to_cents(self) -> None:
        self.balance *= 100

    @oarlock.command
    def deposit(self, euros: int = 1) -> int:
        # This runs until every server has version 2, and whenever an old entry is replayed. It writes no new field.
        self.balance += euros * (100 if oarlock.active_version(self) >= 2 else 1)
        return self.balance

    @oarlock.command(replaces="deposit", version=2)
    def deposit_from(self, euros: int = 1, payer: str = "") -> int:
        self.payer = payer
        return self.deposit(euros)

    @oarlock.command
    def transfer(self, cents: int = 25) -> int:  # a new command
        if cents > self.balance:
            raise ValueError(f"the balance is only {self.balance} cents")
        self.balance -= cents
        self.savings += cents
        return self.balance

    @oarlock.query
    def show(self) -> str:
        return f"balance {self.balance}"

    @oarlock.query(replaces="show", version=2)
    def show_with_savings(self) -> str:
        return f"{self.show()}, savings {self.savings}"


def deposit(bank: Bank, euros: int, payer: str) -> int:
    try:
        return bank.deposit_from(euros, payer)
    except oarlock.RejectedError:  # The payer is not active yet, and the command was not executed.
        return bank.deposit(euros)


if __name__ == "__main__":
    bankcli.main(Bank, lambda bank: deposit(bank, 1, "ada"))
