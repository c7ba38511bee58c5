package client

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// votersMax is how many voters the default group of a cluster with a catalog gets by additions. Further servers hold
// shards like all others, but would only slow down the default group and the catalog.
const votersMax = 5

// leaveToCatalog takes the catalog and its shards out of a census, because they follow the default group by themselves.
// The one group that the caller has chosen stays.
func (c *Client) leaveToCatalog(ctx context.Context, census *groupCensus) error {
	reserved, chosen := func(id raft.GroupID) bool { return id >= catalog.Group }, c.options.Group
	if chosen != raft.DefaultGroup && !slices.ContainsFunc(census.groups, reserved) {
		return nil
	}
	stage, err := c.catalogStage(ctx)
	if census.catalog = stage.Catalog; chosen == 0 && (stage.Catalog || stage.CatalogStarting) {
		census.groups = slices.DeleteFunc(census.groups, reserved)
	}
	return err
}

func errCatalogOwns(group raft.GroupID) error {
	if group == catalog.Group {
		return fmt.Errorf("%w: group %d is the catalog, which has the members of group 1; change the cluster's members", ErrChangeImpossible, group)
	}
	return fmt.Errorf("%w: group %d is a shard, and the catalog would undo the change; use `oarlock group move` (MoveShard)", ErrChangeImpossible, group)
}

// guardOf returns the value of MembershipChange.From that names a membership.
func guardOf(at raft.MembershipAt) raft.Index { return cmp.Or(at.Index, raft.FromBootstrap) }

// limitVoters turns the additions of voters beyond votersMax into additions of learners.
func limitVoters(change raft.MembershipChange, at raft.MembershipAt) raft.MembershipChange {
	voters := make(map[raft.ServerID]bool)
	for _, m := range slices.Concat(at.Membership.Voters, at.Membership.WantedVoters) {
		voters[m.ID] = true
	}
	for _, c := range change.Changes {
		if c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeDemote {
			delete(voters, c.Member.ID)
		} else if c.Kind == raft.ChangePromote {
			voters[c.Member.ID] = true
		}
	}
	change.Changes = slices.Clone(change.Changes)
	for i, c := range change.Changes {
		switch {
		case c.Kind != raft.ChangeAddVoter || voters[c.Member.ID]:
		case len(voters) >= votersMax:
			change.Changes[i].Kind = raft.ChangeAddLearner
		default: // The guard keeps two concurrent additions from both taking the last place.
			voters[c.Member.ID], change.From = true, cmp.Or(change.From, guardOf(at))
		}
	}
	return change
}

func losesStore(c raft.Change) bool {
	return c.Kind == raft.ChangeRemove || c.Kind == raft.ChangeReplace
}

// shardsRefusal returns why a change of the default group would harm the shards, or nil. err is a failure to find out.
func (c *Client) shardsRefusal(ctx context.Context, change raft.MembershipChange, o AllGroupsOptions) (refusal, err error) {
	if change.Forced || !slices.ContainsFunc(change.Changes, losesStore) {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*groupsWaitMax+o.RetryTime)
	defer cancel()
	refusal = o.repeat(ctx, func() error {
		var state *catalog.State
		var census groupCensus
		if state, err = c.currentCatalog(ctx); err != nil {
			return nil
		}
		if refusal := refuseRemoval(state, change.Changes); refusal != nil {
			return refusal
		}
		if !slices.ContainsFunc(change.Changes, func(c raft.Change) bool { return c.Kind == raft.ChangeReplace }) {
			return nil
		}
		if census, err = c.takeCensus(ctx); err != nil {
			return nil
		}
		return refuseReplacement(state, change.Changes, census.opened)
	})
	if err != nil {
		err = fmt.Errorf("%w: cannot check the shards, so no group was changed: %w", ErrNotSent, err)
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
			advice = fmt.Sprintf("too few servers would remain for them, so add a server, and then run `oarlock member drain %d` (Drain); "+
				"a forced removal leaves them with fewer replicas", id)
		}
		return fmt.Errorf("%w: server %d has replicas of %d shards: %s", ErrChangeImpossible, id, count, advice)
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
		"their replacement first; no group was changed", ErrChangeUnsafe, nameSome(names), slices.Compact(missing))
}

// awaitCatalog waits until the catalog has followed a change of the default group, and no shard has a store that was
// replaced or removed.
func (c *Client) awaitCatalog(ctx context.Context, changes []raft.Change, index raft.Index, o AllGroupsOptions) error {
	total := 0
	err := c.watchCatalog(ctx, func(state *catalog.State) (string, error) {
		for _, change := range changes {
			if pending, err := c.pendingMirror(ctx, state, index, change.Member.ID); pending != "" || err != nil {
				return pending, err
			}
			// A learner may be added before it runs.
			s := state.Server(change.Member.ID)
			if s != nil && !s.Registered && (change.Kind == raft.ChangeAddVoter || change.Kind == raft.ChangeReplace) {
				return fmt.Sprintf("server %d has not registered with the catalog; check that it runs", change.Member.ID), nil
			}
		}
		var p MoveProgress
		for _, r := range state.Groups {
			if r.IsCurrent() && slices.ContainsFunc(r.Members, func(m catalog.Store) bool {
				return !state.Knows(m) && slices.ContainsFunc(changes, func(c raft.Change) bool { return losesStore(c) && c.Member.ID == m.Server })
			}) {
				p.add(state, r)
			}
		}
		if total = max(total, p.Left); total > 0 && o.Progress != nil {
			o.Progress(total-p.Left, total)
		}
		return p.report(nil), nil
	})
	if err != nil {
		return partlyDoneError{fmt.Errorf("group 1 has changed, but the catalog and the shards have not all followed: %w; they continue, "+
			"so repeat the request, and stop no other server until it succeeds", err)}
	}
	return nil
}

// pendingMirror says what the catalog lacks of a server's place in the default group's membership at index.
func (c *Client) pendingMirror(ctx context.Context, state *catalog.State, index raft.Index, id raft.ServerID) (pending string, err error) {
	pending = fmt.Sprintf("the catalog has yet to follow the change of server %d", id)
	if state.ServersIndex < index {
		return pending, nil
	}
	at, err := c.Group(catalog.Group).Members(ctx)
	if err != nil {
		return pending, err
	}
	m, isMember := at.Membership.Member(id)
	switch s := state.Server(id); {
	case at.Membership.Joint():
	case s == nil && !isMember, s != nil && m == s.Member() && slices.Contains(at.Membership.Voters, m) == s.Voter:
		return "", nil
	}
	return pending, nil
}

// transferShard is TransferAllGroups for one shard.
func (c *Client) transferShard(ctx context.Context, from, to raft.ServerID) ([]raft.GroupID, error) {
	group := c.options.Group
	if to == 0 {
		return nil, fmt.Errorf("%w: group %d is a shard, and would return to its preferred leader at once; name the server that is to lead it",
			ErrTransferTarget, group)
	}
	if from != 0 {
		if census, err := c.takeCensus(ctx); err != nil || census.leaders[group].server != from {
			return nil, err
		}
	}
	if err := c.MoveShard(ctx, group, 0, to); err != nil {
		return nil, err
	}
	return []raft.GroupID{group}, nil
}
