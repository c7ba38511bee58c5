package node

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/statemachine"
)

// RenewFromSnapshot returns an Options.Renew for a program that supplies one state machine instead of a factory. It
// takes a snapshot now, so the machine must not have been used yet. The returned function restores that snapshot.
// The result is nil for a machine with its own storage, which only the application can empty.
func RenewFromSnapshot(machine statemachine.StateMachine) func() (statemachine.StateMachine, error) {
	if machine == nil || hasOwnStorage(machine) {
		return nil
	}
	initial, captureErr := captureState(machine)
	return func() (_ statemachine.StateMachine, err error) {
		if captureErr != nil {
			return nil, fmt.Errorf("cannot take a snapshot of the initial state: %w", captureErr)
		}
		defer catchPanic(&err)
		if err := machine.Restore(bytes.NewReader(initial.snapshot)); err != nil {
			return nil, fmt.Errorf("cannot restore the initial state: %w", err)
		}
		// If Restore adds to the state instead of replacing it, the log would execute every command a second time.
		restored, err := captureState(machine)
		if err != nil {
			return nil, fmt.Errorf("cannot check the restored state: %w", err)
		}
		if !restored.equal(initial) {
			return nil, errors.New("the state machine's Restore did not bring back the initial state")
		}
		return machine, nil
	}
}

// capturedState is a machine's state at one moment.
type capturedState struct {
	snapshot []byte
	hash     uint64
	hashed   bool // whether the machine is a statemachine.Hasher
}

// equal prefers the hash, because equal states may have different snapshots, for example if they contain a map.
func (c capturedState) equal(other capturedState) bool {
	if c.hashed {
		return c.hash == other.hash
	}
	return bytes.Equal(c.snapshot, other.snapshot)
}

func captureState(machine statemachine.StateMachine) (state capturedState, err error) {
	defer catchPanic(&err)
	snapshot, err := machine.Snapshot()
	if err != nil {
		return state, err
	}
	var encoded bytes.Buffer
	_, err = snapshot.WriteTo(&encoded)
	if err = errors.Join(err, snapshot.Close()); err != nil {
		return state, err
	}
	state.snapshot = encoded.Bytes()
	if hasher, ok := machine.(statemachine.Hasher); ok {
		state.hash, state.hashed = hasher.StateHash(), true
	}
	return state, nil
}

// catchPanic turns a panic of the state machine into an error. It must be deferred.
func catchPanic(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("the state machine panicked: %v", value)
	}
}
