package server

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// snapshotState is how far a replica is with its own snapshots: capture in the apply lane, write beside it, wait until
// what it covers is durable, then the pointer, then the log's front and old files.
type snapshotState struct {
	pointer  raft.Index    // the newest snapshot that a durable pointer names
	bytes    int64         // its size
	logBytes int64         // applied since the last capture
	replay   time.Duration // that the state machine took for it
	begun    time.Duration // when the last one was begun
	took     time.Duration // how long it held up the state machine and the disk
	wanted   bool
	running  bool
	failed   bool               // the last one
	written  *raft.SnapshotMeta // a file that waits until the log has caught up with it
	pending  raft.Index         // handed to the Node in this turn
	now      []Completion       // who asked before the capture under way
	then     []Completion       // who asked after it
	helpedAt time.Duration      // when a snapshot was last taken for a follower's sake
	log      logMarks
}

// wantSnapshots takes what TakeSnapshot asks for.
func (r *replica) wantSnapshots(in *inputs) {
	r.snapshot.then = append(r.snapshot.then, in.snapshots...)
	clear(in.snapshots)
	in.snapshots = in.snapshots[:0]
}

// helpEvery is how often a leader takes a snapshot because a follower cannot restore its own.
const helpEvery = time.Minute

// helpOut has a leader take a snapshot for a follower that cannot restore its own, or cannot get the newest one that there is: that may be
// older than the one that the follower has lost, or its file may be damaged, and then it serves nobody. Where nothing was
// applied since, it is taken as soon as something is.
func (r *replica) helpOut(now time.Duration) {
	if s := &r.snapshot; r.role == raft.RoleLeader && (s.helpedAt == 0 || now-s.helpedAt >= helpEvery) {
		s.helpedAt, s.wanted = now, true
	}
}

// startSnapshot begins a snapshot if one is due or wanted and none is under way.
func (r *replica) startSnapshot(now time.Duration) {
	s := &r.snapshot
	if !r.restoring.IsZero() {
		s.logBytes, s.replay = 0, 0 // a restart begins at the snapshot that was installed
	}
	if s.running || !r.restored || !r.restoring.IsZero() {
		return
	}
	if now < r.snapshotDue() && len(s.then) == 0 {
		return
	}
	if !s.wanted && r.applied <= s.pointer && r.next == r.applied+1 {
		s.now, s.then = append(s.now, s.then...), s.then[:0]
		s.logBytes, s.replay = 0, 0
		r.answerSnapshots(nil) // the newest one says it all
		return
	}
	s.now, s.then = s.then, nil
	s.running, s.wanted, s.begun = true, false, now
	r.measureLog()
	r.add(&captureJob{a: r.apply})
}

// snapshotPause is how many times as long as a snapshot takes it is to the next one, at least. So snapshots take up to a
// tenth of the time.
const snapshotPause = 10

// snapshotRetry is how long it is at least to the next snapshot after one has failed, if only the time of a restart asks
// for it.
const snapshotRetry = time.Minute

// snapshotDue is when the next snapshot is to be begun: Never if nothing asks for one.
func (r *replica) snapshotDue() time.Duration {
	s := &r.snapshot
	rested := s.begun + snapshotPause*s.took
	switch {
	case r.applied <= s.pointer, r.uploading():
		return raft.Never
	case s.wanted, s.logBytes >= max(r.group.SnapshotLogBytes, r.group.SnapshotKeepBytes):
		return 0 // the log must not grow without end
	case s.logBytes >= r.group.SnapshotLogBytes:
		return rested
	case !r.apply.Durable() && s.replay >= r.group.SnapshotReplayTime:
		if s.failed {
			rested = max(rested, s.begun+snapshotRetry)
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
	return r.snapshotDue()
}

// answerSnapshots tells everybody who asked, those who asked late included if there is a reason.
func (r *replica) answerSnapshots(err error) {
	s := &r.snapshot
	asked := s.now
	s.now = nil
	if err != nil {
		asked, s.then = append(asked, s.then...), nil
	}
	for _, done := range asked {
		r.answer(done, nil, err)
	}
}

func (r *replica) snapshotFailed(err error) {
	r.snapshot.running, r.snapshot.failed = false, true
	r.event(Event{Kind: EventTrouble, Err: err})
	r.snapshotTrouble(err)
	r.answerSnapshots(err)
}

// offerWritten tells the Node of a snapshot as soon as the local log holds everything that it covers and knows it to be
// committed: a pointer must not run ahead of the log. The machine may: on entries that a quorum has and this disk does
// not, and a durable one, at a start, on entries of which the log did not hear yet that they were committed.
func (r *replica) offerWritten(now time.Duration) {
	s := &r.snapshot
	if s.written == nil || s.written.Index >= r.tail.saved || s.written.Index > min(r.applied, r.commit) {
		return
	}
	meta := *s.written
	s.written, s.pending = nil, meta.Index
	r.node.Snapshotted(now, meta)
}

// snapshotOffered looks whether the Node asks for the pointer; if it does not, a newer snapshot was installed meanwhile.
func (r *replica) snapshotOffered(save *raft.Save) {
	s := &r.snapshot
	if s.pending == 0 {
		return
	}
	if save.Snapshot == nil || save.Snapshot.Index < s.pending {
		s.running = false
		r.answerSnapshots(nil)
	}
	s.pending = 0
}

// pointerSaved follows a durable pointer: what lies behind the older of two snapshots can go now.
func (r *replica) pointerSaved(now time.Duration, meta raft.SnapshotMeta) {
	s := &r.snapshot
	s.pointer = max(s.pointer, meta.Index)
	r.noteSnapshotSize(meta.Size)
	r.snapshotTrouble(nil)
	r.event(Event{Kind: EventSnapshot, Index: meta.Index})
	s.running, s.failed = false, false
	r.answerSnapshots(nil)
	if !r.restored {
		return // it was installed, and the machine may still be on its way to the one before: what is older goes with the next one
	}
	alive := 10 * r.group.ElectionTimeoutMax
	r.add(&compactJob{
		ctx: r.ctx, log: r.shared.options.Log, snapshots: r.shared.options.Snapshots, group: r.group.ID, newest: meta.Index,
		upTo: r.cutThrough(now, alive, meta.Index), offered: r.node.Offered(now, alive),
	})
}
