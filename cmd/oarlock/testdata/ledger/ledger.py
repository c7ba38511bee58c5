"""An application that runs on the Python package of 0.2.0 and on every later one. One command changes the state before
it raises an exception, which 0.2.0 tolerated. Usage: ledger.py node CONFIG ID"""

import logging
import os
import signal
import sys
import time
from collections import Counter
from dataclasses import dataclass, field

import oarlock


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


class ExitOnError(logging.StreamHandler):
    """Ends the process at the first error. In 0.2.0, ``serve`` reports a stopped replica only in the log."""

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        if record.levelno >= logging.ERROR:
            os._exit(1)


logging.basicConfig(level=logging.INFO, handlers=[ExitOnError()])
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
with oarlock.serve(Ledger, sys.argv[2], int(sys.argv[3])):
    while True:
        time.sleep(0.05)  # Wake up to run the handler: signal.pause() misses a signal that another thread receives.
