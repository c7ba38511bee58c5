package apply

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// ChainedBlock is a block together with the chain hash after its last entry.
type ChainedBlock struct {
	Block      raft.Block
	ChainAfter uint64
}

// Batch is a range of committed entries to execute, and the callers that wait for their results.
type Batch struct {
	From, To  raft.Index     // the range, which excludes To
	Blocks    []ChainedBlock // the entries of the range; if empty, Execute reads them from the log
	Waiters   []Waiter       // sorted by index
	Bootstrap *raft.Birth    // the group's bootstrap record, or nil if the server has none yet
	Recording *Recording     // nil unless the outcomes are compared with another build's; a durable machine must have none

	// ExecutedBytes is the size of the blocks that Execute has executed.
	ExecutedBytes int64
	// Superseded is set by Execute if an installed snapshot has replaced the entries. Restore must follow.
	Superseded bool
	// Retired is the error for an entry whose version the program no longer implements. It is set together with Superseded,
	// and only if the machine is still empty. The replica then needs a later snapshot from another server.
	Retired error

	next       raft.Index // the entry at which the next call to Execute continues
	nextWaiter int        // the first element of Waiters that Execute has not reached
}

// LogReadBytes is about how many bytes of entries one call to Execute reads from the log.
const LogReadBytes = 1 << 20

// Execute executes the blocks of a batch, or the next LogReadBytes of its entries from the log, and completes their
// waiters. Call it until done is true; every waiter then has an outcome. After an error the replica must stop.
func (a *Applier) Execute(batch *Batch) (done bool, err error) {
	a.recording = batch.Recording
	openGroups.Add(1)
	defer func() {
		openGroups.Add(-1)
		a.recording = nil
		if err != nil {
			done, err = true, a.explainNilMap(err)
			a.failPending(StoppedError(err)) // Leave no command pending after Execute returns.
			batch.FailWaiters(StoppedError(err))
		}
	}()
	defer panics.Recover(func() string { return fmt.Sprintf("apply entries %d to %d", a.executed+1, a.index) }, &err)
	if a.restoreErr != nil {
		return true, a.restoreErr
	}
	a.initFromBootstrap(batch.Bootstrap)
	hasWaiters := a.beginMarks()
	done, err = a.executeStep(batch)
	if errors.Is(err, errVersionRetired) {
		batch.Retired, err = err, errSuperseded
	}
	if errors.Is(err, errSuperseded) {
		batch.Superseded, a.awaitsRestore, err = true, true, nil
	}
	if err == nil {
		err = a.flushBatch()
	}
	if err == nil {
		a.findEarlyWrites()
		a.followFills()
		a.reportProgress(false)
	}
	if a.recording != nil {
		a.recording.IsSure = a.seals.standing.IsSure()
	}
	if hasWaiters && err == nil {
		a.wakeMarked()
	}
	if done && err == nil {
		batch.FailWaiters(nil) // Fail any remaining waiters: a snapshot restored meanwhile covers their entries.
	}
	return done, err
}

func (a *Applier) executeStep(batch *Batch) (done bool, err error) {
	if len(batch.Blocks) > 0 && a.awaitsRestore && batch.Blocks[0].Block.First() > a.index+1 {
		// Skip these blocks: a snapshot has replaced the entries before them, and the restore that follows covers the blocks too.
		batch.Superseded = true
		batch.FailWaiters(nil)
		return true, nil
	}
	if len(batch.Blocks) > 0 {
		for i := range batch.Blocks {
			if err := a.executeBlock(batch, batch.Blocks[i].Block, batch.Blocks[i].ChainAfter); err != nil {
				return true, err
			}
		}
		return true, nil
	}
	from := max(batch.next, batch.From, a.index+1)
	if from >= batch.To {
		return true, nil
	}
	if a.awaitsRestore && from > a.index+1 {
		return true, errSuperseded
	}
	blocks, err := a.log.Blocks(a.group, from, batch.To, LogReadBytes)
	if errors.Is(err, persistentlog.ErrCompacted) {
		batch.Superseded, a.awaitsRestore = true, true
		batch.FailWaiters(nil)
		return true, nil
	}
	if err != nil {
		return true, fmt.Errorf("cannot read entries from %d: %w", from, err)
	}
	for _, b := range blocks {
		if err := a.executeBlock(batch, b, b.ChainAfter()); err != nil {
			return true, err
		}
	}
	return batch.next >= batch.To, nil
}

func (a *Applier) executeBlock(batch *Batch, b raft.Block, after uint64) error {
	if b.Next() <= a.index+1 {
		batch.next = b.Next()
		return nil // a snapshot that was restored meanwhile covers this block
	}
	if err := a.applyBlock(b, after, batch.To, batch); err != nil {
		return err
	}
	batch.next = min(b.Next(), batch.To)
	batch.ExecutedBytes += int64(b.Size())
	return nil
}

// takeWaiter returns the waiter for an entry, or nil. A waiter with an earlier index or another term proposed an entry
// that a later leader has replaced, so takeWaiter fails it.
func (b *Batch) takeWaiter(index raft.Index, term raft.Term) *Waiter {
	for b.nextWaiter < len(b.Waiters) && b.Waiters[b.nextWaiter].Index <= index {
		w := &b.Waiters[b.nextWaiter]
		b.nextWaiter++
		if w.Index == index && w.Term == term {
			return w
		}
		w.Complete(nil, ErrLostLeadership)
	}
	return nil
}

// FailWaiters fails the remaining waiters with ErrUnknown. Their entries are committed, but this state machine will not
// return the results. The cause may be nil.
func (b *Batch) FailWaiters(cause error) {
	for ; b.nextWaiter < len(b.Waiters); b.nextWaiter++ {
		FailCall(&b.Waiters[b.nextWaiter], UnknownError(cause))
	}
}
