"""Version 1 of a bank. It counts whole euros."""

from dataclasses import dataclass

import bankcli
import oarlock


@oarlock.replicated(application="bank")
@dataclass
class Bank:
    balance: int = 0

    @oarlock.command
    def deposit(self, euros: int = 1) -> int:
        self.balance += euros
        return self.balance

    @oarlock.query
    def show(self) -> str:
        return f"balance {self.balance}"


if __name__ == "__main__":
    bankcli.main(Bank)
