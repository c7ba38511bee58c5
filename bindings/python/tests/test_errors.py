"""The classes and attributes of exceptions."""

from __future__ import annotations

import builtins
import pickle

import pytest

import oarlock
import oarlock.testing  # This defines the exception of one status.
from oarlock import Status
from oarlock._errors import Failure, error_from_failure
from oarlock._status import CLASS_BITS


def make_error(status, cause=None, **more):
    return error_from_failure(Failure(status, status if cause is None else cause, CLASS_BITS.get(status, 0), "the text", **more))


@pytest.mark.parametrize("status", [s for s in Status if s is not Status.OK])
def test_exception_attributes_match_the_status(status):
    error = make_error(status)
    assert type(error) is not oarlock.Error
    assert (error.code, error.cause, error.name, str(error)) == (status, status, f"OAR_{status.name}", "the text")
    assert error.retryable == bool(CLASS_BITS.get(status, 0) & 1)
    assert error.maybe_committed == bool(CLASS_BITS.get(status, 0) & 2)
    assert error.fatal == bool(CLASS_BITS.get(status, 0) & 8)
    assert error.applied == bool(CLASS_BITS.get(status, 0) & 16)


def test_an_unknown_status_keeps_the_class_bits_from_the_library():
    error = error_from_failure(Failure(999, 999, 2, "new"))
    assert (type(error), error.code, error.name, error.maybe_committed) == (oarlock.Error, 999, "status 999", True)


def test_proposal_timeouts_are_also_builtin_timeout_errors():
    error = make_error(Status.ERR_UNKNOWN, Status.ERR_TIMEOUT)
    assert isinstance(error, oarlock.UnknownOutcome) and isinstance(error, oarlock.TimeoutError)
    assert isinstance(error, builtins.TimeoutError) and error.maybe_committed and not error.retryable
    error = make_error(Status.ERR_NOT_SENT, Status.ERR_TIMEOUT)
    assert isinstance(error, oarlock.NotSent) and isinstance(error, builtins.TimeoutError) and not error.maybe_committed


def test_a_replica_stopped_by_its_machine_raises_state_machine_error():
    assert type(make_error(Status.ERR_FENCED, Status.ERR_STORAGE)) is oarlock.Fenced
    assert type(make_error(Status.ERR_FENCED, Status.ERR_STATE_MACHINE)) is oarlock.StateMachineError


def test_a_redirect_names_the_leader():
    error = make_error(Status.ERR_NOT_LEADER, leader=3, leader_address="127.0.0.1:7103")
    assert (error.leader, error.leader_address) == (3, "127.0.0.1:7103")


def test_exceptions_can_be_pickled():
    error = pickle.loads(pickle.dumps(make_error(Status.ERR_UNKNOWN, Status.ERR_TIMEOUT, leader=2, leader_address="a:1", system_error=4)))
    assert type(error) is oarlock.ProposalTimeout
    assert (error.code, error.cause, error.leader, error.leader_address, error.system_error, str(error)) == (
        Status.ERR_UNKNOWN, Status.ERR_TIMEOUT, 2, "a:1", 4, "the text",
    )  # fmt: skip


def test_a_user_created_exception_has_the_status_of_its_class():
    error = oarlock.QueryError("no such key")
    assert (error.code, str(error), error.maybe_committed) == (Status.ERR_QUERY, "no such key", False)
