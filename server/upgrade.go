package server

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// UpgradeAction is what Server.Upgrade does. docs/operate/upgrades.md describes the procedures.
type UpgradeAction = wire.UpgradeAction

// The actions of Server.Upgrade.
const (
	// UpgradeShow changes nothing.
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

// UpgradeStatus describes the active version of a group, and what prevents the next step of an upgrade. Its fields are:
//
//	Finalized   bool             // the group has level 1 or higher
//	Held        bool             // an operator holds the level, the version and the schema
//	Version     uint64           // the active version of the application
//	VersionMin  uint64           // the lowest version that this server's program implements
//	VersionMax  uint64           // the highest one
//	SchemaItems int              // the size of the active schema
//	CanFinalize bool             // only on the leader: the group is not finalized, and every member is ready for that
//	Blockers    []UpgradeBlocker // only on the leader: the members that prevent finalizing or the next activation
//	Level       uint64           // the level of oarlock's rules
//	LevelMax    uint64           // the highest level that this server implements
//	LevelDue    uint64           // only on the leader of a finalized group: a higher level that every member supports, or 0
//	Atomic      string           // "on" if the active schema makes commands atomic, "off" if not; empty without a schema
//
// LevelBlockers has the members for which the next level waits, unless the group is held. It is set in the result of
// Server.Upgrade, and in the status of the default group's leader.
//
// In the result of Server.Upgrade, PendingCount is the number of schema items that a member's program adds or removes, and
// that wait for the activation. PendingItems has the first 20 of them. The positions of a Go command's fields count only if nothing
// else waits.
//
// In that result, Fills has the unfinished fills of a Model.
//
// In the default group, Catalog is true if the cluster has a catalog of shards, and CatalogStarting while it creates one.
type UpgradeStatus = wire.UpgradeStatus

// UpgradeBlocker names a member that prevents the next step of an upgrade. Its fields are Server, a raft.ServerID, and
// Reason, a string.
type UpgradeBlocker = wire.UpgradeBlocker

// UpgradeChange is an element of UpgradeStatus.PendingItems. Its fields are Item, a string, and Removes, a bool.
type UpgradeChange = wire.UpgradeChange

// UpgradeFill is an element of UpgradeStatus.Fills. It has the fields of statemachine.FillStatus.
type UpgradeFill = wire.UpgradeFill

// Upgrade performs an action, and returns the group's status after the action and the activations that follow from it.
// It must be called on the leader. Every action can safely be repeated. If the error matches ErrUpgrade, nothing was
// changed, and the message gives the reason.
func (s *Server) Upgrade(ctx context.Context, group raft.GroupID, action UpgradeAction) (UpgradeStatus, error) {
	lost := ErrUnknown
	if action == UpgradeShow {
		lost = ErrNotSent
	}
	return awaitValue(ctx, s, lost, ParseUpgrade, func(w *blockingCall) { s.SubmitUpgrade(group, action, w) })
}

// SubmitUpgrade is the asynchronous form of Upgrade. Use ParseUpgrade to decode the result passed to done.
func (s *Server) SubmitUpgrade(group raft.GroupID, action UpgradeAction, done Completion) {
	s.submitAdmin(group, done, func(in *inputs) { in.Upgrade(action, done) })
}

// Upgrade queues an action of Server.Upgrade. Decode the result with ParseUpgrade. Only programs that drive a replica
// directly need this method.
func (in *inputs) Upgrade(action UpgradeAction, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminUpgrade, action: action, done: done})
}

// ParseUpgrade decodes the result of SubmitUpgrade. If decoding fails, the error matches ErrMalformed.
func ParseUpgrade(result []byte) (status UpgradeStatus, err error) {
	if err := wire.DecodeClientValue(result, &status); err != nil {
		return UpgradeStatus{}, fmt.Errorf("%w: upgrade status: %s", ErrMalformed, err.Error())
	}
	return status, nil
}
