package admin

import (
	"context"

	"github.com/oarlock/oarlock/internal/wire"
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
	if action != wire.UpgradeShow {
		err = withOutcome(leader, err)
	}
	return status, err
}

// UpgradeGroups performs an action in each group.
func (a *Admin) UpgradeGroups(ctx context.Context, groups GroupList, action wire.UpgradeAction) []Result[wire.UpgradeStatus] {
	return callEach(a, groups, func(one *Admin) (wire.UpgradeStatus, error) { return one.Upgrade(ctx, action) })
}
