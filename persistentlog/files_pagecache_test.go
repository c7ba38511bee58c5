package persistentlog_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// pageCacheFS models how Linux treats a failed sync. The unsynced bytes stay readable, but no later sync makes them
// durable unless they are written again.
type pageCacheFS struct {
	persistentlog.FS
	files      map[string]*byteStates
	overlapped bool // syncs run in the background, as on a real disk

	mu                sync.Mutex // held during a write or a sync
	syncsUntilFailure int        // counts down with each sync; the sync that reaches zero fails
}

// byteStates records, for each byte of a file, whether it is dirty and whether it is durable.
type byteStates struct{ dirty, durable []bool }

type pageCacheFile struct {
	persistentlog.File
	fs     *pageCacheFS
	states *byteStates
}

func newPageCacheFS(t *testing.T) *pageCacheFS {
	dir, err := vfsdir.New(vfs.NewMem(), "snapshots")
	require.NoError(t, err)
	return &pageCacheFS{FS: dir, files: map[string]*byteStates{}}
}

func (f *pageCacheFS) Create(name string) (persistentlog.File, error) {
	f.files[name] = new(byteStates)
	file, err := f.FS.Create(name)
	return f.wrap(file, name), err
}

func (f *pageCacheFS) wrap(file persistentlog.File, name string) persistentlog.File {
	file = pageCacheFile{file, f, f.files[name]}
	if f.overlapped {
		return persistentlog.WithOverlappedSyncs(file)
	}
	return file
}

func (f *pageCacheFS) Open(name string, write bool) (persistentlog.File, error) {
	file, err := f.FS.Open(name, write)
	if err != nil {
		return nil, err
	}
	return f.wrap(file, name), nil
}

func (f *pageCacheFS) Rename(from, to string) error {
	f.files[to] = f.files[from]
	delete(f.files, from)
	return f.FS.Rename(from, to)
}

func (f pageCacheFile) WriteAt(b []byte, at int64) (int, error) {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	for end := int(at) + len(b); len(f.states.dirty) < end; {
		f.states.dirty, f.states.durable = append(f.states.dirty, false), append(f.states.durable, false)
	}
	for i := range b {
		f.states.dirty[int(at)+i], f.states.durable[int(at)+i] = true, false
	}
	return f.File.WriteAt(b, at)
}

var errSync = errors.New("the sync failed")

func (f pageCacheFile) Sync() error {
	f.fs.mu.Lock()
	defer f.fs.mu.Unlock()
	f.fs.syncsUntilFailure--
	failed := f.fs.syncsUntilFailure == 0
	for i, dirty := range f.states.dirty {
		if dirty && !failed {
			f.states.durable[i] = true
		}
	}
	clear(f.states.dirty)
	if failed {
		return errSync
	}
	return nil
}

func TestTransferResumedAfterAFailedSyncIsDurable(t *testing.T) {
	// If the process is not killed, the writer is aborted normally.
	for _, killed := range []bool{false, true} {
		disk := newPageCacheFS(t)
		options := persistentlog.FilesOptions{FS: disk, PieceBytes: testPieceBytes, SyncBytes: 2 * testPieceBytes}
		f, err := persistentlog.OpenFiles("", options)
		require.NoError(t, err)
		b := testData(7*testPieceBytes + 40)
		w, err := f.Create(transferMeta(9, b))
		require.NoError(t, err)
		disk.syncsUntilFailure = 1
		_, err = w.Write(b[:3*testPieceBytes])
		require.ErrorIs(t, err, errSync)
		if killed {
			f, err = persistentlog.OpenFiles("", options)
			require.NoError(t, err)
		} else {
			require.NoError(t, w.Abort(true))
		}

		w, err = f.Create(transferMeta(9, b))
		require.NoError(t, err)
		_, err = w.Write(b[w.Offset():])
		require.NoError(t, err)
		_, err = w.Commit()
		require.NoError(t, err)
		disk.requireDurableSnapshots(t)
	}
}

func (f *pageCacheFS) requireDurableSnapshots(t *testing.T) {
	t.Helper()
	for name, p := range f.files {
		if strings.HasSuffix(name, ".snapshot") {
			require.Equal(t, -1, slices.Index(p.durable, false), "the first byte that a power cut takes")
		}
	}
}

func TestCommittedSnapshotIsDurableWhicheverBackgroundSyncFails(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 300 {
		disk := newPageCacheFS(t)
		disk.overlapped = true
		options := persistentlog.FilesOptions{FS: disk, PieceBytes: testPieceBytes, SyncBytes: (1 + random.IntN(3)) * testPieceBytes}
		f, err := persistentlog.OpenFiles("", options)
		require.NoError(t, err)
		b := testData(1 + random.IntN(9*testPieceBytes))
		meta := []raft.SnapshotMeta{localMeta(9), transferMeta(9, b)}[random.IntN(2)]
		for committed := false; !committed; {
			disk.syncsUntilFailure = 1 + random.IntN(12)
			w, err := f.Create(meta)
			if err != nil {
				require.ErrorIs(t, err, errSync)
				continue
			}
			end := min(len(b), int(w.Offset())+random.IntN(2*len(b)))
			if _, err = w.Write(b[w.Offset():end]); err != nil || end < len(b) {
				err = errors.Join(err, w.Abort(true))
			} else {
				_, err = w.Commit()
				committed = err == nil
			}
			if err != nil {
				require.ErrorIs(t, err, errSync)
			}
		}
		disk.requireDurableSnapshots(t)
		back, err := readSnapshot(f, transferMeta(9, b), 0)
		require.NoError(t, err)
		require.Equal(t, b, back)
	}
}
