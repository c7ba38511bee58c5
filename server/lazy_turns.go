package server

import (
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// With commands spread over many groups, nearly every input gets a turn of its own, and turns take most of the processor
// time. Two kinds of input change nothing that a caller waits for. While other groups are queued, they wait for a turn
// that is certain to come.

// lazyInputs says which inputs of a group may wait. A turn clears it before it drains the inbox, and sets it at its end.
// So whoever adds an input and then finds it set knows that another turn will drain the inbox.
type lazyInputs struct {
	applies atomic.Bool   // a save is running, and its end causes a turn
	settled atomic.Uint64 // the leader's last entry, if it is committed and a heartbeat is due soon; otherwise 0
}

func (l *lazyInputs) clear() {
	if l.applies.Load() || l.settled.Load() != 0 {
		l.applies.Store(false)
		l.settled.Store(0)
	}
}

// allowLazyInputs runs at the end of a turn whose next deadline is at.
func (g *group) allowLazyInputs(at time.Duration) {
	r := g.replica
	if r.stopErr != nil || !r.shared.logBudget.several.Load() {
		return
	}
	if len(r.saves.pending) > 0 && r.nextToApply > r.commit { // no entries wait for space in the apply queue
		g.lazy.applies.Store(true)
	}
	a := &r.admin
	if r.role == raft.RoleLeader && r.commit+1 == r.tail.next && at <= r.now+r.group.HeartbeatInterval && !r.quiet.bonded &&
		len(a.changes)+len(a.transfers)+len(a.awaitingSuccessor)+len(r.unconfirmedReads) == 0 {
		g.lazy.settled.Store(uint64(r.commit))
	}
}

// jobCanWait reports whether a finished job, which is already in the inbox, needs no turn of its own.
func (g *group) jobCanWait(j job) bool {
	_, applies := j.(*applyJob)
	return applies && g.lazy.applies.Load() && g.s.scheduler.hasBacklog.Load()
}

// isAcknowledgement reports whether a message may be a follower's acknowledgement that arrives after the commit.
func isAcknowledgement(m *raft.Message) bool {
	return m.Type == raft.MessageAppendResponse && !m.Reject && !m.WantSnapshot && m.Match != 0
}

// messageCanWait is like jobCanWait for a message.
func (g *group) messageCanWait(m *raft.Message) bool {
	return isAcknowledgement(m) && uint64(m.Match) == g.lazy.settled.Load() && g.s.scheduler.hasBacklog.Load()
}
