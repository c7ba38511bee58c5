package server

import (
	"context"
	"fmt"
	"regexp"
	"runtime/debug"
	"sync"

	"github.com/oarlock/oarlock/internal/replica"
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
// else waits. Summary describes all of them and the next version for a person, in lines such as "add: the command transfer".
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
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.Upgrade(action, done) })
}

// ParseUpgrade decodes the result of SubmitUpgrade. If decoding fails, the error matches ErrMalformed.
func ParseUpgrade(result []byte) (status UpgradeStatus, err error) {
	if err := wire.DecodeClientValue(result, &status); err != nil {
		return UpgradeStatus{}, fmt.Errorf("%w: upgrade status: %s", ErrMalformed, err.Error())
	}
	return status, nil
}

// modulePath is this module's name in the build information of a program.
const modulePath = "github.com/oarlock/oarlock"

// Version returns the version of oarlock in the running program: the module's tag, or else the version of the source
// code followed by the commit, if that is known. It is meant for people: do not use it to detect features.
func Version() string { return version() }

var version = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return wire.Release
	}
	return versionOf(info)
})

// pseudoVersion matches the end of the version that the go command makes up for a commit without a tag. The number at
// its start says nothing about the source code, so only the commit is used.
var pseudoVersion = regexp.MustCompile(`[-.]\d{14}-([0-9a-f]{12})(\+dirty)?$`)

func versionOf(info *debug.BuildInfo) string {
	module := info.Main
	for _, d := range info.Deps {
		if d.Path == modulePath {
			module = *d
			for module.Replace != nil {
				module = *module.Replace
			}
		}
	}
	if found := pseudoVersion.FindStringSubmatch(module.Version); found != nil {
		if found[2] != "" {
			return wire.Release + "+" + found[1] + ".dirty"
		}
		return wire.Release + "+" + found[1]
	}
	if module.Version != "" && module.Version != "(devel)" {
		return module.Version
	}
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" && info.Main.Path == modulePath && len(s.Value) >= 12 {
			return wire.Release + "+" + s.Value[:12]
		}
	}
	return wire.Release
}
