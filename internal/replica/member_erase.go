package replica

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// ErrStillMember refuses to erase a replica that does not know of its removal.
var ErrStillMember = wire.Reword(wire.ErrChangeUnsafe, "this server does not know that it was removed from the group, so nothing was "+
	"deleted; remove it, and keep the group open until its status shows the removal")

// CheckErasable returns an error unless the replica was removed, or has never stored anything.
func (r *Replica) CheckErasable() error {
	switch {
	case r.bootstrap == nil:
		return nil
	case !r.Status().Removed:
		return ErrStillMember
	case r.commit == 0 && !r.restored:
		// Refuse for now. A log without committed entries cannot be marked as erased, but a durable state machine may yet
		// show, once it has started, that entries were committed.
		return fmt.Errorf("%w: the state machine has not started yet", wire.ErrBusy)
	}
	return nil
}

// provesRemoval reports whether a stored log is erased, or ends with a committed membership that lacks this server. While
// that membership is not committed, the group may need this server as its leader (dissertation 4.2.2).
func (s *Shared) provesRemoval(stored persistentlog.State) bool {
	state, err := nodeState(stored)
	if err != nil {
		return false
	}
	at := membershipAt(state, state.Next-1)
	_, member := at.Membership.Find(s.identity.Server, s.identity.Store)
	isCommittedChange := at.Index > 0 && at.Index <= max(state.Commit, state.Snapshot.Index)
	wasRemoved := !member && isCommittedChange
	return stored.Snapshot.IsErased() || wasRemoved
}

// membershipAt returns the membership that is in force at index. The index must not be below that of state's snapshot.
func membershipAt(state raft.State, index raft.Index) raft.MembershipAt {
	at := raft.MembershipAt{Membership: state.Birth.Membership}
	if !state.Snapshot.IsZero() {
		at = raft.MembershipAt{Index: state.Snapshot.MembershipIndex, Membership: state.Snapshot.Membership}
	}
	for _, m := range state.Memberships {
		if at.Index < m.Index && m.Index <= index {
			at = m
		}
	}
	return at
}

// logFailure is an error after which the log must not be used any more.
type logFailure struct{ error }

func (f *logFailure) Unwrap() error { return f.error }

// EraseStored erases a group that has no running replica. It returns ErrStillMember if the group is bootstrapped and
// its log does not prove that this server was removed. Set removed to skip that check.
//
// The first step is one atomic save. From then on, a replica that starts uses none of the remaining data, so the later
// steps may be interrupted, lost in a crash, and repeated.
func (s *Shared) EraseStored(id raft.GroupID, removed bool, save func(persistentlog.Update) error) (err error) {
	defer panics.Recover(func() string { return "erase the group" }, &err)
	log := s.options.Log
	stored, err := log.Load(id)
	if err != nil {
		return err
	}
	if !removed && !stored.Birth.IsZero() && !s.provesRemoval(stored) {
		return ErrStillMember
	}
	if err := contradiction.Check(s.records(), id, s.identity.Store); err != nil {
		return err
	}
	pointer, err := erasedPointer(log, id, stored)
	if err != nil {
		return err
	}
	if !pointer.IsZero() {
		if !pointer.Same(stored.Snapshot) {
			if err := save(persistentlog.Update{Group: id, Snapshot: &pointer}); err != nil {
				return err
			}
		}
		// Delete only the committed entries. This server may have acknowledged later ones, so it must still take them into
		// account when it votes.
		if err := log.Compact(id, pointer.Index); err != nil {
			return &logFailure{fmt.Errorf("compact: %w", err)}
		}
	}
	// Keep the record of the application's name, because it determines which application may use the remaining data.
	return s.removeGroupFiles(id)
}

// removeGroupFiles deletes a group's snapshots, the records that describe its state, and the given records.
func (s *Shared) removeGroupFiles(id raft.GroupID, names ...string) error {
	s.Space.reserveSnapshot(id, 0)
	snapshots := s.options.Snapshots
	for _, dir := range append(apply.FileGroups(id), savedGroup(id), keptGroup(id)) {
		if err := removeAllSnapshots(snapshots, dir); err != nil {
			return err
		}
	}
	if records, ok := snapshots.(persistentlog.Records); ok {
		own := []string{wire.CheckRecordName, snapshotHashesRecord, oldRecordName, sealRecordName, lastBackupRecord, contradiction.RecordName, lineage.RecordName}
		for _, name := range slices.Concat(apply.StateRecords(), own, names) {
			if err := records.DeleteRecord(id, name); err != nil {
				return err
			}
		}
		return apply.DeleteRefusalRecords(records, id)
	}
	return nil
}

// erasedPointer returns a snapshot pointer that marks all committed entries as erased, or zero if nothing is committed.
func erasedPointer(log persistentlog.PersistentLog, id raft.GroupID, stored persistentlog.State) (meta raft.SnapshotMeta, err error) {
	if stored.Commit <= stored.Snapshot.Index {
		if stored.Snapshot.IsZero() {
			return meta, nil
		}
		return stored.Snapshot.AsErased(), nil
	}
	state, err := nodeState(stored)
	if err != nil {
		return meta, err
	}
	blocks, err := log.Blocks(id, stored.Commit, stored.Commit+1, 1)
	if err != nil {
		return meta, fmt.Errorf("read entry %d: %w", stored.Commit, err)
	}
	last, at := blocks[0], membershipAt(state, stored.Commit)
	return raft.SnapshotMeta{
		Group: id, Index: stored.Commit, Term: last.Term(), Time: last.Time(), Chain: last.ChainAfter(),
		Membership: at.Membership, MembershipIndex: at.Index, Limits: stored.Birth.Limits,
	}.AsErased(), nil
}

// removeAllSnapshots deletes all snapshot files under a group id.
func removeAllSnapshots(snapshots persistentlog.Snapshots, id raft.GroupID) error {
	// First remove the files that List does not return. Passing a sync point to Remove deletes them.
	if err := snapshots.Remove(raft.SnapshotMeta{Group: id, Index: math.MaxUint64}.AsSyncPoint()); err != nil {
		return err
	}
	return removeSnapshots(snapshots, id, func(raft.SnapshotMeta) bool { return true })
}

// FinishErasure takes the outcome of erasing a stored group, and reports whether the log must not be used any more.
func (s *Shared) FinishErasure(id raft.GroupID, err error) (storeFailed bool) {
	if err == nil {
		s.obstacles.set(id, obstacleNone)
	}
	failure := new(logFailure)
	return errors.As(err, &failure) || errors.Is(err, persistentlog.ErrDamaged)
}
