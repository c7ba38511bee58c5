"""Proposals and queries on servers and clients: blocking, as futures, and in sessions."""

from __future__ import annotations

import asyncio
import builtins
import contextlib
import logging
import random
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from concurrent.futures import TimeoutError as FutureTimeout

import pytest
from conftest import STABLE_LEADER, TIMEOUT, Counter, wait_until

import oarlock
from oarlock import _calls, _crowd


class GatedCounter(Counter):
    """A counter whose commands block until the test sets `open`."""

    def __init__(self):
        super().__init__()
        self.open = threading.Event()
        self.entered = threading.Event()

    def apply(self, entry):
        self.entered.set()
        self.open.wait(TIMEOUT)
        return super().apply(entry)


@pytest.fixture
def gated(serve):
    machine = GatedCounter()
    server = serve(machine)
    yield server, machine
    machine.open.set()


def test_queries_see_earlier_proposals(serve):
    server = serve(Counter())
    assert server.propose(b"1") == b"1"
    assert server.propose(bytearray(b"2"), timeout=TIMEOUT) == b"3"
    assert server.propose(memoryview(b"3"), timeout=1e12) == b"6"
    assert server.query(b"") == server.query(b"", TIMEOUT, oarlock.Consistency.STALE) == b"6"
    server.barrier(timeout=TIMEOUT)


def test_invalid_arguments_are_refused_before_anything_is_proposed(serve):
    server = serve(Counter())
    for timeout in (-1, float("nan"), -0.001):
        for call in (server.propose, server.query, server.propose_future, server.query_future):
            with pytest.raises(oarlock.UsageError, match="a timeout of"):
                call(b"1", timeout=timeout)
    for call in (server.propose, server.query, server.propose_future, server.query_future):
        with pytest.raises(TypeError, match="must be bytes, not str"):
            call("1")
    with pytest.raises(oarlock.TooLarge):
        server.propose(bytes(3 << 20), timeout=TIMEOUT)
    with pytest.raises(oarlock.Error):
        server.propose(b"1", TIMEOUT, session=12345, sequence=1, floor=1)
    assert server.query(b"") == b"0"


def test_a_proposal_timeout_reports_an_unknown_outcome(gated):
    server, machine = gated

    def error_once_sent(propose):
        """On a busy machine, the time can end before the proposal is sent."""
        for timeout in (0.25 * 2**attempt for attempt in range(9)):
            began = time.monotonic()
            with pytest.raises(builtins.TimeoutError) as caught:
                propose(timeout)
            assert time.monotonic() - began >= timeout
            if not isinstance(caught.value, oarlock.NotSent):
                break
        return caught.value

    error = error_once_sent(lambda timeout: server.propose(b"1", timeout=timeout))
    assert isinstance(error, oarlock.UnknownOutcome) and error.cause == oarlock.Status.ERR_TIMEOUT
    error = error_once_sent(lambda timeout: server.propose_future(b"1", timeout=timeout).result(TIMEOUT))
    assert isinstance(error, oarlock.ProposalTimeout)
    with pytest.raises(oarlock.NotSent) as caught_at_once:
        server.propose(b"1", timeout=0)
    assert isinstance(caught_at_once.value, builtins.TimeoutError) and not caught_at_once.value.maybe_committed
    with pytest.raises(oarlock.TimeoutError) as caught_query:
        server.query(b"", timeout=0.1)
    assert not caught_query.value.maybe_committed
    machine.open.set()
    assert server.propose(b"0", TIMEOUT) == b"2"  # Both timed-out proposals were executed.


def test_futures_complete_with_results_and_failures(serve):
    server = serve(Counter())
    futures = [server.propose_future(b"1") for _ in range(1000)] + [server.query_future(b"")]
    assert not futures[0].cancel()
    done, not_done = wait(futures, timeout=TIMEOUT)
    assert not not_done and [f.result() for f in futures[:1000]] == [b"%d" % (i + 1) for i in range(1000)]
    server.close()
    with pytest.raises(oarlock.Closed):
        server.propose_future(b"1")


def test_a_failing_callback_does_not_stop_other_futures(serve, caplog):
    # The command blocks until the callback is added, because a completed future would run the callback on this thread.
    added = threading.Event()

    class Waiting(Counter):
        def apply(self, entry):
            added.wait(60)
            return super().apply(entry)

    server = serve(Waiting())

    def exits(future):
        raise SystemExit

    with caplog.at_level(logging.ERROR):
        server.propose_future(b"1").add_done_callback(exits)
        added.set()
        assert server.propose_future(b"1").result(TIMEOUT) == b"2"
        server.barrier(TIMEOUT)


def test_waiting_for_a_future_in_a_futures_callback_is_refused(gated):
    server, machine = gated
    first, outcomes, done = server.propose_future(b"1"), [], threading.Event()

    def callback(future):
        second = server.propose_future(b"1")
        for wait in (second.result, lambda: second.exception(TIMEOUT)):
            try:
                outcomes.append(wait())
            except oarlock.Error as error:
                outcomes.append(error)
        outcomes.append(future.result())  # This future is complete, so reading it is allowed.
        done.set()

    first.add_done_callback(callback)
    machine.open.set()
    assert done.wait(TIMEOUT)
    assert [type(error) for error in outcomes[:2]] == [oarlock.WouldDeadlock] * 2 and outcomes[2] == b"1"
    assert "future's callback" in str(outcomes[0])
    assert server.propose_future(b"1").result(TIMEOUT) == b"3"


def test_futures_can_be_awaited_in_asyncio(serve):
    server = serve(Counter())

    async def ten():
        return await asyncio.gather(*(asyncio.wrap_future(server.propose_future(b"1")) for _ in range(10)))

    assert asyncio.run(ten())[-1] == b"10"


def test_many_threads_propose_at_once(serve):
    server = serve(Counter())
    with ThreadPoolExecutor(32) as pool:
        results = list(pool.map(lambda _: int(server.propose(b"1", TIMEOUT)), range(500)))
    assert sorted(results) == list(range(1, 501))


def test_a_future_wakes_all_threads_that_wait_for_it(gated):
    server, machine = gated
    future = server.propose_future(b"1")
    assert vars(Future()).keys() <= vars(future).keys()
    with pytest.raises(FutureTimeout):
        future.result(0.01)
    with ThreadPoolExecutor(4) as pool:
        results = [pool.submit(future.result) for _ in range(4)]
        try:
            wait_until(lambda: len(future._condition._sleepers) == 4)
        finally:
            machine.open.set()
        assert [result.result(TIMEOUT) for result in results] == [b"1"] * 4
    assert future._condition._sleepers == ()


@pytest.fixture
def held(monkeypatch):
    """Makes each propose_future announce more proposals."""
    monkeypatch.setattr(_calls.completer(), "expects_more", lambda: True)


@pytest.mark.parametrize("through_client", [False, True])
def test_held_proposals_are_executed_in_order_whether_or_not_a_call_follows(serve, held, through_client):
    server = serve(Counter())
    with server.client() as client:
        caller = client if through_client else server
        for first in range(1, 100, 20):
            futures = [caller.propose_future(b"1") for _ in range(10)]
            assert [int(future.result(TIMEOUT)) for future in futures] == list(range(first, first + 10))
            futures = [caller.propose_future(b"1") for _ in range(9)]
            assert int(caller.propose(b"1", TIMEOUT)) == first + 19


@pytest.mark.parametrize("through_client", [False, True])
def test_closing_completes_held_proposals(make_config, held, through_client):
    config = make_config(kind="segments")
    for _ in range(5):
        with oarlock.Server(config, 1, Counter()) as server, server.client() as client:
            server.wait_ready(TIMEOUT)
            caller = client if through_client else server
            futures = [caller.propose_future(b"1") for _ in range(10)]
            caller.close()
            assert not wait(futures, TIMEOUT).not_done


def test_callbacks_that_propose_again_get_each_result_once(serve):
    server, results, total = serve(Counter()), [], 3000
    left = iter(range(total - 100))

    def again(future):
        results.append(int(future.result()))
        if next(left, None) is not None:
            server.propose_future(b"1").add_done_callback(again)

    for _ in range(100):
        server.propose_future(b"1").add_done_callback(again)
    wait_until(lambda: len(results) == total)
    assert sorted(results) == list(range(1, total + 1))


@pytest.mark.parametrize("through_client", [False, True])
def test_threads_in_a_crowd_get_their_own_results_and_errors(serve, monkeypatch, through_client):
    class Echo(Counter):
        def apply(self, entry):
            return b"%d %s" % (entry.index, entry.command)

        def query(self, request):
            if request == b"wait":
                raise oarlock.NotYet("never")
            raise oarlock.QueryError(request.decode())

    def calls(thread):
        rng = random.Random(thread)
        for step in range(30):
            text = b"<%d.%d>" % (thread, step)
            if step > 0 and rng.random() < 0.3:
                with pytest.raises(oarlock.QueryError, match=text.decode()):
                    caller.query(text, TIMEOUT)
            else:
                result, index = caller.propose_indexed(text, rng.choice([None, TIMEOUT]))
                assert result == b"%d %s" % (index, text)
        with pytest.raises(oarlock.TimeoutError):
            caller.query(b"wait", 0.01)
        finished.append(thread)
        with pytest.raises(oarlock.Closed):
            caller.query(b"wait")

    monkeypatch.setattr(_crowd, "CALLERS_MIN", 1)
    server, finished = serve(Echo()), []
    with server.client() as client, ThreadPoolExecutor(40) as pool:
        caller = client if through_client else server
        try:
            threads = [pool.submit(calls, thread) for thread in range(40)]
            wait_until(lambda: len(finished) == len(_crowd.crowd()._locks) == 40 or any(thread.done() for thread in threads))
        finally:
            caller.close()
        assert [thread.result(TIMEOUT) for thread in threads] == [None] * 40
    assert not _crowd.outcomes and not _crowd.crowd()._ready


def test_a_thread_joins_the_crowd_after_its_first_call_unless_it_is_the_main_thread(serve):
    def joins():
        server.propose(b"1", TIMEOUT)
        return _crowd.this_thread.may_join

    server = serve(Counter())
    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(lambda: _crowd.this_thread.may_join).result() and pool.submit(joins).result()
    assert joins() == (threading.current_thread() is not threading.main_thread())


def test_batches_that_end_early_execute_each_command_once(serve):
    class Verbose(Counter):
        def apply(self, entry):
            return super().apply(entry).ljust(100_000 if self.value % 7 < 4 else 0)

    with serve(Verbose()).client() as client:
        futures = [client.propose_future(b"1") for _ in range(300)]
        assert [int(future.result(TIMEOUT)) for future in futures] == list(range(1, 301))


def test_in_a_session_a_retry_is_executed_once(serve):
    server = serve(Counter())
    session = server.open_session(5)
    server.keep_session(session, 5)
    assert server.propose(b"5", TIMEOUT, session=session, sequence=1, floor=1) == b"5"
    assert server.propose(b"5", TIMEOUT, session=session, sequence=1, floor=1) == b"5"
    assert server.propose_future(b"5", TIMEOUT, session=session, sequence=1, floor=1).result(TIMEOUT) == b"5"
    assert server.propose(b"1", TIMEOUT, session=session, sequence=2, floor=2) == b"6"
    server.close_session(session, TIMEOUT)
    with pytest.raises(oarlock.SessionError):
        server.propose(b"1", TIMEOUT, session=session, sequence=3, floor=3)


@pytest.mark.parametrize("timeout", [-1, float("nan")])
def test_a_session_refuses_an_invalid_timeout(serve, timeout):
    with serve(Counter()).session(TIMEOUT) as session:
        with pytest.raises(oarlock.UsageError, match="it must be 0 or more"):
            session.propose(b"1", timeout)
        assert session.propose(b"1", TIMEOUT) == b"1"


def test_a_session_stays_usable_after_a_timeout(gated):
    server, machine = gated
    machine.open.set()
    with server.session(timeout=TIMEOUT) as session:
        assert session.propose(b"1", TIMEOUT) == b"1"
        session.keep(TIMEOUT)
        machine.open.clear()
        with pytest.raises(oarlock.ProposalTimeout):
            session.propose(b"1", 0.5)
        machine.open.set()
        assert session.propose(b"1", TIMEOUT) == b"3"


def test_a_server_reports_its_group_info_status_and_metrics(serve):
    server = serve(Counter())
    server.propose(b"1")
    info = server.group_info()
    assert (info.role, info.leader, info.commands, info.voters, info.fenced) == (oarlock.Role.LEADER, 1, 1, 1, False)
    assert server.status()["groups"]
    assert "\noarlock_commands_total{" in server.metrics()
    assert "Server 1" in repr(server)


def test_events_report_snapshots_and_logs_until_the_server_closes(make_config):
    server = oarlock.Server(make_config(), 1, Counter())
    events = server.events(log_levels="debug")
    with pytest.raises(oarlock.TimeoutError):
        events.next(timeout=0)
    server.start().wait_ready(TIMEOUT)
    server.propose(b"1", TIMEOUT)
    server.snapshot(TIMEOUT)
    server.close()
    received = list(events)
    kinds = [e.kind for e in received]
    assert oarlock.EventKind.SNAPSHOT in kinds and oarlock.EventKind.LOG in kinds
    assert all(e.level in (10, 20, 30, 40) and e.text for e in received if e.kind == oarlock.EventKind.LOG)
    events.close()
    with pytest.raises(oarlock.Closed):
        events.next()


def test_a_slow_subscriber_receives_the_count_of_dropped_events(make_config):
    server = oarlock.Server(make_config(), 1, Counter())
    with server.events(log_levels="debug", room=2) as events:
        server.start().wait_ready(TIMEOUT)
        server.propose(b"1", TIMEOUT)
        assert events.next(timeout=TIMEOUT).kind != oarlock.EventKind.DROPPED_EVENTS
        assert events.next(timeout=TIMEOUT).kind != oarlock.EventKind.DROPPED_EVENTS
        while True:
            for _ in range(3):
                server.snapshot(TIMEOUT)  # Three snapshots overflow the queue of two events.
            received = events.next(timeout=TIMEOUT)
            if received.kind == oarlock.EventKind.DROPPED_EVENTS:
                break
        assert received.dropped > 0
        server.close()


def test_log_lines_go_to_logging_with_their_level(make_config, caplog):
    with caplog.at_level(logging.DEBUG, logger="oarlock"):
        with oarlock.Server(make_config(), 1, Counter(), log="debug") as server:
            server.wait_ready(TIMEOUT)
        received = len(caplog.records)
        assert received and all(r.name.startswith("oarlock") for r in caplog.records)
        with oarlock.Server(make_config(), 1, Counter(), log=None) as server:
            server.wait_ready(TIMEOUT)
        assert len(caplog.records) == received
    with pytest.raises(oarlock.Error, match="loud"):
        oarlock.Server(make_config(), 1, Counter(), log="raft=loud")


def test_a_failed_start_reports_the_cause_and_can_be_retried(make_config):
    config = make_config()
    with oarlock.Server(config, 1, Counter()) as server:
        second = oarlock.Server(config, 1, Counter())
        with pytest.raises(oarlock.AddressError):
            second.start()
        with pytest.raises(oarlock.Error):
            second.propose(b"1", 1)
        server.close()
        second.start().wait_ready(TIMEOUT)
        assert second.propose(b"1", TIMEOUT) == b"1"
        second.close()
    with pytest.raises(oarlock.Error, match="9"):
        oarlock.Server(config, 9, Counter())


@pytest.fixture
def three_servers(make_config):
    """Runs three servers in this process."""
    config = make_config(3, **STABLE_LEADER)
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(oarlock.Server(config, member, Counter())) for member in config.members]
        for server in servers:
            server.wait_ready(TIMEOUT)
        yield config, servers


def test_a_client_finds_the_leader_while_a_follower_raises_not_leader(three_servers):
    config, servers = three_servers
    with oarlock.Client(config) as client:
        assert client.propose(b"1", timeout=TIMEOUT) == b"1"
        assert client.query(b"", timeout=TIMEOUT) == b"1"
        assert client.propose_future(b"1", timeout=TIMEOUT).result(TIMEOUT) == b"2"
        assert client.query_future(b"").result(TIMEOUT) == b"2"
        client.barrier(timeout=TIMEOUT)
        assert [m.id for m in client.members(TIMEOUT).voters] == [1, 2, 3] and client.status(TIMEOUT)
        leader = next(s for s in servers if s.group_info().role == oarlock.Role.LEADER)
        follower = next(s for s in servers if s is not leader)
        with pytest.raises(oarlock.NotLeader) as caught:
            follower.propose(b"1", TIMEOUT)
        assert caught.value.leader == leader.server_id and caught.value.retryable and not caught.value.maybe_committed
        assert caught.value.leader_address == config[f"member.{leader.server_id}.address"]
        with pytest.raises(oarlock.NotLeader) as caught_future:
            follower.propose_future(b"1").result(TIMEOUT)
        assert caught_future.value.leader_address == caught.value.leader_address
        others = [server.events() for server in servers if server is not leader]
        leader.close()
        assert client.propose(b"1", timeout=TIMEOUT) == b"3"
        new = next(s.server_id for s in servers if s is not leader and s.group_info().role == oarlock.Role.LEADER)
        for events in others:
            while (event := events.next(TIMEOUT)).kind not in (oarlock.EventKind.ROLE, oarlock.EventKind.LEADER) or event.server != new:
                assert event.role is None or event.kind == oarlock.EventKind.ROLE
            events.close()
        futures = [client.propose_future(b"1") for _ in range(100)]
        assert [f.result(TIMEOUT) for f in futures] == [b"%d" % (i + 4) for i in range(100)]


def test_a_client_without_reachable_servers_reports_not_sent():
    with pytest.raises(oarlock.UsageError):
        oarlock.Client()
    with oarlock.Client(servers=["127.0.0.1:1", "127.0.0.1:2"], dial_timeout=0.1) as client:
        with pytest.raises(oarlock.NotSentTimeout):
            client.propose(b"1", timeout=0.2)
        future = client.propose_future(b"1")
    assert isinstance(future.exception(TIMEOUT), (oarlock.Closed, oarlock.NotSent))
    with pytest.raises(oarlock.Closed):
        client.propose(b"1")
    client.close()
