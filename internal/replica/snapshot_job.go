package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// snapshotOrigin describes a capture, for the decision whether the log points to its file.
type snapshotOrigin struct {
	optional bool                     // see snapshotter.suggest
	found    *statemachine.Inspection // of the captured state
	logBytes int64                    // snapshotter.logBytes at the capture
}

// CaptureJob calls the state machine's Snapshot method. No commands are executed while the job runs.
// It takes none of the server's slots for snapshots. Otherwise a few hung machines would stop the snapshots of all groups.
type CaptureJob struct {
	jobResult
	stepTimer
	applier      *apply.Applier
	syncFirst    bool // sync the state machine first, so that a restart after compaction needs no snapshot file
	origin       snapshotOrigin
	image        *apply.Image
	retryableErr error // why no image was captured; the replica keeps running
}

// Lane implements Job.
func (j *CaptureJob) Lane() Lane { return LaneApply }

// Step implements Job.
func (j *CaptureJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("snapshot after entry %d", j.applier.Applied()) }, &j.err)
	if j.syncFirst {
		if _, j.err = j.applier.Sync(); j.err != nil {
			return done
		}
	}
	j.image, j.retryableErr = j.applier.Capture()
	j.origin.found = new(j.applier.Inspection())
	return done
}

func (j *CaptureJob) finish(r *Replica, _ time.Duration) { r.snapshots.finishCapture(j) }

// WriteJob writes the state captured by a CaptureJob to a snapshot file and makes it durable. Commands continue to be
// executed while the job runs.
type WriteJob struct {
	jobResult
	stepTimer
	jobPace
	ctx          context.Context
	snapshots    persistentlog.Snapshots
	image        *apply.Image
	applier      *apply.Applier    // saves the feed's record; nil if the file is a saved state for a state check
	meta         raft.SnapshotMeta // the written snapshot, including its size and checksum
	newestIndex  raft.Index        // the newest snapshot that the log points to
	newestBytes  int64             // the size of the snapshot at newestIndex
	space        *DiskSpace
	origin       snapshotOrigin
	retryableErr error
}

// Lane implements Job.
func (j *WriteJob) Lane() Lane { return LaneSnapshot }

// Step implements Job.
func (j *WriteJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("write snapshot at %d", j.image.Meta.Index) }, &j.err)
	defer j.closeImage()
	if j.meta, j.retryableErr = j.writeFile(); j.retryableErr != nil {
		j.retryableErr = fmt.Errorf("cannot write snapshot at %d: %w", j.image.Meta.Index, j.retryableErr)
	} else if j.applier != nil && j.ctx.Err() == nil { // A stopped replica does not use the snapshot, and Close waits.
		j.applier.SaveFeedRecord()
	}
	return done
}

func (j *WriteJob) writeFile() (meta raft.SnapshotMeta, err error) {
	if err := j.makeSpace(); err != nil {
		return meta, err
	}
	file, err := j.snapshots.Create(j.image.Meta)
	if err != nil {
		return meta, err
	}
	to := pacedWriter{spaceLimitedWriter{file, j.space}, &j.jobPace}
	return apply.WriteAndCommit(file, func() error { return j.image.Write(j.ctx, to) })
}

func (j *WriteJob) closeImage() {
	if err := j.image.Close(); err != nil && j.retryableErr == nil {
		j.retryableErr = fmt.Errorf("cannot close snapshot at %d: %w", j.image.Meta.Index, err)
	}
}

// Drop implements Job.
func (j *WriteJob) Drop(why error) {
	j.err = why
	defer panics.Recover(func() string { return "close snapshot" }, &j.err)
	j.closeImage()
}

func (j *WriteJob) finish(r *Replica, _ time.Duration) {
	if r.stopErr == nil {
		r.snapshots.finishWrite(j)
	}
}

func (s *snapshotter) finishCapture(j *CaptureJob) {
	r := s.r
	if r.stopErr != nil || j.err != nil {
		r.fail(j.err)
		(&WriteJob{image: j.image}).closeImage()
		return
	}
	if errors.Is(j.retryableErr, apply.ErrUploading) {
		s.running, s.wanted = false, true
		s.demand.retryAt = 0 // nothing was written, so try again as soon as the upload has ended
		s.answerCalls(j.retryableErr)
		return
	}
	j.origin.logBytes = s.logBytes
	// Reset the counters for the next snapshot. The captured state includes everything executed so far, and later apply
	// jobs finish after this job.
	s.forgetExecuted()
	s.duration = j.elapsed
	if j.retryableErr != nil {
		s.fail(j.retryableErr)
		return
	}
	r.addJob(&WriteJob{
		ctx: r.ctx, snapshots: r.shared.options.Snapshots, image: j.image, applier: r.applier, newestIndex: s.newestIndex, newestBytes: s.bytes,
		space: r.shared.Space, jobPace: jobPace{paced: s.paced, routine: s.routine}, origin: j.origin,
	})
}

func (s *snapshotter) finishWrite(j *WriteJob) {
	s.writeTime = j.elapsed - j.paused
	s.duration += s.writeTime
	s.measured = j.retryableErr == nil
	if j.routine {
		s.stagger.writeTime = j.elapsed
	}
	// A fetched snapshot was installed during the write, and has answered the calls that waited for it.
	isOvertaken := j.image.Meta.Index < s.newestIndex && len(s.currentCalls) == 0
	switch {
	case j.err != nil:
		s.r.fail(j.err)
	case j.retryableErr != nil && isOvertaken: // The failure leaves no call without a snapshot, and the log can be compacted.
		s.running, s.paced, s.routine = false, false, false
		s.r.emitEvent(Event{Kind: EventProblem, Err: j.retryableErr})
	case errors.Is(j.retryableErr, apply.ErrHollow) && (len(s.currentCalls) > 0 || j.origin.optional):
		s.refuseHollow(j)
	case j.retryableErr != nil:
		s.fail(j.retryableErr)
	default:
		// Inspect again, because a layer may find a problem only while it writes.
		s.r.inspection.refresh(func() { s.useWritten(j.meta, j.origin) })
	}
}

// refuseHollow ends a hollow snapshot that the log's growth has not caused. That is no problem of the replica yet.
func (s *snapshotter) refuseHollow(j *WriteJob) {
	s.running, s.paced, s.routine = false, false, false
	s.logBytes += j.origin.logBytes
	s.answerCalls(j.retryableErr)
}

// useWritten lets the log point to a written snapshot, or detaches the snapshot if a restart from it could lose data.
func (s *snapshotter) useWritten(meta raft.SnapshotMeta, origin snapshotOrigin) {
	r := s.r
	if origin.optional && !r.inspection.trustsSnapshots() { // The snapshot may lack data that the log still has.
		s.detachWritten(meta, origin)
		return
	}
	r.seals.awaitPermit(meta.Index, func() {
		if !r.wayBack.admits(meta.Index, origin.found.Dropped) {
			s.detachWritten(meta, origin)
			return
		}
		r.hashes.storeSnapshotHash(meta)
		if r.wayBack.isLost() { // Store the report first, so that a crash cannot hide the loss.
			r.findings.flush(func() { s.written = &meta })
		} else {
			s.written = &meta
		}
	})
}

// detachWritten ends a snapshot to which the log must not point. The calls that wait for it succeed, and another snapshot
// stays wanted.
func (s *snapshotter) detachWritten(meta raft.SnapshotMeta, origin snapshotOrigin) {
	s.logBytes += origin.logBytes
	if origin.optional {
		s.suggested = max(s.suggested, meta.Index)
	} else {
		s.request()
	}
	s.r.wayBack.detach(meta.Index, func() {
		s.running, s.failures, s.paced, s.routine = false, 0, false, false
		s.setProblem(nil)
		s.answerCalls(nil)
	})
}

// makeSpace removes the older of two snapshots if the disk has no space for a third one. The newest snapshot is then
// the only one, so makeSpace verifies it first.
func (j *WriteJob) makeSpace() error {
	if j.space == nil || j.newestBytes == 0 {
		return nil
	}
	state, err := j.space.Measure()
	if err != nil || state.Free+state.Reserve > j.newestBytes+j.newestBytes/4+state.ReserveMax/2 {
		return err
	}
	list, err := j.snapshots.List(j.image.Meta.Group)
	if err != nil {
		return err
	}
	sound := false
	for _, meta := range list {
		switch {
		case meta.Index > j.newestIndex: // a fetched snapshot that is not installed yet
		case !sound:
			if err := apply.VerifySnapshot(j.ctx, pacedSnapshots{j.snapshots, &j.jobPace}, meta); err != nil {
				return fmt.Errorf("there is no disk space for a third snapshot, and the older snapshot must be kept because the newest cannot be read: %w", err)
			}
			sound = true
		default:
			if err := j.snapshots.Remove(meta); err != nil {
				return err
			}
		}
	}
	return nil
}
