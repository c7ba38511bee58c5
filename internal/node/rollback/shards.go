package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// matchShards pairs the shards of a backup with those of the cluster, by set name and shard number. The catalog itself is
// never rolled back. state is empty if the cluster has no catalog.
func (r *Rolling) matchShards(plan *rollbackPlan, info backup.Info, state *catalog.State) {
	leaveOut := func(set, reason string) {
		if r.Shards == "" || r.Shards == set {
			plan.Missing = append(plan.Missing, backup.Missing{Set: set, Reason: reason})
		}
	}
	held := make(map[raft.GroupID]bool)
	for _, part := range info.Parts {
		held[part.Snapshot.Group] = true
	}
	plan.catalog, plan.shards = state, make(map[raft.GroupID]*catalog.Record)
	match := func(part raft.GroupID, record *catalog.Record) {
		switch {
		case !held[part]:
			plan.Missing = append(plan.Missing, backup.Missing{Group: cmp.Or(record.ID, part), Reason: "the backup lacks " + record.Name()})
		case record.Phase == catalog.Creating, record.Phase == catalog.Recovering && record.Seed.Copy:
			plan.Missing = append(plan.Missing, backup.Missing{Group: record.ID, Reason: fmt.Sprintf("%s is still %s", record.Name(), record.Phase)})
		case record.Phase == catalog.Recovering && hasDownHolder(state, record.Seed.From):
			plan.Missing = append(plan.Missing, backup.Missing{Group: record.ID, Reason: fmt.Sprintf(
				"%s is still %s, and one of its servers is down: start it, or see `oarlock recover --help`", record.Name(), record.Phase)})
		default:
			plan.targets[part], plan.shards[part] = record.ID, record
		}
	}
	for _, set := range info.Shards {
		switch {
		case state.Set(set.Name) != nil:
		case set.Name != r.Shards:
			leaveOut(set.Name, fmt.Sprintf("only the backup has it, with %d shards of the kind %q", len(set.Groups), set.Kind))
		default:
			plan.create = &catalog.Create{Name: set.Name, Kind: set.Kind, Count: len(set.Groups), Replicas: set.Replicas}
			for shard, part := range set.Groups {
				match(part, &catalog.Record{Set: set.Name, Kind: set.Kind, Shard: shard, Phase: catalog.Active})
			}
		}
	}
	absent := "only the cluster has it"
	if slices.ContainsFunc(info.Missing, func(m backup.Missing) bool { return m.Group == catalog.Group }) {
		absent = "the backup lacks the catalog, and with it every shard"
	}
	for _, set := range state.Sets {
		if info.ShardSet(set.Name) == nil {
			leaveOut(set.Name, absent)
			continue
		}
		for i := 0; i < len(set.Groups) && (r.Shards == "" || r.Shards == set.Name); i++ {
			record := state.Record(set.Groups[i])
			part, err := state.PartFor(info, record)
			if err != nil {
				leaveOut(set.Name, err.Error())
				break
			}
			match(part, record)
		}
	}
	if r.Shards != "" && info.ShardSet(r.Shards) == nil && state.Set(r.Shards) == nil {
		leaveOut(r.Shards, "neither the backup nor the cluster has it")
	}
}

func hasDownHolder(state *catalog.State, group raft.GroupID) bool {
	record := state.Record(group)
	return record != nil && slices.ContainsFunc(record.Holders, func(s catalog.Store) bool { return state.Knows(s) && state.Server(s.Server).Down })
}

// createSet creates the set that the cluster lacks, unless set is nil.
func (r *Rolling) createSet(ctx context.Context, set *catalog.Create, dryRun bool) error {
	if set == nil {
		return nil
	}
	err := admin.Of(r.Client).CreateMissingSet(ctx, *set, dryRun)
	if errors.Is(err, admin.ErrNeedsLevel2) {
		return fmt.Errorf("%w: %w the shard set %q, which only the backup has, because %w, or stop the set's clients and run "+
			"`oarlock shards create %s --kind %s --count %d --replicas %d`; then repeat the rollback",
			backup.ErrMissing, ErrNoShardMatches, set.Name, err, shell.Word(set.Name), shell.Word(set.Kind), set.Count, set.Replicas)
	}
	return err
}

// partFor returns the id under which a backup stores the given group of the cluster. If that needs the catalog, it adds the
// shard to the plan.
func (r *Rolling) partFor(ctx context.Context, plan *rollbackPlan, info backup.Info, group raft.GroupID) (raft.GroupID, error) {
	if group <= catalog.Group || info.Snapshot.Group == group {
		return group, nil
	}
	state, err := r.loadCatalog(ctx)
	if err != nil || state == nil {
		return group, err
	}
	record := state.Record(group)
	if record == nil || record.Phase != catalog.Active {
		return 0, fmt.Errorf("group %d is not an active shard", group)
	}
	part, err := state.PartFor(info, record)
	plan.catalog, plan.shards = state, map[raft.GroupID]*catalog.Record{part: record}
	plan.Cluster, plan.cluster = info.Cluster, state.Cluster
	return part, err
}

// loadCatalog returns nil if the cluster has no catalog.
func (r *Rolling) loadCatalog(ctx context.Context) (*catalog.State, error) {
	if _, hasCatalog, err := r.Client.ApplicationGroups(ctx); err != nil || !hasCatalog {
		return nil, err
	}
	return catalog.Load(ctx, catalog.Limited{Caller: r.Client.Group(catalog.Group)})
}
