package pebblelog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
)

// The log must survive a disk that fills up suddenly. See storetest.RunOnFullDisk.
func TestLogUsesItsReserveWhenTheDiskSuddenlyFills(t *testing.T) {
	seeds := uint64(max(8, *tortureRuns/5))
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		require.NoError(t, storetest.RunOnFullDisk(newFormattedDisk(t), seed, openLogOn, openLogOn))
	}
}
