package storedir

import (
	"fmt"
	"io"
	"log/slog"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/persistentlog"
)

// smallDisk is an in-memory disk of limited size that the store shares with other programs.
type smallDisk struct {
	*vfs.MemFS
	total, usedByOthers int64
	refuseWrites        bool // if true, writes to new files fail with ENOSPC
	beforeCreate        func()
}

func (d *smallDisk) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	free := d.total - d.usedByOthers
	names, err := d.List(dir)
	for _, name := range names {
		if info, err := d.Stat(d.PathJoin(dir, name)); err == nil {
			free -= info.Size()
		}
	}
	return vfs.DiskUsage{AvailBytes: uint64(max(0, free)), TotalBytes: uint64(d.total)}, err
}

func (d *smallDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if d.beforeCreate != nil {
		d.beforeCreate()
	}
	f, err := d.MemFS.Create(name, c)
	if d.refuseWrites && err == nil {
		return fullFile{f}, nil
	}
	return f, err
}

type fullFile struct{ vfs.File }

func (fullFile) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

const kib = 1 << 10

func newDiskWithReserve(t *testing.T, total int64) (*smallDisk, *Reserve) {
	d := &smallDisk{MemFS: vfs.NewMem(), total: total}
	require.NoError(t, d.MkdirAll("store", 0o700))
	return d, NewReserve(d, "store", 800*kib)
}

func mustLook(t *testing.T, r persistentlog.SpaceManager) persistentlog.SpaceState {
	s, err := r.Look(0)
	require.NoError(t, err)
	require.Equal(t, "store", s.Path)
	return s
}

// As the disk fills, the state goes from normal to low to full, and the reserve is released piece by piece. When space
// is freed again, the full state ends at a higher threshold than the one at which it began.
func TestReserveIsReleasedGraduallyAndRecreated(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	s := mustLook(t, r)
	require.EqualValues(t, 800*kib, s.Reserve)
	require.False(t, s.Low || s.Full)
	var fullAt, overAt int64
	pieces := make(map[int64]bool)
	for ; d.usedByOthers < d.total-20*kib; d.usedByOthers += 20 * kib { // Other programs take 20 KiB more in each step.
		if s = mustLook(t, r); s.Full && fullAt == 0 {
			fullAt = s.Free + s.Reserve
			require.EqualValues(t, 800*kib, s.ReserveMax)
		}
		require.Equal(t, fullAt != 0, s.Full)
		require.True(t, s.Low || s.Free > 800*kib)
		pieces[s.Reserve] = true
	}
	freed := int64(-20 * kib) // the bytes freed since the last call to Look
	require.Zero(t, s.Reserve)
	require.Greater(t, len(pieces), 4, "all at once")
	for ; d.usedByOthers > 0 && s.Full; d.usedByOthers -= 20 * kib {
		missing := s.Missing - freed
		freed = 20 * kib
		if s = mustLook(t, r); s.Full {
			require.Equal(t, missing, s.Missing, "what is missing shrinks by what is freed")
		}
		overAt = s.Free + s.Reserve
	}
	require.Greater(t, overAt, fullAt+100*kib)
	for range 3 {
		s = mustLook(t, r)
	}
	require.EqualValues(t, 800*kib, s.Reserve)
}

func TestFreeingTheMissingBytesEndsTheFullState(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	mustLook(t, r)
	d.usedByOthers = d.total - 900*kib
	s := mustLook(t, r)
	require.True(t, s.Full)
	d.usedByOthers -= s.Missing
	require.False(t, mustLook(t, r).Full)
}

// A store that has always had little free space must not be reported as full when it first gets a reserve. A store that
// has used up its reserve must still be full after a restart.
func TestReserveTargetSurvivesARestart(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	d.usedByOthers = d.total - 400*kib
	s := mustLook(t, r)
	require.False(t, s.Full, "there was no reserve, and nothing has changed for this store")
	require.EqualValues(t, 100*kib, s.ReserveMax)
	d.usedByOthers += 300 * kib
	require.True(t, mustLook(t, r).Full)
	again := NewReserve(d, "store", 800*kib)
	s = mustLook(t, again)
	require.True(t, s.Full)
	require.EqualValues(t, 100*kib, s.ReserveMax)
	d.usedByOthers = 0
	mustLook(t, again)
	require.EqualValues(t, 800*kib, mustLook(t, again).ReserveMax, "there is space for all that is wanted now")
}

// Spend must release the reserve without waiting for the next Look. Once the reserve is gone, Spend must return
// ErrNoSpace to stop optional writes.
func TestSpendReleasesTheReserveBeforeWritesFail(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	mustLook(t, r)
	for d.usedByOthers = 6500 * kib; ; d.usedByOthers += 10 * kib {
		if err := r.Spend(10 * kib); err != nil {
			require.ErrorIs(t, err, persistentlog.ErrNoSpace)
			break
		}
		usage, err := d.GetDiskUsage("store")
		require.NoError(t, err)
		require.Greater(t, int64(usage.AvailBytes), int64(100*kib), "a write would have failed")
	}
	require.Zero(t, r.totalBytes())
}

// Creating the reserve takes many syncs. A leader whose save waits for them on a slow disk steps down.
func TestWritesDoNotWaitForTheReserveToGrow(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	require.NoError(t, r.Spend(1000*kib))
	require.Zero(t, r.totalBytes(), "a write has created the reserve")
	d.beforeCreate = func() { require.NoError(t, r.Spend(1000*kib)) }
	require.EqualValues(t, 800*kib, mustLook(t, r).Reserve)
}

// A snapshot is written faster than the reserve grows, and must not fill the disk unnoticed in that time.
func TestWritesAreCheckedWhileTheReserveGrows(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	var spendErr error
	d.beforeCreate = func() {
		d.beforeCreate = nil
		d.usedByOthers = 7900 * kib
		spendErr = r.Spend(1000 * kib)
		d.usedByOthers = 0
	}
	require.False(t, mustLook(t, r).Full)
	require.ErrorIs(t, spendErr, persistentlog.ErrNoSpace)
	require.NoError(t, r.Spend(1000*kib))
}

// A failed allocation must leave no files behind, and must not be retried until the free space grows.
func TestFailedReserveAllocationLeavesNoFiles(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	d.refuseWrites = true
	_, err := r.Look(0)
	require.ErrorIs(t, err, syscall.ENOSPC)
	usage, err := d.GetDiskUsage("store")
	require.NoError(t, err)
	require.Greater(t, int64(usage.AvailBytes), int64(7990*kib))
	d.refuseWrites = false
	require.Zero(t, mustLook(t, r).Reserve)
	d.total += 4000 * kib
	require.Positive(t, mustLook(t, r).Reserve)
}

// fillingDisk is a disk on which other programs take more space at every check.
type fillingDisk struct{ *smallDisk }

func (d fillingDisk) GetDiskUsage(dir string) (vfs.DiskUsage, error) {
	d.usedByOthers += 1500 * kib
	return d.smallDisk.GetDiskUsage(dir)
}

// Preparing a file can take a long time, so a free space check at the start is not enough.
func TestPrepareStopsWhenOtherProgramsFillTheDisk(t *testing.T) {
	d, _ := newDiskWithReserve(t, 8000*kib)
	require.ErrorIs(t, NewPacer().Prepare(fillingDisk{d}, "store/spare", 2048*kib, 0, false, nil), persistentlog.ErrNoSpace)
	names, err := d.List("store")
	require.NoError(t, err)
	require.Empty(t, names, "the unfinished file takes space")
}

// The cause of a failed allocation can disappear without any change in free space, for example when a quota is raised.
// The store must not stay full in that case.
func TestFailedReserveAllocationIsRetriedAfterADelay(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		d, r := newDiskWithReserve(t, 8000*kib)
		mustLook(t, r)
		d.refuseWrites = true
		r.recordDiskFull(Kind{Name: "log"}.NewFence(slog.New(slog.DiscardHandler)), "store/1", syscall.ENOSPC)
		require.True(t, r.releasePiece())
		_, err := r.Look(0)
		require.ErrorIs(t, err, syscall.ENOSPC)
		d.refuseWrites = false
		d.usedByOthers += 100 * kib
		require.True(t, mustLook(t, r).Full)
		time.Sleep(allocateRetryDelay)
		mustLook(t, r)
		s := mustLook(t, r)
		require.False(t, s.Full)
		require.EqualValues(t, 800*kib, s.Reserve)
	})
}

func TestNoReserveIsKeptIfFreeSpaceIsUnknown(t *testing.T) {
	require.Nil(t, NewReserve(vfs.NewMem(), "store", 1))
}

func TestRandomFillerUsesAllByteValues(t *testing.T) {
	d := vfs.NewMem()
	f, err := d.Create("noise", vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	require.NoError(t, writeRandomBytes(f, 3<<20+5))
	require.NoError(t, f.Close())
	f, err = d.Open("noise")
	require.NoError(t, err)
	b, err := io.ReadAll(f)
	require.NoError(t, err)
	require.Len(t, b, 3<<20+5)
	var seen [256]int
	for _, c := range b {
		seen[c]++
	}
	for c, n := range seen {
		require.Greater(t, n, len(b)/512, "byte %d", c)
	}
}

// A write can fail on a full disk despite the reserve. The error must then tell the operator where to free space.
func TestFullDiskErrorSaysWhereToFreeSpace(t *testing.T) {
	f := Kind{Name: "log"}.NewFence(slog.New(slog.DiscardHandler))
	f.Fail("write", "/data/log/7", fmt.Errorf("write: %w", syscall.ENOSPC))
	require.ErrorContains(t, f.Check(), "/data/log/7")
	require.ErrorContains(t, f.Check(), "free space on the file system of that path, then start the server again")
}

// Another process takes all free space at once. Even a tiny log write must then trigger a check that releases the
// reserve.
func TestReserveIsReleasedWhenAnotherProcessFillsTheDisk(t *testing.T) {
	d, r := newDiskWithReserve(t, 8000*kib)
	mustLook(t, r)
	d.usedByOthers = d.total - r.totalBytes() - 4*kib
	// The next check is due after a multiple of the previous check's duration, so keep writing until it happens.
	for tries := 0; ; tries++ {
		require.NoError(t, r.Spend(1))
		usage, err := d.GetDiskUsage("store")
		require.NoError(t, err)
		if usage.AvailBytes >= 100*kib {
			return
		}
		require.Less(t, tries, 1_000_000)
	}
}
