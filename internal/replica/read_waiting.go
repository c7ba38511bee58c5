package replica

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Every query first runs as an ordinary read, so that queries that never wait have no extra cost. If the answer is "not
// yet", it is resubmitted as a waiting query, which needs a state no older than the one it first read
// (design/server.md#waiting).

// WaiterCounts describes the queries that wait on a replica (see statemachine.NotYet).
type WaiterCounts struct {
	Waiting  int64  // queries that wait now
	Wakeups  uint64 // times that a change has made a query run again
	Returned uint64 // queries failed for a retry elsewhere, because this server could not stay up to date
	Refused  uint64 // queries that were refused because of Options.WaitersMax
}

// WaitingRead wraps a waiting query in a read request, so that it first runs with the given consistency.
func WaitingRead(w *apply.WaitingQuery, c raft.Consistency, leaderOnly bool) Query {
	if c.Level == raft.Stale { // require entry 1, because a server that has executed nothing must not serve stale reads
		c, leaderOnly = raft.Consistency{Level: raft.Bounded, MinIndex: 1}, false
	}
	return Query{Body: w.Query(), Consistency: c, LeaderOnly: leaderOnly, Done: w}
}

// Wait queues a query like Inputs.Query, but the query waits until it has an answer. Calling cancel ends it with the
// given error. Only the simulators need it.
func (r *Replica) Wait(in *Inputs, q []byte, c raft.Consistency, leader bool, done Completion) (cancel func(why error)) {
	w := r.applier.Waiting().NewQuery(q, done)
	in.queries = append(in.queries, WaitingRead(w, c, leader))
	return func(why error) { w.Complete(nil, why) }
}

// refusedWith returns the error with which a query that may have waited is given back to its caller.
func (q *Query) refusedWith(why error) error {
	if w, waits := q.Done.(*apply.WaitingQuery); waits {
		return w.Returned(why)
	}
	return why
}

// isLocal reports whether the caller of a query runs in this process. A waiting query does not have InProcess set.
func (q *Query) isLocal() bool {
	if w, waits := q.Done.(*apply.WaitingQuery); waits {
		_, isLocal := w.Done().(interface{ InProcess() })
		return isLocal
	}
	return q.InProcess
}

// waitingQueries reruns waiting queries after a change. If the replica can no longer serve them, it gives them back: it
// fails them with an error that lets their callers continue on another server.
type waitingQueries struct {
	basePart
	jobQueued bool // a job that runs due queries is in the apply queue
	sliceSize int  // the maximum number of due queries that one job runs
	returning bool // the next turn must fail more waiting queries (see returnsPerTurn)

	heardAt time.Duration // when the latest heartbeat arrived
	// confirmed is the commit index in the latest heartbeat. It never exceeds the leader's match index for this server.
	confirmed raft.Index
	commit    raft.Index    // this server's commit index when the latest heartbeat arrived
	soundAt   time.Duration // when a heartbeat last showed that this replica was progressing or up to date
}

const (
	// Due queries run in slices of about wakeSliceTime. Entries that were committed meanwhile run between two slices.
	wakeSliceTime = 500 * time.Microsecond
	wakeSliceMin  = 1
	wakeSliceMax  = 1024
	// returnsPerTurn limits how many waiting queries one turn fails, to keep the event loop responsive.
	returnsPerTurn = 1024
)

// noteHeartbeat records what a heartbeat shows about this server's replication.
func (w *waitingQueries) noteHeartbeat(now time.Duration, m *raft.Message) {
	r := w.r
	if m.Term < r.term {
		return
	}
	r.lag.noteLeaderProgress(now, m.Applied)
	// The leader limits m.Commit to what this server has acknowledged, so only m.Applied shows entries that the log lacks.
	upToDate := m.Commit == r.tail.Next-1 && m.Applied <= m.Commit
	if m.Commit != w.confirmed || r.commit != w.commit || upToDate {
		w.soundAt = now
	}
	w.heardAt, w.confirmed, w.commit = now, m.Commit, r.commit
}

// noteBeat treats a beat from the leader as a heartbeat that shows this replica to be up to date.
func (w *waitingQueries) noteBeat(at time.Duration) {
	w.heardAt = max(w.heardAt, at)
	w.soundAt = w.heardAt
}

// noteCongestion records that the leader's heartbeats wait behind entries or a snapshot.
func (w *waitingQueries) noteCongestion(at time.Duration) { w.heardAt = max(w.heardAt, at) }

var (
	errLeaderSilent = fmt.Errorf("%w: this server has lost contact with the leader", wire.ErrNoLeader)
	errNotFollowing = fmt.Errorf("%w: it does not receive the leader's new entries", wire.ErrBehind)
	errNoWaiters    = fmt.Errorf("%w: its state machine is unresponsive or needs a snapshot", wire.ErrBehind)
)

// refusal returns an error if queries should not wait on this replica, because it might not see the next change promptly.
func (w *waitingQueries) refusal(now time.Duration) error {
	r := w.r
	switch {
	case r.quarantine.refusal != nil:
		return r.applier.Refusal()
	case r.role == raft.RoleLeader:
		return nil
	case r.leader == 0 || r.removalReported:
		return wire.ErrNoLeader
	case now >= w.leaderSilentAt():
		return errLeaderSilent
	case r.lag.err != nil:
		return r.lag.err
	case r.space.Full:
		return errDiskFullBehind
	case r.hang.callsFailed || !r.restored:
		return errNoWaiters
	case r.fetcher.job != nil || w.heardAt-w.soundAt >= r.lag.limit():
		return errNotFollowing
	}
	return nil
}

// leaderSilentAt returns the time at which a silent leader counts as unreachable. This timeout is needed because a server
// that starts no elections would not otherwise notice the loss.
func (w *waitingQueries) leaderSilentAt() time.Duration {
	if w.r.node.Quiet() { // The replica wakes if its leader's beats stop.
		return raft.Never
	}
	return w.heardAt + w.r.timeoutMax()
}

// turn fails the waiting queries if this replica cannot serve them, so that callers can retry elsewhere. Otherwise it
// reruns those that are due.
func (w *waitingQueries) turn(now time.Duration) {
	r := w.r
	waiting := r.applier.Waiting()
	w.returning = false
	if !waiting.Any() {
		return
	}
	if why := w.refusal(now); why != nil {
		for range returnsPerTurn {
			if w.returning = w.returnWaiter(why); !w.returning {
				break
			}
		}
		return
	}
	if due := waiting.Due(); due > 0 && !w.jobQueued {
		w.jobQueued, w.sliceSize = true, max(w.sliceSize, wakeSliceMin)
		r.addJob(&QueryJob{
			ctx: r.ctx, applier: r.applier, answering: r.answering, wakes: min(due, w.sliceSize),
			limits: [2]*bound{&r.bounds.unapplied, &r.shared.bounds.unapplied},
		})
	}
}

// returnWaiter fails one waiting query, so that its caller can retry elsewhere. It returns false if no query was waiting.
func (w *waitingQueries) returnWaiter(why error) bool {
	done, err := w.r.applier.Waiting().GiveBack(why)
	if done != nil {
		w.r.answer(done, nil, err)
	}
	return done != nil
}

// stop fails all waiting queries of a replica that has stopped.
func (w *waitingQueries) stop(why error) {
	w.r.applier.Waiting().Close(why)
	for w.returnWaiter(why) {
	}
}

// finishWakes sets how many due queries the next job may run, based on how long the finished job took.
func (w *waitingQueries) finishWakes(j *QueryJob) {
	w.jobQueued = false
	fits := int(time.Duration(j.wakes) * wakeSliceTime / max(j.elapsed, 1))
	w.sliceSize = min(fits, 2*w.sliceSize, wakeSliceMax)
}

// deadline returns when a turn must check whether to fail the waiting queries, or raft.Never.
func (w *waitingQueries) deadline() time.Duration {
	r := w.r
	if w.returning {
		return r.now
	}
	if at := w.leaderSilentAt(); r.role != raft.RoleLeader && at > r.now && r.wantsCommits() {
		return at
	}
	return raft.Never
}

func (w *waitingQueries) addStatus(st *GroupStatus) {
	st.Waiters = WaiterCounts(w.r.applier.Waiting().Counts())
}

// runWaiting runs a waiting query for the first time. The applier then completes it, so the job must not.
func (j *QueryJob) runWaiting(q *Query, w *apply.WaitingQuery) {
	j.waiter.Store(true)
	j.notePanic(j.applier.RunWaiting(w))
	j.waiter.Store(false)
	claimAnswer(&q.claimed)
}

// runDue reruns up to j.wakes of the waiting queries that are due.
func (j *QueryJob) runDue() {
	for n := 0; n < j.wakes && j.err == nil && j.ctx.Err() == nil; n++ {
		w := j.applier.Waiting().NextDue()
		if w == nil {
			return
		}
		j.waiter.Store(true)
		j.notePanic(j.applier.RunWaiting(w))
		j.applier.NoteQueryEnd()
	}
}
