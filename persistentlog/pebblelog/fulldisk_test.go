package pebblelog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog/internal/storetest"
)

// The log must survive a disk that fills up suddenly. See storetest.RunOnFullDisk.
func TestLogGoesOnWithItsReserveWhereADiskIsFullAtOnce(t *testing.T) {
	seeds := uint64(max(8, *tortures/5))
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		require.NoError(t, storetest.LifeOnFullDisk(freshMem(t), seed, openOn, openOn))
	}
}
