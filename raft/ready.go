package raft

import "time"

// A leader answers what its state machine has executed, and a restarted server has the log long before its state
// machine has executed it. So leadership goes to a server whose state machine is close to the leader's commit index.
// What "close" means is measured in time, because entries and bytes say nothing about it: a server is ready if it has
// executed everything that was committed an election timeout ago. Under a steady load every follower is thousands of
// entries behind and ready all the same; a restarted one is not, before it is level.
//
// Readiness orders successors and delays a candidacy once. It never refuses a vote or a pre-vote: the only server with
// the complete log may be one that is behind.

// execution is how far the own state machine has come in what it was given.
type execution struct {
	through Index         // the last entry that it has executed
	until   Index         // the last entry of the job that it is at; not above through: it has nothing to do
	movedAt time.Duration // when through last grew, or a job came after there was none
	excused bool          // movedAt began again after a pause, and neither has happened since
}

// Executing tells the Node how far the state machine is. through is the last executed entry. until is the last entry of
// the oldest unfinished batch; if the state machine is idle, until must not exceed through. If Executing is never
// called, the Node relies on Applied alone.
func (n *Node) Executing(now time.Duration, through, until Index) {
	if !n.input(now) {
		return
	}
	e := &n.execution
	if through != e.through || e.until <= e.through {
		e.movedAt, e.excused = n.clock.now, false
	}
	e.through, e.until = through, until
	if n.clock.wake != 0 {
		n.clock.wake = n.Deadline() // it may be told at the end of a turn
	}
}

// Hang describes a state machine that makes no progress.
type Hang struct {
	Next  Index         // the first entry that it has not executed; zero: it does not hang
	Until Index         // the last entry of the stuck batch; a server that has applied it is past the stuck command
	Since time.Duration // when it last executed something
}

// Hung reports a state machine that has work but has executed nothing for longer than ElectionTimeoutMax. A pause of
// the whole process does not count.
func (n *Node) Hung() (h Hang, hangs bool) {
	e := &n.execution
	if e.until <= e.through || n.clock.now-e.movedAt < n.config.ElectionTimeoutMax {
		return h, false
	}
	return Hang{Next: e.through + 1, Until: e.until, Since: e.movedAt}, true
}

// hangDeadline is when the state machine will count as hanging, unless it gets on.
func (n *Node) hangDeadline() time.Duration {
	e := &n.execution
	if e.until <= e.through || n.clock.now-e.movedAt >= n.config.ElectionTimeoutMax {
		return Never
	}
	return e.movedAt + n.config.ElectionTimeoutMax
}

// executed is the last entry that the state machine has executed. While it is being restored it has executed nothing
// that counts.
func (n *Node) executed() Index {
	if n.election.restoring || n.election.needSnapshot {
		return 0
	}
	return max(n.applied, n.execution.through)
}

// saysExecuted is what a follower tells its leader of that: at least 1, because zero means that the sender's version
// does not say it.
func (n *Node) saysExecuted() Index { return max(1, n.executed()) }

// commitMarks remember where the commit index stood an election timeout ago.
type commitMarks struct {
	old   Index // at least ElectionTimeoutMin ago, and at most twice that
	new   Index
	newAt time.Duration
}

// markCommit is called in each turn of a leader.
func (n *Node) markCommit() {
	m := &n.lead.marks
	if now := n.clock.now; now-m.newAt >= n.config.ElectionTimeoutMin {
		m.old, m.new, m.newAt = m.new, n.commit, now
	}
}

// ready reports whether a member's state machine is close to the commit index. Of a server whose version does not say
// how far it is that is not known, and it is treated as if it were.
func (n *Node) ready(p *progress) bool { return p.applied == 0 || p.applied >= n.lead.marks.old }

// Successor returns the server that TransferLeadership would choose now for the same argument, or zero if no server can
// take over. ready reports whether that server's state machine is close enough to the commit index to serve clients at
// once.
func (n *Node) Successor(to ServerID) (id ServerID, ready bool) {
	if n.role != RoleLeader {
		return 0, false
	}
	p := n.best(nil)
	if to != 0 {
		if p = n.successor(to); p != nil && !n.hears(p.member) {
			p = nil
		}
	}
	if p == nil {
		return 0, false
	}
	return p.member.ID, n.ready(p)
}

// Answers reports whether this leader can serve clients: its state machine is not hung, and has executed all entries
// from earlier terms.
func (n *Node) Answers() bool {
	_, hangs := n.Hung()
	return n.role == RoleLeader && !hangs && n.ownTermCommitted() && n.executed() >= n.lead.noop
}

// relieve begins a transfer by a leader that cannot answer, to a server that can: one that is past the entry at which
// this state machine hangs, or that has executed everything from before this term while this one still has not. Servers
// that do not say how far they are do not count. If there is none the leader stays: an entry may hang everywhere, and
// leadership would go round for ever.
func (n *Node) relieve() {
	now, l := n.clock.now, &n.lead
	hang, hangs := n.Hung()
	past, reason := hang.Until, "its state machine hangs"
	switch {
	case now < l.relieveAt || !n.ownTermCommitted():
		return
	case hangs:
	case n.executed() >= l.noop || now-l.electedAt < n.relievePatience():
		return
	default:
		past, reason = l.noop, "its state machine is behind"
	}
	if n.bestPast(nil, past) == nil {
		return
	}
	if !hangs {
		n.preference.handed, n.preference.handedAt = true, now
	}
	n.beginTransfer(transfer{past: past, reason: reason})
}

// relievePatience is how long a new leader has to come to its own first entry before it looks for somebody who has. If
// leadership keeps coming back it has longer, as with priorities.
func (n *Node) relievePatience() time.Duration {
	if n.preference.vain > 0 {
		return n.priorityWait()
	}
	return n.config.ElectionTimeoutMin
}

// letsOthersFirst puts a candidacy off, once for each leader that is lost and by one election timeout, if this state
// machine has much to execute: more than it has executed while the last timeout ran, so that it would not be ready when
// that was over once more.
func (n *Node) letsOthersFirst(now time.Duration) bool {
	e := &n.election
	executed, known := n.executed(), max(n.commit, e.commitHeard)
	done := executed - min(executed, e.executed)
	if e.delayed || len(n.membership().Voters) == 1 || known <= executed+done {
		return false
	}
	n.restartElectionTimer(now)
	e.delayed = true
	n.trace(Trace{Kind: TraceDelayed, Index: executed})
	return true
}
