package archive

import (
	"context"
	"math"
	"slices"
	"time"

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

// prune deletes the objects that are not needed to restore any state in the retention period.
func (k *keeper) prune(ctx context.Context, c *catalog) error {
	at, ok := c.findCut(time.Now(), k.Retention)
	if !ok {
		return nil
	}
	// Keep a minimum number of full backups regardless of their age. If all clocks jump ahead together, every object looks old.
	kept := max(int64(k.Retention/k.FullInterval), 1)
	for i := int64(len(c.fulls)) - kept; i >= 0; i-- {
		base := c.fulls[i]
		if base.last > at.index {
			continue
		}
		obsolete := c.obsolete(base, at)
		// Verify base just before deleting older objects. If base is damaged, a restore needs those objects.
		if slices.ContainsFunc(obsolete, func(o object) bool { return o.after < base.last || o.kind == kindFull }) {
			if _, err := k.objects.verifyFull(ctx, base); k.noteDamage(k.damaged, err) {
				continue
			} else if err != nil {
				return ignoreMissing(err)
			}
		}
		return k.delete(ctx, obsolete)
	}
	return nil
}

func (k *keeper) delete(ctx context.Context, objects []object) error {
	for _, o := range objects {
		if err := k.store.Delete(ctx, o.name()); err != nil {
			return err
		}
		if o.kind == kindFull {
			k.Logger.Info("deleted a full backup", "entry", uint64(o.last), "retention", k.Retention)
		}
	}
	return nil
}
