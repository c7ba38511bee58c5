package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// checkChange has the checks that precede PlanAllGroups and ChangeAllGroups, with one group, several groups or shards.
// It runs once for the whole request. A refusal stops a change, and a plan shows it; err stops both.
//
// Add a new rule to membershipChanges.refusal in package server, because only the leader sees every request. Calls for
// one group skip this function: ChangeMembership and PlanMembership in Go, and their counterparts in C and Python. Do not
// route them through it: in a cluster with shards, it would refuse requests that the releases accept.
func (a *Admin) checkChange(ctx context.Context, census groupCensus, change raft.MembershipChange, o AllGroupsOptions) (refusal, err error) {
	switch {
	case census.catalog && a.ChosenGroup() >= catalog.Group:
		return nil, errCatalogOwns(a.ChosenGroup())
	case census.catalog && !change.Forced && slices.ContainsFunc(change.Changes, losesStore):
		return a.ShardsRefusal(ctx, change, o)
	}
	return nil, nil
}

func errCatalogOwns(group raft.GroupID) error {
	if group == catalog.Group {
		return fmt.Errorf("%w: group %d is the catalog, which has the members of group 1; change the cluster's members", wire.ErrChangeImpossible, group)
	}
	return fmt.Errorf("%w: group %d is a shard, and the catalog would undo the change; use `oarlock group move` (MoveShard)", wire.ErrChangeImpossible, group)
}

func losesStore(c raft.Change) bool {
	return c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeReplace
}

// ShardsRefusal returns why a change of the default group would harm the shards, or nil. err is set if the check itself failed.
func (a *Admin) ShardsRefusal(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) (refusal, err error) {
	ctx, cancel := a.group(catalog.Group).Servers().LimitStep(ctx, 2*groupsWaitMax+o.RetryTime)
	defer cancel()
	refusal = o.repeat(ctx, func() error {
		var state *catalog.State
		var census groupCensus
		if state, err = a.currentCatalog(ctx); err != nil {
			return nil
		}
		if refusal := refuseRemoval(state, change.Changes); refusal != nil {
			return refusal
		}
		if !slices.ContainsFunc(change.Changes, func(c raft.Change) bool { return c.Kind == raft.ChangeReplace }) {
			return nil
		}
		if census, err = a.takeCensus(ctx); err != nil {
			return nil
		}
		return refuseReplacement(state, change.Changes, census.opened)
	})
	if err != nil {
		err = fmt.Errorf("%w: cannot check the shards, so no group was changed: %w", wire.ErrNotSent, err)
	}
	return refusal, err
}

func refuseRemoval(state *catalog.State, changes []raft.Change) error {
	for _, c := range changes {
		id, count := c.Member.ID, 0
		if c.Kind != raft.ChangeRemove || state.Server(id) == nil {
			continue
		}
		for _, r := range state.Groups {
			if usesServer(r, id) {
				count++
			}
		}
		if count == 0 {
			continue
		}
		advice := fmt.Sprintf("move them first with `oarlock member drain %d` (Drain)", id)
		if _, err := state.After(catalog.Command{Drain: &catalog.Drain{Server: id}}); err != nil {
			advice = fmt.Sprintf("too few servers would remain for them, so add a server in a separate change, and then run `oarlock member drain %d` (Drain); "+
				"a forced removal leaves them with fewer replicas", id)
		}
		return fmt.Errorf("%w: server %d has replicas of %d shards: %s", wire.ErrChangeImpossible, id, count, advice)
	}
	return nil
}

// refuseReplacement fails if a shard has no majority of running replicas without the replaced stores. Such a store may
// be the only way to save the shard, and the catalog would forget it.
func refuseReplacement(state *catalog.State, changes []raft.Change, running map[raft.StoreID]map[raft.GroupID]bool) error {
	isReplaced := func(s catalog.Store) bool {
		return state.Knows(s) && slices.ContainsFunc(changes, func(c raft.Change) bool {
			return c.Kind == raft.ChangeReplace && c.Member.ID == s.Server && c.Member.Store != s.ID
		})
	}
	var names []string
	var missing []raft.ServerID
	for _, r := range state.Groups {
		if r.Phase != catalog.Active || !slices.ContainsFunc(r.Members, isReplaced) {
			continue
		}
		gone := slices.DeleteFunc(slices.Clone(r.Members), func(m catalog.Store) bool { return !isReplaced(m) && running[m.ID][r.ID] })
		if 2*len(gone) >= len(r.Members) {
			names, missing = append(names, shardInfoOf(state, r).String()), append(missing, serversOf(slices.DeleteFunc(gone, isReplaced))...)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(missing)
	return fmt.Errorf("%w: the shards %s have no majority without the old store; keep that store, and start servers %v or finish "+
		"their replacement first; no group was changed", wire.ErrChangeUnsafe, nameSome(names), slices.Compact(missing))
}
