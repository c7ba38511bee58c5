"""Version 2 of the bank. It counts cents, and has a savings account."""

from dataclasses import dataclass

import bankcli
import oarlock


@oarlock.replicated(application="bank", version=2, strict=True)
@dataclass
class Bank:
    balance: int = 0
    savings: int = 0  # a new field

    @oarlock.migration(to=2)
    def to_cents(self) -> None:
        self.balance *= 100

    @oarlock.command
    def deposit(self, euros: int = 1) -> int:
        # Version 1 runs until every server has version 2, and whenever an old entry is replayed.
        self.balance += euros * (100 if oarlock.active_version(self) >= 2 else 1)
        return self.balance

    @oarlock.command
    def transfer(self, cents: int = 25) -> int:  # a new command
        if cents > self.balance:
            raise ValueError(f"the balance is only {self.balance} cents")
        self.balance -= cents
        self.savings += cents
        return self.balance

    @oarlock.query
    def show(self) -> str:
        return f"balance {self.balance}, savings {self.savings}"


bankcli.main(Bank)
