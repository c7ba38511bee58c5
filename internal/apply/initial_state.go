package apply

import (
	"bytes"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// From level 2 on, the log of a layer holds its initial state, so that a replay does not start from the initial value of
// a later program (decision 108).

// AwaitsInitialState reports whether the leader has yet to log the initial state. Commands and timers wait meanwhile,
// because that state would undo them. It is safe for concurrent use.
func (a *Applier) AwaitsInitialState() bool { return a.rules.Load().Initial == wire.InitialDue }

// nextInitial returns Rules.Initial after an upgrade entry with the rules `to`. The entry's own value may be outdated,
// because the leader does not wait for a rollback to be executed.
func nextInitial(from, to wire.Rules) wire.Initial {
	if from.Finalized() && (from.Initial == wire.InitialAbsent || !from.ExecutesLike(to)) {
		return wire.InitialAbsent
	}
	return to.Initial
}

// restoreInitialState replaces the machine's state with the one in the last accepted entry.
func (a *Applier) restoreInitialState(state []byte, rules wire.Rules) error {
	at := a.stampedRecord()
	at.Rules = rules
	if err := a.restoreMachine(bytes.NewReader(state), rules, a.index, a.durableRecords(at, a.sessions.capture())); err != nil {
		return fmt.Errorf("cannot restore the group's initial state from entry %d: %w", a.index, err)
	}
	return nil
}
