package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Transfer is a request to move leadership. client.Client.TransferAllGroups documents From, To and StepDown.
type Transfer struct {
	From, To raft.ServerID
	StepDown bool
	// Groups, if not nil, replaces the search for the groups that the request concerns, and the checks. Those read from
	// each group, which a leader that needs replacing may be unable to serve. From and To may then both be 0.
	Groups []raft.GroupID
}

// MoveLeaders moves the leadership of each group that a request concerns, and returns those groups.
func (a *Admin) MoveLeaders(ctx context.Context, t Transfer, o AllGroupsOptions) ([]raft.GroupID, error) {
	if t.Groups == nil {
		if t.From == t.To || t.StepDown && t.To != 0 {
			return nil, fmt.Errorf("%w: name the server that gives up its groups, or another one that takes them over", wire.ErrTransferTarget)
		}
		census, err := a.groupsToCover(ctx)
		if err != nil {
			return nil, err
		}
		if census.catalog && a.ChosenGroup() > wire.CatalogGroup {
			return a.transferShard(ctx, t.From, t.To)
		}
		if t.Groups, err = a.groupsToTransfer(ctx, census, t, o); err != nil {
			return nil, err
		}
	}
	return t.Groups, a.changeGroups(ctx, t.Groups, o, func(ctx context.Context, one *Admin, _ int) error {
		return o.repeat(ctx, func() error { return one.moveLeader(ctx, t) })
	})
}

// groupsToTransfer returns the groups that a request concerns. It fails if one of them cannot get the requested leader.
func (a *Admin) groupsToTransfer(ctx context.Context, census groupCensus, t Transfer, o AllGroupsOptions) ([]raft.GroupID, error) {
	concerned := make([]bool, len(census.groups))
	err := a.prepareGroups(ctx, census.groups, o, func(ctx context.Context, one *Admin, i int) error {
		at, leader, err := one.membersAndLeader(ctx)
		if err != nil || t.From != 0 && leader != t.From {
			return err
		}
		concerned[i] = t.StepDown || slices.ContainsFunc(at.Membership.Voters, func(m raft.Member) bool {
			return m.ID == t.To || t.To == 0 && m.ID != leader
		})
		if !concerned[i] && t.From != 0 {
			return fmt.Errorf("%w: no voter can take over from server %d as requested", wire.ErrTransferTarget, t.From)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	var groups []raft.GroupID
	for i, id := range census.groups {
		if concerned[i] {
			groups = append(groups, id)
		}
	}
	if len(groups) == 0 && t.From == 0 {
		return nil, fmt.Errorf("%w: server %d is not a voter of any group", wire.ErrTransferTarget, t.To)
	}
	return groups, nil
}

// moveLeader is one group's part of MoveLeaders.
func (a *Admin) moveLeader(ctx context.Context, t Transfer) error {
	if t.From != 0 {
		// Skip the group if an election has moved its leader since the check: a transfer could move it back.
		if _, leader, err := a.membersAndLeader(ctx); err != nil || leader != t.From {
			return err
		}
	}
	if t.StepDown {
		return a.StepDown(ctx)
	}
	return a.TransferLeadership(ctx, t.To)
}

// transferShard is MoveLeaders for one shard.
func (a *Admin) transferShard(ctx context.Context, from, to raft.ServerID) ([]raft.GroupID, error) {
	group := a.ChosenGroup()
	if to == 0 {
		return nil, fmt.Errorf("%w: group %d is a shard, and would return to its preferred leader at once; name the server that is to lead it",
			wire.ErrTransferTarget, group)
	}
	if from != 0 {
		if census, err := a.takeCensus(ctx); err != nil || census.leaders[group].server != from {
			return nil, err
		}
	}
	if err := a.MoveShard(ctx, group, 0, to); err != nil {
		return nil, err
	}
	return []raft.GroupID{group}, nil
}

// membersAndLeader returns the committed membership, and the leader that has confirmed it.
func (a *Admin) membersAndLeader(ctx context.Context) (at raft.MembershipAt, leader raft.ServerID, err error) {
	for ; leader == 0; ctx = progress.Mute(ctx) {
		if at, err = a.Members(ctx); err != nil {
			return at, 0, err
		}
		status, err := a.Status(ctx)
		if err != nil {
			return at, 0, err
		}
		for _, g := range status.Groups {
			leader = g.Leader
		}
	}
	return at, leader, nil
}
