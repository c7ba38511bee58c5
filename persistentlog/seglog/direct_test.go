package seglog

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// directDisk offers direct writes on an in-memory disk. A power failure can tear them like any other write.
type directDisk struct {
	vfs.FS
	t           *testing.T
	refuseEvery int64 // if not 0, one in that many writes is refused, after a part of it in the case of a full disk
	writes      *atomic.Int64
}

func (d *directDisk) OpenDirect(name string) (storedir.DirectFile, error) {
	file, err := d.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	return directFile{file, d}, err
}

type directFile struct {
	vfs.File
	disk *directDisk
}

func (f directFile) WriteAt(b []byte, at int64) (int, error) {
	assert.Zero(f.disk.t, (int64(len(b))|at|int64(uintptr(unsafe.Pointer(&b[0]))))%storedir.DirectBlock, "a direct write is not aligned")
	var refusal error
	if n, every := f.disk.writes.Add(1), f.disk.refuseEvery; every > 0 && n%every == 0 {
		if n%2 == 0 {
			return 0, syscall.EINVAL
		}
		b, refusal = b[:storedir.DirectBlock], syscall.ENOSPC
	}
	n, err := f.File.WriteAt(bytes.Clone(b), at)
	if err == nil {
		err = f.SyncData()
	}
	if err != nil {
		return n, err
	}
	return n, refusal
}

// Readers use the page cache, which direct writes bypass. The test runs on the real disk, and each reader asks for the
// entries in the block that the writer is extending.
func TestReadersSeeEverySaveOnARealDisk(t *testing.T) {
	slowtest.Mark(t)
	dir, options := filepath.Join(t.TempDir(), "log"), Options{SegmentBytes: 4 << 20}
	require.NoError(t, Format(dir, storetest.Identity, options))
	l, err := Open(dir, options)
	require.NoError(t, err)
	var next atomic.Uint64
	var stop atomic.Bool
	var readers sync.WaitGroup
	w, random := storetest.NewWriter(1), rand.New(rand.NewPCG(1, 2))
	save := func(size int) {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, size)}))
		next.Store(uint64(w.Next))
	}
	save(10)
	for range 2 {
		readers.Go(func() {
			for !stop.Load() {
				end := raft.Index(next.Load())
				if _, err := l.Blocks(1, end-1, end, 1<<20); !assert.NoError(t, err) {
					return
				}
			}
		})
	}
	for i := range 600 {
		save(1 + random.IntN([]int{300, 9000, 150_000}[i/200]))
	}
	stop.Store(true)
	readers.Wait()
	require.NoError(t, l.Close())

	l, err = Open(dir, options)
	require.NoError(t, err)
	blocks, err := l.Blocks(1, 1, w.Next, 1<<30)
	require.NoError(t, errors.Join(err, l.Close()))
	require.Len(t, blocks, 601)
}

// A batch is built in the memory of the previous direct write, and may need other memory for its own. Huge pages must
// stay mapped through all those changes.
func TestBatchesOfAnySizeComeBackFromEachKindOfMemory(t *testing.T) {
	slowtest.Mark(t)
	options := testOptions(&directDisk{FS: vfs.NewMem(), t: t, refuseEvery: 23, writes: new(atomic.Int64)})
	options.PrepareSegments, options.SegmentBytes = 1, 4*batchBufferBytesMax
	require.NoError(t, Format(storetest.Dir, storetest.Identity, options))
	l, err := Open(storetest.Dir, options)
	require.NoError(t, err)
	w, random := storetest.NewWriter(1), rand.New(rand.NewPCG(3, 4))
	sizes := []int{100, 9000, hugeBatchBytesMin - 2000, hugeBatchBytesMin, 1 << 20, batchBufferBytesMax - 2000}
	var saved []raft.Block
	var ordinary, huge, oversized int
	for saves := 0; min(ordinary, huge, oversized) < 3; saves++ {
		require.Less(t, saves, 1000, "the log did not use each kind of memory: %d, %d, %d", ordinary, huge, oversized)
		update := w.Update(1, sizes[random.IntN(len(sizes))]+random.IntN(8000))
		require.NoError(t, l.Save([]persistentlog.Update{update}))
		saved = append(saved, update.Blocks...)
		switch size := len(l.direct.memory); {
		case size > batchBufferBytesMax:
			oversized++
		case size == batchBufferBytesMax:
			huge++
		case size > 0:
			ordinary++
		}
		runtime.GC() // It unmaps huge pages that are unreachable.
	}
	require.NoError(t, l.Close())

	l, err = Open(storetest.Dir, options)
	require.NoError(t, err)
	for _, want := range saved {
		got, err := l.Blocks(1, want.First(), want.Next(), 1)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want.Bytes(), got[0].Bytes()), "entry %d", want.First())
	}
	require.NoError(t, l.Close())
}

// The log renames a segment that it does not keep as a spare, and a background goroutine deletes the file.
func TestSurplusSegmentsAreDeleted(t *testing.T) {
	dir, options := filepath.Join(t.TempDir(), "log"), Options{SegmentBytes: segmentBytesMin}
	require.NoError(t, Format(dir, storetest.Identity, options))
	l, err := Open(dir, options)
	require.NoError(t, err)
	w := storetest.NewWriter(1)
	for range 40 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 20_000)}))
	}
	snapshotAndCompact(t, l, w)
	require.NoError(t, l.Close())
	files, err := os.ReadDir(filepath.Join(dir, segmentDirName))
	require.NoError(t, err)
	segments := 0
	for _, f := range files {
		if strings.HasSuffix(f.Name(), segmentSuffix) {
			segments++
		}
	}
	require.LessOrEqual(t, segments, 2)
	require.LessOrEqual(t, len(files)-segments, sparesMax+1, "one spare may be in preparation: %v", files)
}

func TestLogReportsOnceWhetherItWritesDirectly(t *testing.T) {
	for want, wrap := range map[string]func(vfs.FS) vfs.FS{
		"direct_io=false": func(f vfs.FS) vfs.FS { return f },
		"direct_io=true":  func(f vfs.FS) vfs.FS { return &directDisk{FS: f, t: t, writes: new(atomic.Int64)} },
	} {
		var output bytes.Buffer
		options := testOptions(wrap(vfs.NewMem()))
		options.PrepareSegments, options.Logger = 1, slog.New(slog.NewTextHandler(&output, nil))
		require.NoError(t, Format(storetest.Dir, storetest.Identity, options))
		l, err := Open(storetest.Dir, options)
		require.NoError(t, err)
		w := storetest.NewWriter(1)
		for range 20 {
			require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 10_000)}))
		}
		require.NoError(t, l.Close())
		require.Equal(t, 1, strings.Count(output.String(), "direct_io="), output.String())
		require.Contains(t, output.String(), want)
	}
}
