package server

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// snapshotState tracks a replica's own snapshots. A snapshot takes five steps: capture the state in the apply queue,
// write the file, wait until the covered entries are saved, save the pointer in the log, and compact.
type snapshotState struct {
	newestIndex          raft.Index    // the newest snapshot whose pointer is durable
	bytes                int64         // the size of that snapshot
	reservedBytes        int64         // how much of that size the disk's reserve includes
	logBytes             int64         // the size of the entries executed since the last capture
	replayTime           time.Duration // the time that executing those entries took
	startedAt            time.Duration // when the last snapshot was started
	duration             time.Duration // how long capturing and writing the last snapshot took
	wanted               bool
	running              bool
	paced                bool // only paced backups have asked for the running snapshot
	routine              bool // nobody has asked for the running snapshot, so it yields to commands
	stagger              snapshotStagger
	failures             int                // the number of failed snapshots since the last successful one
	written              *raft.SnapshotMeta // a written snapshot that waits for the log to save its entries
	offeredIndex         raft.Index         // the snapshot that was passed to the Node in this turn
	currentCalls         []Completion       // TakeSnapshot calls that the running snapshot satisfies
	nextCalls            []Completion       // TakeSnapshot calls that need the next snapshot
	lastForFollowerAt    time.Duration      // when a follower last caused a snapshot
	lastForFollowerIndex raft.Index         // the commit index at that time
	logSizes             logSizeIndex
	holds                []*logHold
	compactingThrough    raft.Index // no running compaction deletes later entries
	compactions          int        // the number of running compactions
	passesFallback       bool       // one of them keeps only the newest snapshot
	demand               onDemandState
}

// initSnapshots continues from the stored pointer. A crash may have left files, which the first sync point removes.
func (r *replica) initSnapshots(state raft.State) {
	s, syncs := &r.snapshot, apply.Syncs(r.group.StateMachine)
	s.newestIndex, s.logSizes.unmeasuredFrom, s.logSizes.unmeasuredTo = state.Snapshot.Index, state.First, state.Next
	s.demand.syncs, s.demand.syncDue, s.demand.pointer = syncs, syncs, state.Snapshot
	r.setSnapshotSize(state.Snapshot.Size)
}

// queueSnapshotCalls queues this turn's TakeSnapshot calls for the next snapshot.
func (r *replica) queueSnapshotCalls(in *inputs) {
	if err := r.wrongProgramError(); err != nil {
		for _, done := range in.snapshots {
			r.answer(done, nil, err)
		}
	} else {
		r.snapshot.nextCalls = append(r.snapshot.nextCalls, in.snapshots...)
	}
	clear(in.snapshots)
	in.snapshots = in.snapshots[:0]
}

// followerSnapshotInterval is the shortest interval between two snapshots that a leader takes for followers.
const followerSnapshotInterval = time.Minute

// requestSnapshotForFollower makes a leader take a new snapshot for a follower that cannot use the existing one. The
// existing snapshot may be damaged, older than the one that the follower has lost, or older than an oversized entry. If
// nothing was executed since the last snapshot, the new one is taken after the next entry.
func (r *replica) requestSnapshotForFollower(now time.Duration) {
	s := &r.snapshot
	due := s.lastForFollowerAt == 0 || now-s.lastForFollowerAt >= followerSnapshotInterval
	// A server that was erased and is added back can use no snapshot from before its removal.
	if members := r.committed.Load(); r.role == raft.RoleLeader && (due || members != nil && members.Index > s.lastForFollowerIndex) {
		s.lastForFollowerAt, s.lastForFollowerIndex = now, r.commit
		r.wantNewerSnapshot()
	}
}

// startSnapshot starts a snapshot if one is due or requested, and none is running.
func (r *replica) startSnapshot(now time.Duration) {
	s := &r.snapshot
	if !r.restoring.IsZero() {
		s.logBytes, s.replayTime = 0, 0 // a restart would replay only the entries after the installed snapshot
	}
	if s.demand.syncs {
		r.trackDemand(now)
	}
	if s.running || !r.restored || !r.restoring.IsZero() || r.holdsSnapshots() {
		return
	}
	if r.schedulesOnDemand() {
		r.startOnDemand(now)
		return
	}
	if now < r.nextSnapshotTime() && len(s.nextCalls) == 0 {
		return
	}
	if !s.wanted && r.applied <= s.newestIndex && r.nextToApply == r.applied+1 {
		s.currentCalls, s.nextCalls = append(s.currentCalls, s.nextCalls...), s.nextCalls[:0]
		s.logBytes, s.replayTime = 0, 0
		r.answerSnapshots(nil) // the newest snapshot is up to date
		return
	}
	if s.routine = !s.wanted && len(s.nextCalls) == 0; s.routine && r.postponeSnapshot(now) {
		return
	}
	s.paced = !s.wanted && now < r.nextSnapshotTime() && allPaced(s.nextCalls)
	s.currentCalls, s.nextCalls = s.nextCalls, nil
	s.running, s.wanted, s.startedAt = true, false, now
	s.demand.running = false
	r.measureLog()
	r.hashCapturedState(now)
	r.addJob(&captureJob{applier: r.applier})
}

// snapshotIntervalFactor is the minimum interval between snapshots, as a multiple of the last snapshot's duration.
// Snapshots therefore take at most a tenth of the time.
const snapshotIntervalFactor = 10

// snapshotRetryDelay is the delay after a failed snapshot, unless the log's size calls for the next one. It doubles
// with each failure, at most snapshotRetryDoublings times.
const (
	snapshotRetryDelay     = time.Minute
	snapshotRetryDoublings = 4
)

// nextSnapshotTime returns when the next snapshot is due, or raft.Never.
func (r *replica) nextSnapshotTime() time.Duration {
	s := &r.snapshot
	rested := max(s.startedAt+snapshotIntervalFactor*s.duration, s.stagger.until)
	switch {
	case r.applied <= s.newestIndex, r.isUploading(), r.mayBeWrongProgram():
		return raft.Never
	case s.wanted, s.logBytes >= r.group.logBytesPerSnapshot():
		return 0 // start at once, because the log must not grow without limit
	case s.logBytes >= r.group.SnapshotLogBytes:
		return rested
	case s.failures > 0: // only a successful snapshot removes the failure from the status
		return max(rested, s.startedAt+snapshotRetryDelay<<min(s.failures-1, snapshotRetryDoublings))
	case !r.applier.Durable() && s.replayTime >= r.group.SnapshotReplayTime:
		return rested
	}
	return raft.Never
}

// snapshotDeadline returns when a turn is needed to start a snapshot, or raft.Never.
func (r *replica) snapshotDeadline() time.Duration {
	if r.snapshot.running || !r.restored || !r.restoring.IsZero() || r.holdsSnapshots() {
		return raft.Never
	}
	if r.schedulesOnDemand() {
		return r.onDemandDeadline()
	}
	return r.nextSnapshotTime()
}

// answerSnapshots completes the calls that wait for the running snapshot. An error also fails the calls that wait for
// the next one.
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
	r.snapshot.running = false
	r.snapshot.failures++
	r.emitEvent(Event{Kind: EventProblem, Err: err})
	r.setSnapshotProblem(err)
	r.answerSnapshots(err)
}

// offerWrittenSnapshot passes a written snapshot to the Node once the local log has saved all covered entries and knows
// that they are committed. The snapshot pointer must not be ahead of the log, but the state machine can be. It executes
// entries that a quorum has saved before this server has. After a restart, a durable machine can also be ahead of the
// stored commit index.
func (r *replica) offerWrittenSnapshot(now time.Duration) {
	s := &r.snapshot
	if s.written == nil || s.written.Index >= r.tail.SavedEnd || s.written.Index > min(r.applied, r.commit) {
		return
	}
	meta := *s.written
	s.written, s.offeredIndex = nil, meta.Index
	r.node.Snapshotted(now, meta)
}

// checkOfferedSnapshot checks that the Node is saving the pointer to the offered snapshot. If it is not, a newer
// snapshot was installed meanwhile, which also satisfies the waiting calls.
func (r *replica) checkOfferedSnapshot(save *raft.Save) {
	s := &r.snapshot
	if s.offeredIndex == 0 {
		return
	}
	if save.Snapshot == nil || save.Snapshot.Index < s.offeredIndex {
		s.running = false
		r.answerOnDemand(r.now)
	}
	s.offeredIndex = 0
}

// finishSnapshot runs when a snapshot pointer is durable. It completes the waiting calls and starts a compaction.
func (r *replica) finishSnapshot(now time.Duration, meta raft.SnapshotMeta) {
	s := &r.snapshot
	if meta.Index > s.newestIndex {
		r.reclaim.fallback, r.reclaim.retryAt, s.newestIndex = s.newestIndex, 0, meta.Index
	}
	r.setSnapshotSize(meta.Size)
	r.setSnapshotProblem(nil)
	r.checks.pointer = meta
	r.emitEvent(Event{Kind: EventSnapshot, Index: meta.Index})
	pace := jobPace{paced: s.paced, routine: s.routine}
	s.running, s.failures, s.paced, s.routine = false, 0, false, false
	r.answerSnapshots(nil)
	if !r.restored {
		// The initial restore may still need an older snapshot, so compaction waits for the next snapshot.
		return
	}
	if r.checks.refusal != nil {
		return // a quarantined replica keeps its whole log
	}
	r.startCompaction(now, meta.Index, pace)
}

// startCompaction deletes the entries and snapshots that the snapshot at newest has made unnecessary.
func (r *replica) startCompaction(now time.Duration, newest raft.Index, pace jobPace) {
	s, alive := &r.snapshot, r.memberTimeout()
	limit := r.compactionLimit(now, alive, newest)
	s.compactingThrough, s.compactions = max(s.compactingThrough, limit), s.compactions+1
	r.addJob(&compactJob{
		ctx: r.ctx, log: r.shared.options.Log, snapshots: r.shared.options.Snapshots, group: r.group.ID, newest: newest,
		compactLimit: limit, offered: r.node.Offered(now, alive), bases: r.basePolicy(),
		jobPace: pace,
	})
}

// SubmitSnapshot is the asynchronous form of TakeSnapshot. If the snapshot itself fails, the error matches ErrSnapshot.
func (s *Server) SubmitSnapshot(group raft.GroupID, done Completion) {
	s.pool.run(func() {
		answer, err := s.takeSnapshotForClient(group)
		done.Complete(answer, err)
	})
}

func (s *Server) takeSnapshotForClient(group raft.GroupID) (answer []byte, err error) {
	defer panics.Recover(func() string { return "take a snapshot" }, &err)
	if g := s.group(group); g != nil {
		defer g.pinSnapshot()()
	}
	if err := s.TakeSnapshot(context.Background(), group); err != nil { // closing the server ends the call
		if wire.CodeOf(err) == wire.CodeUnknown {
			err = fmt.Errorf("%w: %s", ErrSnapshot, err.Error())
		}
		return nil, err
	}
	list, err := s.options.Snapshots.List(group)
	if len(list) == 0 && err == nil {
		list, err = s.options.Snapshots.List(apply.RecoveryGroup(group))
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("%w: %w", ErrSnapshot, cmp.Or(err, apply.ErrNothingApplied))
	}
	return wire.EncodeClientValue(wire.ClientSnapshot{Index: uint64(list[0].Index)})
}
