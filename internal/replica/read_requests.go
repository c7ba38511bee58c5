package replica

import (
	"fmt"
	"slices"
	"sort"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// pendingReads holds the reads from their arrival until the state machine has answered them.
type pendingReads struct {
	basePart
	unconfirmed []readBatch // batches that wait for their read index, sorted by id
	confirmed   []readBatch // batches that wait for the entry at their read index to enter the apply queue
	jobs        []*QueryJob // unfinished jobs, except stale reads

	lastID          raft.ReadID
	lastConfirmed   confirmedIndex // the most recent read index, for bounded reads
	freeQuerySlices [][]Query      // slices of completed batches, for reuse
	counts          readCounters
	nextPanicLogAt  time.Duration // the earliest time at which another panic of a query is logged
}

// readBatch is a set of reads that wait for the same confirmation or the same entry.
type readBatch struct {
	id          raft.ReadID
	requestedAt time.Duration // when the read index was requested; the index is at least that recent
	index       raft.Index    // the entry that the reads must see, once it is known
	deadline    time.Duration // when the reads are refused if the entry has not arrived
	queries     []Query
	bytes       int64 // the size of the queries
	resolved    bool  // the Node has answered the read index request
}

// confirmedIndex is a read index with its time. The index covers every write that was acknowledged before that time.
type confirmedIndex struct {
	known bool
	at    time.Duration
	index raft.Index
}

// recordConfirmation keeps the most recent confirmed read index, for bounded reads.
func (p *pendingReads) recordConfirmation(at time.Duration, index raft.Index) {
	if !p.lastConfirmed.known || at >= p.lastConfirmed.at {
		p.lastConfirmed = confirmedIndex{known: true, at: at, index: index}
	}
}

// cachedLease caches the leader's lease for one turn. The first read that needs the lease fills it.
type cachedLease struct {
	checked, valid bool
	index          raft.Index
}

func (p *pendingReads) checkLease(now time.Duration, lease *cachedLease) (raft.Index, bool) {
	if !lease.checked {
		lease.checked = true
		if lease.index, lease.valid = p.r.node.Lease(now); lease.valid {
			p.recordConfirmation(now, lease.index)
		}
	}
	return lease.index, lease.valid
}

// waitsAboveCommit reports whether a read waits for an entry that this server does not know to be committed. This can
// happen because the heartbeat that confirms a read reports a commit index no higher than what the follower had
// acknowledged when the round began.
func (p *pendingReads) waitsAboveCommit() bool {
	return slices.ContainsFunc(p.confirmed, func(b readBatch) bool { return b.index > p.r.commit })
}

// ReadTimeoutFactor is the number of maximum election timeouts for which a read waits for missing entries.
const ReadTimeoutFactor = 2

// addToBatch appends a query to a batch. The caller adds the query's size to the unapplied bytes.
func (p *pendingReads) addToBatch(b *readBatch, q *Query) {
	if b.queries == nil {
		if n := len(p.freeQuerySlices); n > 0 {
			b.queries = p.freeQuerySlices[n-1][:0]
			p.freeQuerySlices = p.freeQuerySlices[:n-1]
		}
	}
	b.queries = append(b.queries, *q)
	b.bytes += q.size()
}

// failBatch fails all reads of a batch.
func (p *pendingReads) failBatch(b *readBatch, err error) {
	for i := range b.queries {
		p.r.answer(b.queries[i].Done, nil, err)
	}
	clear(b.queries)
	p.r.addUnappliedBytes(-b.bytes)
	p.recycleQueries(b.queries)
}

// refuse fails the reads of a batch for which why returns an error, and reports whether any are left.
func (p *pendingReads) refuse(b *readBatch, why func(*Query) error) (left bool) {
	kept := b.queries[:0]
	for i := range b.queries {
		q := &b.queries[i]
		if err := why(q); err != nil {
			p.counts.countBehind(q)
			p.r.answer(q.Done, nil, err)
			p.r.addUnappliedBytes(-q.size())
			b.bytes -= q.size()
		} else {
			kept = append(kept, *q)
		}
	}
	clear(b.queries[len(kept):])
	b.queries = kept
	if len(kept) == 0 {
		p.r.addUnappliedBytes(-b.bytes)
		p.recycleQueries(kept)
	}
	return len(kept) > 0
}

func (p *pendingReads) recycleQueries(qs []Query) {
	if cap(qs) > 0 && len(p.freeQuerySlices) < 8 {
		p.freeQuerySlices = append(p.freeQuerySlices, qs)
	}
}

// handle handles the reads of a turn. The time now must be later than their arrival, because a lease or an age that was checked
// earlier proves nothing about them. All reads that need a confirmation share one read index request (dissertation 6.4).
func (p *pendingReads) handle(now time.Duration, qs []Query) {
	r := p.r
	if len(qs) == 0 {
		return
	}
	var ready, asked readBatch
	var lease cachedLease
	var refused error
	for i := range qs {
		q := &qs[i]
		p.counts.levels[q.Consistency.Level&3].Add(1)
		if r.witness.on && q.readsState() {
			r.answer(q.Done, nil, r.witness.readRefusal(q))
			continue
		}
		if q.LeaderOnly && r.role != raft.RoleLeader && q.Consistency.Level != raft.Stale {
			if refused == nil {
				refused = r.notLeaderError()
			}
			r.answer(q.Done, nil, refused)
			continue
		}
		if index, ok := p.localReadIndex(now, q, &lease); ok {
			p.addToBatch(&ready, q)
			ready.index = max(ready.index, index)
		} else if under := p.findJoinableBatch(now, q); under != nil {
			p.addToBatch(under, q)
			r.addUnappliedBytes(q.size())
		} else {
			p.addToBatch(&asked, q)
		}
	}
	r.addUnappliedBytes(ready.bytes + asked.bytes)
	if len(asked.queries) > 0 {
		p.lastID++
		p.counts.confirmed.Add(1)
		asked.id, asked.requestedAt = p.lastID, now
		if err := r.node.ReadIndex(now, p.lastID); err != nil {
			p.failBatch(&asked, r.translateNodeError(err))
		} else {
			p.unconfirmed = append(p.unconfirmed, asked)
		}
	}
	if len(ready.queries) > 0 {
		p.awaitReadIndex(now, ready)
	}
}

// localReadIndex returns the entry that a read must see, if the replica knows it without contacting another server.
func (p *pendingReads) localReadIndex(now time.Duration, q *Query, lease *cachedLease) (raft.Index, bool) {
	c := &q.Consistency
	switch {
	case c.Level == raft.Stale, c.Level == raft.Bounded && c.MaxAge == 0:
		return 0, true
	case c.Level == raft.Bounded && p.lastConfirmed.known && p.lastConfirmed.at >= now-c.MaxAge:
		return p.lastConfirmed.index, true
	case c.Level == raft.Lease, c.Level == raft.Bounded:
		index, ok := p.checkLease(now, lease)
		if ok {
			p.counts.leased.Add(1)
		}
		return index, ok
	}
	return 0, false
}

// findJoinableBatch returns an unconfirmed batch that is recent enough for a bounded read to join, or nil.
func (p *pendingReads) findJoinableBatch(now time.Duration, q *Query) *readBatch {
	if n := len(p.unconfirmed); n > 0 && q.Consistency.Level == raft.Bounded && p.unconfirmed[n-1].requestedAt >= now-q.Consistency.MaxAge {
		return &p.unconfirmed[n-1]
	}
	return nil
}

// resolve handles the read index results of one turn. There can be many: without a leader, all pending requests
// may fail at once.
func (p *pendingReads) resolve(reads []raft.Read) {
	first := len(p.unconfirmed)
	for _, read := range reads {
		k := sort.Search(len(p.unconfirmed), func(k int) bool { return p.unconfirmed[k].id >= read.ID })
		if k == len(p.unconfirmed) || p.unconfirmed[k].id != read.ID || p.unconfirmed[k].resolved {
			continue
		}
		first = min(first, k)
		p.unconfirmed[k].resolved = true
		p.resolveBatch(p.unconfirmed[k], read)
	}
	kept := p.unconfirmed[:first]
	for k := first; k < len(p.unconfirmed); k++ {
		if !p.unconfirmed[k].resolved {
			kept = append(kept, p.unconfirmed[k])
		}
	}
	clear(p.unconfirmed[len(kept):])
	p.unconfirmed = kept
}

func (p *pendingReads) resolveBatch(b readBatch, read raft.Read) {
	if read.Err != nil {
		p.failBatch(&b, p.r.translateNodeError(read.Err))
		return
	}
	p.recordConfirmation(b.requestedAt, read.Index)
	b.index = read.Index
	p.awaitReadIndex(p.r.now, b)
}

// awaitReadIndex queues a batch whose read index is known. A read whose MinIndex is above that index gets a batch of its
// own, so that it does not delay the others.
func (p *pendingReads) awaitReadIndex(now time.Duration, b readBatch) {
	b.deadline = now + ReadTimeoutFactor*p.r.timeoutMax()
	p.refuseInQuarantine(&b)
	kept := b.queries[:0]
	for _, q := range b.queries {
		if q.Consistency.MinIndex < p.r.nextToApply || q.Consistency.MinIndex <= b.index {
			kept = append(kept, q)
			b.index = max(b.index, q.Consistency.MinIndex)
			continue
		}
		b.bytes -= q.size()
		p.confirmed = append(p.confirmed, readBatch{index: q.Consistency.MinIndex, deadline: b.deadline, queries: []Query{q}, bytes: q.size()})
	}
	clear(b.queries[len(kept):])
	b.queries = kept
	if len(kept) == 0 {
		p.recycleQueries(kept)
		return
	}
	p.confirmed = append(p.confirmed, b)
}

// dispatch passes reads to the apply queue once all entries that they must see are ahead of them in that queue. A
// barrier whose entries are already executed is completed directly.
func (p *pendingReads) dispatch() {
	r := p.r
	if len(p.confirmed) == 0 {
		return
	}
	kept, isHeld := p.confirmed[:0], r.applier.Hold() != nil
	for _, b := range p.confirmed {
		if b.index >= r.nextToApply || isHeld && p.keepsHeld(&b) {
			kept = append(kept, b)
			continue
		}
		// Do not complete barriers here if the state machine may be blocked. Their callers query it directly, and would block too.
		if b.index <= r.applied && r.rollbacks.runningTrials == 0 && !r.hang.callsFailed {
			b.queries = p.answerBarriers(b.queries)
		}
		if len(b.queries) == 0 {
			r.addUnappliedBytes(-b.bytes)
			p.recycleQueries(b.queries)
			continue
		}
		if r.hang.callsFailed && !p.refuse(&b, r.lag.hangRefusal) {
			continue
		}
		if r.incoming.job != nil && !p.refuse(&b, streamRefusal) {
			continue
		}
		j := &QueryJob{
			ctx: r.ctx, applier: r.applier, answering: r.answering, readIndex: b.index, queries: b.queries, allQueries: b.queries, bytes: b.bytes,
			limits: [2]*bound{&r.bounds.unapplied, &r.shared.bounds.unapplied},
		}
		p.jobs = append(p.jobs, j)
		r.addJob(j)
	}
	clear(p.confirmed[len(kept):])
	p.confirmed = kept
}

// keepsHeld reports whether a batch must wait for the end of a hold. It answers the barriers that need no state.
func (p *pendingReads) keepsHeld(b *readBatch) bool {
	if b.index <= p.r.applied {
		b.queries = slices.DeleteFunc(b.queries, func(q Query) bool {
			if !q.readsState() {
				p.r.answer(q.Done, nil, nil)
			}
			return !q.readsState()
		})
	}
	return len(b.queries) > 0
}

// expireHeld returns the held reads for which another server may do better, and reports whether any are left.
func (p *pendingReads) expireHeld(now time.Duration, b *readBatch, hold error) (left bool) {
	b.deadline = now + ReadTimeoutFactor*p.r.timeoutMax()
	return p.refuse(b, func(q *Query) error {
		if q.InProcess {
			return nil
		}
		return hold
	})
}

// answerBarriers completes the barriers among qs, and returns the remaining queries.
func (p *pendingReads) answerBarriers(qs []Query) []Query {
	kept := qs[:0]
	for _, q := range qs {
		if q.BarrierOnly {
			p.r.answer(q.Done, nil, nil)
			continue
		}
		kept = append(kept, q)
	}
	clear(qs[len(kept):])
	return kept
}

// turn refuses the reads that have waited too long for their entries, because another server may have them.
//
// A leader keeps waiting if the entries are committed: only its state machine is behind, and no other server would do
// better. A read can also wait at a leader for an uncommitted index, which the server obtained before its election.
// That read does expire, because the leader may lose leadership before it commits the index.
func (p *pendingReads) turn(now time.Duration) {
	r := p.r
	kept, hold := p.confirmed[:0], r.applier.Hold()
	for _, b := range p.confirmed {
		if now >= b.deadline && r.role == raft.RoleLeader && b.index <= r.commit {
			b.deadline = now + ReadTimeoutFactor*r.timeoutMax()
		}
		var why error
		switch {
		case r.role != raft.RoleLeader && r.space.Full && b.index >= r.tail.Next:
			why = errDiskFullBehind
		case r.lag.err != nil && !p.refuse(&b, r.lag.of):
			continue
		case now < b.deadline:
			kept = append(kept, b)
			continue
		case hold != nil && b.index < r.nextToApply:
			if p.expireHeld(now, &b, hold) {
				kept = append(kept, b)
			}
			continue
		case b.index <= r.applied:
			why = fmt.Errorf("%w: a snapshot is being restored", wire.ErrBehind)
		default:
			why = behindError(b.index, r.applied)
		}
		p.refuse(&b, func(*Query) error { return why })
	}
	clear(p.confirmed[len(kept):])
	p.confirmed = kept
}

// deadline returns the earliest time at which a waiting read is refused.
func (p *pendingReads) deadline() time.Duration {
	at := raft.Never
	for i := range p.confirmed {
		at = min(at, p.confirmed[i].deadline)
	}
	return at
}

func (p *pendingReads) addStatus(st *GroupStatus) {
	st.Reads, st.QueryPanics = p.counts.status(), p.r.applier.QueryPanics()
}

func (p *pendingReads) releaseMemory() {
	ReleaseBuffer(&p.unconfirmed)
	ReleaseBuffer(&p.confirmed)
	ReleaseBuffer(&p.jobs)
	p.freeQuerySlices = nil
}

func (p *pendingReads) stop(why error) {
	for _, b := range slices.Concat(p.unconfirmed, p.confirmed) {
		p.failBatch(&b, why)
	}
	p.unconfirmed, p.confirmed = nil, nil
}

// failDispatched fails the reads in the apply queue for which why returns an error, even if they are running.
func (p *pendingReads) failDispatched(why func(*Query) error) {
	for _, j := range p.jobs {
		for i := range j.allQueries {
			q := &j.allQueries[i]
			if err := why(q); err != nil && claimAnswer(&q.claimed) {
				p.r.answer(q.Done, nil, err)
			}
		}
	}
}

// runningQuery returns the unanswered query that the state machine is running, or nil. It does not find stale reads.
func (p *pendingReads) runningQuery() *Query {
	for _, j := range p.jobs {
		for i := range j.allQueries {
			if q := &j.allQueries[i]; atomic.LoadUint32(&q.running) != 0 && atomic.LoadUint32(&q.claimed) == 0 {
				return q
			}
		}
	}
	return nil
}

// enterQuarantine fails the confirmed reads that depend on the state.
func (p *pendingReads) enterQuarantine() {
	p.failDispatched(func(q *Query) error {
		if !q.readsState() {
			return nil
		}
		return p.r.applier.Refusal()
	})
	for i := range p.confirmed {
		p.refuseInQuarantine(&p.confirmed[i])
	}
}

// refuseInQuarantine removes from a batch, and fails, the reads that a quarantined replica must not serve.
func (p *pendingReads) refuseInQuarantine(b *readBatch) {
	r := p.r
	if r.quarantine.refusal == nil {
		return
	}
	b.queries = slices.DeleteFunc(b.queries, func(q Query) bool {
		if q.readsState() {
			b.bytes -= q.size()
			r.addUnappliedBytes(-q.size())
			r.answer(q.Done, nil, r.applier.Refusal())
		}
		return q.readsState()
	})
}

// readsState reports whether a read depends on the state. A barrier does, because its caller then reads the state
// machine itself. The barrier of Members does not.
func (q *Query) readsState() bool {
	_, members := q.Done.(membersCompletion)
	return !members
}

// refuseBehind fails the reads that wait in the apply queue and that the replica is too far behind to serve.
func (p *pendingReads) refuseBehind() {
	for _, j := range p.jobs {
		if j.started.Load() {
			continue
		}
		for i := range j.allQueries {
			q := &j.allQueries[i]
			if why := p.r.lag.of(q); why != nil && claimAnswer(&q.claimed) {
				p.counts.countBehind(q)
				p.r.answer(q.Done, nil, why)
			}
		}
	}
}

// behindError returns the ErrBehind for a read that needs a later entry than this server has executed.
func behindError(index, applied raft.Index) error {
	return fmt.Errorf("%w: the query must reflect entry %d, but this server has only executed the log up to entry %d", wire.ErrBehind, index, applied)
}

// readCounters counts reads. The counters are atomic because stale reads are counted outside turns.
type readCounters struct {
	levels            [4]atomic.Uint64
	leased, confirmed atomic.Uint64
	behind            atomic.Uint64
}

// countBehind counts the callers of a read that is refused with ErrBehind.
func (c *readCounters) countBehind(q *Query) {
	shared, _ := q.Done.(*SharedRead)
	c.behind.Add(uint64(1 + shared.extraCallers()))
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
