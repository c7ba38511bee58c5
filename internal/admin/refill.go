package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A rollback *refills* a shard that has no group that could take the backup: it gives the shard a new group, as a
// recovery does (design/shards.md#refills).

// ErrNeedsLevel2 means that the catalog cannot create a set with missing shards, or a group that is ahead of the clock.
var ErrNeedsLevel2 = errors.New("the cluster is not at level 2: " + wire.AwaitLevel)

// CreateMissingSet creates a set whose shards are unavailable until they are refilled.
func (a *Admin) CreateMissingSet(ctx context.Context, create catalog.Create, dryRun bool) error {
	// Like the other steps of a rollback, fail if the cluster is down.
	ctx, cancel := a.group(catalog.Group).Servers().LimitStep(ctx, time.Minute)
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
		group = catalog.Group
		if err != nil {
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

// ErrUnchecked means that no server could compare its program with a backup. The refill may still succeed.
var ErrUnchecked = errors.New("no shard of the same kind answers")

func hasGroup(r *catalog.Record) bool { return r.Phase == catalog.Active && !r.IsMissing() }

// CheckRefill fails if the servers' program lacks the application or a version of a shard's backup, up to info.Last. Only
// a state machine knows those, so for a shard without a group it asks another shard of the same kind.
func (a *Admin) CheckRefill(ctx context.Context, state *catalog.State, shard *catalog.Record, part io.ReaderAt, info backup.Info) error {
	if hasGroup(shard) {
		return a.TryBackup(ctx, shard.ID, part, info.Last, RollbackOptions{DryRun: true})
	}
	mayAccept := func(s catalog.Server) bool { return !s.Registered || s.Accepts(shard.Kind) }
	if len(state.Servers) > 0 && !slices.ContainsFunc(state.Servers, mayAccept) {
		return fmt.Errorf("%w: no server accepts the kind %q", catalog.ErrPlacement, shard.Kind)
	}
	var peer *catalog.Record
	for _, r := range state.Groups {
		if hasGroup(r) && r.Kind == shard.Kind && (peer == nil || r.Set == shard.Set) {
			peer = r
		}
	}
	if peer == nil {
		return ErrUnchecked
	}
	return a.group(peer.ID).checkProgram(ctx, part, info)
}

// checkProgram succeeds if the program of any of the group's servers fits a backup.
func (a *Admin) checkProgram(ctx context.Context, part io.ReaderAt, info backup.Info) error {
	e := &backupEntries{file: part, until: info.Last}
	if _, err := e.scan(ctx); err != nil {
		return err
	}
	e.needs.Empty = false // A new group has its empty state, even if this one does not.
	if info.Last == info.Snapshot.Index {
		e.needs.Application = "" // The server would also compare the version label, which matters only for entries.
	}
	needs, err := wire.EncodeClientValue(e.needs)
	if err != nil {
		return err
	}
	servers, err := a.Servers().WorkingServers(ctx)
	if err != nil {
		return cmp.Or(context.Cause(ctx), ErrUnchecked)
	}
	if info.Application != "" && !slices.Contains(servers[0].Replica().Applications, info.Application) {
		// The status may omit the program's former names, so the leader decides. Its other refusals concern only its own group.
		s := &rollback{admin: a, leader: a.Servers().Leader(), wanted: wire.RollbackState{Application: info.Application}}
		defer s.leader.Close()
		if err := s.checkWithLeader(ctx); wire.KindOf(err) == wire.KindOtherApplication {
			return err
		} else if err != nil && !errors.Is(err, wire.ErrRollback) {
			return cmp.Or(context.Cause(ctx), ErrUnchecked)
		}
	}
	refusal := ErrUnchecked
	for _, server := range servers {
		link := &remote.Stream{Dialer: a.Servers().Dialer, Cluster: server.Status.Cluster, Address: server.Address}
		_, err := (&rollback{admin: a}).runStep(ctx, link, stepRetryMax, wire.Rollback{Op: wire.RollbackCanReplay, Data: needs})
		link.Close()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if errors.Is(err, wire.ErrRollback) && !server.Replica().Checks.Quarantined {
			refusal = fmt.Errorf("server %d: %w", server.Server, err)
		}
	}
	return refusal
}

// TryBackup makes one replica of a working group restore a backup of any cluster and group, and return to its current state.
func (a *Admin) TryBackup(ctx context.Context, group raft.GroupID, part io.ReaderAt, until raft.Index, o RollbackOptions) error {
	o.OtherCluster, o.OtherGroup = true, true
	s := &rollback{admin: a.group(group), options: o, onlyTrial: true}
	_, err := s.toEntry(ctx, part, until)
	return err
}

// RefillShard gives a shard a new group with the data of o.Backup, and returns the entry that has installed the data. If
// the shard has a working group, that one first tries the backup, and is deleted afterwards. Of fill, only AcceptLoss
// and Progress count.
func (a *Admin) RefillShard(ctx context.Context, set string, shard int, o RecoverOptions, fill RollbackOptions) (raft.Index, error) {
	state, err := a.registeredCatalog(ctx)
	if err != nil {
		return 0, err
	}
	if s := state.Set(set); s == nil || shard >= len(s.Groups) {
		return 0, fmt.Errorf("%w: %q was deleted meanwhile", catalog.ErrNoSet, set)
	}
	record := state.Record(state.Set(set).Groups[shard])
	r := &recovery{admin: a, options: o, catalog: a.limitedCatalog(), refills: true, progress: fill.Progress}
	if err = r.planIn(ctx, state, record); err == nil {
		err = r.readBackup(ctx, state, record)
	}
	if old := state.Record(r.Old); err == nil && old != nil {
		err = r.checkHolders(old)
	}
	if err == nil && hasGroup(record) { // A retired group never serves again.
		err = a.TryBackup(ctx, record.ID, r.part, r.Last, RollbackOptions{AcceptLoss: fill.AcceptLoss})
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
	if hasGroup(record) {
		if err := a.DiscardGroup(ctx, r.Old); err != nil {
			return 0, fmt.Errorf("%w: the shard was rolled back, but its old group %d was not deleted: %w", wire.ErrUnknown, r.Old, err)
		}
	}
	return r.filledAt, nil
}

// checkHolders fails if a server that could keep the old group working does not answer.
func (r *recovery) checkHolders(old *catalog.Record) error {
	for _, s := range old.Holders {
		switch {
		case r.addresses[s.Server] != "":
		case old.IsLeaver(s):
			r.absentLeavers = append(r.absentLeavers, s)
		default:
			return fmt.Errorf("%w: server %d has a replica, but does not answer: start it, or see `oarlock recover --help`",
				wire.ErrRollback, s.Server)
		}
	}
	return nil
}

// awaitStopped waits until no holder runs the old group. Until then, it can acknowledge writes of clients with an old map.
func (r *recovery) awaitStopped(ctx context.Context, holders []catalog.Store) error {
	for end := time.Now().Add(stepRetryMax); ; {
		copies := r.survey(ctx)
		holders = slices.DeleteFunc(holders, func(holder catalog.Store) bool {
			return slices.Contains(r.absentLeavers, holder) ||
				slices.ContainsFunc(copies, func(s shardCopy) bool { return s.store == holder && s.Group == 0 && !s.unopened })
		})
		switch {
		case len(holders) == 0:
			return nil
		case time.Now().After(end):
			return fmt.Errorf("servers %v have not stopped the shard's old group %d", serversOf(holders), r.Old)
		case !clock.Sleep(ctx, recoveryPause):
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
