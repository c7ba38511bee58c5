package replica

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Nobody can tell a slow call into the state machine from one that never returns. So a leader transfers leadership once, which
// lets the writes continue, but the call itself runs to its end (design/consensus.md#slow-calls).

// hangWatch reports a state machine that does not return, and fails the calls that wait for it.
type hangWatch struct {
	basePart
	currentStep func() (Job, time.Duration) // of the apply queue; nil in the simulators
	handover    handover
	hungAt      time.Duration // the latest turn in which the state machine hung, or zero

	activation   raft.Index    // the latest entry that has changed the rules
	activationAt time.Duration // when a turn first saw it

	nextReportAt time.Duration // when the hang is reported again; zero if there is no hang
	callsFailed  bool          // the calls that waited for the hung machine have been failed
}

// handover is the latest transfer of leadership to this server. It is zero unless a slow call may come with it.
type handover struct {
	from     raft.ServerID
	at       time.Duration
	last     raft.Index    // the former leader's last entry
	behindAt time.Duration // when the former leader last reported that it had executed no later entry
}

// hangReportIntervalMax is the longest interval between two reports of the same hang.
const hangReportIntervalMax = time.Minute

func (w *hangWatch) step() jobStep {
	if w.currentStep == nil {
		return jobStep{}
	}
	j, began := w.currentStep()
	return jobStep{j, began}
}

// noteMessage records a transfer to this server, and for how long the former leader's state machine stays behind.
func (w *hangWatch) noteMessage(now time.Duration, m *raft.Message) {
	switch h := &w.handover; {
	case m.Type == raft.MessageTransferRequest && m.Term == w.r.term:
		*h = handover{}
		if w.r.lag.leaderStalls(now) || w.returnsAfterHang(now) {
			*h = handover{from: m.From, at: now, last: m.LastIndex, behindAt: now}
		}
	case m.Type == raft.MessageHeartbeatResponse && m.From == h.from && m.Applied <= h.last:
		// A witness, and a server without a usable state, report at most 1. A real hang is no reason to stay for ever.
		if m.Applied > 1 && now < h.at+StuckTimeoutsLong*w.r.group.ElectionTimeoutMax {
			h.behindAt = now
		}
	}
}

// returnsAfterHang reports whether this server's priority may fetch back the call for which it has given way.
func (w *hangWatch) returnsAfterHang(now time.Duration) bool {
	return w.r.group.Priority > 0 && w.hungAt != 0 && now < w.hungAt+StuckTimeoutsLong*w.r.group.ElectionTimeoutMax
}

// activationGrace is how long an activation may take before it counts as a hang.
const activationGrace = 30 * time.Second

// excusesActivation reports whether the state machine executes a change of the rules, or captures the snapshot after it,
// within activationGrace. All replicas do that at the same entry, so another leader would serve no sooner.
func (w *hangWatch) excusesActivation(now time.Duration) bool {
	r := w.r
	if at := r.applier.LastRulesChange(); at != w.activation {
		w.activation, w.activationAt = at, now
	}
	if w.activation <= r.snapshots.newestIndex || now >= w.activationAt+activationGrace {
		return false
	}
	_, captures := w.step().job.(*CaptureJob)
	return captures || r.applier.Migrating()
}

// judgeLeader keeps a leader from transferring leadership for a call that would follow it to the successor. After
// StuckTimeoutsLong, the call counts as a real hang.
func (w *hangWatch) judgeLeader(now time.Duration) {
	r := w.r
	if r.role != raft.RoleLeader || r.node.CanServe() {
		return
	}
	step := w.step()
	if w.followsLeadership(step) && now < step.began+StuckTimeoutsLong*r.group.ElectionTimeoutMax {
		r.node.ExcuseApplyLag(now)
	}
}

// followsLeadership reports whether the next leader would probably have to repeat a step.
func (w *hangWatch) followsLeadership(step jobStep) bool {
	switch j := step.job.(type) {
	case *QueryJob:
		if j.waiter.Load() { // It moves to each new leader, and runs there after each change.
			return true
		}
	case *CaptureJob, *syncJob, *admitJob, *funcJob:
	case *ApplyJob: // The successor has executed the entry, but the entry may only wait for a snapshot's lock.
		if !w.writesState() {
			return false
		}
	default:
		return false
	}
	// The former leader's call comes here while it still runs there, or soon afterwards.
	h := &w.handover
	return h.from != 0 && h.at <= step.began && step.began < h.behindAt+stuckTimeouts*w.r.timeoutMax()
}

// writesState reports whether the state machine has an open snapshot.
func (w *hangWatch) writesState() bool {
	return w.r.snapshots.running || w.r.snapshots.savingState || w.r.outgoing.hasOpenWork()
}

// turn reports a hung state machine. The first report comes after an election timeout, and another one each time
// the duration has doubled.
func (w *hangWatch) turn(now time.Duration) {
	h, hangs := w.r.node.Hung()
	if !hangs {
		w.end()
		return
	}
	w.hungAt = now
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
	step := w.step()
	if task := w.describeTask(step.job); task != "" {
		text += "; its task is to " + task
	}
	st := w.r.node.Status()
	switch {
	case st.Role != raft.RoleLeader || len(st.Membership.Voters) == 1:
	case st.Transferring:
		text += "; leadership is being transferred to a server that has executed the entry"
	case w.followsLeadership(step):
		text += "; the next leader would repeat the call, so this server stays leader for now and new commands are blocked"
	default:
		text += "; no other server is known to have executed the entry, so this server stays leader and new commands are blocked"
	}
	return errors.New(text)
}

// describeTask returns what a job of the apply queue asks of the state machine, or "" if that is not known.
func (w *hangWatch) describeTask(running Job) string {
	switch j := running.(type) {
	case *ApplyJob:
		if w.r.applier.Migrating() {
			return "migrate the state"
		}
		if w.writesState() {
			return "execute a command, which may wait for a snapshot that is being written"
		}
		return "execute a command"
	case *QueryJob:
		return "answer a query"
	case *CaptureJob:
		return "take a snapshot"
	case *syncJob:
		return "sync its storage"
	case *admitJob:
		return "admit a command"
	case *RestoreJob, *StreamRestoreJob, *rollbackJob:
		return "restore a snapshot"
	case *funcJob:
		return j.what
	}
	return ""
}

// failCalls fails all calls that wait for a hung state machine, once this server is no longer the leader.
// The calls would otherwise wait for as long as the hang lasts, although another server can serve them. The apply queue
// still holds the calls, so each one is claimed before it is completed. Commands fail with ErrUnknown, and a client
// with a session gets the result from the next leader. A running query is left to queryTrials, because it may be as slow everywhere.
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
	r.reads.failDispatched(func(q *Query) error {
		if atomic.LoadUint32(&q.running) != 0 {
			return nil
		}
		return r.lag.hangRefusal(q)
	})
}

// jobStep is one step of a job. The job may be running, so only its constant fields may be read.
type jobStep struct {
	job   Job // nil if there is no step
	began time.Duration
}
