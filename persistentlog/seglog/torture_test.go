package seglog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/storetest"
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
			options.PrepareSegments = int(seed % 3) // A third of the runs use files that grow.
			options.SegmentBytes <<= seed % 3       // In the other runs, segments double in size.
			return Open(storetest.Dir, options)
		}
		one, err := logtest.Torture(func() (logtest.TortureStore, error) {
			return tortureTarget{storetest.NewTortureStore(newFormattedDisk(t), prepared)}, nil
		}, seed)
		require.NoError(t, err)
		stats.Add(one)
	}
	t.Log(stats)
}
