package smtest

import (
	"math/rand/v2"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// Names of promises in the findings of this suite and of package sim.
//
// Deprecated: use the constants of package parts.
const (
	PromiseSnapshot = parts.PromiseSnapshot
	PromiseFactory  = parts.PromiseFactory
	PromiseReturns  = parts.PromiseReturns
	PromiseInTime   = parts.PromiseInTime
)

// SnapshotTries is how often a suite calls Snapshot before it reports an error.
//
// Deprecated: use parts.SnapshotTries.
const SnapshotTries = parts.SnapshotTries

// Damage returns the command corrupted as a faulty client might send it, and says what was changed.
//
// Deprecated: use parts.Damage.
func Damage(r *rand.Rand, command []byte) (damaged []byte, how string) {
	return parts.Damage(r, command)
}

// Difference says where two snapshots differ.
//
// Deprecated: use parts.Difference.
func Difference(a, b []byte) string { return parts.Difference(a, b) }

// Generated calls generate. If a function in Options panics, Generated returns the panic as an error.
//
// Deprecated: use parts.Generated.
func Generated(generate func()) (err error) { return parts.Generated(generate) }

// Made calls factory, and returns an error if its result cannot be used.
//
// Deprecated: use parts.Made.
func Made(factory func() statemachine.StateMachine) (machine statemachine.StateMachine, err error) {
	return parts.Made(factory)
}

// PanicText returns the text of a recovered panic, with its place in the code.
//
// Deprecated: use parts.PanicText.
func PanicText(p any) string { return parts.PanicText(p) }

// Shown returns the beginning of b, as text or in hexadecimal.
//
// Deprecated: use parts.Shown.
func Shown(b []byte) string { return parts.Shown(b) }

// TakeSnapshot calls Snapshot, and tries again a few times if it fails.
//
// Deprecated: use parts.TakeSnapshot.
func TakeSnapshot(machine statemachine.StateMachine) (snapshot statemachine.Snapshot, err error) {
	return parts.TakeSnapshot(machine)
}

// Unanswered returns the text for a report in which all queries have failed.
//
// Deprecated: use parts.Unanswered.
func Unanswered(err error) string { return parts.Unanswered(err) }
