package server_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

var budgetRuns = flag.Uint64("budget.runs", 4, "number of seeds for the randomized check of the log's budget")

// tally is a state machine with a small state: the number of its commands.
type tally struct{ count int }

func (m *tally) Apply(statemachine.Entry) []byte { m.count++; return nil }
func (m *tally) Query([]byte) ([]byte, error)    { return fmt.Append(nil, m.count), nil }

func (m *tally) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(fmt.Append(nil, m.count)), nil
}

func (m *tally) Restore(r io.Reader) error { _, err := fmt.Fscan(r, &m.count); return err }

// groupCluster is a cluster whose servers host the groups 1 to groups, with snapshots in memory.
type groupCluster struct {
	*cluster
	groups    int
	machineOf func(*member, raft.GroupID) statemachine.StateMachine
	wrap      func(*member, *server.Options)
	stores    map[raft.ServerID]*spoilableFiles
	template  server.GroupOptions
	written   map[raft.GroupID]int // the acknowledged commands
}

func newGroupCluster(t *testing.T, servers, groups int, template server.GroupOptions) *groupCluster {
	c := &groupCluster{
		cluster: newCluster(t, servers), groups: groups, template: template, wrap: func(*member, *server.Options) {},
		machineOf: func(*member, raft.GroupID) statemachine.StateMachine { return new(tally) },
		stores:    make(map[raft.ServerID]*spoilableFiles), written: make(map[raft.GroupID]int),
	}
	for _, m := range c.members {
		dir, err := vfsdir.New(vfs.NewMem(), "/snapshots")
		require.NoError(t, err)
		files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir, PieceBytes: 4096})
		require.NoError(t, err)
		c.stores[m.id] = &spoilableFiles{Files: files}
	}
	return c
}

func (c *groupCluster) startMember(m *member) {
	c.options = func(o *server.Options) {
		o.Group, o.Snapshots = server.GroupOptions{}, c.stores[m.id]
		c.wrap(m, o)
	}
	m.start()
	for id := range raft.GroupID(c.groups) {
		o := c.template
		o.ID, o.StateMachine, o.Founders = id+1, c.machineOf(m, id+1), c.initialMembers()
		require.NoError(c.t, m.server.OpenGroup(o))
	}
}

func (c *groupCluster) startAll() *groupCluster {
	for _, m := range c.members {
		c.startMember(m)
	}
	return c
}

// atLeader repeats a call that was certainly not executed, until a server accepts it.
func (c *groupCluster) atLeader(call func(context.Context, *server.Server) error) {
	c.t.Helper()
	var err error
	for range 500 {
		for _, m := range c.members {
			if m.server != nil {
				if err = call(c.t.Context(), m.server); err == nil {
					return
				}
				require.NotErrorIs(c.t, err, server.ErrUnknown)
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.t.Fatal(err)
}

func (c *groupCluster) write(id raft.GroupID, commands, size int) {
	c.t.Helper()
	for range commands {
		c.atLeader(func(ctx context.Context, s *server.Server) error {
			_, err := s.Propose(ctx, id, []byte(strings.Repeat("x", size)))
			return err
		})
		c.written[id]++
	}
}

// requireNothingLost checks that every replica has executed exactly the acknowledged commands.
func (c *groupCluster) requireNothingLost() {
	c.t.Helper()
	time.Sleep(3 * time.Second)
	for _, m := range c.members {
		for id, want := range c.written {
			got, err := m.server.Query(c.t.Context(), id, nil)
			require.NoError(c.t, err, "server %d, group %d", m.id, id)
			count := fmt.Sprint(strings.Count(string(got), " ")) // a ledger lists its commands
			if !strings.Contains(string(got), " ") {
				count = string(got)
			}
			require.Equal(c.t, fmt.Sprint(want), count, "server %d, group %d", m.id, id)
		}
	}
}

// logBytes returns the size of a member's entries in some groups, or in all.
func (c *groupCluster) logBytes(m *member, groups ...raft.GroupID) (bytes int) {
	if len(groups) == 0 {
		groups, _ = m.log.Groups()
	}
	for _, id := range groups {
		state, err := m.log.Load(id)
		require.NoError(c.t, err)
		blocks, _ := m.log.Blocks(id, state.First, state.Next, math.MaxInt32) // an empty log is an error
		for _, b := range blocks {
			bytes += b.Size()
		}
	}
	return bytes
}

// spoilableFiles is a snapshot store in which a test can make snapshots unreadable.
type spoilableFiles struct {
	*persistentlog.Files
	openErr sync.Map // from raft.GroupID to func(raft.SnapshotMeta) error
}

func (f *spoilableFiles) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	if fail, ok := f.openErr.Load(meta.Group); ok {
		if err := fail.(func(raft.SnapshotMeta) error)(meta); err != nil {
			return nil, err
		}
	}
	return f.Files.Open(meta, offset)
}

// compactionOracle fails the test if a compaction leaves fewer intact snapshots than the replica needs.
type compactionOracle struct {
	persistentlog.PersistentLog
	t      *testing.T
	files  persistentlog.Snapshots
	needed func(raft.GroupID) int
}

func (o compactionOracle) Compact(id raft.GroupID, through raft.Index) error {
	state, err := o.Load(id)
	list, listErr := o.files.List(id)
	intact := 0
	for _, meta := range list {
		if meta.Index >= through && meta.Index <= state.Snapshot.Index && apply.VerifySnapshot(context.Background(), o.files, meta) == nil {
			intact++
		}
	}
	if err = errors.Join(err, listErr); err != nil || through >= state.First && intact < o.needed(id) {
		o.t.Errorf("group %d is compacted through %d with %d intact snapshots (%v)", id, through, intact, err)
	}
	return o.PersistentLog.Compact(id, through)
}

var smallBudget = server.GroupOptions{SnapshotLogBytes: 16 << 10, SnapshotKeepBytes: 32 << 10}

// allowedBytes is the budget of smallBudget, plus the error of the server's estimates.
func allowedBytes(groups int) int { return 48<<10*5/4 + groups*1024 }

func TestLogsOfManyGroupsStayWithinOneBudgetAndLoseNothing(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *budgetRuns {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { inBubble(t, func(t *testing.T) { checkLogBudget(t, seed) }) })
	}
}

func checkLogBudget(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 83))
	servers, groups := []int{1, 3}[seed%2], 4+random.IntN(5)
	onDemand := func(id raft.GroupID) bool { return seed%4 >= 2 && id%2 == 0 }
	c := newGroupCluster(t, servers, groups, smallBudget)
	disks := make(map[[2]uint64]*ledgerStorage)
	c.machineOf = func(m *member, id raft.GroupID) statemachine.StateMachine {
		if !onDemand(id) {
			return new(tally)
		}
		key, machine := [2]uint64{uint64(m.id), uint64(id)}, new(syncingLedger)
		if disks[key] == nil {
			disks[key] = new(ledgerStorage)
		}
		machine.disk = disks[key]
		return machine
	}
	c.wrap = func(_ *member, o *server.Options) {
		o.Log = compactionOracle{o.Log, t, o.Snapshots, func(id raft.GroupID) int {
			if onDemand(id) {
				return 0
			}
			return 2 - servers/3
		}}
	}
	c.startAll()
	time.Sleep(2 * time.Second) // the bootstrap needs all servers
	for range 14 {
		id, m := raft.GroupID(1+random.IntN(groups)), c.members[random.IntN(servers)]
		down := random.IntN(4) == 0
		if down {
			time.Sleep(100 * time.Millisecond)
			m.crash(random.Uint64())
			if servers == 1 {
				c.startMember(m)
			}
		}
		c.write(id, 1+random.IntN(12), 1+random.IntN(4000))
		if m.server == nil {
			c.startMember(m)
		}
		time.Sleep(time.Duration(random.IntN(700)) * time.Millisecond)
	}
	time.Sleep(5 * time.Second)
	for _, m := range c.members {
		require.LessOrEqual(t, c.logBytes(m), allowedBytes(groups), "server %d", m.id)
		m.stop()
	}
	c.startAll().requireNothingLost()
}

func TestLogsBelowTheBudgetAreKept(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 1, 4, smallBudget).startAll()
		for id := range raft.GroupID(4) {
			c.write(id+1, 10, 1000)
		}
		time.Sleep(5 * time.Second)
		for _, st := range c.members[0].server.Status().Groups {
			require.Zero(t, st.Snapshot, "group %d", st.Group)
		}
	})
}

func TestLargestLogIsCompactedFirstEvenIfItsGroupIsIdle(t *testing.T) {
	for _, servers := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			template := server.GroupOptions{SnapshotLogBytes: 40 << 10, SnapshotKeepBytes: 40 << 10}
			c := newGroupCluster(t, servers, 5, template).startAll()
			c.write(1, 35, 1000)
			for _, m := range c.members { // the size of the entries of an earlier process run counts too
				m.stop()
			}
			c.startAll()
			for id := range raft.GroupID(4) {
				c.write(id+2, 13, 1000)
			}
			time.Sleep(5 * time.Second)
			for _, m := range c.members {
				require.InDelta(t, 17_000, c.logBytes(m, 1), 4000, "half of the log stays")
				require.Greater(t, c.logBytes(m, 2, 3, 4, 5), 4*13*1000)
			}
			c.requireNothingLost()
		})
	}
}

func TestIdleGroupIsNotCompactedBehindADamagedSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 3, server.GroupOptions{SnapshotLogBytes: 40 << 10, SnapshotKeepBytes: 40 << 10}).startAll()
		c.write(1, 35, 1000)
		time.Sleep(time.Second)
		spoilt := c.members[0]
		c.stores[spoilt.id].openErr.Store(raft.GroupID(1), func(raft.SnapshotMeta) error { return persistentlog.ErrDamaged })
		c.write(2, 26, 1000)
		c.write(3, 26, 1000)
		time.Sleep(5 * time.Second)
		require.Greater(t, c.logBytes(spoilt, 1), 35_000)
		require.Less(t, c.logBytes(c.members[1], 1), 22_000)
		require.Greater(t, c.logBytes(spoilt, 2, 3), 52_000, "the other groups do not pay for it")
	})
}

func TestBudgetWaitsForABackupWithHistory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 1, 3, server.GroupOptions{SnapshotLogBytes: 40 << 10, SnapshotKeepBytes: 40 << 10}).startAll()
		m := c.members[0]
		c.write(1, 35, 1000)
		release := server.HoldLog(m.server, 1)
		c.write(2, 26, 1000)
		c.write(3, 26, 1000)
		time.Sleep(5 * time.Second)
		require.Greater(t, c.logBytes(m, 1), 35_000)
		require.Greater(t, c.logBytes(m, 2, 3), 52_000)
		release()
		time.Sleep(5 * time.Second)
		require.Less(t, c.logBytes(m, 1), 22_000)
	})
}

// unreadableLog reports the entries that a test names, until they are compacted.
type unreadableLog struct {
	persistentlog.PersistentLog
	damage chan persistentlog.Unreadable
	list   []persistentlog.Unreadable
}

func (l *unreadableLog) UnreadableEntries() []persistentlog.Unreadable {
	select {
	case u := <-l.damage:
		l.list = []persistentlog.Unreadable{u}
	default:
	}
	for _, u := range l.list {
		if state, _ := l.Load(u.Group); state.First > u.Last {
			l.list = nil
		}
	}
	return l.list
}

func TestUnreadableEntryIsReportedUntilSnapshotsCoverIt(t *testing.T) {
	for _, servers := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			c := newGroupCluster(t, servers, 2, server.GroupOptions{})
			m, damage := c.members[0], make(chan persistentlog.Unreadable, 1)
			c.wrap = func(of *member, o *server.Options) {
				if of == m {
					oracle := compactionOracle{o.Log, t, o.Snapshots, func(raft.GroupID) int { return 2 - servers/3 }}
					o.Log = &unreadableLog{PersistentLog: oracle, damage: damage}
				}
			}
			c.startAll().write(2, 3, 10)
			time.Sleep(time.Second)
			before, _ := m.server.GroupStatus(2)
			damage <- persistentlog.Unreadable{Group: 2, Last: before.Applied, Err: errors.New("a bad sector")}
			c.write(1, 1, 10)
			time.Sleep(100 * time.Millisecond)
			require.Regexp(t, "of group 2 is unreadable .a bad sector", m.server.Status().Troubles)
			time.Sleep(5 * time.Second)
			c.write(1, 1, 10)
			c.requireNothingLost()
			after, _ := m.server.GroupStatus(2)
			require.Equal(t, before.Applied+1, after.First)
			require.Empty(t, m.server.Status().Troubles)
		})
	}
}
