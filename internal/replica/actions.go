package replica

import "github.com/oarlock/oarlock/raft"

// performActions performs the Node's actions in the order of their fields.
func (r *Replica) performActions(a *raft.Actions) {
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
	r.inflight.releaseCommitted(a.Commit) // must run before the new blocks are counted
	if a.Save.Seq != 0 {
		r.saves.startJob(a)
		if r.stopErr != nil {
			return
		}
	}
	r.snapshots.checkOffered(a)
	if a.ChangeEnded != nil {
		r.changes.finish(a.ChangeEnded)
	}
	if a.TransferEnded != nil {
		r.proposals.resume()
		r.transfers.finish(a.TransferEnded)
	}
	was := r.role
	r.updateRole(a)
	for i := range a.Sends {
		r.saves.sendOrHold(&a.Sends[i])
	}
	for i := range a.Fills {
		r.startFillJob(a.Fills[i])
	}
	commitMoved := r.commit != a.Commit
	steppedDown := was == raft.RoleLeader && r.role != was
	r.commit = a.Commit
	if len(a.Reads) > 0 {
		r.reads.resolve(a.Reads)
	}
	if !a.Install.Snapshot.IsZero() {
		r.fetcher.startJob(a.Install)
	}
	if a.Membership != nil {
		r.membership = a.Membership.Membership
		r.upgrades.forgetFormerMembers()
		r.answers.updateMembers()
		r.lastBackup.sendAgain()
		r.emitEvent(Event{Kind: EventMembership, Index: a.Membership.Index})
	}
	mayHaveCommittedMembership := commitMoved && len(r.memberships) > 1
	membershipChanged := a.Membership != nil || mayHaveCommittedMembership
	if membershipChanged {
		r.updateMemberships(a.Membership != nil)
		r.work.Members = r.peerAddresses()
	}
	if membershipChanged || steppedDown {
		r.reportRemoval()
	}
}

// updateRole records the new role, term and leader. If this server has lost leadership, updateRole fails the calls that
// depended on it. Committed entries keep their waiters, because they will still be executed.
func (r *Replica) updateRole(a *raft.Actions) {
	// Add the new waiters before the check below, because leadership may have ended in the turn that appended their entries.
	r.inflight.acceptNew(a.Term)
	lost := a.Role != raft.RoleLeader || a.Term != r.term
	if lost {
		r.inflight.failUncommitted(a.Commit)
	}
	if a.Role != r.role || a.Leader != r.leader || a.Term != r.term {
		if a.Role != r.role {
			r.emitEvent(Event{Kind: EventRole, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Leader != r.leader {
			r.emitEvent(Event{Kind: EventLeader, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Term != r.term {
			r.saves.trimHeldSends()
		}
		r.role, r.term, r.leader = a.Role, a.Term, a.Leader
		r.upgrades.updateRole()
	}
	if lost {
		r.transfers.endDeferred()
		r.changes.failAll(errUnknownChange)
		r.transfers.endRunning()
		if len(r.proposals.parked) > 0 {
			r.proposals.failParked(r.notLeaderError())
		}
	}
	if a.Role != raft.RoleLeader && !r.admission.isEmpty() {
		r.admission.failAll(r.notLeaderError())
	}
}
