package oarlock

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/typed"
	"github.com/oarlock/oarlock/internal/wire"
)

// Many simultaneous calls of Model.Read form a batch, whose one query runs their functions in turn
// (design/server.md#rounds). If anything unusual happens, the remaining calls send their own queries. So waiting,
// retries and errors have one implementation.

const (
	// batchedReadersMin is the number of calls in flight from which a batch saves more than its goroutine costs.
	batchedReadersMin = 64
	// readBatchTimeMax is how long a batch's query may begin functions. Commands may wait for it, and a function may hang.
	readBatchTimeMax = 5 * time.Millisecond
	// readBatchPause is how long no batch forms after one has taken too long, because its remaining calls needed a second round.
	readBatchPause = time.Second
)

// errNotBatched means that a call must send its own query.
var errNotBatched = errors.New("no batch has answered the call")

// readBatches collects the linearizable calls of Model.Read on one node.
type readBatches struct {
	readers atomic.Int32 // the calls in flight
	paused  atomic.Bool
	unused  sync.Pool // of *batchedRead

	mu   sync.Mutex
	open *readBatch // the batch that calls can join, or nil
}

// A readBatch is closed before its query begins, because a confirmation that began before a call proves nothing about it.
type readBatch struct {
	calls     []*batchedRead     // guarded by readBatches.mu until the batch is closed
	cancelled int                // the calls whose context has ended; guarded by readBatches.mu
	cancel    context.CancelFunc // ends the query

	// taken is the number of calls that have begun or were dismissed. The goroutine that takes a call sends its outcome.
	taken  atomic.Int64
	failed *batchedRead // the call whose function has ended the query with an error or a panic
}

type batchedRead struct {
	mu      sync.Mutex  // held while read runs, because it may write to the caller's variables
	read    stateReader // nil once the call's context has ended
	outcome chan error  // has space for the only outcome
}

// A stateReader is a readFunction for any type of state. Unlike a closure around it, it needs no allocation.
type stateReader interface{ readState(state any) }

type readFunction[S any] func(state S)

func (f readFunction[S]) readState(state any) { f(state.(S)) }

// readInBatch runs a function in a batch. Its error is errNotBatched if few calls are in flight, or if the batch has not
// answered this one.
func (m *modelMachine) readInBatch(ctx context.Context, node *Node, read stateReader) error {
	b := &m.batches
	if b.readers.Load() < batchedReadersMin || b.paused.Load() || ctx.Err() != nil {
		return errNotBatched
	}
	call, ok := b.unused.Get().(*batchedRead)
	if !ok {
		call = &batchedRead{outcome: make(chan error, 1)}
	}
	call.read = read
	batch := m.joinBatch(node, call)
	select {
	case err := <-call.outcome:
		call.read = nil
		b.unused.Put(call)
		return err
	case <-ctx.Done():
		b.leave(batch, call)
		return errNotBatched // The call's own query fails at once, and with the usual error.
	}
}

// joinBatch adds a call to the open batch, or to a new one.
func (m *modelMachine) joinBatch(node *Node, call *batchedRead) *readBatch {
	b := &m.batches
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil {
		ctx, cancel := context.WithCancel(context.Background())
		b.open = &readBatch{calls: make([]*batchedRead, 0, batchedReadersMin), cancel: cancel}
		go m.sendBatch(ctx, node, b.open) // A caller could not return while another's function runs.
	}
	b.open.calls = append(b.open.calls, call)
	return b.open
}

// leave ensures that the function of a call neither runs nor will run. The last call to leave ends the query.
func (b *readBatches) leave(batch *readBatch, call *batchedRead) {
	call.mu.Lock()
	call.read = nil
	call.mu.Unlock()

	b.mu.Lock()
	defer b.mu.Unlock()
	batch.cancelled++
	if batch.cancelled == len(batch.calls) {
		batch.cancel()
	}
}

// sendBatch closes the open batch, and sends its query.
func (m *modelMachine) sendBatch(ctx context.Context, node *Node, batch *readBatch) {
	defer batch.cancel()
	runtime.Gosched() // Let the runnable callers join.
	m.batches.mu.Lock()
	m.batches.open = nil
	m.batches.mu.Unlock()

	query := &localRead{read: func(state *typed.State) error { return m.runBatch(node, batch, state) }}
	query.isBesideShards = node.runsAsShard(m.model)
	m.model.reads.add(query)
	err := node.node.QueryOnce(ctx, query.key[:]) // The calls retry by themselves, so that their errors name the refusal.
	m.model.reads.end(query)
	if batch.failed != nil {
		isOwnError := errors.Is(err, wire.ErrQuery) // The server may also have refused the query while the function ran.
		if !isOwnError {
			err = errNotBatched
		}
		batch.failed.outcome <- err
	}
	batch.dismissRest()
}

// runBatch runs in the batch's query. Each call returns as soon as its own function has, even if the next one hangs.
func (m *modelMachine) runBatch(node *Node, batch *readBatch, state *typed.State) error {
	overtime := time.AfterFunc(readBatchTimeMax, func() {
		m.batches.paused.Store(true)
		time.AfterFunc(readBatchPause, func() { m.batches.paused.Store(false) })
		batch.dismissRest()
	})
	defer overtime.Stop()
	for {
		i := int(batch.taken.Add(1)) - 1
		if i >= len(batch.calls) {
			return nil
		}
		if i > 0 { // The server has counted the query itself.
			node.node.CountRead()
		}
		call := batch.calls[i]
		batch.failed = call // This stays if the function panics.
		if err := state.UseTables(false, func() error { return call.run(state.Read()) }); err != nil {
			return err
		}
		batch.failed = nil
		call.outcome <- nil
	}
}

func (r *batchedRead) run(state any) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.read != nil {
		r.read.readState(state)
	}
	return nil
}

// dismissRest makes the calls that have not begun send their own queries.
func (b *readBatch) dismissRest() {
	for i := int(b.taken.Swap(int64(len(b.calls)))); i < len(b.calls); i++ {
		b.calls[i].outcome <- errNotBatched
	}
}
