package server

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// performActions performs the Node's actions in the order of their fields.
func (r *replica) performActions(a *raft.Actions) {
	for i := range a.Traces {
		r.emitEvent(Event{Kind: EventTrace, Trace: a.Traces[i], Server: a.Traces[i].Server})
		if a.Traces[i].Kind == raft.TraceRefusedByPeer {
			r.reportRefusal(&a.Traces[i])
			r.reportRemoval()
		}
	}
	if a.Fault != nil {
		r.fail(a.Fault)
		return
	}
	r.releaseCommitted(a.Commit) // must run before the new blocks are counted
	if a.Save.Seq != 0 {
		if r.startSaveJob(a); r.stopErr != nil {
			return
		}
	}
	r.checkOfferedSnapshot(&a.Save)
	if a.ChangeEnded != nil {
		r.finishChange(a.ChangeEnded)
	}
	if a.TransferEnded != nil {
		r.resumeParked = true
		r.finishTransfer(a.TransferEnded)
	}
	was := r.role
	r.updateRole(a)
	for i := range a.Sends {
		r.sendOrHold(&a.Sends[i])
	}
	for i := range a.Fills {
		r.startFillJob(a.Fills[i])
	}
	moved, left := r.commit != a.Commit, was == raft.RoleLeader && r.role != was
	r.commit = a.Commit
	if len(a.Reads) > 0 {
		r.resolveReads(a.Reads)
	}
	if !a.Install.Snapshot.IsZero() {
		r.startFetchJob(a.Install)
	}
	if a.Membership != nil {
		r.membership = a.Membership.Membership
		r.forgetFormerMembers()
		r.emitEvent(Event{Kind: EventMembership, Index: a.Membership.Index})
	}
	membershipChanged := a.Membership != nil || moved && len(r.admin.memberships) > 1
	if membershipChanged {
		r.updateMemberships(a.Membership != nil)
		r.work.Members = r.peerAddresses()
	}
	if membershipChanged || left {
		r.reportRemoval()
	}
}

// updateRole records the new role, term and leader. If this server has lost leadership, updateRole fails the calls that
// depended on it. Committed entries keep their waiters, because they will still be executed.
func (r *replica) updateRole(a *raft.Actions) {
	for i := range r.newWaiters {
		r.newWaiters[i].Term = a.Term
	}
	// New waiters are added before the check below, because leadership may have ended in the turn that appended their
	// entries.
	r.waiters = append(r.waiters, r.newWaiters...)
	clear(r.newWaiters)
	r.newWaiters = r.newWaiters[:0]
	lost := a.Role != raft.RoleLeader || a.Term != r.term
	if lost {
		r.failUncommittedWaiters(a.Commit)
	}
	if a.Role != r.role || a.Leader != r.leader || a.Term != r.term {
		if a.Role != r.role {
			r.emitEvent(Event{Kind: EventRole, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Leader != r.leader {
			r.emitEvent(Event{Kind: EventLeader, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Term != r.term {
			r.trimHeldSends()
		}
		r.role, r.term, r.leader = a.Role, a.Term, a.Leader
		r.updateUpgradeRole()
	}
	if lost {
		r.endAdminAfterStepDown()
		if len(r.parked) > 0 {
			r.failParked(r.notLeaderError())
		}
	}
	if a.Role != raft.RoleLeader && (len(r.admission.waiting) > 0 || r.admission.hasAdmitted()) {
		r.failAdmission(r.notLeaderError())
	}
}

// failUncommittedWaiters fails the waiters for entries above the commit index with ErrUnknown.
func (r *replica) failUncommittedWaiters(commit raft.Index) {
	k := len(r.waiters)
	for k > r.waitersHead && r.waiters[k-1].Index > commit {
		k--
	}
	lost := r.waiters[k:]
	for i := range lost {
		r.answer(lost[i].Done, nil, apply.ErrLostLeadership)
	}
	clear(lost)
	r.waiters = r.waiters[:k]
	r.addUncommittedBytes(-r.uncommittedBytes)
	// The log may be shorter when this server leads again, so the old positions must be forgotten.
	r.uncommitted, r.lastProposalEnd = r.uncommitted[:0], 0
}

// releaseCommitted subtracts newly committed blocks from the uncommitted bytes.
func (r *replica) releaseCommitted(commit raft.Index) {
	k, bytes := 0, int64(0)
	for ; k < len(r.uncommitted) && r.uncommitted[k].next <= commit+1; k++ {
		bytes += r.uncommitted[k].bytes
		r.batching.commitTime.add(float64(r.now - r.uncommitted[k].appendedAt))
		r.shared.latency.replication.add(r.now - r.uncommitted[k].appendedAt)
	}
	if k > 0 {
		r.addUncommittedBytes(-bytes)
		r.uncommitted = append(r.uncommitted[:0], r.uncommitted[k:]...)
	}
}
