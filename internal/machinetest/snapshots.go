package machinetest

import "github.com/oarlock/oarlock/statemachine"

// SnapshotTries is the number of times a suite tries Snapshot before reporting an error.
const SnapshotTries = 12

// TakeSnapshot calls Snapshot, and tries again a few times if it fails.
func TakeSnapshot(machine statemachine.StateMachine) (snapshot statemachine.Snapshot, err error) {
	return TrySnapshot(machine, SnapshotTries)
}

// TrySnapshot calls Snapshot until it succeeds, up to the given number of tries.
func TrySnapshot(machine statemachine.StateMachine, tries int64) (snapshot statemachine.Snapshot, err error) {
	for range tries {
		if snapshot, err = machine.Snapshot(); err == nil {
			return snapshot, nil
		}
	}
	return nil, err
}
