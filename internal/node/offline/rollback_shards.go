package offline

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/catalog"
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
	for _, set := range info.Shards {
		if state.Set(set.Name) == nil {
			leaveOut(set.Name, fmt.Sprintf("only the backup has it, with %d shards of the kind %q", len(set.Groups), set.Kind))
		}
	}
	for _, set := range state.Sets {
		if info.ShardSet(set.Name) == nil {
			leaveOut(set.Name, "only the cluster has it")
			continue
		}
		for i := 0; i < len(set.Groups) && (r.Shards == "" || r.Shards == set.Name); i++ {
			record := state.Record(set.Groups[i])
			part, err := state.PartFor(info, record)
			if err != nil {
				leaveOut(set.Name, err.Error())
				break
			}
			switch {
			case !held[part]:
				plan.Missing = append(plan.Missing, backup.Missing{Group: record.ID, Reason: "the backup lacks " + record.Name()})
			case record.Phase != catalog.Active:
				plan.Missing = append(plan.Missing, backup.Missing{Group: record.ID, Reason: fmt.Sprintf("%s is still %s", record.Name(), record.Phase)})
			default:
				plan.targets[part] = record.ID
			}
		}
	}
	if r.Shards != "" && info.ShardSet(r.Shards) == nil && state.Set(r.Shards) == nil {
		leaveOut(r.Shards, "neither the backup nor the cluster has it")
	}
}

// partFor returns the id under which a backup stores the given group of the cluster.
func (r *Rolling) partFor(ctx context.Context, info backup.Info, group raft.GroupID) (raft.GroupID, error) {
	if group <= catalog.Group || info.Snapshot.Group == group {
		return group, nil
	}
	state, err := r.loadCatalog(ctx)
	if err != nil || state == nil {
		return group, err
	}
	if record := state.Record(group); record != nil && record.Phase == catalog.Active {
		return state.PartFor(info, record)
	}
	return 0, fmt.Errorf("group %d is not an active shard", group)
}

// loadCatalog returns nil if the cluster has no catalog.
func (r *Rolling) loadCatalog(ctx context.Context) (*catalog.State, error) {
	if _, hasCatalog, err := r.Client.ApplicationGroups(ctx); err != nil || !hasCatalog {
		return nil, err
	}
	return catalog.Load(ctx, catalog.Limited{Caller: r.Client.Group(catalog.Group)})
}
