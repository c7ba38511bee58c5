package apply

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/statemachine"
)

const futureLevel = 9

func TestCodeWithoutALevelStaysAtLevel3InAServerWhateverLevelIsTheNewest(t *testing.T) {
	New(t.Context(), Config{Machine: struct{ statemachine.StateMachine }{}})
	require.EqualValues(t, 3, DefaultLevel(futureLevel), "the level of a model in a server")
	require.EqualValues(t, 3, LevelWithoutState(futureLevel), "the level of a table in a server")
}

func TestCodeWithoutALevelHasTheNewestOnceAllGroupsAreClosed(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var groups groupCounter
		ctx, cancel := context.WithCancel(t.Context())
		groups.countUntilDone(ctx)
		require.EqualValues(t, 3, groups.defaultLevel(futureLevel))
		cancel()
		synctest.Wait()
		require.EqualValues(t, futureLevel, groups.defaultLevel(futureLevel))
	})
}

func TestOldEntryIsListedOnlyDuringItsCall(t *testing.T) {
	const index, time = 1 << 40, 7
	entries := []statemachine.Entry{{Index: index - 1, Time: time}, {Index: index, Time: time}}
	executing(3, entries, func() { require.False(t, ExecutesOldEntry(index, time)) })
	executing(2, entries, func() {
		require.Panics(t, func() { executing(2, entries, func() { panic("a second replica") }) })
		require.True(t, ExecutesOldEntry(index, time))
		require.False(t, ExecutesOldEntry(index, time+1))
	})
	require.False(t, ExecutesOldEntry(index, time))
}
