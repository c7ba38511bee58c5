package clientcore

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

var addServerTwo = raft.MembershipChange{Changes: []raft.Change{
	{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: "two"}},
}}

func (s *coreDriver) startWithBody(op Op, name string, body []byte) {
	s.core.Start(s.now, op, body, name)
	s.collectActions()
}

func TestMembershipChangeWithUnknownOutcomeIsRetriedAtTheNewLeader(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.startWithBody(OpChangeMembership, "change", wire.AppendClientChange(nil, addServerTwo))
	id := s.connect("one")
	first := s.takeRequest(id, wire.MethodChangeMembership)
	require.Equal(t, &addServerTwo, first.Change)
	s.fail(id, first, wire.ErrUnknown)
	require.Empty(t, s.completed)
	s.advanceToDeadline()
	second := s.takeRequest(id, wire.MethodChangeMembership)
	s.fail(id, second, &wire.NotLeaderError{Leader: 2, Address: "two"})
	id = s.connect("two")
	third := s.takeRequest(id, wire.MethodChangeMembership)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	require.Equal(t, third.Body, s.takeRequest(id, wire.MethodChangeMembership).Body)
	h := s.core.Start(s.now, OpChangeMembership, wire.AppendClientChange(nil, addServerTwo), "cancelled")
	s.collectActions()
	s.core.Cancel(s.now, h, errors.New("enough"))
	s.collectActions()
	require.ErrorIs(t, s.completed["cancelled"].Err, wire.ErrUnknown, "it was sent")
}

func TestRejectedMembershipChangeFailsWithoutClosingTheConnection(t *testing.T) {
	for _, verdict := range []error{
		wire.ErrChangeOpen, wire.ErrChangeUnsafe, wire.ErrChangeAborted, wire.ErrTransferOpen, wire.ErrTransferFailed, wire.ErrChangeImpossible, wire.ErrChangeMoved, wire.ErrTransferTarget,
	} {
		s := newCoreDriver(t, Options{Addresses: []string{"one", "two"}})
		s.startWithBody(OpChangeMembership, "change", wire.AppendClientChange(nil, addServerTwo))
		id := s.connect(s.dials[0].Address)
		s.fail(id, s.takeRequest(id, wire.MethodChangeMembership), fmt.Errorf("%w: for a reason", verdict))
		require.ErrorIs(t, s.completed["change"].Err, verdict)
		require.NotErrorIs(t, s.completed["change"].Err, wire.ErrUnknown)
		s.startWithBody(OpBarrier, "after", nil)
		s.takeRequest(id, wire.MethodBarrier)
		require.Len(t, s.dials, 1)
	}
}

// The refusal of a retry does not prove that nothing happened. The lost attempt may have been executed, and another
// client may have undone it since.
func TestAdminRequestRefusedAfterALostAttemptReturnsErrUnknown(t *testing.T) {
	nothingBegun := []error{wire.ErrChangeOpen, wire.ErrChangeUnsafe, wire.ErrTransferOpen, wire.ErrChangeImpossible, wire.ErrChangeMoved, wire.ErrTransferTarget, wire.ErrMalformed}
	began := []error{wire.ErrChangeAborted, wire.ErrTransferFailed}
	for _, o := range []struct {
		op      Op
		method  wire.Method
		body    []byte
		unknown bool // the error must match ErrUnknown, because the operation has an effect
	}{
		{OpChangeMembership, wire.MethodChangeMembership, wire.AppendClientChange(nil, addServerTwo), true},
		{OpTransferLeadership, wire.MethodTransferLeadership, AppendTransfer(nil, 2), true},
		{OpPlanMembership, wire.MethodPlanMembership, wire.AppendClientChange(nil, addServerTwo), false},
		{OpBarrier, wire.MethodBarrier, nil, false},
	} {
		for k, verdict := range append(nothingBegun, began...) {
			for _, lost := range []bool{false, true} {
				s := newCoreDriver(t, Options{})
				s.startWithBody(o.op, "order", o.body)
				id := s.connect("one")
				first := s.takeRequest(id, o.method)
				if lost {
					s.core.Disconnected(s.now, id, errors.New("reset"))
					s.collectActions()
					s.advanceToDeadline()
					id = s.connect("one")
				} else {
					s.fail(id, first, wire.ErrUnknown)
					s.advanceToDeadline()
				}
				s.fail(id, s.takeRequest(id, o.method), fmt.Errorf("%w: for a reason", verdict))
				require.ErrorIs(t, s.completed["order"].Err, verdict)
				require.Equal(t, o.unknown && k < len(nothingBegun), errors.Is(s.completed["order"].Err, wire.ErrUnknown), "kind %d: %v", o.op, s.completed["order"].Err)
			}
		}
	}
}

// A lost attempt also leaves the outcome unknown if every server then refuses the client permanently.
func TestLostAdminRequestReturnsErrUnknownIfAllServersRejectTheClient(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.startWithBody(OpChangeMembership, "change", wire.AppendClientChange(nil, addServerTwo))
	s.startWithBody(OpBarrier, "barrier", nil)
	id := s.connect("one")
	s.takeRequest(id, wire.MethodChangeMembership)
	s.takeRequest(id, wire.MethodBarrier)
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.startWithBody(OpChangeMembership, "never sent", wire.AppendClientChange(nil, addServerTwo))
	s.advanceToDeadline()
	id = s.dials[len(s.dials)-1].Conn
	s.core.Connected(s.now, id)
	s.collectActions()
	s.fail(id, s.takeRequest(id, wire.MethodHello), wire.ErrCluster)
	require.ErrorIs(t, s.completed["change"].Err, wire.ErrUnknown)
	require.ErrorIs(t, s.completed["change"].Err, wire.ErrCluster)
	for _, name := range []string{"barrier", "never sent"} {
		require.ErrorIs(t, s.completed[name].Err, wire.ErrCluster)
		require.NotErrorIs(t, s.completed[name].Err, wire.ErrUnknown)
	}
}

func TestStepDownAndUntargetedTransferAreNotRetried(t *testing.T) {
	for _, lost := range []bool{false, true} {
		s := newCoreDriver(t, Options{})
		s.startWithBody(OpStepDown, "step down", nil)
		s.startWithBody(OpTransferLeadership, "best", AppendTransfer(nil, 0))
		s.startWithBody(OpTransferLeadership, "two", AppendTransfer(nil, 2))
		id := s.connect("one")
		down, best, two := s.takeRequest(id, wire.MethodStepDown), s.takeRequest(id, wire.MethodTransferLeadership), s.takeRequest(id, wire.MethodTransferLeadership)
		require.Equal(t, []raft.ServerID{0, 2}, []raft.ServerID{best.To, two.To})
		if lost {
			s.core.Disconnected(s.now, id, errors.New("reset"))
			s.collectActions()
			s.advanceToDeadline()
			id = s.connect("one")
		} else {
			for _, r := range []wire.ClientRequest{down, best, two} {
				s.fail(id, r, wire.ErrUnknown)
			}
			s.advanceToDeadline()
		}
		require.ErrorIs(t, s.completed["step down"].Err, wire.ErrUnknown)
		require.ErrorIs(t, s.completed["best"].Err, wire.ErrUnknown)
		require.EqualValues(t, 2, s.takeRequest(id, wire.MethodTransferLeadership).To)
		require.Empty(t, s.sent[id])
	}
}

func TestStepDownFollowsARedirect(t *testing.T) {
	s := newCoreDriver(t, Options{})
	s.startWithBody(OpStepDown, "step down", nil)
	id := s.connect("one")
	s.fail(id, s.takeRequest(id, wire.MethodStepDown), &wire.NotLeaderError{Leader: 2, Address: "two"})
	id = s.connect("two")
	s.respond(id, wire.AppendClientTrue(nil, s.takeRequest(id, wire.MethodStepDown).ID))
	require.NoError(t, s.completed["step down"].Err)
}
