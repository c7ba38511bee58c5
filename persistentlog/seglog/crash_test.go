package seglog

import (
	"flag"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
)

var (
	tortureRuns = flag.Int("tortures", 200, "how many random histories the tests of this package run")
	firstSeed   = flag.Uint64("seed", 0, "the seed of the first random history")
)

// The test cuts the power before a random file system call, and keeps a random part of the unsynced data. It then
// reopens the store and continues the same workload, twice more.
func TestRandomCrashesLoseNoAcknowledgedSave(t *testing.T) {
	slowtest.Mark(t)
	runs := uint64(*tortureRuns)
	if testing.Short() {
		runs = max(1, runs/5)
	}
	for seed := *firstSeed; seed < *firstSeed+runs; seed++ {
		prepared := func(f vfs.FS) (persistentlog.PersistentLog, error) {
			options := testOptions(f)
			options.PrepareSegments = int(seed % 3) // A third of the runs use files that grow.
			options.SegmentBytes <<= seed % 3       // In the other runs, segments double in size.
			return Open(storetest.Dir, options)
		}
		require.NoError(t, storetest.Torture(newFormattedDisk(t), seed, prepared, openLogOn))
	}
}

// The test opens, writes, compacts and closes a store. In each run, a different file system call fails once, and all
// later calls succeed.
func TestAnyFailedFileSystemCallStopsTheStore(t *testing.T) {
	base := newFormattedDisk(t)
	run := func(at int) int {
		calls, err := storetest.RunWithFailure(base.CrashClone(vfs.CrashCloneCfg{}), at, openLogOn, openLogOn,
			func(persistentlog.PersistentLog) error { return nil })
		require.NoError(t, err)
		return calls
	}
	total := run(-1)
	require.Greater(t, total, 100)
	step := 1
	if testing.Short() {
		step = 7
	}
	for at := 0; at < total; at += step {
		run(at)
	}
}

// A process is killed while its newest save is only in the page cache. The test then cuts the power at each sync of the
// next Open, and keeps some pages of that save and of the batch after it.
func TestPowerFailureDuringRecoveryDoesNotDamageTheStore(t *testing.T) {
	for seed := range uint64(40) {
		mem := newFormattedDisk(t)
		w := storetest.NewWriter(1)
		fail, opening := false, false
		var left []*vfs.MemFS
		f := errorfs.Wrap(mem, storetest.SerializedInjector(func(op errorfs.Op) error {
			switch {
			case op.Kind != errorfs.OpFileSyncData || !strings.HasSuffix(op.Path, segmentSuffix):
			case fail:
				return storetest.ErrDisk
			case opening:
				left = append(left, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(seed, 9))}))
			}
			return nil
		}))
		l := mustOpen(t, f)
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 100)}))
		acknowledged := w.Next
		fail = true
		require.ErrorIs(t, l.Save([]persistentlog.Update{w.Update(1, 20_000)}), persistentlog.ErrFenced)
		require.NoError(t, l.Close())
		fail, opening = false, true
		require.NoError(t, mustOpen(t, f).Close())
		require.NotEmpty(t, left)
		for _, disk := range left {
			l, err := Open(storetest.Dir, testOptions(disk))
			require.NoError(t, err, "seed %d", seed)
			state, err := l.Load(1)
			require.NoError(t, err)
			require.False(t, state.Hard.Lost)
			require.GreaterOrEqual(t, state.Next, acknowledged)
			require.NoError(t, l.Close())
		}
	}
}
