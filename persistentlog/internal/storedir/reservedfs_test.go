package storedir

import (
	"io"
	"log/slog"
	"os"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// shortWriteFile writes only half of the bytes and returns ENOSPC while its isFull function returns true.
type moodyFile struct {
	vfs.File
	full func() bool
	fd   uintptr
}

func (f moodyFile) Fd() uintptr { return f.fd }

func (f moodyFile) Write(p []byte) (int, error) {
	if !f.full() {
		return f.File.Write(p)
	}
	n, err := f.File.Write(p[:len(p)/2])
	if err == nil {
		err = syscall.ENOSPC
	}
	return n, err
}

type moodyFS struct {
	*smallDisk
	full func() bool
	fd   uintptr
}

func (d moodyFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.MemFS.Create(name, c)
	return moodyFile{f, d.full, d.fd}, err
}

// writeOnFullDisk writes 16 bytes through a reservedFS to a disk that is full while the function full returns true. It
// returns what reached the file.
func writeOnFull(t *testing.T, fd uintptr, fence *Fence, full func(r *Reserve) bool) (written string, r *Reserve, err error) {
	d, r := reserveOn(t, 8000*kib)
	look(t, r)
	f := WithReserve(moodyFS{d, func() bool { return full(r) }, fd}, r, fence)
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
func TestWriteThatWasCutShortGoesOnWithTheReserve(t *testing.T) {
	written, r, err := writeOnFull(t, vfs.InvalidFd, newFence(), func(r *Reserve) bool { return r.size() > 500*kib })
	require.NoError(t, err)
	require.Equal(t, "0123456789abcdef", written)
	require.EqualValues(t, 500*kib, r.size())
	require.EqualValues(t, 1, r.Shorts())
	require.Len(t, r.Alarm(), 1)
}

// Once the reserve is used up, a write waits for free space until diskFullTimeout. It does not wait if the log is being
// closed.
func TestWriteWaitsForRoomForALimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		written, _, err := writeOnFull(t, vfs.InvalidFd, newFence(), func(*Reserve) bool { return time.Since(began) < roomWait/2 })
		require.NoError(t, err)
		require.Equal(t, "0123456789abcdef", written)

		began = time.Now()
		_, r, err := writeOnFull(t, vfs.InvalidFd, newFence(), func(*Reserve) bool { return true })
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Zero(t, r.size())
		require.InDelta(t, roomWait, time.Since(began), float64(time.Second))

		began = time.Now()
		fence := newFence()
		require.NoError(t, fence.WithTimeout("store", time.Minute, func() error {
			_, _, err = writeOnFull(t, vfs.InvalidFd, fence, func(*Reserve) bool { return true })
			return nil
		}))
		require.ErrorIs(t, err, syscall.ENOSPC)
		require.Less(t, time.Since(began), time.Second)
	})
}

// After any failure nothing may reach the disk, not even a write that was already waiting for free space.
func TestNothingIsRepeatedAfterAnotherFailure(t *testing.T) {
	fence, calls := newFence(), 0
	_, r, err := writeOnFull(t, vfs.InvalidFd, fence, func(*Reserve) bool {
		if calls++; calls == 2 {
			fence.Fail("sync", "other", syscall.EIO)
		}
		return true
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, 2, calls)
	require.Positive(t, r.size())
}

// On some file systems, a write can return the error of an earlier write whose bytes are lost. procfs stands in for
// such a file system here.
func TestWriteIsNotRepeatedWhereItsErrorMayBeAnEarlierOnes(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("no other file system is known to be there")
	}
	other, err := os.Open("/proc/self/status")
	require.NoError(t, err)
	defer func() { require.NoError(t, other.Close()) }()
	calls := 0
	_, r, err := writeOnFull(t, other.Fd(), newFence(), func(*Reserve) bool {
		calls++
		return true
	})
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, 1, calls)
	require.EqualValues(t, 800*kib, r.size())
}

// A quota can be exhausted while the disk still has free space. The store then counts as full until the reserve can be
// recreated.
func TestUsedUpQuotaIsAFullDisk(t *testing.T) {
	d, r := reserveOn(t, 8000*kib)
	look(t, r)
	d.refuse = true
	r.short(newFence(), "store/file", syscall.EDQUOT)
	require.True(t, r.yield())
	_, err := r.Look(0)
	require.Error(t, err)
	s := look(t, r)
	require.True(t, s.Full)
	require.EqualValues(t, 100*kib, s.Missing)
	d.refuse = false
	d.total += 1000 * kib
	look(t, r)
	require.False(t, look(t, r).Full)
}
