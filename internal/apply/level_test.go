package apply

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

// Clients of 0.3.0 take a packed version for the application's own.
func TestReplayUnpacksTheVersionsThatAClientSends(t *testing.T) {
	p := Program{VersionMin: 2, VersionMax: 3, LevelMax: 2}
	check := func(lowest, highest uint64) error {
		return p.checkReplay(&wire.ReplayNeeds{VersionMin: lowest, VersionMax: highest})
	}
	require.NoError(t, check(2, 2*wire.LevelUnit+3))
	require.ErrorContains(t, check(2*wire.LevelUnit+1, 2*wire.LevelUnit+3), "it needs version 1 of")
	require.ErrorContains(t, check(2, 3*wire.LevelUnit+3), "it needs level 3")
}
