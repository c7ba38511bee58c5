package pebblelog

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// diskAfterKill returns a copy of the disk as a killed process leaves it, with all unsynced data intact.
func diskAfterKill(mem *vfs.MemFS) *vfs.MemFS {
	return mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
}

// listDatabaseFiles returns the names in the database directory that have the given prefix and suffix, oldest first.
func listDatabaseFiles(t *testing.T, mem *vfs.MemFS, prefix, suffix string) (dir string, names []string) {
	t.Helper()
	dir = mem.PathJoin(testDir, pebbleDirName)
	all, err := mem.List(dir)
	require.NoError(t, err)
	slices.Sort(all)
	for _, name := range all {
		if strings.HasPrefix(name, prefix) && strings.HasSuffix(name, suffix) {
			names = append(names, name)
		}
	}
	require.NotEmpty(t, names)
	return dir, names
}

// The test restores an earlier manifest and its tables, which has the same effect as damage to the last edit. The table
// with the newest vote is no longer listed, and its write-ahead log is deleted. A later write-ahead log contains the
// save that the sync marker expects, so only the gap in the save numbers reveals the loss.
func TestOutdatedManifestDoesNotRestoreAnOlderVote(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	dir, _ := listDatabaseFiles(t, mem, "MANIFEST-", "")
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 3}}}))
	require.NoError(t, l.db.Flush())
	earlier := diskAfterKill(mem)
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 6, Vote: 3}}}))
	require.NoError(t, l.db.Flush())
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(2).Update(2, 100)}))
	killed := diskAfterKill(mem)
	require.NoError(t, l.Close())
	require.NoError(t, mustOpen(t, diskAfterKill(killed)).Close(), "it is sound so far")

	_, logs := listDatabaseFiles(t, killed, "", ".log")
	for _, name := range logs[:len(logs)-1] {
		require.NoError(t, killed.Remove(killed.PathJoin(dir, name))) // Pebble would remove this file eventually.
	}
	_, tables := listDatabaseFiles(t, earlier, "", ".sst")
	_, manifests := listDatabaseFiles(t, earlier, "MANIFEST-", "")
	for _, name := range append(tables, manifests...) {
		file, err := earlier.Open(earlier.PathJoin(dir, name))
		require.NoError(t, err)
		content, err := io.ReadAll(file)
		require.NoError(t, err)
		require.NoError(t, file.Close())
		require.NoError(t, storedir.WriteFile(killed, dir, name, content))
	}
	_, err := Open(testDir, testOptions(killed))
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, "are missing, although later saves are present")
}

// The test removes individual saves from a store, or changes their order.
func TestGapInSaveNumbersIsReportedAsDamage(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	number := l.SaveNumber()
	batch := func(before, after uint64) {
		b := l.db.NewBatch()
		require.NoError(t, appendSaveRange(b, before, after))
		require.NoError(t, b.Commit(pebble.Sync))
		require.NoError(t, b.Close())
	}
	batch(number, number+1)
	whole := diskAfterKill(mem)
	batch(number+3, number+4)
	gap := diskAfterKill(mem)
	require.NoError(t, l.Close())
	l, err := Open(testDir, testOptions(whole))
	require.NoError(t, err)
	require.Equal(t, number+3, l.SaveNumber(), "one is left out by each open")
	require.NoError(t, l.Close())
	_, err = Open(testDir, testOptions(gap))
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, fmt.Sprintf("the saves after save %d are missing", number+1))
	require.ErrorContains(t, err, "format a new store")
}

// The test removes or empties the newest write-ahead log file, both after a kill and after a clean Close.
func TestLossOfTheNewestWALFileIsDetected(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 5 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 100)}))
	}
	killed := diskAfterKill(mem)
	require.NoError(t, l.Close())
	for name, disk := range map[string]*vfs.MemFS{"killed": killed, "closed": mem} {
		for what, edit := range map[string]func(f *vfs.MemFS, path string) error{
			"removed": func(f *vfs.MemFS, path string) error { return f.Remove(path) },
			"emptied": func(f *vfs.MemFS, path string) error {
				return editFile(f, f.PathDir(path), f.PathBase(path), func([]byte) []byte { return nil })
			},
		} {
			broken := diskAfterKill(disk)
			dir, logs := listDatabaseFiles(t, broken, "", ".log")
			require.NoError(t, edit(broken, broken.PathJoin(dir, logs[len(logs)-1])))
			lost, err := Open(testDir, testOptions(broken))
			require.NoError(t, err, "%s, %s", name, what)
			state, err := lost.Load(1)
			require.NoError(t, err)
			require.True(t, state.Hard.Lost, "%s, %s", name, what)
			require.NoError(t, lost.Close())
		}
	}
}

// Two write-ahead log files are not yet flushed to tables. The test removes the older one, or truncates it between two
// records, and so loses a vote that the newer file does not contain.
func TestLossOfAnOlderWALFileIsReportedAsDamage(t *testing.T) {
	mem, gate := newFormattedDisk(t), make(chan struct{})
	var opened atomic.Bool
	l := mustOpen(t, errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && opened.Load() {
			<-gate // Block all flushes to tables.
		}
		return nil
	})))
	opened.Store(true)
	_, before := listDatabaseFiles(t, mem, "", ".log")
	old := before[len(before)-1]
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(1).Update(1, 10)}))
	info, err := mem.Stat(mem.PathJoin(testDir, pebbleDirName, old))
	require.NoError(t, err)
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 6, Vote: 3}}}))
	w := newWriter(2)
	for newest := old; newest == old; { // Pebble may remove even older files during this loop.
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 30_000)}))
		_, after := listDatabaseFiles(t, mem, "", ".log")
		newest = after[len(after)-1]
	}
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 30)}))
	killed := diskAfterKill(mem)
	close(gate)
	require.NoError(t, l.Close())
	for what, edit := range map[string]func(f *vfs.MemFS, dir string) error{
		"untouched": func(*vfs.MemFS, string) error { return nil },
		"removed":   func(f *vfs.MemFS, dir string) error { return f.Remove(f.PathJoin(dir, old)) },
		"cut": func(f *vfs.MemFS, dir string) error {
			return editFile(f, dir, old, func(b []byte) []byte { return b[:info.Size()] })
		},
	} {
		broken := diskAfterKill(killed)
		require.NoError(t, edit(broken, broken.PathJoin(testDir, pebbleDirName)))
		l, err := Open(testDir, testOptions(broken))
		if what == "untouched" {
			require.NoError(t, err)
			require.NoError(t, l.Close())
			continue
		}
		require.ErrorIs(t, err, persistentlog.ErrDamaged, what)
	}
}

// Each read call fails once while blocks are read from tables. A temporary read error must not be reported as damage,
// because a damaged store gets replaced.
func TestReadErrorIsNotReportedAsDamage(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 40 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(3, 900)}))
	}
	require.NoError(t, l.db.Flush())
	require.NoError(t, l.Close())
	failed := 0
	for at := 0; ; at++ {
		var reads atomic.Int64 // Pebble's background goroutines read too.
		var armed atomic.Bool
		disk := diskAfterKill(mem)
		options := testOptions(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if armed.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsRead && reads.Add(1)-1 == int64(at) {
				return errDisk
			}
			return nil
		})))
		l, err := Open(testDir, options)
		require.NoError(t, err)
		armed.Store(true)
		state, err := l.Load(1)
		if err == nil {
			_, err = l.Blocks(1, 1, state.Next, 1<<30)
		}
		armed.Store(false)
		tripped := reads.Load() > int64(at)
		if err != nil {
			require.ErrorIs(t, err, errDisk, "read %d", at)
			require.NotErrorIs(t, err, persistentlog.ErrDamaged, "read %d", at)
			failed++
			// The failed read belonged to Pebble's background work.
			if _, err = l.Blocks(1, 1, w.Next, 1<<30); err != nil {
				require.ErrorIs(t, err, persistentlog.ErrFenced, "it can be read again after read %d failed", at)
				require.NotErrorIs(t, err, persistentlog.ErrDamaged)
				failed--
			}
		}
		if err := l.Close(); err != nil { // A failed background read can also be reported by Close.
			require.True(t, tripped)
			require.ErrorIs(t, err, persistentlog.ErrFenced)
			require.ErrorIs(t, err, errDisk)
		}
		if !tripped {
			break
		}
	}
	require.Greater(t, failed, 5)
}

func TestSaveRangesMergeInAnyOrder(t *testing.T) {
	k := makeKey(0, kindSaveRange, 0)
	operand := func(before, number uint64) []byte {
		return appendChecksum(k, saveRange{before: before, last: number}.appendTo(nil))
	}
	finish := func(m pebble.ValueMerger) saveRange {
		b, _, err := m.Finish(true)
		require.NoError(t, err)
		record, err := verifyChecksum(k[:], b)
		require.NoError(t, err)
		all, err := parseSaveRange(record)
		require.NoError(t, err)
		return all
	}
	newer := func(values [][]byte) saveRange {
		m, err := saveRangeMerger.Merge(k[:], values[0])
		require.NoError(t, err)
		for _, v := range values[1:] {
			require.NoError(t, m.MergeNewer(v))
		}
		return finish(m)
	}
	older := func(values [][]byte) saveRange {
		m, err := saveRangeMerger.Merge(k[:], values[len(values)-1])
		require.NoError(t, err)
		for _, v := range slices.Backward(values[:len(values)-1]) {
			require.NoError(t, m.MergeOlder(v))
		}
		return finish(m)
	}
	operands := [][]byte{operand(0, 1), operand(1, 2), operand(2, 4), operand(4, 5)}
	flipped := append([]byte{operands[1][0] ^ 1}, operands[1][1:]...)
	for name, c := range map[string]struct {
		values [][]byte
		want   saveRange
	}{
		"all":                {operands, saveRange{last: 5}},
		"a part":             {operands[1:3], saveRange{before: 1, last: 4}},
		"one is missing":     {[][]byte{operands[0], operands[2], operands[3]}, saveRange{last: 5, gapAfter: 1}},
		"one is there twice": {[][]byte{operands[0], operands[1], operands[1], operands[2]}, saveRange{last: 4, gapAfter: 2}},
		"two gaps":           {[][]byte{operands[0], operands[2], operands[2]}, saveRange{last: 4, gapAfter: 1}},
	} {
		require.Equal(t, c.want, newer(c.values), name)
		require.Equal(t, c.want, older(c.values), name)
		require.Equal(t, c.want.gapAfter == 0 && c.want.before == 0, c.want.checkComplete() == nil, name)
	}
	for name, values := range map[string][][]byte{
		"a flipped bit in the middle": {operands[0], flipped, operands[2]},
		"a flipped bit at the start":  {flipped, operands[2]},
		"a flipped bit at the end":    {operands[0], flipped},
		"another record":              {operands[0], appendChecksum(k, appendUint64(nil, 2)), operands[2]},
	} {
		require.NotZero(t, newer(values).gapAfter, name)
		require.NotZero(t, older(values).gapAfter, name)
	}
}
