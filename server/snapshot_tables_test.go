package server_test

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// saleTime is how long a rowTill executes a command.
const saleTime = 100 * time.Millisecond

// rowCosts describes the rows of a rowTill, and counts what happens to them.
type rowCosts struct {
	tillProgram
	write, restore time.Duration
	pieces         int // the size of the rows, in units of apply.BufferBytes

	writes, restores atomic.Int64 // how many have begun
}

// rowTill is a till whose rows take virtual time to write and to restore, but none to capture or to hash.
type rowTill struct {
	till
	costs *rowCosts
}

func (m *rowTill) Apply(e statemachine.Entry) []byte {
	time.Sleep(saleTime)
	return m.till.Apply(e)
}

func (m *rowTill) Snapshot() (statemachine.Snapshot, error) {
	image, err := m.till.Snapshot()
	if m.state.Sales == 0 {
		return image, err
	}
	return rowImage{image, m.costs, m.costs.pieces}, err
}

func (m *rowTill) Restore(r io.Reader) error {
	err := m.till.Restore(r)
	if m.state.Sales > 0 {
		m.costs.restores.Add(1)
		time.Sleep(m.costs.restore)
	}
	return err
}

type rowImage struct {
	statemachine.Snapshot
	costs  *rowCosts
	pieces int // as at the capture, because a test may change the size while this image is written
}

func (i rowImage) WriteTo(w io.Writer) (int64, error) {
	i.costs.writes.Add(1)
	written, err := i.Snapshot.WriteTo(w)
	for k := 0; k < i.pieces && err == nil; k++ {
		time.Sleep(i.costs.write / time.Duration(i.pieces))
		var n int
		n, err = w.Write(make([]byte, apply.BufferBytes))
		written += int64(n)
	}
	return written, err
}

func tableCosts(write, restore time.Duration) *rowCosts {
	return &rowCosts{tillProgram: tillProgram{hasTables: true}, write: write, restore: restore, pieces: 2}
}

func (costs *rowCosts) runOn(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine { return &rowTill{till{tillProgram: costs.tillProgram}, costs} }
}

// rowServer is a single server with a rowTill.
type rowServer struct {
	*member
	costs *rowCosts
}

// startRowServer returns a server that has taken one snapshot.
func startRowServer(t *testing.T, costs *rowCosts, options func(*server.Options)) rowServer {
	c := newCluster(t, 1, costs.runOn)
	if options != nil {
		c.options = options
	}
	c.start().propose("sale")
	s := rowServer{c.members[0], costs}
	s.takeSnapshot()
	return s
}

func (s rowServer) takeSnapshot() {
	require.NoError(s.cluster.t, s.server.TakeSnapshot(s.cluster.t.Context(), group))
	s.awaitRestPeriod()
}

func (s rowServer) awaitRestPeriod() { time.Sleep(15 * s.costs.write) }

// restartAfterKill returns the time from the start until the server has executed its log.
func (s rowServer) restartAfterKill() time.Duration {
	s.stopBy(byKill)
	began := time.Now()
	s.start()
	for st := s.status(); st.Role != raft.RoleLeader || st.Applied+1 < st.Next; st = s.status() {
		time.Sleep(saleTime)
	}
	return time.Since(began)
}

// sellSlowly executes a command. If that causes a snapshot, it waits until the rest period cannot delay the next one.
func (s rowServer) sellSlowly() {
	before := s.costs.writes.Load()
	s.cluster.propose("sale")
	time.Sleep(saleTime)
	if s.costs.writes.Load() > before {
		s.awaitRestPeriod()
	}
}

// executionUntilSnapshot returns for how long the server executes commands until it begins a snapshot.
func (s rowServer) executionUntilSnapshot() (executed time.Duration) {
	for before := s.costs.writes.Load(); s.costs.writes.Load() == before; executed += saleTime {
		require.Less(s.cluster.t, executed, time.Minute, "no snapshot begins")
		s.sellSlowly()
	}
	return executed
}

func TestReplayOfTablesGrowsAsLongAsTheirRestore(t *testing.T) {
	const write = 400 * time.Millisecond
	for name, c := range map[string]struct {
		hasTables             bool
		setting, restore      time.Duration
		logBytes              int64
		atFirst, afterRestart time.Duration
	}{
		"default":           {hasTables: true, restore: 3 * time.Second, atFirst: 5 * write, afterRestart: 3 * time.Second},
		"short restore":     {hasTables: true, restore: write, atFirst: 5 * write, afterRestart: time.Second},
		"no tables":         {restore: 3 * time.Second, atFirst: time.Second, afterRestart: time.Second},
		"lower setting":     {hasTables: true, setting: 500 * time.Millisecond, restore: 3 * time.Second, atFirst: 500 * time.Millisecond, afterRestart: 500 * time.Millisecond},
		"higher setting":    {hasTables: true, setting: 1500 * time.Millisecond, restore: 3 * time.Second, atFirst: 1500 * time.Millisecond, afterRestart: 1500 * time.Millisecond},
		"limit of the size": {hasTables: true, logBytes: 1, restore: 3 * time.Second, atFirst: saleTime, afterRestart: saleTime},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				costs := tableCosts(write, c.restore)
				costs.hasTables = c.hasTables
				s := startRowServer(t, costs, func(o *server.Options) {
					o.Group.SnapshotReplayTime, o.Group.SnapshotLogBytes = c.setting, c.logBytes
				})
				require.Equal(t, c.atFirst, s.executionUntilSnapshot())
				s.restartAfterKill()
				s.awaitRestPeriod()
				require.Equal(t, c.afterRestart, s.executionUntilSnapshot())
				require.Equal(t, c.afterRestart, s.executionUntilSnapshot(), "a measured restore counts more than a timed snapshot")
			})
		})
	}
}

func TestRestorePredictsOnlyTheRestoreOfASimilarSize(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		costs := tableCosts(100*time.Millisecond, 4*time.Second)
		s := startRowServer(t, costs, nil)
		s.restartAfterKill()
		for pieces, want := range map[int]time.Duration{1: 2 * time.Second, 3: 6 * time.Second, 20: time.Second} {
			costs.pieces = pieces
			s.cluster.propose("sale")
			s.takeSnapshot()
			require.InDelta(t, want, s.executionUntilSnapshot(), float64(saleTime), "%d pieces", pieces)
		}
	})
}

// The oracle knows the true time of a restore. Kills must neither lengthen a restart nor cause snapshots.
func TestKillsOfTablesKeepRestartsShortAndSnapshotsRare(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 6 {
		inBubble(t, func(t *testing.T) {
			write := time.Duration(1+random.IntN(5)) * 100 * time.Millisecond
			costs := tableCosts(write, time.Second+time.Duration(random.IntN(40))*saleTime)
			s := startRowServer(t, costs, nil)
			withoutReplay, writesBefore := s.restartAfterKill(), costs.writes.Load()
			const sales = 120
			for range sales {
				s.sellSlowly()
				if random.IntN(12) == 0 {
					require.LessOrEqual(t, s.restartAfterKill(), withoutReplay+costs.restore+2*saleTime)
				}
			}
			require.InDelta(t, int64(sales*saleTime/costs.restore), costs.writes.Load()-writesBefore, 1, "restore: %v", costs.restore)
		})
	}
}

// closeOutcome says how Close has protected the last command.
type closeOutcome struct{ beganSnapshot, hasSnapshot, hasHash bool }

func (s rowServer) sellAndClose() closeOutcome {
	t := s.cluster.t
	s.cluster.propose("sale")
	last, writesBefore := s.status().Commit, s.costs.writes.Load()
	s.stop()
	stored, err := s.log.Load(group)
	require.NoError(t, err)
	marks, err := apply.LastMarks(s.log, group, stored.First, stored.Next, stored.Next)
	require.NoError(t, err)
	return closeOutcome{
		beganSnapshot: s.costs.writes.Load() > writesBefore, hasSnapshot: stored.Snapshot.Index >= last,
		hasHash: slices.ContainsFunc(marks, func(m apply.Mark) bool { return m.Seal != nil && m.Seal.Hash.Index >= last }),
	}
}

func TestCloseAfterARestartJudgesTablesByTheirRestore(t *testing.T) {
	for name, c := range map[string]struct {
		write, restore time.Duration
		sales          int
		want           closeOutcome
	}{
		"small":              {write: time.Millisecond, restore: 5 * time.Millisecond, want: closeOutcome{true, true, false}},
		"fits":               {write: 2 * time.Second, restore: 10 * time.Second, want: closeOutcome{true, true, true}},
		"long replay":        {write: 2 * time.Second, restore: 10 * time.Second, sales: 90, want: closeOutcome{true, true, true}},
		"hopeless":           {write: 10 * time.Second, restore: 50 * time.Second, want: closeOutcome{false, false, true}},
		"slower than judged": {write: 10 * time.Second, restore: 10 * time.Second, want: closeOutcome{true, false, true}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				costs := tableCosts(c.write, c.restore)
				costs.pieces = 20
				s := startRowServer(t, costs, nil)
				s.restartAfterKill()
				for range 1 + c.sales {
					s.cluster.propose("sale")
				}
				time.Sleep(time.Minute) // A state check measures the hash.
				require.Equal(t, c.want, s.sellAndClose())
			})
		})
	}
}

func TestCloseRightAfterAStartFromABackupStoresAHashOfLargeTables(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		costs := tableCosts(10*time.Second, 50*time.Second)
		costs.pieces = 32 << 20 / apply.BufferBytes
		old := startRowServer(t, costs, nil)
		s := rowServer{newCluster(t, 1, costs.runOn).members[0], costs}
		require.NoError(t, s.restore(old.takeBackup(false), 0))
		s.start()
		for s.status().Role != raft.RoleLeader {
			time.Sleep(saleTime)
		}
		require.Equal(t, closeOutcome{hasHash: true}, s.sellAndClose())
	})
}

func TestCloseStoresAHashWhileAnEarlierSnapshotOfTablesOutlastsIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		costs := tableCosts(time.Millisecond, time.Millisecond)
		s := startRowServer(t, costs, nil)
		costs.write, costs.pieces = time.Minute, 60
		for before := costs.writes.Load(); costs.writes.Load() == before; {
			s.cluster.propose("sale")
		}
		require.Equal(t, closeOutcome{hasHash: true}, s.sellAndClose())
	})
}

func TestCloseAlwaysLeavesASnapshotOrAHashOfTables(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 12 {
		inBubble(t, func(t *testing.T) {
			write := time.Duration(1+random.IntN(150)) * 100 * time.Millisecond
			costs := tableCosts(write, write*time.Duration(1+random.IntN(10)))
			costs.pieces = 30
			s := startRowServer(t, costs, nil)
			for range 3 {
				if random.IntN(2) == 0 {
					s.restartAfterKill()
				}
				for range random.IntN(100) {
					s.cluster.propose("sale")
				}
				time.Sleep(time.Duration(random.IntN(10_000)) * time.Millisecond)
				got := s.sellAndClose()
				require.True(t, got.hasSnapshot || got.hasHash, "write: %v, restore: %v", write, costs.restore)
				s.restartAfterKill()
			}
		})
	}
}

func TestStartFromABackupRestoresTablesOnce(t *testing.T) {
	slowtest.Mark(t)
	for name, c := range map[string]struct {
		program  tillProgram
		restores int64
	}{
		"tables":    {tillProgram{hasTables: true}, 1},
		"no tables": {tillProgram{}, 2},
		"a problem": {tillProgram{hasTables: true, unstorable: true}, 2},
	} {
		for _, history := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", history ", history), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					old := startRowServer(t, tableCosts(0, 0), nil)
					old.cluster.propose("sale")
					old.takeSnapshot()
					old.cluster.propose("sale")

					costs := tableCosts(100*time.Millisecond, 2*time.Second)
					costs.tillProgram = c.program
					restored := &tills{cluster: restoreCluster(t, old.takeBackup(history), 0, costs.runOn), sales: 3}
					s := rowServer{restored.members[0], costs}
					restored.requireAllSales(s.member)
					require.Equal(t, c.restores, costs.restores.Load())
					require.Greater(t, s.status().Commit, raft.Index(1<<48))
					if c.restores == 1 {
						executed := s.executionUntilSnapshot()
						require.InDelta(t, costs.restore, executed, float64(saleTime), "the first restore is the measure")
						restored.sales += int(executed / saleTime)
					}
					s.restartAfterKill()
					restored.requireAllSales(s.member)
				})
			})
		}
	}
}
