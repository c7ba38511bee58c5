package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// applyBacklog is what a replica knows of how far its own state machine is with what it was given.
type applyBacklog struct {
	applies      []*applyJob   // that the apply lane has not given back, oldest first
	queries      []*queryJob   // the same of those that wait for the log
	nextReportAt time.Duration // when it is told again that the state machine hangs; zero: it does not
	callsFailed  bool          // those who wait for the state machine that hangs were answered
}

// reportApplyProgress tells the Node how far the state machine has come. It does so before messages are looked at, whose
// answers say it to the leader, and once more after there is new work.
func (r *replica) reportApplyProgress(now time.Duration) {
	until := raft.Index(0)
	if len(r.backlog.applies) > 0 {
		until = r.backlog.applies[0].batch.To - 1
	}
	r.node.Executing(now, r.applier.Applied(), until)
}

// hangReportIntervalMax is how long after one another, at most, it is told that a state machine still hangs.
const hangReportIntervalMax = time.Minute

// reportHang makes known that the state machine hangs while it does: at first after an election timeout, then each time
// that it has lasted twice as long.
func (r *replica) reportHang(now time.Duration) {
	h, hangs := r.node.Hung()
	if !hangs {
		r.clearHang()
		return
	}
	r.failCallsOnHungMachine()
	if now < r.backlog.nextReportAt {
		return
	}
	lasts := now - h.Since
	r.backlog.nextReportAt = now + min(lasts, hangReportIntervalMax)
	text := r.hangError(h, lasts)
	r.shared.problems.set(r.hangProblemName(), text) // the status of the server names it
	r.emitEvent(Event{Kind: EventSlowApply, Index: h.Next, Elapsed: lasts, Err: text})
}

// clearHang takes it back that the state machine hangs.
func (r *replica) clearHang() {
	r.backlog.callsFailed = false
	if r.backlog.nextReportAt != 0 {
		r.backlog.nextReportAt = 0
		r.shared.problems.set(r.hangProblemName(), nil)
	}
}

// hangProblemName is what the trouble is called in the status of the server.
func (r *replica) hangProblemName() string {
	return fmt.Sprintf("state machine of group %d", r.group.ID)
}

// hangError says what hangs and what that means for the group.
func (r *replica) hangError(h raft.Hang, lasts time.Duration) error {
	text := fmt.Sprintf("the state machine has executed nothing for more than %v, entry %d is next: "+
		"a call into the state machine has not returned",
		lasts.Round(time.Millisecond), h.Next)
	st := r.node.Status()
	switch {
	case st.Role != raft.RoleLeader || len(st.Membership.Voters) == 1:
	case st.Transferring:
		text += "; leadership is being transferred to a server that has executed the entry"
	default:
		text += "; no other server is known to have executed the entry, so this server stays leader and new commands are blocked"
	}
	return errors.New(text)
}

// hangAndAdminDeadline is when something is due here if nothing arrives before.
func (r *replica) hangAndAdminDeadline() time.Duration {
	at := raft.Never
	if r.backlog.nextReportAt > 0 {
		at = r.backlog.nextReportAt
	}
	for i := range r.admin.awaitingSuccessor {
		at = min(at, r.admin.awaitingSuccessor[i].deadline)
	}
	for i := range r.admin.awaitingLeader {
		at = min(at, r.admin.awaitingLeader[i].deadline)
	}
	return at
}

// Who waits for a state machine that hangs would wait as long as it does, although another server leads and answers.
// So a turn answers in the place of the apply lane. Each of them gets one answer: whoever takes it first gives it.

// failCallsOnHungMachine answers everybody who waits for this state machine, which hangs, once this server does not lead any more. The
// outcome of commands is unknown here; a client with a session finds it at the next leader.
func (r *replica) failCallsOnHungMachine() {
	if r.role == raft.RoleLeader {
		r.backlog.callsFailed = false
		return
	}
	if r.backlog.callsFailed {
		return
	}
	r.backlog.callsFailed = true
	for _, j := range r.backlog.applies {
		for i := range j.batch.Waiters {
			r.answer(&j.batch.Waiters[i], nil, errUnknownHung)
		}
	}
	for _, w := range r.waiters[r.waitersHead:] { // for what is committed, and was not given to the lane yet
		r.answer(w.Done, nil, errUnknownHung)
	}
	clear(r.waiters)
	r.waiters, r.waitersHead = r.waiters[:0], 0
	for _, j := range r.backlog.queries {
		for i := range j.allQueries {
			if q := &j.allQueries[i]; claimAnswer(&q.claimed) {
				r.answer(q.done, nil, fmt.Errorf("%w: the state machine is unresponsive", ErrBehind))
			}
		}
	}
}
