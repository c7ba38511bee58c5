package engine

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// checkLeadershipEvents checks the changes of membership and leadership in a turn.
func (o *groupOracle) checkLeadershipEvents(r *replica, st *replicaState, work *core.Work) {
	for i := range work.Events {
		switch e := &work.Events[i]; e.Kind {
		case server.EventTrace:
			o.world.countTransferTrace(&e.Trace)
		case server.EventTransferEnded:
			o.checkTransferResult(r, st, e)
		case server.EventRemoved:
			o.world.countSituation(sawRemovalLearned)
		}
	}
	if st.role == raft.RoleLeader && r.seen.role != raft.RoleLeader {
		o.notifyLeaderWaiters()
		o.checkOtherLeases(r, st.term)
		for _, h := range o.world.hosts {
			if h.up && h != r.host && h.replicas[o.group-1].pendingRestores > 0 {
				o.world.countSituation(sawSlowRestore)
			}
		}
		if r.pendingRestores > 0 {
			o.world.fail(checkRestoredBeforeElected, "server %v group %d was elected in term %d while its state machine was being restored", r.host, o.group, st.term)
		}
	}
	o.triggerStageFault(r, st)
	o.startDuplicateIDScenario(r, st)
}

func (w *world) countTransferTrace(t *raft.Trace) {
	w.countHangTrace(t)
	switch {
	case t.Kind == raft.TraceTransfer && t.Reason == "the successor has a higher priority":
		w.countSituation(sawPriority)
	case t.Kind == raft.TraceTransfer && t.Reason == "the leader's disk does not respond":
		w.countSituation(sawHungLeader)
	}
}

// checkTransferResult checks that the reported result of a requested leadership transfer is true.
func (o *groupOracle) checkTransferResult(r *replica, st *replicaState, e *server.Event) {
	leads := st.role == raft.RoleLeader && st.term == r.seen.term
	switch {
	case e.Err == nil && st.term == r.seen.term:
		o.world.fail(checkTransfer, "server %v group %d reports that it has transferred leadership, but is %s of the same term %d", r.host, o.group, st.role, st.term)
	case e.Err == nil:
		o.world.countSituation(sawTransferred)
	case errors.Is(e.Err, server.ErrUnknown) && leads:
		o.world.fail(checkTransfer, "server %v group %d reports that it is not leader any more, but is leader in term %d", r.host, o.group, st.term)
	case errors.Is(e.Err, server.ErrUnknown):
	case !leads:
		o.world.fail(checkTransfer, "server %v group %d reports that it is still leader, but is %s of term %d", r.host, o.group, st.role, st.term)
	default:
		o.world.countSituation(sawTransferTimeout)
	}
}

// nonVoterStepsDown checks that a leader steps down within two election timeouts after the commit of a membership in
// which it is not a voter.
func nonVoterStepsDown(r *replica, st *replicaState) error {
	out := st.role == raft.RoleLeader && !st.membership.Changing() && st.membershipIndex <= st.commit && !r.host.isAmong(st.membership.Voters)
	if !out {
		r.nonVoterLeaderSince = 0
		return nil
	}
	now := r.host.localTime()
	if r.nonVoterLeaderSince == 0 {
		r.nonVoterLeaderSince = now
	}
	if d := now - r.nonVoterLeaderSince; d > 2*r.host.world.plan.longestTimeout() {
		return fmt.Errorf("the server is still leader although %v has passed since the commit of a membership that excludes it", d)
	}
	return nil
}

// hungLeaderStepsDown checks that a leader whose saves do not complete transfers leadership or steps down.
func hungLeaderStepsDown(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || r.savesInFlight == 0 {
		r.saveWaitTimeout = 0
		return nil
	}
	r.saveWaitTimeout = max(r.saveWaitTimeout, st.raisedTimeout) // A fault may have made the earlier saves slow.
	// A single voter stays leader, because no other server can take over. Among witnesses, that may be true of any leader.
	if len(st.membership.Voters) == 1 || r.host.world.plan.hasWitnesses() {
		r.saveWaitSince = r.host.localTime()
	}
	if d := r.host.localTime() - r.saveWaitSince; d > 3*max(r.host.world.plan.longestTimeout(), r.saveWaitTimeout) {
		return fmt.Errorf("the server is still leader, although none of its disk writes has completed for %v", d)
	}
	return nil
}

// checkOtherLeases checks that no other server has a valid lease, by its own clock, when a new leader is elected.
// Paused servers are exempt, because they cannot answer reads.
func (o *groupOracle) checkOtherLeases(elected *replica, term raft.Term) {
	w := o.world
	for _, h := range w.hosts {
		if !h.up || h == elected.host || h.pausedUntil > w.now {
			continue
		}
		switch s := &h.replicas[o.group-1].seen; {
		// Allow a lease of a later term, because a paused candidate may be elected in a term that is already over.
		case !s.lease || s.stopped || s.term > term || h.localTime() >= s.leaseEnd:
		case w.plan.Drifts:
			w.countSituation(sawLeaseOvertaken)
		default:
			w.fail(checkLease, "server %v group %d was elected in term %d, but server %v, leader of term %d, has a lease for another %v",
				elected.host, o.group, term, h, s.term, s.leaseEnd-h.localTime())
		}
	}
}

// leaseHolds checks that no later term has a leader while this leader has a lease, provided that the clocks stay within
// the drift bound.
func leaseHolds(r *replica, st *replicaState) error {
	o := r.oracle
	// st.lease dates from the replica's last input, so the lease may have expired since.
	if !st.lease || r.host.localTime() >= st.leaseEnd || o.world.plan.Drifts {
		return nil
	}
	if !r.seen.lease {
		o.world.countSituation(sawLease)
	}
	if o.termMax > st.term {
		return fmt.Errorf("the server is leader of term %d with a lease, but server %v is leader of term %d", st.term, o.world.hosts[o.leaders[o.termMax]-1], o.termMax)
	}
	return leaseEndsBeforePromises(r, st)
}

// leaseEndsBeforePromises checks that a lease would also hold if the voters' clocks ran as fast as the drift bound
// allows. Their promises have already begun, and last for ElectionTimeoutMin on those clocks.
func leaseEndsBeforePromises(r *replica, st *replicaState) error {
	p := r.host.world.plan
	promised := time.Duration(float64(p.ElectionTimeoutMin) / (1 + float64(p.ClockDriftPPM)/1e6))
	if left := st.leaseEnd - r.host.localTime(); left > promised && len(st.membership.Voters) > 1 {
		return fmt.Errorf("the server has a lease for another %v, but voters with faster clocks may elect another leader after %v", left, promised)
	}
	return nil
}

// countInterruptedChanges counts the membership changes and transfers that a crash interrupts, for coverage.
func (h *host) countInterruptedChanges() {
	w := h.world
	for g, r := range h.replicas {
		switch m := r.seen.membership; {
		case r.seen.role != raft.RoleLeader:
		case m.Joint():
			w.countSituation(sawCrashInJoint)
		case m.Changing():
			w.countSituation(sawCrashInCatchUp)
		}
		if l := w.claimedLeader(g); l != nil && l != r && l.core.Err() == nil {
			if s := l.core.Status(); s.Transferring && s.Successor == h.id {
				w.countSituation(sawSuccessorCrashed)
			}
		}
	}
}

// checkChangeProgress is called when a leader appends a membership. It counts situations for coverage, and checks that
// new voters have caught up.
func (o *groupOracle) checkChangeProgress(r *replica, st *replicaState, was, now raft.MembershipAt) {
	w := o.world
	if began, _, ok := r.log.requested.entryAt(was.Index); ok && was.Membership.Changing() && began != st.term {
		w.countSituation(sawChangeInherited)
	}
	m := now.Membership
	if !m.Changing() && was.Membership.Joint() && !r.host.isAmong(m.Voters) {
		w.countSituation(sawLeaderLeft)
	}
	if !m.Joint() {
		return
	}
	for _, v := range m.Voters {
		h := w.hostOf(v)
		if h.isAmong(m.Outgoing) || h == r.host {
			continue
		}
		if h.installedAsNonVoter {
			w.countSituation(sawPromotedAfterSnapshot)
		}
		if disk := &o.logs[h.number-1].durable; h.isUndamaged() && disk.next() <= was.Index {
			w.fail(checkCaughtUp, "server %v group %d makes server %v a voter, although the new voter's log ends at %d, before entry %d, at which the change began", r.host, o.group, h, disk.next()-1, was.Index)
		}
	}
	for _, v := range m.Outgoing {
		if h := w.hostOf(v); !h.isAmong(m.Voters) && slices.ContainsFunc(m.Voters, func(n raft.Member) bool { return n.ID == v.ID }) {
			w.countSituation(sawReplaced)
		}
	}
}

// countRefusedChange counts the reason why a membership change was refused, for coverage.
func (w *world) countRefusedChange(err error) {
	switch {
	case errors.Is(err, server.ErrChangeUnsafe):
		w.countSituation(sawChangeUnsafe)
	case errors.Is(err, server.ErrChangeOpen):
		w.countSituation(sawChangeOpen)
	case errors.Is(err, server.ErrChangeMoved):
		w.countSituation(sawChangeMoved)
	case errors.Is(err, server.ErrUnknown):
		w.countSituation(sawChangeUnknown)
	}
}

// wrongRemovalStatus names a removed server that does not report its removal, or a member that reports one. It returns
// "" if there is none.
func (w *world) wrongRemovalStatus() string {
	for g, o := range w.oracle.groups {
		for _, h := range w.hosts {
			if h.up && h.damage == nil && w.isMember(g, h) && h.replicas[g].core.Status().Removed {
				return sprintf("group %d: server %v is a member, but reports that it was removed", o.group, h)
			}
			if h.up && h.hasIntactStore() && w.isMember(g, h) &&
				strings.HasSuffix(h.replicas[g].core.Status().Refusal, raft.RefusalNotBootstrapped.String()) {
				return sprintf("group %d: server %v is a member, but still reports that a new server has refused it", o.group, h)
			}
			if !h.up || h.damage != nil || h.formatCount > 1 || w.isMember(g, h) || !o.wasMember(h) || o.logs[h.number-1].requested.hard.Lost {
				continue
			}
			st := h.replicas[g].core.Status()
			asks := slices.Concat(st.Status.Membership.Voters, st.Status.Membership.Outgoing)
			canTell := func(v raft.Member) bool { return w.isMember(g, w.hostOf(v)) && w.hostOf(v).formatCount == 1 }
			if !slices.ContainsFunc(asks, canTell) {
				// Exempt this server, because nobody may be able to notify it. The voters that it knows were removed
				// too and may know only of their own removal, or were wiped and know no membership.
				continue
			}
			switch st.Refused.Reason {
			// Also accept RefusalUnrecognizedStore, which a removed server gets if its id now belongs to another store.
			case raft.RefusalRemoved, raft.RefusalUnrecognizedStore:
			default:
				return sprintf("group %d: server %v was removed, but uses the membership %s and reports %q", o.group, h, describeMembership(st.Status.Membership), st.Refusal)
			}
		}
	}
	return ""
}

// wasMember reports whether the server's own log lists it as a member and ends with a committed membership. A server
// whose addition was never committed does not count: the committed membership is older than the one in its log, so no
// server can notify it of a removal.
func (o *groupOracle) wasMember(h *host) bool {
	return o.wasCommitted(o.logs[h.number-1].requested.latestMembership()) && slices.ContainsFunc(o.logs[h.number-1].requested.memberships, func(at raft.MembershipAt) bool { return h.isAmong(at.Membership.Members()) })
}

// checkRemovedServersRestart restarts the servers that were removed from all groups, and checks that they cause no
// election.
func (w *world) checkRemovedServersRestart() {
	var left []*host
	for _, h := range w.hosts {
		if h.damage == nil && h.up && !slices.ContainsFunc(w.oracle.groups, func(o *groupOracle) bool { return w.isMember(int(o.group-1), h) }) {
			left = append(left, h)
		}
	}
	if len(left) == 0 {
		return
	}
	terms := make([]raft.Term, len(w.oracle.groups))
	for g := range w.oracle.groups {
		r := w.leaderOf(g)
		if r == nil {
			return
		}
		terms[g] = r.seen.term
	}
	for _, h := range left {
		w.traceBoth("server %v, which has left, starts again", h)
		h.crash(0)
	}
	w.runUntil(w.now + (cutOffTimeouts+settleTimeouts)*w.plan.ElectionTimeoutMax)
	w.countSituation(sawRemovedRestarted)
	for g, o := range w.oracle.groups {
		if r := w.leaderOf(g); w.failure == nil && (r == nil || r.seen.term != terms[g]) {
			w.fail(checkRemovedKeepTerm, "group %d: term %d has ended, although nothing happened except that removed servers started again", o.group, terms[g])
		}
	}
}
