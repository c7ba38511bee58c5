package oarlock

import (
	"context"

	"github.com/oarlock/oarlock/client"
)

// The types of upgrades and state checks. Package server documents their fields.
type (
	// UpgradeAction is what Node.Upgrade does.
	UpgradeAction = client.UpgradeAction
	// UpgradeStatus describes the active version, and what prevents the next step of an upgrade.
	UpgradeStatus = client.UpgradeStatus
	// CheckResult is the result of Node.Verify. Its method Agrees reports whether every member was compared and nothing
	// differs.
	CheckResult = client.CheckResult
	// Replacement is the result of Node.ReplaceState.
	Replacement = client.Replacement
)

// The actions of Node.Upgrade. docs/upgrades.md describes the procedures.
const (
	// UpgradeShow changes nothing.
	UpgradeShow = client.UpgradeShow
	// UpgradeFinalize lets a cluster that oarlock 0.2.0 or 0.1.0 has created use application versions and schemas.
	// Afterwards, no server can go back to those releases. Every member must be reachable and upgraded.
	UpgradeFinalize = client.UpgradeFinalize
	// UpgradeFinalizeHeld is UpgradeFinalize and UpgradeHold in one step.
	UpgradeFinalizeHeld = client.UpgradeFinalizeHeld
	// UpgradeHold stops the activation of new versions and schemas, so that servers can go back to the previous program.
	UpgradeHold = client.UpgradeHold
	// UpgradeRelease ends a hold.
	UpgradeRelease = client.UpgradeRelease
)

// Upgrade has the leader perform an action, and returns the cluster's status after it. It works on every node, and is
// safe to repeat. In a cluster with shards, the error matches ErrSeveralGroups: call Upgrade on each shard's client, and
// on Node.Client for group 1.
func (n *Node) Upgrade(ctx context.Context, action UpgradeAction) (UpgradeStatus, error) {
	if err := n.Client().RequireSingleGroup(ctx); err != nil {
		return UpgradeStatus{}, withGroupAdvice(err)
	}
	return n.Client().Upgrade(ctx, action)
}

// Verify compares the states of all members now. Neither a difference nor an unreachable member is an error: use
// CheckResult.Agrees. In a cluster with shards, the error matches ErrSeveralGroups: call Check on each shard's client,
// and on Node.Client for group 1.
func (n *Node) Verify(ctx context.Context) (CheckResult, error) {
	if err := n.Client().RequireSingleGroup(ctx); err != nil {
		return CheckResult{}, withGroupAdvice(err)
	}
	return n.Client().Check(ctx, client.CheckNow)
}

// SaveStates is like Verify, but also writes each member's state to a backup file in dir, which must exist. It returns
// the paths by server. If a member's state is missing, it returns the other files together with an error.
func (n *Node) SaveStates(ctx context.Context, dir string) (CheckResult, map[ServerID]string, error) {
	if err := n.Client().RequireSingleGroup(ctx); err != nil {
		return CheckResult{}, nil, withGroupAdvice(err)
	}
	return n.Client().SaveStates(ctx, dir)
}

// ReleaseQuarantine makes a quarantined server serve again, although its state differs from the majority's. That state
// can then spread to other servers.
func (n *Node) ReleaseQuarantine(ctx context.Context, id ServerID) error {
	if err := n.Client().RequireSingleGroup(ctx); err != nil {
		return withGroupAdvice(err)
	}
	return n.Client().ReleaseQuarantine(ctx, id)
}

// ReplaceState replaces the state of a server that differs with the leader's, which a majority must share. The server
// keeps a copy of its old state. Call Verify afterwards: it ends the quarantine. If there is no majority, see
// client.Client.ReplaceState.
func (n *Node) ReplaceState(ctx context.Context, id ServerID) (Replacement, error) {
	if err := n.Client().RequireSingleGroup(ctx); err != nil {
		return Replacement{}, withGroupAdvice(err)
	}
	return n.Client().ReplaceState(ctx, id, false)
}
