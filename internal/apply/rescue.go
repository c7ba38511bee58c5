package apply

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Loaded passes the result of Durable.Load from Rescue to the Start that follows with the same machine. A program may open
// and lock its database in Load, so a start must call it only once.
type Loaded struct {
	machine statemachine.Durable // nil if there is no result
	index   uint64
	records []statemachine.Record
}

// LoadedSlot is embedded in server.GroupOptions, which thus carry a Loaded without an exported name.
type LoadedSlot struct{ loaded *Loaded }

func (s *LoadedSlot) slot() *LoadedSlot { return s }

type groupOptions interface{ slot() *LoadedSlot }

// SetLoaded stores l in a *server.GroupOptions.
func SetLoaded(g groupOptions, l *Loaded) { g.slot().loaded = l }

// LoadedOf returns what SetLoaded has stored, or nil.
func LoadedOf(g groupOptions) *Loaded { return g.slot().loaded }

// isOf is false if the program has wrapped or replaced its machine while it tuned the server's options.
func (l *Loaded) isOf(m statemachine.Durable) bool {
	return reflect.TypeOf(m) == reflect.TypeOf(l.machine) && (!reflect.ValueOf(m).Comparable() || m == l.machine)
}

// load returns the result that l holds, and forgets it. If there is none, it calls Load and holds that result. l may be nil.
func (l *Loaded) load(m statemachine.Durable) (index uint64, records []statemachine.Record, err error) {
	switch {
	case l == nil:
		return m.Load()
	case l.isOf(m):
		index, records = l.index, l.records
		*l = Loaded{}
	default:
		index, records, err = m.Load()
		if err == nil {
			*l = Loaded{m, index, records}
		}
	}
	return index, records, err
}

// Rescue writes the state that a durable machine has stored to a file of the RecoveryGroup, unless an intact one exists
// (design/storage.md#rescue). It returns the state's last entry, or 0 if the machine has none. No replica may be using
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
	a.setFirstLimits(limits)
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
	return WriteAndCommit(file, func() error { return image.Write(a.ctx, limit(file)) })
}
