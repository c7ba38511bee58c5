package apply

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/text/smallfile"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// The entries of a backup may begin at the empty state. A running server cannot create an empty state machine, so it
// keeps a snapshot of the empty state machine that it started with (design/backups.md#empty-state).

// emptyStateRecord names the record that holds the snapshot of the empty state. Its value is the emptyStateKey, a byte
// that is 1 if the state fits into a record, and the state machine's bytes.
const emptyStateRecord = "empty_state"

// emptyStatePanicRecord names the record that holds the text of a panic during a snapshot of the empty state. If it
// exists, later starts skip that snapshot, because the panic may leave a lock held until the process ends
// (design/backups.md#empty-state).
const emptyStatePanicRecord = "empty_state_panic"

// RecordEmptyStatePanic records that the snapshot of the empty state has panicked, if the store can keep records.
func RecordEmptyStatePanic(snapshots persistentlog.Snapshots, group raft.GroupID, cause error) error {
	records, ok := snapshots.(persistentlog.Records)
	if !ok {
		return nil
	}
	if err := records.WriteRecord(group, emptyStatePanicRecord, []byte(smallfile.FirstLine(cause.Error(), 1000))); err != nil {
		return fmt.Errorf("cannot record the panic, so the next start repeats the snapshot: %s", err.Error())
	}
	return nil
}

// RecordedEmptyStatePanic returns an error that describes the panic saved by RecordEmptyStatePanic, or nil.
func RecordedEmptyStatePanic(snapshots persistentlog.Snapshots, group raft.GroupID) error {
	records, ok := snapshots.(persistentlog.Records)
	if !ok {
		return nil
	}
	text, err := records.ReadRecord(group, emptyStatePanicRecord)
	if err != nil { // Treat an unreadable record as absent. If the snapshot panics again, the record is written again.
		return nil //nolint:nilerr // See above.
	}
	return fmt.Errorf("a snapshot of the empty state has panicked (%s); after fixing Snapshot, delete snapshots/%016x/%s-* "+
		"in the data directory, and restart the server", text, uint64(group), emptyStatePanicRecord)
}

// emptyStateKey returns a hash of the program's lowest version and its schema. Programs with the same key are assumed
// to have the same empty state.
func (a *Applier) emptyStateKey() []byte {
	sum := sha256.Sum256(wire.AppendRules(nil, wire.Rules{Version: a.program.VersionMin, Schema: a.program.Schema}))
	return sum[:8:8]
}

var errEmptyStateTooLarge = fmt.Errorf("the snapshot of its empty state machine exceeds %d bytes", persistentlog.RecordBytesMax)

// readEmptyState returns the saved snapshot of the empty state, or an error that explains why it is unavailable.
func (a *Applier) readEmptyState() ([]byte, error) {
	records, ok := a.snapshots.(persistentlog.Records)
	if !ok {
		return nil, errors.New("its snapshot store does not implement persistentlog.Records")
	}
	if failure := a.emptyStateErr.Load(); failure != nil {
		return nil, *failure
	}
	value, err := records.ReadRecord(a.group, emptyStateRecord)
	if err != nil && !errors.Is(err, persistentlog.ErrNoRecord) {
		// Do not wrap err, because the store as a whole is not damaged.
		return nil, fmt.Errorf("its record cannot be read: %s", err.Error())
	}
	switch rest, found := bytes.CutPrefix(value, a.emptyStateKey()); {
	case !found || len(rest) == 0:
		return nil, errors.New("this program has never started there with an empty state machine")
	case rest[0] != 1:
		return nil, errEmptyStateTooLarge
	default:
		return rest[1:], nil
	}
}

// EmptyState is a captured empty state. Call either Store or Close. Both may run while the Applier executes commands.
//
// A failure to save the empty state does not stop the replica, because few servers ever need it. The server logs the
// failure, and a rollback that needs the empty state reports it.
type EmptyState struct {
	a       *Applier
	state   statemachine.Snapshot
	release func() // nil unless the hollowGuard is waiting for this state
}

// captureEmptyState takes a snapshot of the machine, which must be empty. It returns nil if that is impossible, or if
// the saved snapshot is up to date. While the log has had no entries, the saved snapshot is ignored, because it may
// come from a different program.
func (s *startup) captureEmptyState() *EmptyState {
	a := s.a
	if _, ok := a.snapshots.(persistentlog.Records); !ok {
		return nil
	}
	if _, err := a.readEmptyState(); (err == nil || errors.Is(err, errEmptyStateTooLarge)) && s.Next > 1 {
		return nil
	}
	if err := RecordedEmptyStatePanic(a.snapshots, a.group); err != nil {
		a.emptyStateErr.Store(&err)
		return nil
	}
	e := &EmptyState{a: a}
	e.runMachine(func() error {
		state, err := a.snapshotMachine()
		if err == nil {
			e.state = state
		}
		return err
	})
	if e.state == nil {
		return nil
	}
	return e
}

// Store saves the empty state as a record in the snapshot store. It does nothing on a nil EmptyState.
func (e *EmptyState) Store() {
	if e == nil {
		return
	}
	key := e.a.emptyStateKey()
	value := boundedBuffer{bytes: append(key, 1), limit: persistentlog.RecordBytesMax} //nolint:gocritic // The key has no spare capacity.
	written := e.runMachine(func() error {
		if _, err := e.state.WriteTo(cancellableWriter{e.a.ctx, &value}); !value.exceeded {
			return err
		}
		value.bytes = append(key, 0) //nolint:gocritic // The key has no spare capacity.
		return nil
	})
	if e.release != nil && written && !value.exceeded {
		e.a.hollow.setEmpty(value.bytes[len(key)+1:])
	}
	e.Close()
	if records, ok := e.a.snapshots.(persistentlog.Records); ok && written {
		_ = e.run(func() error { return records.WriteRecord(e.a.group, emptyStateRecord, value.bytes) }) // run keeps the error
	}
	if e.a.durable != nil && written { // Its next start does not begin at the empty state.
		_ = e.run(func() error { return e.a.hollow.keepWatching(markedUnused) })
	}
}

// Close releases the state machine's snapshot. It does nothing on a nil EmptyState.
func (e *EmptyState) Close() {
	if e != nil && e.state != nil {
		e.runMachine(e.state.Close)
		e.state = nil
		if e.release != nil {
			e.release()
		}
	}
}

// run calls step, and keeps its error or panic for readEmptyState.
func (e *EmptyState) run(step func() error) error {
	err := func() (err error) {
		defer panics.Recover(func() string { return "save the empty state" }, &err)
		return step()
	}()
	if err != nil {
		kept := fmt.Errorf("it could not save its empty state machine at its start: %s", err.Error())
		e.a.emptyStateErr.CompareAndSwap(nil, &kept)
	}
	return err
}

// runMachine is like run, for a step that calls the state machine. It also records a panic in the store, and keeps a
// failure for TakeEmptyStateFailure. It reports whether the step has succeeded.
func (e *EmptyState) runMachine(step func() error) bool {
	a, err := e.a, e.run(step)
	if panics.Happened(err) {
		if unrecorded := RecordEmptyStatePanic(a.snapshots, a.group, err); unrecorded != nil {
			err = fmt.Errorf("%w; %w", err, unrecorded)
		}
		a.NoteSurvivedPanic(err)
	}
	if err != nil && a.ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, wire.ErrClosed) {
		a.emptyStateWarning.CompareAndSwap(nil, &err)
	}
	return err == nil
}

// TakeEmptyStateFailure returns and clears the error from the state machine's snapshot of its empty state, if any. It is
// safe for concurrent use.
func (a *Applier) TakeEmptyStateFailure() error {
	if err := a.emptyStateWarning.Swap(nil); err != nil {
		return *err
	}
	return nil
}

// boundedBuffer collects a snapshot of at most limit bytes.
type boundedBuffer struct {
	limit    int
	bytes    []byte
	exceeded bool
}

// Write implements io.Writer.
func (b *boundedBuffer) Write(p []byte) (int, error) {
	if b.exceeded = b.exceeded || len(b.bytes)+len(p) > b.limit; b.exceeded {
		return 0, fmt.Errorf("the snapshot exceeds %d bytes", b.limit)
	}
	b.bytes = append(b.bytes, p...)
	return len(p), nil
}
