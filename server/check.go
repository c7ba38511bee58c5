package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/downloads"
)

// The types of the state checks (docs/failures/replicas-differ.md). Package client has the same types.
type (
	// CheckAction selects what Check does besides comparing the replicas.
	CheckAction = wire.CheckAction
	// CheckResult is the result of Check. Index is the entry after which the replicas were compared. Replicas has one
	// element for each member. Differences lists all current differences. Its method Agrees reports whether every member
	// was compared and nothing differs.
	CheckResult = wire.CheckResult
	// ReplicaCheck is one replica's entry in a CheckResult: its Server, its Outcome with a Reason, its Build and StateHash,
	// whether it is Quarantined, and whether it has Saved its state.
	ReplicaCheck = wire.ReplicaCheck
	// CheckOutcome is the outcome of a check for one replica.
	CheckOutcome = wire.CheckOutcome
	// CheckStatus is what one replica knows from the checks: the Index of the latest one, counters, the current
	// Differences, and whether the replica is Quarantined.
	CheckStatus = wire.CheckStatus
	// Difference describes how replicas have diverged. Kind says what differs, and Servers are the replicas that differ
	// from Others. The difference arose in the entries First to Last. Text explains it to the operator.
	Difference = wire.Difference
	// DifferenceKind says what differs.
	DifferenceKind = wire.DifferenceKind
	// Replacement is the result of ReplaceState. From is the server whose state was copied, and Index is the index of that
	// state. KeptIndex is the index of the saved old state.
	Replacement = wire.Replacement
)

// The values of CheckAction.
const (
	// CheckNow only compares the replicas.
	CheckNow = wire.CheckNow
	// CheckSave also makes every replica save its state at the checked index. See SubmitSavedState.
	CheckSave = wire.CheckSave
	// CheckDismiss first clears all reported differences in command results and in restored snapshots. They describe past
	// events, so a later check would not clear them.
	CheckDismiss = wire.CheckDismiss
)

// The values of CheckOutcome.
const (
	// OutcomeAgrees means that the replica was compared with another one, and that no difference names it.
	OutcomeAgrees = wire.OutcomeAgrees
	// OutcomeDiffers means that a difference names the replica.
	OutcomeDiffers = wire.OutcomeDiffers
	// OutcomeNotCompared means that the replica answered, but could not be compared with any other.
	OutcomeNotCompared = wire.OutcomeNotCompared
	// OutcomeNoAnswer means that the server has stopped, or is unreachable or far behind.
	OutcomeNoAnswer = wire.OutcomeNoAnswer
)

// The values of DifferenceKind.
const (
	// DifferenceState means that replicas have different state hashes at the same index.
	DifferenceState = wire.DifferenceState
	// DifferenceResults means that replicas have returned different results for the same commands.
	DifferenceResults = wire.DifferenceResults
	// DifferenceRestore means that a restored snapshot had a different state hash from the state of which it was taken.
	DifferenceRestore = wire.DifferenceRestore
	// DifferenceHidden means that replicas of one build have different data behind the pointers of a Go type that encodes
	// itself. It quarantines no replica.
	DifferenceHidden = wire.DifferenceHidden
)

// ErrQuarantined means that the replica's state differs from that of the majority, or of the previous program, so it
// serves nothing. Use another server.
//
// The error also matches ErrBehind for a read, ErrNoLeader for a command that was refused, ErrUnknown for a
// command that is already in the log, and ErrSnapshot or ErrBackup for those requests.
var ErrQuarantined = wire.ErrQuarantined

// Check compares the replicas of a group now, however long hashing their states takes. It must be called on the leader.
// It returns once every member has reported or has been silent for four election timeouts. A difference is not an error:
// see CheckResult. The call is safe to retry.
func (s *Server) Check(ctx context.Context, group raft.GroupID, action CheckAction) (CheckResult, error) {
	return awaitValue(ctx, s, ErrNotSent, ParseCheck, func(w *blockingCall) { s.SubmitCheck(group, action, w) })
}

// SubmitCheck is the asynchronous form of Check. Use ParseCheck to decode the result passed to done.
func (s *Server) SubmitCheck(group raft.GroupID, action CheckAction, done Completion) {
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.Check(action, done) })
}

// ReleaseQuarantine makes this server's replica serve again, although its state differs. The replica is not quarantined
// again until a check has found it in agreement with the others. Once released, its state can spread to other servers
// through snapshots. The call also cancels a ReplaceState that has not fetched its snapshot yet. It does nothing if the
// replica is not quarantined, and fails with ErrRejected if a faulty release is the cause.
func (s *Server) ReleaseQuarantine(ctx context.Context, group raft.GroupID) error {
	_, err := s.await(ctx, ErrUnknown, func(w *blockingCall) { s.SubmitRelease(group, w) })
	return err
}

// SubmitRelease is the asynchronous form of ReleaseQuarantine. There is no result to decode.
func (s *Server) SubmitRelease(group raft.GroupID, done Completion) {
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.ReleaseQuarantine(done) })
}

// ReplaceState replaces the state of this server's replica with the leader's. The server first saves the old state and
// keeps it (see SubmitSavedState). A quarantine ends with the check that follows.
//
// Unless force is true, the latest check must have shown that the leader has the state of a majority of the voters, and
// that this replica does not. The leader must also not have refused writes to an inactive table that this replica has
// completed. Otherwise, or if this server is the leader, the error matches ErrRejected. If the error matches ErrBusy or
// ErrSnapshot, the state is unchanged and the call may be retried.
func (s *Server) ReplaceState(ctx context.Context, group raft.GroupID, force bool) (Replacement, error) {
	return awaitValue(ctx, s, ErrUnknown, ParseReplacement, func(w *blockingCall) { s.SubmitReplace(group, force, w) })
}

// SubmitReplace is the asynchronous form of ReplaceState. Use ParseReplacement to decode the result passed to done.
func (s *Server) SubmitReplace(group raft.GroupID, force bool, done Completion) {
	s.submitAdmin(group, done, func(in *replica.Inputs) { in.ReplaceState(force, done) })
}

// ParseCheck decodes the result of SubmitCheck. If decoding fails, the error matches ErrMalformed.
func ParseCheck(result []byte) (CheckResult, error) { return wire.ParseCheck(result) }

// ParseReplacement decodes the result of SubmitReplace. If decoding fails, the error matches ErrMalformed.
func ParseReplacement(result []byte) (Replacement, error) { return wire.ParseReplacement(result) }

// SubmitSavedState opens a saved state of this server as a backup, even if the replica is quarantined. done receives
// the same result as from SubmitBackup; read the backup with SubmitBackupRead.
//
// Take index from the CheckResult of a CheckSave check. Such a state can be opened once, and is then deleted. If index is
// 0, the call opens the old state that was kept by the latest state replacement. Errors match ErrBackup.
func (s *Server) SubmitSavedState(group raft.GroupID, index raft.Index, done Completion) {
	s.submitDownload(&s.backups, group, done, func(_ *backupWatch, number uint64) (*downloads.Download, any, error) {
		b, err := s.openSavedState(group, index)
		if err != nil {
			b.Close()
			return nil, nil, fmt.Errorf("%w: %w", ErrBackup, err)
		}
		return s.newDownload(group, b, true), wire.ClientBackup{Backup: number}, nil
	})
}

func (s *Server) openSavedState(group raft.GroupID, index raft.Index) (b *openBackup, err error) {
	defer panics.Recover(func() string { return "open a saved state" }, &err)
	store := s.options.Snapshots
	meta, err := replica.FindSavedState(store, group, index)
	if err != nil {
		return nil, err
	}
	file, err := store.Open(meta, 0)
	if err != nil {
		return nil, err
	}
	if index != 0 {
		err = store.Remove(meta) // the open file stays readable until it is closed
	}
	meta.Group = group
	b = &openBackup{group: group, began: time.Now(), file: file, next: meta.Index + 1, last: meta.Index}
	if err = errors.Join(err, s.writeBackupHeader(b, meta, nil)); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return b, nil
}
