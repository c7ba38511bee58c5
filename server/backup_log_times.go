package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

const (
	// logScanBytes is how much of the log a logScanner reads at once.
	logScanBytes = 256 << 10
	// momentsMax limits the number of backup.Moment values in one backup, which bounds their memory to 28 MB. The oldest
	// are dropped first.
	momentsMax = 500_000
)

// timeline turns consecutive blocks of a committed log into backup.Moment values, which map wall times to log indexes.
type timeline struct {
	anchor  anchor
	index   raft.Index // the latest entry
	at      time.Time  // the latest time at which that entry can have been appended; zero if unknown
	moments []backup.Moment
}

// newTimeline returns a timeline whose latest entry has the given index, term and cluster time.
func newTimeline(a anchor, index raft.Index, term raft.Term, clusterTime int64) *timeline {
	t := &timeline{anchor: a, index: index}
	if at := a.wallTime(term, clusterTime); !at.IsZero() {
		t.at = at.Add(replica.AnchorTolerance)
	}
	return t
}

// wallTime returns the time at which the leader appended an entry, to within AnchorTolerance. It returns zero if the
// anchor belongs to another term.
func (a anchor) wallTime(term raft.Term, clusterTime int64) time.Time {
	if a.term == 0 || a.term != term {
		return time.Time{}
	}
	return time.Unix(0, a.epoch+clusterTime).UTC()
}

// after returns the anchor that applies to block b: b's own if b carries a wall time, and otherwise the receiver.
func (a anchor) after(b raft.Block) anchor {
	if wall, ok := wire.WallTimeOf(b); ok {
		return anchor{term: b.Term(), epoch: wall - b.Time()}
	}
	return a
}

// add advances the timeline by one block. If the times are known, it records a Moment for the state before that block.
func (t *timeline) add(b raft.Block) {
	t.anchor = t.anchor.after(b)
	at := t.anchor.wallTime(b.Term(), b.Time())
	if !t.at.IsZero() && !at.IsZero() {
		t.addMoment(t.at, at)
	}
	t.index, t.at = b.Next()-1, at
	if _, exact := wire.WallTimeOf(b); !exact && !at.IsZero() {
		t.at = at.Add(replica.AnchorTolerance)
	}
}

// finish adds the Moment for the latest entry. through is a time before which no later entry was acknowledged. seen is
// a time at which the entry existed; it is used if no anchor gives the time of the append.
func (t *timeline) finish(through, seen time.Time) {
	if !t.at.IsZero() {
		seen = t.at
	}
	t.addMoment(seen, through)
}

func (t *timeline) addMoment(from, next time.Time) {
	t.moments = backup.MergeMoments(t.moments, backup.Moment{
		Index: t.index, Time: from.UTC(), Until: next.Add(backup.Accuracy - replica.AnchorTolerance).UTC(),
	})
	if len(t.moments) >= momentsMax {
		t.moments = slices.Delete(t.moments, 0, momentsMax/8)
	}
}

// logScanner reads committed entries of one group.
type logScanner struct {
	ctx   context.Context
	log   persistentlog.PersistentLog
	group raft.GroupID
	first raft.Index // the log's first index when the scanner was created
}

// scan calls use for each block in the range [from, to).
func (l logScanner) scan(from, to raft.Index, use func(raft.Block)) error {
	for from < to {
		if l.ctx.Err() != nil {
			return context.Cause(l.ctx)
		}
		blocks, err := l.log.Blocks(l.group, from, to, logScanBytes)
		if err != nil {
			return err
		}
		for _, b := range blocks {
			use(b)
			from = b.Next()
		}
	}
	return nil
}

// findAnchor searches backwards for the anchor of the entry with the given index and term. It returns the zero anchor if
// the log no longer has it, or if the term's leader wrote none.
func (l logScanner) findAnchor(index raft.Index, term raft.Term) (anchor, error) {
	var found anchor
	bytes, inTerm := 0, true
	for end, step := index+1, raft.Index(8); end > l.first && inTerm && bytes <= 2*replica.AnchorBytesMax; step *= 2 {
		from := end - min(step, end-l.first)
		err := l.scan(from, end, func(b raft.Block) {
			found, inTerm = found.after(b), inTerm && b.Term() == term
			if b.Next() <= index { // do not count the block that contains index, which may be of any size
				bytes += b.Size()
			}
		})
		if errors.Is(err, persistentlog.ErrCompacted) {
			break
		}
		if err != nil || found.term == term {
			return found, err
		}
		end = from
	}
	return anchor{}, nil
}

// timesAfter returns the timeline of the entries from a snapshot up to and including last.
func (l logScanner) timesAfter(base raft.SnapshotMeta, last raft.Index) (*timeline, error) {
	a, err := l.findAnchor(base.Index, base.Term)
	t := newTimeline(a, base.Index, base.Term, base.Time)
	if err == nil {
		err = l.scan(base.Index+1, last+1, t.add)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the times of the entries %d to %d: %w", base.Index+1, last, err)
	}
	return t, nil
}

// logScanner returns a scanner for the group's log. Its scans are cancelled when the replica stops.
func (g *group) logScanner() logScanner {
	return logScanner{ctx: g.replica.Ctx, log: g.s.options.Log, group: g.id, first: g.replica.LogState().First}
}

// backupMoments returns the Moments of a backup with history. The entries up to last must be committed and saved, and
// include all that were acknowledged before the time through.
func (g *group) backupMoments(base raft.SnapshotMeta, last raft.Index, through time.Time) ([]backup.Moment, error) {
	seen := g.s.now()
	t, err := g.logScanner().timesAfter(base, last)
	if err != nil {
		return nil, err
	}
	t.finish(through, seen)
	source := g.s.backupTimes.Load()
	if source == nil || g.id != raft.DefaultGroup {
		return t.moments, nil
	}
	older, err := (*source)(base.Index, t.moments[0].Index-1)
	slices.SortStableFunc(older, func(a, b backup.Moment) int { return cmp.Compare(a.Index, b.Index) })
	return append(older, t.moments...), err
}

// now returns the wall time.
func (s *Server) now() time.Time {
	if s.options.WallClock == nil {
		return time.Now()
	}
	return s.options.WallClock()
}

// anchor relates the cluster time of one term to wall time. The zero value applies to no entry.
type anchor struct {
	term  raft.Term
	epoch int64 // wall time minus cluster time, in nanoseconds
}

// wallTime returns the time for a turn's inputs. The turn's proposals have all arrived and none is acknowledged yet, so
// this time is right for them however long the turn takes.
func (s *Server) wallTime() int64 {
	if s.options.WallClock == nil {
		return 0
	}
	return s.options.WallClock().UnixNano()
}
