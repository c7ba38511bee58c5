package server_test

import (
	"context"
	"errors"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

const testReserveBytes = 8 << 20

// fakeDisk is a persistentlog.SpaceManager whose free space the test controls.
type fakeDisk struct {
	mu       sync.Mutex
	state    persistentlog.SpaceState
	spendErr error
	refused  int64 // the bytes for which Spend has failed
	asked    int64 // the argument of the last Look
	alarm    chan struct{}
}

// Alarm implements persistentlog.SpaceAlarm.
func (r *fakeDisk) Alarm() <-chan struct{} { return r.alarm }

func (r *fakeDisk) Look(bytes int64) (persistentlog.SpaceState, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.asked = bytes
	return r.state, nil
}

func (r *fakeDisk) Spend(bytes int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.spendErr != nil {
		r.refused += bytes
	}
	return r.spendErr
}

func (r *fakeDisk) refusedBytes() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.refused
}

// failSpend makes Spend return the error, as it does when only the log's reserve is left. A nil error ends that.
func (r *fakeDisk) failSpend(why error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.spendErr = why
}

// setAndWait changes the free space, and waits until the servers have noticed.
func (r *fakeDisk) setAndWait(state persistentlog.SpaceState) {
	r.setState(state)
	time.Sleep(2 * time.Second)
}

func (r *fakeDisk) setState(state persistentlog.SpaceState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state.Path, state.ReserveMax = "/data", testReserveBytes
	r.state = state
}

var (
	fullDisk  = persistentlog.SpaceState{Full: true, Low: true, Missing: 5<<20 + 1, Reserve: 8 << 20}
	emptyDisk = persistentlog.SpaceState{Free: 1 << 40, Reserve: 8 << 20}
)

type fakeDiskLog struct {
	*memlog.Log
	disk *fakeDisk
}

func (l fakeDiskLog) Room() persistentlog.SpaceManager { return l.disk }

// withFakeDisks gives each server's log a fakeDisk.
func withFakeDisks(disks map[raft.ServerID]*fakeDisk) func(*cluster) {
	return func(c *cluster) {
		before := c.options
		c.options = func(o *server.Options) {
			before(o)
			log := o.Log.(*memlog.Log)
			id, err := log.Identity()
			require.NoError(c.t, err)
			if disks[id.Server] == nil {
				disks[id.Server] = &fakeDisk{state: emptyDisk}
			}
			o.Log = fakeDiskLog{log, disks[id.Server]}
		}
	}
}

func problemsText(m *member) string { return strings.Join(m.server.Status().Troubles, "\n") }

// A log can find its disk full between two measurements. The server must react at once, not at the next measurement.
func TestServerReactsAtOnceWhenAWriteFindsTheDiskFull(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disk := &fakeDisk{state: emptyDisk, alarm: make(chan struct{}, 1)}
		c := newCluster(t, 1, withFakeDisks(map[raft.ServerID]*fakeDisk{1: disk})).start()
		leader := c.leader()
		c.propose("a")
		disk.setState(fullDisk)
		synctest.Wait()
		require.Empty(t, problemsText(leader), "between two looks")
		disk.alarm <- struct{}{}
		synctest.Wait()
		require.Contains(t, problemsText(leader), "disk full")
		_, err := leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)
	})
}

// Identical servers fill their disks at the same time. The group then refuses new commands and nothing else, and
// accepts them again as soon as there is space.
func TestGroupWithFullDisksIsReadOnlyUntilSpaceIsFreed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withFakeDisks(disks)).start()
		leader := c.leader()
		session, err := leader.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		c.propose("a")
		for _, d := range disks {
			d.setAndWait(fullDisk)
		}
		leader = c.leader()
		_, err = leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)
		require.NotErrorIs(t, err, server.ErrUnknown)
		require.ErrorContains(t, err, "free up 5.1 MiB on the file system of /data")
		_, err = leader.server.OpenSession(t.Context(), group)
		require.ErrorIs(t, err, server.ErrDiskFull)
		require.Contains(t, problemsText(leader), "group 1 accepts no new commands")
		require.Contains(t, problemsText(c.others(leader)[0]), "free up 5.1 MiB on the file system of /data")

		// Everything that keeps the group running still works, even after an election.
		leader.crash(0)
		leader.start()
		leader = c.leader()
		_, err = leader.server.Query(t.Context(), group, nil)
		require.NoError(t, err)
		require.NoError(t, leader.server.KeepSession(t.Context(), group, session))
		_, err = leader.server.ChangeMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{
			{Kind: raft.ChangeDemote, Member: raft.Member{ID: c.others(leader)[0].id}},
		}})
		require.NoError(t, err)
		_, err = leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)

		for _, d := range disks {
			d.setAndWait(emptyDisk)
		}
		c.propose("b")
		require.NotContains(t, c.awaitSameState(), "refused")
		for _, m := range c.members {
			require.Empty(t, problemsText(m))
		}
	})
}

// If only the leader's disk is full, a server with free space takes over, and no command is refused.
func TestLeaderWithAFullDiskTransfersLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withFakeDisks(disks)).start()
		old := c.leader()
		time.Sleep(time.Second) // the leader learns the followers' progress
		disks[old.id].setAndWait(fullDisk)
		require.NotEqual(t, old.id, c.leader().id)
		_, err := c.leader().server.Propose(t.Context(), group, []byte("a"))
		require.NoError(t, err)
		disks[old.id].setAndWait(emptyDisk)
		c.awaitSameState()
	})
}

// Compacting the log requires a snapshot, and on a full disk it is too late to write one.
func TestLowDiskSpaceTriggersASnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, withFakeDisks(disks)).start()
		c.propose("a")
		m := c.members[0]
		require.Empty(t, m.snapshotIndexes())
		disks[1].setAndWait(persistentlog.SpaceState{Low: true, Free: 9 << 20, Reserve: 8 << 20, Missing: 1})
		require.Len(t, m.snapshotIndexes(), 1)
		c.propose("b")
		time.Sleep(time.Minute)
		require.Len(t, m.snapshotIndexes(), 2, "only the second snapshot lets the log shrink")
		require.Empty(t, problemsText(m), "the server may still free the space itself")

		taken := m.snapshotIndexes()
		c.propose("c")
		time.Sleep(90 * time.Second)
		require.Equal(t, taken, m.snapshotIndexes())
		require.Contains(t, problemsText(m), "disk almost full: 9.0 MiB are left on the file system of /data; free up 0.1 MiB")

		disks[1].setAndWait(emptyDisk)
		disks[1].setAndWait(persistentlog.SpaceState{Low: true, Missing: 1})
		require.Empty(t, problemsText(m))
		disks[1].setAndWait(persistentlog.SpaceState{Low: true, Missing: 3 << 20})
		require.Contains(t, problemsText(m), "free up 3.0 MiB", "the log is too small to free that")
	})
}

// A disk can become full soon after low space has triggered a snapshot. Only another snapshot allows the entries
// written in between to be compacted, and nothing else triggers one while commands are refused.
func TestFullDiskTriggersASnapshotSoonAfterTheLastOne(t *testing.T) {
	slowtest.Mark(t)
	for _, size := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			disks := map[raft.ServerID]*fakeDisk{}
			c := newCluster(t, size, withFakeDisks(disks)).start()
			c.propose("a")
			for _, d := range disks {
				d.setAndWait(persistentlog.SpaceState{Low: true, Free: 9 << 20, Reserve: 8 << 20, Missing: 3 << 20})
			}
			c.propose("b")
			at := c.leader().status().Applied
			for _, d := range disks {
				d.setAndWait(fullDisk)
			}
			time.Sleep(2 * time.Minute)
			for _, m := range c.members {
				require.GreaterOrEqual(t, m.snapshotIndexes()[0], at)
			}
		})
	}
}

// The log is not compacted until there is a new snapshot. Without space for a third snapshot, the cluster would
// therefore stay read-only.
func TestOlderSnapshotIsRemovedIfAThirdDoesNotFit(t *testing.T) {
	for _, tight := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			disks := map[raft.ServerID]*fakeDisk{}
			c := newCluster(t, 1, withFakeDisks(disks)).start()
			m := c.members[0]
			for _, command := range []string{"a", "b"} {
				c.propose(command)
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			}
			before := m.snapshotIndexes()
			require.Len(t, before, 2)
			state := emptyDisk
			if tight {
				state = persistentlog.SpaceState{Low: true, Free: 10, Reserve: 10}
			}
			disks[1].setAndWait(state)
			// must come first, because with low space the next command starts a snapshot
			disks[1].failSpend(persistentlog.ErrNoSpace)
			c.propose("c")
			require.Error(t, m.server.TakeSnapshot(t.Context(), group))
			if tight {
				require.Equal(t, before[:1], m.snapshotIndexes(), "the older one went before the new one was begun")
			} else {
				require.Equal(t, before, m.snapshotIndexes())
			}
			disks[1].failSpend(nil)
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			time.Sleep(time.Second) // compaction runs in the background
			require.Len(t, m.snapshotIndexes(), 2)
			require.Equal(t, before[0], m.snapshotIndexes()[1])
			require.Equal(t, before[0]+1, m.status().First, "and the log is cut")
		})
	}
}

// A snapshot must not use the log's reserve. The status lists the failure until a snapshot succeeds.
func TestFailedSnapshotIsListedUntilOneSucceeds(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, withFakeDisks(disks)).start()
		c.propose("a")
		m := c.members[0]
		disks[1].failSpend(persistentlog.ErrNoSpace)
		err := m.server.TakeSnapshot(t.Context(), group)
		require.ErrorIs(t, err, persistentlog.ErrNoSpace)
		require.Contains(t, problemsText(m), "group 1 has no new snapshot, so its log grows")
		c.propose("b")
		_, err = m.beginBackup(false)
		require.ErrorContains(t, err, "oarlock backup --history")
		require.NotEmpty(t, m.takeBackup(true))
		disks[1].failSpend(nil)
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		require.Empty(t, problemsText(m))
	})
}

// A log that cannot measure its free space must not stop the server.
func TestFailedSpaceMeasurementDoesNotStopTheServer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.Log = unmeasurableLog{o.Log.(*memlog.Log)} }
		}).start()
		c.propose("a")
		time.Sleep(2 * time.Second)
		require.Contains(t, problemsText(c.members[0]), "no such device")
		c.propose("b")
	})
}

type unmeasurableLog struct{ *memlog.Log }

func (l unmeasurableLog) Room() persistentlog.SpaceManager { return unmeasurableDisk{} }

type unmeasurableDisk struct{}

func (unmeasurableDisk) Look(int64) (persistentlog.SpaceState, error) {
	return persistentlog.SpaceState{}, errors.New("no such device")
}
func (unmeasurableDisk) Spend(int64) error { return nil }

// A fetched snapshot must not use the log's reserve, just like a locally written one.
func TestFetchedSnapshotDoesNotUseTheLogReserve(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withFakeDisks(disks)).start()
		c.propose("a")
		l := c.leader()
		f := c.others(l)[0]
		f.crash(0)
		time.Sleep(time.Minute)
		for _, s := range []string{"b", "c", "d"} {
			c.propose(s)
			require.NoError(t, l.server.TakeSnapshot(t.Context(), group))
			time.Sleep(time.Second)
		}
		disks[f.id].failSpend(persistentlog.ErrNoSpace)
		f.start()
		time.Sleep(10 * time.Second)
		require.Empty(t, f.snapshotIndexes())
		const problem = "of free disk space for a snapshot"
		require.Contains(t, strings.Join(f.server.Status().Troubles, "\n"), problem)
		disks[f.id].failSpend(nil)
		c.awaitSameState()
		require.NotEmpty(t, f.snapshotIndexes())
		require.NotContains(t, strings.Join(f.server.Status().Troubles, "\n"), problem)
	})
}

func TestSnapshotThatDidNotFitIsFetchedAgainOnlyWhenItCanFit(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 5 {
		inBubble(t, func(t *testing.T) {
			disks := map[raft.ServerID]*fakeDisk{}
			c := newCluster(t, 3, withFakeDisks(disks)).start()
			const stateBytesMin, stateBytesMax = 40_000, 50_000
			c.propose(strings.Repeat("a", stateBytesMin))
			l := c.leader()
			f := c.others(l)[0]
			grow := func() {
				c.propose("b")
				require.NoError(t, l.server.TakeSnapshot(t.Context(), group))
				time.Sleep(time.Second)
			}
			setSpace := func(bytes int64) {
				reserve := random.Int64N(bytes + 1)
				disks[f.id].setAndWait(persistentlog.SpaceState{Free: bytes - reserve, Reserve: reserve})
			}
			f.crash(0)
			time.Sleep(time.Minute)
			for range 3 {
				grow()
			}
			disks[f.id].failSpend(persistentlog.ErrNoSpace)
			setSpace(0)
			f.start()
			starts := int64(1)
			for range 8 {
				switch random.IntN(3) {
				case 0:
					grow()
				case 1:
					f.crash(0)
					f.start()
					starts++
				}
				setSpace(random.Int64N(stateBytesMin + testReserveBytes/4))
				require.Contains(t, problemsText(f), "of free disk space for a snapshot")
				require.LessOrEqual(t, disks[f.id].refusedBytes(), starts*stateBytesMax, "each process run may try once")
			}
			disks[f.id].failSpend(nil)
			setSpace(stateBytesMax + testReserveBytes/4)
			c.awaitSameState()
			require.NotEmpty(t, f.snapshotIndexes())
		})
	}
}

// smallDisk is a file system whose free space is its capacity minus the files in dirs. storetest.SmallDisk cannot
// replace it, because these servers keep their snapshots in real files.
type smallDisk struct {
	vfs.FS
	t        *testing.T
	dirs     []string
	capacity atomic.Int64
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	free := d.capacity.Load()
	for _, dir := range d.dirs {
		assert.NoError(d.t, filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
			if errors.Is(err, fs.ErrNotExist) { // The file was deleted during the walk.
				return nil
			}
			if err == nil && !info.IsDir() {
				free -= info.Size()
			}
			return err
		}))
	}
	return vfs.DiskUsage{TotalBytes: 4 * testReserveBytes, AvailBytes: uint64(max(0, free))}, nil
}

type reservedLog struct {
	*memlog.Log
	reserve *storedir.Reserve
}

func (l reservedLog) Room() persistentlog.SpaceManager { return l.reserve }

// downloadCounter counts the attempts to download a snapshot from its first byte.
type downloadCounter struct {
	transport.Transport
	downloads *atomic.Int64
}

func (c downloadCounter) FetchChunk(ctx context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	if r.Offset == 0 {
		c.downloads.Add(1)
	}
	return c.Transport.FetchChunk(ctx, from, r)
}

func TestSnapshotIsDownloadedOnlyTwiceWhileSpaceIsFreedBitByBit(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	inBubble(t, func(t *testing.T) {
		const size = 12 << 20
		c := newCluster(t, 3)
		f, reserveDir := c.members[2], t.TempDir()
		disk := &smallDisk{FS: vfs.Default, t: t, dirs: []string{f.dir, reserveDir}}
		disk.capacity.Store(1 << 30)
		var downloads atomic.Int64
		c.options = func(o *server.Options) {
			if id, _ := o.Log.Identity(); id.Server == f.id {
				o.Log = reservedLog{o.Log.(*memlog.Log), storedir.NewReserve(disk, reserveDir, testReserveBytes)}
				o.Transport = downloadCounter{o.Transport, &downloads}
			}
		}
		c.start().propose("a")
		f.crash(0)
		time.Sleep(time.Minute)
		for range size >> 20 {
			c.propose(strings.Repeat("a", 1<<20))
		}
		for range 3 {
			c.propose("b")
			require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
			time.Sleep(time.Second)
		}
		disk.capacity.Store(size - 100_000)
		f.start()
		time.Sleep(time.Second)
		require.Contains(t, problemsText(f), "of free disk space for a snapshot")
		for f.statusOf(group).Applied < c.leader().statusOf(group).Applied {
			require.Less(t, disk.capacity.Load(), int64(size+testReserveBytes/4+100_000), "the snapshot fits, but was not fetched")
			disk.capacity.Add(1 + random.Int64N(500_000))
			time.Sleep(time.Second)
		}
		require.EqualValues(t, 2, downloads.Load())
		c.awaitSameState()
	})
}

func TestReserveCountsAGroupOnceAndOnlyUntilItIsErased(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 3, withFakeDisks(disks)).start()
		reserve := func() int64 {
			time.Sleep(2 * time.Second)
			disks[1].mu.Lock()
			defer disks[1].mu.Unlock()
			return disks[1].asked
		}
		for _, m := range c.members {
			m.openSecond()
		}
		c.proposeInSecond("a")
		m, without := c.members[0], reserve()
		require.NoError(t, m.server.TakeSnapshot(t.Context(), secondGroup))
		with := reserve()
		require.Greater(t, with, without)

		require.NoError(t, m.server.CloseGroup(t.Context(), secondGroup))
		require.Equal(t, with, reserve())
		m.openSecond()
		require.Equal(t, with, reserve())

		c.changeSecond(raft.ChangeRemove, 1)
		require.NoError(t, m.server.EraseGroup(t.Context(), secondGroup))
		require.Equal(t, without, reserve())
	})
}

func TestServerOnDeletedFilesKeepsRunningButAcknowledgesNoCommand(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*fakeDisk{}
		c := newCluster(t, 1, withFakeDisks(disks)).start()
		leader := c.leader()
		c.propose("a")
		snapshots := leader.server.Status().Events[server.EventSnapshot]
		disks[1].setAndWait(persistentlog.SpaceState{Full: true, Deleted: true})
		require.Regexp(t, "were deleted.*do not restart it.*backup --history", problemsText(leader))
		_, err := leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)
		require.ErrorContains(t, err, "its files were deleted")
		reports, err := internals.Of(leader.server).Survey(t.Context())
		require.NoError(t, err)
		require.True(t, reports[0].StoreDeleted)
		require.Equal(t, snapshots, leader.server.Status().Events[server.EventSnapshot])

		disks[1].setAndWait(emptyDisk)
		require.Empty(t, problemsText(leader))
		c.propose("b")
	})
}
