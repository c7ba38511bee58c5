package server

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// snapshotState is how far a replica is with its own snapshots: capture in the apply lane, write beside it, wait until
// what it covers is durable, then the pointer, then the log's front and old files.
type snapshotState struct {
	newestIndex       raft.Index    // the newest snapshot that a durable pointer names
	bytes             int64         // its size
	logBytes          int64         // applied since the last capture
	replayTime        time.Duration // that the state machine took for it
	startedAt         time.Duration // when the last one was begun
	duration          time.Duration // how long it held up the state machine and the disk
	wanted            bool
	running           bool
	failed            bool               // the last one
	written           *raft.SnapshotMeta // a file that waits until the log has caught up with it
	offeredIndex      raft.Index         // handed to the Node in this turn
	currentCalls      []Completion       // who asked before the capture under way
	nextCalls         []Completion       // who asked after it
	lastForFollowerAt time.Duration      // when a snapshot was last taken for a follower's sake
	logSizes          logSizeIndex
}

// queueSnapshotCalls takes what TakeSnapshot asks for.
func (r *replica) queueSnapshotCalls(in *inputs) {
	r.snapshot.nextCalls = append(r.snapshot.nextCalls, in.snapshots...)
	clear(in.snapshots)
	in.snapshots = in.snapshots[:0]
}

// followerSnapshotInterval is how often a leader takes a snapshot because a follower cannot restore its own.
const followerSnapshotInterval = time.Minute

// requestSnapshotForFollower has a leader take a snapshot for a follower that cannot restore its own, or cannot get the newest one that there is: that may be
// older than the one that the follower has lost, or its file may be damaged, and then it serves nobody. Where nothing was
// applied since, it is taken as soon as something is.
func (r *replica) requestSnapshotForFollower(now time.Duration) {
	if s := &r.snapshot; r.role == raft.RoleLeader && (s.lastForFollowerAt == 0 || now-s.lastForFollowerAt >= followerSnapshotInterval) {
		s.lastForFollowerAt, s.wanted = now, true
	}
}

// startSnapshot begins a snapshot if one is due or wanted and none is under way.
func (r *replica) startSnapshot(now time.Duration) {
	s := &r.snapshot
	if !r.restoring.IsZero() {
		s.logBytes, s.replayTime = 0, 0 // a restart begins at the snapshot that was installed
	}
	if s.running || !r.restored || !r.restoring.IsZero() {
		return
	}
	if now < r.nextSnapshotTime() && len(s.nextCalls) == 0 {
		return
	}
	if !s.wanted && r.applied <= s.newestIndex && r.nextToApply == r.applied+1 {
		s.currentCalls, s.nextCalls = append(s.currentCalls, s.nextCalls...), s.nextCalls[:0]
		s.logBytes, s.replayTime = 0, 0
		r.answerSnapshots(nil) // the newest one says it all
		return
	}
	s.currentCalls, s.nextCalls = s.nextCalls, nil
	s.running, s.wanted, s.startedAt = true, false, now
	r.measureLog()
	r.addJob(&captureJob{applier: r.applier})
}

// snapshotIntervalFactor is how many times as long as a snapshot takes it is to the next one, at least. So snapshots take up to a
// tenth of the time.
const snapshotIntervalFactor = 10

// snapshotRetryDelay is how long it is at least to the next snapshot after one has failed, if only the time of a restart asks
// for it.
const snapshotRetryDelay = time.Minute

// nextSnapshotTime is when the next snapshot is to be begun: Never if nothing asks for one.
func (r *replica) nextSnapshotTime() time.Duration {
	s := &r.snapshot
	rested := s.startedAt + snapshotIntervalFactor*s.duration
	switch {
	case r.applied <= s.newestIndex, r.isUploading():
		return raft.Never
	case s.wanted, s.logBytes >= max(r.group.SnapshotLogBytes, r.group.SnapshotKeepBytes):
		return 0 // the log must not grow without end
	case s.logBytes >= r.group.SnapshotLogBytes:
		return rested
	case !r.applier.Durable() && s.replayTime >= r.group.SnapshotReplayTime:
		if s.failed {
			rested = max(rested, s.startedAt+snapshotRetryDelay)
		}
		return rested
	}
	return raft.Never
}

// snapshotDeadline is when a snapshot is to be begun if nothing arrives before.
func (r *replica) snapshotDeadline() time.Duration {
	if r.snapshot.running || !r.restored || !r.restoring.IsZero() {
		return raft.Never
	}
	return r.nextSnapshotTime()
}

// answerSnapshots tells everybody who asked, those who asked late included if there is a reason.
func (r *replica) answerSnapshots(err error) {
	s := &r.snapshot
	asked := s.currentCalls
	s.currentCalls = nil
	if err != nil {
		asked, s.nextCalls = append(asked, s.nextCalls...), nil
	}
	for _, done := range asked {
		r.answer(done, nil, err)
	}
}

func (r *replica) failSnapshot(err error) {
	r.snapshot.running, r.snapshot.failed = false, true
	r.emitEvent(Event{Kind: EventTrouble, Err: err})
	r.setSnapshotProblem(err)
	r.answerSnapshots(err)
}

// offerWrittenSnapshot tells the Node of a snapshot as soon as the local log holds everything that it covers and knows it to be
// committed: a pointer must not run ahead of the log. The machine may: on entries that a quorum has and this disk does
// not, and a durable one, at a start, on entries of which the log did not hear yet that they were committed.
func (r *replica) offerWrittenSnapshot(now time.Duration) {
	s := &r.snapshot
	if s.written == nil || s.written.Index >= r.tail.savedEnd || s.written.Index > min(r.applied, r.commit) {
		return
	}
	meta := *s.written
	s.written, s.offeredIndex = nil, meta.Index
	r.node.Snapshotted(now, meta)
}

// checkOfferedSnapshot looks whether the Node asks for the pointer; if it does not, a newer snapshot was installed meanwhile.
func (r *replica) checkOfferedSnapshot(save *raft.Save) {
	s := &r.snapshot
	if s.offeredIndex == 0 {
		return
	}
	if save.Snapshot == nil || save.Snapshot.Index < s.offeredIndex {
		s.running = false
		r.answerSnapshots(nil)
	}
	s.offeredIndex = 0
}

// finishSnapshot follows a durable pointer: what lies behind the older of two snapshots can go now.
func (r *replica) finishSnapshot(now time.Duration, meta raft.SnapshotMeta) {
	s := &r.snapshot
	s.newestIndex = max(s.newestIndex, meta.Index)
	r.setSnapshotSize(meta.Size)
	r.setSnapshotProblem(nil)
	r.emitEvent(Event{Kind: EventSnapshot, Index: meta.Index})
	s.running, s.failed = false, false
	r.answerSnapshots(nil)
	if !r.restored {
		return // it was installed, and the machine may still be on its way to the one before: what is older goes with the next one
	}
	alive := 10 * r.group.ElectionTimeoutMax
	r.addJob(&compactJob{
		ctx: r.ctx, log: r.shared.options.Log, snapshots: r.shared.options.Snapshots, group: r.group.ID, newest: meta.Index,
		compactLimit: r.compactionLimit(now, alive, meta.Index), offered: r.node.Offered(now, alive),
	})
}
