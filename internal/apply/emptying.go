package apply

import (
	"bytes"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/oarlock/oarlock/internal/wire"
)

// A replay empties the state machine by restoring the snapshot of the empty state. If Restore merges, the backup's entries
// would be executed on top of the current state. Equal states may have different snapshots, so consent overrules a suspicion,
// but not a proof (design/backups.md#empty-state).

var errNotEmptied = errors.New("restoring a snapshot did not empty the state machine: " +
	"make Restore discard the previous state, or restore the backup to a new cluster")

// fingerprint describes a state by its snapshot and, if the machine has one, its hash.
type fingerprint struct {
	Observation
	snapshot checksumWriter
	err      error // why there is no snapshot
}

// fingerprint hashes only a state that is longer than emptyBytes. A program need not allow for a hash of its empty
// state, and in C such a call can end the process.
func (a *Applier) fingerprint(emptyBytes int64) fingerprint {
	var f fingerprint
	state, err := a.snapshotMachine()
	if err == nil {
		_, err = state.WriteTo(cancellableWriter{a.ctx, &f.snapshot})
		err = errors.Join(err, state.Close())
	}
	f.err = err
	f.Observation = a.Observe(f.snapshot.bytes > emptyBytes)
	return f
}

// matches reports whether two states are known to be equal.
func (f fingerprint) matches(other fingerprint) bool {
	switch {
	case f.err != nil || other.err != nil:
		return false
	case f.Hashed && other.Hashed:
		return f.Hash == other.Hash && f.snapshot.bytes == other.snapshot.bytes
	}
	return f.snapshot == other.snapshot
}

// differs reports whether two states are known to differ.
func (f fingerprint) differs(other fingerprint) bool {
	return f.Hashed && other.Hashed && f.Hash != other.Hash && f.snapshot != other.snapshot
}

// emptying empties the machine for one replay, and checks the result.
type emptying struct {
	empty      []byte // the snapshot of the empty state
	hasConsent bool   // continue despite a suspicion

	before, after fingerprint
	unproven      bool // the emptied machine has another snapshot than a new one
	suspect       bool // see Gaps.MaybeNotEmpty
}

func (e *emptying) fingerprint(a *Applier) fingerprint { return a.fingerprint(int64(len(e.empty))) }

func (e *emptying) restore(replayer *Applier) error {
	if err := replayer.restoreMachine(bytes.NewReader(e.empty), wire.Rules{Version: replayer.program.VersionMin}, 0, nil); err != nil {
		return fmt.Errorf("cannot restore the empty state: %w", err)
	}
	replayer.touched.Store(false)
	return nil
}

// run empties the machine before the backup's entries.
func (e *emptying) run(replayer *Applier) error {
	if replayer.program.IsLayer() { // Its Restore is not the application's.
		return e.restore(replayer)
	}
	e.before = e.fingerprint(replayer)
	if err := e.restore(replayer); err != nil {
		return err
	}
	e.after = e.fingerprint(replayer)
	e.unproven = e.after.snapshot != checksumWriter{int64(len(e.empty)), crc32.Checksum(e.empty, castagnoli)}
	// Refuse before the entries, because a Restore that merges could not undo them.
	return e.judge(e.unproven && (e.looksFull() || e.keptMostOfIt()))
}

// judge returns errMayMerge if there is a suspicion, and the caller has not consented.
func (e *emptying) judge(isSuspect bool) error {
	if e.suspect = e.suspect || isSuspect; e.suspect && !e.hasConsent {
		return errMayMerge
	}
	return nil
}

func (e *emptying) looksFull() bool { return isFarLonger(e.after.snapshot.bytes, int64(len(e.empty))) }

// isFarLonger allows for an equal state that is written at greater length, such as {"items":[]} for {}.
func isFarLonger(snapshotBytes, expectedBytes int64) bool { return snapshotBytes > 2*expectedBytes+256 }

// keptMostOfIt reports whether Restore has changed the state, but removed less than half of what the state had beyond a new one.
func (e *emptying) keptMostOfIt() bool {
	had, kept := e.before.snapshot.bytes-int64(len(e.empty)), e.after.snapshot.bytes-int64(len(e.empty))
	return e.after.snapshot != e.before.snapshot && kept <= had && 2*kept > had
}

// confirm empties the machine again after the backup's entries, if run has left a doubt. It returns errNotEmptied if the
// two empty states differ, or if Restore has had no effect both times.
func (e *emptying) confirm(replayer *Applier) error {
	if !e.unproven {
		return nil
	}
	before := e.fingerprint(replayer)
	if err := e.restore(replayer); err != nil {
		return err
	}
	after := e.fingerprint(replayer)
	noEffect := e.after.matches(e.before) && after.matches(before)
	if after.differs(e.after) || noEffect && (e.looksFull() || !after.matches(e.after)) {
		return errNotEmptied
	}
	return e.judge(noEffect)
}

// checkUndone returns an error unless the machine provably has its original state again. The way back has used the same
// faulty Restore.
func (e *emptying) checkUndone(a *Applier) error {
	if e.fingerprint(a).matches(e.before) {
		return nil
	}
	return a.restoreFaultError()
}

// restoreFaultError stops a replica that a faulty Restore has left with another state.
func (a *Applier) restoreFaultError() error {
	if a.durable != nil {
		return fmt.Errorf("%w; this server's stored state may now be wrong, so empty the state machine's storage before the next start", errNotEmptied)
	}
	return errNotEmptied
}
