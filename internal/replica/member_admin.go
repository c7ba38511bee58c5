package replica

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// MembersAfter returns a Completion to pass to Inputs.Barrier. When the barrier completes, done receives the committed
// membership, which ParseMembership decodes.
func (r *Replica) MembersAfter(done Completion) Completion { return membersCompletion{r, done} }

// membersCompletion is the Completion of a barrier. It passes the committed membership to done, and the barrier makes
// that read linearizable.
type membersCompletion struct {
	r    *Replica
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

// adminRequest is a request to change a group's membership or leader.
type adminRequest struct {
	kind   adminKind
	change raft.MembershipChange
	target raft.ServerID // the next leader; zero selects the most suitable voter
	check  wire.CheckAction
	force  bool // for adminReplace: the force argument of Server.ReplaceState
	action wire.UpgradeAction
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

// ChangeMembership queues a membership change. Decode the result with ParseMembership.
func (in *Inputs) ChangeMembership(c raft.MembershipChange, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminChange, change: c, done: done})
}

// PlanMembership queues a dry run of a membership change. Decode the result with ParsePlan.
func (in *Inputs) PlanMembership(c raft.MembershipChange, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminPlan, change: c, done: done})
}

// TransferLeadership queues a leadership transfer.
func (in *Inputs) TransferLeadership(to raft.ServerID, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminTransfer, target: to, done: done})
}

// StepDown queues a request to step down as leader.
func (in *Inputs) StepDown(done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminStepDown, done: done})
}

// ShutDown queues the transfer of leadership that precedes a stop. A successorTimeout of zero means one election
// timeout.
func (in *Inputs) ShutDown(successorTimeout time.Duration, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminShutdown, successorTimeout: successorTimeout, done: done})
}

// AddAdmin queues the admin request that add makes with one call. These requests are few, so they do not count towards
// the size limits.
func (b *Inbox) AddAdmin(add func(*Inputs)) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.closed != nil:
		return b.closed
	case len(b.pending.adminRequests) >= adminRequestsMax:
		return fmt.Errorf("%w: too many pending admin requests for this group (%d); try again later", wire.ErrBusy, len(b.pending.adminRequests))
	}
	add(b.pending)
	return nil
}

// startAdminRequests starts the admin requests that arrived for this turn.
func (r *Replica) startAdminRequests(now time.Duration, in *Inputs) {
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
func (r *Replica) answerAdmin(o adminRequest, value any, err error) {
	if err != nil {
		r.answer(o.done, nil, err)
		return
	}
	result, err := wire.EncodeClientValue(value)
	r.answer(o.done, result, err)
}

// Check queues a state check. Decode the result with ParseCheck.
func (in *Inputs) Check(action wire.CheckAction, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminCheck, check: action, done: done})
}

// ReleaseQuarantine queues the end of a quarantine.
func (in *Inputs) ReleaseQuarantine(done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminRelease, done: done})
}

// ReplaceState queues a replacement of the state. Decode the result with ParseReplacement.
func (in *Inputs) ReplaceState(force bool, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminReplace, force: force, done: done})
}

// Upgrade queues an action of Server.Upgrade. Decode the result with ParseUpgrade.
func (in *Inputs) Upgrade(action wire.UpgradeAction, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminUpgrade, action: action, done: done})
}
