package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// feedReaders are the readers that wait for a replica's next entry. They share one channel, so that a turn does the same
// work for any number of them.
type feedReaders struct {
	basePart
	changed chan struct{} // closed to wake the readers; nil while no reader waits
	next    raft.Index    // the entry that the first reader waits for
	// Woken readers count as waiting until expectedUntil, because they usually ask for the next entry at once.
	expectedUntil time.Duration
}

// wake wakes the readers if their entry is executed, or if the replica can no longer serve them. It runs after each turn.
func (f *feedReaders) wake() {
	r := f.r
	if f.changed == nil {
		return
	}
	isExecuted := r.applier.Applied() >= f.next
	if isExecuted || f.refusal() != nil || r.waiting.refusal(r.now) != nil {
		close(f.changed)
		f.changed, f.expectedUntil = nil, r.now+commitRequestInterval
	}
}

// hasReaders reports whether a reader is waiting or was woken recently. The replica must then learn of commits at once,
// and must notice a silent leader.
func (f *feedReaders) hasReaders() bool {
	return f.changed != nil || f.r.now < f.expectedUntil
}

// refusal returns why the replica serves no feed, or nil. A quarantined replica serves none: it may have skipped
// different commands from those that the majority skipped, because the session table depends on the sizes of results.
func (f *feedReaders) refusal() error {
	r := f.r
	switch {
	case r.stopErr != nil:
		return apply.StoppedError(r.stopErr)
	case r.witness.on:
		return ErrWitnessSnapshot
	case !r.hasState() && !r.incoming.keepsOldState():
		return fmt.Errorf("%w: this server is restoring the state of group %d", wire.ErrNotReady, r.group.ID)
	}
	return r.applier.ReadRefusal()
}

// view returns the range of entries that the replica can serve to a reader at the given index.
func (f *feedReaders) view(from raft.Index) (apply.FeedView, error) {
	if err := f.refusal(); err != nil {
		return apply.FeedView{}, err
	}
	view := f.r.applier.FeedView()
	if from < view.First || from < f.r.tail.First() {
		view.First = max(view.First, f.r.node.Status().First)
	}
	return view, nil
}

// watch returns the range of entries that the replica can serve. If wait is true and from is the next entry, it also
// returns a channel that is closed when the reader should check again. needsTurn is true if the replica had no readers.
func (f *feedReaders) watch(from raft.Index, wait bool) (view apply.FeedView, changed <-chan struct{}, needsTurn bool, err error) {
	if view, err = f.view(from); err != nil || from != view.Next || !wait {
		return view, nil, false, err
	}
	if err := f.r.waiting.refusal(f.r.now); err != nil {
		return view, nil, false, err
	}
	needsTurn = !f.hasReaders()
	if f.changed == nil {
		f.changed, f.next = make(chan struct{}), from
	}
	return view, f.changed, needsTurn, nil
}

// FeedRead is the part of reading a feed that runs without holding TurnMu.
type FeedRead struct {
	view     apply.FeedView
	from, to raft.Index
	cached   []raft.Block // the blocks that hold the range; if empty, the range is in the log
	log      persistentlog.PersistentLog
	group    raft.GroupID
}

// feedBlocksMax limits the cached blocks that a feed reader collects at once, because turns are blocked meanwhile.
const feedBlocksMax = 1024

// errFeedCompacted means that the log was compacted during a read. A retry determines which entries are still available.
var errFeedCompacted = fmt.Errorf("%w: the log is being compacted", wire.ErrBusy)

// planRead prepares to read executed entries. Entries that are no longer cached in the tail are durable, and are read
// from the log.
func (f *feedReaders) planRead(from raft.Index) (*FeedRead, error) {
	r := f.r
	view, err := f.view(from)
	if err != nil {
		return nil, err
	}
	if from < view.First {
		return nil, errFeedCompacted
	}
	read := &FeedRead{view: view, from: from, to: view.Next, log: r.shared.options.Log, group: r.group.ID}
	cached := r.tail.From(from)
	if cached == nil {
		read.to = min(read.to, r.tail.First())
		return read, nil
	}
	bytes := 0
	for _, b := range cached[:min(feedBlocksMax, len(cached))] {
		if b.Block.First() >= read.to || bytes >= LogReadBytes {
			break
		}
		read.cached, bytes = append(read.cached, b.Block), bytes+b.Block.Size()
	}
	return read, nil
}

// Run reads the planned entries, and returns them as a batch. Unless chain is 0, it must equal the chain hash of the
// preceding entries.
func (f *FeedRead) Run(chain uint64) (batch wire.FeedBatch, err error) {
	blocks := f.cached
	for k := range blocks {
		blocks[k] = blocks[k].Clip(f.from, f.to)
	}
	if len(blocks) == 0 {
		blocks, err = f.log.Blocks(f.group, f.from, f.to, LogReadBytes)
	}
	switch {
	case errors.Is(err, persistentlog.ErrCompacted):
		return batch, errFeedCompacted
	case err != nil:
		return batch, fmt.Errorf("cannot read the log from entry %d: %w", f.from, err)
	case chain != 0 && blocks[0].Chain() != chain:
		return batch, fmt.Errorf("%w: entry %d is not the one that the feed's reader has seen: %s", wire.ErrHistoryLost, f.from-1, wire.HistoryLostAdvice)
	}
	return f.view.Batch(blocks, LogReadBytes)
}

// ReadFeed returns the next items from an index, and the index and chain hash at which to continue. It reads the log,
// and neither waits nor contacts the leader. Only the simulators need it. With a Server, use Feed.
func (r *Replica) ReadFeed(from, chain uint64) (items []feed.Item, next, nextChain uint64, err error) {
	view, err := r.feed.view(raft.Index(from))
	switch {
	case err != nil || raft.Index(from) >= view.Next:
		return nil, from, chain, err
	case raft.Index(from) < view.First:
		return nil, from, chain, &feed.GoneError{First: uint64(view.First)}
	}
	read, err := r.feed.planRead(raft.Index(from))
	if err != nil {
		return nil, from, chain, err
	}
	batch, err := read.Run(chain)
	if err != nil {
		return nil, from, chain, err
	}
	return batch.Items, batch.Next, batch.Chain, nil
}

// turn emits an EventProblem if reading or writing the feed's local record has failed.
func (f *feedReaders) turn(time.Duration) {
	if err := f.r.applier.TakeFeedProblem(); err != nil {
		f.r.emitEvent(Event{Kind: EventProblem, Err: err})
	}
}

// LogReadBytes limits the size of the blocks in one log_read response.
const LogReadBytes = 1 << 20
