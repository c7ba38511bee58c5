package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server that is not the leader and is far behind refuses reads with ErrBehind, because another server can answer
// them sooner. The leader keeps its reads waiting: no other server is known to be ahead of it.

var errDiskFullBehind = fmt.Errorf("%w: its disk is full, so it receives no new log entries; free up disk space, "+
	"or read from another server", wire.ErrLagging)

var errApplyQueueFull = fmt.Errorf("%w: the entries that wait for its state machine exceed "+
	"sizes.unapplied_bytes_max; read from another server", wire.ErrLagging)

// lagState tracks whether the state machine is too far behind to serve reads.
type lagState struct {
	restoring      bool          // a snapshot restore was pending in the last turn
	restoringSince time.Duration // when a turn first saw that restore
	err            error         // the refusal for reads; nil while the replica serves them
}

// lagLimit returns how long work may wait for the state machine before reads are refused.
func (r *replica) lagLimit() time.Duration { return readTimeoutFactor * r.group.ElectionTimeoutMax }

// lagDeadline returns when the oldest pending work of the state machine exceeds lagLimit.
func (r *replica) lagDeadline() time.Duration {
	at := raft.Never
	if r.role == raft.RoleLeader {
		return at
	}
	if r.lag.restoring {
		at = r.lag.restoringSince + r.lagLimit()
	}
	if len(r.backlog.applies) > 0 {
		at = min(at, r.backlog.applies[0].queuedAt+r.lagLimit())
	}
	return at
}

// updateLag decides whether the replica refuses reads. If it does, updateLag also refuses the reads that are in the
// apply queue. A query that the state machine has begun may finish: it can be the reason why entries wait.
func (r *replica) updateLag(now time.Duration) {
	if restoring := !r.restoring.IsZero(); restoring != r.lag.restoring {
		r.lag.restoring, r.lag.restoringSince = restoring, now
	}
	switch wrong, missing := r.wrongProgramError(), r.missingStateError(); {
	case wrong != nil:
		r.lag.err = fmt.Errorf("%w: %w", wire.ErrLagging, wrong)
	case missing != nil:
		r.lag.err = missing
	case now < r.lagDeadline():
		r.lag.err = nil
		return
	case r.lag.err != nil:
	case r.lag.restoring:
		r.lag.err = fmt.Errorf("%w: a snapshot is being restored", wire.ErrLagging)
	default:
		r.lag.err = fmt.Errorf("%w: committed entries have waited for its state machine for more than %v; "+
			"read from another server", wire.ErrLagging, r.lagLimit())
	}
	for _, j := range r.backlog.queries {
		if j.started.Load() {
			continue
		}
		for i := range j.allQueries {
			if q := &j.allQueries[i]; claimAnswer(&q.claimed) {
				r.countBehind(q)
				r.answer(q.done, nil, r.lag.err)
			}
		}
	}
}

// checkReachable returns why a read should not wait for the entry at index, or nil if waiting can help.
func (r *replica) checkReachable(index raft.Index) error {
	if r.role != raft.RoleLeader && r.space.Full && index >= r.tail.next {
		return errDiskFullBehind
	}
	return r.lag.err
}

// countBehind counts the callers of a read that is refused with ErrBehind.
func (r *replica) countBehind(q *query) {
	shared, _ := q.done.(*sharedRead)
	r.readCounts.behind.Add(uint64(1 + shared.extraCallers()))
}

// localRead is a stale read in the apply queue. The replica never sees such a read, so the inbox tracks it.
type localRead struct {
	job   *queryJob
	query *query
}

// setLag passes the replica's role and lag to the admission check. If lag is not nil, setLag returns the stale reads
// that are still queued, which the caller must refuse.
func (b *inbox) setLag(follower bool, lag error) (queued []localRead) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.follower, b.lag = follower, lag
	b.dropStartedReads()
	if lag != nil {
		queued, b.localReads = b.localReads, nil
	}
	return queued
}

// dropStartedReads stops tracking the oldest stale reads once they have left the queue. The caller holds mu.
func (b *inbox) dropStartedReads() {
	n := 0
	for n < len(b.localReads) && b.localReads[n].job.started.Load() {
		n++
	}
	clear(b.localReads[:n])
	if n == len(b.localReads) {
		b.localReads = b.localReads[:0]
	} else {
		b.localReads = b.localReads[n:]
	}
}

// publishLag runs after each turn. It updates the admission check, and refuses queued stale reads if the replica lags.
func (g *group) publishLag() {
	r := g.replica
	for _, read := range g.inbox.setLag(r.role != raft.RoleLeader, r.lag.err) {
		if !read.job.started.Load() && claimAnswer(&read.query.claimed) {
			r.countBehind(read.query)
			apply.FailCall(read.query.done, r.lag.err)
		}
	}
}
