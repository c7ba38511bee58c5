package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestPositionsAreListedOnlyIfNothingElseWaits(t *testing.T) {
	active := wire.Rules{Level: 1, Schema: []string{"command.#0 A", "command.#1 B", "command.A int", "command.B int"}}
	waiting := func(schema ...string) []UpgradeChange {
		report := new(programReport)
		report.Schema = schema
		return waitingChanges(active, []memberProgram{{report: report}})
	}
	require.Equal(t, []UpgradeChange{{Item: "command.C int"}},
		waiting("command.#0 A", "command.#1 B", "command.#2 C", "command.A int", "command.B int", "command.C int"))
	require.Equal(t, []UpgradeChange{
		{Item: "command.#0 B"}, {Item: "command.#1 A"}, {Item: "command.#0 A", Removes: true}, {Item: "command.#1 B", Removes: true},
	}, waiting("command.#0 B", "command.#1 A", "command.A int", "command.B int"))
}
