package pebblelog

import (
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
)

// tortureTarget adapts a storetest.TortureStore to logtest.TortureStore.
type tortureTarget struct{ *storetest.TortureStore }

func (v tortureTarget) Copy() (logtest.TortureStore, error) {
	copied, err := v.TortureStore.Copy()
	return tortureTarget{copied}, err
}

// See logtest.Torture for the properties that this test checks.
func TestRandomFaultsCauseNoSilentDataLoss(t *testing.T) {
	var stats logtest.TortureStats
	runs := uint64(*tortureRuns)
	if testing.Short() {
		runs /= 5
	}
	for seed := *firstSeed; seed < *firstSeed+runs; seed++ {
		prepared := func(f vfs.FS) (persistentlog.PersistentLog, error) {
			options := testOptions(f)
			options.WALPrepareBytes = int(seed%2) << 17 // Half of the runs use prepared files.
			// Pebble spends seconds searching a damaged 1 MB block for a flipped bit, and longer on a busy machine.
			options.CloseTimeout = 10 * time.Minute
			return Open(testDir, options)
		}
		one, err := logtest.Torture(func() (logtest.TortureStore, error) {
			return tortureTarget{storetest.NewTortureStore(newFormattedDisk(t), prepared)}, nil
		}, seed)
		require.NoError(t, err)
		stats.Add(one)
	}
	t.Log(stats)
}
