package client

import (
	"context"

	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/wire"
)

// The types of Upgrade. Package server has the same types, and documents their fields.
type (
	// UpgradeAction selects what Client.Upgrade does.
	UpgradeAction = wire.UpgradeAction
	// UpgradeStatus describes the active version of a group, and what prevents the next step of an upgrade.
	UpgradeStatus = wire.UpgradeStatus
	// UpgradeBlocker names a member that prevents the next step of an upgrade, and gives the reason.
	UpgradeBlocker = wire.UpgradeBlocker
	// UpgradeChange is a schema item that an activation has yet to add or remove.
	UpgradeChange = wire.UpgradeChange
	// UpgradeFill is the progress of an unfinished fill of a model.
	UpgradeFill = wire.UpgradeFill
)

// The actions of Upgrade. docs/operate/upgrades.md describes the procedures.
const (
	// UpgradeShow changes nothing, and needs only the right to read.
	UpgradeShow = wire.UpgradeShow
	// UpgradeHold stops the activation of new versions and schemas, and keeps the level of oarlock's rules. Servers can then
	// go back to the previous program.
	UpgradeHold = wire.UpgradeHold
	// UpgradeRelease undoes UpgradeHold.
	UpgradeRelease = wire.UpgradeRelease
	// UpgradeFinalize raises a group from level 0 to level 1, even if it is held. Every member must be reachable. A group that
	// is not held rises by itself.
	UpgradeFinalize = wire.UpgradeFinalize
	// UpgradeFinalizeHeld is UpgradeFinalize and UpgradeHold in one step.
	UpgradeFinalizeHeld = wire.UpgradeFinalizeHeld
	// UpgradeLevel2 is like UpgradeFinalize, but raises a group to level 2.
	UpgradeLevel2 = wire.UpgradeLevel2
)

// Upgrade performs an action in all groups and shards, or in Options.Group if that is set. It returns the status after the
// action and the activations that follow from it. It waits up to 15 s for each group's leader. Every action can safely be
// repeated. If it fails in some groups, the error names them. If the error matches ErrUnknown, the action may have been
// performed, at least in some groups; after any other error, nothing was changed. ErrUpgrade means that a leader has refused
// the action. To abort the call, cancel ctx; closing the Client does not abort it.
//
// With several groups, Level is the lowest of any group, and LevelDue is set if every group can reach a higher one.
// Finalized and Held are true if they are true of every group. The versions are those of the first group that has a
// blocker or a version left to activate, or else of group 1. Each blocker's Reason names the first group that it blocks.
func (c *Client) Upgrade(ctx context.Context, action UpgradeAction) (status UpgradeStatus, err error) {
	return admin.Of(c).UpgradeCluster(ctx, action)
}
