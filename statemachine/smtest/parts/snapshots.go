package parts

import "github.com/oarlock/oarlock/statemachine"

// SnapshotTries is how often a suite calls Snapshot before it reports an error.
const SnapshotTries = 12

// TakeSnapshot calls Snapshot, and tries again a few times if it fails.
func TakeSnapshot(machine statemachine.StateMachine) (snapshot statemachine.Snapshot, err error) {
	return TrySnapshot(machine, SnapshotTries)
}

// TrySnapshot calls Snapshot at most tries times, until it succeeds.
func TrySnapshot(machine statemachine.StateMachine, tries int64) (snapshot statemachine.Snapshot, err error) {
	for range tries {
		if snapshot, err = machine.Snapshot(); err == nil {
			return snapshot, nil
		}
	}
	return nil, err
}
