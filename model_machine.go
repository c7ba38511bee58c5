package oarlock

import (
	"cmp"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/statemachine"
)

// modelVersion holds the functions of one version of a model.
type modelVersion[S, C, R any] struct {
	migrate func(S, Entry) error // from the previous version; may be nil
	apply   func(S, Entry, C) (R, error)
}

// modelMachine is a model's state machine on one node.
type modelMachine[S, C, R any] struct {
	model  *Model[S, C, R]
	state  *typed.State
	active uint64 // 0 until a server sets it, or the machine is used without one
}

// ready returns the state. A machine without a server first migrates to the highest version.
func (m *modelMachine[S, C, R]) ready() *typed.State {
	if lowest, highest := m.Versions(); m.active == 0 {
		for m.active = lowest; m.active < highest; m.active++ {
			if err := m.Migrate(m.active+1, Entry{}); err != nil {
				panic(fmt.Errorf("oarlock: cannot migrate the empty state to version %d: %w", m.active+1, err))
			}
		}
	}
	return m.state
}

// Apply implements StateMachine.
func (m *modelMachine[S, C, R]) Apply(entry Entry) []byte {
	var command C
	var result R
	err := m.ready().DecodeCommand(entry.Command, &command)
	if lack, ok := errors.AsType[*typed.LackError](err); ok {
		panic(&statemachine.Broken{Err: fmt.Errorf("oarlock: entry %d: %w", entry.Index, lack)})
	} else if err != nil {
		err = fmt.Errorf("the command cannot be decoded as %T: %w", command, err)
	} else {
		result, err = m.model.versions[m.active-m.model.lowest].apply(m.state.Modify().(S), entry, command)
	}
	refusal := ""
	if err != nil {
		var none R
		result, refusal = none, cmp.Or(err.Error(), "refused")
	}
	answer, err := m.state.EncodeAnswer(refusal, &result)
	if err != nil {
		panic(fmt.Errorf("oarlock: the result of entry %d cannot be encoded: %w", entry.Index, err))
	}
	return answer
}

// Query implements StateMachine.
func (m *modelMachine[S, C, R]) Query(query []byte) ([]byte, error) {
	state := m.ready().Read().(S)
	if read, ok := m.model.takeRead(query); ok {
		if read != nil { // The function is nil if its Read call has already returned.
			read(state)
		}
		return nil, nil
	}
	if m.model.Query == nil {
		return nil, errors.New("this model has no Query function")
	}
	return m.model.Query(state, query)
}

// Snapshot implements StateMachine.
func (m *modelMachine[S, C, R]) Snapshot() (Snapshot, error) {
	state, err := m.ready().Snapshot()
	if err != nil {
		return nil, err
	}
	return Encoded(state), nil
}

// Restore implements StateMachine.
func (m *modelMachine[S, C, R]) Restore(snapshot io.Reader) error {
	state, err := io.ReadAll(snapshot)
	if err != nil {
		return err
	}
	if err := m.ready().Restore(state); err != nil {
		return fmt.Errorf("oarlock: the snapshot does not match this model: %w", err)
	}
	return nil
}

// StateHash implements statemachine.Hasher.
func (m *modelMachine[S, C, R]) StateHash() uint64 { return m.ready().Hash() }

// Application implements statemachine.Identified. Declared versions take the place of the version string.
func (m *modelMachine[S, C, R]) Application() (name, version string) { return m.model.name, "" }

// FormerNames implements statemachine.Renamed.
func (m *modelMachine[S, C, R]) FormerNames() []string { return m.model.formerNames }

// Versions implements statemachine.Versioned.
func (m *modelMachine[S, C, R]) Versions() (lowest, highest uint64) {
	return m.model.lowest, m.model.lowest + uint64(len(m.model.versions)) - 1
}

// SetVersion implements statemachine.Versioned.
func (m *modelMachine[S, C, R]) SetVersion(active uint64) {
	if m.model.lowest != 0 {
		m.active = active
	}
}

// Migrate implements statemachine.Versioned.
func (m *modelMachine[S, C, R]) Migrate(to uint64, entry Entry) error {
	if migrate := m.model.versions[to-m.model.lowest].migrate; migrate != nil {
		return migrate(m.state.Modify().(S), entry)
	}
	return nil
}

// Schema implements statemachine.Typed.
func (m *modelMachine[S, C, R]) Schema() []string { return m.model.codec.Schema() }

// SetSchema implements statemachine.Typed.
func (m *modelMachine[S, C, R]) SetSchema(active statemachine.Schema) error {
	return m.state.SetSchema(active.Legacy, active.Items)
}

// ChangeSchema implements statemachine.Typed.
func (m *modelMachine[S, C, R]) ChangeSchema(next []string) error { return m.state.ChangeSchema(next) }

// Admit implements statemachine.Admitter.
func (m *modelMachine[S, C, R]) Admit(command []byte) error {
	if err := m.state.Admit(command); err != nil {
		return fmt.Errorf("the command cannot be decoded as %T: %w", *new(C), err)
	}
	return nil
}

// Refusal returns the reason for which a result refuses its command, or "". Package smtest calls it.
func (m *modelMachine[S, C, R]) Refusal(result []byte) (string, error) { return typed.Refusal(result) }
