// Package feedread implements feed.Reader for servers and clients: the position, retries, and the switch to a snapshot.
package feedread

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
)

// Source is where a Reader gets its items. Calls never overlap, and return soon after ctx is done. All calls get the
// same ctx, which ends when the Reader is closed. The Reader repeats a call whose error is a Temporary.
type Source interface {
	// Read waits until the feed has advanced beyond the request's position.
	Read(ctx context.Context, r wire.FeedRequest) (wire.FeedBatch, error)
	// Snapshot opens a snapshot at or after an index, which may be feed.Now. It releases the previous one.
	Snapshot(ctx context.Context, indexMin uint64) (feed.Item, error)
	// Close releases the source. The Reader calls no method after it.
	Close()
}

// Temporary wraps a transient error, after which the Reader retries.
type Temporary struct{ Err error }

// Error returns the text of Err.
func (t Temporary) Error() string { return t.Err.Error() }

// The bounds of the delay before a retry after a Temporary error.
const (
	retryDelayMin = 5 * time.Millisecond
	retryDelayMax = 250 * time.Millisecond
)

// warnAfter is how long a feed fails before it logs a warning. An election takes less.
const warnAfter = 5 * time.Second

// position is the place in the feed at which a reader continues.
type position struct {
	from, chain uint64
	snapshotMin uint64 // if not 0, the next item is a snapshot at or after this index
}

// outcome is the result of one attempt to fetch items from the Source.
type outcome struct {
	items []feed.Item
	next  position
	err   error
}

// Reader implements feed.Reader. Each fetch from the Source runs on its own goroutine, and continues even if the call to
// Next times out. A short timeout therefore neither drops the connection nor keeps a slow fetch from finishing.
type Reader struct {
	source    Source
	snapshots bool
	undone    bool
	ctx       context.Context
	cancel    context.CancelCauseFunc
	sourceMu  sync.Mutex // held during each use of the source

	position position
	state    *stateReader  // reads the snapshot that Next last returned; nil if that was not a snapshot
	attempt  chan outcome  // receives the outcome of the running attempt; nil if there is none
	delay    time.Duration // before the next attempt
	delays   clock.Backoff
	failure  error // the latest Temporary since the last success

	logger   *slog.Logger
	failedAt time.Time // the time of the first Temporary since the last success
	warned   bool
}

var errClosed = fmt.Errorf("%w: the feed was closed", wire.ErrClosed)

// New returns a Reader that also ends when owner is done, with that context's cause.
func New(owner context.Context, source Source, from uint64, o feed.Options) *Reader {
	r := &Reader{source: source, snapshots: o.Snapshot, undone: o.Undone, position: position{from: max(from, 1), chain: o.Chain}}
	r.delays = clock.NewBackoff(retryDelayMin, retryDelayMax)
	r.logger = slog.New(cmp.Or(o.Log, slog.DiscardHandler))
	if from == feed.Now && o.Snapshot {
		r.position.snapshotMin = feed.Now
	}
	r.ctx, r.cancel = context.WithCancelCause(owner)
	context.AfterFunc(r.ctx, func() {
		r.sourceMu.Lock()
		defer r.sourceMu.Unlock()
		source.Close()
	})
	return r
}

// Close implements feed.Reader.
func (r *Reader) Close() { r.cancel(errClosed) }

// Position implements feed.Reader.
func (r *Reader) Position() (from, chain uint64) {
	p := r.position
	if r.state != nil && r.state.err != nil {
		p = r.state.retry
	}
	return p.from, p.chain
}

// Next implements feed.Reader.
func (r *Reader) Next(ctx context.Context) ([]feed.Item, error) {
	if state := r.state; state != nil {
		if state.err != nil {
			r.position = state.retry
		}
		state.err, r.state = errStateExpired, nil
	}
	for r.ctx.Err() == nil {
		if r.attempt == nil {
			r.attempt = make(chan outcome, 1)
			go r.runAttempt(r.position, r.delay, r.attempt)
		}
		select {
		case o := <-r.attempt:
			r.attempt = nil
			if temporary, ok := errors.AsType[Temporary](o.err); ok {
				r.noteFailure(temporary.Err)
			} else if r.ctx.Err() == nil {
				return r.accept(o)
			}
		case <-ctx.Done():
			return nil, r.cancellationError(ctx)
		case <-r.ctx.Done():
		}
	}
	return nil, context.Cause(r.ctx)
}

func (r *Reader) noteFailure(err error) {
	if r.failure == nil {
		r.failedAt = time.Now()
	}
	r.failure, r.delay = err, r.delays.Next()
	if !r.warned && r.ctx.Err() == nil && time.Since(r.failedAt) >= warnAfter {
		r.warned = true
		r.logger.Warn("no server can serve the feed; still trying", "error", err)
	}
}

func (r *Reader) cancellationError(ctx context.Context) error {
	if r.failure != nil {
		return fmt.Errorf("%w: %w (the feed's last failure: %s)", wire.ErrNotSent, context.Cause(ctx), r.failure.Error())
	}
	return fmt.Errorf("%w: %w", wire.ErrNotSent, context.Cause(ctx))
}

func (r *Reader) accept(o outcome) ([]feed.Item, error) {
	if r.warned && o.err == nil {
		r.logger.Info("the feed continues")
	}
	r.failure, r.delay, r.warned = nil, 0, false
	r.delays.Reset()
	if o.err != nil {
		return nil, o.err
	}
	if len(o.items) == 1 && o.items[0].Kind == feed.KindSnapshot {
		r.state = &stateReader{reader: r, from: o.items[0].State, retry: r.position}
		r.state.retry.snapshotMin = o.items[0].Index
		o.items[0].State = r.state
	}
	r.position = o.next
	return o.items, nil
}

func (r *Reader) runAttempt(p position, delay time.Duration, result chan<- outcome) {
	var o outcome
	defer func() {
		if cause := recover(); cause != nil {
			o = outcome{err: fmt.Errorf("cannot read the feed: panic: %v", cause)}
		}
		result <- o
	}()
	if delay > 0 {
		clock.Sleep(r.ctx, delay)
	}
	r.sourceMu.Lock()
	defer r.sourceMu.Unlock()
	if o.err = context.Cause(r.ctx); o.err == nil {
		o = r.fetch(p)
	}
}

func (r *Reader) fetch(p position) outcome {
	if p.snapshotMin == 0 {
		batch, err := r.source.Read(r.ctx, wire.FeedRequest{From: p.from, Chain: p.chain, Wait: true})
		if !r.snapshots || !errors.Is(err, feed.ErrGone) {
			return r.batchOutcome(batch, err)
		}
		p.snapshotMin = p.from
	}
	item, err := r.source.Snapshot(r.ctx, p.snapshotMin)
	return outcome{items: []feed.Item{item}, next: position{from: item.Index + 1, chain: item.Chain}, err: err}
}

// batchOutcome returns a batch's items and the next position. If the reader delivers snapshots, it cuts the batch off
// after the first rollback, so that a snapshot comes next.
func (r *Reader) batchOutcome(batch wire.FeedBatch, err error) outcome {
	if !r.undone { // Servers send every command, as the client protocol promises.
		batch.Items = slices.DeleteFunc(batch.Items, func(item feed.Item) bool { return item.Undone })
	}
	for k := 0; r.snapshots && k < len(batch.Items); k++ {
		if item := &batch.Items[k]; item.Kind == feed.KindRollback {
			// The position stays before the rollback, so that a feed that resumes there gets the snapshot too.
			return outcome{items: batch.Items[:k+1], next: position{from: item.Index, snapshotMin: item.Index}, err: err}
		}
	}
	return outcome{items: batch.Items, next: position{from: batch.Next, chain: batch.Chain}, err: err}
}

var errStateExpired = errors.New("oarlock: the state of a feed's snapshot must be read before the next item")

// stateReader implements feed.Item.State for a snapshot. It records a read error, so that the Reader delivers a snapshot again.
type stateReader struct {
	reader *Reader
	from   io.Reader
	retry  position
	err    error
}

// Read implements io.Reader.
func (s *stateReader) Read(p []byte) (n int, err error) {
	if s.err != nil {
		return 0, s.err
	}
	s.reader.sourceMu.Lock()
	defer s.reader.sourceMu.Unlock()
	if err = context.Cause(s.reader.ctx); err == nil {
		n, err = s.from.Read(p)
	}
	if err == nil || err == io.EOF { //nolint:errorlint // A wrapped io.EOF is a lost connection, not the end of the state.
		return n, err
	}
	if errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	s.err = fmt.Errorf("cannot read the feed's snapshot: %w", err)
	return n, s.err
}

// All returns an iterator over the items of a Reader that open returns. It ends after the first error.
func All(ctx context.Context, open func() *Reader) iter.Seq2[feed.Item, error] {
	return func(yield func(feed.Item, error) bool) {
		r := open()
		defer r.Close()
		defer context.AfterFunc(ctx, r.Close)() // this also ends a Read of a snapshot's state
		for {
			items, err := r.Next(ctx)
			for k := 0; k < len(items) && ctx.Err() == nil; k++ {
				items[k].Level = wire.LevelMax // See feed.Item.
				if !yield(items[k], nil) {
					return
				}
			}
			if ctx.Err() != nil {
				err = r.cancellationError(ctx)
			}
			if err != nil {
				yield(feed.Item{}, err)
				return
			}
		}
	}
}
