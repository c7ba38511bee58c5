"""The logs in which 0.10.0 has faulty results replay as they first ran."""

import json

import pytest
from conftest import TIMEOUT, free_ports
from released_faulty_logs import COMMANDS, PROGRAMS, serving
from released_stores import DATA, await_highest_level, unpacked

import oarlock

FAULTS = DATA / "0.10.0" / "python-faults"

# A warning must not become an exception here, because that would be the result of its command.
pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_log_with_faulty_results_replays_as_it_first_ran_before_and_after_the_rise(name, tmp_path):
    program, recorded = PROGRAMS[name], json.loads((FAULTS / f"{name}.json").read_text())
    assert len(recorded["results"]) == COMMANDS
    replayed = recorded["stored"], recorded["results"][program.covered :]
    directory, port = unpacked(FAULTS / f"{name}.zip", tmp_path), free_ports(1)
    snapshots = set(directory.rglob("*.snapshot"))
    with serving(directory, port, program) as (node, proxy, journal):
        assert (proxy.show(), journal.results) == replayed
        status = node.upgrade(timeout=TIMEOUT)
        assert status.held and status.level == 2
        if name == "early-table":  # Its refused writes keep the way back open.
            node.verify(TIMEOUT, dismiss=True)
        node.upgrade(oarlock.UpgradeAction.RELEASE, TIMEOUT)
        await_highest_level(node)
        assert proxy.show() == recorded["stored"]
    for path in set(directory.rglob("*.snapshot")) - snapshots:  # Otherwise the next start would not execute the old entries.
        path.unlink()
    with serving(directory, port, program) as (_, proxy, journal):
        assert (proxy.show(), journal.results) == replayed
