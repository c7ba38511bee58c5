package pebblelog

import (
	"flag"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
)

var (
	tortureRuns = flag.Int("tortures", 25, "how many random histories the tests of this package run")
	firstSeed   = flag.Uint64("seed", 0, "the seed of the first random history")
)

// The test cuts the power before a random file system call, and keeps a random part of the unsynced data. It then
// reopens the store and continues the same workload, twice more.
func TestRandomCrashesLoseNoAcknowledgedSave(t *testing.T) {
	runs := uint64(*tortureRuns)
	if testing.Short() {
		runs = max(1, runs/5)
	}
	for seed := *firstSeed; seed < *firstSeed+runs; seed++ {
		prepared := func(f vfs.FS) (persistentlog.PersistentLog, error) {
			options := testOptions(f)
			options.WALPrepareBytes = int(seed%2) << 17 // Half of the runs use prepared files.
			return Open(testDir, options)
		}
		require.NoError(t, storetest.Torture(newFormattedDisk(t), seed, prepared, openLogOn))
	}
}

// The test opens, writes, flushes, compacts and closes a store. In each run, a different file system call fails once,
// and all later calls succeed.
func TestAnyFailedFileSystemCallStopsTheStore(t *testing.T) {
	base := newFormattedDisk(t)
	run := func(at int) int {
		calls, err := storetest.RunWithFailure(base.CrashClone(vfs.CrashCloneCfg{}), at, openLogOn, openLogOn, func(l persistentlog.PersistentLog) error {
			log := l.(*Log)
			if err := log.fence.Check(); err != nil {
				return err
			}
			if err := log.db.Flush(); err != nil {
				return err
			}
			return log.fence.Check()
		})
		require.NoError(t, err)
		return calls
	}
	total := run(-1)
	require.Greater(t, total, 100)
	step := max(1, total/80) // A torture run fails every call, and a normal run only a sample.
	switch {
	case *tortureRuns > 100:
		step = 1
	case testing.Short():
		step *= 5
	}
	for at := 0; at < total; at += step {
		run(at)
	}
}
