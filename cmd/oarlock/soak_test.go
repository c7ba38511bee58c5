package main

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// The soak injects the faults that need a real kernel into three server processes, while clients read and write. The
// seed decides the order, the servers and the durations. `make long RUN=soak` repeats the test with new seeds.
func TestHistoryIsLinearizableUnderEveryKindOfFault(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newSoak(t)
	faults := s.faults()
	s.random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	for _, f := range faults {
		id, duration := s.chooseServer(), time.Duration(s.random.Int64N(int64(2*time.Second)))
		t.Logf("%s (chosen: server %d, %s)", f.name, id, duration.Round(time.Millisecond))
		heal := f.inject(id)
		clock.Sleep(t.Context(), duration)
		heal()
		s.settle()
	}
	s.requireEqualStates()
	s.load.verify()
}

// soak is the state of one run.
type soak struct {
	*testCluster
	random *rand.Rand
	disks  map[raft.ServerID]*smallDisk // of servers 1 and 2, if this system allows it
	load   *soakLoad
	logs   []*logBuffer // of every process that has run
}

// soakFault is a kind of fault. A signal to one server lasts at least until the other two have acknowledged writes.
type soakFault struct {
	name   string
	inject func(id raft.ServerID) (heal func())
}

func newSoak(t *testing.T) *soak {
	s := &soak{random: rand.New(rand.NewPCG(testcluster.Seed(t), 0))}
	s.testCluster = newTestCluster(t, 3, func(c *config.Config) {
		c.Log.SegmentBytes = 4 << 20 // small segments let a store fit on a small disk, and are replaced often
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 64<<10, 16<<10
	})
	oarlock(t, "init", s.path).succeeds(t)
	s.mountSmallDisks(1, 2)
	for _, m := range s.conf.Members {
		s.start(m.ID)
	}
	s.load = startSoakLoad(s.testCluster, s.random.Uint64())
	s.settle()
	return s
}

// faults returns the faults that this system can inject.
func (s *soak) faults() []soakFault {
	all := []soakFault{
		{"kill a server", func(id raft.ServerID) func() {
			s.nodes[id].kill()
			s.load.awaitMoreWrites()
			return func() { s.start(id) }
		}},
		{"terminate a server", func(id raft.ServerID) func() {
			require.Zero(s.t, s.nodes[id].terminate(), "%s", s.nodes[id].log)
			s.load.awaitMoreWrites()
			return func() { s.start(id) }
		}},
		{"kill all servers", func(raft.ServerID) func() {
			s.stop()
			return func() { s.start(1); s.start(2); s.start(3) }
		}},
	}
	if canSuspend {
		all = append(all, soakFault{"suspend a server", func(id raft.ServerID) func() {
			require.NoError(s.t, s.nodes[id].cmd.Process.Signal(stopSignal))
			s.load.awaitMoreWrites()
			return func() { require.NoError(s.t, s.nodes[id].cmd.Process.Signal(resumeSignal)) }
		}})
	}
	if len(s.disks) > 0 {
		all = append(all,
			soakFault{"fill one disk", func(id raft.ServerID) func() { return s.fillDisks(min(id, 2)) }},
			soakFault{"fill two disks", func(raft.ServerID) func() { return s.fillDisks(1, 2) }})
	}
	// scripts/alone.sh sets this variable. Without it, the loopback interface belongs to the whole machine.
	if os.Getenv("OARLOCK_SOAK_ALONE") != "" {
		all = append(all,
			soakFault{"lose some packets", func(raft.ServerID) func() { return s.losePackets(0.01 + 0.2*s.random.Float64()) }},
			soakFault{"lose all packets", func(raft.ServerID) func() { return s.losePackets(1) }})
	}
	return all
}

// chooseServer returns the leader half of the time, and otherwise any server.
func (s *soak) chooseServer() raft.ServerID {
	if n := s.random.IntN(6); n < 3 {
		return raft.ServerID(1 + n)
	}
	return s.leader()
}

// losePackets makes the kernel drop packets at random, including those of clients and TCP acknowledgements.
func (s *soak) losePackets(chance float64) (heal func()) {
	// This classic BPF program loads a random number. If the number is below the limit, it drops the packet (2).
	// Otherwise it takes the default action (-1).
	filter := fmt.Sprintf("4,32 0 0 4294963256,53 1 0 %d,6 0 0 2,6 0 0 4294967295", uint32(chance*math.MaxUint32))
	traffic := func(args ...string) { runToEnd(s.t, nil, "tc", args...).succeeds(s.t) }
	traffic("qdisc", "add", "dev", "lo", "clsact")
	traffic("filter", "add", "dev", "lo", "egress", "bpf", "direct-action", "bytecode", filter)
	return func() { traffic("qdisc", "del", "dev", "lo", "clsact") }
}

// start runs a server, on its small disk if it has one.
func (s *soak) start(id raft.ServerID) {
	command := exec.Command
	if d := s.disks[id]; d != nil {
		command = d.command
	}
	s.logs = append(s.logs, s.startWith(id, command(binary, "node", s.path, formatID(id))).log)
}

// settle waits until every server has caught up, and writes are acknowledged.
func (s *soak) settle() {
	s.load.awaitMoreWrites()
	for id, n := range s.nodes {
		require.False(s.t, n.hasExited(), "server %d has stopped by itself", id)
		s.awaitCaughtUp(id, s.leader())
	}
	s.load.awaitMoreWrites()
	s.load.refusalsExpected.Store(false)
}

// requireEqualStates fails if the replicas differ, or if any process of the run has reported a difference.
func (s *soak) requireEqualStates() {
	cl, ctx := s.connect(), testcluster.Context(s.t)
	eventually(s.t, "all replicas are compared", func() error {
		result, err := cl.Check(ctx, client.CheckNow)
		require.Empty(s.t, result.Differences)
		if err != nil || !result.Agrees() {
			return errors.Join(err, fmt.Errorf("%+v", result))
		}
		return nil
	})
	for _, log := range s.logs {
		requireNoDivergenceLogged(s.t, log.String())
	}
}

var divergenceLine = regexp.MustCompile(`(?m)^.*msg="?(` + server.EventDifference.String() + `|` + server.EventQuarantine.String() + `).*$`)

func requireNoDivergenceLogged(t *testing.T, log string) {
	t.Helper()
	require.Empty(t, divergenceLine.FindAllString(log, 5), "a server has reported a difference between replicas")
}
