package pebblelog

import (
	"encoding/hex"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func TestSaveOfManyGroupsNeedsOnlyOneSync(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	before := l.Stats()
	var updates []persistentlog.Update
	for id := raft.GroupID(1); id <= 50; id++ {
		w := newWriter(id)
		updates = append(updates, persistentlog.Update{Group: id, Hard: &raft.HardState{Term: 1}, Blocks: []raft.Block{w.Block(1, 9), w.Block(7, 9)}})
	}
	require.NoError(t, l.Save(updates))
	after := l.Stats()
	require.Equal(t, before.Syncs+1, after.Syncs)
	require.Equal(t, before.Saves+1, after.Saves)
	require.Equal(t, before.SaveNumber+1, after.SaveNumber)
	require.Greater(t, after.BytesSaved, uint64(50*2*raft.BlockHeaderSize))
	require.Positive(t, after.MemtableBytes)
	require.NoError(t, after.Fenced)
}

// openCompactedStore saves 30 blocks of 3 entries and a snapshot pointer at index 50, and compacts through that index.
func openCompactedStore(t *testing.T, mem vfs.FS) *Log {
	t.Helper()
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 30 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(3, 100)}))
	}
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Snapshot: &raft.SnapshotMeta{Group: 1, Index: 50, Term: 1}}}))
	require.NoError(t, l.Compact(1, 50))
	return l
}

func blockKeys(t *testing.T, l *Log) (first []raft.Index) {
	t.Helper()
	r, err := l.newGroupReader(1)
	require.NoError(t, err)
	seek := makeKey(1, kindBlock, 0)
	for valid := r.it.SeekGE(seek[:]); valid; valid = r.it.Next() {
		at, ok := r.currentIndex(kindBlock)
		require.True(t, ok)
		first = append(first, at)
	}
	r.close(&err)
	require.NoError(t, err)
	return first
}

func TestCompactionIsWrittenWithTheNextBatch(t *testing.T) {
	mem := newFormattedDisk(t)
	l := openCompactedStore(t, mem)
	syncs := l.Stats().Syncs
	state, err := l.Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.Index(51), state.First)
	_, err = l.Blocks(1, 50, 60, 1<<20)
	require.ErrorIs(t, err, persistentlog.ErrCompacted)
	blocks, err := l.Blocks(1, 51, 91, 1<<20)
	require.NoError(t, err)
	require.Equal(t, raft.Index(51), blocks[0].First(), "within a block that begins at 49")
	require.Len(t, blockKeys(t, l), 30, "nothing was written yet")
	require.Equal(t, syncs, l.Stats().Syncs)
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 2, Hard: &raft.HardState{Term: 1}}}))
	require.Equal(t, raft.Index(49), blockKeys(t, l)[0], "the save of another group took it along")
	require.NoError(t, l.Close())
	state, err = mustOpen(t, mem).Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.Index(51), state.First)
}

func TestCloseWritesPendingCompactions(t *testing.T) {
	mem := newFormattedDisk(t)
	require.NoError(t, openCompactedStore(t, mem).Close())
	l := mustOpen(t, mem)
	state, err := l.Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.Index(51), state.First)
	require.Equal(t, raft.Index(49), blockKeys(t, l)[0])
}

func TestBlocksCompactedBeforeAFlushAreNotWrittenToTables(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	w := newWriter(1)
	for range 40 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 8<<10)}))
	}
	last := w.Next - 1
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Snapshot: &raft.SnapshotMeta{Group: 1, Index: last, Term: 1}}}))
	require.NoError(t, l.Compact(1, last))
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 10)}))
	require.NoError(t, l.db.Flush())
	var flushed int64
	levels := l.db.Metrics().Levels
	for i := range levels {
		flushed += int64(levels[i].TablesSize)
	}
	require.Less(t, flushed, int64(40*8<<10/2), "320 KiB were saved and dropped")
}

// hangingFS is a disk whose syncs block until the test releases them.
type hangingFS struct {
	vfs.FS
	hang     atomic.Bool
	released chan struct{}
}

func (h *hangingFS) wait(op errorfs.Op) error {
	if h.hang.Load() && op.Kind == errorfs.OpFileSyncData {
		<-h.released
	}
	return nil
}

func TestCloseTimesOutOnAHungDiskAndNamesTheCall(t *testing.T) {
	h := &hangingFS{released: make(chan struct{})}
	options := testOptions(errorfs.Wrap(newFormattedDisk(t), errorfs.InjectorFunc(h.wait)))
	options.CloseTimeout = 20 * time.Millisecond
	l, err := Open(testDir, options)
	require.NoError(t, err)
	h.hang.Store(true)
	saved := make(chan error)
	go func() { saved <- l.Save([]persistentlog.Update{newWriter(1).Update(1, 1)}) }()
	for len(strings.Split(l.fence.DescribeInFlight(), "sync")) < 2 {
		runtime.Gosched()
	}
	err = l.Close()
	require.ErrorContains(t, err, "sync")
	require.ErrorContains(t, err, ".log")
	close(h.released)
	require.NoError(t, <-saved)
	// The blocked goroutine can now exit, and goleak checks that it does.
}

func TestNothingIsWrittenAfterTheFirstFailure(t *testing.T) {
	mem := newFormattedDisk(t)
	var failing atomic.Bool
	var changes atomic.Int64
	f := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
			return nil
		}
		changes.Add(1)
		if failing.Load() {
			return errDisk
		}
		return nil
	}))
	l, err := Open(testDir, testOptions(f))
	require.NoError(t, err)
	w := newWriter(1)
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(100, 1000)}))
	failing.Store(true)
	err = l.Save([]persistentlog.Update{w.Update(1, 1)})
	require.ErrorIs(t, err, persistentlog.ErrFenced)
	require.ErrorIs(t, err, errDisk)
	for !l.fence.Idle() { // Wait for the calls that were in progress when the store failed.
		runtime.Gosched()
	}
	failing.Store(false) // The disk works again, but the store must not use it.
	at := changes.Load()
	require.ErrorIs(t, l.Save([]persistentlog.Update{w.Update(1, 1)}), errDisk, "the first cause stays")
	require.NoError(t, l.db.Flush(), "Pebble is told that all is well")
	_, err = l.Load(1)
	require.ErrorIs(t, err, persistentlog.ErrFenced)
	require.ErrorIs(t, l.Stats().Fenced, errDisk)
	require.NoError(t, l.Close())
	require.Equal(t, at, changes.Load())
	state, err := mustOpen(t, mem).Load(1)
	require.NoError(t, err)
	require.Equal(t, raft.Index(101), state.Next)
}

func TestFatalPebbleErrorsStopTheStoreButNotTheProcess(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	l.db.Metrics() // The database is still open.
	l.options.pebbleOptions(l.fs, l.fence).Logger.Fatalf("commit %d: %v", 7, errDisk)
	err := l.Save([]persistentlog.Update{newWriter(1).Update(1, 1)})
	require.ErrorIs(t, err, persistentlog.ErrFenced)
	require.ErrorContains(t, err, "commit 7")
	require.ErrorIs(t, err, errDisk)
	require.NoError(t, l.Close())
	l = mustOpen(t, newFormattedDisk(t))
	require.ErrorContains(t, commitBatch(l.batch), "pebble panicked: pebble: batch already", "Open used this batch, and a used batch panics")
}

func TestClosedLogReturnsErrClosed(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	require.NoError(t, l.Close())
	require.NoError(t, l.Close())
	require.ErrorIs(t, l.Save([]persistentlog.Update{newWriter(1).Update(1, 1)}), persistentlog.ErrClosed)
	require.ErrorIs(t, l.Compact(1, 1), persistentlog.ErrClosed)
	require.ErrorIs(t, l.Destroy(1), persistentlog.ErrClosed)
	for _, f := range []func() error{
		func() error { _, err := l.Load(1); return err },
		func() error { _, err := l.Groups(); return err },
		func() error { _, err := l.Blocks(1, 1, 2, 1); return err },
	} {
		require.ErrorIs(t, f(), persistentlog.ErrClosed)
	}
}

func TestSaveRejectsRecordsThatCannotBeDecoded(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	err := l.Save([]persistentlog.Update{{Group: 1, Installed: true, Snapshot: &raft.SnapshotMeta{Group: 1, Index: 3, Term: 1, Size: -1}}})
	require.ErrorIs(t, err, persistentlog.ErrBadUpdate)
	groups, err := l.Groups()
	require.NoError(t, err)
	require.Empty(t, groups)
}

func TestWALUsesPreparedFiles(t *testing.T) {
	mem := newFormattedDisk(t)
	options := testOptions(mem)
	options.WALPrepareBytes = 2 << 20
	for run := range 2 {
		l, err := Open(testDir, options)
		require.NoError(t, err)
		for !l.wal.preparer.hasFileLargerThan(0) {
			runtime.Gosched()
		}
		size, _, err := walSize(mem)
		require.NoError(t, err)
		// In the first run, the spare file may not be ready in time for Pebble's first write-ahead log.
		if run == 1 {
			require.GreaterOrEqual(t, size, walFileBytes(firstMemtableBytes), "the spare of the first run is the write-ahead log of the second")
		}
		w := newWriter(raft.GroupID(run + 1))
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(5, 100)}))
		require.NoError(t, l.Close())
		left := mustOpen(t, mem.CrashClone(vfs.CrashCloneCfg{}))
		state, err := left.Load(w.Group)
		require.NoError(t, err)
		require.Equal(t, raft.Index(6), state.Next)
		require.NoError(t, left.Close())
	}
}

// The test writes one record of each kind and compares all keys and values with the layout in docs/dev/internal-formats.md.
func TestRecordsMatchTheDocumentedFormat(t *testing.T) {
	l := mustOpen(t, newFormattedDisk(t))
	member := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), []byte{0x92, 1, 0x93, 0x90, 0x90, 0x90})
	block := raft.NewBlock(raft.BlockMeta{Group: 5, First: 1, Count: 1, Term: 3, Kind: raft.KindMembership, Time: 9}, member)
	require.NoError(t, l.Save([]persistentlog.Update{{
		Group: 5, Hard: &raft.HardState{Term: 3, Vote: 2}, Blocks: []raft.Block{block}, Commit: 1,
		Snapshot: &raft.SnapshotMeta{Group: 5, Index: 1, Term: 3},
	}}))
	it, err := l.db.NewIter(nil)
	require.NoError(t, err)
	var got []string
	for valid := it.First(); valid; valid = it.Next() {
		value, err := it.ValueAndErr()
		require.NoError(t, err)
		got = append(got, hex.EncodeToString(it.Key())+" "+hex.EncodeToString(value))
	}
	require.NoError(t, it.Close())
	blockHex := hex.EncodeToString(block.Bytes())
	require.Equal(t, strings.ReplaceAll(strings.TrimSpace(goldenRecords), "BLOCK", blockHex), strings.Join(got, "\n"),
		"a change of the format needs a new FormatVersion")
	require.Equal(t, fmt.Sprintf("%x", storeKind.EncodeIdentity(testIdentity)), strings.Fields(got[0])[1][:2*len(storeKind.EncodeIdentity(testIdentity))])
}

// lineWriter is an io.Writer that sends each log line to a channel.
type lineWriter chan string

func (l lineWriter) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

// If preparing a file failed on a full disk, the store must try again without waiting for a restart.
func TestFilePreparationResumesWhenSpaceIsFreed(t *testing.T) {
	mem, logged := vfs.NewMem(), make(lineWriter, 100)
	require.NoError(t, mem.MkdirAll(storetest.Dir, 0o700))
	others := mem.PathJoin(storetest.Dir, "others")
	require.NoError(t, storedir.WriteZeros(mem, others, 9<<20, false, nil))
	disk := storetest.NewSmallDisk(mem, 9<<20+1000, 1)
	s := startWALPreparer(&walFS{FS: disk, fence: pebblefence.New(storeKind, slog.New(slog.NewTextHandler(logged, nil)))}, storetest.Dir, 1<<20)
	defer s.close()
	require.Contains(t, <-logged, "cannot preallocate")
	require.NoError(t, mem.Remove(others))
	s.growNextSize(1 << 20)
	require.Eventually(t, func() bool { return s.hasFileLargerThan(0) }, 4*time.Minute, time.Millisecond)
}
