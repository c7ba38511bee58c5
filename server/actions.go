package server

import (
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// carry carries the Node's actions out, in the order in which their fields stand.
func (r *replica) carry(a *raft.Actions) {
	for i := range a.Traces {
		r.event(Event{Kind: EventTrace, Trace: a.Traces[i], Server: a.Traces[i].Server})
		if a.Traces[i].Kind == raft.TraceRefusedByPeer {
			r.tellRefusal(&a.Traces[i])
			r.tellRemoved()
		}
	}
	if a.Fault != nil {
		r.fail(a.Fault)
		return
	}
	r.releaseCommitted(a.Commit) // before new blocks are counted
	if a.Save.Seq != 0 {
		if r.carrySave(a); r.fence != nil {
			return
		}
	}
	r.snapshotOffered(&a.Save)
	if a.ChangeEnded != nil {
		r.changeEnded(a.ChangeEnded)
	}
	if a.TransferEnded != nil {
		r.resume = true
		r.transferEnded(a.TransferEnded)
	}
	was := r.role
	r.carryRole(a)
	for i := range a.Sends {
		r.carrySend(&a.Sends[i])
	}
	for i := range a.Fills {
		r.carryFill(a.Fills[i])
	}
	moved, left := r.commit != a.Commit, was == raft.RoleLeader && r.role != was
	r.commit = a.Commit
	if len(a.Reads) > 0 {
		r.carryReads(a.Reads)
	}
	if !a.Install.Snapshot.IsZero() {
		r.carryInstall(a.Install)
	}
	if a.Membership != nil {
		r.membership = a.Membership.Membership
		r.event(Event{Kind: EventMembership, Index: a.Membership.Index})
	}
	news := a.Membership != nil || moved && len(r.orders.memberships) > 1
	if news {
		r.followMembership(a.Membership != nil)
		r.work.Members = r.members()
	}
	if news || left {
		r.tellRemoved()
	}
}

// carryRole answers those who wait for entries of a leadership that has ended. What is committed will still be executed.
func (r *replica) carryRole(a *raft.Actions) {
	for i := range r.fresh {
		r.fresh[i].Term = a.Term
	}
	r.waiters = append(r.waiters, r.fresh...) // before they are looked at: leadership may have ended in the turn that appended them
	clear(r.fresh)
	r.fresh = r.fresh[:0]
	lost := a.Role != raft.RoleLeader || a.Term != r.term
	if lost {
		r.dropWaiters(a.Commit)
	}
	if a.Role != r.role || a.Leader != r.leader || a.Term != r.term {
		if a.Role != r.role {
			r.event(Event{Kind: EventRole, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Leader != r.leader {
			r.event(Event{Kind: EventLeader, Term: a.Term, Role: a.Role, Server: a.Leader})
		}
		if a.Term != r.term {
			r.termEnded()
		}
		r.role, r.term, r.leader = a.Role, a.Term, a.Leader
	}
	if lost {
		r.dropOrders()
		if len(r.parked) > 0 {
			r.dropParked(r.notLeader())
		}
	}
}

// dropWaiters gives up on entries above the commit index.
func (r *replica) dropWaiters(commit raft.Index) {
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
	r.countOwn(-r.ownBytes)
	r.own, r.ownNext = r.own[:0], 0 // where they ended says nothing of a later leadership, whose log may be shorter
}

// releaseCommitted takes what a quorum has off the uncommitted bytes.
func (r *replica) releaseCommitted(commit raft.Index) {
	k, bytes := 0, int64(0)
	for ; k < len(r.own) && r.own[k].next <= commit+1; k++ {
		bytes += r.own[k].bytes
		r.batching.commit.add(float64(r.now - r.own[k].at))
		r.shared.latency.replication.add(r.now - r.own[k].at)
	}
	if k > 0 {
		r.countOwn(-bytes)
		r.own = append(r.own[:0], r.own[k:]...)
	}
}
