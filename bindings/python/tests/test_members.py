"""Membership changes and leadership transfers."""

from __future__ import annotations

import contextlib
import time

import pytest
from conftest import STABLE_LEADER, TIMEOUT, Counter, free_ports, new_config

import oarlock
import oarlock.testing
from oarlock import Change, Member


@pytest.fixture
def cluster():
    config = oarlock.Config()
    for key, value in STABLE_LEADER.items():
        config[key] = value
    with oarlock.testing.Cluster(Counter, config=config) as cluster:
        yield cluster


def retry_while_unsafe(call):
    """Repeats a call while it raises ChangeUnsafe. The leader needs a moment to notice that a server has started or
    stopped."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            return call()
        except oarlock.ChangeUnsafe:
            assert time.monotonic() < deadline
            time.sleep(0.01)


def ids(members):
    return [member.id for member in members]


def test_members_can_be_added_promoted_and_removed():
    with oarlock.testing.Cluster(Counter, 1) as cluster:
        assert cluster.propose(b"7") == b"7"
        client = cluster.client()
        initial = client.members(TIMEOUT)
        assert ids(initial.voters) == [1] and not initial.changing and len(initial.voters[0].store) == 16
        learner = cluster.add()
        assert learner.id == 2 and cluster.servers == [1, 2]
        now = client.add_learner(learner, TIMEOUT)
        assert (now.voters, now.learners) == (initial.voters, (learner,))
        assert initial.index == 0
        # A second change that expects the initial membership must fail.
        with pytest.raises(oarlock.ChangeMoved, match="the initial one"):
            client.change_membership([Change.remove(2)], TIMEOUT, expected=initial.index)
        assert client.plan_membership([Change.remove(2)], TIMEOUT, expected=now.index).refused is None
        assert ids(retry_while_unsafe(lambda: client.promote(2, TIMEOUT)).voters) == [1, 2]
        voter = cluster.add()
        now = client.change_membership_future([Change.add_voter(voter)], TIMEOUT).result(TIMEOUT)
        assert isinstance(now, oarlock.Membership) and ids(now.voters) == [1, 2, 3] and now.index > initial.index
        # Repeating a completed change has no effect.
        assert client.members(TIMEOUT) == now == client.add_voter(voter, TIMEOUT)
        cluster.settle()
        assert [cluster.machine(server).value for server in cluster.servers] == [7, 7, 7]
        removed = cluster.leader().server_id % 3 + 1
        assert removed not in ids(retry_while_unsafe(lambda: client.remove(removed, TIMEOUT)).voters)
        deadline = time.monotonic() + TIMEOUT
        while not cluster.server(removed).group_info().removed:
            assert time.monotonic() < deadline
            time.sleep(0.01)
        assert cluster.propose(b"1") == b"8"
        cluster.settle()


def test_a_server_whose_disk_is_lost_is_replaced(cluster):
    assert cluster.propose(b"5") == b"5"
    lost = cluster.leader()
    with pytest.raises(oarlock.UsageError, match="still running"):
        cluster.replace(lost)
    cluster.crash(lost)
    assert cluster.propose(b"1") == b"6"
    member = cluster.replace(lost)
    client = cluster.client()
    assert member in retry_while_unsafe(lambda: client.replace(member, TIMEOUT)).voters
    cluster.settle()
    assert cluster.machine(lost.server_id).value == 6
    info = cluster.server(member.id).group_info()
    assert info.voters == 3 and not info.changing and not info.removed and info.membership_index > 0


def test_a_plan_describes_a_change_without_making_it(cluster):
    client, new_member = cluster.client(), cluster.add(start=False)
    before = client.members(TIMEOUT)
    deadline = time.monotonic() + TIMEOUT
    while True:  # A majority is enough for an election, so the third server may not have responded yet.
        plan = client.plan_membership([Change.add_voter(new_member)], TIMEOUT)
        if all(m.heard for m in plan.members if m.votes):
            break
        assert time.monotonic() < deadline
    assert plan.refused is None and plan.current == before and plan.committed and before.index == 0
    assert client.plan_membership([Change.add_voter(new_member)], TIMEOUT, expected=0).refused is None
    assert [len(stage.voters) for stage in plan.stages] == [3, 4, 4]
    assert [stage.changing for stage in plan.stages] == [True, True, False]
    assert plan.stages[0].wanted_voters == plan.stages[1].voters == plan.stages[2].voters
    assert plan.stages[1].outgoing == before.voters
    *old, new = plan.members
    assert all(m.votes and m.will_vote and m.heard and m.silent is not None for m in old)
    assert new.member == new_member and new.will_vote and not new.votes and not new.heard and new.silent is None
    assert (plan.before, plan.after) == (1, 1)
    assert client.members(TIMEOUT) == before
    no_voters = client.plan_membership_future([Change.remove(1), Change.remove(2), Change.remove(3)], TIMEOUT).result(TIMEOUT)
    assert isinstance(no_voters.refused, oarlock.ChangeImpossible) and "voter" in str(no_voters.refused)


def test_each_refused_change_raises_its_own_exception_class(cluster):
    client, new_member = cluster.client(), cluster.add(start=False)
    with pytest.raises(oarlock.ChangeImpossible) as caught:
        client.promote(9, TIMEOUT)
    assert isinstance(caught.value, oarlock.ChangeError) and not caught.value.maybe_committed
    with pytest.raises(oarlock.ChangeMoved):
        client.change_membership([Change.demote(3)], TIMEOUT, expected=999_999)
    pending = client.change_membership_future([Change.add_voter(new_member)], TIMEOUT)
    deadline = time.monotonic() + TIMEOUT
    while not client.members(TIMEOUT).changing:
        assert time.monotonic() < deadline
    assert client.members(TIMEOUT).wanted_voters[-1] == new_member
    with pytest.raises(oarlock.ChangeOpen) as caught:
        client.remove(3, TIMEOUT)
    assert caught.value.retryable
    assert ids(client.cancel_membership_change(TIMEOUT).voters) == [1, 2, 3]
    with pytest.raises(oarlock.ChangeGivenUp):
        pending.result(TIMEOUT)
    with pytest.raises(oarlock.ProposalTimeout):
        client.add_voter(new_member, 1)
    client.cancel_membership_change(TIMEOUT)
    with pytest.raises(oarlock.NotSentTimeout):
        client.remove(3, 0)
    with pytest.raises(oarlock.UsageError, match="16"):
        client.add_voter(Member(9, "host:1", b"short"), TIMEOUT)
    with pytest.raises(oarlock.UsageError, match="at least one change"):
        client.change_membership([], TIMEOUT)
    client.close()
    with pytest.raises(oarlock.Closed):
        client.members(TIMEOUT)


def test_adding_an_unreachable_server_is_abandoned():
    config = oarlock.Config()
    config["timing.election_timeout_min"], config["timing.election_timeout_max"] = "100ms", "200ms"
    config["timing.heartbeat_interval"], config["timing.join_timeout"] = "20ms", "300ms"
    with oarlock.testing.Cluster(Counter, 1, config=config) as cluster:
        events = cluster.leader().events()
        with pytest.raises(oarlock.ChangeGivenUp, match="server 2"):
            cluster.client().add_voter(cluster.add(start=False), TIMEOUT)
        while (event := events.next(TIMEOUT)).kind != oarlock.EventKind.CHANGE_GIVEN_UP:
            pass
        assert event.server == 2 and event.text
        events.close()


def test_leadership_can_be_transferred(cluster):
    client = cluster.client()
    cluster.propose(b"1")
    cluster.settle()
    to = cluster.leader().server_id % 3 + 1
    client.transfer_leadership(to, TIMEOUT)
    assert cluster.leader().server_id == to
    client.transfer_leadership(to, TIMEOUT)  # A transfer to the current leader succeeds.
    old = cluster.leader()
    old.step_down(TIMEOUT)
    with pytest.raises((oarlock.NotLeader, oarlock.NoLeader)):
        old.step_down(TIMEOUT)
    assert cluster.leader().server_id != to
    assert client.step_down_future(TIMEOUT).result(TIMEOUT) is None
    with pytest.raises(oarlock.TransferTarget) as caught:
        client.transfer_leadership_future(9, TIMEOUT).result(TIMEOUT)
    assert isinstance(caught.value, oarlock.TransferError)
    assert cluster.propose(b"1") == b"2"


def test_a_blocking_admin_request_from_a_machine_raises_would_deadlock():
    class RequestsMembers(Counter):
        tried = 0

        def apply(self, entry):
            with pytest.raises(oarlock.WouldDeadlock):
                cluster.server(1).members(1)
            cluster.server(1).members_future(1)  # The future variant does not block, so it is allowed.
            RequestsMembers.tried += 1
            return super().apply(entry)

    with oarlock.testing.Cluster(RequestsMembers, 1) as cluster:
        assert cluster.propose(b"1") == b"1" and RequestsMembers.tried


def test_a_configured_server_joins(tmp_path):
    config = new_config(tmp_path, 2, "segments")
    taken = {config["member.1.address"], config["member.2.address"]}  # These ports look free until the servers start.
    while (address := f"127.0.0.1:{free_ports(1)}") in taken:
        pass
    config["member.3.address"], config["member.3.data"] = address, str(tmp_path / "data" / "3")
    config["member.3.founder"], config["member.3.priority"] = "false", "5"
    oarlock.format_joining(config, 3)
    with pytest.raises(oarlock.AlreadyFormatted):
        oarlock.format_joining(config, 3)
    with contextlib.ExitStack() as stack:
        one, two, three = (stack.enter_context(oarlock.Server(config, server_id, Counter(), log=None)) for server_id in (1, 2, 3))
        client = stack.enter_context(oarlock.Client(config))
        assert client.propose(b"4", TIMEOUT) == b"4"
        member = three.member(address)
        assert member.id == 3 and member.store != one.member().store and len(member.store) == 16
        assert member in client.add_voter(member, TIMEOUT).voters
        three.wait_ready(TIMEOUT)
        assert three.query(b"", TIMEOUT) == b"4" and three.group_info().priority == 5
        one.close()
        assert client.propose(b"1", TIMEOUT) == b"5"
        assert client.members(TIMEOUT).voters[-1] == member
        two.barrier(TIMEOUT)
