"""The logs in which 0.10.0 has faulty results replay as they first ran."""

import json

import pytest
from conftest import TIMEOUT, free_ports
from released_faulty_logs import COMMANDS, PROGRAMS, serving
from test_replicated_released import DATA, unpacked

FAULTS = DATA / "0.10.0" / "python-faults"

# A warning must not become an exception here, because that would be the result of its command.
pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_log_with_faulty_results_replays_as_it_first_ran(name, tmp_path):
    program, recorded = PROGRAMS[name], json.loads((FAULTS / f"{name}.json").read_text())
    assert len(recorded["results"]) == COMMANDS
    with serving(unpacked(FAULTS / f"{name}.zip", tmp_path), free_ports(1), program) as (node, proxy, journal):
        assert proxy.show() == recorded["stored"]
        assert journal.results == recorded["results"][program.covered :]
        status = node.upgrade(timeout=TIMEOUT)
        assert status.held and status.level == 2
