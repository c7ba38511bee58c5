package machinetest

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// Versions returns the range of versions that a state machine implements, and whether it has declared them.
func Versions(machine statemachine.StateMachine) (lowest, highest uint64, declared bool) {
	if v, ok := machine.(statemachine.Versioned); ok {
		lowest, highest = v.Versions()
	}
	if lowest == 0 && highest == 0 {
		return 1, 1, false
	}
	return lowest, highest, true
}

// Schema returns the sorted schema that a state machine has in a group that is not strict, or nil if it has none.
func Schema(machine statemachine.StateMachine) []string {
	if t, ok := machine.(statemachine.Typed); ok {
		plain, _ := wire.SplitSchema(slices.Compact(slices.Sorted(slices.Values(t.Schema()))))
		return plain
	}
	return nil
}

// Admitter returns the admission check of a state machine, or nil if it has none. Like a server, it also supports the
// batched form that the C library uses.
func Admitter(machine statemachine.StateMachine) func(command []byte) error {
	batches, ok := machine.(interface {
		AdmitsCommands() bool
		AdmitBatch(commands [][]byte, refusals []error)
	})
	if ok && batches.AdmitsCommands() {
		return func(command []byte) error {
			refusals := make([]error, 1)
			batches.AdmitBatch([][]byte{command}, refusals)
			return refusals[0]
		}
	}
	if one, is := machine.(statemachine.Admitter); is && !ok {
		return one.Admit
	}
	return nil
}

// CheckSuccessor returns an error if a rolling upgrade from previous to next is impossible, because next does not
// implement the highest version of previous.
func CheckSuccessor(previous, next statemachine.StateMachine) error {
	_, active, _ := Versions(previous)
	if lowest, highest, _ := Versions(next); active < lowest || active > highest {
		return fmt.Errorf("the previous program runs version %d, but the new one implements only versions %d to %d: "+
			"it must implement version %d too", active, lowest, highest, active)
	}
	return nil
}
