"""The status names what the state hash leaves out."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from conftest import TIMEOUT

import oarlock
import oarlock.testing


@oarlock.replicated
@dataclass
class Rope:
    length: int = 0
    strands: list[Any] = field(default_factory=list)

    @oarlock.command
    def splice(self, loop: bool) -> None:
        self.strands[:] = [self.strands] if loop else []


def test_a_field_has_a_note_for_as_long_as_it_has_a_cycle() -> None:
    with oarlock.testing.Cluster(lambda: oarlock.Replica(Rope)) as cluster, oarlock.connect(Rope, cluster.client(), timeout=TIMEOUT) as rope:
        for loop in True, False:
            rope.splice(loop)
            assert cluster.client().verify(timeout=TIMEOUT).agrees
            for server in map(cluster.server, cluster.servers):
                status = repr(server.status())
                assert ("do not compare Rope.strands, because it contains a cycle" in status) == loop
                assert "Rope.length" not in status
                assert not server.problems()
