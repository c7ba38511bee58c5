package storedir

import (
	"io"
	"log/slog"
	"os"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

// shortWriteFile writes only half of the bytes and returns ENOSPC while its isFull function returns true.
type shortWriteFile struct {
	vfs.File
	isFull func() bool
	fd     uintptr
}

func (f shortWriteFile) Fd() uintptr { return f.fd }

func (f shortWriteFile) Write(p []byte) (int, error) {
	if !f.isFull() {
		return f.File.Write(p)
	}
	n, err := f.File.Write(p[:len(p)/2])
	if err == nil {
		err = syscall.ENOSPC
	}
	return n, err
}

type shortWriteFS struct {
	*smallDisk
	isFull func() bool
	fd     uintptr
}

func (d shortWriteFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.MemFS.Create(name, c)
	return shortWriteFile{f, d.isFull, d.fd}, err
}

// writeOnFullDisk writes 16 bytes through a reservedFS to a disk that is full while the function full returns true. It
// returns what reached the file.
func writeOnFullDisk(t *testing.T, fd uintptr, fence *Fence, full func(r *Reserve) bool) (written string, r *Reserve, err error) {
	d, r := newDiskWithReserve(t, 8000*kib)
	mustLook(t, r)
	f := WithReserve(shortWriteFS{d, func() bool { return full(r) }, fd}, r, fence)
	file, err := f.Create("store/file", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	n, err := file.Write([]byte("0123456789abcdef"))
	require.NoError(t, file.Close())
	file, openErr := d.Open("store/file")
	require.NoError(t, openErr)
	b, readErr := io.ReadAll(file)
	require.NoError(t, readErr)
	require.Len(t, b, n)
	return string(b), r, err
}

func newFence() *Fence { return Kind{Name: "log"}.NewFence(slog.New(slog.DiscardHandler)) }

// A short write must continue at the right offset, and must release only as much of the reserve as it needs.
func TestShortWriteContinuesUsingTheReserve(t *testing.T) {
	written, r, err := writeOnFullDisk(t, vfs.InvalidFd, newFence(), func(r *Reserve) bool { return r.totalBytes() > 500*kib })
	require.NoError(t, err)
	require.Equal(t, "0123456789abcdef", written)
	require.EqualValues(t, 500*kib, r.totalBytes())
	require.EqualValues(t, 1, r.FullDiskWrites())
	require.Len(t, r.Alarm(), 1)
}

// Once the reserve is used up, a write waits for free space until diskFullTimeout. It does not wait if the log is being
// closed.
func TestWriteWaitsForFreeSpaceUntilATimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		began := time.Now()
		written, _, err := writeOnFullDisk(t, vfs.InvalidFd, newFence(), func(*Reserve) bool { return time.Since(began) < diskFullTimeout/2 })
		require.NoError(t, err)
		require.Equal(t, "0123456789abcdef", written)

		began = time.Now()
		_, r, err := writeOnFullDisk(t, vfs.InvalidFd, newFence(), func(*Reserve) bool { return true })
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Zero(t, r.totalBytes())
		require.InDelta(t, diskFullTimeout, time.Since(began), float64(time.Second))

		began = time.Now()
		fence := newFence()
		require.NoError(t, fence.CloseWithTimeout("store", time.Minute, func() error {
			_, _, err = writeOnFullDisk(t, vfs.InvalidFd, fence, func(*Reserve) bool { return true })
			return nil
		}))
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Less(t, time.Since(began), time.Second)
	})
}

// After any failure nothing may reach the disk, not even a write that was already waiting for free space.
func TestWriteIsNotRetriedOnceTheStoreHasFailed(t *testing.T) {
	fence, calls := newFence(), 0
	_, r, err := writeOnFullDisk(t, vfs.InvalidFd, fence, func(*Reserve) bool {
		calls++
		if calls == 2 {
			fence.Fail("sync", "other", syscall.EIO)
		}
		return true
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, 2, calls)
	require.Positive(t, r.totalBytes())
}

// On some file systems, a write can return the error of an earlier write whose bytes are lost. procfs stands in for
// such a file system here.
func TestWriteIsNotRetriedOnAnUnknownFileSystem(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("no other file system is known to be there")
	}
	other, err := os.Open("/proc/self/status")
	require.NoError(t, err)
	defer func() { require.NoError(t, other.Close()) }()
	calls := 0
	_, r, err := writeOnFullDisk(t, other.Fd(), newFence(), func(*Reserve) bool {
		calls++
		return true
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, 1, calls)
	require.EqualValues(t, 800*kib, r.totalBytes())
}

// A quota can be exhausted while the disk still has free space. The store then counts as full until the reserve can be
// recreated.
func TestExhaustedQuotaCountsAsAFullDisk(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	mustLook(t, r)
	d.refuseWrites = true
	r.recordDiskFull(newFence(), "store/file", syscall.EDQUOT)
	require.True(t, r.releasePiece())
	_, err := r.Look(0)
	require.Error(t, err)
	s := mustLook(t, r)
	require.True(t, s.Full)
	require.EqualValues(t, 100*kib, s.Missing)
	d.refuseWrites = false
	d.total += 1000 * kib
	mustLook(t, r)
	require.False(t, mustLook(t, r).Full)
}
