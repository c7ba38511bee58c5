package apply

import (
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// For a rollback, one server executes the entries of a backup on its own state machine, and then returns to its current
// state (design/backups.md#replays). Nothing here is replicated. The backup and the resulting state are temporary files,
// which belong to the open upload.

// replayGroup returns the group id under which the snapshot store keeps the temporary files of a replay. The separate
// id hides them from restores, transfers and compactions.
func replayGroup(group raft.GroupID) raft.GroupID { return ^group ^ 1<<61 }

// The snapshot indexes under which a replay stores the uploaded backup and the resulting state.
const (
	replayInputIndex  = 1
	replayResultIndex = 2
)

// replayReadBytes is the length of the parts in which a client reads the resulting state.
const replayReadBytes = 256 << 10

// replayFiles tracks the temporary files that a server uses to execute a backup's entries.
type replayFiles struct {
	used        bool                         // the snapshot store may contain temporary files of a replay
	input       persistentlog.SnapshotWriter // writes the uploaded backup; non-nil only while the backup is being received
	result      raft.SnapshotMeta
	gaps        Gaps
	dropped     map[string]uint64 // what result lacks; see DroppedFromBackup
	description []byte            // the encoded wire.RollbackState of result; nil until the entries have been executed
}

// DiscardReplay deletes the temporary files of a replay. The server calls it last when it closes.
func (a *Applier) DiscardReplay() {
	f := a.replay
	a.replay = (replayFiles{})
	if !f.used {
		return
	}
	// Ignore errors: a leftover file only wastes space. The next replay or the next start tries again.
	var ignored error
	defer panics.Recover(func() string { return "remove the files of a replay" }, &ignored)
	if f.input != nil {
		_ = f.input.Abort(false)
	}
	list, _ := a.snapshots.List(replayGroup(a.group))
	for _, meta := range list {
		_ = a.snapshots.Remove(meta)
	}
}

// runReplayStep performs RollbackCanReplay, RollbackStore, RollbackReplay or RollbackRead, and returns its encoded result.
func (a *Applier) runReplayStep(r RollbackRequest, failure *error) (result []byte, refused error) {
	defer panics.Recover(func() string { return "execute a backup's entries" }, failure)
	switch {
	case a.restoreErr != nil:
		return nil, StoppedError(a.restoreErr)
	case r.Step.Op == wire.RollbackCanReplay:
		_, refused = a.checkReplay(&r.Needs)
		result = wire.AppendRollbackResult(nil, 0)
	case a.upload.ID != r.Step.Upload && uint64(a.index) >= r.Step.Upload:
		return RollbackResult(a.answerClosedUpload(r.Step))
	case a.upload.ID != r.Step.Upload || !a.upload.pin.acquire(a.index):
		return nil, uploadBehindError(r.Step.Upload)
	default:
		defer a.upload.pin.release()
		result, refused = a.runUploadReplayStep(r, failure)
	}
	if refused != nil {
		return nil, fmt.Errorf("%w: %s", wire.ErrRollback, refused.Error())
	}
	return result, nil
}

func (a *Applier) runUploadReplayStep(r RollbackRequest, failure *error) ([]byte, error) {
	switch {
	case r.Step.Op == wire.RollbackStore:
		return RollbackResult(a.storeReplayPart(r))
	case r.Step.Op == wire.RollbackRead:
		return a.readReplayResult(r.Step.Offset)
	case a.replay.description != nil:
		return a.replay.description, nil
	}
	err := a.replayStoredBackup(r, failure)
	return a.replay.description, err
}

// checkReplay returns an error if this server cannot execute a backup's entries. If the backup begins at the empty
// state, checkReplay also returns the saved snapshot of that state.
func (a *Applier) checkReplay(needs *wire.ReplayNeeds) (empty []byte, err error) {
	if err := a.Refusal(); err != nil {
		return nil, err
	}
	if err := checkReplayApplication(a.machine, needs.Application, needs.ApplicationVersion); err != nil {
		return nil, err
	}
	if err := a.program.checkReplay(needs); err != nil {
		return nil, err
	}
	if !needs.Empty {
		return nil, nil
	}
	if empty, err = a.readEmptyState(); err != nil {
		return nil, fmt.Errorf("the backup begins at the empty state, which this server cannot restore: %w", err)
	}
	return empty, nil
}

// checkReplay returns an error if the program lacks a level or a version that a backup needs.
func (p *Program) checkReplay(needs *wire.ReplayNeeds) error {
	for _, version := range [...]uint64{needs.VersionMin, needs.VersionMax, needs.ActiveVersion()} {
		if err := p.checkRules(wire.UnpackVersion(version, p.VersionMax)); version != 0 && err != nil {
			return fmt.Errorf("the backup cannot be executed: %w", err)
		}
	}
	return nil
}

func (a *Applier) createReplayFile(index raft.Index) (persistentlog.SnapshotWriter, error) {
	a.replay.used = true
	return a.snapshots.Create(raft.SnapshotMeta{Group: replayGroup(a.group), Index: index, Term: a.term, Membership: a.membership.Membership})
}

// storeReplayPart appends a part to the stored backup, and returns the size so far. A part at offset 0 begins anew.
func (a *Applier) storeReplayPart(r RollbackRequest) (_ uint64, err error) {
	if r.Step.Offset == 0 {
		a.replay.used = true // Make DiscardReplay remove any files that a crash has left.
		a.DiscardReplay()
		if a.replay.input, err = a.createReplayFile(replayInputIndex); err != nil {
			a.replay.input = nil
			return 0, err
		}
	}
	file := a.replay.input
	if file == nil {
		return 0, errReplayLost
	}
	if uint64(file.Offset()) == r.Step.Offset {
		if _, err := r.Limit(file).Write(r.Step.Data); err != nil {
			return 0, fmt.Errorf("cannot store the backup: %w", err)
		}
	}
	return uint64(file.Offset()), nil
}

var errReplayLost = errors.New("this server does not have the backup, probably because it was restarted: repeat the rollback")

func (a *Applier) readReplayResult(offset uint64) ([]byte, error) {
	meta := a.replay.result
	if a.replay.description == nil {
		return nil, errReplayLost
	}
	offset = min(offset, uint64(meta.Size))
	part := make([]byte, min(replayReadBytes, uint64(meta.Size)-offset))
	if _, err := (storedFile{a.snapshots, meta}).ReadAt(part, int64(offset)); err != nil && len(part) > 0 {
		return nil, err
	}
	return wire.EncodeClientValue(part)
}

// replayStoredBackup executes the stored backup, and then restores the machine's previous state. If it sets *failure, the
// state machine is unusable.
func (a *Applier) replayStoredBackup(r RollbackRequest, failure *error) (refused error) {
	input := a.replay.input
	if input == nil || uint64(input.Offset()) != r.Step.Offset {
		return errReplayLost
	}
	a.replay.input = nil
	meta, err := input.Commit()
	if err != nil {
		return fmt.Errorf("cannot store the backup: %w", err)
	}
	defer func() { _ = a.snapshots.Remove(meta) }() // If this fails, DiscardReplay tries again.
	source := storedFile{a.snapshots, meta}
	needs, err := a.scanBackup(source)
	if err != nil {
		return err
	}
	empty, err := a.checkReplay(needs)
	if err != nil {
		return err
	}
	own, err := a.verifyCurrentState(r.Snapshot)
	if err != nil {
		return err
	}
	emptied := &emptying{empty: empty, hasConsent: r.State.AcceptLoss}
	err = a.replaceState("execute a backup's entries", func() (err error) {
		refused, err = a.replayAndReturn(source, emptied, own, r)
		return err
	})
	if err != nil {
		*failure = fmt.Errorf("executing the entries of a backup failed (no data was changed); start this server again: %w", err)
	}
	return refused
}

// replayAndReturn executes a backup, saves the result, and returns to the current state, whose snapshot is own.
func (a *Applier) replayAndReturn(source io.ReaderAt, emptied *emptying, own raft.SnapshotMeta, r RollbackRequest) (refused, failure error) {
	replayer, err := a.executeBackup(source, emptied, !r.State.AcceptLoss)
	if err == nil && !r.State.AcceptLoss {
		refused = replayer.refuseLoss()
	}
	if err == nil && refused == nil {
		refused = a.saveReplayResult(replayer, r.Limit)
		err = emptied.confirm(replayer)
	}
	switch {
	case errors.Is(err, errNotEmptied), errors.Is(err, errMayMerge):
		a.DiscardReplay()
		if failure := a.rebuildCurrentState(own); failure != nil {
			return err, errors.Join(err, failure)
		}
		if errors.Is(err, errMayMerge) {
			return a.checkUndoneAfterSuspicion(emptied.before, emptied.after, emptied.fingerprint(a))
		}
		return err, emptied.checkUndone(a)
	case errors.Is(err, errVersionRetired), errors.Is(err, wire.ErrLacksFill):
		// Refuse the request but keep the replica running, because the unsupported entry or state has not harmed the machine.
		refused = err
	case err != nil:
		return refused, err
	}
	a.replay.gaps.MaybeNotEmpty = emptied.suspect && refused == nil
	return refused, a.rebuildCurrentState(own)
}

// scanBackup reads a whole backup, so that damage is found before the state machine is changed.
func (a *Applier) scanBackup(file io.ReaderAt) (*wire.ReplayNeeds, error) {
	r, err := readBackupAt(file)
	if err != nil {
		return nil, err
	}
	needs := &wire.ReplayNeeds{Application: r.Info().Application, ApplicationVersion: r.Info().Version}
	head, err := io.ReadAll(io.LimitReader(r, wire.AppliedBytesMax))
	needs.Start(head)
	for err == nil && a.ctx.Err() == nil {
		var b raft.Block
		if b, err = r.Next(); errors.Is(err, io.EOF) {
			return needs, nil
		} else if err == nil && b.Kind() > raft.KindUpgrade {
			err = fmt.Errorf("entry %d has the unknown kind %s: upgrade this server", b.First(), b.Kind())
		} else if err == nil {
			err = needs.Add(b)
		}
	}
	return nil, errors.Join(err, a.ctx.Err())
}

// executeBackup brings the machine to the state after a backup's last entry. A second Applier does that, with the
// backup's own sessions, limits, rules and cluster time, so that each entry has its original effect.
func (a *Applier) executeBackup(file io.ReaderAt, emptied *emptying, compares bool) (*Applier, error) {
	r, err := readBackupAt(file)
	if err != nil {
		return nil, err
	}
	replayer := New(a.ctx, Config{Group: a.group, Machine: a.machine})
	replayer.upload.history = backupHistory(file)
	if a.durable != nil {
		replayer.durable = markedDurable{a.durable}
	}
	if r.Info().Snapshot.Index == 0 {
		if err := emptied.run(replayer); err != nil {
			return nil, err
		}
		if a.hollow.watching.Load() {
			replayer.guardReplay()
		}
	}
	return replayer, replayer.executeBackupUntil(r, r.Info().Last, compares)
}

// saveReplayResult writes the replayer's state to a file. After an error the state machine is still usable.
func (a *Applier) saveReplayResult(replayer *Applier, limit func(io.Writer) io.Writer) error {
	if replayer.awaitsFirstVersion() {
		return errNoStateYet(replayer.index)
	}
	file, err := a.createReplayFile(replayResultIndex)
	if err != nil {
		return err
	}
	a.replay.result, err = WriteAndCommit(file, func() error { return replayer.writeState(limit(file)) })
	if err != nil {
		return fmt.Errorf("cannot save the state after the backup's entries: %w", err)
	}
	state := wire.RollbackState{
		Index: uint64(replayer.index), Term: uint64(replayer.term), Time: replayer.clusterTime,
		Bytes: uint64(a.replay.result.Size), Checksum: a.replay.result.Checksum,
	}
	if rules := replayer.Rules(); rules.Finalized() {
		state.Version = rules.PackedVersion()
	}
	a.replay.gaps, a.replay.dropped = replayer.Gaps(), replayer.DroppedFromBackup()
	a.replay.description, err = wire.EncodeClientValue(state)
	return err
}

// storedFile reads a file of the snapshot store. It opens the file for each call, so its readers need no Close.
type storedFile struct {
	snapshots persistentlog.Snapshots
	meta      raft.SnapshotMeta
}

// ReadAt implements io.ReaderAt.
func (f storedFile) ReadAt(p []byte, offset int64) (int, error) {
	if offset >= f.meta.Size {
		return 0, io.EOF
	}
	file, err := f.snapshots.Open(f.meta, offset)
	if err != nil {
		return 0, err
	}
	n, err := io.ReadFull(file, p[:min(int64(len(p)), f.meta.Size-offset)])
	if err = errors.Join(err, file.Close()); err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// markedDurable wraps a durable machine while it temporarily holds the state of a backup. It stores no server record except
// keyTrial. After a crash, the server sees that marker and restores its own snapshot instead of using the backup's state.
type markedDurable struct{ statemachine.Durable }

// RestoreDurable implements statemachine.Durable.
func (m markedDurable) RestoreDurable(state io.Reader, index uint64, _ []statemachine.Record) error {
	return m.Durable.RestoreDurable(state, index, []statemachine.Record{{Key: []byte{keyTrial}, Value: []byte{1}}})
}

// ApplyDurable implements statemachine.Durable.
func (m markedDurable) ApplyDurable(entries []statemachine.Entry, results [][]byte, through uint64, changes func() []statemachine.Record) error {
	return m.Durable.ApplyDurable(entries, results, through, func() []statemachine.Record {
		changes() // this caches the results in their sessions
		return nil
	})
}
