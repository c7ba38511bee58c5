"""The consistency levels of queries."""

from __future__ import annotations

import pytest
from conftest import TIMEOUT, Counter

import oarlock
import oarlock.testing
from oarlock import Consistency


def three_servers(drift="0"):
    config = oarlock.Config()
    config["timing.election_timeout_min"], config["timing.election_timeout_max"] = "1s", "1500ms"
    config["timing.clock_drift_ppm"] = drift
    return oarlock.testing.Cluster(Counter, config=config)


def test_every_consistency_level_works_on_every_server():
    with three_servers("200") as cluster:
        client = cluster.client()
        for n in range(1, 11):
            assert client.propose(b"1", TIMEOUT) == str(n).encode()
            for server in map(cluster.server, cluster.servers):
                fresh = (Consistency.LINEARIZABLE, Consistency.LEASE, Consistency.bounded(min_index=client.seen), Consistency.STALE)
                for consistency in fresh:
                    assert server.query(b"", TIMEOUT, consistency) == str(n).encode()
                assert server.query(b"", TIMEOUT, Consistency.bounded(max_age=60))
                server.barrier(10, Consistency.bounded(min_index=client.seen))
        assert cluster.query(b"", consistency=Consistency.LEASE) == b"10"


def test_clients_that_read_anywhere_see_their_own_commands():
    with three_servers() as cluster:
        client, reader = (cluster.client(read_from=oarlock.ReadFrom.ANY) for _ in range(2))
        assert client.seen == 0
        for n in range(1, 31):
            before = client.seen
            client.propose(b"1", TIMEOUT)
            assert client.query(b"", TIMEOUT, Consistency.bounded(max_age=60)) == str(n).encode()
            assert client.seen > before
            assert reader.query_future(b"", TIMEOUT, Consistency.bounded(min_index=client.seen)).result(TIMEOUT) == str(n).encode()


def test_futures_report_the_log_index_of_their_answer():
    with three_servers() as cluster:
        leader = cluster.leader()
        command = leader.propose_future(b"1", TIMEOUT)
        assert command.result(TIMEOUT) == b"1"
        query = leader.query_future(b"", TIMEOUT)
        assert query.result(TIMEOUT) == b"1" and query.index >= command.index > 0


def test_a_partitioned_server_answers_only_stale_and_satisfied_bounded_reads():
    with three_servers() as cluster:
        client = cluster.client()
        client.propose(b"1", TIMEOUT)
        cluster.settle()
        before = client.seen
        isolated = cluster.server(cluster.leader().server_id % 3 + 1)
        cluster.split(isolated)
        client.propose(b"1", TIMEOUT)
        with pytest.raises((oarlock.NoLeader, oarlock.NotLeader)):
            isolated.query(b"", TIMEOUT)
        assert isolated.query(b"", TIMEOUT, Consistency.STALE) == isolated.query(b"", TIMEOUT, Consistency.bounded(min_index=before)) == b"1"
        with pytest.raises(oarlock.Behind) as caught:
            isolated.query(b"", TIMEOUT, Consistency.bounded(min_index=client.seen))
        assert caught.value.retryable and not caught.value.maybe_committed
        cluster.heal()
        cluster.settle()
        assert isolated.query(b"", TIMEOUT, Consistency.bounded(min_index=client.seen)) == b"2"


def test_invalid_consistency_bounds_are_refused():
    for make in (
        lambda: Consistency.bounded(),
        lambda: Consistency.bounded(max_age=0),
        lambda: Consistency.bounded(max_age=-1),
        lambda: Consistency(oarlock.Level.STALE, max_age=1),
        lambda: Consistency(min_index=3),
        lambda: Consistency.bounded(min_index=-3),
    ):
        with pytest.raises(oarlock.UsageError):
            make()
    assert Consistency() == Consistency.LINEARIZABLE and Consistency.bounded(1.5) == Consistency.bounded(max_age=1.5)
    assert Consistency.STALE.level == oarlock.Level.STALE
