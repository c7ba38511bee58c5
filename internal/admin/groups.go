package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ErrSeveralGroups is client.ErrSeveralGroups.
var ErrSeveralGroups = errors.New("the cluster has several groups")

// RequireSingleGroup implements client.Client.RequireSingleGroup.
func (a *Admin) RequireSingleGroup(ctx context.Context) error {
	if a.ChosenGroup() != 0 {
		return nil
	}
	groups, err := a.Groups(ctx)
	if err != nil {
		return err
	}
	missed := slices.DeleteFunc(groups, func(g raft.GroupID) bool { return g == raft.DefaultGroup })
	if len(missed) == 0 {
		return nil
	}
	return fmt.Errorf("%w: this operation covers only group %d and would miss groups %s; nothing was done; "+
		"repeat it for each group, and name the group", ErrSeveralGroups, raft.DefaultGroup, wire.NameGroups(missed))
}

// Groups implements client.Client.Groups.
func (a *Admin) Groups(ctx context.Context) ([]raft.GroupID, error) {
	census, err := a.takeCensus(ctx)
	return census.groups, err
}

// ApplicationGroups implements client.Client.ApplicationGroups.
func (a *Admin) ApplicationGroups(ctx context.Context) (groups []raft.GroupID, hasCatalog bool, err error) {
	groups, err = a.Groups(ctx)
	reserved, _ := slices.BinarySearch(groups, catalog.Group)
	if err != nil || reserved == len(groups) {
		return groups, false, err
	}
	ctx, cancel := a.group(raft.DefaultGroup).Servers().LimitStep(ctx, stepRetryMax)
	defer cancel()
	switch status, err := a.CatalogStage(ctx); {
	case err != nil:
		return nil, false, fmt.Errorf("client: cannot learn whether the cluster has shards: %w", err)
	case status.Catalog, status.CatalogStarting: // A catalog that is still starting is empty, so hasCatalog is false.
		return groups[:reserved], status.Catalog, nil
	}
	return groups, false, nil
}

// groupsToCover returns the group that the caller has chosen, or else all groups except the catalog and its shards.
func (a *Admin) groupsToCover(ctx context.Context) (census groupCensus, err error) {
	if a.ChosenGroup() == 0 {
		if census, err = a.takeCensus(ctx); err != nil {
			return census, err
		}
	}
	if len(census.groups) == 0 {
		census.groups = []raft.GroupID{a.Servers().ID}
	}
	err = a.leaveToCatalog(ctx, &census)
	return census, err
}

// leaveToCatalog removes the catalog and its shards from a census, because they follow changes of the default group
// automatically. It removes nothing if the caller has chosen a group.
func (a *Admin) leaveToCatalog(ctx context.Context, census *groupCensus) error {
	reserved, chosen := func(id raft.GroupID) bool { return id >= catalog.Group }, a.ChosenGroup()
	if chosen != raft.DefaultGroup && !slices.ContainsFunc(census.groups, reserved) {
		return nil
	}
	stage, err := a.stageForChange(ctx)
	census.catalog = stage.Catalog
	if chosen == 0 && (stage.Catalog || stage.CatalogStarting) {
		census.groups = slices.DeleteFunc(census.groups, reserved)
	}
	return err
}

// stageForChange is like CatalogStage, but lets the caller repair a chosen group while the default group serves no reads. In that
// case it reports no catalog if the chosen group has a leader and no reachable server has a replica of the catalog.
func (a *Admin) stageForChange(ctx context.Context) (none wire.UpgradeStatus, _ error) {
	if chosen := a.ChosenGroup(); chosen != 0 {
		brief, cancel := context.WithTimeout(ctx, remote.SlowServerWait(ctx))
		defer cancel()
		if stage, err := a.CatalogStage(brief); err == nil {
			return stage, nil
		}
		census, err := a.takeCensus(ctx)
		if err == nil && census.leaders[chosen].server != 0 && !slices.Contains(census.groups, catalog.Group) {
			return none, nil
		}
	}
	return a.CatalogStage(ctx) // Try again, which also reports any persistent error that was ignored above.
}

// GroupList has the groups that an operation visits one by one.
type GroupList struct {
	IDs    []raft.GroupID // in ascending order
	Shards ShardsByGroup  // the cluster's shards; nil if the caller has chosen a group
}

// ListGroups returns the group that the caller has chosen, or else every group, including the catalog and the shards.
// The list is never empty.
func (a *Admin) ListGroups(ctx context.Context) (list GroupList, err error) {
	if chosen := a.ChosenGroup(); chosen != 0 {
		return GroupList{IDs: []raft.GroupID{chosen}}, nil
	}
	reported, err := a.Groups(ctx)
	if err != nil {
		return list, err
	}
	if len(reported) == 0 {
		return list, wire.Reword(wire.ErrNoGroup, "no server has opened a group")
	}
	list.IDs, list.Shards, err = a.WithShards(ctx, reported)
	return list, err
}

// ShardsByGroup maps group ids to the cluster's shards. It is nil if the cluster has no catalog.
type ShardsByGroup map[raft.GroupID]ShardInfo

// WithShards replaces the shards in reported with the shards that the catalog lists. The servers' reports omit a shard
// whose replicas are all down, and may include a deleted shard. WithShards waits for the catalog until the deadline of
// ctx, or for stepRetryMax if ctx has no deadline.
func (a *Admin) WithShards(ctx context.Context, reported []raft.GroupID) (groups []raft.GroupID, shards ShardsByGroup, err error) {
	if !slices.Contains(reported, catalog.Group) {
		return reported, nil, nil
	}
	if _, limited := ctx.Deadline(); !limited {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, stepRetryMax)
		defer cancel()
	}
	state, err := a.currentCatalog(ctx)
	if errors.Is(err, errNeverSharded) {
		return reported, nil, nil
	} else if err != nil {
		return nil, nil, fmt.Errorf("cannot list the shards: %w", err)
	}
	groups, shards = slices.DeleteFunc(slices.Clone(reported), func(id raft.GroupID) bool { return id > catalog.Group }), ShardsByGroup{}
	for _, set := range state.Sets {
		for _, id := range set.Groups {
			s := shardInfoOf(state, state.Record(id))
			if s.Group == 0 {
				return nil, nil, wire.Reword(wire.ErrNotReady, "the shard %s is in the state %s, and would be missed; try again later", s, s.State)
			}
			groups, shards[s.Group] = append(groups, s.Group), s
		}
	}
	slices.Sort(groups)
	return groups, shards, nil
}

// Name returns the name of a group for use in messages.
func (s ShardsByGroup) Name(group raft.GroupID) string {
	if shard, ok := s[group]; ok {
		return fmt.Sprintf("group %d (%s)", group, shard)
	} else if s != nil && group == catalog.Group {
		return fmt.Sprintf("group %d (the catalog)", group)
	}
	return fmt.Sprintf("group %d", group)
}
