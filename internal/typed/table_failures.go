package typed

import (
	"cmp"
	"errors"

	"github.com/oarlock/oarlock/statemachine"
)

// recordFailure records why an operation, such as "a write", has failed.
func (s *tableSet) recordFailure(t *table, operation, cause string) {
	err := errors.New("the table " + t.path + " " + cause)
	s.failure = cmp.Or(s.failure, err)
	if s.writable && t.failure == "" {
		t.failure = operation + " has failed: " + err.Error()
	}
}

// reportFailures adds the inactive tables, the failed writes and the faults of indexes to an inspection. With an inactive
// table, the previous program has probably completed the same command, so this replica's state is wrong.
func (s *tableSet) reportFailures(found *statemachine.Inspection) {
	found.EarlyWrites, found.EarlyTimerWrites = s.earlyWrites, s.earlyTimerWrites
	for _, t := range s.tables {
		if t.codec == nil {
			found.InactiveTables = append(found.InactiveTables, t.item())
		}
		if t.indexFault != "" {
			found.CallProblems = append(found.CallProblems, t.indexFault)
		}
		if t.undeclaredIndex != "" {
			found.Advice = append(found.Advice, t.undeclaredIndex)
		}
		switch {
		case t.failure == "":
		case t.codec == nil:
			found.Problems = append(found.Problems, t.failure)
		default:
			found.CallProblems = append(found.CallProblems, t.failure)
		}
	}
}

// UseTables runs a function of the application, and returns its first failed write to a table, or else its own error. It
// panics with a *statemachine.Broken if the rows are unusable, even if the function has recovered from that panic.
func (s *State) UseTables(writable bool, function func() error) error {
	if !s.HasTables() {
		return function()
	}
	return s.guardTables(writable, function)
}

func (s *State) guardTables(writable bool, function func() error) (err error) {
	set := &s.tables
	set.writable, set.isRunning, set.failure = writable, false, nil
	defer func() {
		if set.failure != nil {
			_ = recover() // The panic is set.failure, or a consequence of it.
		}
		for _, t := range set.tables {
			t.undoAssignment(handleIn(t.field.of(s.root)))
		}
		set.writable = false
		err, set.failure = cmp.Or(set.failure, err), nil
		if broken := cmp.Or(set.broken, set.store.Err()); broken != nil {
			panic(&statemachine.Broken{Err: broken})
		}
	}()
	return function()
}

// undoAssignment puts the table back into its field. Without rows that is no failure, because a released command may
// assign to the whole state, and must keep its result when a later release adds a table.
func (t *table) undoAssignment(field **table) {
	other := *field
	if other == t {
		return
	}
	*field = t
	if t.count > 0 || other != nil && other.count > 0 {
		t.set.recordFailure(t, "a write", "cannot be replaced by an assignment, and has kept its rows; use its methods, such as Clear")
	}
}
