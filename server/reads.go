package server

import (
	"fmt"
	"sort"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Consistency says how recent the result of a query must be. The zero value is Linearizable.
type Consistency = raft.Consistency

// The levels of Consistency, as in package raft.
const (
	// Linearizable reads reflect every write that was acknowledged before the query began. This is the default.
	Linearizable = raft.Linearizable
	// Stale reads return this server's local state, which may be arbitrarily out of date.
	Stale = raft.Stale
	// Lease reads rely on the leader's lease instead of a heartbeat round. They are linearizable provided that the
	// servers' clocks run at the same rate.
	Lease = raft.Lease
	// Bounded reads reflect all writes acknowledged more than MaxAge ago and all log entries up to MinIndex.
	Bounded = raft.Bounded
)

// readBatch is reads that wait for the same thing.
type readBatch struct {
	id          raft.ReadID
	requestedAt time.Duration // when the Node was asked: what it confirms is as new as that
	index       raft.Index    // what the machine must have executed, once that is known
	deadline    time.Duration // when it is refused if it does not have it then
	queries     []query
	bytes       int64 // what they count as until they are answered
	resolved    bool  // the Node has decided what it was asked
}

// confirmedIndex is what is known of the past: all that was answered to anyone before at is within the log up to index.
type confirmedIndex struct {
	known bool
	at    time.Duration
	index raft.Index
}

// recordConfirmation takes what was confirmed to have been so at a time.
func (r *replica) recordConfirmation(at time.Duration, index raft.Index) {
	if !r.lastConfirmed.known || at >= r.lastConfirmed.at {
		r.lastConfirmed = confirmedIndex{known: true, at: at, index: index}
	}
}

// cachedLease is the leader's lease in one turn, looked at when the first read wants it.
type cachedLease struct {
	checked, valid bool
	index          raft.Index
}

func (r *replica) checkLease(now time.Duration, l *cachedLease) (raft.Index, bool) {
	if !l.checked {
		l.checked = true
		if l.index, l.valid = r.node.Lease(now); l.valid {
			r.recordConfirmation(now, l.index)
		}
	}
	return l.index, l.valid
}

// awaitsReadQuorum reports whether this leader waits for a round of heartbeats for reads. New linearizable reads need the next
// round, so they need no turn of their own: an answer brings one, or the next heartbeat.
func (r *replica) awaitsReadQuorum() bool {
	return r.role == raft.RoleLeader && r.stopErr == nil && len(r.unconfirmedReads) > 0
}

// readTimeoutFactor is how many of the longest election timeouts a read waits for entries that this server does not have yet.
const readTimeoutFactor = 2

func (r *replica) addReadBytes(bytes int64) {
	r.bounds.unapplied.add(bytes)
	r.shared.bounds.unapplied.add(bytes)
}

// addToBatch puts a query into a batch, and its bytes, which are counted for all that join in a turn.
func (r *replica) addToBatch(b *readBatch, q *query) {
	if b.queries == nil {
		if n := len(r.freeQuerySlices); n > 0 {
			b.queries = r.freeQuerySlices[n-1][:0]
			r.freeQuerySlices = r.freeQuerySlices[:n-1]
		}
	}
	b.queries = append(b.queries, *q)
	b.bytes += q.size()
}

// failReadBatch refuses everybody in a batch.
func (r *replica) failReadBatch(b *readBatch, err error) {
	for i := range b.queries {
		r.answer(b.queries[i].done, nil, err)
	}
	clear(b.queries)
	r.addReadBytes(-b.bytes)
	r.recycleQueries(b.queries)
}

func (r *replica) recycleQueries(qs []query) {
	if cap(qs) > 0 && len(r.freeQuerySlices) < 8 {
		r.freeQuerySlices = append(r.freeQuerySlices, qs)
	}
}

// handleReads takes the reads of a turn. now was read after they had arrived: a lease, or an age, that is judged at another time
// says nothing of them. What has to be confirmed is confirmed at once for all (dissertation 6.4).
func (r *replica) handleReads(now time.Duration, qs []query) {
	if len(qs) == 0 {
		return
	}
	var ready, asked readBatch
	var lease cachedLease
	var refused error
	for i := range qs {
		q := &qs[i]
		r.readCounts.levels[q.consistency.Level&3].Add(1)
		if q.leaderOnly && r.role != raft.RoleLeader && q.consistency.Level != raft.Stale {
			if refused == nil {
				refused = r.notLeaderError()
			}
			r.answer(q.done, nil, refused)
			continue
		}
		if index, ok := r.localReadIndex(now, q, &lease); ok {
			r.addToBatch(&ready, q)
			ready.index = max(ready.index, index)
		} else if under := r.findJoinableBatch(now, q); under != nil {
			r.addToBatch(under, q)
			r.addReadBytes(q.size())
		} else {
			r.addToBatch(&asked, q)
		}
	}
	r.addReadBytes(ready.bytes + asked.bytes)
	if len(asked.queries) > 0 {
		r.readID++
		r.readCounts.confirmed.Add(1)
		asked.id, asked.requestedAt = r.readID, now
		if err := r.node.ReadIndex(now, r.readID); err != nil {
			r.failReadBatch(&asked, r.translateNodeError(err))
		} else {
			r.unconfirmedReads = append(r.unconfirmedReads, asked)
		}
	}
	if len(ready.queries) > 0 {
		r.awaitReadIndex(now, ready)
	}
}

// localReadIndex returns what a read has to see, if nobody has to be asked for it.
func (r *replica) localReadIndex(now time.Duration, q *query, l *cachedLease) (raft.Index, bool) {
	c := &q.consistency
	switch {
	case c.Level == raft.Stale, c.Level == raft.Bounded && c.MaxAge == 0:
		return 0, true
	case c.Level == raft.Bounded && r.lastConfirmed.known && r.lastConfirmed.at >= now-c.MaxAge:
		return r.lastConfirmed.index, true
	case c.Level == raft.Lease, c.Level == raft.Bounded:
		index, ok := r.checkLease(now, l)
		if ok {
			r.readCounts.leased.Add(1)
		}
		return index, ok
	}
	return 0, false
}

// findJoinableBatch returns the reads that a bounded one may join, because they asked late enough.
func (r *replica) findJoinableBatch(now time.Duration, q *query) *readBatch {
	if n := len(r.unconfirmedReads); n > 0 && q.consistency.Level == raft.Bounded && r.unconfirmedReads[n-1].requestedAt >= now-q.consistency.MaxAge {
		return &r.unconfirmedReads[n-1]
	}
	return nil
}

// resolveReads takes the reads that the Node has decided in a turn: without a leader all that wait may be given up in one.
func (r *replica) resolveReads(reads []raft.Read) {
	first := len(r.unconfirmedReads)
	for _, read := range reads {
		k := sort.Search(len(r.unconfirmedReads), func(k int) bool { return r.unconfirmedReads[k].id >= read.ID })
		if k == len(r.unconfirmedReads) || r.unconfirmedReads[k].id != read.ID || r.unconfirmedReads[k].resolved {
			continue
		}
		first = min(first, k)
		r.unconfirmedReads[k].resolved = true
		r.resolveRead(r.unconfirmedReads[k], read)
	}
	kept := r.unconfirmedReads[:first]
	for k := first; k < len(r.unconfirmedReads); k++ {
		if !r.unconfirmedReads[k].resolved {
			kept = append(kept, r.unconfirmedReads[k])
		}
	}
	clear(r.unconfirmedReads[len(kept):])
	r.unconfirmedReads = kept
}

func (r *replica) resolveRead(b readBatch, read raft.Read) {
	if read.Err != nil {
		r.failReadBatch(&b, r.translateNodeError(read.Err))
		return
	}
	r.recordConfirmation(b.requestedAt, read.Index)
	b.index = read.Index
	r.awaitReadIndex(r.now, b)
}

// awaitReadIndex takes reads whose index is known. Who has asked for a later one waits for that by itself and holds nobody up.
func (r *replica) awaitReadIndex(now time.Duration, b readBatch) {
	b.deadline = now + readTimeoutFactor*r.group.ElectionTimeoutMax
	kept := b.queries[:0]
	for _, q := range b.queries {
		if q.consistency.MinIndex < r.nextToApply || q.consistency.MinIndex <= b.index {
			kept = append(kept, q)
			b.index = max(b.index, q.consistency.MinIndex)
			continue
		}
		b.bytes -= q.size()
		r.confirmedReads = append(r.confirmedReads, readBatch{index: q.consistency.MinIndex, deadline: b.deadline, queries: []query{q}, bytes: q.size()})
	}
	clear(b.queries[len(kept):])
	if b.queries = kept; len(kept) == 0 {
		r.recycleQueries(kept)
		return
	}
	r.confirmedReads = append(r.confirmedReads, b)
}

// dispatchReads puts reads into the apply lane once everything that they have to see stands before them there. What only
// waits for the moment is answered from here when that has passed.
func (r *replica) dispatchReads() {
	if len(r.confirmedReads) == 0 {
		return
	}
	kept := r.confirmedReads[:0]
	for _, b := range r.confirmedReads {
		if b.index >= r.nextToApply {
			kept = append(kept, b)
			continue
		}
		// The caller of a confirmed read queries the state machine itself, and would block there if it hangs.
		if b.index <= r.applied && r.rollback.runningTrials == 0 && !r.backlog.callsFailed {
			b.queries = r.answerBarriers(b.queries)
		}
		if len(b.queries) == 0 {
			r.addReadBytes(-b.bytes)
			r.recycleQueries(b.queries)
			continue
		}
		if r.backlog.callsFailed {
			r.failReadBatch(&b, fmt.Errorf("%w: the state machine is unresponsive", ErrBehind))
			continue
		}
		j := &queryJob{
			ctx: r.ctx, applier: r.applier, answering: r.answering, readIndex: b.index, queries: b.queries, allQueries: b.queries, bytes: b.bytes,
			limits: [2]*bound{&r.bounds.unapplied, &r.shared.bounds.unapplied},
		}
		r.backlog.queries = append(r.backlog.queries, j)
		r.addJob(j)
	}
	clear(r.confirmedReads[len(kept):])
	r.confirmedReads = kept
}

// answerBarriers answers the queries that ask for no more than the moment and returns the others.
func (r *replica) answerBarriers(qs []query) []query {
	kept := qs[:0]
	for _, q := range qs {
		if q.barrierOnly {
			r.answer(q.done, nil, nil)
			continue
		}
		kept = append(kept, q)
	}
	clear(qs[len(kept):])
	return kept
}

// expireReads refuses the reads that have waited for too long: another server may have what this one does not get. Where a
// leader has committed it there is nothing to wait for but the machine, and no other server to ask; but a leader may have been
// told of an index above its commit index, before it was elected, and may be deposed before it has committed that.
func (r *replica) expireReads(now time.Duration) {
	r.updateLag(now)
	kept := r.confirmedReads[:0]
	for _, b := range r.confirmedReads {
		if now >= b.deadline && r.role == raft.RoleLeader && b.index <= r.commit {
			b.deadline = now + readTimeoutFactor*r.group.ElectionTimeoutMax
		}
		why := r.checkReachable(b.index)
		if why == nil && now < b.deadline {
			kept = append(kept, b)
			continue
		}
		for i := range b.queries {
			r.countBehind(&b.queries[i])
		}
		switch {
		case why != nil:
		case b.index <= r.applied:
			why = fmt.Errorf("%w: a snapshot is being restored", ErrBehind)
		default:
			why = behindError(b.index, r.applied)
		}
		r.failReadBatch(&b, why)
	}
	clear(r.confirmedReads[len(kept):])
	r.confirmedReads = kept
}

// readsDeadline is when the first of the reads that wait is refused.
func (r *replica) readsDeadline() time.Duration {
	at := raft.Never
	if r.lag.err == nil {
		at = r.lagDeadline()
	}
	for i := range r.confirmedReads {
		at = min(at, r.confirmedReads[i].deadline)
	}
	return at
}

// behindError says what a read would have had to see.
func behindError(index, applied raft.Index) error {
	return fmt.Errorf("%w: the query must reflect entry %d, but this server has only executed the log up to entry %d", ErrBehind, index, applied)
}

// readCounters count reads; local ones are counted without a turn.
type readCounters struct {
	levels            [4]atomic.Uint64
	leased, confirmed atomic.Uint64
	behind            atomic.Uint64
}

// ReadCounts counts the queries and barriers that a replica has received since it started.
type ReadCounts struct {
	Linearizable, Lease, Bounded, Stale uint64 // queries per consistency level, including rejected queries

	Leased    uint64 // Lease or Bounded queries served under the leader's lease, without contacting other servers
	Confirmed uint64 // read index requests to confirm leadership; concurrent queries share one request
	Behind    uint64 // queries refused because this server was behind
}

func (c *readCounters) status() ReadCounts {
	return ReadCounts{
		Linearizable: c.levels[raft.Linearizable].Load(), Lease: c.levels[raft.Lease].Load(), Bounded: c.levels[raft.Bounded].Load(),
		Stale: c.levels[raft.Stale].Load(), Leased: c.leased.Load(), Confirmed: c.confirmed.Load(), Behind: c.behind.Load(),
	}
}
