package replicatest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	members        = 3
	resultBytesMax = 100
	blockBytesMax  = 20_000
)

var errDisk = errors.New("the disk failed")

// chaos is a run with all kinds of faults. Servers crash between any two steps, disks fail, messages are lost or
// duplicated, and machines and disks are slow. An oracle checks every response that the clients receive.
type chaos struct {
	t           testing.TB
	seed        uint64
	random      *rand.Rand
	world       *replicatest.World
	faultsOff   bool
	machineKind int // selects the kind of state machine

	unappliedBytesMax int // zero selects the default

	servers  [members]*chaosServer
	oracle   *oracle
	coverage map[string]int // counts events by name, so that the test can check its coverage
}

type chaosServer struct {
	c          *chaos
	id         raft.ServerID
	log        *memlog.Log
	disk       *vfs.MemFS
	files      *persistentlog.Files
	storage    *machineStorage
	machine    *historyMachine
	member     *replicatest.Member // nil while the server is down
	restartAt  time.Duration       // when the server restarts
	runs       int
	slowQueues map[replica.Lane]bool
}

func newChaos(t testing.TB, seed uint64) *chaos {
	c := &chaos{
		t: t, seed: seed, random: rand.New(rand.NewPCG(seed, 2)), world: replicatest.New(seed), machineKind: int(seed % 3),
		coverage: make(map[string]int),
	}
	c.oracle = &oracle{c: c}
	for k := range members {
		id := raft.ServerID(k + 1)
		c.servers[k] = &chaosServer{
			c: c, id: id, disk: vfs.NewCrashableMem(), storage: new(machineStorage), slowQueues: make(map[replica.Lane]bool),
			log: memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: id, Store: raft.StoreID{byte(id)}}),
		}
	}
	w := c.world
	w.Loss, w.Repeat = 0.2*c.random.Float64()*c.random.Float64(), 0.1*c.random.Float64()
	w.Sent = c.onSend
	w.Done = c.onJobDone
	w.StepDelay = c.stepDelay
	return c
}

func (c *chaos) chance(p float64) bool { return !c.faultsOff && c.random.Float64() < p }

func (c *chaos) onSend(m *raft.Message) {
	c.checkAgainstDisk(m)
	size := 0
	for _, b := range m.Blocks {
		size += b.Size()
	}
	// Package raft estimates the size of an append from the tail only to within a few KiB.
	if len(m.Blocks) > 1 && size > blockBytesMax+8<<10 {
		c.t.Errorf("an append of %d bytes in %d blocks, where a message may have %d", size, len(m.Blocks), blockBytesMax)
	}
}

// checkAgainstDisk verifies that the state which a message reports is on the sender's disk.
func (c *chaos) checkAgainstDisk(m *raft.Message) {
	switch {
	case m.Type == raft.MessageVoteRequest, m.Type == raft.MessageVoteResponse && !m.Reject, m.Type == raft.MessageAppendResponse:
	default:
		return
	}
	st, err := c.servers[m.From-1].log.Load(1)
	require.NoError(c.t, err)
	if st.Hard.Term < m.Term {
		c.t.Errorf("server %d says %s in term %d, and its disk knows term %d", m.From, m.Type, m.Term, st.Hard.Term)
	}
	if m.Type == raft.MessageAppendResponse && !m.Reject && m.Match >= st.Next {
		c.t.Errorf("server %d acknowledges up to %d, and its disk ends before %d", m.From, m.Match, st.Next)
	}
}

func (c *chaos) stepDelay(id raft.ServerID, j replica.Job) time.Duration {
	if c.faultsOff {
		return 0
	}
	s := c.servers[id-1]
	if s.member != nil && s.member.Replica().Err() != nil {
		return 0 // the jobs of a stopped replica are dropped at once
	}
	if c.chance(0.02) {
		s.slowQueues[j.Lane()] = !s.slowQueues[j.Lane()]
	}
	if s.slowQueues[j.Lane()] {
		return time.Duration(c.random.Int64N(int64(150 * time.Millisecond)))
	}
	return 0
}

// onJobDone sometimes crashes a server after a job has changed the disk, but before the replica has seen the result.
func (c *chaos) onJobDone(id raft.ServerID, j replica.Job) {
	c.coverage[fmt.Sprintf("%T", j)]++
	if st := c.servers[id-1].member.Replica().Status(); st.Applied > st.Commit {
		c.t.Errorf("after a %T, server %d reports entry %d as applied, but only %d as committed", j, id, st.Applied, st.Commit)
	}
	p := 0.001
	switch j.(type) {
	case *replica.WriteJob, *replica.CompactJob, *replica.CaptureJob:
		p = 0.03
	case *replica.RestoreJob:
		p = 0.1
	case *replica.FetchJob: // a run has only one or two
		p = 0.3
	}
	if c.chance(p) {
		c.coverage[fmt.Sprintf("crash after %T", j)]++
		c.servers[id-1].crash()
	}
}

func (s *chaosServer) start() {
	c := s.c
	fs, err := vfsdir.New(s.disk, "snapshots")
	require.NoError(c.t, err)
	s.files, err = persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: fs})
	require.NoError(c.t, err)
	var machine statemachine.StateMachine
	switch c.machineKind {
	case 0:
		s.machine = new(historyMachine)
		machine = s.machine
	case 1:
		m := new(batchHistoryMachine)
		s.machine, machine = &m.historyMachine, m
	case 2:
		m := &durableHistoryMachine{storage: s.storage}
		s.machine, machine = &m.historyMachine, m
	}
	var initialMembers []raft.Member
	for k := range members {
		initialMembers = append(initialMembers, raft.Member{ID: raft.ServerID(k + 1), Address: fmt.Sprint(k + 1)})
	}
	s.runs++
	s.member, err = c.world.Start(replicatest.Options{
		Config: replica.Config{
			Log: s.log, Snapshots: s.files, Seed: c.seed*100 + uint64(s.id)*10 + uint64(s.runs), TailBytesMax: 3000,
			CommandBytesMax: 10_000, BlockBytesMax: blockBytesMax, FrameBytesMax: 40_000, UnappliedBytesMax: c.unappliedBytesMax,
		},
		Group: replica.GroupOptions{
			ID: 1, StateMachine: machine, Founders: initialMembers, SnapshotLogBytes: 1500, SnapshotKeepBytes: 600,
			Limits: raft.GroupLimits{
				SessionsMax: 3, SessionResultsMax: 8, SessionResultBytes: 20, SessionExpiryNanos: int64(2 * time.Second),
				ResultBytesMax: resultBytesMax,
			},
		},
	})
	require.NoError(c.t, err, "server %d starts for the %dth time", s.id, s.runs)
}

// crash simulates a power failure.
func (s *chaosServer) crash() {
	if s.member == nil {
		return
	}
	c := s.c
	c.oracle.forgetAttempts(s)
	c.world.Stop(s.id)
	s.member = nil
	s.log = s.log.CrashCopy(c.random.Uint64())
	s.disk = s.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: c.random.IntN(101), RNG: c.random})
	s.storage.crash(c.random.IntN(4) * c.random.IntN(4))
	clear(s.slowQueues)
	s.restartAt = c.world.Now() + time.Duration(c.random.Int64N(int64(time.Second)))
	alone := true
	for _, other := range c.servers {
		alone = alone && (other == s || other.member != nil)
	}
	if alone && c.random.IntN(3) > 0 {
		s.restartAt += 2 * time.Second // long enough for the server to fall behind the log
	}
}

// tick injects random faults and restarts servers.
func (c *chaos) tick() {
	for _, s := range c.servers {
		switch {
		case s.member == nil:
			if c.faultsOff || c.world.Now() >= s.restartAt {
				s.start()
			}
		case s.member.Replica().Err() != nil:
			// A replica may stop only because its disk failed, and must then complete all its calls.
			require.ErrorIs(c.t, s.member.Replica().Err(), errDisk)
			c.coverage["disk failed"]++
			c.world.Run(2 * time.Second)
			c.oracle.checkAllCompleted(s)
			s.crash()
		case c.chance(0.004):
			s.crash()
		case c.chance(0.003):
			s.log.Fail(memlog.CallSave, 1+c.random.IntN(5), errDisk)
		case c.chance(0.01):
			s.member.TakeSnapshot(completionFunc(func([]byte, error) {}))
		}
	}
	if c.chance(0.01) {
		a, b, both := raft.ServerID(1+c.random.IntN(members)), raft.ServerID(1+c.random.IntN(members)), c.random.IntN(2) == 0
		c.world.Cut = func(from, to raft.ServerID) bool { return from == a && (both || to == b) || both && to == a }
	} else if c.chance(0.03) {
		c.world.Cut = nil
	}
}

func (c *chaos) run(d time.Duration) {
	for end := c.world.Now() + d; c.world.Now() < end; {
		c.world.Run(10 * time.Millisecond)
		c.tick()
		c.oracle.tick()
	}
}

// heal ends all faults, and runs until the cluster is idle.
func (c *chaos) heal() {
	c.faultsOff = true
	c.world.Loss, c.world.Repeat, c.world.Cut = 0, 0, nil
	for _, s := range c.servers {
		s.log.Fail(memlog.CallSave, 0, nil)
	}
	c.run(8 * time.Second)
	c.oracle.closed = true
	c.run(8 * time.Second)
}

func runChaos(t testing.TB, seed uint64) *chaos {
	c := newChaos(t, seed)
	defer func() {
		if t.Failed() {
			t.Logf("seed %d", seed)
		}
	}()
	c.run(12 * time.Second)
	c.heal()
	c.compareServers()
	c.oracle.verify()
	return c
}

// compareServers checks that all servers have the same state. A snapshot covers the machine, the sessions, the
// membership, the time and the chain hash, so the snapshots must be identical.
func (c *chaos) compareServers() {
	t := c.t
	for k, s := range c.servers {
		require.NoError(t, s.member.Replica().Err())
		st := s.member.Replica().Status()
		require.Zero(t, st.Uncommitted.Bytes, "server %d", k+1)
		require.Zero(t, st.Unapplied.Bytes, "server %d", k+1)
		require.NoError(t, st.NoSnapshot)
		require.Equal(t, c.servers[0].machine, s.machine, "server %d", k+1)
		require.Equal(t, c.servers[0].member.Replica().Status().Applied, st.Applied)
		s.member.TakeSnapshot(completionFunc(func(_ []byte, err error) { require.NoError(t, err) }))
	}
	c.world.Run(time.Second)
	streams := make(map[raft.Index]raft.SnapshotMeta)
	last := raft.Index(0)
	for k, s := range c.servers {
		list, err := s.files.List(1)
		require.NoError(t, err)
		require.NotEmpty(t, list)
		if k == 0 {
			last = list[0].Index
		}
		require.Equal(t, last, list[0].Index)
		for _, meta := range list {
			other, ok := streams[meta.Index]
			require.True(t, !ok || other.Same(meta), "snapshots at %d differ: server %d has\n%+v, another one\n%+v", meta.Index, k+1, meta, other)
			streams[meta.Index] = meta
		}
	}
}

func TestRandomFaultsCauseNoLostOrRepeatedCommandAndNoStaleRead(t *testing.T) {
	seeds := 15
	if testing.Short() {
		seeds = 2
	}
	if *chaosSeeds > 0 {
		seeds = *chaosSeeds
	}
	seen := make(map[string]int)
	for seed := range seeds {
		c := runChaos(t, *chaosFrom+uint64(seed))
		for what, n := range c.coverage {
			seen[what] += n
		}
		if t.Failed() {
			t.FailNow()
		}
	}
	t.Log(seen)
	if seeds >= 15 {
		for _, what := range []string{
			"disk failed", "crash after *replica.WriteJob", "crash after *replica.FetchJob", "crash after *replica.SaveJob",
			"crash after *replica.RestoreJob", "*replica.FillJob", "session expired", "retry answered", "answered", "read", "refused", "unknown",
			"too large",
		} {
			require.NotZero(t, seen[what], what)
		}
	}
}
