package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/statestream"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A member installs a stream in five steps (design/storage.md#streams):
//
//  1. A FetchJob fills a statestream.Receiver, from which a StreamRestoreJob restores. The last byte is held back.
//  2. The trailer matches, and the Node agrees. From now on it accepts no entry.
//  3. The restore makes apply.InstallRecord durable, and reads the last byte. The state machine switches, and syncs.
//  4. The log saves the stream's position as a sync point. The acknowledgement waits for that save.
//  5. A RestoreJob deletes the record.
//
// After a crash in step 3 or 4, the next start continues at step 4 if the state machine has switched.

const (
	// streamStallTimeout is how long a member repeats failed requests before it abandons a stream.
	streamStallTimeout = time.Minute
	// streamCheckInterval is how often it looks for that.
	streamCheckInterval = time.Second
	// unfitStreamRetryDelay is when a stream that has filled the disk is tried again, even if no space was freed.
	unfitStreamRetryDelay = 10 * time.Minute
)

// errStreamObsolete ends a stream that has not failed.
var errStreamObsolete = errors.New("this server no longer needs the stream")

// incomingStream is the part that restores the leader's state without a snapshot file.
type incomingStream struct {
	basePart
	enabled     bool
	job         *StreamRestoreJob  // the running restore, or nil
	interrupted *raft.SnapshotMeta // the installation that the initial restore may have to finish, or nil

	neededBytes int64         // the free space that the next stream needs, after one that did not fit
	retryAt     time.Duration // when neededBytes no longer applies

	failed   raft.SnapshotMeta // the latest stream that the leader counts as failed
	failedAt time.Duration
}

// StreamRestoreJob restores the state machine from a stream, and syncs it. It holds the apply queue for the whole
// transfer.
type StreamRestoreJob struct {
	jobResult
	applier   *apply.Applier
	stream    *statestream.Receiver
	meta      raft.SnapshotMeta
	restored  bool
	abandoned error // why the state is unchanged; the replica keeps running

	// Only turns use these fields.
	fetch      *FetchJob
	term       raft.Term
	lastSave   raft.SaveSeq // the latest save when the offer arrived
	verified   bool
	switching  bool  // step 2 is done, so nothing cancels the job
	cancelled  error // why a turn has ended the stream
	received   int64
	advancedAt time.Duration
	checkAt    time.Duration
}

// Lane implements Job.
func (j *StreamRestoreJob) Lane() Lane { return LaneApply }

// Waits reports whether Step would block. Only a simulator needs it.
func (j *StreamRestoreJob) Waits() bool { return j.stream.Waits() }

// Step implements Job.
func (j *StreamRestoreJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("sync the state after entry %d", j.meta.Index) }, &j.err)
	if j.restored {
		_, j.err = j.applier.Sync()
		return done
	}
	j.abandoned, j.err = j.applier.RestoreStream(j.stream, j.meta)
	j.restored = j.abandoned == nil && j.err == nil
	return !j.restored
}

func (j *StreamRestoreJob) finish(r *Replica, now time.Duration) {
	r.fail(j.err)
	if r.stopErr == nil {
		r.incoming.finishJob(now, j)
	}
}

// streamWriter lets a FetchJob write to a stream as it would to a file.
type streamWriter struct{ *statestream.Receiver }

// Offset implements persistentlog.SnapshotWriter.
func (w streamWriter) Offset() int64 { return w.Received() }

// Commit implements persistentlog.SnapshotWriter.
func (w streamWriter) Commit() (raft.SnapshotMeta, error) { return raft.SnapshotMeta{}, w.Verify() }

// Abort implements persistentlog.SnapshotWriter. The turn that gets the failed FetchJob closes the stream.
func (w streamWriter) Abort(bool) error { return nil }

// load repeats step 2 if the previous process run may have switched the state machine to a state that the log lacks.
func (s *incomingStream) load(stored *raft.State) error {
	r := s.r
	if !r.shared.streams {
		return nil
	}
	s.enabled = apply.Streams(r.group.StateMachine) && r.shared.records() != nil
	r.node.AcceptStreams(s.accepts())
	meta, err := r.applier.InterruptedInstall()
	if err != nil {
		return fmt.Errorf("server: load group %d: %w", r.group.ID, err)
	}
	if meta.IsZero() || meta.Term > stored.Hard.Term {
		return nil
	}
	if r.node.BeginInstall(r.now, meta) {
		s.interrupted = new(meta)
	}
	return nil
}

// takeInterrupted returns the installation that load has found, or zero.
func (s *incomingStream) takeInterrupted() (meta raft.SnapshotMeta) {
	if s.interrupted != nil {
		meta, s.interrupted = *s.interrupted, nil
	}
	return meta
}

// finishStart handles the initial restore, and reports whether it has found an interrupted installation. meta is the
// result of takeInterrupted.
func (s *incomingStream) finishStart(now time.Duration, meta raft.SnapshotMeta, recovery *apply.Recovery) bool {
	if recovery.Installs {
		s.install(now, meta)
	} else if !meta.IsZero() {
		s.r.node.InstallFailed(now, meta, false)
	}
	return recovery.Installs
}

// accepts reports whether the leader may stream. A quarantined replica needs a file, because it saves its own state
// between the download and the restore.
func (s *incomingStream) accepts() bool { return s.enabled && s.r.quarantine.refusal == nil }

// lacksSpace reports whether a stream would fill the disk as the previous one has.
func (s *incomingStream) lacksSpace() bool {
	space := s.r.shared.Space.lastKnown()
	return s.r.now < s.retryAt && space != nil && !spaceHolds(*space, s.neededBytes)
}

// admitMessage drops the offers of a stream that were under way when it failed. A rejection names only an index, so the
// leader would apply a second one to its next stream. Later offers pass, because the first rejection may have been lost.
func (s *incomingStream) admitMessage(now time.Duration, m *raft.Message) bool {
	return m.Type != raft.MessageSnapshotOffer || !m.Snapshot.Same(s.failed) || now >= s.failedAt+s.r.timeoutMax()
}

// start queues the restore of an offered stream, and returns the job that must fetch it. It returns nil if the stream
// cannot begin now. The leader repeats its offer.
func (s *incomingStream) start(install raft.Install) *FetchJob {
	r := s.r
	awaitsInitialRestore := !r.restored && r.restoreErr == nil
	// A pending restore of a file would run after the stream's, and replace the newer state.
	busy := s.job != nil || !r.restoring.IsZero() || awaitsInitialRestore
	if busy || !s.accepts() || s.lacksSpace() {
		r.node.InstallFailed(r.now, install.Snapshot, false)
		return nil
	}
	j := &StreamRestoreJob{
		applier: r.applier, stream: statestream.NewReceiver(), meta: install.Snapshot, term: r.term, lastSave: r.saves.lastIssued(),
		fetch: newFetchJob(r.shared.options.Transport, nil, install), advancedAt: r.now,
	}
	j.fetch.stream, j.fetch.space = j.stream, r.shared.Space
	s.job = j
	r.addJob(j)
	return j.fetch
}

// cancel makes the running restore fail, unless the state machine may already have the last byte.
func (s *incomingStream) cancel(why error) {
	if j := s.job; j != nil && !j.switching && j.cancelled == nil {
		j.cancelled = why
		j.stream.Close(why)
		s.r.fetcher.forget(j.fetch)
	}
}

// finishFetch handles the end of the running stream's FetchJob.
func (s *incomingStream) finishFetch(fetch *FetchJob) {
	if fetch.retryableErr != nil {
		s.cancel(fetch.retryableErr)
	} else {
		s.job.verified = true
	}
}

// turn takes step 2, or cancels a stream that cannot succeed.
func (s *incomingStream) turn(now time.Duration) {
	if !s.enabled {
		return
	}
	r, j := s.r, s.job
	r.node.AcceptStreams(s.accepts())
	if j == nil || j.switching || j.cancelled != nil {
		return
	}
	j.checkAt = now + streamCheckInterval
	if received := j.stream.Received(); received > j.received || !j.fetch.Failing() {
		j.received, j.advancedAt = received, now
	}
	s.setNote(fmt.Errorf("group %d has received %s of the state that server %d streams", r.group.ID, FormatMiB(j.received), j.fetch.install.From))
	logSuffices := r.restoreErr == nil && r.commit >= j.meta.Index
	switch {
	case r.term != j.term, !s.accepts(), logSuffices:
		s.cancel(errStreamObsolete)
	case now-j.advancedAt >= streamStallTimeout:
		s.cancel(fmt.Errorf("server %d has sent no part of its stream for %v", j.fetch.install.From, streamStallTimeout))
	case !j.verified:
	case r.saves.done < j.lastSave: // The next start can install the stream only if its term and the bootstrap are durable.
	case r.node.BeginInstall(now, j.meta):
		j.switching = true
		j.stream.Release()
	default:
		s.cancel(errStreamObsolete)
	}
}

// setNote shows the stream's progress in Status.Notes, or removes it if note is nil.
func (s *incomingStream) setNote(note error) {
	s.r.shared.Notes.SetForGroup(s.r.group.ID, fmt.Sprint("stream ", s.r.group.ID), note)
}

func (s *incomingStream) finishJob(now time.Duration, j *StreamRestoreJob) {
	r := s.r
	s.job = nil
	s.setNote(nil)
	r.fetcher.forget(j.fetch)
	if j.abandoned == nil {
		s.retryAt = 0
		r.fetcher.clearProblem()
		s.install(now, j.meta.AsSyncPoint())
		return
	}
	why := j.cancelled
	if why == nil {
		why = fmt.Errorf("cannot restore the stream at %d from server %d: %w", j.meta.Index, j.fetch.install.From, j.abandoned)
	}
	j.stream.Close(why)
	obsolete, unfit := errors.Is(why, errStreamObsolete), errors.Is(why, persistentlog.ErrNoSpace)
	switch {
	case unfit:
		s.neededBytes, s.retryAt = j.stream.Received()+max(j.stream.Received()/8, 1<<20), now+unfitStreamRetryDelay
		r.fetcher.reportUnfit(j.fetch.install, fmt.Errorf("group %d needs more than %s of free disk space for the leader's state: %w",
			r.group.ID, FormatMiB(s.neededBytes), why))
	case !obsolete:
		s.failed, s.failedAt = j.meta, now
		r.fetcher.emitFailure(j.fetch.install, why)
	}
	// A lack of space must not make the leader switch to a file, which needs more.
	r.node.InstallFailed(now, j.meta, !obsolete && !unfit)
}

// install takes step 4.
func (s *incomingStream) install(now time.Duration, point raft.SnapshotMeta) {
	s.r.restoring = point
	if !s.r.node.Installed(now, point) {
		s.r.fail(fmt.Errorf("cannot install the streamed state at %d", point.Index))
	}
}

// keepsOldState reports whether a stream is arriving, and the state from before it can still be read.
func (s *incomingStream) keepsOldState() bool {
	return s.job != nil && !s.job.switching && s.r.restored
}

// streamRefusal returns the error for a waiting query during a stream, and nil for other reads. Such a query cannot pass the
// restore, so it and the reads of its batch would be held for the whole transfer.
func streamRefusal(q *Query) error {
	if _, waits := q.Done.(*apply.WaitingQuery); waits {
		return errNotFollowing
	}
	return nil
}

// blocksQueries reports whether queries wait for a stream's restore.
func (s *incomingStream) blocksQueries() bool {
	if s.job == nil {
		return false
	}
	// Only a machine that allows concurrent queries can serve its old state during the restore, and only until the switch.
	servesOldState := s.r.applier.ConcurrentQueries() && !s.job.switching
	return !servesOldState
}

func (s *incomingStream) deadline() time.Duration {
	if j := s.job; j != nil && !j.switching && j.cancelled == nil {
		return j.checkAt
	}
	return raft.Never
}

func (s *incomingStream) hasOpenWork() bool { return s.job != nil }

func (s *incomingStream) stop(why error) {
	if s.job != nil {
		s.job.stream.Close(why)
		s.setNote(nil)
	}
}
