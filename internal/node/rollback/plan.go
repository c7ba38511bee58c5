package rollback

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/raft"
)

// rollbackPlan describes a backup with only those parts that will be used. Missing lists the groups and shard sets that
// only the backup or only the cluster has.
type rollbackPlan struct {
	backup.Info
	targets map[raft.GroupID]raft.GroupID // maps each group of the backup to the cluster's group that receives it
	// isSet reports whether a backup set is being rolled back. It is false for a single-group backup, and if only one group
	// of a set was chosen.
	isSet bool
	// shards has the catalog's record for each shard of the backup. It is empty if the backup has only the chosen group.
	shards  map[raft.GroupID]*catalog.Record
	cluster raft.ClusterID  // the running cluster; set only with shards
	create  *catalog.Create // the set that the cluster lacks, or nil
	catalog *catalog.State  // the cluster's catalog; set only with shards
	// unchecked has the sets for which admin.ErrUnchecked was reported.
	unchecked []string
}

// plan decides which parts of a backup go to which groups. The result has at least one part.
func (r *Rolling) plan(ctx context.Context, info backup.Info, path string) (plan rollbackPlan, err error) {
	chosen, isSet := r.Client.ChosenGroup(), len(info.Parts) > 0
	switch {
	case r.Shards != "" && (chosen != 0 || !info.Catalog):
		return plan, fmt.Errorf("a rollback of the shard set %q needs a backup of the whole cluster with its shards, and no chosen group", r.Shards)
	case chosen != 0:
		return r.planGroup(ctx, info, chosen, path)
	case !isSet && (!r.WholeCluster || r.Partial || info.Snapshot.Group != raft.DefaultGroup):
		return r.planGroup(ctx, info, raft.DefaultGroup, path)
	case isSet && r.Until != 0:
		return plan, fmt.Errorf("%s holds several groups, and each has its own indexes: choose the state by its time, "+
			"or name one group, with --group or with Client.Group(1) in Go", path)
	}
	if plan, err = r.planCluster(ctx, info); err != nil {
		return plan, err
	}
	return plan, r.requireAll(plan.Info, path)
}

// planGroup finds the part for one group, and ignores the cluster's other groups.
func (r *Rolling) planGroup(ctx context.Context, info backup.Info, group raft.GroupID, path string) (plan rollbackPlan, err error) {
	wanted, err := r.partFor(ctx, &plan, info, group)
	if err != nil {
		return plan, fmt.Errorf("%s: %w", path, err)
	}
	for _, part := range info.Groups() {
		if part.Snapshot.Group == wanted {
			plan.Parts, plan.targets = []backup.Info{part}, map[raft.GroupID]raft.GroupID{wanted: group}
			return plan, nil
		}
	}
	if len(info.Parts) == 0 {
		return plan, fmt.Errorf("%w: the backup belongs to group %d, but the client uses group %d", client.ErrRollback, info.Snapshot.Group, group)
	}
	return plan, fmt.Errorf("%s does not hold group %d: use another backup", path, wanted)
}

// planCluster pairs all parts of a backup with the groups of the cluster.
func (r *Rolling) planCluster(ctx context.Context, info backup.Info) (rollbackPlan, error) {
	plan, state := rollbackPlan{Info: info, targets: make(map[raft.GroupID]raft.GroupID)}, new(catalog.State)
	plan.Parts, plan.Missing, plan.isSet = nil, nil, len(info.Parts) > 0
	groups, hasCatalog, err := r.Client.ApplicationGroups(ctx)
	if hasCatalog {
		state, err = catalog.Load(ctx, catalog.Limited{Caller: r.Client.Group(catalog.Group)})
	}
	if err != nil {
		return plan, err
	}
	r.matchShards(&plan, info, state)
	if len(plan.shards) > 0 {
		limited, cancel := progress.WithTimeout(ctx, time.Minute)
		defer cancel()
		status, err := r.Client.Status(limited)
		plan.cluster = status.Cluster
		if err != nil {
			return plan, err
		}
	}
	for _, part := range info.Groups() {
		group := part.Snapshot.Group
		if r.Shards == "" && !info.BelongsToCatalog(group) {
			if slices.Contains(groups, group) {
				plan.targets[group] = group
			} else {
				plan.Missing = append(plan.Missing, backup.Missing{Group: group, Reason: "no server that answers has it"})
			}
		}
		if plan.targets[group] != 0 || plan.shards[group] != nil {
			plan.Parts = append(plan.Parts, part)
		}
	}
	for _, group := range groups {
		if r.Shards == "" && plan.targets[group] != group {
			plan.Missing = append(plan.Missing, backup.Missing{Group: group, Reason: "the backup lacks it"})
		}
	}
	return plan, nil
}

// ErrNoShardMatches reports that even a partial rollback of the chosen set would do nothing.
var ErrNoShardMatches = errors.New("cannot roll back")

func (r *Rolling) requireAll(shared backup.Info, path string) error {
	if len(shared.Parts) > 0 && (r.Partial || len(shared.Missing) == 0) {
		return nil
	}
	if r.Shards != "" && len(shared.Parts) == 0 {
		var names []string
		for _, set := range shared.Shards {
			names = append(names, set.Name)
		}
		return fmt.Errorf("%w: %w %s; nothing was changed: check the name: this state of %s has the sets %q, and `oarlock shards list` "+
			"shows those of the cluster; for a deleted set, use an earlier backup, or an archive without --until",
			backup.ErrMissing, ErrNoShardMatches, backup.DescribeMissing(shared.Missing), path, names)
	}
	advice := "use another backup, or name one group"
	if slices.ContainsFunc(shared.Missing, func(m backup.Missing) bool { return m.Set != "" }) {
		advice = "a rollback deletes no shard set, and creates only one that you name, so name one set or group"
	}
	return fmt.Errorf("%w: a rollback to %s would leave out %s; nothing was changed: %s",
		backup.ErrMissing, path, backup.DescribeMissing(shared.Missing), advice)
}
