package tables

import (
	"bytes"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/statemachine"
)

type blobs = one[int, []byte]

const blobCount = 200

func blob(version int) []byte { return bytes.Repeat([]byte{byte(version)}, 8<<10) }

// blobSnapshot has more rows than the cache and the memtable of openDisk hold.
func blobSnapshot(t *testing.T) []byte {
	m := newMachine[blobs]()
	require.NoError(t, m.write(func(s *blobs) {
		for k := range blobCount {
			s.Rows.Put(k, blob(0))
		}
	}))
	return m.save(t)
}

// useUntilFailure makes random calls, all of which must see the right rows. The commands swallow panics.
func useUntilFailure(t *testing.T, r *rand.Rand, m *machine[*blobs]) error {
	var versions [blobCount]int
	for range 1_000_000 {
		k, loops, right := r.IntN(blobCount), r.IntN(2) == 0, true
		command := func(s *blobs) {
			var got []byte
			if loops {
				for _, got = range s.Rows.From(k) {
					break
				}
			} else {
				got, _ = s.Rows.Get(k)
			}
			right = bytes.Equal(got, blob(versions[k]))
			versions[k]++
			s.Rows.Put(k, blob(versions[k]))
		}
		var swallowed any
		failure := panicOf(func() { require.NoError(t, m.write(func(s *blobs) { swallowed = panicOf(func() { command(s) }) })) })
		require.True(t, right, "row %d", k)
		if failure != nil {
			return failure.(*statemachine.Broken)
		}
		require.Nil(t, swallowed, "the command was answered")
	}
	return nil
}

func TestFailingDiskStopsTheReplicaAndNeverHidesARow(t *testing.T) {
	slowtest.Mark(t)
	r, snapshot := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), blobSnapshot(t)
	for range 40 {
		var callsLeft atomic.Int64
		callsLeft.Store(1 << 60)
		cause, kind := syscall.ENOSPC, errorfs.OpIsWrite
		if r.IntN(2) == 0 {
			cause, kind = syscall.EIO, errorfs.OpIsRead
		}
		disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == kind && callsLeft.Add(-1) < 0 {
				return cause
			}
			return nil
		}))
		m := newMachine[blobs]()
		m.start(t, openDisk(t, disk), m.Schema())
		callsLeft.Store(r.Int64N(pick[int64](r, 30, 300)))
		err := m.load(snapshot, m.Schema())
		if err == nil {
			err = useUntilFailure(t, r, m)
			_, snapshotErr := m.Snapshot()
			require.Error(t, snapshotErr)
		}
		require.ErrorContains(t, err, cause.Error())
		require.ErrorContains(t, err, "restart the server")
	}
}

func TestDamagedRowsReachNoCommandAndNoSnapshot(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for _, use := range []func(*machine[*blobs]) error{
		func(m *machine[*blobs]) error { return useUntilFailure(t, r, m) },
		func(m *machine[*blobs]) error {
			snapshot, err := m.Snapshot()
			require.NoError(t, err)
			_, err = snapshot.WriteTo(io.Discard)
			require.NoError(t, snapshot.Close())
			return err
		},
	} {
		disk, m := vfs.NewMem(), newMachine[blobs]()
		m.start(t, openDisk(t, disk), m.Schema())
		require.NoError(t, m.load(blobSnapshot(t), m.Schema()))
		names, err := disk.List("/rows/pebble")
		require.NoError(t, err)
		for _, name := range names {
			if strings.HasSuffix(name, ".sst") {
				file, err := disk.OpenReadWrite("/rows/pebble/"+name, vfs.WriteCategoryUnspecified)
				require.NoError(t, err)
				_, err = file.WriteAt([]byte("damage"), 100_000+r.Int64N(1<<20))
				require.NoError(t, err)
				require.NoError(t, file.Close())
			}
		}
		err = use(m)
		require.ErrorContains(t, err, "the tables on disk have failed")
		require.NotErrorIs(t, err, persistentlog.ErrDamaged, "the log needs no repair")
	}
}

func TestTablesOnDiskOpenWithOneSync(t *testing.T) {
	var syncs atomic.Int64
	disk := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData {
			syncs.Add(1)
		}
		return nil
	}))
	store := openDisk(t, disk)
	require.LessOrEqual(t, syncs.Swap(0), int64(1)) // Pebble's options have the suffix of a staged table while they are written.

	m := newMachine[blobs]()
	m.start(t, store, m.Schema())
	require.NoError(t, m.load(blobSnapshot(t), m.Schema()))
	require.Positive(t, syncs.Load(), "a failed write of rows must be noticed")
}
