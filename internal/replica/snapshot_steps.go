package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// snapshotter tracks a replica's own snapshots. A snapshot takes five steps: capture the state in the apply queue,
// write the file, wait until the covered entries are saved, save the pointer in the log, and compact.
type snapshotter struct {
	basePart
	pointer              raft.SnapshotMeta // the snapshot or sync point that the log durably points to
	newestIndex          raft.Index        // the newest snapshot whose pointer is durable
	bytes                int64             // the size of that snapshot
	logBytes             int64             // the size of the entries executed since the last capture
	replayTime           time.Duration     // the time that executing those entries took
	startedAt            time.Duration     // when the last snapshot was started
	duration             time.Duration     // how long capturing and writing the last snapshot took
	writeTime            time.Duration     // how long the last write took, without the capture
	measured             bool              // duration describes a whole snapshot, and no other state was installed since
	lastRestore          timedRestore
	uncountedThrough     raft.Index // logBytes lacks the entries up to this one, which earlier process runs have executed
	wanted               bool
	required             bool       // the wanted or running snapshot must move even a frozen pointer; see wayBack
	suggested            raft.Index // an entry that an optional snapshot should cover
	forWitness           raft.Index // an entry that the next routine snapshot should cover, because a witness waits for it
	running              bool
	paced                bool // the running snapshot was requested only by backups that are throttled
	routine              bool // nobody has asked for the running snapshot, so it yields to commands
	stagger              snapshotStagger
	failures             int                // the number of failed snapshots since the last successful one
	written              *raft.SnapshotMeta // a written snapshot that waits for the log to save its entries
	offered              *raft.SnapshotMeta // the snapshot that was passed to the Node in this turn
	currentCalls         []Completion       // TakeSnapshot calls that the running snapshot satisfies
	nextCalls            []Completion       // TakeSnapshot calls that need the next snapshot
	lastForFollowerAt    time.Duration      // when a follower last caused a snapshot
	lastForFollowerIndex raft.Index         // the commit index at that time
	failed               bool               // the status lists a failed snapshot
	savingState          bool               // saveState is running, so the state machine has an open snapshot
	demand               onDemandState
}

// load initializes the snapshotter from the log's snapshot pointer. With snapshots on demand, it also schedules a sync
// point, which removes any files left by a crash.
func (s *snapshotter) load(state *raft.State) error {
	syncs := apply.Syncs(s.r.group.StateMachine)
	s.newestIndex = state.Snapshot.Index
	s.demand.syncs, s.demand.syncDue, s.pointer = syncs, syncs, state.Snapshot
	s.setSize(state.Snapshot.Size)
	return nil
}

// queueCalls queues this turn's TakeSnapshot calls for the next snapshot.
func (s *snapshotter) queueCalls(in *Inputs) {
	if err := s.r.identity.wrongProgramError(); err != nil {
		for _, done := range in.snapshots {
			s.r.answer(done, nil, err)
		}
	} else {
		s.nextCalls = append(s.nextCalls, in.snapshots...)
	}
	clear(in.snapshots)
	in.snapshots = in.snapshots[:0]
}

// refuseNextCalls fails the calls whose snapshot has not started.
func (s *snapshotter) refuseNextCalls(why error) {
	for _, done := range s.nextCalls {
		s.r.answer(done, nil, fmt.Errorf("%w: %w", wire.ErrSnapshot, why))
	}
	s.nextCalls = nil
}

// request makes a snapshot or sync point due at once, or as soon as the pointer is not frozen.
func (s *snapshotter) request() { s.wanted = true }

// require is like request, for a snapshot without which this server or another cannot continue. It moves a frozen pointer.
func (s *snapshotter) require() { s.wanted, s.required = true, true }

// suggest requests an optional snapshot, so that a restart need not execute the entries up to index. It is left out while
// a snapshot may lose data.
func (s *snapshotter) suggest(index raft.Index) { s.suggested = index }

// noteMessage records a witness's request for a snapshot. It never moves a frozen pointer: the witness can wait.
func (s *snapshotter) noteMessage(m *raft.Message) {
	if m.Type == raft.MessageHeartbeatResponse && m.WitnessNeeds() > s.forWitness {
		// A new request is no retry, even if it follows the previous one without a pause.
		s.forWitness, s.demand.retryAt = m.WitnessNeeds(), 0
	}
}

// isPostponed reports whether only a caller can start a snapshot, because the pointer is frozen.
func (s *snapshotter) isPostponed() bool { return !s.required && s.r.wayBack.isFrozen() }

func (s *snapshotter) isWanted() bool { return s.wanted && !s.isPostponed() }

// isSuggested reports whether an optional snapshot is due.
func (s *snapshotter) isSuggested() bool {
	r := s.r
	wouldCoverSuggested := s.newestIndex < s.suggested && s.suggested <= r.applied
	return wouldCoverSuggested && s.maySchedule() && r.inspection.trustsSnapshots()
}

// maySchedule reports whether the replica may take a snapshot that no caller has asked for.
func (s *snapshotter) maySchedule() bool {
	r := s.r
	return r.applied > s.newestIndex && !r.isUploading() && !r.identity.mayBeWrongProgram() && !s.isPostponed()
}

// noteExecuted adds executed entries to the size and the time that a restart would replay.
func (s *snapshotter) noteExecuted(bytes int64, took time.Duration) {
	s.logBytes += bytes
	s.replayTime += took
}

// forgetExecuted resets the size and the time that a restart would replay, because a snapshot covers all executed entries.
func (s *snapshotter) forgetExecuted() { s.logBytes, s.replayTime, s.uncountedThrough = 0, 0, 0 }

// noteRollback requests a snapshot, so that a restart need not repeat the rollback. It also allows the removal of the
// snapshot that was kept for the trial restore.
func (s *snapshotter) noteRollback() { s.wanted, s.demand.keepUntil = true, 0 }

// followerSnapshotInterval is the shortest interval between two snapshots that a leader takes for followers.
const followerSnapshotInterval = time.Minute

// requestForFollower makes a leader take a new snapshot for a follower that cannot use the existing one. The
// existing snapshot may be damaged, older than the one that the follower has lost, or older than an oversized entry. If
// nothing was executed since the last snapshot, the new one is taken after the next entry.
func (s *snapshotter) requestForFollower(now time.Duration) {
	if s.r.role != raft.RoleLeader {
		return
	}
	isFirst, sinceLast := s.lastForFollowerAt == 0, now-s.lastForFollowerAt
	isDue := isFirst || sinceLast >= followerSnapshotInterval
	// Ignore the interval after a membership change: a server that was erased and is added back cannot use a snapshot from
	// before its removal.
	members := s.r.committed.Load()
	membersHaveChanged := members != nil && members.Index > s.lastForFollowerIndex
	if !isDue && !membersHaveChanged {
		return
	}
	// Move a frozen pointer only if the follower keeps asking, because the existing snapshot or the log may serve it.
	keepsAsking := !isFirst && sinceLast < 2*followerSnapshotInterval
	if s.r.wayBack.isFrozen() && !keepsAsking {
		s.request()
	} else {
		s.requestNewer()
	}
	s.lastForFollowerAt, s.lastForFollowerIndex = now, s.r.commit
}

// turn starts a snapshot if one is due or requested, and none is running.
func (s *snapshotter) turn(now time.Duration) {
	r := s.r
	if !r.restoring.IsZero() {
		s.forgetExecuted() // a restart would replay only the entries after the installed snapshot
		s.measured = false
	}
	if s.demand.syncs {
		s.trackDemand(now)
	}
	if !s.canStart() {
		return
	}
	if s.schedulesOnDemand() {
		s.startOnDemand(now)
		return
	}
	optional := now < s.nextSnapshotTime() && len(s.nextCalls) == 0
	urgent := s.isWanted() || s.isSuggested()
	if optional && !s.isSuggested() {
		return
	}
	if !s.isWanted() && r.applied <= s.newestIndex && r.nextToApply == r.applied+1 {
		s.currentCalls, s.nextCalls = append(s.currentCalls, s.nextCalls...), s.nextCalls[:0]
		s.forgetExecuted()
		s.answerCalls(nil) // the newest snapshot is up to date
		return
	}
	s.routine = !urgent && len(s.nextCalls) == 0
	if s.routine {
		if s.postpone(now) {
			return
		}
	}
	s.paced = !urgent && now < s.nextSnapshotTime() && allPaced(s.nextCalls)
	s.currentCalls, s.nextCalls = s.nextCalls, nil
	s.running, s.wanted, s.startedAt = true, false, now
	s.demand.running = false
	if s.isSuggested() {
		s.suggested = 0
	}
	r.retention.measureLog()
	r.hashes.hashCapturedState(now)
	r.addJob(&CaptureJob{applier: r.applier, origin: snapshotOrigin{optional: optional}})
}

// canStart reports whether a snapshot could start now.
func (s *snapshotter) canStart() bool {
	return !s.running && s.r.hasState() && !s.isHeld() && s.r.closing.allowsSnapshot()
}

// isHeld reports whether snapshots are blocked, by a quarantine or by a running saveState. The latter blocks them because
// a state machine never has two open snapshots.
func (s *snapshotter) isHeld() bool { return s.r.quarantine.refusal != nil || s.savingState }

// needsQueue reports whether a paced snapshot job must finish at full speed, because something other than a paced
// backup depends on it. The log's growth counts as such a reason once it would have forced two regular snapshots.
func (s *snapshotter) needsQueue() bool {
	r := s.r
	switch {
	case s.isWanted() || !allPaced(s.nextCalls): // The next snapshot waits for this one.
		return true
	case s.logBytes/2 >= r.group.LogBytesPerSnapshot() || r.space.Low || r.space.Full: // The log must be compacted.
		return true
	case r.fetcher.job != nil || !r.restoring.IsZero() || r.isUploading(): // The state is about to be replaced.
		return true
	case s.isHeld() || r.upgrades.leader.polling: // A saved state or an upgrade may need a snapshot of its own.
		return true
	case r.closing.begun:
		return true
	}
	memberNeedsSnapshot := r.node.SnapshotDemand(r.now, r.memberTimeout()) != raft.SnapshotDemand{}
	return memberNeedsSnapshot && s.onDemand()
}

// snapshotIntervalFactor is the minimum interval between snapshots, as a multiple of the last snapshot's duration.
// Snapshots therefore take at most a tenth of the time.
const snapshotIntervalFactor = 10

// snapshotRetryDelay is the delay before a failed snapshot is retried. It doubles with each failure, at most
// snapshotRetryDoublings times. Growth of the log can trigger a snapshot sooner.
const (
	snapshotRetryDelay     = time.Minute
	snapshotRetryDoublings = 4
)

// nextSnapshotTime returns when the next snapshot is due, or raft.Never.
func (s *snapshotter) nextSnapshotTime() time.Duration {
	r := s.r
	rested := max(s.startedAt+snapshotIntervalFactor*s.duration, s.stagger.until)
	switch {
	case !s.maySchedule():
		return raft.Never
	case s.wanted, s.logBytes >= r.group.LogBytesPerSnapshot():
		return 0 // start at once, because the log must not grow without limit
	case s.logBytes >= r.group.SnapshotLogBytes:
		return rested
	case s.failures > 0: // retry, because only a successful snapshot clears the failure from the status
		return max(rested, s.startedAt+snapshotRetryDelay<<min(s.failures-1, snapshotRetryDoublings))
	case s.newestIndex < s.forWitness && s.forWitness <= r.applied:
		return rested
	case !r.applier.Durable() && s.replayTime >= s.replayTimeMax():
		return rested
	}
	return raft.Never
}

// deadline returns when a turn is needed to start a snapshot, or raft.Never.
func (s *snapshotter) deadline() time.Duration {
	if !s.canStart() {
		return raft.Never
	}
	if s.schedulesOnDemand() {
		return s.onDemandDeadline()
	}
	return s.nextSnapshotTime()
}

func (s *snapshotter) addStatus(st *GroupStatus) {
	st.SnapshotBytes, st.SnapshotTook = s.bytes, s.duration
}

func (s *snapshotter) stop(why error) { s.answerCalls(why) }

// answerCalls completes the calls that wait for the running snapshot. An error also fails the calls that wait for
// the next one.
func (s *snapshotter) answerCalls(err error) {
	asked := s.currentCalls
	s.currentCalls = nil
	if err != nil {
		asked, s.nextCalls = append(asked, s.nextCalls...), nil
	}
	for _, done := range asked {
		s.r.answer(done, nil, err)
	}
}

func (s *snapshotter) fail(err error) {
	s.running = false
	s.failures++
	s.r.emitEvent(Event{Kind: EventProblem, Err: err})
	s.setProblem(err)
	s.answerCalls(err)
}

// setProblem lists a failed snapshot in the server's status. A nil error removes the entry.
func (s *snapshotter) setProblem(err error) {
	r := s.r
	s.failed = err != nil
	if err != nil && s.onDemand() {
		err = fmt.Errorf("group %d cannot take the snapshot that a member or a backup needs: %w", r.group.ID, err)
	} else if err != nil {
		err = fmt.Errorf("group %d has no new snapshot, so its log grows: %w", r.group.ID, err)
	}
	r.setProblem(fmt.Sprintf("snapshot %d", r.group.ID), err)
}

// setSize records the size of the group's newest snapshot, which is the estimate for the next one.
func (s *snapshotter) setSize(bytes int64) {
	s.bytes = bytes
	s.updateReserve()
}

// startEmptyStateJob stores the empty state that a replica has captured at its first start, unless state is nil. Like a
// snapshot, it is written while commands are executed.
func (s *snapshotter) startEmptyStateJob(state *apply.EmptyState) {
	if state == nil {
		return
	}
	s.running = true // block other snapshots, because a state machine never has two open ones
	s.r.addJob(&funcJob{
		what: "store the empty state", lane: LaneSnapshot, smallWrite: true, abandon: state.Close,
		run: func() error { state.Store(); return nil },
		then: func(_ time.Duration, j *funcJob) {
			s.running = false
			s.r.fail(j.failure)
			s.logEmptyStateFailure()
		},
	})
}

func (s *snapshotter) logEmptyStateFailure() {
	if err := s.r.applier.TakeEmptyStateFailure(); err != nil {
		s.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("this server cannot execute a backup that begins at the empty state, "+
			"because the state machine has failed to take a snapshot of that state: %w", err)})
	}
}

// offerWritten passes a written snapshot to the Node once the local log has saved all covered entries and knows
// that they are committed. The snapshot pointer must not be ahead of the log, but the state machine can be. It executes
// entries that a quorum has saved before this server has. After a restart, a durable machine can also be ahead of the
// stored commit index.
func (s *snapshotter) offerWritten(now time.Duration) {
	r := s.r
	if s.written == nil || s.written.Index >= r.tail.SavedEnd || s.written.Index > min(r.applied, r.commit) {
		return
	}
	s.written, s.offered = nil, s.written
	r.node.Snapshotted(now, *s.offered)
}

// checkOffered checks that the Node is saving the pointer to the offered snapshot. If it is not, a newer
// snapshot was installed meanwhile, which also satisfies the waiting calls.
func (s *snapshotter) checkOffered(a *raft.Actions) {
	switch {
	case s.offered == nil:
		return
	case !a.Restore.IsZero():
		// This save has the pointer to a fetched snapshot instead, which ends no running snapshot. The next offer does.
		s.written = s.offered
	case a.Save.Snapshot == nil || a.Save.Snapshot.Index < s.offered.Index:
		s.running, s.paced, s.routine = false, false, false
		s.answerOnDemand(s.r.now)
	}
	s.offered = nil
}

// finishSnapshot runs when a snapshot pointer is durable. It completes the waiting calls and starts a compaction.
func (s *snapshotter) finishSnapshot(now time.Duration, meta raft.SnapshotMeta, fetched bool) {
	r := s.r
	if meta.Index > s.newestIndex {
		r.retention.noteFallback(s.newestIndex)
		s.newestIndex = meta.Index
	}
	s.setSize(meta.Size)
	s.setProblem(nil)
	r.emitEvent(Event{Kind: EventSnapshot, Index: meta.Index})
	var pace jobPace
	if !fetched { // The replica may still be writing a snapshot of its own, which must end before another begins.
		pace = jobPace{paced: s.paced, routine: s.routine}
		s.running, s.paced, s.routine = false, false, false
	}
	s.failures = 0
	s.required = s.required && s.wanted
	if r.witness.on {
		r.witness.finishInstall(now, meta.Index)
		return
	}
	s.answerCalls(nil)
	if !r.restored {
		// The initial restore may still need an older snapshot, so compaction waits for the next snapshot.
		return
	}
	if r.quarantine.refusal != nil {
		return // a quarantined replica keeps its whole log
	}
	if !r.closing.begun {
		r.retention.compact(now, compactToFallback, meta.Index, pace)
	}
}

// A routine snapshot is triggered only by the growth of the log. Nobody waits for it, so the members take theirs at
// different times (design/storage.md#pacing).
const (
	// Members stagger their snapshots only if writing one takes at least staggeredTimeMin.
	staggeredTimeMin = 20 * time.Millisecond
	// staggerPlaces is the number of different times at which the voters take their snapshots.
	staggerPlaces = 3
)

// snapshotStagger delays a replica's routine snapshots, so that the members take them at different times. They would
// otherwise be due together, because all members execute the same entries. A delay shifts all later snapshots too.
type snapshotStagger struct {
	writeTime time.Duration // how long writing the last routine snapshot took, with its pauses
	shift     time.Duration // the sum of the delays so far
	until     time.Duration // the end of the last delay
}

// postpone reports whether a routine snapshot that is due must wait, so that the voters listed before this server can
// finish their snapshots first. nextSnapshotTime then returns the end of the wait.
func (s *snapshotter) postpone(now time.Duration) bool {
	stagger := &s.stagger
	place := slices.IndexFunc(s.r.membership.Voters, func(m raft.Member) bool { return m.ID == s.r.shared.identity.Server }) % staggerPlaces
	delay := time.Duration(place)*(stagger.writeTime+stagger.writeTime/2) - stagger.shift // the extra half allows for verifying the older snapshot
	if stagger.writeTime < staggeredTimeMin || delay < stagger.writeTime/2 || s.logBytes >= s.r.group.LogBytesPerSnapshot() {
		return false
	}
	stagger.shift, stagger.until = stagger.shift+delay, now+delay
	return true
}
