package storedir

import (
	"errors"
	"io/fs"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

var testKind = Kind{Name: "testlog", Title: "oarlock test", Version: 1}

var storeID = raft.StoreID{0x57, 15: 2}

// fakeClock is a clock that only the test advances.
type fakeClock struct{ at time.Time }

func (c *fakeClock) now() time.Time { return c.at }

func mustOpenMarker(t *testing.T, mem *vfs.MemFS, c *fakeClock) *SyncMarker {
	t.Helper()
	w, err := testKind.OpenSyncMarker(mem, "/", storeID, c.now)
	require.NoError(t, err)
	return w
}

func TestSyncMarkerIsSyncedEverySecondAndOnClose(t *testing.T) {
	mem, c := vfs.NewCrashableMem(), &fakeClock{at: time.Unix(100, 0)}
	require.NoError(t, CreateSyncMarker(mem, "/", storeID, 1, 11))
	afterCrash := func() uint64 {
		w := mustOpenMarker(t, mem.CrashClone(vfs.CrashCloneCfg{}), c)
		number, _ := w.Newest()
		require.NoError(t, w.Close(false))
		return number
	}
	w := mustOpenMarker(t, mem, c)
	require.NoError(t, w.Record(2, 22))
	require.Equal(t, uint64(1), afterCrash())
	c.at = c.at.Add(999 * time.Millisecond)
	require.NoError(t, w.Record(3, 33))
	require.Equal(t, uint64(1), afterCrash())
	c.at = c.at.Add(time.Millisecond)
	require.NoError(t, w.Record(4, 44))
	require.Equal(t, uint64(4), afterCrash())
	require.NoError(t, w.Record(5, 55))
	require.Equal(t, uint64(4), afterCrash())
	require.NoError(t, w.Close(true))
	require.Equal(t, uint64(5), afterCrash())
	again := mustOpenMarker(t, mem, c)
	number, sum := again.Newest()
	require.Equal(t, uint64(5), number, "what was noted is there for the next process")
	require.Equal(t, uint32(55), sum)
	require.NoError(t, again.Check("log", 5))
	require.NoError(t, again.Check("log", 9))
	require.ErrorIs(t, again.Check("log", 4), persistentlog.ErrTailLost)
	require.ErrorIs(t, again.Check("log", 4), persistentlog.ErrDamaged)
	require.NoError(t, again.Close(true))
}

// The test corrupts each byte of the newest slot in turn.
func TestSyncMarkerFallsBackToTheOtherSlotAfterATornWrite(t *testing.T) {
	mem, c := vfs.NewMem(), &fakeClock{}
	require.NoError(t, CreateSyncMarker(mem, "/", storeID, 1, 0))
	w := mustOpenMarker(t, mem, c)
	require.NoError(t, w.Record(2, 0))
	require.NoError(t, w.Record(7, 0))
	newest := w.newestSlot
	require.NoError(t, w.Close(true))
	file, err := mem.OpenReadWrite("/"+SyncMarkerName, vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	flip := func(slot, at int) {
		b := make([]byte, 1)
		_, err := file.ReadAt(b, int64(slot*storefile.SlotSpacing+at))
		require.NoError(t, err)
		b[0] ^= 0x10
		_, err = file.WriteAt(b, int64(slot*storefile.SlotSpacing+at))
		require.NoError(t, err)
	}
	for at := range storefile.SlotBytes {
		flip(newest, at)
		w := mustOpenMarker(t, mem, c)
		number, _ := w.Newest()
		require.Equal(t, uint64(2), number, "byte %d", at)
		require.NoError(t, w.Close(true))
		flip(newest, at)
	}
	flip(0, 30)
	flip(1, 30)
	_, err = testKind.OpenSyncMarker(mem, "/", storeID, c.now)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, SyncMarkerName)
	require.NoError(t, file.Close())
}

func TestSyncMarkerOfAnotherStoreIsReportedAsDamage(t *testing.T) {
	mem, c := vfs.NewMem(), &fakeClock{}
	require.NoError(t, CreateSyncMarker(mem, "/", raft.StoreID{9}, 1, 0))
	_, err := testKind.OpenSyncMarker(mem, "/", storeID, c.now)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
}

// The power fails right after CheckAndRecordLoss. The loss must stay recorded, even once later saves have higher
// numbers.
func TestLostTailIsRecordedDurably(t *testing.T) {
	mem, c := vfs.NewCrashableMem(), &fakeClock{}
	require.NoError(t, CreateSyncMarker(mem, "/", storeID, 1, 0))
	w := mustOpenMarker(t, mem, c)
	require.NoError(t, w.Record(7, 70))
	require.NoError(t, w.Close(true))
	w = mustOpenMarker(t, mem, c)
	lost, err := w.CheckAndRecordLoss("log", 7)
	require.NoError(t, err)
	require.NoError(t, lost)
	require.False(t, w.HasLost())
	lost, err = w.CheckAndRecordLoss("log", 6)
	require.NoError(t, err)
	require.ErrorIs(t, lost, persistentlog.ErrTailLost)
	require.True(t, w.HasLost())
	number, _ := w.Newest()
	require.Equal(t, uint64(7), number, "the lost saves' numbers are not given away again")
	for range 3 {
		mem = mem.CrashClone(vfs.CrashCloneCfg{})
		w = mustOpenMarker(t, mem, c)
		require.NoError(t, w.Record(100, 1))
		lost, err = w.CheckAndRecordLoss("log", 100)
		require.NoError(t, err)
		require.ErrorContains(t, lost, "an earlier start")
	}
}

// After a failed sync, the next process reads a record that exists only in the page cache. It must write that record
// again.
func TestLostTailIsRecordedAgainAfterAFailedSync(t *testing.T) {
	mem, c := vfs.NewCrashableMem(), &fakeClock{}
	require.NoError(t, CreateSyncMarker(mem, "/", storeID, 7, 70))
	failed := errors.New("the sync failed")
	w, err := testKind.OpenSyncMarker(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData {
			return failed
		}
		return nil
	})), "/", storeID, c.now)
	require.NoError(t, err)
	_, err = w.CheckAndRecordLoss("log", 6)
	require.ErrorIs(t, err, failed)

	w = mustOpenMarker(t, mem, c)
	lost, err := w.CheckAndRecordLoss("log", 6)
	require.NoError(t, err)
	require.ErrorIs(t, lost, persistentlog.ErrTailLost)
	w = mustOpenMarker(t, mem.CrashClone(vfs.CrashCloneCfg{}), c)
	require.True(t, w.HasLost())
}

func TestStatErrorIsNotMistakenForAMissingSyncMarker(t *testing.T) {
	mem, c := vfs.NewMem(), &fakeClock{}
	failed := errors.New("the disk failed")
	disk := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpStat {
			return failed
		}
		return nil
	}))
	_, err := testKind.OpenSyncMarker(disk, "/", storeID, c.now)
	require.ErrorIs(t, err, failed)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	_, err = mem.Stat("/" + SyncMarkerName)
	require.ErrorIs(t, err, fs.ErrNotExist, "and none was made in its place")
}
