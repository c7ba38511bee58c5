package apply

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// syncerOf returns nil unless the machine is Durable and has opted in to snapshots on demand (design/storage.md#on-demand).
func syncerOf(m statemachine.StateMachine) statemachine.DurableSyncer {
	if _, durable := m.(statemachine.Durable); !durable {
		return nil
	}
	syncer, _ := m.(statemachine.DurableSyncer)
	return syncer
}

// Syncs reports whether a state machine has opted in to snapshots on demand.
func Syncs(m statemachine.StateMachine) bool { return syncerOf(m) != nil }

// Sync makes the state of a statemachine.DurableSyncer durable, and returns the sync point up to which the log may be
// compacted. It returns zero while an upload is open, because the upload's parts exist only in the log. After an error
// the replica must stop: a later sync that succeeds would not prove that the data was written.
func (a *Applier) Sync() (point raft.SnapshotMeta, err error) {
	if a.restoreErr != nil {
		return point, a.restoreErr
	}
	if a.upload.ID != 0 {
		return point, nil
	}
	if err := syncerOf(a.machine).SyncDurable(uint64(a.index)); err != nil {
		return point, fmt.Errorf("the state machine cannot make entry %d durable: %w; check its storage, and start the server again", a.index, err)
	}
	return a.position().AsSyncPoint(), nil
}

// ErrStateMissing means that entries are missing between the state that the machine has loaded and the start of the log,
// and that no snapshot covers them. The store itself is intact.
var ErrStateMissing = errors.New("the state machine's storage is missing or too old")

// ErrRebuildingState is returned for reads while a machine that has lost its storage re-executes the log up to the last
// synced index.
var ErrRebuildingState = fmt.Errorf("%w: it rebuilds the storage of its state machine from the log", wire.ErrBehind)

// recoverBehindSyncPoint looks for an older state from which the log continues, and refuses queries until the machine
// reaches the sync point again. It runs if the machine lacks the state that it once reported as durable, because its
// storage was deleted or replaced with an old copy.
func (s *startup) recoverBehindSyncPoint(stored *storedState) error {
	found := "is empty"
	switch {
	case stored != nil:
		found = fmt.Sprintf("is at entry %d", stored.index)
	case s.hasTrialState:
		found = "contains the trial restore of a backup"
	case s.a.durable == nil:
		found = "has no storage of its own"
	}
	s.a.syncedBefore = s.Snapshot.Index
	s.Behind = fmt.Errorf("%w: it had stored entry %d, but the state machine %s", ErrStateMissing, s.Snapshot.Index, found)
	if err := s.fallBack(stored); err != nil || s.Lost == nil {
		return err
	}
	s.Lost = fmt.Errorf("%w, the log begins at entry %d, and no readable snapshot covers the entries before it", s.Behind, s.First)
	return nil
}
