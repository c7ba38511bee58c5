package server

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// UpgradeAction is what Server.Upgrade does. docs/reference/upgrade-notes.md describes the procedures.
type UpgradeAction = wire.UpgradeAction

// The actions of Server.Upgrade.
const (
	// UpgradeShow changes nothing.
	UpgradeShow = wire.UpgradeShow
	// UpgradeFinalize lets the group use application versions, schemas and all other features that oarlock 0.2.0 lacks.
	// Afterwards, no member can go back to 0.2.0 or 0.1.0. Every member must be reachable and upgraded.
	UpgradeFinalize = wire.UpgradeFinalize
	// UpgradeFinalizeHeld is UpgradeFinalize and UpgradeHold in one step.
	UpgradeFinalizeHeld = wire.UpgradeFinalizeHeld
	// UpgradeHold stops the activation of new versions and schemas, so that servers can still go back to the previous
	// release of the application. The group must be finalized.
	UpgradeHold = wire.UpgradeHold
	// UpgradeRelease undoes UpgradeHold.
	UpgradeRelease = wire.UpgradeRelease
	// UpgradeLevel2 raises the group to level 2 of oarlock's rules, and finalizes it first if necessary. Afterwards, no
	// member can go back to oarlock 0.3.0. Every member must be reachable and upgraded. A hold stays.
	UpgradeLevel2 = wire.UpgradeLevel2
)

// UpgradeStatus describes the active version of a group, and what prevents the next step of an upgrade. Its fields are:
//
//	Finalized   bool             // the group is finalized (see UpgradeFinalize)
//	Held        bool             // an operator holds the activation of new versions and schemas
//	Version     uint64           // the active version of the application
//	VersionMin  uint64           // the lowest version that this server's program implements
//	VersionMax  uint64           // the highest one
//	SchemaItems int              // the size of the active schema
//	CanFinalize bool             // only on the leader: the group is not finalized, and every member is ready for that
//	Blockers    []UpgradeBlocker // only on the leader: the members that prevent finalizing or the next activation
//	Level       uint64           // the level of oarlock's rules: 0 until the group is finalized (see UpgradeLevel2)
//	LevelMax    uint64           // the highest level that this server implements
//	LevelDue    uint64           // only on the leader of a finalized group: a higher level to which the group can rise, or 0
//	Atomic      string           // "on" if the active schema makes commands atomic, "off" if not; empty without a schema
//
// In the result of Server.Upgrade, PendingCount is the number of schema items that a member's program adds or removes, and
// that wait for the activation. PendingItems has the first 20 of them. The positions of a Go command's fields count only if nothing
// else waits.
//
// In the default group, Catalog is true if the cluster has a catalog of shards, and CatalogStarting while it creates one.
type UpgradeStatus = wire.UpgradeStatus

// UpgradeBlocker names a member that prevents the next step of an upgrade. Its fields are Server, a raft.ServerID, and
// Reason, a string.
type UpgradeBlocker = wire.UpgradeBlocker

// UpgradeChange is an element of UpgradeStatus.PendingItems. Its fields are Item, a string, and Removes, a bool.
type UpgradeChange = wire.UpgradeChange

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
	s.submitAdmin(group, adminRequest{kind: adminUpgrade, action: action, done: done})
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
