package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// catalogBackup holds a backup of the catalog, and a catalog state whose shard sets and groups match that backup.
type catalogBackup struct {
	state *catalog.State
	info  backup.Info
	file  bytes.Buffer
}

// downloadCatalog backs up the catalog, and repeats that until the shard sets are equal before and after the backup.
// Group ids are never reused, so equal sets cannot have changed in between.
func (d *setDownload) downloadCatalog(ctx context.Context) (b *catalogBackup, err error) {
	b = new(catalogBackup)
	if b.state, err = catalog.Load(ctx, d.admin.limitedCatalog()); err != nil {
		return nil, err
	}
	for {
		before := b.state
		b.file.Reset()
		if b.info, err = d.source(ctx, catalog.Group, d.silent)(&b.file); err != nil && ctx.Err() == nil {
			b.file.Reset()
			b.info, err = d.source(ctx, catalog.Group, nil)(&b.file)
		}
		if err == nil {
			b.state, err = catalog.Load(ctx, d.admin.limitedCatalog())
		}
		same := func(a, b *catalog.Set) bool { return slices.Equal(a.Groups, b.Groups) }
		if err != nil || before.LastID == b.state.LastID && slices.EqualFunc(before.Sets, b.state.Sets, same) {
			return b, err
		}
	}
}

// mayLackMajority reports whether a failure can mean that a group's servers are gone. The advice for that disaster would stop
// a healthy cluster that has only refused the caller.
func mayLackMajority(err error) bool {
	refusals := []error{wire.ErrDenied, wire.ErrCluster, wire.ErrVersion, context.Canceled}
	return !slices.ContainsFunc(refusals, func(refusal error) bool { return errors.Is(err, refusal) })
}

// beginShardedSet writes the set's head and the catalog. It returns the groups left to write: the given ones, then the
// shards.
func (d *setDownload) beginShardedSet(
	ctx context.Context, to io.Writer, cluster raft.ClusterID, groups []raft.GroupID, accept func(backup.Info) error,
) (_ []raft.GroupID, err error) {
	b, err := d.downloadCatalog(ctx)
	if err != nil && !mayLackMajority(err) {
		return nil, fmt.Errorf("the catalog of shards: %w", err)
	} else if err != nil {
		return nil, fmt.Errorf("the catalog of shards: %w; even a partial backup needs the catalog: if its servers cannot return, "+
			"stop the others and save their data with `oarlock recover DATA_DIR... --to FILE`; "+
			"`oarlock backup --group ID` saves one group that has a leader", err)
	}
	d.catalog = b.state
	for _, r := range b.state.Groups {
		if r.IsCurrent() && r.Phase != catalog.Creating { // No client has written to a set that is still being created.
			groups = append(groups, r.ID)
		}
	}
	all := append(slices.Clone(groups), catalog.Group)
	planned := plannedSet(cluster, all)
	planned.Catalog, planned.Shards = true, b.state.BackupSets()
	if err := accept(planned); err != nil {
		return nil, err
	}
	if d.set, err = backup.NewShardedSetWriter(to, cluster, all, planned.Shards); err != nil {
		return nil, err
	}
	if _, err := b.file.WriteTo(d.set); err != nil {
		return nil, err
	}
	return groups, d.set.EndPart(b.info)
}

// shardOf returns the record of a group, or nil if it is not a shard.
func (d *setDownload) shardOf(group raft.GroupID) *catalog.Record {
	if d.catalog == nil {
		return nil
	}
	return d.catalog.Record(group)
}

// addShard is like addGroup, but leaves the shard out if its shard set was deleted during the backup.
func (d *setDownload) addShard(ctx context.Context, r *catalog.Record) (written bool, err error) {
	switch _, deleted := d.deleted.Load(r.Set); {
	case deleted:
		return false, nil
	case r.RecoveryAdvice() != "":
		err = errors.New(r.RecoveryAdvice())
	default:
		written, err = d.addGroup(ctx, r.ID)
	}
	if err == nil || ctx.Err() != nil {
		return written, err
	}
	err = fmt.Errorf("%s: %w", r.Name(), err)
	if written {
		return true, err
	}
	answer, askErr := catalog.Ask(ctx, d.admin.limitedCatalog(), catalog.Request{Map: r.Set})
	if askErr != nil || answer.Map != nil && answer.Map.ID == d.catalog.Set(r.Set).ID {
		return false, errors.Join(err, askErr)
	}
	if _, known := d.deleted.LoadOrStore(r.Set, true); known {
		return false, nil
	}
	d.report(func() { d.options.notify("the shard set %q was deleted during the backup, which leaves it out", r.Set) })
	return true, d.withOutput(ctx, nil, func() error { return d.set.ShardsDeleted(r.Set) })
}
