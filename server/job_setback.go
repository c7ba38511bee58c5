package server

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// setBackJob answers a step of a set-back that is not a log entry: a trial, or a step for an upload that is not open.
type setBackJob struct {
	outcome
	a         *applier
	log       persistentlog.PersistentLog
	snapshots persistentlog.Snapshots
	pointer   raft.Index
	step      wire.SetBack
	state     wire.SetBackState
	done      Completion
}

// Lane implements job.
func (j *setBackJob) Lane() laneID { return laneApply }

// Step implements job.
func (j *setBackJob) Step() (done bool) {
	done = true
	defer guard(func() string { return "a Completion" }, &j.err)
	result, refused := j.answer()
	if j.err != nil {
		refused = fenced(j.err)
	}
	j.done.Complete(setBackAnswer(result, refused))
	return done
}

// Drop implements job.
func (j *setBackJob) Drop(why error) {
	j.err = why
	lastWord(j.done, fenced(why))
}

func (j *setBackJob) answer() (result uint64, refused error) {
	defer guard(func() string { return "try a backup" }, &j.err)
	a, u := j.a, j.a.upload.Upload
	switch {
	case a.broken != nil:
		return 0, fenced(a.broken)
	case u.ID != j.step.Upload && uint64(a.index) >= j.step.Upload:
		return a.closedUpload(j.step)
	case u.ID != j.step.Upload || j.step.Op != wire.SetBackTry || u.Bytes < j.state.Bytes || !a.upload.pin.hold(a.index):
		return 0, fmt.Errorf("%w: this server has not yet applied all log entries of backup upload %d", ErrBusy, j.step.Upload)
	}
	defer a.upload.pin.release()
	own, err := j.ownSnapshot()
	var state io.Reader
	if err == nil {
		state, err = j.verified()
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", ErrSetBack, err)
	}
	if err := a.exclusively(func() error { return j.try(state, own) }); err != nil {
		j.err = fmt.Errorf("the trial restore of a backup failed (no data was changed); start this server again: %w", err)
	}
	return u.Hash, nil
}

// ownSnapshot returns the snapshot with which the machine returns to the present, after it has read that and the
// log after it.
func (j *setBackJob) ownSnapshot() (raft.SnapshotMeta, error) {
	list, err := j.snapshots.List(j.a.group)
	for _, meta := range list {
		if meta.Index == j.pointer {
			err := verifySnapshot(j.snapshots, meta)
			next := j.a.upload.history(meta.Index+1, j.a.index+1)
			for b := (raft.Block{}); err == nil && b.Next() <= j.a.index; {
				b, err = next()
			}
			return meta, err
		}
	}
	return raft.SnapshotMeta{}, errors.Join(errors.New("a trial restore needs a snapshot of this server's current state: take a snapshot before uploading the backup"), err)
}

// verified compares the upload with its description, and returns the machine's part of it.
func (j *setBackJob) verified() (io.Reader, error) {
	a, want := j.a, j.state
	var sum streamSum
	if _, err := io.Copy(&sum, a.upload.reader(a.index)); err != nil {
		return nil, err
	}
	if uint64(sum.bytes) != want.Bytes || sum.checksum != want.Checksum {
		return nil, fmt.Errorf("the uploaded backup is %d bytes with checksum %08x, expected %d bytes with checksum %08x: verify the backup",
			sum.bytes, sum.checksum, want.Bytes, want.Checksum)
	}
	state := bufio.NewReaderSize(a.upload.reader(a.index), snapshotBufferBytes)
	at, _, err := readStateRecords(state)
	if err != nil {
		return nil, fmt.Errorf("the uploaded backup does not contain a valid snapshot: %w", err)
	}
	if at.Index != want.Index || at.Term != want.Term || at.Time != want.Time {
		return nil, fmt.Errorf("the uploaded state (entry %d) does not match the backup's metadata: verify the backup", at.Index)
	}
	return state, nil
}

// try restores the machine from state, and brings it back as a start would. A second applier does that, so that the
// replica's position, sessions and counters stay as they are.
func (j *setBackJob) try(state io.Reader, own raft.SnapshotMeta) error {
	a := j.a
	if err := a.restoreMachine(state, own.Index, []statemachine.Record{{Key: []byte{keyTrial}, Value: []byte{1}}}); err != nil {
		return fmt.Errorf("the state machine cannot restore the backup: %w", err)
	}
	again := newApplier(a.group, a.machine)
	again.upload.history = a.upload.history
	if err := (&restoreJob{a: again, snapshots: j.snapshots}).from(own); err != nil {
		return err
	}
	replay := &applyJob{a: again, log: j.log, from: own.Index + 1, to: a.index + 1}
	for !replay.Step() {
	}
	if replay.err == nil && (again.index != a.index || again.chain != a.chain) {
		return fmt.Errorf("log replay after the trial restore ended at entry %d with chain hash %016x; expected entry %d with chain hash %016x", again.index, again.chain, a.index, a.chain)
	}
	return replay.err
}

func (r *replica) finishSetBack(j *setBackJob) {
	if j.step.Op == wire.SetBackTry {
		r.setBack.trials--
	}
	if j.err != nil {
		r.failRead(j.err)
	}
}
