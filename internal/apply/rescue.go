package apply

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Rescue writes the state that a durable machine has stored to a file of the RecoveryGroup, unless an intact one exists
// (design/snapshots.md#rescue). It returns the state's last entry, or 0 if the machine has none. No replica may be using
// the machine. c.Log may be nil or damaged. limit wraps the file's writer.
func Rescue(ctx context.Context, c Config, limits raft.GroupLimits, limit func(io.Writer) io.Writer) (_ raft.Index, err error) {
	defer panics.Recover(func() string { return "save the stored state" }, &err)
	a := New(ctx, c)
	if err := a.adoptWithoutLog(limits); err != nil || a.index == 0 {
		return 0, err
	}
	if a.log != nil {
		if blocks, err := a.log.Blocks(a.group, a.index, a.index+1, 1); err == nil && blocks[0].ChainAfter() != a.chain {
			return 0, fmt.Errorf("the state machine's storage belongs to a different log: they differ at entry %d or earlier", a.index)
		}
	}
	older, _ := a.snapshots.List(RecoveryGroup(a.group)) // The error describes files that are of no use.
	for _, meta := range older {
		if meta.Index == a.index && meta.Chain == a.chain && VerifySnapshot(ctx, a.snapshots, meta) == nil {
			return a.index, nil
		}
	}
	written, err := a.writeRecoveryFile(limit)
	if err != nil {
		return 0, err
	}
	for _, meta := range older {
		if meta.Index <= written.Index && !meta.Same(written) {
			err = errors.Join(err, a.snapshots.Remove(meta))
		}
	}
	return a.index, err
}

// adoptWithoutLog is like Start, but takes only the machine's own state, and never changes it.
func (a *Applier) adoptWithoutLog(limits raft.GroupLimits) error {
	if err := errors.Join(a.program.Validate(), a.program.AnnounceEmpty()); err != nil {
		return err
	}
	// An empty log at the highest index has nothing to compare with the state.
	s := &startup{a: a, Stored: Stored{First: math.MaxUint64, Next: math.MaxUint64}}
	stored, err := s.loadMachine()
	switch {
	case err != nil:
		return err
	case s.hasTrialState || stored != nil && !stored.target.Equal(stored.rules):
		return errors.New("the state machine's storage is in the middle of a rollback: use another server, or the backup of that rollback")
	case stored == nil:
		return nil
	}
	a.sessions.limits = LimitsWithDefaults(limits)
	return s.adoptStoredState(stored)
}

func (a *Applier) writeRecoveryFile(limit func(io.Writer) io.Writer) (_ raft.SnapshotMeta, err error) {
	image, err := a.CaptureWithoutUpload()
	if err != nil {
		return raft.SnapshotMeta{}, err
	}
	defer func() { err = errors.Join(err, image.Close()) }()
	image.Meta.Group = RecoveryGroup(a.group)
	var file persistentlog.SnapshotWriter
	if file, err = a.snapshots.Create(image.Meta); err != nil {
		return raft.SnapshotMeta{}, err
	}
	written := false
	defer func() { // The machine may also panic.
		if !written {
			err = errors.Join(err, file.Abort(false))
		}
	}()
	if err := image.Write(a.ctx, limit(file)); err != nil {
		return raft.SnapshotMeta{}, err
	}
	written = true
	return file.Commit()
}
