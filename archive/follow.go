package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

const (
	// pieceBytes is how many bytes of entries the archiver buffers before it stores them without waiting for
	// Options.Interval. It limits memory use while the store is unavailable.
	pieceBytes = 4 << 20
	// finalWriteTimeout is how long a stopping archiver tries to store the entries that it has read.
	finalWriteTimeout = 4 * time.Second
)

// logWriter collects batches of entries from the cluster, and stores them as tails (small log objects).
type logWriter struct {
	*shift
	encoder *zstd.Encoder

	pending  piece // the entries and times that were read but are not stored yet
	batches  int
	bytes    int
	caughtUp bool      // the latest batch had all acknowledged writes
	from, to time.Time // the earliest and latest time that pending covers
	flushed  time.Time // when the latest tail was stored, by this machine's monotonic clock
	// interrupted is set if pending covers a period in which the log was not read, so that its times may be unknown. Its
	// tail then skips a number, which shows that in the names even after merging.
	interrupted bool
	// sealed is the encoded form of pending, once a Put has been tried. A failed Put may have stored it, so a retry
	// must write the same bytes under the same name.
	sealed     []byte
	sealedName object
	// replaced is the highest LogBatch.ReplayFrom within the entries read, and noted is the highest that was stored.
	replaced, noted raft.Index
	revocations     revocationWriter
}

// followLog keeps copying the cluster's log to the store, starting where the archive ends.
func (s *shift) followLog(ctx context.Context, start resumption) error {
	encoder, err := newEncoder()
	if err != nil {
		return err
	}
	w := &logWriter{shift: s, encoder: encoder}
	w.pending.application, w.pending.version = start.application, start.version
	w.begin(start.position, start.reach)
	for position := start.position; ; {
		if position.Index != 0 {
			if err = w.follow(ctx); !errors.Is(err, client.ErrLogCompacted) {
				break
			}
			w.reportGap()
			w.progress.noteWait(w.owner.group)
		}
		if position, err = s.awaitFullAfter(ctx, w.pending.end.Index); err != nil {
			break
		}
		w.begin(position, time.Time{})
	}
	if isFinal(err) || w.batches == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalWriteTimeout)
	defer cancel()
	if failed := w.flush(ctx); failed != nil && len(w.pending.blocks) > 0 {
		return fmt.Errorf("archive: the entries after %d are not stored yet; the next run reads them again: %w", w.pending.start.Index, failed)
	}
	return err
}

// begin resets w.pending to an empty piece. reach is the time up to which the previous piece covers the log, or zero if
// there is no previous piece.
func (w *logWriter) begin(after client.LogPosition, reach time.Time) {
	w.pending = piece{
		owner: w.owner, start: after, end: after, reach: reach, application: w.pending.application, version: w.pending.version,
	}
	w.batches, w.bytes, w.from, w.to, w.sealed = 0, 0, reach, reach, nil
}

func (w *logWriter) reportGap() {
	after := fmt.Sprintf("entry %d", w.pending.end.Index)
	if !w.pending.reach.IsZero() {
		after += fmt.Sprintf(" (%s)", formatTime(w.pending.reach))
	}
	w.change(func(state *shiftState) { state.fullDue = max(state.fullDue, w.pending.end.Index+1) })
	w.problems.set(gapProblem, fmt.Errorf("the archive %s has a gap after %s, because the cluster has deleted entries that were not "+
		"archived yet; the archive continues at the next full backup; if this happens again, raise snapshots.keep_bytes", w.store, after))
}

// awaitFullAfter requests a full backup above index, and returns its position as soon as the backup has begun. It does
// not wait for completion, because by then the cluster may have deleted the entries after the backup.
func (s *shift) awaitFullAfter(ctx context.Context, index raft.Index) (client.LogPosition, error) {
	for s.requireFull(index + 1); ; {
		if start := s.load().newestStart; start.Index > index {
			s.change(func(state *shiftState) { state.runStart = max(state.runStart, start.Index) })
			s.requireFull(start.Index)
			return start, nil
		}
		select {
		case <-s.fullBegun:
		case <-ctx.Done():
			return client.LogPosition{}, errStopped
		}
	}
}

// follow reads and stores entries until ctx is done, a permanent error occurs, or the cluster has deleted the next entry.
func (w *logWriter) follow(ctx context.Context) error {
	const task = "read the cluster's log"
	f := w.source.follow(w.pending.end)
	defer f.Close()
	w.progress.note(w.owner.group, 0)
	for {
		batch, readErr := f.Next(ctx)
		if readErr == nil {
			if err := w.checkOwner(w.owner, owner{batch.Cluster, w.owner.group}); err != nil {
				return err
			}
			readErr = w.revocations.add(batch.Revocations)
			w.add(batch)
		}
		if ctx.Err() != nil {
			return errStopped
		}
		// Store the buffered entries immediately after a read error too, because the cluster may never come back.
		if w.batches > 0 && (readErr != nil || w.isDue()) {
			if err := w.retry(ctx, "store entries", func() error { return w.flush(ctx) }); err != nil {
				return err
			}
		}
		if errors.Is(readErr, client.ErrLogCompacted) {
			w.problems.note(task, nil)
			return readErr
		}
		if err := w.checkHistory(ctx, readErr); err != nil {
			return err
		}
		idleShard := w.isShard() && w.caughtUp && len(batch.Blocks) == 0
		w.problems.note(task, readErr)
		if (readErr != nil || idleShard) && !clock.Sleep(ctx, w.Interval) {
			return errStopped
		}
	}
}

// checkHistory returns a permanent error if readErr shows that the archive is from a different cluster or log history.
func (w *logWriter) checkHistory(ctx context.Context, readErr error) error {
	if errors.Is(readErr, client.ErrCluster) {
		if cluster, group, err := w.source.Identity(ctx); err == nil { // if this fails, the caller reports readErr
			return w.checkOwner(w.owner, owner{cluster, group})
		}
	}
	if !errors.Is(readErr, client.ErrOtherLog) {
		return nil
	}
	return w.otherHistoryError(w.pending.end.Index)
}

func (a *archiver) otherHistoryError(index raft.Index) error {
	return fmt.Errorf("%w: entry %d of %s is not in the cluster's log: the cluster was created again with the same id, or runs "+
		"from old disks; keep this archive, because it may hold writes that the cluster has lost, and choose another destination",
		ErrForeign, index, a.store)
}

func (w *logWriter) add(batch client.LogBatch) {
	p := &w.pending
	// Request a full backup when the application or its version changes. Entries should be replayed by the program that
	// first executed them, and a newer program may be unable to start from an older state.
	changed := (batch.Application != p.application || batch.Version != p.version) && !p.reach.IsZero()
	for _, b := range batch.Blocks {
		w.bytes, changed = w.bytes+b.Size(), changed || b.Kind() == raft.KindUpgrade
	}
	if changed {
		w.requireFull(batch.End.Index)
	}
	if from := batch.ReplayFrom; from > w.replaced && from <= batch.End.Index {
		w.replaced = from
		w.requireBase(from)
	}
	if at := batch.Replaced; at != 0 && at < batch.End.Index && at >= w.load().fullDue {
		w.requireFull(at + 1)
	}
	for _, m := range batch.Moments {
		if m.Index > p.start.Index || w.from.IsZero() {
			w.cover(m.Time)
		}
	}
	reach := batch.Through
	if n := len(batch.Moments); reach.IsZero() && n > 0 {
		reach = batch.Moments[n-1].Until.Add(-backup.Accuracy)
	}
	if !reach.IsZero() {
		w.interrupted = w.interrupted || !p.reach.IsZero() && reach.Sub(p.reach) > timeMargin+idleIntervals*w.Interval
		p.reach = reach
		w.cover(reach)
	}
	p.blocks, p.moments = append(p.blocks, batch.Blocks...), backup.MergeMoments(p.moments, batch.Moments...)
	p.end, p.application, p.version = batch.End, batch.Application, batch.Version
	w.batches, w.caughtUp = w.batches+1, !batch.Through.IsZero()
	if w.caughtUp || len(batch.Blocks) > 0 {
		w.progress.note(w.owner.group, 0)
	}
}

func (w *logWriter) cover(t time.Time) {
	if w.from.IsZero() || t.Before(w.from) {
		w.from = t
	}
	if t.After(w.to) {
		w.to = t
	}
}

func (w *logWriter) isDue() bool {
	period := w.Interval
	if len(w.pending.blocks) == 0 {
		period = w.period(shardIdleIntervals, idleIntervals)
	}
	return w.bytes >= pieceBytes || w.flushed.IsZero() || w.noted < w.replaced || w.revocations.isDue() || time.Since(w.flushed) >= period
}

// flush stores the pending piece as a tail.
func (w *logWriter) flush(ctx context.Context) error {
	p, began := &w.pending, time.Now()
	if w.noted < w.replaced {
		if err := putNote(ctx, w.store, noteReplaced, uint64(w.replaced)); err != nil {
			return err
		}
		w.noted = w.replaced
	}
	if err := w.revocations.flush(ctx, w.store); err != nil {
		return err
	}
	if w.sealed == nil {
		p.fullDue, p.others = w.load().fullDue, w.progress.endsFor(w.owner.group)
		encoded, err := p.encode()
		if err != nil {
			return err
		}
		w.tails++
		if w.interrupted {
			w.tails, w.interrupted = w.tails+1, false
		}
		w.sealed, w.sealedName = w.encoder.EncodeAll(encoded, nil), object{
			kind: kindTail, after: p.start.Index, last: p.end.Index, from: w.from, to: w.to,
			writer: w.writer, number: w.tails, count: 1, owner: w.owner,
		}
	}
	if err := w.store.Put(ctx, w.sealedName.name(), bytes.NewReader(w.sealed), int64(len(w.sealed))); err != nil {
		return fmt.Errorf("%s: %w", w.store, err)
	}
	if w.caughtUp {
		first := w.load().through.IsZero()
		w.change(func(state *shiftState) { state.stored, state.through = w.sealedName, p.reach })
		if first { // The keeper needs state.through to decide whether a full backup is overdue.
			chans.Notify(w.wakeKeeper)
		}
	}
	if w.caughtUp || len(p.blocks) > 0 {
		w.progress.note(w.owner.group, p.end.Index)
	}
	w.problems.confirm()
	w.flushed = began
	w.begin(p.end, p.reach)
	return nil
}
