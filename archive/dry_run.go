package archive

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// Expiry describes what a retention deletes from an archive.
type Expiry struct {
	Retention time.Duration // the one that applies
	// Objects and Bytes are the number and total size of the deleted objects. Fulls counts the full backups among them.
	Objects, Fulls int
	Bytes          int64
	// DeletedShards lists the groups of former shards that lose all their objects.
	DeletedShards []raft.GroupID
	// Earliest is the first time that the deletion leaves to all other groups. It is zero if the archive is empty.
	Earliest time.Time
}

// DryRun returns what Run would delete once it is the working archiver and has caught up with the cluster. If a full backup
// or a merge is due, or this machine's clock is ahead, Run may delete less. DryRun writes nothing.
// It verifies the full backups that would become the oldest.
func DryRun(ctx context.Context, c *client.Client, from Store, o Options) (Expiry, error) {
	if err := o.complete(); err != nil {
		return Expiry{}, err
	}
	l, err := listAll(ctx, from)
	if err != nil {
		return Expiry{}, err
	}
	var state *shards.State
	if c.ChosenGroup() != 0 {
		l.groups = map[raft.GroupID][]Object{0: l.groups[0]}
	} else if l.hasCatalogMarker() {
		if state, err = shards.Load(ctx, shards.Limited{Caller: c.Group(shards.Group)}); err != nil {
			return Expiry{}, fmt.Errorf("archive: cannot read the cluster's catalog of shards: %w", err)
		}
	}
	return newArchiver(clientSource{c, nil}, from, o).dryRun(ctx, l, state)
}

// dryRun applies the retention to a listing. state is nil if there are no shards.
func (a *archiver) dryRun(ctx context.Context, l *listing, state *shards.State) (e Expiry, err error) {
	if a.owner.cluster, a.owner.group, err = a.source.Identity(ctx); err != nil {
		return Expiry{}, err
	}
	if _, err := a.list(ctx, nil); err != nil {
		return Expiry{}, err
	}
	e.Retention = cmp.Or(a.Retention, retentionOf(a.Options, l.groups[0]))
	for _, group := range append([]raft.GroupID{0}, l.additionalGroups()...) {
		if state != nil && group > shards.Group && !isActive(state, group) {
			continue
		}
		left, err := a.dryPrune(ctx, l, group, &e)
		if err == nil && state != nil && group == shards.Group {
			err = l.eachExpiredShard(state, left, e.Retention, func(id raft.GroupID, shard *catalog, _ cut) error {
				e.DeletedShards = append(e.DeletedShards, id)
				e.add(shard.all)
				return nil
			})
		}
		if err != nil {
			return Expiry{}, err
		}
	}
	return e, nil
}

// dryPrune adds the expired objects of one group to e, and returns the catalog that a working archiver would leave.
func (a *archiver) dryPrune(ctx context.Context, l *listing, group raft.GroupID, e *Expiry) (*catalog, error) {
	stored, err := l.catalog(group, nil)
	if err != nil || len(stored.all) == 0 {
		return stored, err
	}
	r, err := openReader(l, group)
	if err != nil {
		return nil, err
	}
	c := a.caughtUp(stored)
	expired, _, err := c.expired(e.Retention, a.FullInterval, func(base object) (damaged bool, err error) {
		if base.writer != a.writer {
			_, err = r.verifyFull(ctx, base)
		}
		return isDamaged(err), err
	})
	if err != nil || len(expired) == 0 && group != 0 {
		return c, err
	}
	e.add(expired)
	for _, o := range expired {
		r.unusable[o.name()] = fs.ErrNotExist // This also holds if the reader lists the archive again.
	}
	r.catalog = stored.without(r.unusable)
	info, err := r.describe(ctx)
	earliest := time.Now() // if only the next full backup is left
	if i := slices.IndexFunc(info.Ranges, func(r Range) bool { return !r.From.IsZero() }); i >= 0 {
		earliest = info.Ranges[i].From
	}
	if earliest.After(e.Earliest) {
		e.Earliest = earliest
	}
	return c.without(r.unusable), err
}

// caughtUp returns c with the objects that the archiver would write first. They move the cut of an archive that has stopped
// growing.
// A real archiver on a store that discards writes would not do: it would report backups that do not exist.
func (a *archiver) caughtUp(c *catalog) *catalog {
	grown, now := *c, time.Now()
	next := object{kind: kindTail, after: c.end(), last: c.end(), from: now, to: now, writer: a.writer}
	grown.all = append(slices.Clone(c.all), next)
	if n := len(c.fulls); n == 0 || now.Sub(c.fulls[n-1].to).Abs() >= a.FullInterval {
		next.kind = kindFull
		grown.all = append(grown.all, next)
	}
	return grown.without(nil)
}

func (e *Expiry) add(objects []object) {
	for _, o := range objects {
		e.Objects, e.Bytes = e.Objects+1, e.Bytes+o.bytes
		if o.kind == kindFull {
			e.Fulls++
		}
	}
}
