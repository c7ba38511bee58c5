package offline

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// rollbackPlan describes a backup with only those parts that will be used. Missing lists the groups and shard sets that
// only the backup or only the cluster has.
type rollbackPlan struct {
	backup.Info
	targets map[raft.GroupID]raft.GroupID // the cluster's group for each part
}

func (r *Rolling) shareGroups(ctx context.Context, info backup.Info) (rollbackPlan, error) {
	plan, state := rollbackPlan{Info: info, targets: make(map[raft.GroupID]raft.GroupID)}, new(catalog.State)
	plan.Parts, plan.Missing = nil, nil
	groups, hasCatalog, err := r.Client.ApplicationGroups(ctx)
	if hasCatalog {
		state, err = catalog.Load(ctx, catalog.Limited{Caller: r.Client.Group(catalog.Group)})
	}
	if err != nil {
		return plan, err
	}
	r.matchShards(&plan, info, state)
	for _, part := range info.Groups() {
		group := part.Snapshot.Group
		if r.Shards == "" && !info.BelongsToCatalog(group) {
			if slices.Contains(groups, group) {
				plan.targets[group] = group
			} else {
				plan.Missing = append(plan.Missing, backup.Missing{Group: group, Reason: "no server that answers has it"})
			}
		}
		if plan.targets[group] != 0 {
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

// checkCoverage fails if the cluster has other groups than the backup of a single group.
func (r *Rolling) checkCoverage(ctx context.Context, info backup.Info, path string) error {
	if r.Partial || info.Snapshot.Group != raft.DefaultGroup { // the client refuses the latter by itself
		return nil
	}
	shared, err := r.shareGroups(ctx, info)
	if err != nil {
		return err
	}
	return r.requireAll(shared.Info, path)
}

// ErrNoShardMatches reports that even a partial rollback of the chosen set would do nothing.
var ErrNoShardMatches = errors.New("cannot roll back")

func (r *Rolling) requireAll(shared backup.Info, path string) error {
	if len(shared.Parts) > 0 && (r.Partial || len(shared.Missing) == 0) {
		return nil
	}
	if r.Shards != "" && len(shared.Parts) == 0 {
		return fmt.Errorf("%w: %w %s; nothing was changed: check the name, and which sets `oarlock backup --info %s` "+
			"and `oarlock shards list` show", backup.ErrMissing, ErrNoShardMatches, backup.DescribeMissing(shared.Missing), path)
	}
	advice := "use another backup, or name one group"
	if slices.ContainsFunc(shared.Missing, func(m backup.Missing) bool { return m.Set != "" }) {
		advice = "a rollback neither creates nor deletes shard sets, so name one set or group"
	}
	return fmt.Errorf("%w: a rollback to %s would leave out %s; nothing was changed: %s",
		backup.ErrMissing, path, backup.DescribeMissing(shared.Missing), advice)
}

// toSet rolls every group back. The groups have separate logs, so that cannot be one step. All groups are therefore
// checked before the first one changes. A failed trial restore stops a replica, so the first failure ends the rollback.
func (r *Rolling) toSet(ctx context.Context, parts *backup.Parts, path string) (first raft.Index, err error) {
	if r.Until != 0 {
		return 0, fmt.Errorf("%s holds several groups, and each has its own indexes: choose the state by its time, or name one group", path)
	}
	plan, err := r.shareGroups(ctx, parts.Info)
	if err == nil {
		err = r.requireAll(plan.Info, path)
	}
	if err != nil {
		return 0, err
	}
	for i, part := range plan.Parts {
		check := r.RollbackOptions
		check.DryRun, check.Confirm = true, func(chosen backup.Info) error {
			plan.Parts[i].Last = chosen.Last
			return nil
		}
		if _, err := r.toPart(ctx, check, parts, part.Snapshot.Group, plan.targets[part.Snapshot.Group], path); err != nil {
			return 0, fmt.Errorf("no group was rolled back: %w", err)
		}
	}
	if r.Confirm != nil {
		if err := r.Confirm(plan.Info); err != nil {
			return 0, err
		}
	}
	if r.DryRun {
		return 0, nil
	}
	o := r.RollbackOptions
	o.Confirm = nil
	for i, part := range plan.Parts {
		index, err := r.toPart(ctx, o, parts, part.Snapshot.Group, plan.targets[part.Snapshot.Group], path)
		if err != nil {
			return 0, interruptedSet(plan.Parts[:i], len(plan.Parts), err)
		}
		if i == 0 {
			first = index
		}
	}
	return first, nil
}

func (r *Rolling) toPart(ctx context.Context, o RollbackOptions, parts *backup.Parts, part, group raft.GroupID, path string) (raft.Index, error) {
	c, err := r.Client.ForGroup(group)
	if err != nil {
		return 0, err
	}
	defer c.Close() //nolint:errcheck // A rollback opens no session.
	file, info := parts.Open(part)
	if o.Machine = nil; r.MachineFor != nil {
		o.Machine = r.MachineFor(info)
	}
	index, err := o.rollbackGroup(ctx, c, file, path, part != group)
	if err != nil {
		return 0, fmt.Errorf("group %d: %w", group, err)
	}
	return index, nil
}

// interruptedSet describes a failure after the given groups were rolled back. Callers take any error but ErrUnknown to
// mean that nothing has changed.
func interruptedSet(done []backup.Info, total int, cause error) error {
	if len(done) == 0 {
		return fmt.Errorf("%w; the other groups were not rolled back", cause)
	}
	return &partlyRolledBackError{last: done[len(done)-1].Snapshot.Group, done: len(done), total: total, cause: cause}
}

type partlyRolledBackError struct {
	last        raft.GroupID
	done, total int
	cause       error
}

// Error implements error.
func (e *partlyRolledBackError) Error() string {
	// The cause is worded for a cluster with one group.
	cause := strings.Replace(e.cause.Error(), "the cluster's state", "that group's state", 1)
	return fmt.Sprintf("only the backup's groups up to group %d were rolled back (%d of %d): repeat the rollback, or roll the "+
		"others back one by one; it stopped at %s", e.last, e.done, e.total, cause)
}

// Is matches ErrUnknown and the reasons for which a context ends. The cause itself would report an unchanged state.
func (e *partlyRolledBackError) Is(target error) bool {
	ended := errors.Is(target, context.Canceled) || errors.Is(target, context.DeadlineExceeded)
	return errors.Is(target, client.ErrUnknown) || ended && errors.Is(e.cause, target)
}
