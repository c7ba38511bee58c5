package hashicorp

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/oarlock/oarlock"
	oarlockraft "github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// ErrNoResponse reports that a command was executed, but that this node cannot supply its Response. Either the node got
// the command's effect as part of a snapshot, or it did not reach the entry in time. Do not propose the command again.
var ErrNoResponse = errors.New("hashicorp: the command was executed, but its response is not available on this node")

// Result is the outcome of a command.
type Result struct {
	// Index is the Log.Index that the FSM has received.
	Index uint64
	// Response is the value that this node's FSM has returned. It is not copied or encoded.
	Response any
}

// A Machine connects a raft.FSM to one node. Its methods may be called from any goroutine, but not from the FSM.
type Machine struct {
	application string
	fsm         raft.FSM

	mu    sync.Mutex
	calls map[callID]*call // pending Apply and Read calls that the state machine has not handled yet
}

// call is a pending call of Apply or Read.
type call struct {
	read     func() // the function passed to Read; nil for Apply
	response any
	done     chan struct{} // closed when the state machine has finished handling this call
}

// NewMachine returns a Machine for an FSM, which must be empty. If it is a raft.BatchingFSM, it receives batches. The
// application's name keeps other programs out of its stores and its cluster; see statemachine.Identified.
func NewMachine(application string, fsm raft.FSM) *Machine {
	return &Machine{application: application, fsm: fsm, calls: make(map[callID]*call)}
}

// StateMachine returns the value for oarlock.Options.Machine.
func (m *Machine) StateMachine() oarlock.StateMachine { return adapter{m} }

// Apply executes a command on the cluster, at most once, and returns when this node's FSM has executed it. node must be
// the node that runs m; it need not be the leader. If the error matches ErrNoResponse, Result.Index is set. Other
// errors are those of oarlock.Node.Propose.
//
// Unlike raft.Raft.Apply, it also succeeds on a deposed leader. If the leader decides what to write, use ApplyAsLeader.
func (m *Machine) Apply(ctx context.Context, node *oarlock.Node, data []byte) (Result, error) {
	return m.ApplyLog(ctx, node, raft.Log{Data: data})
}

// ApplyLog is like Apply, but also passes log.Extensions. It ignores the other fields. Every FSM receives the time of
// this call, by this machine's clock, as AppendedAt.
func (m *Machine) ApplyLog(ctx context.Context, node *oarlock.Node, log raft.Log) (Result, error) {
	return m.apply(ctx, node, log, node.Propose)
}

// ApplyAsLeader is like Apply, but fails if node is not the leader or loses leadership, as raft.Raft.Apply does. See
// oarlock.Node.ProposeAsLeader for its errors, and for how to bind it to the term of an earlier read.
func (m *Machine) ApplyAsLeader(ctx context.Context, node *oarlock.Node, data []byte) (Result, error) {
	return m.ApplyLogAsLeader(ctx, node, raft.Log{Data: data})
}

// ApplyLogAsLeader is like ApplyAsLeader, but takes a log as ApplyLog does.
func (m *Machine) ApplyLogAsLeader(ctx context.Context, node *oarlock.Node, log raft.Log) (Result, error) {
	return m.apply(ctx, node, log, node.ProposeAsLeader)
}

func (m *Machine) apply(ctx context.Context, node *oarlock.Node, log raft.Log,
	propose func(context.Context, []byte) ([]byte, error),
) (Result, error) {
	id, c := m.register(nil)
	defer m.take(id)
	log.AppendedAt = time.Now()
	encoded, err := propose(ctx, encode(log, id))
	if err != nil {
		return Result{}, err
	}
	if len(encoded) != indexBytes {
		return Result{}, fmt.Errorf("%w: the cluster does not run a hashicorp.Machine", ErrNoResponse)
	}
	result := Result{Index: binary.BigEndian.Uint64(encoded)}
	if !c.isDone() {
		_, err = node.Query(ctx, nil, oarlock.Consistency{Level: oarlock.Bounded, MinIndex: oarlockraft.Index(result.Index)})
	}
	switch {
	case c.isDone():
		result.Response = c.response
		return result, nil
	case err != nil: // Do not wrap err, because it could make oarlock.NotApplied true.
		return result, fmt.Errorf("%w: waiting for entry %d: %s", ErrNoResponse, result.Index, err.Error())
	}
	return result, fmt.Errorf("%w: a snapshot has replaced entry %d, or the node runs another Machine", ErrNoResponse, result.Index)
}

// Read calls the function read once this node's FSM has all writes that were acknowledged before the call, unless you
// pass a weaker consistency. It works on every node. No Restore runs meanwhile, but commands and other reads do, so
// read must take the FSM's own locks. It must not call the node. It never runs after Read has returned.
func (m *Machine) Read(ctx context.Context, node *oarlock.Node, read func(), consistency ...oarlock.Consistency) error {
	if read == nil {
		read = func() {}
	}
	id, c := m.register(read)
	_, err := node.Query(ctx, id[:], consistency...)
	if m.take(id) == nil { // The state machine has started this read, so wait until it finishes.
		<-c.done
	}
	return err
}

// register adds a call under a random id, which no other node and no remote client can guess.
func (m *Machine) register(read func()) (id callID, c *call) {
	_, _ = rand.Read(id[:]) // rand.Read never returns an error.
	c = &call{read: read, done: make(chan struct{})}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.calls[id] = c
	return id, c
}

// take removes and returns a pending call, or returns nil if there is no such call.
func (m *Machine) take(id callID) *call {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.calls[id]
	delete(m.calls, id)
	return c
}

func (c *call) isDone() bool {
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// indexBytes is the size of a command's result. The result is the index, and not the response, because responses need
// not be encodable or equal on all servers.
const indexBytes = 8

// adapter is a Machine's state machine.
type adapter struct{ m *Machine }

var _ interface {
	statemachine.BatchApplier
	statemachine.BoundedResults
	statemachine.Admitter
	statemachine.Identified
	statemachine.ConcurrentQuerier
} = adapter{}

// Apply implements statemachine.StateMachine.
func (a adapter) Apply(entry oarlock.Entry) []byte {
	var results [1][]byte
	a.ApplyBatch([]oarlock.Entry{entry}, results[:])
	return results[0]
}

// ApplyBatch implements statemachine.BatchApplier. An entry that is not a command has no effect and no result.
func (a adapter) ApplyBatch(entries []oarlock.Entry, results [][]byte) {
	logs, ids := make([]*raft.Log, 0, len(entries)), make([]callID, 0, len(entries))
	for i, entry := range entries {
		if log, err := Decode(entry); err == nil {
			logs, ids = append(logs, log), append(ids, callID(entry.Command[callOffset:]))
			results[i] = binary.BigEndian.AppendUint64(nil, entry.Index)
		}
	}
	for i, response := range execute(a.m.fsm, logs) {
		if c := a.m.take(ids[i]); c != nil {
			c.response = response
			close(c.done)
		}
	}
}

// batchLogsMax is the default size of a batch in hashicorp/raft. Existing FSMs might not handle larger batches.
const batchLogsMax = 64

// execute passes commands and configurations to an FSM, and returns one response for each.
func execute(fsm raft.FSM, logs []*raft.Log) []any {
	responses := make([]any, 0, len(logs))
	if batching, ok := fsm.(raft.BatchingFSM); ok {
		for batch := range slices.Chunk(logs, batchLogsMax) {
			got := batching.ApplyBatch(batch)
			if len(got) != len(batch) {
				panic(&statemachine.Broken{Err: fmt.Errorf("hashicorp: %T.ApplyBatch returned %d responses for %d logs", fsm, len(got), len(batch))})
			}
			responses = append(responses, got...)
		}
		return responses
	}
	for _, log := range logs {
		var response any
		if log.Type == raft.LogCommand {
			response = fsm.Apply(log)
		} else if store, ok := fsm.(raft.ConfigurationStore); ok {
			store.StoreConfiguration(log.Index, raft.DecodeConfiguration(log.Data))
		}
		responses = append(responses, response)
	}
	return responses
}

// Query implements statemachine.StateMachine. An empty query reads nothing, so it serves as a barrier.
func (a adapter) Query(query []byte) ([]byte, error) {
	if len(query) == 0 {
		return nil, nil
	}
	var c *call
	if len(query) == len(callID{}) {
		c = a.m.takeRead(callID(query))
	}
	if c == nil {
		return nil, errors.New("a raft.FSM has no queries: call Read on the hashicorp.Machine that this node runs")
	}
	defer close(c.done)
	c.read()
	return nil, nil
}

// takeRead removes and returns a pending call of Read, or returns nil. It never removes a call of Apply, because the id
// of such a call is in the log, where others can read it.
func (m *Machine) takeRead(id callID) *call {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.calls[id]
	if c == nil || c.read == nil {
		return nil
	}
	delete(m.calls, id)
	return c
}

// Snapshot implements statemachine.StateMachine.
func (a adapter) Snapshot() (oarlock.Snapshot, error) {
	captured, err := a.m.fsm.Snapshot()
	if err != nil {
		return nil, err
	}
	if captured == nil {
		return nil, fmt.Errorf("hashicorp: %T.Snapshot returned nil: oarlock needs snapshots to compact the log and to add servers", a.m.fsm)
	}
	return snapshot{captured}, nil
}

// AllowsEmptySnapshots implements statemachine.EmptySnapshots, for an FSM that has this method.
func (a adapter) AllowsEmptySnapshots() bool {
	declared, ok := a.m.fsm.(statemachine.EmptySnapshots)
	return ok && declared.AllowsEmptySnapshots()
}

// Restore implements statemachine.StateMachine.
func (a adapter) Restore(from io.Reader) error { return a.m.fsm.Restore(io.NopCloser(from)) }

// Admit implements statemachine.Admitter. It rejects commands that are not in Encode's format, because many FSMs panic on
// data that they cannot decode, which would stop every replica.
func (adapter) Admit(command []byte) error {
	_, _, err := splitCommand(command)
	return err
}

// Application implements statemachine.Identified.
func (a adapter) Application() (name, version string) { return a.m.application, "" }

// ResultBytesMax implements statemachine.BoundedResults.
func (adapter) ResultBytesMax() int { return indexBytes }

// ConcurrentQuery implements statemachine.ConcurrentQuerier.
func (adapter) ConcurrentQuery() {}
