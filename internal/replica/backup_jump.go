package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// jumpWork is the part of a RestoreJob that prepares the jump of a restored store to a new term and index (see
// restore.PendingJump).
type jumpWork struct {
	ctx       context.Context
	snapshots persistentlog.Snapshots
	space     *DiskSpace
	group     raft.GroupID
	index     raft.Index
	log       persistentlog.PersistentLog
	records   persistentlog.Records // may be nil
	record    sealRecord            // its Finding is set if the restored state may be wrong

	snapshot   raft.SnapshotMeta // the durable snapshot at the new index
	machineErr error             // why the state machine could not produce that snapshot
	gaps       apply.Gaps
	dropped    map[string]uint64 // what the program has left out; see apply.Applier.DroppedFromBackup
}

// newJumpWork returns the work that prepares a restored store's jump, or nil if no jump is due.
func (r *Replica) newJumpWork(s raft.State) *jumpWork {
	index := restore.PendingJump(s)
	isBootstrapped := r.bootstrap != nil && r.bootstrap.Complete
	if index == 0 || !r.isOnlyVoter() || !isBootstrapped {
		return nil
	}
	return &jumpWork{
		ctx: r.ctx, snapshots: r.shared.options.Snapshots, space: r.shared.Space, group: r.group.ID, index: index,
		log: r.shared.options.Log, records: r.shared.records(), record: sealRecord{Store: r.checks.self.Store},
	}
}

// run executes the log, and writes the snapshot at the new index. After an error the replica must stop.
func (w *jumpWork) run(a *apply.Applier, stored apply.Stored) (err error) {
	defer panics.Recover(func() string { return "take the first snapshot of the restored group" }, &err)
	w.dropped = a.DroppedFromBackup()
	if err := w.reuseSnapshot(); err != nil || !w.snapshot.IsZero() {
		return err
	}
	if err := w.execute(a, stored); err != nil {
		return err
	}
	w.gaps, w.dropped = a.Gaps(), a.DroppedFromBackup()
	if err := w.storeFinding(a.Standing().Passed); err != nil {
		return fmt.Errorf("cannot record that the restored state may be wrong: %w", err)
	}
	image, err := a.CaptureAtJump(w.index, stored.Bootstrap.Membership)
	if err != nil {
		w.machineErr = err
		return nil
	}
	defer func() { _ = image.Close() }() // the snapshot is either durable or abandoned, so a failure loses nothing
	if err := w.write(image); err != nil {
		return fmt.Errorf("cannot write the first snapshot of the restored group: %w", err)
	}
	if w.machineErr == nil {
		a.KeepStateFor(w.snapshot)
	}
	return nil
}

// execute executes the backup's entries, and compares their last seal.
func (w *jumpWork) execute(a *apply.Applier, stored apply.Stored) error {
	marks, err := apply.LastMarks(w.log, w.group, a.Applied()+1, stored.Next, stored.Next)
	if err != nil {
		return err
	}
	executeTo := func(to raft.Index) (err error) {
		batch := &apply.Batch{From: a.Applied() + 1, To: to, Bootstrap: stored.Bootstrap}
		for done := false; !done && err == nil; {
			done, err = a.Execute(batch)
		}
		return cmp.Or(err, batch.Retired) // As the only voter, this server cannot fetch a later snapshot.
	}
	for _, m := range slices.Backward(marks) {
		if m.Seal != nil && m.Seal.Hash.Index > a.Applied() {
			if err := executeTo(m.Seal.Hash.Index + 1); err != nil {
				return err
			}
			a.Observe(true)
			break
		}
	}
	return executeTo(stored.Next)
}

// storeFinding records why the restored state may be wrong. That must precede the snapshot, after which no start executes the
// entries again.
func (w *jumpWork) storeFinding(passed *apply.PassedSeal) error {
	found := finding{Kind: findingProgram, Index: untilDismissal}
	switch lost := apply.DescribeDroppedData(w.dropped); {
	case passed != nil && passed.Verdict != seal.Equal:
		found.Text = fmt.Sprintf("this program (build %016x) executes the backup's entries up to %d differently from the program that wrote "+
			"them (build %016x): restore the backup to a new cluster with that program", passed.Own.Build, passed.Own.Index, passed.Seal.Hash.Build)
		if passed.Verdict == seal.Unclear {
			found.Kind = findingDoubt
		}
	case lost != "":
		found.Text = "the restore has lost the data in " + lost + ", which this program drops: restore the backup to a new cluster with a " +
			"release that still has that data"
	default:
		return nil
	}
	found.Text += "; " + dismissAdvice
	w.record.Finding = found
	encoded, err := wire.EncodeClientValue(w.record)
	if err != nil || w.records == nil {
		return err
	}
	return w.records.WriteRecord(w.group, sealRecordName, encoded)
}

// reuseSnapshot sets w.snapshot if an earlier, interrupted start has already written the snapshot at the new index. It
// removes that file if it is damaged.
func (w *jumpWork) reuseSnapshot() error {
	list, _ := w.snapshots.List(w.group) // ignore the error: it only reports unusable files, which List omits
	for _, meta := range list {
		if meta.Index != w.index {
			continue
		}
		err := apply.VerifySnapshot(w.ctx, w.snapshots, meta)
		if err == nil {
			w.snapshot = meta
			return nil
		}
		if !errors.Is(err, persistentlog.ErrDamaged) {
			return err
		}
		if err := w.snapshots.Remove(meta); err != nil {
			return err
		}
	}
	return nil
}

// write stores image as a snapshot file, and sets w.snapshot. It records a failure of the state machine in
// w.machineErr, and returns an error only if the disk fails or the job is cancelled.
func (w *jumpWork) write(image *apply.Image) (err error) {
	file, err := w.snapshots.Create(image.Meta)
	if err != nil {
		return err
	}
	committed := false
	defer func() {
		if !committed {
			err = errors.Join(err, file.Abort(false))
		}
	}()
	to := &errorKeepingWriter{to: spaceLimitedWriter{file, w.space}}
	if w.machineErr = image.Write(w.ctx, to); w.machineErr != nil || to.err != nil {
		return errors.Join(to.err, context.Cause(w.ctx))
	}
	committed = true
	w.snapshot, err = file.Commit()
	return err
}

// errorKeepingWriter records write errors, so that a disk failure can be distinguished from a state machine failure.
type errorKeepingWriter struct {
	to  io.Writer
	err error
}

// Write implements io.Writer.
func (w *errorKeepingWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	if err != nil {
		w.err = err
	}
	return n, err
}

// installJump installs the snapshot at the new index as if it had been fetched, and returns true. The Node starts no
// election until that snapshot is restored.
//
// If the state machine cannot take a snapshot, the group continues at the backup's index and installJump reports a problem and
// returns false. The backup may be the only copy of the data, and a command may be needed to make its state encodable again.
func (r *Replica) installJump(now time.Duration, w *jumpWork) bool {
	if w.record.Finding.Kind != 0 {
		r.findings.set(w.record.Finding)
	}
	r.findings.reportBackup(w.gaps)
	r.reportDroppedData(w.dropped)
	if w.machineErr != nil {
		err := fmt.Errorf("group %d continues at the index of its backup, because its state machine cannot take a snapshot: "+
			"do not use indexes as fencing tokens until you have restored the group again from a new backup: %w", w.group, w.machineErr)
		r.setProblem(fmt.Sprintf("jump %d", w.group), err)
		r.emitEvent(Event{Kind: EventProblem, Err: err})
		return false
	}
	installed := false
	r.applier.ReplaceLog(w.index, func() bool {
		installed = r.node.Installed(now, w.snapshot)
		return installed
	})
	if !installed {
		r.fail(fmt.Errorf("cannot install the first snapshot of the restored group, at %d", w.index))
	}
	return true
}
