package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Upgrade implements client.Client.Upgrade.
func (a *Admin) Upgrade(ctx context.Context, action wire.UpgradeAction) (status wire.UpgradeStatus, err error) {
	request := wire.ClientRequest{Method: wire.MethodUpgrade, Group: a.Servers().ID, Upgrade: action}
	if action == wire.UpgradeShow {
		request.Method = wire.MethodUpgradeStatus
	}
	leader := a.Servers().Leader()
	defer leader.Close()
	err = a.callRepeatedly(ctx, leader, request, &status)
	if action == wire.UpgradeLevel2 && errors.Is(err, wire.ErrMalformed) {
		err = wire.Reword(wire.ErrUpgrade, "the leader runs oarlock 0.3.0 or earlier, which lacks level 2: upgrade every server first")
	}
	if action != wire.UpgradeShow {
		err = withOutcome(leader, err)
	}
	return wire.WithLevels(status), err
}

// UpgradeCluster implements oarlock.Node.Upgrade.
func (a *Admin) UpgradeCluster(ctx context.Context, action wire.UpgradeAction) (wire.UpgradeStatus, error) {
	groups, err := a.ListGroups(ctx)
	if err != nil {
		return wire.UpgradeStatus{}, err
	}
	return SummarizeUpgrades(action, a.UpgradeGroups(ctx, groups, action))
}

// UpgradeGroups performs an action in each group. A level rises in the default group first. If that fails, it is the
// only result.
func (a *Admin) UpgradeGroups(ctx context.Context, groups GroupList, action wire.UpgradeAction) []Result[wire.UpgradeStatus] {
	upgrade := func(one *Admin) (wire.UpgradeStatus, error) { return one.Upgrade(ctx, action) }
	if action != wire.UpgradeLevel2 || a.ChosenGroup() != 0 || !slices.Contains(groups.IDs, raft.DefaultGroup) {
		return callEach(a, groups, upgrade)
	}
	first := callEach(a, GroupList{IDs: []raft.GroupID{raft.DefaultGroup}}, upgrade)
	if first[0].Err != nil {
		return first
	}
	// List the groups again, because one that was created meanwhile has the old level.
	groups, err := a.ListGroups(ctx)
	if err != nil {
		first[0].Err = partlyDoneError{fmt.Errorf("the level has risen only in group 1, so repeat the request: %w", err)}
		return first
	}
	groups.IDs = slices.DeleteFunc(groups.IDs, func(id raft.GroupID) bool { return id == raft.DefaultGroup })
	return append(first, callEach(a, groups, upgrade)...)
}
