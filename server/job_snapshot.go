package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// captureJob calls the state machine's Snapshot method. No commands are executed while the job runs.
type captureJob struct {
	outcome
	timed
	a     *apply.Applier
	image *apply.Image
	soft  error // the machine could not; it goes on and is asked again later
}

// Lane implements job.
func (j *captureJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *captureJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("snapshot after entry %d", j.a.Applied()) }, &j.err)
	j.image, j.soft = j.a.Capture()
	return done
}

// Drop implements job.
func (j *captureJob) Drop(why error) { j.err = why }

// writeJob writes the state captured by a captureJob to a snapshot file and makes it durable. Commands continue to be
// executed while the job runs.
type writeJob struct {
	outcome
	timed
	ctx       context.Context
	snapshots persistentlog.Snapshots
	image     *apply.Image
	meta      raft.SnapshotMeta // with size and checksum
	pointer   raft.Index        // the newest one that the log names
	bytes     int64             // its size
	room      *diskRoom
	soft      error
}

// Lane implements job.
func (j *writeJob) Lane() laneID { return laneSnapshot }

// Step implements job.
func (j *writeJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return fmt.Sprintf("write snapshot at %d", j.image.Meta.Index) }, &j.err)
	defer j.close()
	if j.meta, j.soft = j.write(); j.soft != nil {
		j.soft = fmt.Errorf("cannot write snapshot at %d: %w", j.image.Meta.Index, j.soft)
	}
	return done
}

func (j *writeJob) write() (meta raft.SnapshotMeta, err error) {
	if err := j.giveUpOlder(); err != nil {
		return meta, err
	}
	file, err := j.snapshots.Create(j.image.Meta)
	if err != nil {
		return meta, err
	}
	committed := false
	defer func() {
		if !committed {
			err = errors.Join(err, file.Abort(false))
		}
	}()
	if err := j.image.Write(j.ctx, roomWriter{file, j.room}); err != nil {
		return meta, err
	}
	committed = true
	return file.Commit()
}

func (j *writeJob) close() {
	if err := j.image.Close(); err != nil && j.soft == nil {
		j.soft = fmt.Errorf("cannot close snapshot at %d: %w", j.image.Meta.Index, err)
	}
}

// Drop implements job.
func (j *writeJob) Drop(why error) {
	j.err = why
	defer panics.Recover(func() string { return "close snapshot" }, &j.err)
	j.close()
}

// compactJob deletes the log entries and snapshots that are no longer needed.
type compactJob struct {
	outcome
	ctx       context.Context
	log       persistentlog.PersistentLog
	snapshots persistentlog.Snapshots
	group     raft.GroupID
	newest    raft.Index   // the pointer's
	upTo      raft.Index   // no more of the log is dropped, because the rest is kept for followers
	through   raft.Index   // what was dropped
	offered   []raft.Index // snapshots that live followers fetch, or are about to
	soft      error
}

// snapshotsKept is how many sound snapshots stay: the newest and one to fall back to.
const snapshotsKept = 2

// Lane implements job.
func (j *compactJob) Lane() laneID { return laneSnapshot }

// Step implements job. It verifies the older of the two retained snapshots and compacts the log no further than that
// snapshot. If the newer snapshot turns out to be damaged, the state can therefore still be rebuilt from the older
// snapshot and the log. Obsolete snapshot files are removed last.
func (j *compactJob) Step() (done bool) {
	done = true
	defer panics.Recover(func() string { return "compact" }, &j.err)
	list, err := j.snapshots.List(j.group)
	if err != nil {
		j.soft = fmt.Errorf("list snapshots: %w", err)
	}
	kept, drop := j.choose(list)
	if len(kept) < snapshotsKept {
		return done
	}
	if through := min(kept[1].Index, j.upTo); through > 0 {
		if err := j.log.Compact(j.group, through); err != nil {
			j.err = fmt.Errorf("compact through %d: %w", through, err)
			return done
		}
		j.through = through
	}
	for _, meta := range drop {
		if err := j.snapshots.Remove(meta); err != nil {
			j.soft = errors.Join(j.soft, fmt.Errorf("cannot remove snapshot at %d: %w", meta.Index, err))
		}
	}
	return done
}

// choose finds the two snapshots that are to be kept, the newest and the first behind it that can be read, and those that
// nobody needs once there are two: what is older, and what is damaged.
func (j *compactJob) choose(list []raft.SnapshotMeta) (kept, drop []raft.SnapshotMeta) {
	for _, meta := range list {
		switch {
		case meta.Index > j.newest: // a transfer's that was not wanted, or of a run that ended before its pointer
		case len(kept) == 0: // just written, or restored from
			kept = append(kept, meta)
		case meta.Index == kept[0].Index:
			// A machine may write one state in more ways than one, and the leader's file came beside our own. Whichever of them
			// the pointer names, the other is not older, and goes when it is.
		case len(kept) == snapshotsKept && slices.Contains(j.offered, meta.Index):
			// Begun anew with a newer one, a transfer that outlives two of them would never come to its end. It goes with the next one.
		case len(kept) == snapshotsKept:
			drop = append(drop, meta)
		default:
			if err := apply.VerifySnapshot(j.ctx, j.snapshots, meta); err != nil {
				j.soft = errors.Join(j.soft, fmt.Errorf("snapshot at %d is damaged: %w", meta.Index, err))
				if errors.Is(err, persistentlog.ErrDamaged) {
					drop = append(drop, meta)
				}
				continue
			}
			kept = append(kept, meta)
		}
	}
	return kept, drop
}

// Drop implements job.
func (j *compactJob) Drop(why error) { j.err = why }

func (r *replica) finishCapture(j *captureJob) {
	if r.fence != nil || j.err != nil {
		r.fail(j.err)
		(&writeJob{image: j.image}).close()
		return
	}
	if errors.Is(j.soft, apply.ErrUploading) {
		r.snapshot.running, r.snapshot.wanted = false, true
		r.answerSnapshots(j.soft)
		return
	}
	// What was executed before the capture is in it, and what was executed after it is given back later.
	r.snapshot.logBytes, r.snapshot.replay, r.snapshot.took = 0, 0, j.took
	if j.soft != nil {
		r.snapshotFailed(j.soft)
		return
	}
	r.add(&writeJob{
		ctx: r.ctx, snapshots: r.shared.options.Snapshots, image: j.image, pointer: r.snapshot.pointer, bytes: r.snapshot.bytes,
		room: r.shared.room,
	})
}

func (r *replica) finishWrite(j *writeJob) {
	r.snapshot.took += j.took
	switch {
	case j.err != nil:
		r.fail(j.err)
	case j.soft != nil:
		r.snapshotFailed(j.soft)
	default:
		meta := j.meta
		r.snapshot.written = &meta
	}
}

func (r *replica) finishCompact(now time.Duration, j *compactJob) {
	if j.soft != nil {
		r.event(Event{Kind: EventTrouble, Err: j.soft})
	}
	if j.err != nil {
		r.failStore(fmt.Errorf("compact: %w", j.err))
		return
	}
	if j.through > 0 {
		r.node.Compacted(now, j.through)
		r.snapshot.log.forget(j.through)
		r.event(Event{Kind: EventCompacted, Index: j.through})
	}
}

// giveUpOlder removes the older of two snapshots where there is no room for a third one beside them. The newest is
// read to its end first: from then on it is the only one.
func (j *writeJob) giveUpOlder() error {
	if j.room == nil || j.bytes == 0 {
		return nil
	}
	state, err := j.room.look()
	if err != nil || state.Free+state.Reserve > j.bytes+j.bytes/4+state.ReserveMax/2 {
		return err
	}
	list, err := j.snapshots.List(j.image.Meta.Group)
	if err != nil {
		return err
	}
	sound := false
	for _, meta := range list {
		switch {
		case meta.Index > j.pointer: // a transfer's
		case !sound:
			if err := apply.VerifySnapshot(j.ctx, j.snapshots, meta); err != nil {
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
