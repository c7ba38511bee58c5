package archive

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/raft"
)

// cut is the start of the retention period. The archive must stay restorable from that point on.
type cut struct {
	time  time.Time  // every state from this time on must stay restorable
	index raft.Index // a lower bound for the log index of the states that must stay restorable
}

// findCut returns the point at which the retention period begins. It counts back from the earlier of now and the
// archive's end, so a single clock that is ahead causes no early deletion. If the archive stops growing, the cut stops
// moving.
func (c *catalog) findCut(now time.Time, retention time.Duration) (cut, bool) {
	newest, ok := c.newestSegment()
	if !ok {
		return cut{}, false
	}
	clocks := []time.Time{now, newest.to}
	found := cut{time: slices.MinFunc(clocks, time.Time.Compare).Add(-retention - timeMargin), index: math.MaxUint64}
	// Ignore objects dated far in the future by a wrong clock. Otherwise they would block deletion until that date.
	impossible := slices.MaxFunc(clocks, time.Time.Compare).Add(retention)
	for _, o := range c.all {
		if !o.to.Before(found.time) && !o.to.After(impossible) {
			found.index = min(found.index, o.after)
		}
	}
	return found, true
}

// obsolete returns the objects that are not needed if base is intact, in the order for deletion. Full backups come
// first, so that a crash during the deletion leaves no full backup without its log.
func (c *catalog) obsolete(base object, at cut) []object {
	var fulls, segments []object
	for _, o := range c.all {
		switch {
		case o.kind == kindFull && compareObjects(o, base) < 0:
			fulls = append(fulls, o)
		case o.kind != kindFull && (o.last < base.last || o.last == base.last && o.to.Before(at.time)):
			segments = append(segments, o)
		}
	}
	return append(fulls, segments...)
}

// retentionOf returns the longest retention among the options and the notes in listed.
func retentionOf(o Options, listed []Object) time.Duration {
	longest := cmp.Or(o.Retention, DefaultRetention)
	for _, note := range listed {
		longest = max(longest, time.Duration(parseNote(noteRetention, note.Name))*time.Millisecond)
	}
	return longest
}

// findRetention returns the retention that applies, or zero if that is unknown. The keeper of the first group also records it.
func (k *keeper) findRetention(ctx context.Context, c *catalog) (time.Duration, error) {
	if k.isShard() {
		l, err := k.rounds.list(ctx)
		if err != nil {
			return 0, err
		}
		return retentionOf(k.Options, l.groups[0]), nil
	}
	if group, ok := k.store.(groupStore); ok {
		notes, err := group.whole.List(ctx, noteRetention)
		if err != nil {
			return 0, err
		}
		return retentionOf(k.Options, notes), nil
	}
	return k.recordRetention(ctx, c.retentions)
}

// recordRetention leaves one note, and returns its retention. That is valid even after an error, because deleting objects
// may be the only way to make a full store accept the note.
func (k *keeper) recordRetention(ctx context.Context, notes []Object) (_ time.Duration, err error) {
	retention, own, state := retentionOf(k.Options, notes), retentionOf(k.Options, nil), k.load()
	shorten := retention > own && k.Retention != 0 && state.alone
	if shorten {
		k.Logger.Warn("shortening the archive's retention; older states will be deleted", "recorded", retention, "retention", own)
		retention = own
	} else if retention > own && retention != k.retention {
		k.Logger.Info("the archive records a longer retention, which applies", "recorded", retention, "retention", own)
	}
	if !shorten && state.through.IsZero() { // The cluster has not yet confirmed that the archive has its history.
		return retention, nil
	}
	milliseconds := uint64(max(retention.Milliseconds(), 1))
	isCurrent := func(o Object) bool { return o.Name == noteName(noteRetention, milliseconds) }
	if !slices.ContainsFunc(notes, isCurrent) {
		if err = putNote(ctx, k.store, noteRetention, milliseconds); err != nil && !shorten {
			return retention, err
		}
	}
	for _, o := range notes {
		if !isCurrent(o) {
			err = errors.Join(err, k.store.Delete(ctx, o.Name))
		}
	}
	return retention, err
}

// prune deletes the objects that are not needed to restore any state in the retention period.
func (k *keeper) prune(ctx context.Context, c *catalog) error {
	obsolete, at, err := c.expired(k.retention, k.FullInterval, func(base object) (bool, error) {
		_, err := k.objects.verifyFull(ctx, base)
		return k.noteDamage(k.damaged, err), err
	})
	if len(obsolete) == 0 {
		return osfile.IgnoreMissing(err)
	}
	// Do not log the expiry of a shard's idle times, which happens in every round.
	if !k.isShard() || slices.ContainsFunc(obsolete, func(o object) bool { return o.kind == kindFull || o.after < o.last }) {
		k.Logger.Info("deleting objects that are older than the retention", "objects", len(obsolete),
			"before", formatTime(at.time), "retention", k.retention)
	}
	return k.delete(ctx, obsolete)
}

// expired returns the objects that a retention does not need, in the order for deletion. verify reads a full backup.
func (c *catalog) expired(retention, fullInterval time.Duration, verify func(object) (damaged bool, err error)) ([]object, cut, error) {
	at, ok := c.findCut(time.Now(), retention)
	if !ok || retention == 0 {
		return nil, at, nil
	}
	// Keep a minimum number of full backups regardless of their age. If all clocks jump ahead together, every object looks old.
	kept := max(int64(retention/fullInterval), 1)
	for i := int64(len(c.fulls)) - kept; i >= 0; i-- {
		base := c.fulls[i]
		if base.last > at.index {
			continue
		}
		obsolete := c.obsolete(base, at)
		// Verify base just before deleting older objects. If base is damaged, a restore needs those objects.
		if slices.ContainsFunc(obsolete, func(o object) bool { return o.after < base.last || o.kind == kindFull }) {
			if damaged, err := verify(base); damaged {
				continue
			} else if err != nil {
				return nil, at, err
			}
		}
		return obsolete, at, nil
	}
	return nil, at, nil
}

func (k *keeper) delete(ctx context.Context, objects []object) error {
	for _, o := range objects {
		if err := k.store.Delete(ctx, o.name()); err != nil {
			return err
		}
		if o.kind == kindFull {
			k.Logger.Info("deleted a full backup", "entry", uint64(o.last), "retention", k.retention)
		}
	}
	return nil
}
