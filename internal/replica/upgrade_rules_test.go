package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestPositionsAreListedOnlyIfNothingElseWaits(t *testing.T) {
	active := wire.Rules{Level: 1, Schema: []string{"command.#0 A", "command.#1 B", "command.A int", "command.B int"}}
	waiting := func(schema ...string) []wire.UpgradeChange {
		report := new(programReport)
		report.Schema = schema
		return waitingChanges(active, []memberProgram{{report: report}})
	}
	require.Equal(t, []wire.UpgradeChange{{Item: "command.C int"}},
		waiting("command.#0 A", "command.#1 B", "command.#2 C", "command.A int", "command.B int", "command.C int"))
	require.Equal(t, []wire.UpgradeChange{
		{Item: "command.#0 B"}, {Item: "command.#1 A"}, {Item: "command.#0 A", Removes: true}, {Item: "command.#1 B", Removes: true},
	}, waiting("command.#0 B", "command.#1 A", "command.A int", "command.B int"))
}

func TestGroupStaysAtomicUntilItsRiseIfTheDefaultReplacesTheOption(t *testing.T) {
	const option, byDefault = "state.oarlock:atomic commands", "state.oarlock:atomic from level 3"
	running := func(schema ...string) []memberProgram {
		return []memberProgram{{report: &programReport{VersionMin: 1, VersionMax: 1, Schema: schema}}}
	}
	active := wire.Rules{Level: 2, Version: 1, Schema: []string{"state struct", option}}
	require.False(t, nextRules(active, running("state struct")).IsAtomic())
	active = nextRules(active, running("state struct", byDefault))
	require.True(t, active.IsAtomic())
	active.Level = 3
	require.Equal(t, []string{"state struct", byDefault}, nextRules(active, running("state struct", byDefault)).Schema)
}
