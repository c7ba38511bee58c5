"""In a cluster that begins empty, a class runs as with ``strict=True``. Any other group keeps its rules."""

from __future__ import annotations

import io
import itertools
from pathlib import Path
from typing import Any

import pytest
import test_replicated_outside
from conftest import TIMEOUT, free_ports
from one_replica import snapshot_of, start
from test_replicated_mistakes import HEAD

import oarlock
from oarlock._machine import declaration
from oarlock.testing import Cluster

load = test_replicated_outside.load

SETUPS = [
    "pass", "self.limit = 5", "self.ceiling = 5", "self._limit = 5", "self.limit = []", "self.limit = iter([])", "self.limit = re.compile('a')",
    "self.limit = logging.getLogger()",
]  # fmt: skip


def till(load: Any, setup: str, options: str = "") -> Any:
    return load(f"""{HEAD}import re
@oarlock.replicated({options})
@dataclass
class Till:
    sold: int = 0
    def __post_init__(self): {setup}
    @oarlock.query
    def show(self) -> str: return repr(getattr(self, "limit", None))
""").Till


def in_new_cluster(kind: type) -> list[str]:
    """Returns the schema of a group that began empty, as servers resolve it."""
    items = [item.decode() for item in declaration(oarlock.Replica(kind)).schema]
    if reasons := [item for item in items if item.startswith("oarlock:strict! ")]:
        raise TypeError(reasons[0])
    return sorted({item.removeprefix("oarlock:strict+ ") for item in items})


def upgrade(first: type, second: type) -> Any:
    try:
        items = in_new_cluster(first)
        in_new_cluster(second)
        old = start(oarlock.Replica(first), items, 3)
        new = start(oarlock.Replica(second), items, 3)
        new.restore(io.BytesIO(snapshot_of(old)))
    except (TypeError, RuntimeError) as error:
        assert "limit" in str(error) or "ceiling" in str(error)
        return "refused"
    return items, snapshot_of(old), snapshot_of(new), new._inspection()


def test_each_edit_has_the_same_outcome_with_and_without_the_option(load: Any) -> None:
    plain, strict = ({setup: till(load, setup, options) for setup in SETUPS} for options in ("", "strict=True"))
    for first, second in itertools.product(SETUPS, repeat=2):
        assert upgrade(plain[first], plain[second]) == upgrade(strict[first], strict[second]), (first, second)


def test_a_new_cluster_keeps_an_unchanged_attribute_through_a_release(load: Any) -> None:
    kind = till(load, "self.limit = 5")
    with Cluster(lambda: oarlock.Replica(kind), servers=1) as cluster:
        cluster.settle(TIMEOUT)
        cluster.server(1).snapshot(TIMEOUT)
        cluster.stop(1)
        kind = till(load, "self.limit = 6")
        cluster.start(1)
        with oarlock.connect(kind, cluster.client(), timeout=TIMEOUT) as proxy:
            assert proxy.show() == "5"


def test_a_class_that_a_new_cluster_refuses_still_runs_on_imported_data(load: Any, tmp_path: Path) -> None:
    kind = till(load, "self.limit = iter([])")
    options = oarlock.NodeOptions(tmp_path / "new" / "data", cluster="till", members={1: f"127.0.0.1:{free_ports(1)}"})
    with pytest.raises(oarlock.Error, match=r'Till\.limit.*unchecked=\["limit"\]'), oarlock.serve(kind, options, 1, timeout=TIMEOUT):
        pass
    oarlock.backup_machine(tmp_path / "backup", kind())
    options = oarlock.NodeOptions(tmp_path / "imported" / "data", cluster="till", address=f"127.0.0.1:{free_ports(1)}")
    with oarlock.Node(options, 1, oarlock.Replica(kind)).create_from_backup(tmp_path / "backup") as node:
        with oarlock.connect(kind, node, timeout=TIMEOUT) as proxy:
            assert "iterator" in proxy.show()


@pytest.mark.parametrize(
    ("setup", "options", "waits"),
    [("self.limit = iter([])", "", True), ("self.limit = iter([])", "unchecked=['limit']", False), ("self.limit = re.compile('a')", "", False)],
)
def test_in_an_older_group_a_release_waits_if_it_adds_an_attribute_that_a_restore_resets(load: Any, setup: str, options: str, waits: bool) -> None:
    replica = start(oarlock.Replica(till(load, setup, options)), oarlock.Replica(till(load, "pass")).schema(), 3)
    assert ("Till.limit" in replica._inspection()["schema_blocker"]) == waits
    replica.change_schema(replica.schema())
    assert not replica._inspection()["schema_blocker"]
