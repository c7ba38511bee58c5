package pebblelog

import (
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The test cuts the power at every step of an Open that flushes the previous write-ahead log to a table. It then
// truncates the manifest so that the table is no longer listed. If the write-ahead log is already deleted, only the
// sync marker can reveal the loss.
func TestTruncatedManifestIsDetectedAfterAPowerFailure(t *testing.T) {
	slowtest.Mark(t)
	mem := newFormattedDisk(t)
	require.NoError(t, mustOpen(t, mem).Close()) // This moves the identity record into a table of its own.
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 5 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 100)}))
	}
	first := mem.CrashClone(vfs.CrashCloneCfg{}) // The saves are synced, but the sync marker is not.
	require.NoError(t, l.Close())

	refused, whole := 0, 0
	for _, disk := range crashStatesOfOpen(t, first) {
		for _, damaged := range disksWithTruncatedManifest(t, disk) {
			l, err := Open(testDir, testOptions(damaged))
			if err != nil {
				require.ErrorIs(t, err, persistentlog.ErrDamaged)
				refused++
				continue
			}
			state, err := l.Load(1)
			require.NoError(t, err)
			if !state.Hard.Lost {
				require.Equal(t, raft.Index(11), state.Next, "what was saved is missing, and nothing tells")
				whole++
			}
			require.NoError(t, l.Close())
		}
	}
	require.Positive(t, refused)
	require.Positive(t, whole)
}

// crashStatesOfOpen opens and closes a store. It returns, for each modifying call, a disk as a power failure before
// that call could leave it.
func crashStatesOfOpen(t *testing.T, disk *vfs.MemFS) (moments []*vfs.MemFS) {
	t.Helper()
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(1, 7))
	live := disk.CrashClone(vfs.CrashCloneCfg{})
	l := mustOpen(t, errorfs.Wrap(live, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for range 2 {
				moments = append(moments, live.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng}))
			}
		}
		return nil
	})))
	require.NoError(t, l.Close())
	mu.Lock()
	defer mu.Unlock()
	return moments
}

// disksWithTruncatedManifest returns copies of a disk in which the newest manifest is truncated at different offsets.
func disksWithTruncatedManifest(t *testing.T, disk *vfs.MemFS) (damaged []*vfs.MemFS) {
	t.Helper()
	dir, names := listDatabaseFiles(t, disk, "MANIFEST-", "")
	name := names[len(names)-1]
	info, err := disk.Stat(disk.PathJoin(dir, name))
	require.NoError(t, err)
	for at := info.Size() / 8; at < info.Size(); at += 23 {
		copied := disk.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, editFile(copied, dir, name, func(b []byte) []byte { return b[:at] }))
		damaged = append(damaged, copied)
	}
	return damaged
}

// The test checks the order of file system calls. A write-ahead log file may be removed or reused only after the sync
// marker was synced with the newest save in that file.
func TestWALFileIsRemovedOnlyAfterTheSyncMarkerIsDurable(t *testing.T) {
	var mu sync.Mutex
	noted, behind, removed, reused := false, false, 0, 0
	before := 0 // WAL files removed or reused before the last write of the sync marker
	var early []string
	l := mustOpen(t, errorfs.Wrap(newFormattedDisk(t), errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		switch {
		case strings.HasSuffix(op.Path, "witness") && op.Kind == errorfs.OpFileWriteAt:
			noted, behind, before = true, removed+reused > before, removed+reused
		case strings.HasSuffix(op.Path, "witness") && op.Kind == errorfs.OpFileSyncData:
			noted, behind = false, false
		case op.Kind == errorfs.OpRemove && strings.HasSuffix(op.Path, ".log"):
			removed++
		case op.Kind == errorfs.OpReuseForWrite && strings.HasSuffix(op.Path, ".log"):
			reused++
		default:
			return nil
		}
		if noted && (op.Kind == errorfs.OpRemove || op.Kind == errorfs.OpReuseForWrite) {
			early = append(early, op.Path)
		}
		return nil
	})))
	w := newWriter(2)
	for i := range 300 {
		size := 30_000
		if i%20 == 0 {
			size = 600_000 // This batch gets its own memtable, which may be flushed before Save returns.
		}
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, size)}))
		mu.Lock()
		require.False(t, behind, "save %d is reported, its log may be gone, and the sync marker of it is not durable", i)
		mu.Unlock()
	}
	require.NoError(t, l.Close())
	mu.Lock()
	defer mu.Unlock()
	require.Positive(t, reused)
	require.Empty(t, early)
	t.Logf("%d removed, %d used again", removed, reused)
}
