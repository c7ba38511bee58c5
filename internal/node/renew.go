package node

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Renew returns an empty state machine. It is called after the previous server has closed. The argument reports whether
// that server executed any command.
type Renew func(executed bool) (statemachine.StateMachine, error)

// RenewFromSnapshot returns a Renew for a program that supplies one state machine instead of a factory. It takes a
// snapshot now, so the machine must not have been used yet. The returned function restores that snapshot. The result is
// nil for a machine with its own storage, which only the application can empty.
func RenewFromSnapshot(machine statemachine.StateMachine) Renew {
	renew, _ := renewFromSnapshot(machine) // Ignore the error here: renew returns it when it is called.
	return renew
}

// renewUnlessItPanics is like RenewFromSnapshot, but takes no snapshot if one has panicked at an earlier start. It
// records and returns a new panic.
func renewUnlessItPanics(machine statemachine.StateMachine, snapshots persistentlog.Snapshots) (_ Renew, panicked error) {
	if earlier := apply.RecordedEmptyStatePanic(snapshots, raft.DefaultGroup); earlier != nil {
		return func(bool) (statemachine.StateMachine, error) { return nil, earlier }, nil
	}
	renew, err := renewFromSnapshot(machine)
	if !panics.Happened(err) {
		return renew, nil
	}
	panicked = fmt.Errorf("a repair of the store will need a restart, because the snapshot of the empty state has failed: %w", err)
	return renew, errors.Join(panicked, apply.RecordEmptyStatePanic(snapshots, raft.DefaultGroup, err))
}

// renewFromSnapshot is like RenewFromSnapshot, but also returns the error if taking the snapshot fails.
func renewFromSnapshot(machine statemachine.StateMachine) (Renew, error) {
	if machine == nil || hasOwnStorage(machine) {
		return nil, nil
	}
	var snapshot bytes.Buffer
	initial, initialErr := emptyFingerprint(machine, &snapshot)
	return func(executed bool) (_ statemachine.StateMachine, err error) {
		if initialErr != nil {
			return nil, fmt.Errorf("cannot take a snapshot of the initial state: %w", initialErr)
		}
		// Check that the executed commands have changed the fingerprint. Otherwise the comparison below could not detect a
		// Restore that keeps the old state, after which every command would be executed twice. The Restore of a model
		// with tables is our own, and its rows on disk are gone by now.
		if executed && holderOf(machine) == nil {
			if before, err := fingerprint(machine, io.Discard); err != nil {
				return nil, fmt.Errorf("cannot take a snapshot: %w", err)
			} else if before == initial {
				return nil, errors.New("its snapshots show no effect of its commands, so the result of Restore cannot be checked")
			}
		}
		defer catchPanic(&err)
		program := apply.ProgramOf(machine)
		if err := program.AnnounceEmpty(); err != nil {
			return nil, err
		}
		if err := machine.Restore(bytes.NewReader(snapshot.Bytes())); err != nil {
			return nil, fmt.Errorf("cannot restore the initial state: %w", err)
		}
		if restored, err := emptyFingerprint(machine, io.Discard); err != nil {
			return nil, fmt.Errorf("cannot check the restored state: %w", err)
		} else if restored != initial {
			return nil, errors.New("its Restore did not bring back the initial state")
		}
		return machine, nil
	}, initialErr
}

// emptyFingerprint is like fingerprint for a machine with the empty state. Snapshots and hashes depend on the active
// version and schema, so it first sets those of a new group.
func emptyFingerprint(machine statemachine.StateMachine, w io.Writer) (hash uint64, err error) {
	defer catchPanic(&err)
	program := apply.ProgramOf(machine)
	if err := program.AnnounceEmpty(); err != nil {
		return 0, err
	}
	return fingerprint(machine, w)
}

// fingerprint writes a snapshot of the machine to w, and returns a hash of the state. It prefers the machine's own hash,
// because equal states may have different snapshots, for example if they contain a map.
func fingerprint(machine statemachine.StateMachine, w io.Writer) (hash uint64, err error) {
	defer catchPanic(&err)
	snapshot, err := machine.Snapshot()
	if err != nil {
		return 0, err
	}
	digest := sha256.New()
	_, err = snapshot.WriteTo(io.MultiWriter(w, digest))
	if err = errors.Join(err, snapshot.Close()); err != nil {
		return 0, err
	}
	if hasher, ok := machine.(statemachine.Hasher); ok {
		return hasher.StateHash(), nil
	}
	return binary.BigEndian.Uint64(digest.Sum(nil)), nil
}

// catchPanic turns a panic of the state machine into an error. It must be deferred.
func catchPanic(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("the state machine has failed: %w", panics.NewError(value))
	}
}
