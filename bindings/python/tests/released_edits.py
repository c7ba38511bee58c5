"""Edits of a class that change its past with oarlock 0.3.0. Each level must give the states and results of its
release. With a file and a level as its arguments, it records the histories there; internal/compat/testdata/README.md has
the command."""

from __future__ import annotations

import gzip
import io
import json
import sys
from dataclasses import dataclass
from pathlib import Path

from released_faults import execute, started

import oarlock


def wallet(initial=10, attribute="_redeemed"):
    @oarlock.replicated
    @dataclass
    class Wallet:
        credit: int = initial
        limit: int = initial  # No command changes it.

        def __post_init__(self):
            setattr(self, attribute, set())

        @oarlock.command
        def spend(self, amount: int) -> int:
            self.credit -= amount
            return self.credit

        @oarlock.command
        def redeem(self, voucher: int) -> bool:
            redeemed = getattr(self, attribute)
            unused = voucher not in redeemed
            redeemed.add(voucher)
            return unused

    return Wallet


EDITS = {"changed default": {"initial": 100}, "renamed attribute": {"attribute": "redeemed"}}

# The log has three entries from the first program, three from the edited one, and three after going back.
LOG = [call for voucher in (1, 2, 2) for call in (("spend", 3), ("redeem", 1), ("redeem", voucher))]


def run(kind, level, last_index, restored=None):
    """Executes the log up to an index, from its start or from the snapshot with which an earlier run has ended."""
    replica, steps, applied = started(kind, level), [], 0
    if restored is not None:
        applied = restored["steps"][-1]["index"]
        replica.restore(io.BytesIO(bytes.fromhex(restored["steps"][-1]["snapshot"])))
    for index, call in enumerate(LOG[applied:last_index], applied + 1):
        result, snapshot = execute(replica, index, *call), io.BytesIO()
        replica.snapshot(snapshot)
        state = {name: repr(value) for name, value in vars(replica.state).items()}
        steps.append({"index": index, "result": result, "state": state, "hash": replica.state_hash(), "snapshot": snapshot.getvalue().hex()})
    return {"schema": replica.schema(), "steps": steps}


def history_of_edit(edit, level):
    """Returns the runs of both programs. A replay and a restore give different states, so it has both."""
    original, edited = wallet(), wallet(**EDITS[edit])
    first = run(original, level, 3)
    replayed, restored = run(edited, level, 6), run(edited, level, 6, first)
    return {
        "first": first,
        "replayed": replayed,
        "restored": restored,
        "back from replayed": run(original, level, 9, replayed),
        "back from restored": run(original, level, 9, restored),
    }


if __name__ == "__main__":
    histories = {edit: history_of_edit(edit, int(sys.argv[2])) for edit in EDITS}
    Path(sys.argv[1]).write_bytes(gzip.compress(json.dumps(histories).encode(), mtime=0))
