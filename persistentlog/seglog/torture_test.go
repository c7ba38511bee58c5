package seglog

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storetest"
	"github.com/oarlock/oarlock/persistentlog/logtest"
)

// tortureTarget adapts a storetest.Victim to logtest.Victim.
type victim struct{ *storetest.Victim }

func (v victim) Copy() (logtest.Victim, error) {
	copied, err := v.Victim.Copy()
	return victim{copied}, err
}

// See logtest.Torture for the properties that this test checks.
func TestTorturedLogLosesNothingSilently(t *testing.T) {
	var toll logtest.Toll
	runs := uint64(*tortures)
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
		one, err := logtest.Torture(func() (logtest.Victim, error) { return victim{storetest.NewVictim(freshMem(t), prepared)}, nil }, seed)
		require.NoError(t, err)
		toll.Add(one)
	}
	t.Log(toll)
}
