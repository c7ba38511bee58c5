package apply

import (
	"errors"
	"fmt"
	"hash/crc32"
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// A machine's own Snapshot may leave out the whole state. So until one snapshot has differed from that of the empty state,
// such a snapshot is refused if commands have been executed (design/storage.md#hollow-snapshots).

// ErrHollow means that a snapshot was refused, because it may lack the state.
var ErrHollow = errors.New("the state machine has executed commands, but each of its snapshots equals that of its empty state: " +
	"make the snapshot contain the whole state (encoders skip private fields). If the state is really empty, declare that with " +
	"AllowsEmptySnapshots in Go, allows_empty_snapshots in Python, or OAR_MACHINE_EMPTY_SNAPSHOTS or OAR_PULL_EMPTY_SNAPSHOTS in C")

// unprovenRecord names the record that keeps the guard on in a replica that does not start from the empty state. Its value
// is one byte, an unprovenMark.
// A store without the record is trusted, so that those of earlier releases open as they are.
const unprovenRecord = "snapshots_unproven"

type unprovenMark byte

const (
	unmarked           unprovenMark = iota
	markedUnused                    // the state at a start has executed no command
	markedWithCommands              // the storage of a durable machine has executed commands
)

// hollowGuard refuses snapshots that may be hollow. Its zero value refuses nothing.
type hollowGuard struct {
	watching      atomic.Bool                    // no snapshot has differed yet; never set again once commands run
	empty         atomic.Pointer[checksumWriter] // the snapshot of the empty state; nil while it is unknown
	openSnapshots atomic.Int32                   // counted only while watching

	// Only the apply queue uses these fields.
	hasCommands bool   // the state has executed commands
	counted     uint64 // the commands after which a trial was possible

	mu      sync.Mutex
	mark    unprovenMark          // the value of the record; guarded by mu
	records persistentlog.Records // nil in the replay of a backup
	group   raft.GroupID
}

// writesOwnSnapshots reports whether the application is responsible for the contents of snapshots, and has not declared
// that they may be empty.
func (a *Applier) writesOwnSnapshots() bool {
	declared, ok := a.machine.(statemachine.EmptySnapshots)
	return !a.program.IsLayer() && (!ok || !declared.AllowsEmptySnapshots())
}

// startHollowGuard runs after the state was recovered. A state that was restored or loaded is trusted, unless the record says
// otherwise.
func (s *startup) startHollowGuard() {
	a, g := s.a, &s.a.hollow
	if !s.PrepareReplay || a.feed.records == nil || !a.writesOwnSnapshots() {
		return
	}
	g.records, g.group = a.feed.records, a.group
	switch value, err := g.records.ReadRecord(a.group, unprovenRecord); {
	case errors.Is(err, persistentlog.ErrNoRecord):
	case err == nil && len(value) == 1:
		g.mark = unprovenMark(value[0])
	default: // The record exists, and the next snapshot that differs deletes it.
		g.mark = markedWithCommands
	}
	if s.Empty == nil {
		empty, err := a.readEmptyState()
		if err != nil {
			return // There is nothing to compare with. The server has reported why.
		}
		g.setEmpty(empty)
	}
	g.hasCommands = g.mark == markedWithCommands && !a.Untouched()
	g.watching.Store(a.Untouched() || g.mark != unmarked)
	if s.Empty != nil {
		s.Empty.release = g.noteOpenSnapshot()
	}
}

// guardReplay starts the guard of an Applier whose empty machine will execute a backup.
func (a *Applier) guardReplay() {
	if !a.writesOwnSnapshots() {
		return
	}
	// If the machine cannot write its empty state, there is nothing to compare with.
	if sum, err := a.sumSnapshot(); err == nil {
		a.hollow.empty.Store(&sum)
		a.hollow.watching.Store(true)
	}
}

func (g *hollowGuard) setEmpty(snapshot []byte) {
	g.empty.Store(&checksumWriter{int64(len(snapshot)), crc32.Checksum(snapshot, castagnoli)})
}

// noteOpenSnapshot keeps trials away until release is called, because a machine never has two open snapshots.
func (g *hollowGuard) noteOpenSnapshot() (release func()) {
	g.openSnapshots.Add(1)
	return func() { g.openSnapshots.Add(-1) }
}

// keepWatching makes the guard continue after a restart.
func (g *hollowGuard) keepWatching(mark unprovenMark) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.records == nil || !g.watching.Load() || g.mark >= mark {
		return nil
	}
	if err := g.records.WriteRecord(g.group, unprovenRecord, []byte{byte(mark)}); err != nil {
		return fmt.Errorf("cannot write the record %s: %w", unprovenRecord, err)
	}
	g.mark = mark
	return nil
}

// end trusts all further snapshots. After an error the guard stays on, and the next snapshot that differs tries again.
func (g *hollowGuard) end() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.mark != unmarked {
		if err := g.records.DeleteRecord(g.group, unprovenRecord); err != nil {
			return fmt.Errorf("cannot delete the record %s: %w", unprovenRecord, err)
		}
		g.mark = unmarked
	}
	g.watching.Store(false)
	return nil
}

// trust ends the guard without a snapshot of its own, as when the state comes from one that another server has accepted.
func (g *hollowGuard) trust() {
	_ = g.end() // After an error, the guard merely stays on.
}

// judge returns ErrHollow if a snapshot must not be used. hasCommands describes the state that it was taken of.
func (g *hollowGuard) judge(snapshot checksumWriter, hasCommands bool) error {
	switch empty := g.empty.Load(); {
	case empty == nil || !g.watching.Load():
		return nil
	case snapshot != *empty:
		return g.end()
	case hasCommands:
		return ErrHollow
	}
	return g.keepWatching(markedUnused) // The snapshot is right, but a start from it proves nothing.
}

// isTrialDue selects the counts 1, 2, 4, 8 and so on, and the one after each. Without the latter, a state that every second
// command empties could be empty in all trials.
func isTrialDue(count uint64) bool {
	return bits.OnesCount64(count) == 1 || bits.OnesCount64(count-1) == 1
}

// trySnapshot follows each command while the guard is watching. It looks for a snapshot that differs, because the state may
// be empty again when a snapshot is needed. The snapshot is cheap, as recent ones were empty.
func (a *Applier) trySnapshot() error {
	g := &a.hollow
	g.hasCommands = true
	if g.empty.Load() == nil || g.openSnapshots.Load() > 0 {
		return nil
	}
	g.counted++
	if !isTrialDue(g.counted) {
		return nil
	}
	if err := a.flushBatch(); err != nil {
		return err
	}
	// A trial that fails decides nothing. A real snapshot meets the same error, and reports it.
	switch sum, err := a.sumSnapshot(); {
	case panics.Happened(err):
		a.NoteSurvivedPanic(err)
		g.trust() // A further trial could wait for a lock that the panic has left held.
	case err == nil && errors.Is(g.judge(sum, true), ErrHollow) && a.durable != nil:
		_ = g.keepWatching(markedWithCommands) // The next trial writes it again.
	}
	return nil
}

// sumSnapshot takes a snapshot, and returns its size and checksum.
func (a *Applier) sumSnapshot() (sum checksumWriter, err error) {
	defer panics.Recover(func() string { return fmt.Sprintf("try a snapshot after entry %d", a.index) }, &err)
	state, err := a.snapshotMachine()
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	_, err = state.WriteTo(cancellableWriter{a.ctx, &sum})
	return sum, err
}

// guardImage lets the guard judge an image when it is written.
func (a *Applier) guardImage(image *Image) {
	if g := &a.hollow; g.watching.Load() {
		hasCommands := g.hasCommands
		image.judge = func(sum checksumWriter) error { return g.judge(sum, hasCommands) }
		image.release = g.noteOpenSnapshot()
	}
}

// AllowHollow exempts an image that no replica will restore from ErrHollow.
func (m *Image) AllowHollow() { m.judge = nil }
