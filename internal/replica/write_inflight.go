package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// inflightProposals tracks a leader's proposals from their append until they are passed to the state machine.
type inflightProposals struct {
	basePart
	newWaiters []apply.Waiter // the waiters for this turn's proposals
	waiters    []apply.Waiter // the calls that wait for appended entries, by index; those before head are done
	head       int

	blocks []uncommittedBlock
	bytes  int64      // the total size of the uncommitted blocks
	end    raft.Index // the index after the latest block of proposals
}

// uncommittedBlock is a block that this leader has appended but not yet committed.
type uncommittedBlock struct {
	next       raft.Index
	bytes      int64
	appendedAt time.Duration
}

func (f *inflightProposals) addBytes(bytes int64) {
	if bytes != 0 {
		f.bytes += bytes
		f.r.bounds.uncommitted.add(bytes)
		f.r.shared.bounds.uncommitted.add(bytes)
	}
}

func (f *inflightProposals) addBlock(meta raft.BlockMeta, bytes int) {
	r := f.r
	f.end = meta.First + raft.Index(meta.Count)
	f.blocks = append(f.blocks, uncommittedBlock{next: f.end, bytes: int64(bytes), appendedAt: r.now})
	f.addBytes(int64(bytes))
	r.batching.recordBatch(r.now, int(meta.Count), bytes)
	if r.quiet.busy {
		r.batching.holdUntil = 0 // do not delay the next batch: it shares its sync with other groups anyway
	}
}

// releaseCommitted subtracts newly committed blocks from the uncommitted bytes.
func (f *inflightProposals) releaseCommitted(commit raft.Index) {
	r := f.r
	k, bytes := 0, int64(0)
	for ; k < len(f.blocks) && f.blocks[k].next <= commit+1; k++ {
		bytes += f.blocks[k].bytes
		r.batching.commitTime.add(float64(r.now - f.blocks[k].appendedAt))
		r.shared.latency.replication.add(r.now - f.blocks[k].appendedAt)
	}
	if k > 0 {
		f.addBytes(-bytes)
		f.blocks = append(f.blocks[:0], f.blocks[k:]...)
	}
}

func (f *inflightProposals) addWaiter(index raft.Index, done Completion) {
	f.newWaiters = append(f.newWaiters, apply.Waiter{Index: index, Done: done})
}

// acceptNew sets the term of this turn's waiters, and moves them from newWaiters to waiters.
func (f *inflightProposals) acceptNew(term raft.Term) {
	for i := range f.newWaiters {
		f.newWaiters[i].Term = term
	}
	f.waiters = append(f.waiters, f.newWaiters...)
	clear(f.newWaiters)
	f.newWaiters = f.newWaiters[:0]
}

func (f *inflightProposals) hasWaiters() bool { return f.head < len(f.waiters) }

// takeBefore removes the waiters for the entries before next, and appends them to taken.
func (f *inflightProposals) takeBefore(taken []apply.Waiter, next raft.Index) []apply.Waiter {
	k := f.head
	for k < len(f.waiters) && f.waiters[k].Index < next {
		k++
	}
	taken = append(taken, f.waiters[f.head:k]...)
	clear(f.waiters[f.head:k])
	f.head = k
	if k == len(f.waiters) {
		f.waiters, f.head = f.waiters[:0], 0
	} else if k > 1024 && k > len(f.waiters)/2 {
		n := copy(f.waiters, f.waiters[k:])
		clear(f.waiters[n:])
		f.waiters, f.head = f.waiters[:n], 0
	}
	return taken
}

// failUncommitted fails the waiters for entries above the commit index with ErrUnknown.
func (f *inflightProposals) failUncommitted(commit raft.Index) {
	k := len(f.waiters)
	for k > f.head && f.waiters[k-1].Index > commit {
		k--
	}
	lost := f.waiters[k:]
	for i := range lost {
		f.r.answer(lost[i].Done, nil, apply.ErrLostLeadership)
	}
	clear(lost)
	f.waiters = f.waiters[:k]
	f.addBytes(-f.bytes)
	// The log may be shorter when this server leads again, so the old positions must be forgotten.
	f.blocks, f.end = f.blocks[:0], 0
}

// failCovered fails the waiters whose entries a restored snapshot covers, because no apply job will reach them.
// The outcome is unknown: the snapshot may contain their entries or those of a later leader.
func (f *inflightProposals) failCovered() {
	k := f.head
	for ; k < len(f.waiters) && f.waiters[k].Index < f.r.nextToApply; k++ {
		f.r.answer(f.waiters[k].Done, nil, wire.ErrUnknown)
		f.waiters[k].Done = nil
	}
	f.head = k
}

// failAll fails all waiters. Their entries may still be executed, so the given error must match ErrUnknown.
func (f *inflightProposals) failAll(why error) {
	for _, w := range slices.Concat(f.waiters[f.head:], f.newWaiters) {
		f.r.answer(w.Done, nil, why)
	}
	f.waiters, f.head, f.newWaiters = nil, 0, nil
}

func (f *inflightProposals) releaseMemory() {
	ReleaseBuffer(&f.newWaiters)
	ReleaseBuffer(&f.waiters)
	ReleaseBuffer(&f.blocks)
}

func (f *inflightProposals) stop(why error) {
	f.failAll(apply.UnknownError(why))
	f.addBytes(-f.bytes)
}
