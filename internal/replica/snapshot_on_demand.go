package replica

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A statemachine.DurableSyncer gets snapshots only on demand (design/storage.md#on-demand). The log's snapshot pointer
// normally names a sync point instead of a file: an index up to which the state machine has synced its own storage.
// Making one takes four steps: sync the machine, wait until the covered entries are saved, save the pointer, and compact.
// A snapshot replaces the sync point for as long as it is needed. The last snapshot file is removed only at the next sync
// point, so after a crash at any step, either the machine's storage or a file has the state at the pointer.

// onDemandState holds the snapshotter's fields for a state machine that is a statemachine.DurableSyncer.
type onDemandState struct {
	syncs     bool // the state machine has opted in to snapshots on demand
	running   bool // the running sync or snapshot was started by startOnDemand
	syncDue   bool // a sync point is needed, so that obsolete snapshot files can be removed
	forMember bool // the running job writes a file for a member
	stale     bool // a member cannot use the newest snapshot file, and needs a new one

	writtenAt time.Duration // when the pointer to the newest file became durable
	keepUntil time.Duration // until when to keep a snapshot requested by an operator or for a rollback
	retryAt   time.Duration // the earliest time for a snapshot that no caller has requested
	pins      atomic.Int32  // the number of backups that have not opened their file yet
}

const (
	// syncBytesMax is how many bytes of commands trigger a sync of the state machine. It bounds both the time for which a
	// sync blocks commands and the replay after a power failure.
	syncBytesMax = 16 << 20
	// requestedSnapshotLifetime is how long a snapshot file created by TakeSnapshot is kept.
	requestedSnapshotLifetime = 10 * time.Minute
)

// onDemand reports whether the replica makes sync points instead of regular snapshots. The group must be finalized,
// because releases 0.1.0 and 0.2.0 cannot read sync points.
func (s *snapshotter) onDemand() bool {
	return s.demand.syncs && s.r.applier.Rules().Finalized()
}

// schedulesOnDemand reports whether startOnDemand replaces the regular snapshot schedule. If the state machine stops
// using snapshots on demand, this stays true until the log points to a snapshot file again.
func (s *snapshotter) schedulesOnDemand() bool {
	return s.onDemand() || s.pointer.IsSyncPoint()
}

// hasFile reports whether the log points to a snapshot file, and not to a sync point.
func (s *snapshotter) hasFile() bool { return !s.pointer.IsZero() && !s.pointer.IsSyncPoint() }

// isWritingForMember reports whether a file is being written for a member, and the previous attempt has not failed.
func (s *snapshotter) isWritingForMember() bool {
	return s.running && s.demand.forMember && s.failures == 0
}

// startOnDemand starts a snapshot or a sync if one is due. Call it only while neither is running.
func (s *snapshotter) startOnDemand(now time.Duration) {
	r, d := s.r, &s.demand
	if r.applied < s.newestIndex { // wait: the state machine has lost its latest state, and is replaying the log
		return
	}
	forMember := now >= s.nextFileTime(now)
	if len(s.nextCalls) > 0 && !forMember && s.hasCurrentFile() {
		s.currentCalls, s.nextCalls = s.nextCalls, nil
		s.answerOnDemand(now) // the newest snapshot is up to date
	}
	switch {
	case len(s.nextCalls) > 0 && s.needsRecoveryFile():
		s.currentCalls, s.nextCalls, d.syncDue = s.nextCalls, nil, true
		s.saveState(apply.RecoveryGroup(r.group.ID), nil, func(_ time.Duration, _ raft.Index, err error) { s.answerCalls(err) })
	case forMember || len(s.nextCalls) > 0:
		s.paced, s.routine = !forMember && allPaced(s.nextCalls), false
		s.currentCalls, s.nextCalls = s.nextCalls, nil
		s.running, s.startedAt, d.running = true, now, d.syncs
		d.stale, d.syncDue, d.retryAt = false, true, now+followerSnapshotInterval
		d.forMember = forMember
		r.retention.measureLog()
		r.addJob(&CaptureJob{applier: r.applier, syncFirst: d.syncs})
	case now >= s.nextSyncTime(now):
		s.running, s.wanted, d.running = true, false, true
		d.forMember = false
		r.retention.measureLog()
		r.addJob(&syncJob{applier: r.applier})
	}
}

// hasCurrentFile reports whether the log points to a file that has the current state, and may be served.
func (s *snapshotter) hasCurrentFile() bool {
	coversAllEntries := s.r.nextToApply == s.newestIndex+1
	return s.hasFile() && coversAllEntries && s.r.CheckServable(s.newestIndex) == nil
}

// needsRecoveryFile reports whether the waiting calls get a file that only `oarlock recover` reads.
func (s *snapshotter) needsRecoveryFile() bool {
	// A rollback's open upload prevents a snapshot, and without a leader it does not end.
	isStuckInUpload := s.r.leader == 0 && s.r.isUploading()
	if !isStuckInUpload || s.hasFile() {
		return false
	}
	return !slices.ContainsFunc(s.nextCalls, isBackupCall) // A backup cannot use such a file.
}

// onDemandDeadline returns when startOnDemand needs a turn, or raft.Never.
func (s *snapshotter) onDemandDeadline() time.Duration {
	if s.r.applied < s.newestIndex {
		return raft.Never
	}
	return min(s.nextFileTime(s.r.now), s.nextSyncTime(s.r.now))
}

// nextFileTime returns when the replica should next write a snapshot file without a caller requesting one, or raft.Never.
func (s *snapshotter) nextFileTime(now time.Duration) time.Duration {
	r := s.r
	d, need := &s.demand, r.node.SnapshotDemand(now, r.memberTimeout())
	switch {
	case r.isUploading() || r.identity.mayBeWrongProgram():
	case d.syncs && r.space.Full: // skip: the file would be removed at once, and delay the next snapshot until retryAt
	case !d.syncs, d.stale, need.Behind && !s.hasFile():
		return d.retryAt
	case need.Index == 0 || r.applied < need.Index:
	case !s.hasFile(), s.pointer.Index < need.Index && need.Downloading == 0:
		return d.retryAt
	}
	return raft.Never
}

// nextSyncTime returns when the next sync point is due, or raft.Never. A sync point removes the snapshot files.
func (s *snapshotter) nextSyncTime(now time.Duration) time.Duration {
	r, d := s.r, &s.demand
	switch {
	case !d.syncDue && !s.wanted && s.logBytes < min(syncBytesMax, r.group.SnapshotLogBytes):
		return raft.Never
	case !d.syncs || r.isUploading() || r.identity.mayBeWrongProgram():
		return raft.Never
	case r.leader == 0: // `oarlock recover` may need the files.
		return raft.Never
	case d.pins.Load() > 0: // A backup has yet to open its file.
		return raft.Never
	case !s.hasFile() || r.space.Full:
		return 0
	}
	need := r.node.SnapshotDemand(now, r.memberTimeout())
	switch needed := need.Behind || need.Index != 0; {
	case need.Downloading != 0:
		return raft.Never // no timer needed: a heartbeat's turn will notice the end of the download
	case !needed && now >= d.keepUntil:
		return 0
	case s.logBytes >= r.group.LogBytesPerSnapshot() || r.retention.mustFreeLog(): // an unused snapshot file must not block compaction forever
		return d.writtenAt + r.memberTimeout()
	case needed:
		return raft.Never
	}
	return d.keepUntil
}

// requestNewer requests a newer snapshot for a member that cannot use the state that the log points to. If the log
// points to a sync point, it requests only a newer sync point. The member's request then triggers the snapshot.
func (s *snapshotter) requestNewer() {
	if s.onDemand() && s.hasFile() {
		s.demand.stale = s.demand.stale || !s.running
	} else {
		s.require()
	}
}

// trackDemand notifies the Node of a running snapshot, and resets the retry delay once no member needs one. It runs in
// every turn if the state machine has opted in to sync points.
func (s *snapshotter) trackDemand(now time.Duration) {
	d := &s.demand
	if s.running {
		s.r.node.TakingSnapshot()
	}
	need := s.r.node.SnapshotDemand(now, s.r.memberTimeout())
	if !need.Behind && need.Index == 0 {
		d.stale, d.retryAt = false, 0 // no member needs a snapshot, so the next one need not be delayed
	}
}

// finishOnDemand records a snapshot pointer that has become durable, and completes an on-demand snapshot or sync. It
// returns false for a regular snapshot, for which the caller must call finishSnapshot.
func (s *snapshotter) finishOnDemand(now time.Duration, meta raft.SnapshotMeta, fetched bool) bool {
	d := &s.demand
	isOwnSyncPoint := !fetched && meta.IsSyncPoint() // After any other pointer, files may remain to be removed.
	s.pointer, d.syncDue = meta, d.syncs && !isOwnSyncPoint
	isOnDemand := d.running
	if fetched {
		isOnDemand = s.onDemand()
	}
	if !isOnDemand {
		return false
	}
	s.newestIndex = max(s.newestIndex, meta.Index)
	s.setSize(meta.Size)
	if !meta.IsSyncPoint() {
		d.writtenAt = now
		s.r.emitEvent(Event{Kind: EventSnapshot, Index: meta.Index})
	}
	if fetched { // leave compaction to the next sync point: the fetched state is not restored yet
		return true
	}
	// Clear earlier snapshot failures, unless this was only a sync point and a member still needs a snapshot.
	need := s.r.node.SnapshotDemand(now, s.r.memberTimeout())
	memberNeedsSnapshot := need.Behind || need.Index != 0
	if !meta.IsSyncPoint() || !memberNeedsSnapshot {
		s.failures = 0
		s.setProblem(nil)
	}
	s.running, s.paced, d.running = false, false, false
	s.answerOnDemand(now)
	if s.r.quarantine.refusal != nil {
		d.syncDue = true
		return true // a quarantined replica keeps its whole log
	}
	s.r.retention.compact(now, compactSynced, meta.Index, jobPace{})
	return true
}

// answerOnDemand completes the calls that wait for the newest snapshot.
func (s *snapshotter) answerOnDemand(now time.Duration) {
	for _, done := range s.currentCalls {
		if !isBackupCall(done) {
			s.demand.keepUntil, s.demand.writtenAt = now+requestedSnapshotLifetime, now
		}
	}
	s.answerCalls(nil)
}

func isBackupCall(done Completion) bool {
	_, ok := done.(backupCall)
	return ok
}

// updateReserve updates the disk space that is reserved for the next snapshot. With snapshots on demand it reserves
// nothing, because compaction needs no snapshot. That mode requires a finalized group, which is unknown until the state
// is restored, so until then it is assumed for any state machine that has opted in.
func (s *snapshotter) updateReserve() {
	bytes := s.bytes
	isAssumedOnDemand := s.demand.syncs && !s.r.hasState()
	if s.onDemand() || isAssumedOnDemand {
		bytes = 0
	}
	s.r.shared.Space.reserveSnapshot(s.r.group.ID, bytes)
}

// missingStateError returns the error for reads while the state machine has lost its storage and is not rebuilt yet.
// Otherwise it returns nil.
func (s *snapshotter) missingStateError() error {
	r := s.r
	switch {
	case !s.demand.syncs && !s.pointer.IsSyncPoint():
	case r.restoreErr != nil:
		return fmt.Errorf("%w: it waits for a snapshot: %s", wire.ErrBehind, r.restoreErr.Error())
	case r.restored && s.pointer.IsSyncPoint() && r.applied < s.pointer.Index:
		return apply.ErrRebuildingState
	}
	return nil
}

// refuseProposalsWithoutState fails the proposals if this leader could not restore its state machine. Such a leader is
// elected only to replicate its log to the other voters.
func (r *Replica) refuseProposalsWithoutState(in *Inputs) {
	if n := len(in.proposals) - in.proposalsHandled; r.restoreErr != nil && n > 0 && r.node.Role() == raft.RoleLeader {
		r.refuseProposals(in, n, r.statelessLeaderError())
	}
}

func (r *Replica) statelessLeaderError() error {
	return fmt.Errorf("%w: server %d leads only until a voter with an intact state machine can take over: %s", wire.ErrNoLeader,
		r.shared.identity.Server, r.restoreErr.Error())
}
