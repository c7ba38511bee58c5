package apply

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// PartialApplier is a statemachine.BatchApplier that can end a batch early. The Applier therefore need not split batches
// in advance in case results are large (design/clients.md#sessions). The interface is ignored for a machine that is
// durable or declares a maximum result size.
type PartialApplier interface {
	// PartialResultBytes returns the limit for ApplyPartial, or 0 if that method must not be called. It never changes.
	PartialResultBytes() int
	// ApplyPartial is like ApplyBatch, but executes only the first n entries, and at least one. It must not begin another
	// entry once the results of this call total PartialResultBytes.
	ApplyPartial(entries []statemachine.Entry, results [][]byte) (n int)
}

// usePartialBatches enables ApplyPartial if m supports it. The session table then admits commands as if the pending
// results were empty, and below level 4 flushPartial refuses a command if the actual results have filled its session's cache.
func (a *Applier) usePartialBatches(m PartialApplier) {
	if a.partialBytes = m.PartialResultBytes(); a.partialBytes > 0 {
		a.partial, a.sessions.declaredResultBytesMax = m, 0
	}
}

// flushPartial executes the pending batch through ApplyPartial. It limits each call to commands that their sessions would
// admit however large the earlier results of that call turn out to be.
func (a *Applier) flushPartial() error {
	calls, limit := a.pending, a.sessions.skipLimit()
	total := 0 // the size of the results so far
	for from := 0; from < len(calls); {
		if calls[from].cachedBytes+total >= limit && a.refuseIfCacheIsFull(calls, from) {
			from++
			continue
		}
		to := from + 1
		for to < len(calls) && (calls[to].session == nil || calls[to].cachedBytes+total+a.partialBytes <= limit) {
			to++
		}
		to = from + a.partial.ApplyPartial(a.entries[from:to], a.results[from:to])
		size := 0
		for k := from; k < to; k++ {
			if size >= a.partialBytes {
				return fmt.Errorf("entry %d: the state machine executed it after %d bytes of results, but must end a batch at %d",
					calls[k].index, size, a.partialBytes)
			}
			size += len(a.results[k])
		}
		for total += size; from < to; from++ {
			a.pending = calls[from+1:] // if a Completion panics, failPending must not complete it a second time
			a.finishCommand(calls[from], a.results[from])
		}
		// Publish the progress, so that a slow machine does not count as hung.
		a.publishedIndex.Store(uint64(calls[to-1].index))
	}
	a.clearBatch(calls)
	return nil
}

// refuseIfCacheIsFull makes the decision that sessionTable.admit would have made for calls[k], had all earlier commands
// been executed by then. It reports whether the command is refused.
func (a *Applier) refuseIfCacheIsFull(calls []pendingCommand, k int) bool {
	c := calls[k]
	if c.session == nil {
		return false
	}
	cached := c.cachedBytes
	for j, earlier := range calls[:k] {
		if earlier.session == c.session && earlier.sequence >= c.floor && len(a.results[j]) <= int(a.sessions.limits.ResultBytesMax) {
			cached += len(a.results[j])
		}
	}
	if cached < int(a.sessions.limits.SessionResultBytes) {
		return false
	}
	if at, is := c.session.findPending(c.sequence); is {
		c.session.pendingSequences.remove(at)
	}
	a.markEarlierEntry(c.index)
	a.pending = calls[k+1:]
	a.answer(refusalAnswer(c.index, c.done, cacheFullError(c.session.ID, cached, c.floor)))
	return true
}

func cacheFullError(session uint64, bytes int, floor uint64) error {
	return fmt.Errorf("%w: session %d has a full result cache (%d bytes, starting at sequence %d): raise the floor (lowest pending sequence number) to release old results",
		wire.ErrSequence, session, bytes, floor)
}

// markEarlierEntry is like markEntry, but later entries may have been marked already.
func (a *Applier) markEarlierEntry(i raft.Index) {
	if !a.feed.marking {
		return
	}
	a.feed.change(func(c *feedCoverage) {
		c.latest = max(c.latest, i)
		if i < c.first {
			return
		}
		k, _ := slices.BinarySearch(c.marks, i)
		// Readers may share the slice, so it is copied.
		if c.marks = slices.Insert(slices.Clip(c.marks), k, i); len(c.marks) > feedMarksMax {
			c.trim(c.marks[0] + 1)
		}
	})
}
