package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A rollback *refills* a shard that has no group that could take the backup: it gives the shard a new group, as a
// recovery does (decision 115).

// ErrNeedsLevel2 means that the catalog cannot create a set with missing shards.
var ErrNeedsLevel2 = errors.New("the cluster is not at level 2: run `oarlock upgrade finalize --level 2`")

// CreateMissingSet creates a set whose shards are unavailable until they are refilled.
func (a *Admin) CreateMissingSet(ctx context.Context, create catalog.Create, dryRun bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // Like the other steps of a rollback, fail if the cluster is down.
	defer cancel()
	create.Missing = true
	if !dryRun {
		if err := a.StartCatalog(ctx); err != nil {
			return err
		}
	}
	stage, err := a.CatalogStage(ctx)
	if err != nil {
		return err
	}
	group, state := raft.DefaultGroup, (*catalog.State)(nil) // A new catalog gets the level of the default group.
	if stage.Catalog || !dryRun {
		if state, err = a.registeredCatalog(ctx); err == nil {
			_, err = state.After(catalog.Command{Create: &create})
		}
		if group = catalog.Group; err != nil {
			return err
		}
	}
	status, err := a.group(group).Upgrade(ctx, wire.UpgradeShow)
	if err == nil && status.Level < 2 {
		err = ErrNeedsLevel2
	}
	if err != nil || dryRun {
		return err
	}
	return catalog.Do(ctx, a.limitedCatalog(), catalog.Command{Create: &create})
}

// CreateJumpedSet creates an empty set whose terms and indexes exceed those of every earlier set.
func (a *Admin) CreateJumpedSet(ctx context.Context, create catalog.Create) error {
	// Refuse an existing set, because its missing shards may be waiting for a backup.
	sets, err := a.ListShards(ctx)
	if slices.ContainsFunc(sets, func(s ShardSetInfo) bool { return s.Name == create.Name }) {
		err = fmt.Errorf("%w: the set %q exists, so its fencing tokens cannot be raised", catalog.ErrPlacement, create.Name)
	}
	if err == nil {
		err = a.CreateMissingSet(ctx, create, false)
	}
	if err != nil {
		return err
	}
	var shards []int
	for shard := 0; err == nil && shard < create.Count; shard++ {
		_, err = a.RefillShard(ctx, create.Name, shard, RecoverOptions{Empty: true}, nil)
		shards = append(shards, shard)
	}
	if err == nil {
		err = a.AwaitReplicas(ctx, map[string][]int{create.Name: shards})
	}
	if err != nil {
		return fmt.Errorf("%w: the set %q is incomplete, and must be deleted before another attempt: %w", wire.ErrUnknown, create.Name, err)
	}
	return nil
}

// RefillShard gives a shard a new group with the data of o.Backup, and returns the entry that has installed the data. If
// the shard has a working group, that one is deleted afterwards.
func (a *Admin) RefillShard(ctx context.Context, set string, shard int, o RecoverOptions, progress func(done, total int64)) (raft.Index, error) {
	state, err := a.registeredCatalog(ctx)
	if err != nil {
		return 0, err
	}
	if s := state.Set(set); s == nil || shard >= len(s.Groups) {
		return 0, fmt.Errorf("%w: %q was deleted meanwhile", catalog.ErrNoSet, set)
	}
	record := state.Record(state.Set(set).Groups[shard])
	if o.Empty && !record.IsMissing() {
		return 0, fmt.Errorf("%w: another program has started %s", catalog.ErrPlacement, record.Name())
	}
	r := &recovery{admin: a, options: o, catalog: a.limitedCatalog(), refills: true, progress: progress}
	if err = r.planIn(ctx, state, record); err == nil && !o.Empty {
		err = r.readBackup(state, record)
	}
	if old := state.Record(r.Old); err == nil && old != nil {
		if at := slices.IndexFunc(old.Holders, func(s catalog.Store) bool { return r.addresses[s.Server] == "" }); at >= 0 {
			err = fmt.Errorf("%w: server %d has a replica, but does not answer: start it, or see `oarlock recover --help`",
				wire.ErrRollback, old.Holders[at].Server)
		}
	}
	if err == nil {
		err = catalog.Do(ctx, r.catalog, catalog.Command{Recover: &r.command})
	}
	if err != nil {
		return 0, err
	}
	if err := r.finish(ctx); err != nil {
		return 0, fmt.Errorf("%w: the shard may be unavailable; if `oarlock status` says so, repeat the command: %w", wire.ErrUnknown, err)
	}
	if record.Phase == catalog.Active && !record.IsMissing() {
		if err := a.DiscardGroup(ctx, r.Old); err != nil {
			return 0, fmt.Errorf("%w: the shard was rolled back, but its old group %d was not deleted: %w", wire.ErrUnknown, r.Old, err)
		}
	}
	return r.filledAt, nil
}

// awaitStopped waits until no holder runs the old group. Until then, it can acknowledge writes of clients with an old map.
func (r *recovery) awaitStopped(ctx context.Context, holders []catalog.Store) error {
	for end := time.Now().Add(stepRetryMax); ; {
		copies := r.survey(ctx)
		holders = slices.DeleteFunc(holders, func(holder catalog.Store) bool {
			return slices.ContainsFunc(copies, func(s shardCopy) bool { return s.store == holder && s.Group == 0 && !s.unopened })
		})
		switch {
		case len(holders) == 0:
			return nil
		case time.Now().After(end):
			return fmt.Errorf("servers %v have not stopped the shard's old group %d", serversOf(holders), r.Old)
		case !remote.Sleep(ctx, recoveryPause):
			return context.Cause(ctx)
		}
	}
}

// AwaitReplicas waits until the refilled shards of some sets have the replicas that the running servers can give them.
func (a *Admin) AwaitReplicas(ctx context.Context, sets map[string][]int) error {
	return a.watchCatalog(ctx, func(state *catalog.State) (pending string, _ error) {
		for _, r := range state.Groups {
			if r.Phase != catalog.Active || !slices.Contains(sets[r.Set], r.Shard) {
				continue
			}
			fit := slices.DeleteFunc(slices.Clone(state.Servers), func(s catalog.Server) bool { return s.Down || !s.Accepts(r.Kind) })
			if len(r.Members) >= min(state.Set(r.Set).Replicas, len(fit)) {
				continue
			}
			if obstacle := obstacleOf(state, r); obstacle != "" {
				return "", errors.New(r.Name() + ": " + obstacle)
			}
			pending = r.Name() + " is still being copied"
		}
		return pending, nil
	})
}
