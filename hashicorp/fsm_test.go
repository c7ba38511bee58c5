package hashicorp_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/hashicorp"
)

// journal is an FSM that knows nothing of oarlock. Each command is KEY=VALUE.
type journal struct {
	mu    sync.Mutex
	state journalState
	logs  []*raft.Log // kept without a copy, as hashicorp/raft allows
}

type journalState struct {
	Values   map[string]string
	Commands []string // all of them, in order
	Index    uint64
}

// receipt is a response that cannot be encoded.
type receipt struct {
	from     *journal
	previous string
	log      *raft.Log
}

func newJournal() *journal { return &journal{state: journalState{Values: map[string]string{}}} }

func (j *journal) Apply(log *raft.Log) any {
	j.mu.Lock()
	defer j.mu.Unlock()
	key, value, ok := strings.Cut(string(log.Data), "=")
	if !ok || log.Index <= j.state.Index {
		panic("unexpected log " + string(log.Data))
	}
	response := &receipt{j, j.state.Values[key], log}
	j.state.Values[key], j.state.Commands, j.state.Index = value, append(j.state.Commands, string(log.Data)), log.Index
	j.logs = append(j.logs, log)
	return response
}

func (j *journal) current() journalState {
	j.mu.Lock()
	defer j.mu.Unlock()
	return journalState{maps.Clone(j.state.Values), slices.Clone(j.state.Commands), j.state.Index}
}

func (j *journal) Snapshot() (raft.FSMSnapshot, error) {
	state := j.current()
	return &persister{persist: func(sink raft.SnapshotSink) error {
		return errors.Join(json.NewEncoder(sink).Encode(state), sink.Close())
	}}, nil
}

func (j *journal) Restore(from io.ReadCloser) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.state = journalState{}
	return errors.Join(json.NewDecoder(from).Decode(&j.state), from.Close())
}

type persister struct {
	persist  func(raft.SnapshotSink) error
	released int
}

func (p *persister) Persist(sink raft.SnapshotSink) error { return p.persist(sink) }
func (p *persister) Release()                             { p.released++ }

// batchingJournal accepts only batches.
type batchingJournal struct{ *journal }

func (batchingJournal) Apply(*raft.Log) any { panic("a BatchingFSM got a single log") }

func (b batchingJournal) ApplyBatch(logs []*raft.Log) []any {
	responses := make([]any, len(logs))
	for i, log := range logs {
		if log.Type == raft.LogCommand {
			responses[i] = b.journal.Apply(log)
		}
	}
	return responses
}

func (j *journal) asFSM(batching bool) raft.FSM {
	if batching {
		return batchingJournal{j}
	}
	return j
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// testSeed returns OARLOCK_SEED, or 1.
func testSeed(t *testing.T) uint64 {
	seed, err := strconv.ParseUint(os.Getenv("OARLOCK_SEED"), 10, 64)
	if err != nil {
		seed = 1
	}
	t.Logf("OARLOCK_SEED=%d", seed)
	return seed
}

// member is an oarlock node that runs a journal.
type member struct {
	*oarlock.Node
	journal *journal
	machine *hashicorp.Machine
	address string
}

func startMember(t *testing.T, name raft.ServerID, batching bool, start func(oarlock.Options) (*oarlock.Node, error)) *member {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	m := &member{journal: newJournal(), address: listener.Addr().String()}
	m.machine = hashicorp.NewMachine("journal", m.journal.asFSM(batching))
	m.Node, err = start(oarlock.Options{
		Cluster: t.Name(), ID: hashicorp.ID(name), Name: string(name), Dir: filepath.Join(t.TempDir(), "data"), Address: m.address,
		Listener: listener, Machine: m.machine.StateMachine(), Logger: slog.New(slog.DiscardHandler),
		Settings: map[string]string{"log.segment_bytes": "64 KiB", "snapshots.keep_bytes": "1 KiB"},
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(m.Close(), listener.Close())) })
	return m
}

// startMembers starts three nodes. The first is started by the given function, and the others join it.
func startMembers(ctx context.Context, t *testing.T, batching bool, first func(oarlock.Options) (*oarlock.Node, error)) []*member {
	all := []*member{startMember(t, "node-a", batching, first)}
	for _, name := range []raft.ServerID{"node-b", "node-c"} {
		all = append(all, startMember(t, name, batching, func(o oarlock.Options) (*oarlock.Node, error) {
			return oarlock.Join(ctx, o, all[0].address)
		}))
	}
	return all
}

func create(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }

func (m *member) read(ctx context.Context, t *testing.T) (state journalState) {
	require.NoError(t, m.machine.Read(ctx, m.Node, func() { state = m.journal.current() }))
	return state
}
