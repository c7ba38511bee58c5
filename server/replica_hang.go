package server

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// hangWatch reports a state machine that does not return, and fails the calls that wait for it.
type hangWatch struct {
	basePart
	nextReportAt time.Duration // when the hang is reported again; zero if there is no hang
	callsFailed  bool          // the calls that waited for the hung machine have been failed
}

// hangReportIntervalMax is the longest interval between two reports of the same hang.
const hangReportIntervalMax = time.Minute

// turn reports a hung state machine. The first report comes after an election timeout, and another one each time
// the duration has doubled.
func (w *hangWatch) turn(now time.Duration) {
	h, hangs := w.r.node.Hung()
	if !hangs {
		w.end()
		return
	}
	w.failCalls()
	if now < w.nextReportAt {
		return
	}
	duration := now - h.Since
	w.nextReportAt = now + min(duration, hangReportIntervalMax)
	text := w.describe(h, duration)
	w.r.setProblem(w.problemName(), text)
	w.r.emitEvent(Event{Kind: EventSlowApply, Index: h.Next, Elapsed: duration, Err: text})
}

// end removes the hang from the server's status.
func (w *hangWatch) end() {
	w.callsFailed = false
	if w.nextReportAt != 0 {
		w.nextReportAt = 0
		w.r.setProblem(w.problemName(), nil)
	}
}

func (w *hangWatch) deadline() time.Duration { return cmp.Or(w.nextReportAt, raft.Never) }

func (w *hangWatch) stop(error) { w.end() }

// problemName returns the name under which the server's status lists a hang.
func (w *hangWatch) problemName() string {
	return fmt.Sprintf("state machine of group %d", w.r.group.ID)
}

// describe describes a hang and its effect on the group.
func (w *hangWatch) describe(h raft.Hang, duration time.Duration) error {
	text := fmt.Sprintf("the state machine has executed nothing for more than %v, entry %d is next: "+
		"a call into the state machine has not returned",
		duration.Round(time.Millisecond), h.Next)
	st := w.r.node.Status()
	switch {
	case st.Role != raft.RoleLeader || len(st.Membership.Voters) == 1:
	case st.Transferring:
		text += "; leadership is being transferred to a server that has executed the entry"
	default:
		text += "; no other server is known to have executed the entry, so this server stays leader and new commands are blocked"
	}
	return errors.New(text)
}

// failCalls fails all calls that wait for a hung state machine, once this server is no longer the leader.
// The calls would otherwise wait for as long as the hang lasts, although another server can serve them. The apply queue
// still holds the calls, so each one is claimed before it is completed. Commands fail with ErrUnknown, and a client
// with a session gets the result from the next leader.
func (w *hangWatch) failCalls() {
	r := w.r
	if r.role == raft.RoleLeader {
		w.callsFailed = false
		return
	}
	if w.callsFailed {
		return
	}
	w.callsFailed = true
	r.execution.failCalls(errUnknownHung)
	r.reads.failDispatched(r.lag.hangRefusal)
}
