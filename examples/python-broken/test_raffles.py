"""The checks find each bug, either with the expected message or through the final hash. The correct raffle passes."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest
import raffles

import oarlock.testing


def test_the_correct_raffle_passes():
    report = oarlock.testing.simulate(raffles.Raffle, raffles.command, snapshots_unchecked=True, clusters=5)
    assert report.clusters == 5 and report.restores > 0 and not report.findings
    assert report.final == "bb154fd734b05fa4"


@pytest.mark.parametrize(
    ("machine", "expected"),
    [
        (raffles.Clock, "the same commands give the same results and state: first difference"),
        (raffles.Dice, "the same commands give the same results and state: first difference"),
        (raffles.Shared, "the same commands give the same results and state: first difference"),
        (raffles.Trusting, "every command is executed: .*Traceback"),
        (raffles.LiveSnapshot, "a snapshot is the state when it was captured"),
        (raffles.Forgetful, "a restored snapshot equals replay"),
        (raffles.WritingQuery, "query changes nothing"),
    ],
)
def test_each_mistake_is_found(machine, expected):
    with pytest.raises(oarlock.testing.CheckFailed, match=f"(?s){expected}") as found:
        oarlock.testing.simulate(machine, raffles.command, snapshots_unchecked=True)
    finding = found.value.report.findings[0]
    assert finding.script and finding.seed == 1
    print(found.value)  # Run pytest -s to see the report.


PROGRAM = """
import sys
import oarlock.testing, raffles
machine = getattr(raffles, sys.argv[1])
print(oarlock.testing.check_state_machine(machine, raffles.command, snapshots_unchecked=True).final)
"""


def final_hash(machine, hash_seed):
    """Returns the final hash from a new process with the given PYTHONHASHSEED."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path), "PYTHONHASHSEED": hash_seed}
    command = [sys.executable, "-c", PROGRAM, machine.__name__]
    return subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout.strip()


def test_dependence_on_set_order_changes_the_final_hash_between_processes():
    report = oarlock.testing.simulate(raffles.SetOrder, raffles.command, snapshots_unchecked=True, clusters=5)
    assert not report.findings  # All machines in this process iterate over the set in the same order.
    one, other = (final_hash(raffles.SetOrder, hash_seed) for hash_seed in ("1", "2"))
    print("SetOrder ends as", one, "or as", other)
    assert one and other and one != other
    assert final_hash(raffles.Raffle, "1") == final_hash(raffles.Raffle, "2") == "bb154fd734b05fa4"
