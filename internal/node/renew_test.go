package node

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// withoutSnapshots is a state machine whose author has left Snapshot and Restore as stubs.
type withoutSnapshots struct{ statemachine.StateMachine }

func (withoutSnapshots) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(nil), nil
}
func (withoutSnapshots) Restore(io.Reader) error { return nil }

// panickingRestore is a state machine whose Restore panics.
type panickingRestore struct{ statemachine.StateMachine }

func (panickingRestore) Restore(io.Reader) error { panic("not written yet") }

func TestRenewSucceedsOnlyIfTheMachineIsProvablyEmpty(t *testing.T) {
	for refusal, machine := range map[string]statemachine.StateMachine{
		"": kv.New(), "no effect of its commands": withoutSnapshots{kv.New()}, "not written yet": panickingRestore{kv.New()},
	} {
		renew := RenewFromSnapshot(machine)
		empty, err := machine.Query(kv.HashOf())
		require.NoError(t, err)
		machine.Apply(statemachine.Entry{Index: 1, Command: kv.Put([]byte("k"), []byte("v"))})
		renewed, err := renew(true)
		if refusal != "" {
			require.ErrorContains(t, err, refusal)
			continue
		}
		require.NoError(t, err)
		state, err := renewed.Query(kv.HashOf())
		require.NoError(t, err)
		require.Equal(t, empty, state)
	}
}
