package server

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ChangeMembership changes a group's members and returns the new membership once it is committed. It must be called on
// the leader. The change is atomic. New voters must catch up on the log before they may vote. It is safe to retry the
// call with the same change.
//
// Check errors in this order:
//
//   - ErrUnknown: the change may have started, in which case it continues. Retry, or call Members to see the outcome.
//   - ErrChangeAborted: a new server did not catch up, or the change was cancelled. The members are unchanged.
//   - ErrChangeImpossible, ErrChangeOpen, ErrChangeMoved, ErrChangeUnsafe: nothing was changed.
//   - ErrBusy that matches raft.ErrChangeEarly: nothing was changed. The leader is not ready yet; try again soon.
func (s *Server) ChangeMembership(ctx context.Context, group raft.GroupID, change raft.MembershipChange) (raft.MembershipAt, error) {
	return awaitValue(ctx, s, ErrUnknown, ParseMembership, func(w *blockingCall) { s.SubmitChange(group, change, w) })
}

// PlanMembership is a dry run of ChangeMembership: it reports what the change would do without applying it. It must be
// called on the leader. If the change would be refused, the plan's Refused field holds the reason. A reason that
// matches ErrBusy is temporary, so try again soon.
func (s *Server) PlanMembership(ctx context.Context, group raft.GroupID, change raft.MembershipChange) (raft.MembershipPlan, error) {
	return awaitValue(ctx, s, ErrNotSent, ParsePlan, func(w *blockingCall) { s.SubmitPlan(group, change, w) })
}

// Members returns the committed membership, including any change in progress. The read is linearizable.
func (s *Server) Members(ctx context.Context, group raft.GroupID) (raft.MembershipAt, error) {
	return awaitValue(ctx, s, ErrNotSent, ParseMembership, func(w *blockingCall) { s.SubmitMembers(group, w) })
}

// TransferLeadership transfers leadership from this server to the given voter. Pass 0 to select the most suitable other
// voter. The call returns once this server has stepped down. Proposals are delayed during the transfer but are not
// lost. If the target is already the leader, the call does nothing.
//
// The leader waits at most one election timeout for the target to be ready, and the transfer takes at most another.
// If the error matches ErrTransferFailed, ErrTransferTarget or ErrTransferOpen, this server is still the leader.
// If it matches ErrUnknown, leadership may have been transferred.
// ErrUnknown occurs if ctx was done before the transfer finished, if the replica stopped, or if this server has lost
// leadership and does not know the new leader yet.
func (s *Server) TransferLeadership(ctx context.Context, group raft.GroupID, to raft.ServerID) error {
	_, err := s.await(ctx, ErrUnknown, func(w *blockingCall) { s.SubmitTransfer(group, to, w) })
	return err
}

// StepDown makes this server step down as leader. If no other server can take over, it steps down anyway, and the group
// has no leader until the next election.
func (s *Server) StepDown(ctx context.Context, group raft.GroupID) error {
	_, err := s.await(ctx, ErrUnknown, func(w *blockingCall) { s.SubmitStepDown(group, w) })
	return err
}

// SubmitChange is the asynchronous form of ChangeMembership. Use ParseMembership to decode the result passed to done.
func (s *Server) SubmitChange(group raft.GroupID, change raft.MembershipChange, done Completion) {
	change.Changes = slices.Clone(change.Changes)
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.ChangeMembership(change, done) })
}

// SubmitPlan is the asynchronous form of PlanMembership. Use ParsePlan to decode the result passed to done.
func (s *Server) SubmitPlan(group raft.GroupID, change raft.MembershipChange, done Completion) {
	change.Changes = slices.Clone(change.Changes)
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.PlanMembership(change, done) })
}

// SubmitTransfer is the asynchronous form of TransferLeadership. There is no result to decode: check only the error
// passed to done.
func (s *Server) SubmitTransfer(group raft.GroupID, to raft.ServerID, done Completion) {
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.TransferLeadership(to, done) })
}

// SubmitStepDown is the asynchronous form of StepDown. There is no result to decode: check only the error passed to
// done.
func (s *Server) SubmitStepDown(group raft.GroupID, done Completion) {
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.StepDown(done) })
}

// SubmitMembers is the asynchronous form of Members. Use ParseMembership to decode the result passed to done.
func (s *Server) SubmitMembers(group raft.GroupID, done Completion) {
	g, err := s.findGroup(group)
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.submitBarrierForClient(group, g.replica.MembersAfter(done))
}

// submitAdmin queues the admin request that add makes, or fails done.
func (s *Server) submitAdmin(group raft.GroupID, done Completion, add func(*replica.Inputs)) {
	g, err := s.findGroup(group)
	if err == nil {
		err = g.inbox.AddAdmin(add)
	}
	if err != nil {
		done.Complete(nil, err)
		return
	}
	g.wake()
}

// ParseMembership decodes the result of SubmitMembers and SubmitChange. If decoding fails, the error matches
// ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) { return wire.ParseMembership(result) }

// ParsePlan decodes the result of SubmitPlan. If decoding fails, the error matches ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) { return wire.ParsePlan(result) }

// OnInvitation sets the function that answers invitations, which must not block. Call it before any client is served.
func (p placement) OnInvitation(answer func(wire.Invitation, Completion)) {
	p.s.answerInvitation = answer
}

// TakeBootstrapPermission reports whether an operator has permitted a new cluster since the last call.
func (p placement) TakeBootstrapPermission() bool { return p.s.bootstrapPermitted.Swap(false) }

// submitInvitation passes an invitation to the node, if it is meant for this server.
func (s *Server) submitInvitation(body []byte, done Completion) {
	var invitation wire.Invitation
	err := wire.DecodeClientValue(bytes.Clone(body), &invitation)
	switch own := s.shared.Identity(); {
	case err != nil:
		done.Complete(nil, err)
	case !bytes.Equal(invitation.Cluster, own.Cluster[:]) || invitation.Server != uint64(own.Server):
		done.Complete(nil, fmt.Errorf("%w: the invitation is not for server %d of cluster %s; check the address and the cluster's name",
			ErrChangeImpossible, own.Server, own.Cluster))
	case len(invitation.Members) > wire.MembersMax: // The server would dial them all.
		done.Complete(nil, fmt.Errorf("%w: the invitation names %d members, but the limit is %d", ErrMalformed, len(invitation.Members), wire.MembersMax))
	case s.answerInvitation == nil:
		done.Complete(nil, fmt.Errorf("%w: server %d does not start from a list of members; pass its store id", ErrChangeImpossible, own.Server))
	default:
		s.answerInvitation(invitation, done)
	}
}
