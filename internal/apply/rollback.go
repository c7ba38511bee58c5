package apply

import (
	"bufio"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// applyRollbackEntry executes one step of a rollback. The outcome depends only on the earlier entries.
func (a *Applier) applyRollbackEntry(b raft.Block, i raft.Index, body []byte, done *Waiter) error {
	var result uint64
	var refused error
	s, err := a.decodeAndFinishUpload(b, i, body)
	if err != nil {
		failWithUnknownOutcome(done, err)
		return fmt.Errorf("entry %d: %w", i, err)
	}
	switch u := a.upload.Upload; {
	case s.Op == wire.RollbackBegin && u.ID == 0:
		result = uint64(i)
		a.storeUpload(wire.Upload{ID: result, Token: s.Hash, Time: b.Time(), Began: b.Time()})
	case s.Op == wire.RollbackBegin && s.Hash == u.Token:
		result = u.ID
	case s.Op == wire.RollbackBegin:
		refused = UploadOpenError(u.ID)
	case s.Op == wire.RollbackCancel && (s.Upload == u.ID || s.Upload == 0):
		a.storeUpload(wire.Upload{})
	case u.ID == 0 || s.Upload != u.ID:
		result, refused = a.answerClosedUpload(s)
	case s.Op == wire.RollbackPart:
		addPart(&u, b, s)
		u.Time, result = b.Time(), u.Bytes
		a.storeUpload(u)
	default:
		refused = fmt.Errorf("%w: backup upload %d cannot be applied because no server has verified it with a trial restore", wire.ErrRollback, u.ID)
	}
	a.advanceTo(b, i)
	if done != nil {
		done.Complete(RollbackResult(result, refused))
	}
	return nil
}

// RollbackResult encodes the outcome of a rollback step for the client.
func RollbackResult(result uint64, refused error) ([]byte, error) {
	if refused != nil {
		return nil, refused
	}
	return wire.AppendRollbackResult(nil, result), nil
}

// UploadOpenError returns the error for a rollback that is refused because the upload with the given id is open.
func UploadOpenError(id uint64) error {
	return fmt.Errorf("%w: another rollback is in progress (started at entry %d); if its client has exited, that rollback is cancelled automatically after %v",
		wire.ErrRollback, id, wire.UploadIdle)
}

// answerClosedUpload returns the outcome of a step whose upload is not open. A finished upload leaves a session with
// the upload's id, so that a retry of the final step gets the same result.
func (a *Applier) answerClosedUpload(s wire.Rollback) (uint64, error) {
	if receipt, ok := a.sessions.byID[s.Upload]; ok && s.Op == wire.RollbackFinish {
		return receipt.UsedIndex, nil
	}
	return 0, fmt.Errorf("%w: backup upload %d is not open: it was completed or cancelled, was idle for %v, or took longer than %v",
		wire.ErrRollback, s.Upload, wire.UploadIdle, wire.UploadLifetime)
}

// decodeAndFinishUpload decodes a rollback step. If the step finishes the open upload, it also replaces the state.
func (a *Applier) decodeAndFinishUpload(b raft.Block, i raft.Index, body []byte) (s wire.Rollback, err error) {
	defer panics.Recover(func() string { return "roll back" }, &err) // Recover here, so that the caller can still complete the entry's waiter.
	if s, err = wire.DecodeRollback(body); err != nil {
		return s, err
	}
	if s.Op > wire.RollbackCancel {
		return s, fmt.Errorf("%w: set_back step %s is not valid in a log entry", wire.ErrMalformed, s.Op)
	}
	u := a.upload.Upload
	if s.Op != wire.RollbackFinish || s.Upload != u.ID || s.Hash != u.Hash || u.Bytes == 0 {
		return s, nil
	}
	if err := a.flushBatch(); err != nil {
		return s, err
	}
	if !a.upload.pin.acquire(a.index) {
		return s, errSuperseded
	}
	defer a.upload.pin.release()
	if _, err := io.Copy(io.Discard, a.upload.newReader(a.index)); err != nil {
		return s, err
	}
	state := bufio.NewReaderSize(CancellableReader{a.ctx, a.upload.newReader(a.index)}, BufferBytes)
	backup, _, err := ReadHeader(state)
	if err != nil {
		return s, err
	}
	to := a.Rules()
	to.Initial = wire.InitialAbsent
	from, err := restoreRules(backup.ActiveRules(), to)
	if err != nil {
		return s, err
	}
	return s, a.replaceState("restore", func() error {
		a.markEntry(i)
		a.secureFeedMarks()
		a.advanceTo(b, i)
		a.restoreTrust(wire.Trust{Build: a.seals.standing.Trust.Build, Overruled: a.seals.standing.Trust.Overruled}, i-1)
		a.seals.noteChange(i)
		receipt := []SessionImage{{Session: wire.Session{ID: u.ID, Floor: 1, UsedIndex: uint64(i), UsedTime: a.clusterTime}}}
		at := a.stampedRecord()
		at.Rules = from
		records := encodeRecords(at, receipt)
		// Record that a migration is due. A durable machine runs it in a second transaction, which a crash must not
		// skip.
		if !from.Equal(to) {
			records = append(records, statemachine.Record{Key: []byte{keyMigration}, Value: wire.AppendRules(nil, to)})
		}
		if err := a.restoreMachine(state, from, i, records); err != nil {
			return err
		}
		a.hollow.trust()
		a.forgetEarlyWrites()
		a.noteDroppedByRollback()
		a.recordChanges.records = nil // Drop the pending changes: the restore has replaced their records.
		a.sessions.restore(receipt)
		a.upload.lastRollback.Store(uint64(i)) // Whoever sees that the upload has closed must also see why.
		a.setUpload(wire.Upload{})
		if !from.Equal(to) {
			return a.finishMigration(from, to)
		}
		a.setRules(to)
		a.publishApplied()
		return nil
	})
}

func (a *Applier) setUpload(u wire.Upload) {
	if u.ID != a.upload.ID {
		a.DiscardReplay()
	}
	a.upload.Upload = u
	a.upload.openID.Store(u.ID)
}

// storeUpload is like setUpload, but also records the change for a durable machine.
func (a *Applier) storeUpload(u wire.Upload) {
	a.setUpload(u)
	switch {
	case a.durable == nil:
	case u.ID == 0:
		a.recordChanges.put([]byte{keyUpload}, nil)
	default:
		a.recordChanges.put([]byte{keyUpload}, wire.AppendUpload(nil, u))
	}
}

// expiryTime returns the cluster time at which the open upload expires.
func (u *uploadState) expiryTime() int64 {
	return min(u.Time+int64(wire.UploadIdle), u.Began+int64(wire.UploadLifetime))
}

// takeUploadRecords separates the upload record and the trial marker from a durable machine's other records.
func takeUploadRecords(all []statemachine.Record) (rest []statemachine.Record, u wire.Upload, trial bool, err error) {
	for _, r := range all {
		switch string(r.Key) {
		case string(keyTrial):
			trial = true
		case string(keyUpload):
			u, err = wire.DecodeUpload(r.Value)
		default:
			rest = append(rest, r)
		}
	}
	return rest, u, trial, err
}

// RollbackRequest is a step of a rollback that is not written to the log: a trial restore, a step of a replay, or a
// step for a closed upload.
type RollbackRequest struct {
	Step     wire.Rollback
	State    wire.RollbackState // the client's description of the uploaded state
	Snapshot raft.Index         // index of the newest local snapshot, which is used to undo a trial restore
	Needs    wire.ReplayNeeds   // what a server needs to execute the backup's entries, according to the client
	// Limit wraps the writers of temporary files, so that they fail before the disk is full.
	Limit func(io.Writer) io.Writer
}

// AnswerRollback performs a request and passes the outcome to done. After an error the replica must stop.
func (a *Applier) AnswerRollback(r RollbackRequest, done Completion) (err error) {
	defer panics.Recover(func() string { return "a Completion" }, &err)
	var result []byte
	var refused error
	if r.Step.Op >= wire.RollbackCanReplay {
		result, refused = a.runReplayStep(r, &err)
	} else {
		result, refused = RollbackResult(a.runRollbackRequest(r, &err))
	}
	if err != nil {
		result, refused = nil, StoppedError(err)
	}
	done.Complete(result, refused)
	return err
}

func uploadBehindError(id uint64) error {
	return fmt.Errorf("%w: this server has not yet applied all log entries of backup upload %d", wire.ErrBusy, id)
}

func (a *Applier) runRollbackRequest(r RollbackRequest, failure *error) (result uint64, refused error) {
	defer panics.Recover(func() string { return "try a backup" }, failure)
	u := a.upload.Upload
	switch {
	case a.restoreErr != nil:
		return 0, StoppedError(a.restoreErr)
	case u.ID != r.Step.Upload && uint64(a.index) >= r.Step.Upload:
		return a.answerClosedUpload(r.Step)
	case u.ID != r.Step.Upload || r.Step.Op != wire.RollbackTry || u.Bytes < r.State.Bytes || !a.upload.pin.acquire(a.index):
		return 0, uploadBehindError(r.Step.Upload)
	}
	defer a.upload.pin.release()
	own, err := a.verifyCurrentState(r.Snapshot)
	var state io.Reader
	var rules wire.Rules
	if err == nil {
		state, rules, err = a.openVerifiedUpload(r.State)
	}
	if err != nil {
		return 0, fmt.Errorf("%w: %w", wire.ErrRollback, err)
	}
	err = a.replaceState("restore", func() (err error) {
		refused, err = a.runTrialRestore(state, rules, own, r.State)
		return err
	})
	if err != nil {
		*failure = fmt.Errorf("the trial restore of a backup failed (no data was changed); start this server again: %w", err)
	}
	if refused != nil {
		return 0, fmt.Errorf("%w: %w", wire.ErrRollback, refused)
	}
	return u.Hash, nil
}

// verifyCurrentState checks that the current state can be rebuilt after a trial restore. It reads the snapshot at index
// and the log after it, and returns that snapshot.
func (a *Applier) verifyCurrentState(index raft.Index) (raft.SnapshotMeta, error) {
	list, err := a.snapshots.List(a.group)
	for _, meta := range list {
		if meta.Index == index {
			err := VerifySnapshot(a.ctx, a.snapshots, meta)
			next := a.upload.history(meta.Index+1, a.index+1)
			for b := (raft.Block{}); err == nil && b.Next() <= a.index; {
				b, err = next()
			}
			return meta, err
		}
	}
	return raft.SnapshotMeta{}, errors.Join(errors.New("a trial restore needs a snapshot of this server's current state: take a snapshot before uploading the backup"), err)
}

// openVerifiedUpload checks the upload against the client's description, and returns a reader for the machine's state
// and the rules of that state.
func (a *Applier) openVerifiedUpload(want wire.RollbackState) (_ io.Reader, rules wire.Rules, _ error) {
	var sum checksumWriter
	if _, err := io.Copy(&sum, a.upload.newReader(a.index)); err != nil {
		return nil, rules, err
	}
	if uint64(sum.bytes) != want.Bytes || sum.checksum != want.Checksum {
		return nil, rules, fmt.Errorf("the uploaded backup is %d bytes with checksum %08x, expected %d bytes with checksum %08x: verify the backup",
			sum.bytes, sum.checksum, want.Bytes, want.Checksum)
	}
	state := bufio.NewReaderSize(CancellableReader{a.ctx, a.upload.newReader(a.index)}, BufferBytes)
	at, _, err := ReadHeader(state)
	if err != nil {
		return nil, rules, fmt.Errorf("the uploaded backup does not contain a valid snapshot: %w", err)
	}
	if at.Index != want.Index || at.Term != want.Term || at.Time != want.Time {
		return nil, rules, fmt.Errorf("the uploaded state (entry %d) does not match the backup's metadata: verify the backup", at.Index)
	}
	rules = at.ActiveRules()
	if err := a.program.checkRules(rules); err != nil {
		return nil, rules, fmt.Errorf("this server cannot restore the backup: %w", err)
	}
	rules, err = restoreRules(rules, a.Rules())
	return state, rules, err
}

// runTrialRestore restores the machine from the uploaded state, and then rebuilds the current state.
func (a *Applier) runTrialRestore(state io.Reader, rules wire.Rules, own raft.SnapshotMeta, wanted wire.RollbackState) (refused, failure error) {
	check := a.beginTrialCheck(wanted, own)
	switch err := a.restoreMachine(state, rules, own.Index, []statemachine.Record{{Key: []byte{keyTrial}, Value: []byte{1}}}); {
	case errors.Is(err, wire.ErrLacksFill):
		return err, a.rebuildCurrentState(own)
	case err != nil:
		return nil, fmt.Errorf("the state machine cannot restore the backup: %w", err)
	}
	if refused = check.refusal(a); refused == nil {
		if err := a.runTrialMigration(rules, own.Index); err != nil {
			return nil, fmt.Errorf("the state machine cannot migrate the backup: %w", err)
		}
	}
	if err := a.rebuildCurrentState(own); err != nil || !errors.Is(refused, errMayMerge) {
		return refused, err
	}
	return a.checkUndoneAfterSuspicion(check.before, check.after, a.fingerprint(int64(wanted.Bytes)))
}

// rebuildCurrentState restores the snapshot own, and executes the log after it. A second Applier does that, so that
// this one keeps its position, sessions and counters.
func (a *Applier) rebuildCurrentState(own raft.SnapshotMeta) error {
	rebuilder := New(a.ctx, Config{Group: a.group, Machine: a.machine, Log: a.log, Snapshots: a.snapshots})
	rebuilder.feed.stamp, rebuilder.feed.offered = a.feed.stamp, a.feed.stamp
	if err := rebuilder.restoreFile(own); err != nil {
		return err
	}
	replay := &Batch{From: own.Index + 1, To: a.index + 1}
	for done := false; !done; {
		var err error
		if done, err = rebuilder.Execute(replay); err != nil {
			return err
		}
	}
	if rebuilder.index != a.index || rebuilder.chain != a.chain {
		return fmt.Errorf("log replay after the trial restore ended at entry %d with chain hash %016x; expected entry %d with chain hash %016x", rebuilder.index, rebuilder.chain, a.index, a.chain)
	}
	return nil
}

// runTrialMigration migrates the state of a trial restore to the group's rules. A durable machine commits the migration
// at the given index, and keeps its keyTrial marker.
func (a *Applier) runTrialMigration(from wire.Rules, index raft.Index) error {
	if from.Equal(a.Rules()) {
		return nil
	}
	defer PinThread(a.durable)()
	if err := a.program.migrate(from, a.Rules(), a.lastEntry()); err != nil || a.durable == nil {
		return err
	}
	return a.durable.ApplyDurable(nil, nil, uint64(index), func() []statemachine.Record { return nil })
}

// OpenUpload returns the id of the backup upload in progress, or 0. It is safe for concurrent use.
func (a *Applier) OpenUpload() uint64 { return a.upload.openID.Load() }

// LastRollback returns the latest entry that has rolled the state back since New, or 0. It is safe for concurrent use.
func (a *Applier) LastRollback() raft.Index { return raft.Index(a.upload.lastRollback.Load()) }
