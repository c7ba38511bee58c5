package replicatest_test

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/replica/replicatest"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

var rollbackSeeds = flag.Uint64("rollback.seeds", 6, "the number of random rollback runs")

// rollbackRun runs three replicas under load, with lost messages, slow jobs, crashes and frequent snapshots.
type rollbackRun struct {
	t       *testing.T
	w       *replicatest.World
	random  *rand.Rand
	durable bool
	servers [3]struct {
		log    *memlog.Log
		files  *persistentlog.Files
		disk   machineStorage
		tape   *historyMachine
		member *replicatest.Member // nil while the server is down
	}
	acknowledged map[raft.Index]string   // acknowledged commands
	statesRead   map[raft.Index][]string // the states that queries have read
}

type indexCompletionFunc func(raft.Index, []byte, error)

func (f indexCompletionFunc) Complete(result []byte, err error) { f(0, result, err) }

func (f indexCompletionFunc) CompleteAt(i raft.Index, result []byte, err error) { f(i, result, err) }

func newRollbackRun(t *testing.T, seed uint64) *rollbackRun {
	s := &rollbackRun{t: t, w: replicatest.New(seed), random: rand.New(rand.NewPCG(seed, 2)), durable: seed%2 == 0}
	s.acknowledged, s.statesRead = map[raft.Index]string{}, map[raft.Index][]string{}
	s.w.Loss, s.w.Repeat = 0.03, 0.03
	s.w.StepDelay = func(raft.ServerID, replica.Job) time.Duration {
		if s.random.IntN(40) > 0 {
			return 0
		}
		return time.Duration(s.random.IntN(400)) * time.Millisecond
	}
	for k := range s.servers {
		m := &s.servers[k]
		m.log = memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: raft.ServerID(k + 1), Store: raft.StoreID{byte(k + 1)}})
		var err error
		m.files, err = persistentlog.OpenFiles(t.TempDir(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, m.files.Close()) })
		s.start(k)
	}
	return s
}

func (s *rollbackRun) start(k int) {
	m := &s.servers[k]
	batches := new(batchHistoryMachine)
	var machine statemachine.StateMachine = batches
	m.tape = &batches.historyMachine
	if s.durable {
		durable := &durableHistoryMachine{storage: &m.disk}
		machine, m.tape = durable, &durable.historyMachine
	}
	member, err := s.w.Start(replicatest.Options{
		Config: replica.Config{
			Log: m.log, Snapshots: m.files, Seed: s.random.Uint64(), TailBytesMax: 2000,
		},
		Group: replica.GroupOptions{
			ID: 1, StateMachine: machine, SnapshotLogBytes: 1500, SnapshotKeepBytes: 300,
			Founders: []raft.Member{{ID: 1, Address: "1"}, {ID: 2, Address: "2"}, {ID: 3, Address: "3"}},
		},
	})
	require.NoError(s.t, err)
	m.member = member
}

func (s *rollbackRun) crash(k int) {
	m := &s.servers[k]
	s.w.Stop(raft.ServerID(k + 1))
	m.member, m.log = nil, m.log.CrashCopy(s.random.Uint64())
	m.disk.crash(s.random.IntN(4))
}

func (s *rollbackRun) tick() {
	s.w.Run(20 * time.Millisecond)
	k := s.random.IntN(3)
	m := s.servers[k].member
	if m == nil {
		if s.random.IntN(15) == 0 {
			s.start(k)
		}
		return
	}
	require.NoError(s.t, m.Replica().Err())
	command := fmt.Append(nil, s.w.Now()-time.Hour)
	m.Propose(replica.Proposal{Group: 1, Kind: raft.KindCommand, Command: command}, indexCompletionFunc(func(i raft.Index, _ []byte, err error) {
		if err == nil {
			s.acknowledged[i] = string(command)
		}
	}))
	m.Query(nil, server.Consistency{}, indexCompletionFunc(func(i raft.Index, _ []byte, err error) {
		if err != nil {
			return
		}
		state := slices.Clone(s.servers[k].tape.Commands)
		if other, ok := s.statesRead[i]; ok && !slices.Equal(other, state) {
			s.t.Errorf("two states after entry %d:\n%q\n%q", i, other, state)
		}
		s.statesRead[i] = state
	}))
	if s.random.IntN(80) == 0 {
		s.crash(k)
	}
}

// sendStep sends a rollback step to random servers until one executes it, and often crashes that server. Earlier
// attempts may still arrive later.
func (s *rollbackRun) sendStep(step wire.Rollback) (result uint64) {
	var last error
	by := -1
	for n := 0; by < 0; n++ {
		require.Less(s.t, n, 3000, "%s: %v", step.Op, last)
		if k := s.random.IntN(3); s.servers[k].member != nil {
			p := replica.Proposal{Group: 1, Kind: raft.KindRollback, Command: wire.AppendRollback(nil, step)}
			s.servers[k].member.Propose(p, indexCompletionFunc(func(_ raft.Index, raw []byte, err error) {
				last = err
				if err == nil && by < 0 {
					by, last = k, wire.DecodeClientValue(raw, &result)
					if step.Op != wire.RollbackPart && s.random.IntN(2) == 0 {
						s.w.Done = func(raft.ServerID, replica.Job) { s.w.Done = nil; s.crash(k) }
					}
				}
			}))
		}
		s.tick()
	}
	return result
}

// awaitSnapshot returns the newest snapshot of server 1, after every server has had the time to take one.
func (s *rollbackRun) awaitSnapshot() (description, stream []byte, index raft.Index) {
	for until := len(s.acknowledged) + 40; len(s.acknowledged) < until; {
		s.tick()
	}
	files := s.servers[0].files
	list, err := files.List(1)
	require.NoError(s.t, err)
	if len(list) == 0 {
		return s.awaitSnapshot()
	}
	meta := list[0]
	file, err := files.Open(meta, 0)
	require.NoError(s.t, err)
	stream, err = io.ReadAll(file)
	require.NoError(s.t, errors.Join(err, file.Close()))
	description, err = wire.EncodeClientValue(wire.RollbackState{
		Index: uint64(meta.Index), Term: uint64(meta.Term), Time: meta.Time, Bytes: uint64(meta.Size), Checksum: meta.Checksum,
	})
	require.NoError(s.t, err)
	return description, stream, meta.Index
}

func TestRollbackTakesEffectAtOneEntryDespiteCrashes(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *rollbackSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			s := newRollbackRun(t, seed)
			description, stream, taken := s.awaitSnapshot()
			id := s.sendStep(wire.Rollback{Op: wire.RollbackBegin, Hash: seed, Data: description})
			for at := uint64(0); at < uint64(len(stream)); {
				at = s.sendStep(wire.Rollback{Op: wire.RollbackPart, Upload: id, Offset: at, Data: stream[at:min(int(at)+100, len(stream))]})
			}
			finish := wire.Rollback{Op: wire.RollbackFinish, Upload: id}
			for range 4 {
				finish.Hash = s.sendStep(wire.Rollback{Op: wire.RollbackTry, Upload: id, Data: description})
			}
			finished := raft.Index(s.sendStep(finish))
			s.awaitSnapshot()
			require.EqualValues(t, finished, s.sendStep(finish))
			s.w.Loss, s.w.StepDelay, s.w.Done = 0, nil, nil
			for k := range s.servers {
				if s.servers[k].member == nil {
					s.start(k)
				}
			}
			s.w.Run(10 * time.Second)
			for k := range s.servers {
				require.NoError(t, s.servers[k].member.Replica().Err())
				require.Equal(t, s.servers[0].tape.Commands, s.servers[k].tape.Commands)
			}
			s.statesRead[1<<62] = s.servers[0].tape.Commands
			for at, state := range s.statesRead {
				for i, command := range s.acknowledged {
					want := i <= at && (at < finished || i <= taken || i > finished)
					if slices.Contains(state, command) != want {
						t.Fatalf("entry %d set back to %d: the state after %d is wrong about command %d", finished, taken, at, i)
					}
				}
			}
		})
	}
}
