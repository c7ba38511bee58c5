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
)

// The actions of Upgrade. docs/reference/upgrade-notes.md describes the procedures.
const (
	// UpgradeShow changes nothing, and needs only the right to read.
	UpgradeShow = wire.UpgradeShow
	// UpgradeFinalize lets the group use application versions, schemas and all other features that oarlock 0.2.0 lacks.
	// Afterwards, no member can go back to 0.2.0 or 0.1.0. Every member must be reachable and upgraded.
	UpgradeFinalize = wire.UpgradeFinalize
	// UpgradeFinalizeHeld is UpgradeFinalize and UpgradeHold in one step.
	UpgradeFinalizeHeld = wire.UpgradeFinalizeHeld
	// UpgradeHold stops the activation of new versions and schemas. The group must be finalized.
	UpgradeHold = wire.UpgradeHold
	// UpgradeRelease undoes UpgradeHold.
	UpgradeRelease = wire.UpgradeRelease
	// UpgradeLevel2 finalizes if necessary, and raises the level of oarlock's rules to 2. Afterwards, no server can go back
	// to oarlock 0.3.0. A hold stays.
	UpgradeLevel2 = wire.UpgradeLevel2
)

// Upgrade has the leader perform an action, and returns the group's status after the action and the activations that
// follow from it. It waits up to 15 s for a leader. Every action can safely be repeated. If the error matches
// ErrUnknown, the action may have been performed; after any other error, nothing was changed. ErrUpgrade means that the
// leader has refused the action. To abort the call, cancel ctx; closing the Client does not abort it.
func (c *Client) Upgrade(ctx context.Context, action UpgradeAction) (status UpgradeStatus, err error) {
	return admin.Of(c).Upgrade(ctx, action)
}
