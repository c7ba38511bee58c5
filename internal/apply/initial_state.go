package apply

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
)

// From level 2 on, the log of a layer holds its initial state, so that a replay does not start from the initial value of
// a later program (design/upgrades.md#replays).

// AwaitsInitialState reports whether the leader has yet to log the initial state. Commands and timers wait meanwhile,
// because that state would undo them. It is safe for concurrent use.
func (a *Applier) AwaitsInitialState() bool { return a.rules.Load().Initial == wire.InitialDue }

// CaptureInitialState returns a snapshot of the machine that fits into an upgrade entry of the given size. It fails if
// restoring the snapshot may lose data. After an error the Applier is still usable.
func (a *Applier) CaptureInitialState(entryBytesMax int) (_ []byte, err error) {
	state, err := a.snapshotMachine()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	const longerLengthBytes = 3 // the state can lengthen the header of its item by this much
	buffer := boundedBuffer{limit: entryBytesMax - len(wire.AppendRules(nil, a.Rules())) - longerLengthBytes}
	_, err = state.WriteTo(cancellableWriter{a.ctx, &buffer})
	a.Inspect()
	switch found := a.Inspection(); {
	case buffer.exceeded:
		return nil, fmt.Errorf("it does not fit into an entry of %d bytes (sizes.command_bytes_max)", entryBytesMax)
	case err != nil:
		return nil, err
	case len(found.Problems) > 0:
		return nil, errors.New(found.Problems[0])
	case len(found.Dropped) > 0:
		return nil, fmt.Errorf("the program drops %s", found.Dropped[0])
	}
	return buffer.bytes, nil
}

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
