package server_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// room is a disk of which the test says how full it is.
type room struct {
	mu    sync.Mutex
	state persistentlog.RoomState
	spend error
	alarm chan struct{}
}

// Alarm implements persistentlog.RoomAlarm.
func (r *room) Alarm() <-chan struct{} { return r.alarm }

func (r *room) Look(int64) (persistentlog.RoomState, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.state, nil
}

func (r *room) Spend(int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.spend
}

// refuse has the disk say that what is left is the log's.
func (r *room) refuse(why error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.spend = why
}

// set fills the disk, or empties it, and waits until everybody knows.
func (r *room) set(state persistentlog.RoomState) {
	r.become(state)
	time.Sleep(2 * time.Second)
}

func (r *room) become(state persistentlog.RoomState) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state.Path, state.ReserveMax = "/data", 8<<20
	r.state = state
}

var (
	fullDisk  = persistentlog.RoomState{Full: true, Low: true, Missing: 5<<20 + 1, Reserve: 8 << 20}
	emptyDisk = persistentlog.RoomState{Free: 1 << 40, Reserve: 8 << 20}
)

type roomyLog struct {
	*memlog.Log
	room *room
}

func (l roomyLog) Room() persistentlog.Room { return l.room }

// onDisks gives each server's log a disk that can become full.
func onDisks(disks map[raft.ServerID]*room) func(*cluster) {
	return func(c *cluster) {
		before := c.options
		c.options = func(o *server.Options) {
			before(o)
			log := o.Log.(*memlog.Log)
			id, err := log.Identity()
			require.NoError(c.t, err)
			if disks[id.Server] == nil {
				disks[id.Server] = &room{state: emptyDisk}
			}
			o.Log = roomyLog{log, disks[id.Server]}
		}
	}
}

func problemSet(m *member) string { return strings.Join(m.server.Status().Troubles, "\n") }

// A log may find its disk full between two looks. The server does not wait for the next one then.
func TestServerIsToldAtOnceThatAWriteFoundNoRoom(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disk := &room{state: emptyDisk, alarm: make(chan struct{}, 1)}
		c := newCluster(t, 1, onDisks(map[raft.ServerID]*room{1: disk})).start()
		leader := c.leader()
		c.propose("a")
		disk.become(fullDisk)
		synctest.Wait()
		require.Empty(t, problemSet(leader), "between two looks")
		disk.alarm <- struct{}{}
		synctest.Wait()
		require.Contains(t, problemSet(leader), "disk full")
		_, err := leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)
	})
}

// Equal servers fill up together. New commands are refused then, and nothing else; and they are taken again as soon
// as there is room.
func TestGroupWithFullDisksIsReadOnlyUntilThereIsRoom(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 3, onDisks(disks)).start()
		leader := c.leader()
		session, err := leader.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		c.propose("a")
		for _, d := range disks {
			d.set(fullDisk)
		}
		leader = c.leader()
		_, err = leader.server.Propose(t.Context(), group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrDiskFull)
		require.NotErrorIs(t, err, server.ErrUnknown)
		require.ErrorContains(t, err, "free up 5.1 MiB on the file system of /data")
		_, err = leader.server.OpenSession(t.Context(), group)
		require.ErrorIs(t, err, server.ErrDiskFull)
		require.Contains(t, problemSet(leader), "group 1 accepts no new commands")
		require.Contains(t, problemSet(c.others(leader)[0]), "free up 5.1 MiB on the file system of /data")

		// All that keeps the group alive goes on, over an election, too.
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
			d.set(emptyDisk)
		}
		require.Equal(t, "b", lastOf(c.propose("b")+" b"))
		require.NotContains(t, c.agree(), "refused")
		for _, m := range c.members {
			require.Empty(t, problemSet(m))
		}
	})
}

func lastOf(s string) string { return s[len(s)-1:] }

// Where one disk is full and others are not nothing is refused: who has room leads.
func TestFullLeaderHandsOverAndWritesGoOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 3, onDisks(disks)).start()
		old := c.leader()
		time.Sleep(time.Second) // it has heard how far the others are
		disks[old.id].set(fullDisk)
		require.NotEqual(t, old.id, c.leader().id)
		_, err := c.leader().server.Propose(t.Context(), group, []byte("a"))
		require.NoError(t, err)
		disks[old.id].set(emptyDisk)
		c.agree()
	})
}

// The log can be cut behind a snapshot alone, and when the disk is full it is too late for that.
func TestSnapshotIsTakenWhileThereIsRoomForIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 1, onDisks(disks)).start()
		c.propose("a")
		m := c.members[0]
		require.Empty(t, m.list())
		disks[1].set(persistentlog.RoomState{Low: true, Free: 9 << 20, Reserve: 8 << 20, Missing: 3 << 20})
		require.Len(t, m.list(), 1)
		require.Contains(t, problemSet(m), "disk almost full: 9.0 MiB are left on the file system of /data; free up 3.0 MiB")
		_, err := m.server.Propose(t.Context(), group, []byte("b"))
		require.NoError(t, err)
	})
}

// A disk may become full soon after a snapshot was taken because there was little room. What was written in between is
// cut from the log by another snapshot, and nobody else asks for one while commands are refused.
func TestSnapshotIsTakenAlsoWhereTheDiskIsFullSoonAfterTheLastOne(t *testing.T) {
	for _, size := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			disks := map[raft.ServerID]*room{}
			c := newCluster(t, size, onDisks(disks)).start()
			c.propose("a")
			for _, d := range disks {
				d.set(persistentlog.RoomState{Low: true, Free: 9 << 20, Reserve: 8 << 20, Missing: 3 << 20})
			}
			c.propose("b")
			at := c.leader().status().Applied
			for _, d := range disks {
				d.set(fullDisk)
			}
			time.Sleep(2 * time.Minute)
			for _, m := range c.members {
				require.GreaterOrEqual(t, m.list()[0], at)
			}
		})
	}
}

// Without room for a third snapshot the cluster would stay read-only: its log is not cut before there is another one.
func TestOlderSnapshotGivesWayWhereThereIsNoRoomForAThird(t *testing.T) {
	for _, tight := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			disks := map[raft.ServerID]*room{}
			c := newCluster(t, 1, onDisks(disks)).start()
			m := c.members[0]
			for _, command := range []string{"a", "b"} {
				c.propose(command)
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			}
			before := m.list()
			require.Len(t, before, 2)
			state := emptyDisk
			if tight {
				state = persistentlog.RoomState{Low: true, Free: 10, Reserve: 10}
			}
			disks[1].set(state)
			disks[1].refuse(persistentlog.ErrNoRoom) // first: with little room, the next command starts a snapshot
			c.propose("c")
			require.Error(t, m.server.TakeSnapshot(t.Context(), group))
			if tight {
				require.Equal(t, before[:1], m.list(), "the older one went before the new one was begun")
			} else {
				require.Equal(t, before, m.list())
			}
			disks[1].refuse(nil)
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			time.Sleep(time.Second) // what is not needed any more goes beside
			require.Len(t, m.list(), 2)
			require.Equal(t, before[0], m.list()[1])
			require.Equal(t, before[0]+1, m.status().First, "and the log is cut")
		})
	}
}

// A snapshot must not take what the log needs, and that there is none is named until there is one.
func TestSnapshotWithoutRoomIsNamedUntilOneIsTaken(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		disks := map[raft.ServerID]*room{}
		c := newCluster(t, 1, onDisks(disks)).start()
		c.propose("a")
		m := c.members[0]
		disks[1].refuse(persistentlog.ErrNoRoom)
		err := m.server.TakeSnapshot(t.Context(), group)
		require.ErrorIs(t, err, persistentlog.ErrNoRoom)
		require.Contains(t, problemSet(m), "group 1 has no new snapshot, so its log grows")
		c.propose("b")
		disks[1].refuse(nil)
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		require.Empty(t, problemSet(m))
	})
}

// What a log's own code does wrong is no reason to stop.
func TestRoomThatCannotBeLookedAtStopsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.Log = blindLog{o.Log.(*memlog.Log)} }
		}).start()
		c.propose("a")
		time.Sleep(2 * time.Second)
		require.Contains(t, problemSet(c.members[0]), "no such device")
		c.propose("b")
	})
}

type blindLog struct{ *memlog.Log }

func (l blindLog) Room() persistentlog.Room { return blindRoom{} }

type blindRoom struct{}

func (blindRoom) Look(int64) (persistentlog.RoomState, error) {
	return persistentlog.RoomState{}, errors.New("no such device")
}
func (blindRoom) Spend(int64) error { return nil }
