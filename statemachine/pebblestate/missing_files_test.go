package pebblestate

import (
	"bytes"
	"flag"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
)

var kills = flag.Int("kills", 8, "the number of process runs in TestNoLostFileLeavesAStateThatTheLogCannotContinue")

const pebbleDir = testDir + "/" + databaseName

// killer copies the disk at a chosen write to a table or a manifest, which is during a flush, a compaction or a restore.
type killer struct {
	disk   *vfs.MemFS
	config vfs.CrashCloneCfg

	mu    sync.Mutex
	left  int
	after *vfs.MemFS
}

func (k *killer) String() string { return "killer" }

func (k *killer) MaybeError(op errorfs.Op) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && (isTable(op.Path) || strings.Contains(op.Path, "MANIFEST")) {
		k.left--
	}
	if k.left < 0 && k.after == nil {
		k.after = k.disk.CrashClone(k.config)
	}
	return nil
}

func (k *killer) diskAfterKill() *vfs.MemFS {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.after
}

func copyOf(disk *vfs.MemFS) *vfs.MemFS {
	return disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(0, 0))})
}

func filesOf(t *testing.T, disk vfs.FS, matches func(name string) bool) (paths []string) {
	names, err := disk.List(pebbleDir)
	require.NoError(t, err)
	for _, name := range slices.Sorted(slices.Values(names)) {
		if matches(name) {
			paths = append(paths, disk.PathJoin(pebbleDir, name))
		}
	}
	return paths
}

// fileLosses returns each file by itself, all but the newest file of each kind, and all write-ahead logs.
func fileLosses(t *testing.T, disk vfs.FS) (losses [][]string) {
	for _, path := range filesOf(t, disk, func(string) bool { return true }) {
		losses = append(losses, []string{path})
	}
	for _, kind := range []string{walSuffix, ".sst", "MANIFEST"} {
		if paths := filesOf(t, disk, func(name string) bool { return strings.Contains(name, kind) }); len(paths) > 2 {
			losses = append(losses, paths[:len(paths)-1])
		}
	}
	return append(losses, filesOf(t, disk, isWAL))
}

func lose(t *testing.T, disk vfs.FS, paths []string, leaveEmpty bool) {
	for _, path := range paths {
		require.NoError(t, disk.Remove(path))
		if leaveEmpty {
			file, err := disk.Create(path, vfs.WriteCategoryUnspecified)
			require.NoError(t, err)
			require.NoError(t, file.Close())
		}
	}
}

// openLogged also reports whether Open has warned of a lost file.
func openLogged(disk vfs.FS) (m *Machine, warned bool, err error) {
	var lines lockedBuffer
	o := testOptions(disk)
	o.Logger = slog.New(slog.NewTextHandler(&lines, nil))
	m, err = Open(testDir, o)
	lines.mu.Lock()
	defer lines.mu.Unlock()
	return m, bytes.Contains(lines.text, []byte("write-ahead log")), err
}

type lockedBuffer struct {
	mu   sync.Mutex
	text []byte
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.text = append(b.text, p...)
	return len(p), nil
}

// runUntilKill returns the disk after a kill, a power cut or a normal stop. It leaves in c.states the states from which
// a server's log would continue.
func (c *crashRun) runUntilKill(disk *vfs.MemFS) *vfs.MemFS {
	kill := &killer{disk: disk, left: c.r.IntN(80)}
	kill.config = vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 50, 100, 100}[c.r.IntN(4)], RNG: rand.New(rand.NewPCG(c.r.Uint64(), 0))}
	o := testOptions(errorfs.Wrap(disk, kill))
	if c.r.IntN(2) == 0 {
		o.memtableBytes = 2 << 20 // Pebble begins with smaller memtables, and flushes none of the first three.
	}
	m := mustOpen(c.t, o)
	for steps := c.r.IntN(300); steps > 0 && kill.diskAfterKill() == nil; steps-- {
		oldest := c.states[0].index // The server deletes the entries up to this state.
		switch c.r.IntN(200) {
		case 0:
			before := c.newest()
			require.NoError(c.t, c.restore(m))
			if c.newest() != before {
				oldest = c.newest().index
			}
		case 1, 2:
			oldest = c.states[c.r.IntN(len(c.states))].index
			require.NoError(c.t, m.SyncDurable(c.newest().index))
			require.NoError(c.t, m.FlushDurable(oldest))
		default:
			require.NoError(c.t, c.applyBatch(m))
		}
		if kill.diskAfterKill() == nil {
			c.states = c.states[oldest-c.states[0].index:]
		}
	}
	require.NoError(c.t, m.Close())
	if after := kill.diskAfterKill(); after != nil {
		return after
	}
	return disk
}

// requireKnownState closes the machine, and returns its state.
func (c *crashRun) requireKnownState(m *Machine, lost []string) *oracle {
	index, _, err := m.Load()
	require.NoError(c.t, err)
	require.GreaterOrEqual(c.t, index, c.states[0].index, "the log has no entries for the state without %s", lost)
	state := c.states[index-c.states[0].index]
	state.requireHeldBy(c.t, m)
	require.NoError(c.t, m.Close())
	return state
}

func TestNoLostFileLeavesAStateThatTheLogCannotContinue(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := &crashRun{t: t, r: rand.New(rand.NewPCG(testcluster.Seed(t), 1)), states: []*oracle{newOracle()}}
	disk, gaps := vfs.NewCrashableMem(), 0
	fillWALs(t, disk, func(m *Machine) { require.NoError(t, c.applyBatch(m)) })
	for range *kills {
		next := copyOf(disk)
		m, warned, err := openLogged(next)
		require.NoError(t, err)
		require.False(t, warned, "no file is lost")
		nextState := c.requireKnownState(m, nil)
		for _, paths := range fileLosses(t, disk) {
			for _, leaveEmpty := range []bool{false, true} {
				damaged := copyOf(disk)
				lose(t, damaged, paths, leaveEmpty)
				tables := filesOf(t, damaged, func(name string) bool { return strings.HasSuffix(name, ".sst") })
				m, warned, err := openLogged(damaged)
				if err != nil {
					require.False(t, isWAL(paths[0]), "the log could replace %s: %v", paths, err)
					require.ErrorIs(t, err, ErrDamaged, paths)
					require.NotErrorIs(t, err, persistentlog.ErrDamaged, "a node would replace its intact log")
					require.Subset(t, filesOf(t, damaged, isTable), tables, "the file could be put back")
					continue
				}
				state := c.requireKnownState(m, paths)
				if warned {
					gaps++
					if c.r.IntN(4) == 0 { // The numbers must also continue from an older state.
						next, nextState = damaged, state
					}
				}
			}
		}
		c.states = []*oracle{nextState}
		disk = c.runUntilKill(next)
	}
	require.Positive(t, gaps, "no run had several write-ahead logs")
}

// fillWALs writes until the newest state depends on three write-ahead logs.
func fillWALs(t *testing.T, disk vfs.FS, write func(m *Machine)) {
	o := testOptions(disk)
	o.memtableBytes = 4 << 20
	m := mustOpen(t, o)
	for m.db.Metrics().MemTable.Count < 3 {
		write(m)
	}
	require.NoError(t, m.Close())
}

// setUnnumbered writes as releases up to 0.8.0 do.
func setUnnumbered(t *testing.T, m *Machine) {
	m.tx.Set([]byte{byte(m.tx.Len())}, make([]byte, 20<<10))
	require.NoError(t, m.tx.batch.Commit(pebble.NoSync))
	m.tx.batch.Reset()
}

func TestBatchesOfAnOlderReleaseAreNoGap(t *testing.T) {
	disk, index := vfs.NewMem(), uint64(0)
	for range 2 {
		for _, write := range []func(*Machine){
			func(m *Machine) { setUnnumbered(t, m) },
			func(m *Machine) { index++; put(t, m, index, 1, 2, 3, 4, 5, 6, 7, 8) },
		} {
			fillWALs(t, disk, write)
			m, warned, err := openLogged(disk)
			require.NoError(t, err)
			require.False(t, warned)
			require.Equal(t, index, m.tx.meta.Index)
			require.NoError(t, m.Close())
		}
	}
}

func TestGapThatAnOlderReleaseHasFlushedIsDamage(t *testing.T) {
	disk, index := vfs.NewMem(), uint64(0)
	fillWALs(t, disk, func(m *Machine) { index++; put(t, m, index, 1, 2, 3, 4, 5, 6, 7, 8) })
	lose(t, disk, filesOf(t, disk, isWAL)[1:2], false)
	db, err := pebble.Open(pebbleDir, &pebble.Options{FS: disk, Logger: quietPebble{pebble.DefaultLogger}})
	require.NoError(t, err)
	require.NoError(t, db.Close())

	_, err = Open(testDir, testOptions(disk))
	require.ErrorIs(t, err, ErrDamaged)
	require.ErrorContains(t, err, "move the directory "+testDir+" away")
}

type quietPebble struct{ pebble.Logger }

func (quietPebble) Infof(string, ...any) {}

func TestFilledDatabaseNeedsNoWriteAheadLog(t *testing.T) {
	disk := vfs.NewMem()
	m := mustOpen(t, testOptions(disk))
	require.NoError(t, m.Fill(func(tx *Tx) error { tx.Set([]byte("a"), nil); return nil }))
	require.NoError(t, m.Close())
	lose(t, disk, filesOf(t, disk, isWAL), false)

	m = mustOpen(t, testOptions(disk))
	require.Equal(t, 1, m.tx.Len())
	require.NoError(t, m.Close())
}

func TestRunningDatabaseOutlivesTheDeletionOfItsWriteAheadLogs(t *testing.T) {
	disk := vfs.NewMem()
	m := mustOpen(t, testOptions(disk))
	for index := uint64(1); index <= 4; index++ {
		put(t, m, index, byte(index))
		require.NoError(t, m.FlushDurable(index)) // It reuses a file of the previous round.
		lose(t, disk, filesOf(t, disk, isWAL), false)
	}
	require.NoError(t, m.Close())

	m = mustOpen(t, testOptions(disk))
	require.Equal(t, 4, m.tx.Len())
	require.NoError(t, m.Close())
}

func TestFlushDurableFlushesOnlyIfItMustAndCan(t *testing.T) {
	disk := vfs.NewMem()
	m := mustOpen(t, testOptions(disk))
	requireFlush := func(through, want uint64, flushes int64) {
		t.Helper()
		require.NoError(t, m.FlushDurable(through))
		flushed, err := m.db.flushedIndex()
		require.NoError(t, err)
		require.Equal(t, []any{want, flushes}, []any{flushed, m.db.Metrics().Flush.Count})
	}
	put(t, m, 1, 1)
	put(t, m, 2, 2)
	requireFlush(0, 0, 0)
	requireFlush(1, 2, 1)
	put(t, m, 3, 3)
	requireFlush(2, 2, 1)
	disk.TestingSetDiskUsage(vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: 100})
	requireFlush(3, 2, 1)
	disk.TestingSetDiskUsage(vfs.DiskUsage{TotalBytes: 1 << 30, AvailBytes: 1 << 20})
	requireFlush(3, 3, 2)
	require.NoError(t, m.Close())
}
