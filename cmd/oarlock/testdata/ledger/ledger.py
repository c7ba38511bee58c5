"""An application that runs on the Python package of 0.2.0 and on every later one. One command changes the state before
it raises an exception, which 0.2.0 tolerated. LEDGER_CLASS names the class to serve.
Usage: ledger.py node CONFIG ID"""

import itertools
import logging
import os
import signal
import sys
import time
from collections import Counter
from dataclasses import dataclass, field

import oarlock
from oarlock.collections import Dict


@oarlock.replicated
@dataclass
class Ledger:
    balances: dict[str, int] = field(default_factory=dict)
    rate: float = 0.0
    attempts: int = 0
    added: dict[str, int] = field(default_factory=Counter)  # The releases make it a dict, whose update overwrites.

    @oarlock.command
    def nothing(self) -> None:
        pass

    @oarlock.command
    def add(self, account: str, amount: int = 1, weight: int = 1, rate: float = 0.0) -> int:
        self.attempts += 1
        self.balances[account] = (self.balances.get(account, 0) + amount * weight) % 1000
        self.rate += rate
        self.added.update({account: amount})
        return self.balances[account]

    @oarlock.command
    def take(self, account: str, amount: int = 1, weight: int = 1, rate: float = 0.0) -> int:
        self.attempts += 1
        if self.balances[account] < amount:
            raise ValueError(f"{account} has only {self.balances[account]}, not {amount}")
        self.balances[account] = (self.balances[account] - amount) % 1000
        return self.balances[account]

    @oarlock.query
    def show(self) -> str:
        return repr((self.balances, self.rate, self.attempts, self.added))


def box_office() -> type:
    """Returns a ledger that meets more faults of 0.3.0. It needs parts and stored attributes, which 0.2.0 lacks."""

    @oarlock.replicated
    @dataclass
    class BoxOffice(Ledger):
        seats: list[int] = field(default_factory=list)
        stock: Dict = oarlock.part(Dict)
        days: list[dict[str, int]] = field(default_factory=list)
        fees: int = 0

        def __post_init__(self) -> None:
            self.seats += [1, 2, 3]  # Level 1 adds them twice.
            self.visitors = set()  # Level 1 stores it, but leaves it out of the schema and the hash.
            self.numbers = itertools.count(1)

        @oarlock.command
        def rotate_seats(self) -> list[int]:
            self.seats.append(self.seats.pop(0))
            return self.seats

        @oarlock.command
        def visit(self) -> int:
            next(self.numbers)  # A restore resets it, also in 0.3.0, so no result may depend on it.
            self.visitors.add(self.attempts)
            return len(self.visitors)

        @oarlock.command
        def close_day(self) -> str:
            self.stock["day"] = len(self.days)
            self.days.append(self.stock.copy())  # At level 1, this is the live dict.
            return repr(self.days)

        @oarlock.command
        def fee(self) -> int:
            return 1

        @oarlock.command(replaces="fee", version=2)
        def higher_fee(self) -> int:
            return 100

        @oarlock.command
        def charge(self) -> int:
            self.fees += self.fee()  # At level 1, an inner call runs version 1.
            return self.fees

        @oarlock.query
        def show(self) -> str:
            return repr((super().show(), self.seats, sorted(self.visitors), self.days, self.fees))

    return BoxOffice


@dataclass
class Account:
    balance: int = 0
    rates: list[float] = field(default_factory=list)


def journal() -> type:
    """Returns a ledger with tables, which need 0.8.0."""

    @oarlock.replicated(atomic=False)  # The cluster and its oracle would activate the default at different commands.
    class Journal:
        def __init__(self) -> None:
            self.accounts: oarlock.Table[str, Account] = oarlock.Table()
            self.deposits: oarlock.Table[tuple[str, int], int] = oarlock.Table()

        @oarlock.command
        def nothing(self) -> None:
            pass

        @oarlock.command
        def add(self, account: str, amount: int = 1, weight: int = 1, rate: float = 0.0) -> int:
            row = self.accounts.setdefault(account, Account())
            row.balance += amount
            row.rates = [*row.rates[-3:], rate]
            self.deposits[account, weight] = amount
            return row.balance

        @oarlock.command
        def take(self, account: str, amount: int = 1, weight: int = 1, rate: float = 0.0) -> int:
            for key, _ in itertools.islice(self.deposits.range((account, weight)), 1):
                del self.deposits[key]  # This stays after an exception.
            if self.accounts[account].balance < amount:
                raise ValueError(f"{account} had only {self.accounts.pop(account).balance}, and is closed")
            self.accounts[account].balance -= amount
            return len(self.deposits)

        @oarlock.query
        def show(self) -> str:
            return repr((list(self.accounts.items()), list(self.deposits.items())))

    return Journal


class ExitOnError(logging.StreamHandler):
    """Ends the process at the first error. In 0.2.0, ``serve`` reports a stopped replica only in the log."""

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        if record.levelno >= logging.ERROR:
            os._exit(1)


logging.basicConfig(level=logging.INFO, handlers=[ExitOnError()])
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
kind = {"Ledger": lambda: Ledger, "BoxOffice": box_office, "Journal": journal}[os.environ["LEDGER_CLASS"]]()
with oarlock.serve(kind, sys.argv[2], int(sys.argv[3])):
    while True:
        time.sleep(0.05)  # Wake up to run the handler: signal.pause() misses a signal that another thread receives.
