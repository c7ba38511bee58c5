"""The application that wrote ledger.zip and ledger.json in internal/compat/testdata/0.2.0. It must run on 0.2.0, and behave as
it did then. With a directory as its argument, it writes both files there."""

import contextlib
import dataclasses
import json
import shutil
import sys
import tempfile
from pathlib import Path

import oarlock

TIMEOUT = 120


@oarlock.replicated
@dataclasses.dataclass
class Ledger:
    balances: dict[str, int] = dataclasses.field(default_factory=dict)
    rate: float = 0.0
    attempts: int = 0

    @oarlock.command
    def book(self, account: str, amount: int, rate: float = 0.5) -> int:
        self.attempts += 1  # This stays after the exception.
        balance = self.balances.get(account, 0) + amount
        if balance < 0:
            raise ValueError(f"{account} lacks {-balance}")
        self.balances[account] = balance
        self.rate += rate
        return balance

    @oarlock.query
    def show(self) -> str:
        return repr((self.balances, self.rate, self.attempts))


def work(ledger: Ledger, numbers: range) -> None:
    for number in numbers:
        with contextlib.suppress(ValueError, oarlock.CommandError):
            ledger.book(f"account {number % 3}", -20 if number % 4 == 3 else number)


def record(to: Path, port: int = 4687) -> None:
    """The store has a snapshot with entries after it. The backup with history ends at the same state."""
    with tempfile.TemporaryDirectory() as temporary:
        config = oarlock.Config.generate(1, Path(temporary, "data"), port)
        oarlock.format(config, 1)
        with oarlock.serve(Ledger, config, 1, timeout=TIMEOUT) as ledger, oarlock.Client(config) as client:
            work(ledger, range(6))
            client.backup(Path(temporary, "first.backup"), TIMEOUT)  # It leaves a snapshot in the store.
            first = ledger.show()
            work(ledger, range(6, 12))
            client.backup(Path(temporary, "history.backup"), TIMEOUT, history=True)
            recording = {"cluster": config["cluster.id"], "first": first, "stored": ledger.show()}
        for reserve in Path(temporary).rglob("reserve*"):
            reserve.unlink()
        shutil.make_archive(str(to / "ledger"), "zip", temporary)
    (to / "ledger.json").write_text(json.dumps(recording, indent=1) + "\n")


if __name__ == "__main__":
    record(Path(sys.argv[1]))
