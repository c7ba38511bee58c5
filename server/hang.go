package server

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// applyBacklog tracks the work that the replica has passed to its state machine, in order to handle a hang.
type applyBacklog struct {
	applies      []*applyJob   // unfinished apply jobs, oldest first
	queries      []*queryJob   // unfinished query jobs, except stale reads
	nextReportAt time.Duration // when the hang is reported again; zero if there is no hang
	callsFailed  bool          // the calls that waited for the hung machine have been failed
}

// reportApplyProgress passes the state machine's progress to the Node. A turn calls it before it handles messages,
// because the responses carry the progress to the leader, and again after it has dispatched new work.
func (r *replica) reportApplyProgress(now time.Duration) {
	until := raft.Index(0)
	if len(r.backlog.applies) > 0 && !r.isHashing(now) {
		until = r.backlog.applies[0].batch.To - 1
	}
	r.node.Executing(now, r.applier.Applied(), until)
}

// hangReportIntervalMax is the longest interval between two reports of the same hang.
const hangReportIntervalMax = time.Minute

// reportHang reports a hung state machine. The first report comes after an election timeout, and another one each time
// the duration has doubled.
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
	duration := now - h.Since
	r.backlog.nextReportAt = now + min(duration, hangReportIntervalMax)
	text := r.hangError(h, duration)
	r.setProblem(r.hangProblemName(), text)
	r.emitEvent(Event{Kind: EventSlowApply, Index: h.Next, Elapsed: duration, Err: text})
}

// clearHang removes the hang from the server's status.
func (r *replica) clearHang() {
	r.backlog.callsFailed = false
	if r.backlog.nextReportAt != 0 {
		r.backlog.nextReportAt = 0
		r.setProblem(r.hangProblemName(), nil)
	}
}

// hangProblemName returns the name under which the server's status lists a hang.
func (r *replica) hangProblemName() string {
	return fmt.Sprintf("state machine of group %d", r.group.ID)
}

// hangError describes a hang and its effect on the group.
func (r *replica) hangError(h raft.Hang, duration time.Duration) error {
	text := fmt.Sprintf("the state machine has executed nothing for more than %v, entry %d is next: "+
		"a call into the state machine has not returned",
		duration.Round(time.Millisecond), h.Next)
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

// hangAndAdminDeadline returns the time of the next hang report or the next timeout of an admin request.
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

// failCallsOnHungMachine fails all calls that wait for a hung state machine, once this server is no longer the leader.
// The calls would otherwise wait for as long as the hang lasts, although another server can serve them. The apply queue
// still holds the calls, so each one is claimed before it is completed. Commands fail with ErrUnknown, and a client
// with a session gets the result from the next leader.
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
	for _, w := range r.waiters[r.waitersHead:] { // these entries are committed but not yet dispatched
		r.answer(w.Done, nil, errUnknownHung)
	}
	clear(r.waiters)
	r.waiters, r.waitersHead = r.waiters[:0], 0
	for _, j := range r.backlog.queries {
		for i := range j.allQueries {
			q := &j.allQueries[i]
			if why := r.hangRefusal(q); why != nil && claimAnswer(&q.claimed) {
				r.answer(q.done, nil, why)
			}
		}
	}
}
