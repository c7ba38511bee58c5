package oarlock_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/statemachine"
)

func TestShowInactiveFieldsChangesReadsButNeitherSchemaNorHash(t *testing.T) {
	type (
		oldState struct{ Sum int }
		state    struct{ Sum, Last int }
	)
	before := oarlock.NewModel(&oldState{}, func(*oldState, oarlock.Entry, int) (int, error) { return 0, nil })
	active := statemachine.Schema{Items: before.New().(statemachine.Typed).Schema(), Level: 2}
	newModel := func() *oarlock.Model[*state, int, int] {
		m := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, n int) (int, error) {
			s.Sum, s.Last = s.Sum+n, n
			return s.Sum, nil
		})
		m.Query = func(s *state, _ []byte) ([]byte, error) { return fmt.Append(nil, *s), nil }
		return m
	}
	hiding, showing := newModel().New().(modelMachine), newModel().ShowInactiveFields().New().(modelMachine)
	for want, machine := range map[string]modelMachine{"{5 0}": hiding, "{5 5}": showing} {
		require.NoError(t, machine.SetSchema(active))
		machine.Apply(oarlock.Entry{Index: 1, Command: before.Encode(5)})
		got, err := machine.Query(nil)
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	}
	require.Equal(t, hiding.Schema(), showing.Schema())
	require.Equal(t, hiding.StateHash(), showing.StateHash())
	require.Regexp(t, "commands have written to state.Last", showing.(statemachine.Inspector).Inspect().Notes)
}
