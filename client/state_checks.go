package client

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// The types of the state checks. Package server has the same types, and documents their fields.
type (
	// CheckAction selects what Check does besides comparing the replicas.
	CheckAction = wire.CheckAction
	// CheckResult is the result of Check. Its method Agrees reports whether every member was compared and nothing differs.
	CheckResult = wire.CheckResult
	// ReplicaCheck is one replica's part in a CheckResult.
	ReplicaCheck = wire.ReplicaCheck
	// CheckOutcome is the outcome of a check for one replica.
	CheckOutcome = wire.CheckOutcome
	// CheckStatus is one replica's record of the results of state checks.
	CheckStatus = wire.CheckStatus
	// Difference names the servers that differ, and the entries in which the difference arose.
	Difference = wire.Difference
	// DifferenceKind says what differs.
	DifferenceKind = wire.DifferenceKind
	// Replacement is the result of ReplaceState.
	Replacement = wire.Replacement
)

// The values of CheckAction, CheckOutcome and DifferenceKind. Package server documents them.
const (
	CheckNow     = wire.CheckNow
	CheckSave    = wire.CheckSave
	CheckDismiss = wire.CheckDismiss

	OutcomeAgrees      = wire.OutcomeAgrees
	OutcomeDiffers     = wire.OutcomeDiffers
	OutcomeNotCompared = wire.OutcomeNotCompared
	OutcomeNoAnswer    = wire.OutcomeNoAnswer

	DifferenceState   = wire.DifferenceState
	DifferenceResults = wire.DifferenceResults
	DifferenceRestore = wire.DifferenceRestore
	DifferenceHidden  = wire.DifferenceHidden
)

// Check compares the replicas now, however long hashing their states takes. It covers all groups and shards, or Options.Group
// if that is set. It waits up to 15 s for each group's leader. Neither a difference nor an unreachable member is an error: use
// CheckResult.Agrees. If some groups cannot be checked, the error names them, and the result describes the others. The call is
// safe to retry.
//
// With several groups, Replicas has each server's worst outcome, and Index is that of group 1. A replica's Reason and a
// difference's Text name the group. CheckSave needs a single group, and otherwise fails with ErrSeveralGroups.
//
// To abort any of the calls for state checks, cancel ctx; closing the Client does not abort them.
func (c *Client) Check(ctx context.Context, action CheckAction) (result CheckResult, err error) {
	if action == CheckSave { // One result cannot name the saved states of several groups.
		if err := c.RequireSingleGroup(ctx); err != nil {
			return result, err
		}
	}
	return admin.Of(c).CheckCluster(ctx, action)
}

// SaveStates makes every replica save its state at one index, and writes each state to a backup file in dir, which must
// exist. It returns the result of the comparison at that index, and the paths of the files by server. If a member's
// state is missing, SaveStates writes the other files and returns them together with an error. If the cluster has
// several groups and Options.Group is not set, it fails with ErrSeveralGroups.
func (c *Client) SaveStates(ctx context.Context, dir string) (result CheckResult, files map[raft.ServerID]string, err error) {
	if err := c.RequireSingleGroup(ctx); err != nil {
		return result, nil, err
	}
	return admin.Of(c).SaveStates(ctx, dir)
}

// SavedState downloads a state that a server has saved, and writes it in backup format. Pass the index from a Check with
// CheckSave; such a state can be fetched only once. Index 0 selects the old state that the latest ReplaceState kept.
func (c *Client) SavedState(ctx context.Context, server raft.ServerID, index raft.Index, to io.Writer) (backup.Info, error) {
	return admin.Of(c).SavedState(ctx, server, index, to)
}

// ReleaseQuarantine makes a quarantined server serve again, although its state differs from the majority's. That state
// can then spread to other servers through snapshots. The call does nothing if the server is not quarantined.
func (c *Client) ReleaseQuarantine(ctx context.Context, server raft.ServerID) error {
	return admin.Of(c).ReleaseQuarantine(ctx, server)
}

// ReplaceState replaces a server's state with the leader's. The server keeps its old state: see SavedState. A quarantine
// ends when a check finds that the states match again, so call Check afterwards.
//
// Unless force is true, the latest check must have shown that the leader has the state of a majority of the voters, and
// that the server does not. If the error matches ErrUnknown, the state may have been replaced.
func (c *Client) ReplaceState(ctx context.Context, server raft.ServerID, force bool) (done Replacement, err error) {
	return admin.Of(c).ReplaceState(ctx, server, force)
}
