package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// TransferAllGroups implements client.Client.TransferAllGroups.
func (a *Admin) TransferAllGroups(ctx context.Context, from, to raft.ServerID, stepDown bool, o AllGroupsOptions) ([]raft.GroupID, error) {
	if from == to || stepDown && to != 0 {
		return nil, fmt.Errorf("%w: name the server that gives up its groups, or another one that takes them over", wire.ErrTransferTarget)
	}
	census, err := a.groupsToCover(ctx)
	if err != nil {
		return nil, err
	}
	if census.catalog && a.ChosenGroup() > wire.CatalogGroup {
		return a.transferShard(ctx, from, to)
	}
	concerned := make([]bool, len(census.groups))
	err = a.prepareGroups(ctx, census.groups, o, func(ctx context.Context, one *Admin, i int) error {
		at, leader, err := one.membersAndLeader(ctx)
		if err != nil || from != 0 && leader != from {
			return err
		}
		concerned[i] = stepDown || slices.ContainsFunc(at.Membership.Voters, func(m raft.Member) bool {
			return m.ID == to || to == 0 && m.ID != leader
		})
		if !concerned[i] && from != 0 {
			return fmt.Errorf("%w: no voter can take over from server %d as requested", wire.ErrTransferTarget, from)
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
	if len(groups) == 0 && from == 0 {
		return nil, fmt.Errorf("%w: server %d is not a voter of any group", wire.ErrTransferTarget, to)
	}
	return groups, a.changeGroups(ctx, groups, o, func(ctx context.Context, one *Admin, _ int) error {
		return o.repeat(ctx, func() error {
			// Skip the group if an election has moved its leader since the check: a transfer could move it back.
			if _, leader, err := one.membersAndLeader(ctx); err != nil || from != 0 && leader != from {
				return err
			}
			if stepDown {
				return one.StepDown(ctx)
			}
			return one.TransferLeadership(ctx, to)
		})
	})
}

// transferShard is TransferAllGroups for one shard.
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
	for leader == 0 {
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
