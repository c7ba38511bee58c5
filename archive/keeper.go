package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// keeper takes full backups, merges small log objects and deletes expired objects. Each round lists the archive again, so
// it can finish any work that a crash interrupted.
type keeper struct {
	*shift
	objects  objectReader
	damaged  map[string]error // the error of each damaged object, by object name
	lastFull time.Time        // when this keeper last stored a full backup, by the local monotonic clock
	// unverified is set from storing a full backup until one is verified. If the store delivers nothing, more full
	// backups would only fill it.
	unverified bool
	retention  time.Duration // the result of findRetention in this round
	listsLate  bool          // a listing has lacked an object that was stored

	rereading rereading
	lost      object // a full backup that has vanished; zero if there is no such problem
	lostAt    time.Time
}

func (s *shift) keep(ctx context.Context, damaged map[string]error) error {
	k := &keeper{shift: s, objects: s.newObjectReader(), damaged: damaged}
	s.listedRound = 0 // The listing with which the archiver has resumed also serves the first round.
	for pauses := clock.NewBackoff(s.Interval, retryIntervals*s.Interval); ; {
		again, err := k.round(ctx)
		wait := s.upkeepPeriod(upkeepIntervals)
		if s.isShard() {
			s.listedRound, wait = s.rounds.current(), s.rounds.untilNext()
		}
		if isFinal(err) {
			return err
		}
		if ctx.Err() != nil {
			return errStopped
		}
		if err != nil { // back off and ignore wakeKeeper: each attempt can cost the cluster a snapshot
			if !clock.Sleep(ctx, pauses.Next()) {
				return errStopped
			}
			continue
		}
		pauses.Reset()
		if again {
			continue
		}
		timer := time.NewTimer(wait)
		select {
		case <-timer.C:
		case <-s.wakeKeeper:
		case <-ctx.Done():
		}
		timer.Stop()
		if ctx.Err() != nil {
			return errStopped
		}
	}
}

func (a *archiver) upkeepPeriod(intervals time.Duration) time.Duration {
	return min(intervals*a.Interval, max(a.FullInterval/4, a.Interval))
}

// round performs the maintenance that is due. again means that the archive has changed in a way that needs another round at once.
func (k *keeper) round(ctx context.Context) (again bool, err error) {
	step := func(task string, err error) error {
		if ctx.Err() == nil && !isFinal(err) {
			k.problems.note(task, err)
		}
		return err
	}
	c, err := k.list(ctx, k.damaged)
	if err == nil {
		err = k.checkListingIsCurrent(ctx, c)
	}
	if step("list the archive", err) != nil {
		return false, err
	}
	k.forgetDeleted(c)
	k.checkLoss(c)
	known := len(k.damaged)
	k.noteRuns(c)
	verifyErr := step("verify the newest full backup", k.verifyNewest(ctx, c))
	// Delete first, because that may free space for the other steps. A failure to delete or merge needs no early retry:
	// step reports it, and the next round tries again.
	k.retention, err = k.findRetention(ctx, c)
	_ = step("delete old objects", errors.Join(err, k.prune(ctx, c), k.store.Sweep(ctx)))
	if len(k.damaged) > known {
		return true, verifyErr
	}
	var fullErr error
	if again = k.isFullDue(c) || isUnavailable(verifyErr) && !k.unverified; again {
		fullErr = k.takeFull(ctx, c)
	}
	if step("take a full backup", fullErr) != nil {
		k.progress.noteFailure(k.owner.group)
	}
	_ = step("merge small objects", k.merge(ctx, c))
	if !again {
		_ = step("read its objects again", k.reread(ctx, c))
	}
	return again || len(k.damaged) > known, errors.Join(verifyErr, fullErr)
}

// checkListingIsCurrent fails if a listing lacks the newest full backup, although the store delivers it. Each round would
// otherwise take another one, which the next listing lacks too.
func (k *keeper) checkListingIsCurrent(ctx context.Context, c *catalog) error {
	base := k.load().base
	if base.last == 0 || slices.ContainsFunc(c.all, func(o object) bool { return o.name() == base.name() }) {
		return nil
	}
	if _, err := k.objects.describeFull(ctx, base); err != nil {
		return nil //nolint:nilerr // The listing may be right, and the round replaces the full backup.
	}
	k.listsLate = true
	return fmt.Errorf("the listings of %s are late: they lack %s, which is stored; a restore may miss the newest writes, so "+
		"use a store whose listings are consistent", k.store, base.name())
}

// forgetDeleted removes the objects that no longer exist from k.damaged, which would otherwise grow for ever.
func (k *keeper) forgetDeleted(c *catalog) {
	maps.DeleteFunc(k.damaged, func(name string, _ error) bool {
		return !slices.ContainsFunc(c.all, func(o object) bool { return o.name() == name })
	})
}

// verifyNewest verifies the newest full backup and records it as shiftState.base. If it is already recorded, only its
// description is read again.
func (k *keeper) verifyNewest(ctx context.Context, c *catalog) error {
	var newest object
	if n := len(c.fulls); n > 0 {
		newest = c.fulls[n-1]
	}
	base := k.load().base
	if base.last == newest.last && slices.ContainsFunc(c.fulls, func(o object) bool { return o.name() == base.name() }) {
		newest = base // The order of full backups at one index depends on clocks.
	}
	if newest.name() == base.name() {
		if newest.last == 0 {
			return nil
		}
		if _, err := k.objects.describeFull(ctx, newest); !isDamaged(err) && !isUnavailable(err) {
			return osfile.IgnoreMissing(err)
		}
	}
	k.change(func(state *shiftState) { state.base = object{} })
	if newest.last == 0 {
		return nil
	}
	info, err := k.objects.verifyFull(ctx, newest)
	if err != nil {
		if k.noteDamage(k.damaged, err) {
			return nil
		}
		return osfile.IgnoreMissing(err)
	}
	k.noteFull(info)
	k.unverified = false
	k.change(func(state *shiftState) { state.base = newest })
	return nil
}

// isFullDue reports whether the archive needs a new full backup. It also sets or clears gapProblem.
func (k *keeper) isFullDue(c *catalog) bool {
	state := k.load()
	if len(c.fulls) == 0 {
		return true
	}
	newest := c.fulls[len(c.fulls)-1]
	if newest.last < state.runStart {
		if newest.last < state.fullDue { // followLog has reported the gap
			return true
		}
		k.problems.set(gapProblem, fmt.Errorf("the archive %s has a gap after entry %d, because an object is missing or damaged; "+
			"the archive continues at the next full backup", k.store, c.reach(newest.last)))
		return true
	}
	if newest.last >= state.fullDue && k.problems.set(gapProblem, nil) {
		k.Logger.Info("the gap has ended: the archive can restore new states again", "from", uint64(newest.last))
	}
	// Both state.through and newest.to come from server clocks. Use the absolute difference, because a clock may have been
	// set back. Check lastFull too, so that servers whose clocks disagree do not cause one full backup after another.
	scheduled := !state.through.IsZero() && state.through.Sub(newest.to).Abs() >= k.FullInterval &&
		(k.lastFull.IsZero() || time.Since(k.lastFull) >= k.FullInterval/2)
	return scheduled || newest.last < state.fullDue
}

// takeFull streams a backup into the store, and reads it back.
func (k *keeper) takeFull(ctx context.Context, c *catalog) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, to := io.Pipe()
	received := chans.Go(func() {
		_, err := k.source.Backup(ctx, to, client.BackupOptions{})
		to.CloseWithError(err)
	})
	full, info, err := k.storeFull(ctx, stream, c.end())
	stream.CloseWithError(errStopped)
	if err != nil {
		cancel()
	}
	<-received
	if err != nil {
		return err
	}
	k.unverified = true
	if _, err := k.objects.verifyFull(ctx, full); isDamaged(err) {
		return errors.Join(err, k.store.Delete(ctx, full.name()))
	} else if err != nil {
		return err
	}
	k.lastFull, k.unverified = time.Now(), false
	k.change(func(state *shiftState) { state.base = full })
	k.Logger.Info("stored a full backup", "entry", uint64(full.last), "state_bytes", info.Snapshot.Size)
	if err := k.record(ctx, full.last, info.Taken); err != nil {
		k.Logger.Warn("cannot record the full backup in the cluster", "error", err)
	}
	return nil
}

// storeFull compresses a backup into an object, whose name it takes from the beginning of the backup. end is the
// highest index that the archive had before the backup began.
func (k *keeper) storeFull(ctx context.Context, from io.Reader, end raft.Index) (full object, info backup.Info, err error) {
	var beginning bytes.Buffer
	r, err := backup.NewReader(io.TeeReader(from, &beginning))
	if err != nil {
		return full, info, err
	}
	info = r.Info()
	if err := k.checkOwner(k.owner, owner{info.Cluster, info.Snapshot.Group}); err != nil {
		return full, info, err
	}
	// Detect a different history by the last index and the history id. After a gap, chain hashes cannot be compared.
	if history := k.load().history; info.Last < end || history != "" && info.History != "" && info.History != history {
		return full, info, k.otherHistoryError(end)
	}
	k.noteFull(info)
	k.fulls++
	taken := info.Taken.Truncate(time.Millisecond)
	full = object{
		kind: kindFull, after: info.Snapshot.Index, last: info.Snapshot.Index, from: taken, to: taken,
		writer: k.writer, number: k.fulls, count: 1, owner: k.owner,
	}
	encoder, err := newEncoder()
	if err != nil {
		return full, info, err
	}
	compressed := &compressingReader{from: io.MultiReader(&beginning, from), encoder: encoder}
	encoder.Reset(&compressed.ready)
	if err := k.store.Put(ctx, full.name(), compressed, info.Snapshot.Size+info.Snapshot.Size/64+1<<20); err != nil {
		return full, info, fmt.Errorf("%s: %w", k.store, err)
	}
	return full, info, nil
}

// compressingReader yields the compressed form of a stream.
type compressingReader struct {
	from    io.Reader
	encoder *zstd.Encoder // writes to ready
	ready   bytes.Buffer
	err     error // the first error, or io.EOF once all output has been written to ready
	chunk   [32 << 10]byte
}

func (c *compressingReader) Read(p []byte) (int, error) {
	for c.ready.Len() == 0 && c.err == nil {
		n, err := c.from.Read(c.chunk[:])
		if _, c.err = c.encoder.Write(c.chunk[:n]); c.err != nil || err == nil {
			continue
		}
		if err != io.EOF { //nolint:errorlint // Only io.EOF itself is the regular end.
			// Do not wrap: the store must not mistake a lost connection's EOF for the end of the backup.
			c.err = errors.New("the backup failed: " + err.Error())
		} else if c.err = c.encoder.Close(); c.err == nil {
			c.err = io.EOF
		}
	}
	if c.ready.Len() > 0 {
		return c.ready.Read(p)
	}
	return 0, c.err
}
