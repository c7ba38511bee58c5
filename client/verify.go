package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/remote"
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
	// CheckStatus is what one replica knows from the checks.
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
)

// Check compares the group's replicas now, however long hashing their states takes. It waits up to 15 s for a leader.
// Neither a difference nor an unreachable member is an error: use CheckResult.Agrees. The call is safe to retry.
//
// To abort any of the calls for state checks, cancel ctx; closing the Client does not abort them.
func (c *Client) Check(ctx context.Context, action CheckAction) (result CheckResult, err error) {
	leader := c.servers().Leader()
	defer leader.Close()
	err = c.callRepeatedly(ctx, leader, wire.ClientRequest{Method: wire.MethodCheck, Group: c.group(), Check: action}, &result)
	return result, err
}

// SaveStates makes every replica save its state at one index, and writes each state to a backup file in dir, which must
// exist. It returns the result of the comparison at that index, and the paths of the files by server. If a member's
// state is missing, SaveStates writes the other files and returns them together with an error.
func (c *Client) SaveStates(ctx context.Context, dir string) (result CheckResult, files map[raft.ServerID]string, err error) {
	if result, err = c.Check(ctx, CheckSave); err != nil {
		return result, nil, err
	}
	files = make(map[raft.ServerID]string)
	servers := c.servers().Survey(ctx)
	for _, r := range result.Replicas {
		path := filepath.Join(dir, fmt.Sprintf("group-%d-entry-%d-server-%d.backup", c.group(), result.Index, r.Server))
		var failure error
		switch {
		case r.Saved:
			failure = backup.CreateFile(path, func(to io.Writer) error {
				_, err := c.downloadState(ctx, servers, r.Server, result.Index, to)
				return err
			})
		case r.SaveError != "":
			failure = errors.New(r.SaveError)
		default:
			failure = errors.New(r.Reason)
		}
		if failure != nil {
			err = errors.Join(err, fmt.Errorf("the state of server %d was not saved: %w", r.Server, failure))
			continue
		}
		files[r.Server] = path
	}
	return result, files, err
}

// SavedState writes a state that a server has saved, in the format of a backup. The index is that of a Check with
// CheckSave; such a state can be fetched only once. Index 0 selects the state that the latest ReplaceState has kept.
func (c *Client) SavedState(ctx context.Context, server raft.ServerID, index raft.Index, to io.Writer) (backup.Info, error) {
	info, err := c.downloadState(ctx, c.servers().Survey(ctx), server, index, to)
	if err != nil {
		return info, fmt.Errorf("fetching a saved state from server %d: %w", server, err)
	}
	return info, nil
}

func (c *Client) downloadState(ctx context.Context, servers []remote.Answer, id raft.ServerID, index raft.Index, to io.Writer) (backup.Info, error) {
	address, err := remote.FindServer(servers, id)
	if err != nil {
		return backup.Info{}, err
	}
	download := &remote.Download{Context: ctx, Group: c.group(), Stream: &remote.Stream{Dialer: c.dialer(), Address: address}}
	defer download.Stream.Close()
	var opened wire.ClientBackup
	request := wire.ClientRequest{Method: wire.MethodSavedStateOpen, Group: c.group(), Saved: index}
	if err := download.Stream.CallAndDecode(ctx, request, &opened); err != nil {
		return backup.Info{}, explainOldServer(download.Stream, err)
	}
	download.ID = opened.Backup
	return download.CopyBackup(to)
}

// ReleaseQuarantine makes a quarantined server serve again, although its state differs from the majority's. That state
// can then spread to other servers through snapshots. The call does nothing if the server is not quarantined.
func (c *Client) ReleaseQuarantine(ctx context.Context, server raft.ServerID) error {
	var done bool
	if err := c.callServer(ctx, server, wire.ClientRequest{Method: wire.MethodReleaseQuarantine, Group: c.group()}, &done); err != nil {
		return fmt.Errorf("releasing server %d from quarantine: %w", server, err)
	}
	return nil
}

// ReplaceState replaces a server's state with the leader's. The server keeps its old state: see SavedState. A
// quarantine ends with the next check that agrees, so call Check afterwards.
//
// Unless force is true, the latest check must have shown that the leader has the state of a majority of the voters, and
// that the server does not. If the error matches ErrUnknown, the state may have been replaced.
func (c *Client) ReplaceState(ctx context.Context, server raft.ServerID, force bool) (done Replacement, err error) {
	request := wire.ClientRequest{Method: wire.MethodReplaceState, Group: c.group(), Force: force}
	if err := c.callServer(ctx, server, request, &done); err != nil {
		return done, fmt.Errorf("replacing the state of server %d: %w", server, err)
	}
	return done, nil
}

// callServer sends an admin request to one server. It repeats only a request that was refused: a second replacement
// would keep the new state in place of the old one.
func (c *Client) callServer(ctx context.Context, id raft.ServerID, request wire.ClientRequest, result any) error {
	server := &remote.Stream{Dialer: c.dialer()}
	defer server.Close()
	var err error
	if server.Address, err = remote.FindServer(c.servers().Survey(ctx), id); err == nil {
		err = c.callRepeatedly(ctx, server, request, result)
	}
	return withOutcome(server, err)
}
