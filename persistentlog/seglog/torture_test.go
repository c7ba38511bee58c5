package seglog

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/raft"
)

// tortureTarget adapts a storetest.TortureStore to logtest.TortureStore.
type tortureTarget struct{ *storetest.TortureStore }

func (v tortureTarget) Copy() (logtest.TortureStore, error) {
	copied, err := v.TortureStore.Copy()
	return tortureTarget{copied}, err
}

// These groups are idle. Their checkpoint takes more than a fifth of a segment, and the cleaner copies their blocks.
const idleGroupsFrom, idleGroupsTo = 1000, 1200

func addIdleGroups(t *testing.T, disk vfs.FS) {
	l := mustOpen(t, disk)
	var updates []persistentlog.Update
	for id := raft.GroupID(idleGroupsFrom); id < idleGroupsTo; id++ {
		updates = append(updates, storetest.NewWriter(id).Update(1, 10))
	}
	require.NoError(t, l.Save(updates))
	require.NoError(t, l.Close())
}

// crowdedLog hides the idle groups, which logtest.Torture has not written.
type crowdedLog struct{ *Log }

func (l crowdedLog) Groups() ([]raft.GroupID, error) {
	all, err := l.Log.Groups()
	return slices.DeleteFunc(all, func(id raft.GroupID) bool { return id >= idleGroupsFrom && id < idleGroupsTo }), err
}

// See logtest.Torture for the properties that this test checks.
func TestRandomFaultsCauseNoSilentDataLoss(t *testing.T) {
	var stats logtest.TortureStats
	var directWrites atomic.Int64
	runs := uint64(*tortureRuns)
	if testing.Short() {
		runs /= 5
	}
	for seed := *firstSeed; seed < *firstSeed+runs; seed++ {
		prepared := func(f vfs.FS) (persistentlog.PersistentLog, error) {
			if seed%4 != 0 {
				f = &directDisk{FS: f, t: t, refuseEvery: int64(seed % 2 * 23), writes: &directWrites}
			}
			options := testOptions(f)
			options.PrepareSegments = int(seed % 3) // A third of the runs use files that grow.
			options.SegmentBytes <<= seed % 3       // In the other runs, segments double in size.
			l, err := Open(storetest.Dir, options)
			if err != nil {
				return nil, err
			}
			return crowdedLog{l}, nil
		}
		one, err := logtest.Torture(func() (logtest.TortureStore, error) {
			disk := newFormattedDisk(t)
			if seed%8 == 0 {
				addIdleGroups(t, disk)
			}
			return tortureTarget{storetest.NewTortureStore(disk, prepared)}, nil
		}, seed)
		require.NoError(t, err)
		stats.Add(one)
	}
	t.Log(stats, "direct writes:", directWrites.Load())
	require.True(t, runs < 12 || directWrites.Load() > 0)
}
