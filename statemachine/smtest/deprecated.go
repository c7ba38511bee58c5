package smtest

import (
	"math/rand/v2"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// Rule names that appear in findings from this suite and from package sim.
//
// Deprecated: use the constants of package parts.
const (
	PromiseSnapshot = parts.PromiseSnapshot
	PromiseFactory  = parts.PromiseFactory
	PromiseReturns  = parts.PromiseReturns
	PromiseInTime   = parts.PromiseInTime
)

// SnapshotTries is the number of times a suite tries Snapshot before reporting an error.
//
// Deprecated: use parts.SnapshotTries.
const SnapshotTries = parts.SnapshotTries

// Damage corrupts a command as a faulty client might, and returns the result with a description of the change.
//
// Deprecated: use parts.Damage.
func Damage(r *rand.Rand, command []byte) (damaged []byte, how string) {
	return parts.Damage(r, command)
}

// Difference describes where two snapshots differ.
//
// Deprecated: use parts.Difference.
func Difference(a, b []byte) string { return parts.Difference(a, b) }

// Generated calls generate. If a function in Options panics, Generated returns the panic as an error.
//
// Deprecated: use parts.Generated.
func Generated(generate func()) (err error) { return parts.Generated(generate) }

// Made returns a new state machine from factory, or an error if factory panics or returns nil.
//
// Deprecated: use parts.Made.
func Made(factory func() statemachine.StateMachine) (machine statemachine.StateMachine, err error) {
	return parts.Made(factory)
}

// PanicText formats a recovered panic value with its source location.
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

// Unanswered returns the message to report when every query has failed.
//
// Deprecated: use parts.Unanswered.
func Unanswered(err error) string { return parts.Unanswered(err) }
