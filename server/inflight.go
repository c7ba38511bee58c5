package server

import (
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// inflightProposals tracks a leader's proposals from their append until they are passed to the state machine.
type inflightProposals struct {
	basePart
	newWaiters []apply.Waiter // the waiters for this turn's proposals
	waiters    []apply.Waiter // sorted by index; the live ones start at head
	head       int

	blocks []uncommittedBlock
	bytes  int64      // the size of blocks
	end    raft.Index // the index after the latest block of proposals
}

func (f *inflightProposals) addWaiter(index raft.Index, done Completion) {
	f.newWaiters = append(f.newWaiters, apply.Waiter{Index: index, Done: done})
}

// acceptNew gives this turn's waiters their term, and adds them to the others.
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
	if f.head = k; k == len(f.waiters) {
		f.waiters, f.head = f.waiters[:0], 0
	} else if k > 1024 && k > len(f.waiters)/2 {
		n := copy(f.waiters, f.waiters[k:])
		clear(f.waiters[n:])
		f.waiters, f.head = f.waiters[:n], 0
	}
	return taken
}

// failAll fails all waiters. Their entries may still be executed, so why must match ErrUnknown.
func (f *inflightProposals) failAll(why error) {
	for _, w := range slices.Concat(f.waiters[f.head:], f.newWaiters) {
		f.r.answer(w.Done, nil, why)
	}
	f.waiters, f.head, f.newWaiters = nil, 0, nil
}

func (f *inflightProposals) releaseMemory() {
	releaseBuffer(&f.newWaiters)
	releaseBuffer(&f.waiters)
	releaseBuffer(&f.blocks)
}

func (f *inflightProposals) stop(why error) {
	f.failAll(apply.UnknownError(why))
	f.addBytes(-f.bytes)
}
