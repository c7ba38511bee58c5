package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// readiness is what a replica knows of how far its own state machine is with what it was given.
type readiness struct {
	applies   []*applyJob   // that the apply lane has not given back, oldest first
	queries   []*queryJob   // the same of those that wait for the log
	tellAt    time.Duration // when it is told again that the state machine hangs; zero: it does not
	abandoned bool          // those who wait for the state machine that hangs were answered
}

// watchMachine tells the Node how far the state machine has come. It does so before messages are looked at, whose
// answers say it to the leader, and once more after there is new work.
func (r *replica) watchMachine(now time.Duration) {
	until := raft.Index(0)
	if len(r.readiness.applies) > 0 {
		until = r.readiness.applies[0].batch.To - 1
	}
	r.node.Executing(now, r.apply.Applied(), until)
}

// hangRepeatMax is how long after one another, at most, it is told that a state machine still hangs.
const hangRepeatMax = time.Minute

// tellHang makes known that the state machine hangs while it does: at first after an election timeout, then each time
// that it has lasted twice as long.
func (r *replica) tellHang(now time.Duration) {
	h, hangs := r.node.Hung()
	if !hangs {
		r.hangEnded()
		return
	}
	r.abandon()
	if now < r.readiness.tellAt {
		return
	}
	lasts := now - h.Since
	r.readiness.tellAt = now + min(lasts, hangRepeatMax)
	text := r.hangText(h, lasts)
	r.shared.troubles.set(r.hangName(), text) // the status of the server names it
	r.event(Event{Kind: EventSlowApply, Index: h.Next, Elapsed: lasts, Err: text})
}

// hangEnded takes it back that the state machine hangs.
func (r *replica) hangEnded() {
	r.readiness.abandoned = false
	if r.readiness.tellAt != 0 {
		r.readiness.tellAt = 0
		r.shared.troubles.set(r.hangName(), nil)
	}
}

// hangName is what the trouble is called in the status of the server.
func (r *replica) hangName() string { return fmt.Sprintf("state machine of group %d", r.group.ID) }

// hangText says what hangs and what that means for the group.
func (r *replica) hangText(h raft.Hang, lasts time.Duration) error {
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

// readinessDeadline is when something is due here if nothing arrives before.
func (r *replica) readinessDeadline() time.Duration {
	at := raft.Never
	if r.readiness.tellAt > 0 {
		at = r.readiness.tellAt
	}
	for i := range r.orders.awaiting {
		at = min(at, r.orders.awaiting[i].by)
	}
	for i := range r.orders.leaving {
		at = min(at, r.orders.leaving[i].by)
	}
	return at
}

// Who waits for a state machine that hangs would wait as long as it does, although another server leads and answers.
// So a turn answers in the place of the apply lane. Each of them gets one answer: whoever takes it first gives it.

// abandon answers everybody who waits for this state machine, which hangs, once this server does not lead any more. The
// outcome of commands is unknown here; a client with a session finds it at the next leader.
func (r *replica) abandon() {
	if r.role == raft.RoleLeader {
		r.readiness.abandoned = false
		return
	}
	if r.readiness.abandoned {
		return
	}
	r.readiness.abandoned = true
	for _, j := range r.readiness.applies {
		for i := range j.batch.Waiters {
			r.answer(&j.batch.Waiters[i], nil, errUnknownHung)
		}
	}
	for _, w := range r.waiters[r.waitersHead:] { // for what is committed, and was not given to the lane yet
		r.answer(w.Done, nil, errUnknownHung)
	}
	clear(r.waiters)
	r.waiters, r.waitersHead = r.waiters[:0], 0
	for _, j := range r.readiness.queries {
		for i := range j.memory {
			if q := &j.memory[i]; take(&q.taken) {
				r.answer(q.done, nil, fmt.Errorf("%w: the state machine is unresponsive", ErrBehind))
			}
		}
	}
}
