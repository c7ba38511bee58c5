package archive

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/osfile"
)

const (
	// rereadBytes is how much keeper.reread reads per Interval: about 10 GiB a day by default. Cloud stores charge for
	// reads.
	rereadBytes = 128 << 10
	// requestBytes is added to each object's size when counting against rereadBytes, so that small objects do not cause
	// many requests.
	requestBytes = 1 << 20
)

// rereading is the progress of keeper.reread.
type rereading struct {
	base object    // the full backup at which the cycle begins
	last object    // the object that was read last
	due  time.Time // when the next object may be read
}

// reread repeatedly verifies the objects needed to restore the newest state, at a limited rate. Otherwise the cluster could
// report a recent backup that can no longer be restored. It skips tails (unmerged log objects), because merging verifies them.
func (k *keeper) reread(ctx context.Context, c *catalog) error {
	r, base, now := &k.rereading, k.load().base, time.Now()
	if base.last == 0 {
		return nil
	}
	if base.name() != r.base.name() { // restart the cycle: a new full backup has just been verified
		*r = rereading{base: base, last: base, due: now}
		return nil
	}
	var done, ahead []object
	for _, o := range c.all {
		switch {
		case o.name() != base.name() && (o.kind != kindLog || o.last <= base.last), k.damaged[o.name()] != nil:
		case compareObjects(o, r.last) <= 0:
			done = append(done, o)
		default:
			ahead = append(ahead, o)
		}
	}
	if earliest := now.Add(-upkeepIntervals * k.Interval); r.due.Before(earliest) {
		r.due = earliest
	}
	for _, o := range append(ahead, done...) {
		if r.due.After(now) {
			break
		}
		r.last, r.due = o, r.due.Add(time.Duration((o.bytes+requestBytes)/rereadBytes)*k.Interval)
		var err error
		if o.kind == kindFull {
			_, err = k.objects.verifyFull(ctx, o)
		} else {
			err = k.objects.verifySegment(ctx, o)
		}
		switch {
		case isUnavailable(err) && o.kind == kindFull: // The next round verifies it again, or replaces it.
			k.change(func(state *shiftState) { state.base = object{} })
			chans.Notify(k.wakeKeeper)
		case isUnavailable(err):
			k.bypass(o, err)
		case !k.noteDamage(k.damaged, err) && osfile.IgnoreMissing(err) != nil:
			return err
		}
		if isDamaged(err) && o.kind == kindFull {
			k.requireFull(o.last)
		}
	}
	return nil
}

// findGaps looks for segments that have vanished. A gap stops the reports of progress, and the keeper logs it and takes a full
// backup. The keeper's own rounds are too rare for this, and a full backup delays them. The loss of the last segment becomes a
// gap with the next one.
func (s *shift) findGaps(ctx context.Context) error {
	for {
		wait := gapIntervals * s.Interval
		if s.isShard() {
			wait = s.gapRounds.untilNext()
		}
		if !clock.Sleep(ctx, wait) {
			return errStopped
		}
		err := s.retry(ctx, "look for lost objects", func() error {
			c, err := s.listForGaps(ctx)
			if err == nil && s.noteRuns(c) {
				chans.Notify(s.wakeKeeper)
			}
			s.change(func(state *shiftState) { state.unlisted = err != nil })
			return err
		})
		if err != nil {
			return err
		}
	}
}

func (s *shift) listForGaps(ctx context.Context) (*catalog, error) {
	if !s.isShard() {
		return s.list(ctx, nil)
	}
	l, err := s.gapRounds.list(ctx)
	if err != nil {
		return nil, err
	}
	return l.catalog(s.owner.group, nil)
}

// noteRuns raises shiftState.runStart to the end of the last gap. It reports whether that gap is new, and needs a full backup.
func (s *shift) noteRuns(c *catalog) (broken bool) {
	if n := len(c.runs); n > 0 {
		first := c.runs[n-1].first
		s.change(func(state *shiftState) {
			broken, state.runStart = first > max(state.runStart, state.base.last), max(state.runStart, first)
		})
	}
	return broken
}

// lossProblem is the problem key used when objects have vanished from the store.
const lossProblem = "loss"

// checkLoss reports a problem if the newest full backup has vanished. Otherwise the archiver would silently take a new
// one, and hide that a disk was unmounted. The problem ends when the backup is back, or after a FullInterval.
func (k *keeper) checkLoss(c *catalog) {
	base := k.load().base
	switch {
	case k.lost.last != 0:
		back := slices.ContainsFunc(c.all, func(o object) bool { return o.name() == k.lost.name() })
		if back || time.Since(k.lostAt) >= k.FullInterval {
			k.lost = object{}
			k.problems.set(lossProblem, nil)
		}
	case base.last != 0 && !slices.ContainsFunc(c.all, func(o object) bool { return o.kind == kindFull && o.last >= base.last }):
		k.lost, k.lostAt = base, time.Now()
		k.problems.set(lossProblem, fmt.Errorf("objects have vanished from the archive %s, among them the full backup of %s; the "+
			"archiver takes a new one, but earlier states may be lost; check that the right disk is mounted there, and that "+
			"nothing else deletes objects", k.store, formatTime(base.to)))
	}
}
