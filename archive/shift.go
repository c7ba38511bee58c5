package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
)

// shift is one period in which an archiver is active rather than on standby. It runs four tasks: followLog stores the
// log, keep takes full backups and deletes objects, findGaps looks for lost objects, and watch looks for an older archiver
// and reports progress. They run concurrently, because the cluster may delete log entries during a full backup.
type shift struct {
	*archiver
	wakeKeeper chan struct{} // signalled when a full backup may be due
	fullBegun  chan struct{} // signalled when newestStart changes

	unavailableSince time.Time // when resume first found an object unavailable

	mu    sync.Mutex
	state shiftState
}

// shiftState is the state that the goroutines of an active archiver share.
type shiftState struct {
	// fullDue is the lowest acceptable index of the newest full backup. A gap or a change of the servers' program
	// raises it.
	fullDue raft.Index
	// runStart is an entry from which the archived log has no gap.
	runStart raft.Index
	// baseMin is the lowest index of a full backup from which the newest state can be restored, although the log has no gap.
	baseMin raft.Index
	// newestStart is the position of the newest full backup that was stored or has begun.
	newestStart client.LogPosition
	// history is the backup.Info.History of the archive's full backups. It is empty until a full backup with a History is seen.
	history string
	// base is the newest full backup, once it has been verified. Otherwise it is zero.
	base object
	// stored is the latest tail object written while the archiver was caught up. The log up to its end has all writes
	// acknowledged before the time in through.
	stored  object
	through time.Time
	// alone is set once watch has found no older archiver. An archiver that is about to stand by must not shorten the retention.
	alone bool
	// unlisted is set while findGaps cannot list the archive, so that a gap would go unnoticed.
	unlisted bool
}

func (s *shift) load() shiftState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

func (s *shift) change(do func(*shiftState)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do(&s.state)
}

// requireFull asks for a full backup at or after an index.
func (s *shift) requireFull(index raft.Index) {
	s.change(func(state *shiftState) { state.fullDue = max(state.fullDue, index) })
	chans.Notify(s.wakeKeeper)
}

// requireBase is like requireFull, but the last good backup does not advance until that full backup is stored.
func (s *shift) requireBase(index raft.Index) {
	s.change(func(state *shiftState) { state.baseMin = max(state.baseMin, index) })
	s.requireFull(index)
}

// bypass asks for a full backup that makes an unavailable segment unnecessary for the newest state.
func (s *shift) bypass(segment object, err error) {
	s.Logger.Warn("an object of the archive cannot be read; the archive continues from a later full backup", "error", err)
	s.requireBase(segment.last)
}

func (s *shift) newObjectReader() objectReader {
	return objectReader{store: s.store, pause: s.Interval}
}

// noteFull records a full backup's position and history, and wakes followLog. After a gap, followLog resumes from that position.
func (s *shift) noteFull(full backup.Info) {
	s.change(func(state *shiftState) {
		if full.Snapshot.Index > state.newestStart.Index {
			state.newestStart = positionOf(full.Snapshot)
		}
		state.history = cmp.Or(state.history, full.History)
	})
	chans.Notify(s.fullBegun)
}

func positionOf(snapshot raft.SnapshotMeta) client.LogPosition {
	return client.LogPosition{Index: snapshot.Index, Term: snapshot.Term, Chain: snapshot.Chain}
}

// resumption describes the end of the archive, where an archiver continues when it becomes active.
type resumption struct {
	position             client.LogPosition // where the log ends; zero if the archive is empty
	reach                time.Time
	application, version string
	tails                tailSet
	damaged              map[string]error
}

// resume finds the end of the archive. If the last segment is damaged, the archiver fetches those entries from the cluster again.
func (s *shift) resume(ctx context.Context) (resumption, error) {
	objects := s.newObjectReader()
	for start := (resumption{damaged: map[string]error{}, tails: tailSet{}}); ; {
		c, err := s.list(ctx, start.damaged)
		if err != nil {
			return start, err
		}
		for _, index := range c.replaced {
			s.requireBase(index)
		}
		for _, o := range c.all {
			if o.kind == kindTail {
				start.tails[o.name()] = true
			}
		}
		if err = s.readEnd(ctx, c, &objects, &start); !s.noteDamage(start.damaged, err) {
			return start, err
		}
	}
}

func (s *shift) readEnd(ctx context.Context, c *catalog, objects *objectReader, start *resumption) error {
	if n := len(c.fulls); n > 0 {
		info, err := objects.describeFull(ctx, c.fulls[n-1])
		if err == nil {
			s.noteFull(info)
		} else if !s.staysUnavailable(err) { // otherwise the keeper replaces it
			return err
		}
	}
	newest, ok := c.newestSegment()
	if !ok {
		return nil
	}
	var last *piece
	err := objects.readSegment(ctx, newest, func(p *piece) error {
		last = p
		return nil
	})
	if s.staysUnavailable(err) {
		s.bypass(newest, err)
		return nil
	}
	if err == nil {
		start.position, start.reach, start.application, start.version = last.end, last.reach, last.application, last.version
		s.progress.inherit(last.others)
		s.change(func(state *shiftState) {
			state.fullDue, state.runStart = max(state.fullDue, last.fullDue), c.runs[len(c.runs)-1].first
		})
	}
	return err
}

// staysUnavailable reports whether resume should continue without the object that err names. It waits for some time first,
// because the archive's last objects prevent a gap, and show whether the cluster has another history.
func (s *shift) staysUnavailable(err error) bool {
	if !isUnavailable(err) {
		return false
	}
	if s.unavailableSince.IsZero() {
		s.unavailableSince = time.Now()
	}
	return time.Since(s.unavailableSince) >= problemIntervals*s.Interval
}

// noteDamage reports whether err is about a damaged object. If so, it adds the object to damaged.
func (s *shift) noteDamage(damaged map[string]error, err error) bool {
	var failure *objectError
	if !errors.As(err, &failure) || !isDamaged(failure) {
		return false
	}
	damaged[failure.name] = failure
	s.Logger.Error("an object of the archive is damaged; `oarlock backup --check` shows what can still be restored", "error", err)
	return true
}

// aloneChecks is how many checks in a row must find no older archiver. One can miss it, if its tails have just been merged.
const aloneChecks = 3

// watch looks for an older archiver, and reports the archive's progress to the cluster.
func (s *shift) watch(ctx context.Context, seen tailSet) error {
	objects := s.newObjectReader()
	var reported time.Time
	var checks int
	for clock.Sleep(ctx, s.period(shardWatchIntervals, watchIntervals)) {
		var writers []string
		var err error
		if !s.isShard() {
			writers, err = seen.update(ctx, s.store)
		}
		if slices.ContainsFunc(writers, func(writer string) bool { return writer < s.writer }) {
			return errStandBy
		}
		checks++
		if err != nil {
			checks = 0
		}
		if checks == aloneChecks && !s.isShard() && s.Retention != 0 {
			s.change(func(state *shiftState) { state.alone = true })
			chans.Notify(s.wakeKeeper)
		}
		// Repeat the report for a shard that has stopped. Its remaining replica may have been down, and a recovery asks it.
		if state := s.load(); err == nil && (!state.through.Equal(reported) || s.isShard() && !reported.IsZero()) {
			var done bool
			if done, err = s.reportProgress(ctx, &objects, state); done && err == nil {
				reported = state.through
			}
		}
		if ctx.Err() == nil {
			s.problems.note("record its progress in the cluster", err)
		}
	}
	return errStopped
}

// reportProgress tells the cluster how far the log is archived. It does so only if state.stored is readable, and the log
// has no gap between the verified full backup and that object.
func (s *shift) reportProgress(ctx context.Context, objects *objectReader, state shiftState) (done bool, err error) {
	if state.unlisted || state.base.last == 0 || state.base.last < max(state.runStart, state.baseMin) || state.base.last > state.stored.last {
		return false, nil
	}
	_, err = objects.describeFull(ctx, state.base)
	if err == nil {
		if err = objects.verifySegment(ctx, state.stored); isMissing(err) {
			return false, nil // the object has just been merged into a larger one
		}
	}
	if err != nil {
		chans.Notify(s.wakeKeeper)
		return false, err
	}
	return true, s.record(ctx, state.stored.last, state.through)
}

// The servers report the archive as behind after lagReports missed reports and lagGrace, which covers a restart or an election.
const (
	lagReports = 3
	lagGrace   = 2 * time.Minute
)

// record tells the cluster that all writes up to a time are archived, and when to expect the next report.
func (s *shift) record(ctx context.Context, last raft.Index, through time.Time) error {
	info := backup.Info{Cluster: s.owner.cluster, Snapshot: raft.SnapshotMeta{Group: s.owner.group}, Last: last, Taken: through}
	lagMax := lagGrace + lagReports*s.period(shardWatchIntervals, watchIntervals)
	if err := s.source.record(ctx, info, lagMax); err != nil {
		return fmt.Errorf("entry %d is archived, but the cluster does not show that: %w", last, err)
	}
	return nil
}
