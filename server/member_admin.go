package server

import (
	"context"
	"fmt"
	"slices"
	"time"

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
	s.submitAdmin(group, done, func(in *inputs) { in.ChangeMembership(change, done) })
}

// SubmitPlan is the asynchronous form of PlanMembership. Use ParsePlan to decode the result passed to done.
func (s *Server) SubmitPlan(group raft.GroupID, change raft.MembershipChange, done Completion) {
	change.Changes = slices.Clone(change.Changes)
	s.submitAdmin(group, done, func(in *inputs) { in.PlanMembership(change, done) })
}

// SubmitTransfer is the asynchronous form of TransferLeadership. There is no result to decode: check only the error
// passed to done.
func (s *Server) SubmitTransfer(group raft.GroupID, to raft.ServerID, done Completion) {
	s.submitAdmin(group, done, func(in *inputs) { in.TransferLeadership(to, done) })
}

// SubmitStepDown is the asynchronous form of StepDown. There is no result to decode: check only the error passed to
// done.
func (s *Server) SubmitStepDown(group raft.GroupID, done Completion) {
	s.submitAdmin(group, done, func(in *inputs) { in.StepDown(done) })
}

// SubmitMembers is the asynchronous form of Members. Use ParseMembership to decode the result passed to done.
func (s *Server) SubmitMembers(group raft.GroupID, done Completion) {
	g, err := s.findGroup(group)
	if err != nil {
		done.Complete(nil, err)
		return
	}
	s.submitBarrierForClient(group, g.replica.membersAfter(done))
}

// MembersAfter returns a Completion to pass to inputs.Barrier. When the barrier completes, done receives the committed
// membership, which ParseMembership decodes. Only programs that drive a replica directly need this method.
func (r *replica) MembersAfter(done Completion) Completion { return membersCompletion{r, done} }

// membersCompletion is the Completion of a barrier. It passes the committed membership to done, and the barrier makes
// that read linearizable.
type membersCompletion struct {
	r    *replica
	done Completion
}

// Complete implements Completion.
func (m membersCompletion) Complete(_ []byte, err error) {
	var result []byte
	if err == nil {
		result, err = wire.EncodeClientValue(wire.ClientMembershipOf(m.r.CommittedMembership()))
	}
	m.done.Complete(result, err)
}

// submitAdmin queues the admin request that add makes, or fails done.
func (s *Server) submitAdmin(group raft.GroupID, done Completion, add func(*inputs)) {
	g, err := s.findGroup(group)
	if err == nil {
		err = g.inbox.addAdmin(add)
	}
	if err != nil {
		done.Complete(nil, err)
		return
	}
	g.wake()
}

// adminRequest is a request to change a group's membership or leader.
type adminRequest struct {
	kind   adminKind
	change raft.MembershipChange
	target raft.ServerID // the next leader; zero selects the most suitable voter
	check  CheckAction
	force  bool // for adminReplace: the force argument of Server.ReplaceState
	action UpgradeAction
	mark   *wire.CatalogMark // for UpgradeStartCatalog: the catalog to activate, or nil
	done   Completion

	successorTimeout time.Duration // how long to wait for a ready successor; zero means one election timeout
	deadline         time.Duration // the end of the current wait; zero until the wait begins
	budget           *closeBudget  // for adminClose
}

type adminKind uint8

const (
	adminChange   adminKind = 1
	adminPlan     adminKind = 2
	adminTransfer adminKind = 3
	adminStepDown adminKind = 4
	adminShutdown adminKind = 5 // a transfer to the most suitable voter, requested by Close
	adminClose    adminKind = 7 // the last snapshot or state hash, requested by Close

	adminCheck   adminKind = 16
	adminRelease adminKind = 17
	adminReplace adminKind = 18
	adminUpgrade adminKind = 6
)

// adminRequestsMax limits the pending admin requests of each kind in a group. Only operators and tools send them, so
// the limit is small.
const adminRequestsMax = 64

// ChangeMembership queues a membership change. Decode the result with ParseMembership. Only programs that drive a
// replica directly need this method.
func (in *inputs) ChangeMembership(c raft.MembershipChange, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminChange, change: c, done: done})
}

// PlanMembership queues a dry run of a membership change. Decode the result with ParsePlan. Only programs that drive a
// replica directly need this method.
func (in *inputs) PlanMembership(c raft.MembershipChange, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminPlan, change: c, done: done})
}

// TransferLeadership queues a leadership transfer. Only programs that drive a replica directly need this method.
func (in *inputs) TransferLeadership(to raft.ServerID, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminTransfer, target: to, done: done})
}

// StepDown queues a request to step down as leader. Only programs that drive a replica directly need this method.
func (in *inputs) StepDown(done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminStepDown, done: done})
}

// shutDown queues the transfer of leadership that precedes a stop. A successorTimeout of zero means one election timeout.
func (in *inputs) shutDown(successorTimeout time.Duration, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminShutdown, successorTimeout: successorTimeout, done: done})
}

// addAdmin queues the admin request that add makes with one call. These requests are few, so they do not count towards the
// size limits.
func (b *inbox) addAdmin(add func(*inputs)) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed != nil:
		return b.closed
	case len(b.pending.adminRequests) >= adminRequestsMax:
		return fmt.Errorf("%w: too many pending admin requests for this group (%d); try again later", ErrBusy, len(b.pending.adminRequests))
	}
	add(b.pending)
	return nil
}

// startAdminRequests starts the admin requests that arrived for this turn.
func (r *replica) startAdminRequests(now time.Duration, in *inputs) {
	for ; in.adminHandled < len(in.adminRequests); in.adminHandled++ {
		o := in.adminRequests[in.adminHandled]
		switch o.kind {
		case adminChange:
			r.changes.start(now, o)
		case adminPlan:
			r.changes.plan(now, o)
		case adminTransfer, adminStepDown:
			r.transfers.start(now, o)
		case adminUpgrade:
			r.upgrades.startRequest(o)
		case adminShutdown:
			r.transfers.startForShutdown(now, o)
		case adminClose:
			r.closing.start(o)
		case adminCheck:
			r.checkLeader.queueCall(o)
		case adminRelease:
			r.quarantine.release(o.done)
		case adminReplace:
			r.replacement.start(now, o)
		}
	}
}

// answerAdmin completes an admin request with an error, or with a value in the encoding of the client protocol.
func (r *replica) answerAdmin(o adminRequest, value any, err error) {
	if err != nil {
		r.answer(o.done, nil, err)
		return
	}
	result, err := wire.EncodeClientValue(value)
	r.answer(o.done, result, err)
}

// ParseMembership decodes the result of SubmitMembers and SubmitChange. If decoding fails, the error matches
// ErrMalformed.
func ParseMembership(result []byte) (raft.MembershipAt, error) { return wire.ParseMembership(result) }

// ParsePlan decodes the result of SubmitPlan. If decoding fails, the error matches ErrMalformed.
func ParsePlan(result []byte) (raft.MembershipPlan, error) { return wire.ParsePlan(result) }
