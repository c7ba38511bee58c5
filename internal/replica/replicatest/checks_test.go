package replicatest_test

import (
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

var checkSeeds = flag.Uint64("check-seeds", 24, "the number of seeds for the random test of the state checks")

// defect is what goes wrong on one server.
type defect uint8

const (
	defectNone defect = iota
	defectState
	defectResult
	defectRestore
	defectOtherBuild // harmless: another build has another hash function and other results
	defectKinds
)

// sumMachine adds up the indexes of its commands. Its results do not depend on that sum.
type sumMachine struct {
	sum, build uint64
	armed      defect // affects the next command, or the next restore
	spoiledAt  raft.Index
}

func (m *sumMachine) Apply(e statemachine.Entry) []byte {
	m.sum += e.Index
	result := []byte{byte(e.Index), byte(m.build)}
	switch m.armed {
	case defectState:
		m.sum++
	case defectResult:
		result[0]++
	default:
		return result
	}
	m.armed, m.spoiledAt = defectNone, raft.Index(e.Index)
	return result
}

func (m *sumMachine) Query([]byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, m.sum), nil
}
func (m *sumMachine) StateHash() uint64 { return m.sum + m.build }
func (m *sumMachine) Build() uint64     { return m.build }

func (m *sumMachine) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(binary.BigEndian.AppendUint64(nil, m.sum)), nil
}

func (m *sumMachine) Restore(r io.Reader) error {
	err := binary.Read(r, binary.BigEndian, &m.sum)
	if m.armed == defectRestore {
		m.armed, m.sum = defectNone, 0
	}
	return err
}

type checkedCall struct {
	done   bool
	result []byte
	err    error
}

func (c *checkedCall) Complete(result []byte, err error) { *c = checkedCall{true, result, err} }

type checkedServer struct {
	*replicatest.Member
	id      raft.ServerID
	options replicatest.Options
	machine *sumMachine
}

func (s *checkedServer) checks() server.CheckStatus { return s.Replica().Status().Checks }

type checkedGroup struct {
	t       *testing.T
	random  *rand.Rand
	world   *replicatest.World
	servers []*checkedServer
	wrap    func(*sumMachine) statemachine.StateMachine
}

func newCheckedGroup(t *testing.T, seed uint64) *checkedGroup {
	return newWrappedGroup(t, seed, func(m *sumMachine) statemachine.StateMachine { return m })
}

func newWrappedGroup(t *testing.T, seed uint64, wrap func(*sumMachine) statemachine.StateMachine) *checkedGroup {
	g := &checkedGroup{t: t, random: rand.New(rand.NewPCG(seed, 3)), world: replicatest.New(seed), wrap: wrap}
	g.world.Loss, g.world.Repeat = 0.1*g.random.Float64(), 0.1*g.random.Float64()
	var founders []raft.Member
	for id := range raft.ServerID(3 + 2*(seed%2)) {
		founders = append(founders, raft.Member{ID: id + 1, Address: fmt.Sprint("s", id+1)})
	}
	for _, m := range founders {
		fs, err := vfsdir.New(vfs.NewMem(), "snapshots")
		require.NoError(t, err)
		files, err := persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: fs})
		require.NoError(t, err)
		s := &checkedServer{id: m.ID, options: replicatest.Options{
			Config: replica.Config{
				Log:       memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: m.ID, Store: raft.StoreID{byte(m.ID)}}),
				Snapshots: files, Seed: seed*10 + uint64(m.ID),
			},
			Group: replica.GroupOptions{ID: 1, Founders: founders, CheckInterval: 300 * time.Millisecond, SnapshotKeepBytes: 1},
		}}
		g.servers = append(g.servers, s)
		g.start(s, &sumMachine{build: 1})
	}
	return g
}

func (g *checkedGroup) start(s *checkedServer, m *sumMachine) {
	var err error
	s.machine, s.options.Group.StateMachine = m, g.wrap(m)
	s.Member, err = g.world.Start(s.options)
	require.NoError(g.t, err)
}

func (g *checkedGroup) any() *checkedServer { return g.servers[g.random.IntN(len(g.servers))] }

// await runs the group until done returns true. All time is virtual.
func (g *checkedGroup) await(what string, done func() bool) {
	g.t.Helper()
	for end := g.world.Now() + time.Minute; !done(); g.world.Run(20 * time.Millisecond) {
		require.Less(g.t, g.world.Now(), end, what)
	}
}

func (g *checkedGroup) call(start func(done server.Completion)) ([]byte, error) {
	g.t.Helper()
	var c checkedCall
	start(&c)
	g.await("the call completes", func() bool { return c.done })
	return c.result, c.err
}

// onLeader repeats a call on random servers until one of them accepts it.
func (g *checkedGroup) onLeader(start func(s *checkedServer, done server.Completion)) (result []byte) {
	g.t.Helper()
	g.await("a leader accepts the call", func() bool {
		var err error
		result, err = g.call(func(done server.Completion) { start(g.any(), done) })
		return err == nil
	})
	return result
}

func (g *checkedGroup) write() {
	g.onLeader(func(s *checkedServer, done server.Completion) {
		s.Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: []byte{1}}, done)
	})
}

func (g *checkedGroup) check(action server.CheckAction) server.CheckResult {
	result, err := server.ParseCheck(g.onLeader(func(s *checkedServer, done server.Completion) { s.Check(action, done) }))
	require.NoError(g.t, err)
	return result
}

// settle waits until every replica has compared its state after the last entry.
func (g *checkedGroup) settle() {
	g.t.Helper()
	g.await("every replica is checked", func() bool {
		for _, s := range g.servers {
			if st := s.Replica().Status(); st.Checks.Index == 0 || st.Checks.Index != g.servers[0].Replica().Status().Next-1 {
				return false
			}
		}
		return true
	})
	g.world.Run(3 * time.Second)
}

// disturb mixes commands with restarts, snapshots and partitions. None of them may cause a report.
func (g *checkedGroup) disturb(steps int) {
	for range steps {
		switch s := g.any(); g.random.IntN(8) {
		case 0:
			g.start(s, &sumMachine{build: s.machine.build})
		case 1, 2:
			s.TakeSnapshot(new(checkedCall))
		case 3:
			g.world.Cut = func(from, to raft.ServerID) bool { return from == s.id || to == s.id }
		default:
			for _, s := range g.servers {
				s.Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: []byte{1}}, new(checkedCall))
			}
		}
		g.world.Run(time.Duration(g.random.Int64N(int64(200 * time.Millisecond))))
		for _, s := range g.servers {
			require.NoError(g.t, s.Replica().Err())
			require.Zero(g.t, s.checks().Found, "server %d reports %v", s.id, s.checks().Differences)
			require.False(g.t, s.checks().Quarantined)
		}
	}
	g.world.Cut = nil
	g.write()
	g.settle()
}

// requireReported checks that every server names the culprit, and a range with the entry that went wrong.
func (g *checkedGroup) requireReported(kind server.DifferenceKind, culprit *checkedServer, at raft.Index) {
	for _, s := range g.servers {
		all := s.checks().Differences
		require.Len(g.t, all, 1, "server %d", s.id)
		require.Equal(g.t, kind, all[0].Kind)
		require.Equal(g.t, []raft.ServerID{culprit.id}, all[0].Servers)
		require.True(g.t, all[0].First <= at && at <= all[0].Last, "entry %d: %s", at, all[0].Text)
		require.Equal(g.t, s == culprit && kind == server.DifferenceState, s.checks().Quarantined, "server %d", s.id)
	}
}

func (g *checkedGroup) requireServesNothing(s *checkedServer) {
	_, err := g.call(func(done server.Completion) { s.Query(nil, server.Consistency{Level: server.Stale}, done) })
	require.ErrorIs(g.t, err, server.ErrQuarantined)
	require.ErrorIs(g.t, err, server.ErrBehind)
	_, err = g.call(s.TakeSnapshot)
	require.ErrorIs(g.t, err, server.ErrQuarantined)
	require.ErrorIs(g.t, s.Replica().CheckServable(1<<40), server.ErrQuarantined)
}

// cure saves all states, replaces the culprit's, and checks that the old one is kept and does not come back.
func (g *checkedGroup) cure(culprit *checkedServer) {
	g.await("all states are saved", func() bool {
		saved, count := g.check(server.CheckSave), 0
		for i, s := range g.servers {
			list, err := s.options.Snapshots.List(^raft.GroupID(1))
			require.NoError(g.t, err)
			if saved.Replicas[i].Saved {
				require.Len(g.t, list, 1)
				require.Equal(g.t, saved.Index, list[0].Index)
				count++
			}
		}
		require.False(g.t, saved.Agrees())
		return count == len(g.servers)
	})
	g.await("the state is replaced", func() bool {
		_, err := g.call(func(done server.Completion) { culprit.ReplaceState(false, done) })
		return err == nil
	})
	kept, err := culprit.options.Snapshots.List(^raft.GroupID(1) ^ 1<<62)
	require.NoError(g.t, err)
	require.NotEmpty(g.t, kept)
	g.await("the quarantine ends", func() bool { return !culprit.checks().Quarantined })
	g.world.Run(time.Second)
	g.start(culprit, &sumMachine{build: 1})
}

// The oracle knows the one defect of each run. The checks must report exactly that defect, and nothing before it.
func TestStateChecksReportExactlyWhatWentWrong(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *checkSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			g := newCheckedGroup(t, seed)
			g.disturb(40)
			switch culprit, kind := g.any(), defect(seed%uint64(defectKinds)); kind {
			case defectState:
				culprit.machine.armed = kind
				g.write()
				g.settle()
				g.requireReported(server.DifferenceState, culprit, culprit.machine.spoiledAt)
				g.requireServesNothing(culprit)
				require.NotEqual(t, raft.RoleLeader, culprit.Replica().Status().Role)
				g.write()
				if g.random.IntN(2) == 0 { // the restart executes the log correctly, which only a check can show
					g.start(culprit, &sumMachine{build: 1})
					require.True(t, culprit.checks().Quarantined)
				} else {
					g.cure(culprit)
				}
			case defectResult:
				culprit.machine.armed = kind
				g.write()
				g.settle()
				at := culprit.machine.spoiledAt
				g.start(g.any(), &sumMachine{build: 1})
				g.write()
				g.settle()
				g.requireReported(server.DifferenceResults, culprit, at)
				g.check(server.CheckDismiss)
			case defectRestore:
				_, err := g.call(culprit.TakeSnapshot)
				require.NoError(t, err)
				g.world.Run(100 * time.Millisecond)
				g.start(culprit, &sumMachine{build: 1, armed: kind})
				g.settle()
				require.Len(t, culprit.checks().Differences, 2)
				require.Equal(t, server.DifferenceRestore, culprit.checks().Differences[1].Kind)
				g.requireServesNothing(culprit)
				g.cure(culprit)
			case defectOtherBuild:
				g.start(culprit, &sumMachine{build: 2})
				g.disturb(20)
				require.NotEqual(t, server.OutcomeAgrees, g.check(server.CheckNow).Replicas[culprit.id-1].Outcome)
				g.start(culprit, &sumMachine{build: 1})
			}
			g.write()
			g.settle()
			for _, s := range g.servers {
				require.Empty(t, s.checks().Differences, "server %d", s.id)
				require.False(t, s.checks().Quarantined)
				require.Equal(t, g.servers[0].machine.sum, s.machine.sum)
			}
			g.world.Loss = 0
			require.True(t, g.check(server.CheckNow).Agrees())
			g.world.Run(2 * time.Second)
			g.world.Sent = func(m *raft.Message) {
				const lineageTopic = 52 // A leader that is awake repeats that notice.
				require.False(t, m.Type == raft.MessageNotice && m.Notice[0] != lineageTopic, "an idle group makes no checks: %v", m.Notice)
			}
			g.world.Run(3 * time.Second)
		})
	}
}

// Under load, a batch would run past the index of a check unless the replica ends it there.
func TestEveryReplicaTakesPartInEveryCheckUnderLoad(t *testing.T) {
	slowtest.Mark(t)
	g := newCheckedGroup(t, 0)
	g.world.Loss = 0
	g.write()
	g.settle()
	var before []uint64
	for _, s := range g.servers {
		before = append(before, s.checks().Checks)
	}
	for range 6500 { // four intervals, and time for the reports of the last check
		for _, s := range g.servers {
			s.Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: []byte{1}}, new(checkedCall))
		}
		g.world.Run(200 * time.Microsecond)
	}
	for i, s := range g.servers {
		require.Equal(t, before[i]+4, s.checks().Checks, "server %d", s.id)
		require.Zero(t, s.checks().Found)
	}
}
