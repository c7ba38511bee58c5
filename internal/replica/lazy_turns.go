package replica

import (
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// With commands spread over many groups, nearly every input gets a turn of its own, and turns take most of the processor
// time. Some inputs change nothing that a caller waits for. While other groups are queued for a turn, such inputs trigger
// no turn, provided that a later turn is certain to handle them.

// lazyInputs records which inputs of a group may wait for a later turn. Each turn clears the fields before it drains
// the inbox, and sets them at its end. A goroutine that adds an input and then finds a field set can therefore rely on
// a later turn to handle that input.
type lazyInputs struct {
	kinds   atomic.Uint32
	settled atomic.Uint64 // the leader's last entry, if it is committed and a heartbeat is due soon; otherwise 0
}

// The bits of lazyInputs.kinds.
const (
	lazyApplies  = 1 << iota // finished apply jobs may wait: the end of a running save will cause a turn
	lazyAnswered             // a leader's finished apply jobs may wait if they have answered all their callers
	lazyUntilAck             // a leader's finished saves and heartbeat responses may wait until a follower acknowledges
)

func (l *lazyInputs) clear() {
	if l.kinds.Load() != 0 {
		l.kinds.Store(0)
	}
	if l.settled.Load() != 0 {
		l.settled.Store(0)
	}
}

// allow sets the fields at the end of a turn. It skips zero values, which clear has already stored.
func (l *lazyInputs) allow(kinds uint32, settled raft.Index) {
	if settled != 0 {
		l.settled.Store(uint64(settled))
	}
	if kinds != 0 {
		l.kinds.Store(kinds)
	}
}

// inputsThatMayWait computes the values for lazyInputs at the end of a turn. at is the replica's next deadline.
func (r *Replica) inputsThatMayWait(at time.Duration) (kinds uint32, settled raft.Index) {
	if r.stopErr != nil || !r.shared.logBudget.several.Load() {
		return 0, 0
	}
	dispatched := r.nextToApply > r.commit // no entries wait for space in the apply queue
	if len(r.saves.pending) > 0 && dispatched {
		kinds = lazyApplies
	}
	switch {
	case r.role != raft.RoleLeader || at > r.now+r.node.HeartbeatGapMax() || r.quiet.bonded:
		// Only the heartbeats of a leader that is awake guarantee another turn soon.
	case len(r.changes.requests)+len(r.transfers.running)+len(r.transfers.awaitingSuccessor)+len(r.reads.unconfirmed) > 0:
		// Any response of a follower may let one of these calls continue.
	case r.commit+1 == r.tail.Next: // The whole log is committed.
		settled = r.commit
		if dispatched && r.isOnlyExecuting() {
			kinds |= lazyAnswered
		}
	case dispatched && r.awaitsOnlyAcknowledgement():
		kinds |= lazyUntilAck
	}
	return kinds, settled
}

// awaitsOnlyAcknowledgement reports whether this leader can do nothing with a finished save until a follower acknowledges.
func (r *Replica) awaitsOnlyAcknowledgement() bool {
	// The followers can commit entries that the leader has not saved. Their execution or a snapshot may wait for that save.
	committedEntriesAwaitSave := r.commit >= r.tail.SavedEnd
	messagesAwaitSave := len(r.saves.heldSends) > 0
	return !committedEntriesAwaitSave && !messagesAwaitSave && r.node.AwaitsAcknowledgement()
}

// isOnlyExecuting reports whether this leader can postpone handling its finished apply jobs, because no call depends on them.
func (r *Replica) isOnlyExecuting() bool {
	// Held proposals, waiting queries, readers of the feed and a wanted snapshot may all wait for these entries.
	if r.Holds() || r.wantsCommits() || r.snapshots.isWanted() {
		return false
	}
	waitingCalls := len(r.reads.confirmed) + len(r.admission.waiting) + len(r.admission.checking) + len(r.upgrades.leader.requests)
	return r.upgrades.isCaughtUpLeader() && waitingCalls == 0
}

// LazyKinds returns the bits of lazyInputs.kinds that allow a finished job to wait for a later turn. Call it before
// adding the job to the inbox, because a turn may then reuse the job.
func LazyKinds(j Job) uint32 {
	switch j := j.(type) {
	case *ApplyJob:
		b := &j.batch
		if b.Recording != nil { // Callers wait for the comparison of its outcomes.
			return 0
		}
		hasNewsForReplica := j.err != nil || j.hasTimer || b.Superseded
		answersEveryEntry := len(b.Waiters) == int(b.To-b.From)
		if !hasNewsForReplica && answersEveryEntry && j.bytes <= smallBatchBytes {
			return lazyApplies | lazyAnswered
		}
		return lazyApplies
	case *SaveJob:
		if j.err == nil && j.update.Snapshot == nil {
			return lazyUntilAck
		}
	}
	return 0
}

// JobCanWait reports whether a later turn is certain to handle a finished job that is already in the inbox. kinds is
// the job's result of lazyKinds.
func (v *View) JobCanWait(kinds uint32) bool { return v.lazy.kinds.Load()&kinds != 0 }

// isAcknowledgement reports whether a message may be a follower's acknowledgement that arrives after the commit.
func isAcknowledgement(m *raft.Message) bool {
	needsReaction := m.Reject || m.WantSnapshot
	return m.Type == raft.MessageAppendResponse && !needsReaction && m.Match != 0
}

// MessageCanWait reports whether a later turn is certain to handle a message that is already in the inbox.
func (v *View) MessageCanWait(m *raft.Message) bool {
	if m.Type == raft.MessageHeartbeatResponse {
		return v.lazy.kinds.Load()&lazyUntilAck != 0
	}
	return isAcknowledgement(m) && uint64(m.Match) == v.lazy.settled.Load()
}
